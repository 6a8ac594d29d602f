//! The segment files of a store: their names and blocks, their index, their totals, and what is missing among them.

pub(crate) mod copies;
pub(crate) mod file_list;
pub(crate) mod holes;
pub(crate) mod index_file;
pub(crate) mod inventory;
pub(crate) mod missing;
pub(crate) mod prefetch;
pub(crate) mod recover;
pub mod scan;
pub(crate) mod seal;
pub(crate) mod segment;
pub(crate) mod stream_totals;
pub(crate) mod summary;
pub(crate) mod written;
