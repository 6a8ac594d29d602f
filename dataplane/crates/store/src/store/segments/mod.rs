//! The segment files of a store: their names and blocks, their index, their totals, and what is missing among them.

#[doc(hidden)]
pub mod copies;
#[doc(hidden)]
pub mod file_list;
pub(crate) mod holes;
pub(crate) mod index_file;
pub(crate) mod inventory;
pub(super) mod known_runs;
pub(super) mod lock;
#[doc(hidden)]
pub mod missing;
pub(crate) mod owner;
pub(crate) mod prefetch;
pub(crate) mod recover;
pub mod scan;
pub(crate) mod seal;
#[doc(hidden)]
pub mod segment;
#[doc(hidden)]
pub mod stream_totals;
#[doc(hidden)]
pub mod summary;
pub(crate) mod written;
