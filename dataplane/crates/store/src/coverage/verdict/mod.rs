//! What a reader concludes from the manifest and the segments. It prepares the facts of a store for the judge.
//!
//! Begin with [`store_facts`], which reads each part and calls the judge. [`missing`] finds the records that a part should have, and
//! [`stream_spans`] gives each sequence number one state. [`query_warnings`] decides whether the answer to a query is partial.
//! [`duplicates`] finds the messages that a part has twice.

pub(crate) mod duplicates;
pub(super) mod empty_files;
pub(crate) mod frames;
pub(crate) mod lost_segments;
pub(crate) mod missing;
pub(super) mod query_warnings;
pub(crate) mod store_facts;
mod stream_spans;
mod writer_notes;
