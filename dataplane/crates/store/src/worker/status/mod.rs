//! Metrics, status and health of a running store.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use sluice_base::sync::latest::Latest;
use sluice_base::sys::file::Lock;
use sluice_base::units::{NANOS_PER_SECOND, StreamId};
use sluice_runtime::metrics::counter::CounterReader;
use sluice_runtime::metrics::counter_table::{self, add_json, samples};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::loss;
use sluice_runtime::metrics::number_text::lasting;
use sluice_runtime::metrics::table::{Metric, Sample, StoredCounts};

use self::counters::{
    COVERAGE, DELETED_SEGMENTS, DELIVERY, DISK, FEED, LOST, StoreCounter, StoreLog, StreamCounters, StreamNames,
};
use crate::archive::delivery::{HandedOver, Handover};
use crate::retention::shared::Share;
use crate::retention::{BOUNDS, RetainedTime, Retention};
use crate::write::segment_files::{Files, Room};
use crate::{KnownRuns, LostCause};

pub mod all_parts;
pub mod counters;
mod deliveries;
mod losses;

/// Every metric of the job.
pub fn metrics() -> Vec<Metric> {
    [
        counter_table::metrics(StoreCounter::FIELDS),
        vec![LOST],
        counter_table::metrics(&DISK),
        vec![DELETED_SEGMENTS],
        counter_table::metrics(&FEED),
        counter_table::metrics(&COVERAGE),
        counter_table::metrics(&DELIVERY),
        counter_table::metrics(&deliveries::DESTINATION),
    ]
    .concat()
}

/// The status of a running store, or of one of its parts.
pub struct StoreView {
    /// Name and path of the store in the configuration. A part has its own in addition.
    pub(crate) whole: Arc<(String, String)>,
    pub(crate) name: String,
    pub(crate) path: String,
    pub(super) feeds: Vec<String>,
    pub(crate) counters: CounterReader<StoreCounter>,
    pub(crate) streams: Arc<[StreamCounters]>,
    pub(crate) names: Arc<Mutex<StreamNames>>,
    pub(crate) log: Arc<Mutex<StoreLog>>,
    pub(crate) retention: Latest<Retention>,
    pub(crate) room: Arc<Room>,
    pub(crate) known_runs: KnownRuns,
    pub(crate) coverage: Arc<RetainedTime>,
    pub(crate) handed: Arc<HandedOver>,
    pub handover: Option<Arc<Handover>>,
    pub notes: Arc<crate::coverage::Notes>,
    pub(crate) search: Option<String>,
    pub(crate) share: Option<Share>,
    pub(crate) awaits_disk: Arc<AtomicBool>,
    pub(super) running_syncs: Arc<AtomicU32>,
    /// The thread for files of a part without a writer.
    pub(super) _resting: Option<Mutex<Files>>,
    /// The lock of the store's own directory, if that has no segments.
    pub(crate) _lock: Option<Arc<Lock>>,
}

/// The counters of every feed, over all stores. Raw frames are no messages and do not count.
pub fn store_books(views: &[Arc<StoreView>]) -> Vec<StoredCounts> {
    let mut totals: Vec<StoredCounts> = Vec::new();
    for part in views.iter().flat_map(|view| view.stored_counts()) {
        match totals.iter_mut().find(|known| known.feed == part.feed) {
            Some(known) => {
                (known.taken, known.stored) = (known.taken + part.taken, known.stored + part.stored);
                (known.lost, known.in_flight) = (known.lost + part.lost, known.in_flight + part.in_flight);
            }
            None => totals.push(part),
        }
    }
    totals
}

impl StoreView {
    /// Its name in the configuration.
    pub fn name(&self) -> &str {
        &self.whole.0
    }

    /// The runs that the store had at its start.
    pub fn known_runs(&self) -> &KnownRuns {
        &self.known_runs
    }

    /// Whether the disk works, and has not finished a block or a new segment.
    pub fn awaits_disk(&self) -> bool {
        self.awaits_disk.load(Ordering::Relaxed)
    }

    /// Whether it stores the feed with this name.
    pub fn has_feed(&self, name: &str) -> bool {
        self.feeds.iter().any(|feed| feed == name)
    }

    /// Sets other limits. They apply after some seconds.
    pub fn set_retention(&self, retention: Retention) {
        self.retention.set(retention);
    }

    fn stored_counts(&self) -> Vec<StoredCounts> {
        let cells = &self.streams;
        // A store without a feed has no counters.
        let per_feed = cells.len() / self.feeds.len().max(1);
        let messages = per_feed.saturating_sub(counters::ids_per_feed(0) as usize);
        let of_feed = |(index, feed): (usize, &String)| {
            let mut counts = StoredCounts { feed: feed.clone(), ..StoredCounts::default() };
            cells[index * per_feed..index * per_feed + messages].iter().for_each(|cell| cell.add_to(&mut counts));
            counts
        };
        self.feeds.iter().enumerate().map(of_feed).collect()
    }

    /// Messages and raw frames in completed writes, up to the last write.
    pub fn stored(&self) -> u64 {
        self.counters.get(StoreCounter::Stored)
    }

    fn lost(&self) -> u64 {
        LostCause::ALL.iter().map(|&cause| self.counters.get(StoreCounter::Lost(cause))).sum()
    }

