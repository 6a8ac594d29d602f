//! The capture job's part of `/status` and `/metrics`, and its message balance.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex, OnceLock};

use serde_json::{Value, json};
use sluice_base::wire::packet::trailer::TrailerFaults;
use sluice_feed::arbiter::ArbiterReport;
use sluice_runtime::metrics::counter_table::add_json;
use sluice_runtime::metrics::health_sign::Sign;
use sluice_runtime::metrics::history::Count;
use sluice_runtime::metrics::loss::{self, DayStart};
use sluice_runtime::metrics::table::{Sample, Source, join_equal};

use super::arbiter_worker::{Loss, ReportRequest};
use super::conservation::{Identity, residue};
use super::groups::GroupWatch;
use super::health::{self, Rest};
use super::host_loss::HostLoss;
use super::link_state::Links;
use super::metrics;
use super::plan::{FeedView, QueueView, SideView, files_of};
use super::quality::{self, FeedCounters, SideTerms};
use super::recover_worker::server_status::{RECOVER_SIDE, name_recover_side};
use super::stats::{ArbiterCounter, InterfaceMode, QueueCounter, RejectReason, SideCounter, StoreBooks, XdpReader};

mod balance;
mod current;
mod findings;
mod gap_causes;
mod groups;
mod host_losses;
mod lines;
mod losses;
mod parts;
mod recent_lead;

/// The most loss ranges in `/status`: the oldest ones, 3 MiB. Later losses are only in the counters, and `/status` has their
/// number.
const LOSSES_MAX: usize = 65_536;

/// The capture job's status source.
pub struct CaptureStatus {
    queues: Vec<QueueView>,
    sides: Vec<SideView>,
    feeds: Vec<FeedView>,
    /// For each feed.
    parts: Vec<Vec<parts::Part>>,
    lines: Vec<Mutex<lines::Lines>>,
    causes: Vec<Mutex<gap_causes::GapCauses>>,
    damage: Arc<Mutex<Vec<String>>>,
    /// With the feed and its part.
    losses: Mutex<Vec<(String, usize, Loss)>>,
    xdp: XdpReader,
    modes: Vec<InterfaceMode>,
    stored: StoreBooks,
    rest: Mutex<Rest>,
    /// The earliest time at which the list of losses asks for reports again (monotonic).
    report_at: AtomicI64,
    links: OnceLock<Arc<Links>>,
    groups: OnceLock<Vec<Arc<GroupWatch>>>,
    /// Sides whose frames a NIC's filter is expected to drop.
    filtered: OnceLock<Vec<HostLoss>>,
}

impl CaptureStatus {
    /// A source for the planned queues, sides and feeds. Neighbours with the same name are the parts of one feed.
    pub fn new(
        queues: Vec<QueueView>,
        sides: Vec<SideView>,
        feeds: Vec<FeedView>,
        damage: Arc<Mutex<Vec<String>>>,
        xdp: XdpReader,
        modes: Vec<InterfaceMode>,
        stored: StoreBooks,
    ) -> CaptureStatus {
        let (feeds, parts) = parts::join(feeds);
        CaptureStatus {
            lines: feeds.iter().map(|_| Mutex::default()).collect(),
            causes: feeds.iter().map(|_| Mutex::default()).collect(),
            queues,
            sides,
            feeds,
            parts,
            damage,
            losses: Mutex::default(),
            xdp,
            modes,
            stored,
            rest: Mutex::default(),
            report_at: AtomicI64::new(i64::MIN),
            links: OnceLock::new(),
            groups: OnceLock::new(),
            filtered: OnceLock::new(),
        }
    }

    /// Sets the links of the captured interfaces, once.
    pub fn set_links(&self, links: Arc<Links>) {
        let _ = self.links.set(links);
    }

    /// Whether every source has ended (only files end).
    pub fn ended(&self) -> bool {
        !self.queues.is_empty() && self.queues.iter().all(|queue| queue.counters.get(QueueCounter::Ended) == 1)
    }

    /// Whether all files were read. Live feeds do not count.
    pub fn files_ended(&self) -> bool {
        let mut files = self.queues.iter().filter(|queue| queue.source.starts_with(&super::plan::files_of("")));
        files.all(|queue| queue.counters.get(QueueCounter::Ended) == 1)
    }

    /// Damage in files, one line for each place.
    pub fn damage(&self) -> Vec<String> {
        self.damage.lock().expect("another thread panicked while it held this lock").clone()
    }

    /// New reports, by feed. Waits for the arbiters for a limited time.
    pub fn reports(&self) -> Vec<(String, Option<Arc<ArbiterReport>>)> {
        let reports = ReportRequest::read_all(self.feeds.iter().map(|feed| &*feed.desk));
        self.feeds.iter().map(|feed| feed.name.clone()).zip(reports).collect()
    }

