//! Creates a store's worker, its thread for files and its status from the configuration.

pub mod parts;

use std::collections::BTreeMap;
use std::sync::Arc;

use sluice_base::sys::process::cpu;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::StoredRun;
use sluice_runtime::config::{Fsync, Store};
use sluice_runtime::metrics::counter::{CounterWriter, counters};
use sluice_runtime::runtime::worker::Worker;

use super::status::counters::{StoreCounter, StreamCounters, ids_per_feed};
pub use super::store_worker::StoreParts;
use super::store_worker::StoreWorker;
pub use super::store_worker::compression::{start_compressor, waiting::WAITING_ONE_IN};
use crate::archive::delivery::{self, Destination, Handover};
use crate::read::snapshot::Snapshot;
use crate::repair::import::Importer;
use crate::retention::Retention;
use crate::retention::shared::Share;
use crate::retention::waiting::Deliveries;
use crate::segments::known_runs::KnownFiles;
pub use crate::worker::status::{StoreView, metrics, store_books};
use crate::write::resume;
use crate::write::segment_files::{Files, FilesSettings, Notify};
use crate::{Codec, StampSource, StoreError, SyncPolicy, WriterSettings};

/// For tests and benchmarks: opens the directory, repairs it after a crash, and makes its only worker.
/// With `zstd`, a thread compresses on the CPUs of the caller.
///
/// # Errors
/// When the directory cannot be made, locked or read.
pub fn store_worker(parts: StoreParts) -> Result<(Box<dyn Worker>, Arc<StoreView>), StoreError> {
    let mut snapshot = Vec::from_iter((parts.stamp_source == StampSource::File).then(Snapshot::default));
    let opened = open(&parts.settings, Some(&parts), Vec::new(), None, None, &mut snapshot)?;
    let (mut worker, view) = with_writer(parts, opened)?;
    worker.compare_with(snapshot.pop().and_then(Importer::new));
    worker.open_inbox()?;
    start_compressor(std::slice::from_mut(&mut worker), cpu::allowed())?;
    Ok((Box::new(worker), Arc::new(view)))
}

/// A locked directory with its threads. The deliveries outlive the worker: the caller ends them through the view.
struct Opened {
    files: Files,
    arrival_first: u64,
    delivery: Option<Arc<Handover>>,
    share: Option<Share>,
}

/// Opens the directory of a store or of a part. Adds its sessions to `runs`, for the arbiters that continue them.
///
/// `snapshot` has one entry for each writer whose input is files. This function adds the part's segments to each entry.
fn open(
    settings: &Store,
    writer: Option<&StoreParts>,
    destinations: Vec<Destination>,
    share: Option<Share>,
    runs: Option<&mut BTreeMap<SessionKey, StoredRun>>,
    snapshot: &mut [Snapshot],
) -> Result<Opened, StoreError> {
    let notify = writer.map(|parts| parts.doorbell.clone()).map(|bell| Box::new(move || bell.event.signal()) as Notify);
    let from_files = writer.is_some_and(|parts| parts.stamp_source == StampSource::File);
    let read = |files: &KnownFiles| {
        if let Some(runs) = runs {
            resume::add_newest(runs, resume::read(&settings.path, files, !snapshot.is_empty()));
        }
        snapshot.iter_mut().for_each(|snapshot| snapshot.add(&settings.path, files));
    };
    let mut delivery = None;
    let (files, arrival_first) = Files::start_guarded(files_settings(settings), notify, share.clone(), read, |lock| {
        if destinations.is_empty() {
            delivery::retire(&settings.name, &settings.path);
            return Ok(None);
        }
        let late_ns = Some(settings.deliver_within.nanos()).filter(|&late| late > 0).unwrap_or(i64::MAX);
        let rules = delivery::Settings { late_ns, from_files };
        let started = Handover::start(&settings.name, &settings.path, destinations, rules, lock)?;
        Ok(Some(delivery.insert(Arc::new(started)).backlog() as Arc<dyn Deliveries>))
    })?;
    Ok(Opened { files, arrival_first, delivery, share })
}

impl Opened {
    /// The view, and the counters that it shows.
    fn view(&self, settings: &Store, feeds: &[String], streams_max: u32) -> (StoreView, CounterWriter<StoreCounter>) {
        let (writer, reader) = counters();
        let (name, path) = (settings.name.clone(), settings.path.display().to_string());
        let view = StoreView {
            whole: Arc::new((name.clone(), path.clone())),
            name,
            path,
            feeds: feeds.to_vec(),
            counters: reader,
            streams: (0..ids_per_feed(streams_max) as usize * feeds.len()).map(|_| StreamCounters::default()).collect(),
            names: Arc::default(),
            log: Arc::default(),
            retention: self.files.retention(),
            room: self.files.room(),
            known_runs: self.files.known_runs().clone(),
            coverage: self.files.coverage.clone(),
            handed: self.delivery.as_ref().map(|delivery| delivery.counts()).unwrap_or_default(),
            handover: self.delivery.clone(),
            notes: self.files.notes().clone(),
            search: settings.search.clone(),
            share: self.share.clone(),
            awaits_disk: Arc::default(),
            running_syncs: Arc::default(),
            _resting: None,
            _lock: None,
        };
        (view, writer)
    }
}

fn with_writer(parts: StoreParts, opened: Opened) -> Result<(StoreWorker, StoreView), StoreError> {
    let (view, counters) = opened.view(&parts.settings, &parts.feeds, parts.streams_max);
    let settings = writer_settings(&parts.settings, opened.arrival_first);
    let (streams, names, log) = (view.streams.clone(), view.names.clone(), view.log.clone());
    let worker = StoreWorker::new(parts, settings, opened.files, counters, streams, names, log)?;
    let view =
        StoreView { awaits_disk: worker.awaits_disk.clone(), running_syncs: worker.running_syncs.clone(), ..view };
    Ok((worker.with_backlog(opened.delivery.map(|delivery| delivery.backlog())), view))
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