    fn covered_seconds(&self) -> u64 {
        self.coverage.covered_ns.load(Ordering::Relaxed) / NANOS_PER_SECOND as u64
    }

    /// The metrics of the store.
    pub fn samples(&self, out: &mut Vec<Sample>) {
        let name = self.name();
        samples(StoreCounter::FIELDS, &self.counters, &[name], out);
        for cause in LostCause::ALL {
            out.push(LOST.sample(&[name, cause.label()], self.counters.get(StoreCounter::Lost(cause)) as f64));
        }
        samples(&DISK, &*self.room, &[name], out);
        for (bound, count) in BOUNDS.iter().zip(&self.room.deleted_segments) {
            out.push(DELETED_SEGMENTS.sample(&[name, bound], count.load(Ordering::Relaxed) as f64));
        }
        samples(&COVERAGE, &*self.coverage, &[name], out);
        samples(&DELIVERY, &*self.handed, &[name], out);
        for destination in self.destinations() {
            samples(&deliveries::DESTINATION, &destination, &[name, &destination.label.kind], out);
        }
        for counts in self.stored_counts() {
            samples(&FEED, &counts, &[name, &counts.feed], out);
        }
    }

    /// While the store waits for its disk: a count that grows with the answer. A sync comes first, because the page cache
    /// takes writes without the disk.
    fn awaited_count(&self) -> Option<u64> {
        let get = |counter| self.counters.get(counter);
        if self.running_syncs.load(Ordering::Relaxed) > 0 {
            return Some(get(StoreCounter::Syncs) + get(StoreCounter::FailedSyncs));
        }
        // The spare segment waits for the recovery, which can take long on a good disk.
        if self.coverage.is_recovering.load(Ordering::Relaxed) && get(StoreCounter::InFlight) == 0 {
            return None;
        }
        self.awaits_disk().then(|| get(StoreCounter::WrittenBlocks) + get(StoreCounter::FailedBlocks))
    }

    /// The store's part of the health.
    pub fn health(&self, out: &mut Vec<Sign>) {
        let get = |counter| self.counters.get(counter);
        let mut say = |reason, shape, what: &str| {
            out.push(Sign::new(reason, shape, self.name.clone(), format!("store \"{}\": {what}", self.name)));
        };
        if get(StoreCounter::Full) == 1 {
            let what = format!("the file system of {} is full", self.path);
            say(HealthReason::StoreFull, SignRule::Holds, &what);
        }
        if let Some(finished) = self.awaited_count() {
            let what =
                format!("the disk of {} does not answer: check the kernel's log, and whether it is frozen", self.path);
            say(HealthReason::StoreStalled, SignRule::Still(finished), &what);
        }
        if self.coverage.is_short.load(Ordering::Relaxed) {
            let covered = lasting(self.covered_seconds());
            let what = format!(
                "free_min deletes new segments, and the store covers only {covered}: free some space in {}",
                self.path
            );
            say(HealthReason::StoreShort, SignRule::Holds, &what);
        }
        loss::signs(&self.losses(&self.name), out);
        self.delivery_health(out);
    }

    /// The store's part of `/status`.
    pub fn status(&self) -> Value {
        // One lock at a time, as in the worker.
        let (losses, lines_shown, truncated) = {
            let log = self.log.lock().expect("another thread panicked while it held this lock");
            (log.losses.clone(), log.lines.clone(), log.losses_truncated)
        };
        let losses: Vec<Value> = losses
            .iter()
            .map(|(stream, cause, first, last)| json!({"stream": stream, "cause": cause, "first": first, "last": last}))
            .collect();
        let causes: serde_json::Map<String, Value> = LostCause::ALL
            .iter()
            .map(|&cause| (cause.label().to_string(), self.counters.get(StoreCounter::Lost(cause)).into()))
            .collect();
        let deleted: u64 = self.room.deleted_segments.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        let names = self.names.lock().expect("another thread panicked while it held this lock");
        let stream = |(id, key): &(StreamId, String)| {
            let counts = self.streams[id.0 as usize].newest();
            let mut stream = json!({"stream": key});
            add_json(&FEED, &counts, &mut stream);
            stream
        };
        let streams: Vec<Value> = names.0.iter().map(stream).collect();
        let bounds = **self.retention.clone().look();
        let mut status = json!({
            "store": self.name(), "path": self.path, "feeds": self.feeds,
            "lost": self.lost(), "lost_by_cause": causes, "deleted_segments": deleted,
            "bounds": {
                "bytes_max": bounds.bytes_max, "age_seconds_max": bounds.age_ns_max.map(|age| age as f64 / 1e9),
                "free_bytes_min": bounds.free_bytes_min,
            },
            "streams": streams, "losses": losses, "losses_truncated": truncated, "told": lines_shown,
            "deleted_open_segments": self.coverage.deleted_open.load(Ordering::Relaxed),
            "covered_seconds": self.covered_seconds(), "destinations": self.delivery_status(),
        });
        if let Some(search) = &self.search {
            status["search"] = search.as_str().into();
        }
        add_json(StoreCounter::FIELDS, &self.counters, &mut status);
        add_json(&DISK, &*self.room, &mut status);
        add_json(&COVERAGE, &*self.coverage, &mut status);
        add_json(&DELIVERY, &*self.handed, &mut status);
        status
    }
}
