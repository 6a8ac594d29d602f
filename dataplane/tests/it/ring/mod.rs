//! Rings: producers, readers, and programs in other languages.

pub mod c_readers;
pub mod feed;
pub mod forks;
pub mod late;
pub mod mirror;
pub mod outside;
pub mod processes;
pub mod readers;
pub mod restored;
pub mod ringfire;
pub mod sparse;
pub mod stress;
