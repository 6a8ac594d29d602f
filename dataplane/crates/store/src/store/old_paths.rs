//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use super::disk_io as io;
#[doc(hidden)]
pub use super::segment_files as files;
#[doc(hidden)]
pub use super::{DiskError as Fault, FoundRecord as Found, QueryResult as Step};
