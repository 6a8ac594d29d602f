//! The commands that make packages, and that install and test them.

pub mod debian;
pub mod dist;
pub mod earlier;
pub mod install;
pub mod library;
pub mod python;
mod start_page;
