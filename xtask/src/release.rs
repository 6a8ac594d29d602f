//! The commands that make packages, and that install and test them.

pub mod debian;
pub mod dist;
pub mod install;
pub mod last;
pub mod library;
pub mod python;
mod start_page;
