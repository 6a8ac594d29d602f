//! What the control thread reads of the planned workers.

use std::path::PathBuf;
use std::sync::Arc;

use sluice_base::units::Side;
use sluice_runtime::config::capture::hours::Hours;
use sluice_runtime::metrics::counter::CounterReader;

use super::Losses;
use crate::arbiter_worker::ReportRequest;
use crate::queue_worker::faults::FrameFaults;
use crate::stats::{ArbiterCounter, QueueCounter, SideCounter};

/// The status of a running queue.
pub struct QueueView {
    /// The interface, or the feed whose files are read.
    pub source: String,
    /// The receive queue (0 for files).
    pub queue: u32,
    /// Its core.
    pub core: String,
    /// Frames of its area.
    pub frames: u32,
    /// Its counters.
    pub counters: CounterReader<QueueCounter>,
    /// The frames that this host has spoilt. Only a receive queue has any.
    pub faults: Arc<FrameFaults>,
}

/// The status of a side on one queue.
pub struct SideView {
    /// The feed.
    pub feed: String,
    /// The side.
    pub side: Side,
    /// Number of its queue in the list of queues.
    pub queue: usize,
    /// Its counters.
    pub counters: CounterReader<SideCounter>,
}

/// The status of a running feed, or of one of its parts.
pub struct FeedView {
    /// Its name.
    pub name: String,
    /// Its sides' names.
    pub sides: Vec<String>,
    /// Its arbiter's core.
    pub core: String,
    /// Its store.
    pub store: Option<String>,
    /// The ring that it is published in.
    pub publish: Option<PathBuf>,
    /// It reads files, so the end of a side is no silence.
    pub from_files: bool,
    /// Its trading hours.
    pub hours: Option<Hours>,
    /// The arbiter's counters.
    pub counters: CounterReader<ArbiterCounter>,
    /// Requests for a report.
    pub desk: Arc<ReportRequest>,
    /// Exact ranges of messages that did not reach the store.
    pub losses: Losses,
    /// Number of frames in its copy pool.
    pub copy_frames: u32,
}

impl FeedView {
    /// The time from which silence counts, UTC ns. `None` outside the trading hours; `i64::MIN` for a feed without any.
    pub fn open_since(&self, utc_ns: i64) -> Option<i64> {
        self.hours.as_ref().map_or(Some(i64::MIN), |hours| hours.open_since(utc_ns))
    }
}
