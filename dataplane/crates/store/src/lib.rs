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
//! | `headers`, `streams`, `cause`, `error`, `threads` | the packets' headers, the streams' names, the causes of losses, the errors, and work on several threads |
//!
//! Never does: keep a frame after a turn; write a sector twice; stop the capture.
//!
//! This crate is internal: programs use `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

pub mod archive;
pub mod block;
mod cause;
pub mod coverage;
mod error;
mod headers;
pub mod parts;
pub mod prune;
pub mod read;
pub mod repair;
pub mod retention;
#[cfg(feature = "capture")]
pub mod salvage;
pub mod segments;
pub mod streams;
#[cfg(feature = "capture")]
mod worker;
mod write;

pub use block::block_loss::{LossRange, LostCause};
pub use block::block_writer::StoreWriter;
pub use block::block_writer::settings::{
    BlockBuffer, Counters, DiskError, Op, SegmentGrant, SyncPolicy, WriterSettings,
};
pub use coverage::verdict::lost_segments::LostStream;
pub use error::{StoreError, some_keys};
pub use headers::{count_envelopes, is_header};
pub use parts::has_parts;
pub use parts::later_format::refuse_later_format;
pub use parts::list as parts_of;
pub use read::answer::order;
pub use read::answer::order::LateWatch;
#[doc(inline)]
pub use read::answer::{Answer, Selection};
#[cfg(feature = "capture")]
#[doc(inline)]
pub use read::export;
pub use read::numberings::{Numbering, Numberings};
pub use read::query::batch::{Batch, Located, Step};
#[doc(inline)]
pub use read::query::{FoundRecord, QueryCost, QueryResult, Select};
pub use read::reader::without_parts;
#[doc(inline)]
pub use read::reader::{Reader, StreamInfo, Wanted};
pub use read::repair_scan::{RepairScan, RepairedRange};
pub use read::whole_store::WholeStore;
pub use segments::codec::Packer;
pub use segments::copies::SegmentCopy;
pub use segments::known_runs::{KnownRuns, known_runs};
pub use segments::message_file::{FileMessages, MessageFile};
pub use segments::missing::MissingSegments;
pub use segments::scan;
pub use segments::scan::whole_file;
pub use segments::segment::Segment;
pub use segments::summary::{ClassTotals, SegmentSummary, StreamTotals};
pub use sluice_base::wire::tri::{
    Codec, FLAG_CUT, FLAG_LATE_FILL, NO_TIME, RecordKind, StampSource, clock_flag, clock_name,
};
#[doc(inline)]
pub use sluice_base::wire::tri::{RecordMeta, fill::ClockState};
use streams::keys::RAW_PREFIX;
pub use streams::keys::{
    RING_PREFIX, UNNAMED_PREFIX, UNPLACED_PREFIX, is_of_feed, is_unplaced, reported_name, selects, split_run,
    without_run,
};
#[doc(inline)]
pub use streams::keys::{parse_key, raw_key, session_key, stream_key};
#[cfg(feature = "cli")]
pub use worker::store_worker::unplaced;
#[cfg(feature = "capture")]
pub use worker::{plan, status};
pub use write::segment_files;
pub use write::sync_store::{Closed, SyncSettings, SyncStore};

/// Flag of a gap: `ring record` has missed these messages, so the lines may have had them.
pub const FLAG_LAPPED: u16 = 32;

#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
