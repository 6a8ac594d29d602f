//! Creates a store's worker, its thread for files and its status from the configuration.

use std::sync::{Arc, Mutex};

use super::handover::{self, Deliver, Destination, Handover};
use super::known_streams::KnownFiles;
use super::retention::Retention;
use super::retention::waiting::Deliveries;
use super::segment_files::{Files, FilesSettings, Notify};
use super::status::counters::{StoreLog, StreamCounters, StreamNames, ids_per_feed};
pub use super::store_worker::StoreParts;
use super::store_worker::StoreWorker;
use super::streams::sessions;
use super::{Codec, StampSource, StoreError, SyncPolicy, WriterSettings};
use crate::config::{Fsync, Store};
use crate::feed::arbiter::StoredRuns;
use crate::metrics::counter::counters;
#[doc(hidden)] // Paths of earlier releases.
pub use crate::metrics::table::StoredCounts as FeedBook;
use crate::runtime::worker::Worker;
#[doc(hidden)]
pub use crate::store::status::{StoreView, metrics, store_books};

/// Opens the directory, repairs it after a crash, and makes the worker.
///
/// # Errors
/// When the directory cannot be made, locked or read.
pub fn store_worker(parts: StoreParts) -> Result<(Box<dyn Worker>, Arc<StoreView>), StoreError> {
    store_worker_with(parts, None)
}

/// Like [`store_worker`]; `deliver` gets each sealed segment.
///
/// # Errors
/// As [`store_worker`].
pub fn store_worker_with(
    parts: StoreParts,
    deliver: Option<Deliver>,
) -> Result<(Box<dyn Worker>, Arc<StoreView>), StoreError> {
    let (worker, view) = resuming_worker(parts, deliver.map(Destination::unnamed).into_iter().collect(), Vec::new())?;
    Ok((Box::new(worker.finishing(view.handover.clone())), view))
}

/// Like [`store_worker_with`]. Fills `stored` with the runs of the store: one for the arbiter of each feed that continues them.
/// The deliveries outlive the worker: the caller ends them through the view.
pub(crate) fn resuming_worker(
    parts: StoreParts,
    destinations: Vec<Destination>,
    stored: Vec<Option<StoredRuns>>,
) -> Result<(StoreWorker, Arc<StoreView>), StoreError> {
    let settings = &parts.settings;
    let bell = parts.doorbell.clone();
    let notify: Notify = Box::new(move || bell.event.signal());
    let read = |files: &KnownFiles| {
        for runs in stored.iter().flatten() {
            runs.get_or_init(|| sessions::newest_runs(&sessions::read(&settings.path, files)));
        }
    };
    let mut handover = None;
    let (files, arrival_first) = Files::start_guarded(files_settings(settings), notify, read, |lock| {
        if destinations.is_empty() {
            handover::retire(&settings.name, &settings.path);
            return Ok(None);
        }
        let late_ns = Some(settings.deliver_within.nanos()).filter(|&late| late > 0).unwrap_or(i64::MAX);
        let rules =
            handover::Settings { late_ns, from_files: parts.stamp_source == StampSource::File, is_watched: true };
        let started = Handover::start_all(&settings.name, &settings.path, destinations, rules, lock)?;
        Ok(Some(handover.insert(Arc::new(started)).backlog() as Arc<dyn Deliveries>))
    })?;
    let backlog = handover.as_ref().map(|handover| handover.backlog());
    let (writer, reader) = counters();
    let ids = ids_per_feed(parts.streams_max) as usize * parts.feeds.len();
    let streams: Arc<[StreamCounters]> = (0..ids).map(|_| StreamCounters::default()).collect();
    let names = Arc::new(Mutex::new(StreamNames::default()));
    let log = Arc::new(Mutex::new(StoreLog::default()));
    let view = StoreView {
        name: settings.name.clone(),
        path: settings.path.display().to_string(),
        feeds: parts.feeds.clone(),
        counters: reader,
        streams: streams.clone(),
        names: names.clone(),
        log: log.clone(),
        retention: files.retention(),
        room: files.room(),
        known_runs: files.known_runs().clone(),
        coverage: files.coverage.clone(),
        handed: handover.as_ref().map(|handover| handover.counts()).unwrap_or_default(),
        handover,
        search: settings.search.clone(),
    };
    let writer_settings = writer_settings(settings, arrival_first);
    let worker = StoreWorker::new(parts, writer_settings, files, writer, streams, names, log)?;
    Ok((worker.with_backlog(backlog).with_stored_runs(stored), Arc::new(view)))
}

fn files_settings(store: &Store) -> FilesSettings {
    FilesSettings {
        directory: store.path.clone(),
        single: None,
        preallocate_bytes: store.segment.0,
        block_bytes: store.block.0 as u32,
        direct: store.direct,
        retention: retention(store),
    }
}

/// The retention limits of a store.
pub fn retention(store: &Store) -> Retention {
    let bound = |bytes: u64| (bytes > 0).then_some(bytes);
    Retention {
        bytes_max: bound(store.retain.0),
        age_ns_max: Some(store.retain_age.nanos()).filter(|&age| age > 0),
        free_bytes_min: bound(store.free_min.0),
    }
}

fn writer_settings(store: &Store, arrival_first: u64) -> WriterSettings {
    WriterSettings {
        block_bytes: store.block.0 as usize,
        flush_ns: store.flush.nanos(),
        segment_bytes: store.segment.0,
        segment_ns: Some(store.rotate.nanos()).filter(|&rotate| rotate > 0),
        sync: match store.fsync {
            Fsync::Seal => SyncPolicy::Never,
            Fsync::Interval => SyncPolicy::Interval(store.fsync_interval.nanos()),
            Fsync::Block => SyncPolicy::EveryBlock,
        },
        codec: if store.zstd > 0 { Codec::Zstd } else { Codec::None },
        zstd_level: store.zstd.max(1),
        arrival_first,
        ..WriterSettings::default()
    }
}

#[doc(hidden)] // For programs of earlier releases.
#[derive(Default)]
pub struct StoreDesk {
    pub losses: Vec<(String, &'static str, u64, u64)>,
    pub losses_truncated: bool,
    pub told: Vec<String>,
}
