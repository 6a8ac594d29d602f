//! The segment files of a store: their names and blocks, their index, their totals, and what is missing among them.
//!
//! Begin with `file_list`, which names the files, and [`scan`], which reads the structure of one. A writer ends a segment with `seal`,
//! or with `recover` after a crash.

pub(crate) mod bad_sectors;
pub(crate) mod codec;
pub mod copies;
pub mod file_list;
pub(crate) mod holes;
pub(crate) mod index_file;
pub(crate) mod inventory;
pub(super) mod known_runs;
pub(super) mod lock;
pub mod message_file;
pub mod missing;
pub(crate) mod originals;
pub(crate) mod owner;
pub(crate) mod prefetch;
pub(crate) mod recover;
pub mod scan;
pub(crate) mod seal;
pub mod segment;
pub mod stream_totals;
pub mod summary;
pub(crate) mod written;