    /// Which sides of each feed are live: (feed, side's name, live), in a fixed order.
    pub fn sides_live(&self) -> Vec<(&str, &str, bool)> {
        let sides = self.feeds.iter().flat_map(|feed| {
            let live = self.live_sides(feed);
            feed.sides
                .iter()
                .enumerate()
                .map(move |(at, side)| (feed.name.as_str(), side.as_str(), live >> at & 1 == 1))
        });
        sides.collect()
    }

    /// The equations of docs/reference/metrics.md for this job.
    pub fn conservation(&self) -> Vec<Identity> {
        self.conservation_of(&self.reports())
    }

    /// The counters of every feed for the daily report, and the number of packets without a timestamp.
    pub fn quality(&self) -> (Vec<FeedCounters>, u64) {
        let stores = (self.stored)();
        let feed = |(feed, (_, report)): (&FeedView, &(String, Option<Arc<ArbiterReport>>))| {
            let store = stores.iter().find(|store| store.feed == feed.name);
            let mut counters = quality::feed_counters(feed, &self.sides, report.as_deref(), store);
            for (at, side) in counters.sides.iter_mut().enumerate() {
                self.lost_before_the_queues(&feed.name, at, &mut side.terms);
            }
            counters
        };
        let feeds = self.feeds.iter().zip(&self.reports()).map(feed).collect();
        (feeds, self.queues.iter().map(|queue| queue.counters.get(QueueCounter::Unstamped)).sum())
    }

    /// The effect of this process's start on each feed, by the last reports.
    pub fn restarts(&self) -> Vec<quality::restart::Restart> {
        self.feeds.iter().map(|feed| quality::restart::Restart::of(feed, feed.desk.newest().as_deref())).collect()
    }

    /// The unplaced packets since the start.
    pub fn unplaced(&self) -> quality::unplaced::UnplacedPackets {
        let mut all = quality::unplaced::UnplacedPackets::default();
        for feed in &self.feeds {
            let findings = feed.desk.findings();
            let reasons = findings.found.unplaced.reasons().map(|(reason, packets)| (reason.label(), packets));
            let lost = (quality::unplaced::UnplacedPackets::NOT_STORED, findings.not_stored);
            reasons.chain([lost]).for_each(|(reason, packets)| all.add(&feed.name, reason, packets as i64));
        }
        all
    }

    /// Frames that this host lost before a worker received them, on the interfaces and queues of a feed's side. Each counts once.
    fn lost_before_the_queues(&self, feed: &str, side: usize, terms: &mut SideTerms) {
        let own = self.sides.iter().filter(|view| view.feed == feed && view.side.index() == side);
        let queues: BTreeSet<usize> = own.map(|view| view.queue).collect();
        let sum = |counter| queues.iter().map(|&queue| self.queues[queue].counters.get(counter) as i64).sum();
        (terms.rx_ring_full, terms.rx_dropped) = (sum(QueueCounter::RxRingFull), sum(QueueCounter::RxDropped));
        let interfaces: BTreeSet<&str> = queues.iter().map(|&queue| self.queues[queue].source.as_str()).collect();
        if let Some(links) = self.links.get() {
            terms.nic_missed = interfaces.into_iter().map(|interface| links.missed(interface) as i64).sum();
        }
    }

    /// Frames of an interface without a timestamp.
    pub fn unstamped(&self, interface: &str) -> u64 {
        let queues = self.queues.iter().filter(|queue| queue.source == interface);
        queues.map(|queue| queue.counters.get(QueueCounter::Unstamped)).sum()
    }

    /// Frames of an interface without a timestamp of its NIC, which should timestamp them all.
    pub fn nic_time_missing(&self, interface: &str) -> u64 {
        let queues = self.queues.iter().filter(|queue| queue.source == interface);
        queues.map(|queue| queue.counters.get(QueueCounter::NicMissing)).sum()
    }

    /// Sources with frames that have no usable time of the tap or switch.
    pub fn trailer_faults(&self) -> Vec<(&str, TrailerFaults)> {
        let faults = |queue: &QueueView| TrailerFaults {
            missing: queue.counters.get(QueueCounter::TrailerMissing),
            far: queue.counters.get(QueueCounter::TrailerFar),
            apart_ns: queue.counters.get(QueueCounter::TrailerApart) as i64,
        };
        let faults = self.queues.iter().map(|queue| (queue.source.as_str(), faults(queue)));
        faults.filter(|(_, faults)| faults.frames() > 0).collect()
    }

    /// Capture timestamps of each feed's first and last message, UTC ns; 0: none yet.
    pub fn stamps_ns(&self) -> Vec<(i64, i64)> {
        let get = |feed: &FeedView, counter| feed.counters.get(counter) as i64;
        let stamps = |feed| (get(feed, ArbiterCounter::FirstStamp), get(feed, ArbiterCounter::LastStamp));
        self.feeds.iter().map(stamps).collect()
    }

