//! Packs records into the blocks of a segment. No I/O: the caller carries out each write. Begin with `block_writer`.

pub(crate) mod block_loss;
pub mod block_writer;
pub mod progress;
