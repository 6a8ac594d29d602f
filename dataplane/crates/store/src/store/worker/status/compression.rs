//! The counters of a store's compression.

use crate::metrics::counter_table::counters;

counters! {
    /// Both stay 0 in a store without `zstd`.
    pub enum CompressionCounter ["store"] {
        counter compressed_blocks as Compressed("Blocks that the compressor has finished in time", "sluice_store_compressed_blocks");
        counter uncompressed_blocks as Uncompressed("Blocks stored without compression despite zstd, because the compressor was behind or had no CPU. No message is lost by this", "sluice_store_uncompressed_blocks");
    }
}
