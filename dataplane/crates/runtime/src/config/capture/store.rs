//! `[[store]]`: where and how the messages of feeds are stored.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::config::fields;
use crate::values::{Bytes, Span};

/// When a store makes written data durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Fsync {
    /// Only when a segment is sealed.
    Seal,
    /// Every `fsync_interval`.
    Interval,
    /// After every block.
    Block,
}

/// `[[store]]`: a directory of `.tri` segments.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Store {
    /// The name that feeds refer to.
    pub name: String,
    /// The directory.
    #[serde(deserialize_with = "fields::path")]
    pub path: PathBuf,
    /// The store worker's core, which is required with several `[[core]]`. The store of a feed with `cores` has none: each of these cores writes a part.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub core: String,
    /// Bytes of a segment, preallocated.
    #[serde(default = "Store::segment_default")]
    pub segment: Bytes,
    /// A segment is sealed after this long even if it is not full; `"0s"`: only when full.
    #[serde(default = "Store::rotate_default")]
    pub rotate: Span,
    /// Bytes of a block. Without this key, the default is halved until a segment has space for four blocks.
    #[serde(default = "Store::block_default")]
    pub block: Bytes,
    /// Blocks in memory: being filled, compressed or written. Without this key there are enough for 64 MiB, and at least 64 blocks.
    /// There are fewer for input from files, and if the host cannot lock or spare that memory.
    #[serde(default = "Store::blocks_default")]
    pub blocks_in_flight: u32,
    /// `blocks_in_flight` is not from the file, so a start may lower it.
    #[serde(skip)]
    pub has_default_blocks: bool,
    /// A block is written after this long even if it is not full.
    #[serde(default = "Store::flush_default")]
    pub flush: Span,
    /// When written data is made durable.
    #[serde(default = "Store::fsync_default")]
    pub fsync: Fsync,
    /// The interval of `fsync = "interval"`.
    #[serde(default = "Store::fsync_interval_default")]
    pub fsync_interval: Span,
    /// Has no effect: new segments always get format 2. The value 1 gives a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<u32>,
    /// zstd level; 0: no compression. A live store writes blocks uncompressed while its compressor is behind, or has no free CPU.
    #[serde(default)]
    pub zstd: i32,
    /// Bypass the page cache where the file system can.
    #[serde(default = "Store::direct_default")]
    pub direct: bool,
    /// Delete the oldest segments above this many bytes; 0: no limit.
    #[serde(default = "Store::zero_bytes")]
    pub retain: Bytes,
    /// Delete segments older than this; `"0s"`: never.
    #[serde(default = "Store::zero_span")]
    pub retain_age: Span,
    /// Delete the oldest segments while the file system has less free space than this; 0: no limit.
    #[serde(default = "Store::zero_bytes")]
    pub free_min: Bytes,
    /// Copy each sealed segment to this archive: a directory, or `s3://BUCKET/PREFIX`, `gs://…`, `az://…`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// Also upload the manifest of each day, so that the archive is a complete store. Turn it off only for a bucket that cannot
    /// replace objects, or for a directory from which a job collects each file.
    #[serde(default = "Store::upload_manifest_default")]
    pub upload_manifest: bool,
    /// Run this command for each sealed segment: the program and its arguments. The segment's path comes last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on_seal: Vec<String>,
    /// Kill the command of `on_seal` after this long, and try again; `"0s"`: never.
    #[serde(default = "Store::zero_span")]
    pub on_seal_timeout: Span,
    /// Convert each sealed segment to Parquet tables at this destination: a directory, or `s3://BUCKET/PREFIX`, `gs://…`, `az://…`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<String>,
    /// The feed's name in the tables. Without it: the name of the store's only feed, or else that of the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables_feed: Option<String>,
    /// This host's name in the tables. Without it: the host name at the first start, which the store keeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables_box: Option<String>,
    /// The SBE schemas (XML files) for the tables, each as `FILE` or `PROTOCOL=FILE`. IEX and ITCH 5.0 need none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<PathBuf>,
    /// The process is unhealthy when a sealed segment has waited this long for `upload`, `on_seal` or `tables`; `"0s"`: no limit.
    #[serde(default = "Store::deliver_within_default")]
    pub deliver_within: Span,
    /// The URL of a `sluice store serve` for this store. The status page then has a search box that leads there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
}

impl Store {
    /// The default write buffer of a live store, or of each of its parts. A second of 200,000 messages of 200 bytes takes 46 MB as
    /// records, and a quarter of the blocks can wait for the compressor.
    const WRITE_BUFFER_BYTES: u64 = 64 << 20;
    /// The smallest default write buffer.
    const WRITE_BUFFER_BYTES_MIN: u64 = 16 << 20;
    /// A live store gets so many blocks also if they are large, so that a stall of the disk finds free ones.
    const LIVE_BLOCKS_MIN: u32 = 64;
    /// The smallest default write buffer has so many blocks, of which four can wait for the compressor.
    const BLOCKS_MIN: u32 = 16;
    /// `check` refuses a smaller block.
    const BLOCK_BYTES_MIN: u64 = 128 << 10;

    /// The blocks of the default write buffer, with blocks of this size.
    pub(in crate::config) fn blocks_of_live_input(block: Bytes) -> u32 {
        Store::blocks_in(Store::WRITE_BUFFER_BYTES, block).max(Store::LIVE_BLOCKS_MIN)
    }

    /// The fewest blocks of a default write buffer.
    pub fn default_blocks_min(&self) -> u32 {
        Store::blocks_in(Store::WRITE_BUFFER_BYTES_MIN, self.block).clamp(Store::BLOCKS_MIN, Store::LIVE_BLOCKS_MIN)
    }

    fn blocks_in(bytes: u64, block: Bytes) -> u32 {
        bytes.div_ceil(block.0.max(Store::BLOCK_BYTES_MIN)) as u32
    }

    /// The default block for its segments, which must have space for four.
    pub(in crate::config) fn fitted_block(&self) -> Bytes {
        let quarter = (self.segment.0 / 4).max(Store::BLOCK_BYTES_MIN);
        Store::block_default().min(Bytes(1 << quarter.ilog2()))
    }

    fn segment_default() -> Bytes {
        Bytes(1 << 30)
    }
    fn rotate_default() -> Span {
        Span(std::time::Duration::from_secs(3600))
    }
    fn block_default() -> Bytes {
        Bytes(1 << 20)
    }
    fn blocks_default() -> u32 {
        Store::blocks_of_live_input(Store::block_default())
    }
    fn flush_default() -> Span {
        Span(std::time::Duration::from_secs(1))
    }
    fn fsync_default() -> Fsync {
        Fsync::Interval
    }
    fn fsync_interval_default() -> Span {
        Span(std::time::Duration::from_secs(1))
    }
    fn deliver_within_default() -> Span {
        Span(std::time::Duration::from_secs(15 * 60))
    }
    fn direct_default() -> bool {
        true
    }
    fn upload_manifest_default() -> bool {
        true
    }
    fn zero_bytes() -> Bytes {
        Bytes(0)
    }
    fn zero_span() -> Span {
        Span(std::time::Duration::ZERO)
    }
}
