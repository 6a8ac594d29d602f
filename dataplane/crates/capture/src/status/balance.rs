//! Builds the message balance of the capture job from its counters.

use std::sync::Arc;

use sluice_feed::arbiter::ArbiterReport;
use sluice_runtime::metrics::table::StoredCounts;

use super::CaptureStatus;
use crate::conservation::{self, Identity};
use crate::plan::{FeedView, QueueView};
use crate::stats::{ArbiterCounter, QueueCounter, RejectReason, SideCounter, XdpQueue};

impl CaptureStatus {
    /// Whether there are feeds of files, and no message of them is unread or on its way.
    pub fn files_are_stored(&self) -> bool {
        if !self.feeds.iter().any(|feed| feed.from_files) || !self.files_ended() {
            return false;
        }
        let (reports, stores) = (self.reports(), (self.stored)());
        let is_on_its_way = |(term, value): &(&str, u64)| ["held", "pending", "in_flight"].contains(term) && *value > 0;
        self.feeds.iter().zip(&reports).filter(|(feed, _)| feed.from_files).all(|(feed, (_, report))| {
            let (store, mut table) = (stores.iter().find(|store| store.feed == feed.name), Vec::new());
            self.feed_identities(feed, report.as_deref(), store, &mut table);
            report.is_some() && table.iter().all(|row| row.residue == 0 && !row.right.iter().any(is_on_its_way))
        })
    }

    pub(super) fn conservation_of(&self, reports: &[(String, Option<Arc<ArbiterReport>>)]) -> Vec<Identity> {
        let mut table = Vec::new();
        let xdp = (self.xdp)();
        for queue in &self.queues {
            self.frame_identities(queue, &xdp, &mut table);
        }
        let stores = (self.stored)();
        for (feed, (_, report)) in self.feeds.iter().zip(reports) {
            let store = stores.iter().find(|store| store.feed == feed.name);
            self.feed_identities(feed, report.as_deref(), store, &mut table);
        }
        table
    }

    fn frame_identities(&self, queue: &QueueView, xdp: &[XdpQueue], table: &mut Vec<Identity>) {
        let of = format!("{} queue {}", queue.source, queue.queue);
        let get = |counter| queue.counters.get(counter);
        let program = xdp.iter().find(|x| x.interface == queue.source && x.queue == queue.queue);
        if let Some(redirected) = program.and_then(|x| x.counts.iter().find(|(name, _)| *name == "redirected")) {
            table.push(Identity::new(
                of.clone(),
                conservation::REDIRECTED,
                ("redirected", redirected.1),
                vec![
                    ("received", get(QueueCounter::Received)),
                    ("rx_dropped", get(QueueCounter::RxDropped)),
                    ("rx_ring_full", get(QueueCounter::RxRingFull)),
                ],
            ));
        }
        table.push(Identity::new(
            of,
            conservation::RECEIVED,
            ("received", get(QueueCounter::Received)),
            vec![
                ("data_segments", get(QueueCounter::DataSegments)),
                ("heartbeats", get(QueueCounter::Heartbeats)),
                ("raw_only", RejectReason::all().map(|reason| get(QueueCounter::RawOnly(reason))).sum()),
                ("link_full", get(QueueCounter::LinkFull)),
            ],
        ));
    }

    fn feed_identities(
        &self,
        feed: &FeedView,
        report: Option<&ArbiterReport>,
        store: Option<&StoredCounts>,
        table: &mut Vec<Identity>,
    ) {
        let of = format!("feed {}", feed.name);
        let sides = self.sides.iter().filter(|side| side.feed == feed.name);
        let sent: u64 = sides.map(|side| side.counters.get(SideCounter::Messages)).sum();
        table.push(Identity::new(
            of.clone(),
            conservation::PASSED_ON,
            ("passed_on", sent),
            vec![("taken", feed.counters.get(ArbiterCounter::Messages))],
        ));
        let Some(report) = report else { return };
        stream_identities(&of, feed, report, table);
        let emitted: u64 = report.streams.iter().map(|s| s.counts.unique + s.counts.late_fill).sum();
        let (taken, stored, lost, in_flight) = match store {
            Some(store) => (store.taken, store.stored, store.lost, store.in_flight),
            None => (0, 0, 0, 0),
        };
        if feed.publish.is_some() {
            let unique: u64 = report.streams.iter().map(|s| s.counts.unique).sum();
            table.push(Identity::new(
                of.clone(),
                conservation::PUBLISHED,
                ("unique", unique),
                vec![
                    ("published", feed.counters.get(ArbiterCounter::Published)),
                    ("publish_refused", feed.counters.get(ArbiterCounter::PublishRefused)),
                ],
            ));
        }
        let dropped = feed.counters.get(ArbiterCounter::LostLinkFull) + feed.counters.get(ArbiterCounter::LostCopyPool);
        let not_stored = feed.counters.get(ArbiterCounter::NotStored);
        table.push(Identity::new(
            of.clone(),
            conservation::HANDED,
            ("handed", feed.counters.get(ArbiterCounter::Handed)),
            vec![("taken", taken)],
        ));
        table.push(Identity::new(
            of,
            conservation::STORED,
            ("emitted", emitted),
            vec![
                ("stored", stored),
                ("store_lost", lost + dropped),
                ("in_flight", in_flight),
                ("not_stored", not_stored),
            ],
        ));
    }
}

fn stream_identities(of: &str, feed: &FeedView, report: &ArbiterReport, table: &mut Vec<Identity>) {
    let offered: u64 = report.streams.iter().map(|s| s.counts.offered).sum::<u64>() + report.unattributed.offered;
    table.push(Identity::new(
        of.to_string(),
        conservation::TAKEN,
        ("taken", feed.counters.get(ArbiterCounter::Messages)),
        vec![("streams", offered)],
    ));
    for stream in &report.streams {
        let counts = &stream.counts;
        table.push(Identity::new(
            stream.stream.clone(),
            conservation::COUNTS,
            ("offered", counts.offered),
            vec![
                ("unique", counts.unique),
                ("duplicate", counts.duplicate),
                ("late_fill", counts.late_fill),
                ("late", counts.late),
                ("rejected", counts.rejected_wild + counts.rejected_overflow + counts.rejected_limit),
                ("held", counts.held),
                ("pending", counts.pending),
            ],
        ));
        table.push(Identity::new(
            stream.stream.clone(),
            conservation::FRONTIER,
            ("frontier − base", counts.frontier - counts.base),
            vec![
                ("unique", counts.unique),
                ("late_fill", counts.late_fill),
                ("gap", counts.gap),
                ("held", counts.held),
                ("missing", stream.missing),
            ],
        ));
    }
}
