//! Ledgers on disk: the archive, import and export.

pub mod contents;
pub mod fill;
pub mod full_disk;
pub mod inputs;
pub mod lake;
pub mod retention;
pub mod transfer;
pub mod whole_lake;
