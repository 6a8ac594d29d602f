//! The list of a running store's losses.

use std::sync::atomic::Ordering;

use sluice_base::units::{counted, quoted};
use sluice_runtime::metrics::loss::{Loss, LossKind};

use super::StoreView;
use super::counters::StoreCounter;
use crate::LostCause;

impl StoreView {
    /// The losses of this part since the start. `name` is that of the part, or of the whole store.
    pub(super) fn losses(&self, name: &str) -> Vec<Loss> {
        let get = |counter| self.counters.get(counter);
        let failed = get(StoreCounter::FailedBlocks) + get(StoreCounter::FailedSyncs) + get(StoreCounter::FailedSeals);
        let mut losses = Vec::from(LostCause::ALL.map(|cause| self.not_stored(name, cause)));
        losses.extend([
            Loss::new(LossKind::EventsNotStored, name, get(StoreCounter::LostMarks)),
            Loss::new(LossKind::SegmentDeleted, name, self.coverage.deleted_open.load(Ordering::Relaxed)),
            Loss::new(LossKind::DiskFailed, name, failed),
        ]);
        for destination in self.destinations() {
            let label = &destination.label;
            let segments = counted(destination.missed, "segment");
            let mut loss = Loss::new(LossKind::Undelivered, name, destination.missed);
            loss.sentence = Some(format!("store \"{name}\": {label} will never get all of {segments}: {}", loss.state));
            loss.state = format!("damaged or deleted before {}", label.kind);
            loss.key = label.kind.clone();
            losses.push(loss);
        }
        losses
    }

    /// A feed's gaps stay in the live verdict, because its ring has missed them. After a repair, only the store knows what it lacks.
    pub(super) fn name_repair(&self, losses: &mut [Loss]) {
        let repaired_ns = self.coverage.repaired_ns.load(Ordering::Relaxed) as i64;
        for loss in losses.iter_mut().filter(|loss| matches!(loss.kind, LossKind::FeedGap | LossKind::NotRunning)) {
            if self.has_feed(&loss.name) && loss.times.map_or(0, |(_, last_ns)| last_ns) < repaired_ns {
                loss.next_step = format!(
                    "the store has had a repair since: \"sluice {}\" shows what it still lacks",
                    quoted(&self.whole.1)
                );
            }
        }
    }

    fn not_stored(&self, name: &str, cause: LostCause) -> Loss {
        let records = self.counters.get(StoreCounter::Lost(cause));
        let loss = Loss { key: cause.label().into(), ..Loss::new(LossKind::NotStored, name, records) };
        let path = &self.whole.1;
        match cause {
            LostCause::NoSpace => loss.because(
                format!("the file system of {path} is full"),
                "free some space; a live capture needs no restart",
            ),
            LostCause::DiskSlow => loss.because("the disk was too slow", "check the disk, or raise blocks_in_flight"),
            LostCause::WriteError => {
                loss.because(format!("writes to {path} failed"), "read the log and dmesg, and check the disk")
            }
            LostCause::TooLong => {
                Loss { anchor: "", ..loss.because("the records are longer than a block", "raise block") }
            }
            LostCause::Closed | LostCause::Unregistered => {
                let cause = format!("a bug in sluice ({})", cause.label());
                Loss { anchor: "report-a-bug", ..loss.because(cause, "report it with the status") }
            }
        }
    }
}