    /// Reads the loss ranges from the arbiters' links. Call it often, so that the links do not fill up.
    pub fn collect_losses(&self) {
        let mut losses = self.losses.lock().expect("another thread panicked while it held this lock");
        for (feed, parts) in self.feeds.iter().zip(&self.parts) {
            let links = std::iter::once(&feed.losses).chain(parts.iter().flat_map(|part| &part.losses));
            for (part, link) in links.enumerate() {
                let mut link = link.lock().expect("another thread panicked while it held this lock");
                while let Some(loss) = link.pop() {
                    if losses.len() < LOSSES_MAX {
                        losses.push((feed.name.clone(), part, loss));
                    }
                }
            }
        }
    }
}

impl Source for CaptureStatus {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.queues.iter().for_each(|queue| metrics::queue(queue, out));
        self.host_loss_samples(out);
        (self.xdp)().iter().for_each(|program| metrics::program(program, out));
        for mode in &self.modes {
            let zero_copy = f64::from(u8::from(mode.zero_copy));
            out.push(metrics::ZERO_COPY.sample(&[&mode.interface, &mode.xdp], zero_copy));
        }
        let reports = self.reports();
        for (feed, report) in &reports {
            if let Some(report) = report {
                metrics::report(feed, report, out);
            }
        }
        for (feed, (_, report)) in self.feeds.iter().zip(&reports) {
            metrics::feed(feed, out);
            self.group_samples(feed, out);
            lines::samples(feed, out);
            findings::samples(feed, report.as_deref(), out);
        }
        for (feed, side, live) in self.sides_live() {
            out.push(metrics::SIDE_LIVE.sample(&[feed, side], f64::from(u8::from(live))));
        }
        for (at, feed) in self.feeds.iter().enumerate() {
            for (core, packets, handed_over) in self.packets_by_core(at) {
                out.push(metrics::CORE_FRAMES.sample(&[&feed.name, core], packets as f64));
                out.push(metrics::HANDED_OVER.sample(&[&feed.name, core], handed_over as f64));
            }
        }
        // Each group of a side has its own view.
        let mut groups = Vec::new();
        self.sides.iter().for_each(|side| metrics::side(side, &self.queues[side.queue], &mut groups));
        out.extend(join_equal(groups, |sample, other| sample.value + other));
        out.push(metrics::RESIDUE.sample(&[], residue(&self.conservation_of(&reports)) as f64));
    }

    fn status(&self) -> (&'static str, Value) {
        ("capture", self.status_of(&self.reports()))
    }

    fn counts(&self, out: &mut Vec<Count>) {
        use ArbiterCounter::{Handed, LostCopyPool, LostLinkFull, NotStored};
        for feed in &self.feeds {
            let merged = [Handed, NotStored, LostLinkFull, LostCopyPool].map(|counter| feed.counters.get(counter));
            out.push(Count { chart: "messages", name: feed.name.clone(), total: merged.iter().sum() });
            out.push(Count { chart: "lost", name: feed.name.clone(), total: findings::lost_while_running(feed) });
        }
    }

    fn losses(&self, out: &mut Vec<loss::Loss>) {
        out.extend(self.list_losses(&self.host_losses()));
    }

    fn days(&self, out: &mut Vec<DayStart>) {
        out.extend(self.groups.get().into_iter().flatten().map(|watch| watch.day()));
    }

    fn health(&self, now: i64, out: &mut Vec<Sign>) {
        self.watch_leads();

        let losses = self.host_losses();
        loss::signs(&self.list_losses(&losses), out);
        for feed in &self.feeds {
            let live = (!feed.from_files && self.expects_packets(&feed.name)).then(|| self.live_sides(feed));
            health::feed(
                feed,
                live,
                self.ended_sides(&feed.name),
                &[losses.clone(), self.moved_sides(feed)].concat(),
                &self.refused_sides(feed),
                out,
            );
            out.extend(self.group_sign(feed));
        }
        let messages: u64 = self.feeds.iter().map(|feed| feed.counters.get(ArbiterCounter::Messages)).sum();
        let mut rest = self.rest.lock().expect("another thread panicked while it held this lock");
        out.extend(rest.sign(messages, now, || residue(&self.conservation())));
    }
}

impl CaptureStatus {
    /// The status with the existing reports. Tests ask for it while they block an arbiter, so it waits for none.
    pub fn glance(&self) -> Value {
        let newest = |feed: &FeedView| (feed.name.clone(), feed.desk.newest());
        self.status_of(&self.feeds.iter().map(newest).collect::<Vec<_>>())
    }

