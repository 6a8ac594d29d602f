//! The store: `.tri` segments with checksummed blocks. Finds records by stream and sequence, or by time.
//!
//! In the source, each folder uses only those below it in this table. `cargo xtask tidy` checks that.
//!
//! | folder | job |
//! | --- | --- |
//! | `worker` | runs a live store on a core, and shows its status |
//! | `repair` | adds the messages that a store lacks, from captures or from another store |
//! | `write` | creates and seals the segments, and carries out the writes |
//! | `archive` | uploads sealed segments, judges an upload, and restores it |
//! | `salvage` | replaces a damaged segment with a copy of its readable chunks |
//! | `read` | answers queries, verifies and exports |
//! | `prune` | deletes segments on a user's request |
//! | `coverage` | keeps the manifest, and gives the verdict |
//! | `retention` | deletes the oldest segments when a limit is reached |
//! | `block` | packs records into blocks, without I/O |
//! | `parts`, `segments` | find and read the directories and the files |
//! | `headers`, `streams`, `error`, `threads` | the packets' headers, the streams' names, the errors, and work on several threads |
//!
//! Never does: keep a frame after a turn; write a sector twice; stop the capture.

#[doc(hidden)]
pub mod archive;
pub mod block;
#[doc(hidden)]
pub mod coverage;
mod error;
mod headers;
mod old_paths;
#[doc(hidden)]
pub mod parts;
pub mod prune;
#[doc(hidden)]
pub mod read;
#[doc(hidden)]
pub mod repair;
pub mod retention;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub mod salvage;
pub mod segments;
#[doc(hidden)]
pub mod streams;
#[doc(hidden)]
pub mod threads;
#[cfg(feature = "capture")]
mod worker;
mod write;

#[cfg(feature = "capture")]
#[doc(inline)]
pub use archive::delivery as handover;
pub use block::block_loss::{LOSS_RANGES_MAX, LossCount, LossLog, LossRange, LostCause};
pub use block::block_writer::StoreWriter;
pub use block::block_writer::settings::{
    BlockBuffer, Counters, DiskError, Op, SegmentGrant, SyncPolicy, WriterSettings,
};
#[doc(hidden)]
pub use coverage::verdict::lost_segments::LostStream;
pub use error::StoreError;
#[doc(hidden)]
pub use error::some_keys;
#[doc(hidden)]
pub use headers::{count_envelopes, is_header};
#[doc(hidden)]
pub use old_paths::*;
#[cfg(feature = "ring")]
#[doc(hidden)]
pub use parts::has_parts;
#[doc(hidden)]
pub use parts::later_format::refuse_later_format;
#[doc(hidden)]
pub use parts::list as parts_of;
#[doc(hidden)]
pub use parts::newest_format;
#[doc(inline)]
pub use read::answer::{Answer, Selection};
#[doc(hidden)]
pub use read::answer::{LateWatch, RepairedRuns, Tally, UsualRecord};
#[cfg(feature = "capture")]
#[doc(inline)]
pub use read::export;
#[doc(hidden)]
pub use read::numberings::{Numbering, Numberings, RunExtent};
#[doc(inline)]
pub use read::query::{FoundRecord, Query, QueryCost, QueryResult, Select};
#[cfg(feature = "ring")]
#[doc(hidden)]
pub use read::reader::without_parts;
#[doc(inline)]
pub use read::reader::{Reader, StreamInfo, Wanted};
#[doc(hidden)]
pub use read::repair_scan::{RepairScan, RepairedRange};
#[doc(hidden)]
pub use read::time_border::TimeBorder;
#[doc(inline)]
pub use read::verify::{Verified, verify, verify_while};
#[cfg(all(feature = "capture", feature = "ring"))]
#[doc(hidden)]
pub use read::whole_store::WholeStore;
#[doc(hidden)]
pub use segments::codec::Packer;
pub use segments::copies::SegmentCopy;
pub use segments::known_runs::{KnownRuns, known_runs};
pub use segments::missing::MissingSegments;
pub use segments::scan;
pub use segments::segment::{LazyIndex, LoadedIndex, Segment};
pub use segments::summary::{ClassTotals, SegmentSummary, StreamTotals};
use streams::keys::RAW_PREFIX;
#[doc(hidden)]
pub use streams::keys::RING_PREFIX;
#[doc(hidden)]
pub use streams::keys::{
    UNNAMED_PREFIX, UNPLACED_PREFIX, is_of_feed, is_unplaced, reported_name, selects, split_run, without_run,
};
#[doc(inline)]
pub use streams::keys::{parse_key, raw_key, session_key, stream_key};
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use worker::store_worker::unplaced;
#[cfg(feature = "capture")]
pub use worker::{plan, status};
pub use write::sync_store::{Closed, SyncSettings, SyncStore};
pub use write::{disk_io, segment_files};

pub use crate::wire::tri::{Codec, FLAG_CUT, FLAG_LATE_FILL, NO_TIME, RecordKind, StampSource, clock_flag, clock_name};
#[doc(inline)]
pub use crate::wire::tri::{RecordMeta, fill::ClockState};

/// Flag of a gap: `ring record` has missed these messages, so the lines may have had them.
#[doc(hidden)]
pub const FLAG_LAPPED: u16 = 32;
