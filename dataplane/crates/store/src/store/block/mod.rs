//! Writes the blocks of a segment.

pub(crate) mod block_loss;
#[doc(hidden)]
pub mod block_writer;