    fn queue_json(&self, queue: &QueueView) -> Value {
        let raw_only: serde_json::Map<String, Value> = RejectReason::all()
            .map(|reason| (reason.label().to_string(), queue.counters.get(QueueCounter::RawOnly(reason)).into()))
            .collect();
        let mut json = json!({
            "source": queue.source, "queue": queue.queue, "core": queue.core, "frames": queue.frames, "raw_only": raw_only,
        });
        add_json(QueueCounter::FIELDS, &queue.counters, &mut json);
        // Only files have an end.
        if self.feeds.iter().any(|feed| feed.from_files && queue.source == files_of(&feed.name)) {
            json["ended"] = json!(queue.counters.get(QueueCounter::Ended) == 1);
        }
        json
    }

    fn side_json(&self, side: &SideView) -> Value {
        let queue = &self.queues[side.queue];
        let mut json = json!({
            "feed": side.feed, "side": side.side.to_string(), "source": queue.source, "queue": queue.queue,
        });
        if self.feeds.iter().any(|feed| feed.name == side.feed && side.side.index() == feed.sides.len()) {
            json["side"] = RECOVER_SIDE.into();
        }
        add_json(SideCounter::FIELDS, &side.counters, &mut json);
        json
    }

    fn status_of(&self, reports: &[(String, Option<Arc<ArbiterReport>>)]) -> Value {
        self.collect_losses();
        let table = self.conservation_of(reports);
        let queues: Vec<Value> = self.queues.iter().map(|queue| self.queue_json(queue)).collect();
        let sides: Vec<Value> = self.sides.iter().map(|side| self.side_json(side)).collect();
        let mut feeds: Vec<Value> = self
            .feeds
            .iter()
            .zip(reports)
            .map(|(feed, (_, report))| feed_json(feed, self.live_sides(feed), report.as_deref()))
            .collect();
        feeds.iter_mut().enumerate().for_each(|(feed, json)| self.add_parts_json(feed, json));
        feeds.iter_mut().enumerate().for_each(|(feed, json)| self.add_lines_json(feed, json));
        self.feeds.iter().zip(&mut feeds).for_each(|(feed, json)| self.add_groups_json(feed, json));
        let xdp: Vec<Value> = (self.xdp)()
            .iter()
            .map(|x| {
                let counts: serde_json::Map<String, Value> =
                    x.counts.iter().map(|(name, count)| ((*name).to_string(), json!(count))).collect();
                json!({"interface": x.interface, "queue": x.queue, "frames": counts})
            })
            .collect();
        let modes: Vec<Value> = self
            .modes
            .iter()
            .map(|mode| {
                json!({"interface": mode.interface, "xdp": mode.xdp, "zero_copy": mode.zero_copy,
                       "chunk_bytes": mode.chunk_bytes, "multi_buffer": mode.multi_buffer})
            })
            .collect();
        let losses = self.losses.lock().expect("another thread panicked while it held this lock");
        let listed: u64 = losses.iter().map(|(.., loss)| loss.last - loss.first + 1).sum();
        let lost = |feed: &FeedView| {
            feed.counters.get(ArbiterCounter::LostLinkFull) + feed.counters.get(ArbiterCounter::LostCopyPool)
        };
        // A range that is still growing is not listed yet.
        let unlisted = self.feeds.iter().map(lost).sum::<u64>().saturating_sub(listed);
        let losses: Vec<Value> = losses
            .iter()
            .map(|(feed, part, loss)| {
                json!({"feed": feed, "part": part, "stream": loss.stream.0, "cause": loss.cause, "first": loss.first, "last": loss.last})
            })
            .collect();
        let lost_here: Vec<Value> = self.host_losses().iter().map(HostLoss::json).collect();
        json!({
            "interfaces": modes, "xdp": xdp, "queues": queues, "sides": sides, "feeds": feeds,
            "not_handed_to_store": losses, "not_handed_unlisted": unlisted, "damage": self.damage(),
            "conservation": table, "residue": residue(&table), "lost_here": lost_here,
        })
    }
}

fn feed_json(feed: &FeedView, live: u64, report: Option<&ArbiterReport>) -> Value {
    let sides_live: Vec<bool> = (0..feed.sides.len()).map(|at| live >> at & 1 == 1).collect();
    let mut json = json!({
        "feed": feed.name, "sides": feed.sides, "sides_live": sides_live, "from_files": feed.from_files,
        "core": feed.core, "store": feed.store, "publish": feed.publish, "copy_frames": feed.copy_frames, "report": report,
    });
    name_recover_side(&mut json["report"], feed.sides.len());
    add_json(ArbiterCounter::FIELDS, &feed.counters, &mut json);
    findings::add_json(feed, report, &mut json);
    json
}

#[cfg(test)]
mod tests;
