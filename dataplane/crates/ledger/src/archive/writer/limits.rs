//! Decides which ledgers the archive's writer deletes: the oldest ones, by the limits of retention or for a full disk.

use sluice_runtime::config::LedgerServe;

use super::{ArchiveWriter, Bounds, ClosedSegment, InFlight, SEGMENTS_WANTED};
use crate::archive::format::oldest_within;
use crate::archive::index::Index;
use crate::buffer::LedgerBuffer;
use crate::ranges::Ranges;

/// Why segments are deleted.
#[derive(Clone, Copy)]
pub(super) enum Reason {
    Retention,
    FullDisk,
    Reset,
    /// A reset, for segments that are set aside.
    ResetAside,
    /// An import takes back what it has just added.
    Withdrawn,
}

/// The oldest ledgers, as far as they are outside the bounds.
pub(super) fn outside(records: &Index, bounds: &Bounds, utc_ns: i64) -> Ranges {
    let last = oldest_within(records.iter(), bounds, utc_ns).and_then(|oldest| oldest.checked_sub(1));
    last.map(|last| records.ranges().within(0, last)).unwrap_or_default()
}

/// The ledgers of a usual segment. Without a limit, segments grow with the store: a full disk then deletes only a small part of it.
pub(super) fn segment_share(bounds: &Bounds, records: &Index) -> usize {
    let unlimited = records.len().max(LedgerServe::GENERATED_RETENTION as usize);
    bounds.ledgers_max.map_or(unlimited, |most| most as usize) / SEGMENTS_WANTED as usize
}

/// Names the ledgers that a start with these bounds deletes, as a text about `retention`. `None` for a part of one usual
/// segment: each restart finds that.
pub(crate) fn retention_warning(records: &Index, bounds: &Bounds, utc_ns: i64) -> Option<String> {
    let ledgers = outside(records, bounds, utc_ns);
    let oldest_kept = records.get(records.ranges().above(ledgers.bounds()?.1)?)?;
    let is_usual = records.first()?.stored.segment == oldest_kept.stored.segment
        && ledgers.count() <= segment_share(bounds, records) as u64;
    let all = records.len();
    let kept = all - ledgers.count() as usize;
    let is_below_count = bounds.ledgers_max.is_none_or(|most| kept < most as usize);
    let by = if is_below_count { " within retention_bytes and retention_age" } else { "" };
    (!is_usual).then(|| format!("keeps only {kept} of {all} stored ledgers{by}: ledgers {ledgers} will be deleted"))
}

impl ArchiveWriter {
    /// Deletes segments, and logs their ledgers with the reason. No other place deletes a segment.
    pub(super) fn delete(&mut self, segments: &[ClosedSegment], reason: Reason) {
        self.doomed.extend(segments.iter().map(|segment| segment.number));
        let ledgers: Ranges = segments.iter().map(|segment| (segment.first, segment.last)).collect();
        let Some((first, last)) = ledgers.bounds() else { return };
        let (segments, is_routine) = (segments.len(), matches!(reason, Reason::Retention));
        let (reason, why) = match reason {
            Reason::Retention => ("retention", "they are outside the limits of retention"),
            Reason::FullDisk => ("full_disk", "the disk is full"),
            Reason::Reset => ("reset", "another run begins"),
            Reason::ResetAside => ("reset", "they were set aside, and another run begins"),
            Reason::Withdrawn => ("withdrawn", "no hash links these imported ledgers to the stored ones"),
        };
        if is_routine {
            sluice_base::log::info!(first, last, segments, reason, "deleting ledgers {ledgers}: {why}");
        } else {
            sluice_base::log::warn!(first, last, segments, reason, "deleting ledgers {ledgers}: {why}");
        }
    }

    /// Retention or a full disk has removed the ledgers before this one.
    pub(crate) fn kept_from(&self) -> u32 {
        self.kept_from
    }

    /// The latest ledger that is written.
    pub(crate) fn latest(&self) -> Option<u32> {
        Some(self.records.ranges().bounds()?.1)
    }

    /// The segment that a full disk would delete.
    pub(crate) fn oldest_segment(&self) -> Option<u64> {
        let closed = self.known.front().filter(|_| !self.keeps_when_full)?;
        // The open segment may have filled a gap. Then it has older ledgers than some closed one.
        let open = self.open.as_ref().and_then(|open| open.records.last()).map(|last| last.stored);
        Some(open.filter(|last| last.sequence < closed.last).map_or(closed.number, |last| last.segment))
    }

    /// The number and the last ledger of the oldest closed segment.
    pub(crate) fn oldest_closed(&self) -> Option<(u64, u32)> {
        self.known.front().map(|closed| (closed.number, closed.last))
    }

    /// Whether this segment is set aside.
    pub(crate) fn is_set_aside(&self, number: u64) -> bool {
        self.set_aside.binary_search_by_key(&number, |segment| segment.number).is_ok()
    }

    /// Changes the limits, and deletes ledgers outside them.
    pub fn set_bounds(&mut self, bounds: Bounds, ledgers: &mut LedgerBuffer, now: i64, utc_ns: i64) {
        if bounds != self.settings.bounds {
            self.settings.bounds = bounds;
            self.enforce(ledgers, now, utc_ns);
        }
    }

    /// A ledger no longer counts as stored. Its segment stays until retention reaches it.
    pub(crate) fn forget(&mut self, sequence: u32) {
        if let Some(record) = self.records.remove(sequence) {
            self.record_bytes -= record.bytes();
            self.changed.insert(sequence, sequence);
        }
    }

    /// Takes back ledgers that were just added in ascending order, and so have segments of their own. All must be written.
    pub(crate) fn withdraw(&mut self, first: u32, last: u32) {
        assert!(self.is_idle(), "the ledgers are written");
        if self.open.as_ref().is_some_and(|open| !open.left) {
            self.close();
        }
        let (inside, others): (Vec<_>, Vec<_>) =
            self.known.drain(..).partition(|known| first <= known.first && known.last <= last);
        self.known = others.into();
        self.delete(&inside, Reason::Withdrawn);
        (first..=last).for_each(|sequence| self.forget(sequence));
    }

    /// Whether no ledger waits, and no operation is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_none()
    }

    /// Deletes ledgers outside the bounds, and segments without any other.
    pub(super) fn enforce(&mut self, ledgers: &mut LedgerBuffer, now: i64, utc_ns: i64) {
        self.clock.update(now, utc_ns);
        let bounds = self.settings.bounds.for_ledgers(ledgers.is_real());
        // A real ledger gives its place only to one that is written: the disk may never take the others.
        let waiting = if self.keeps_when_full || ledgers.is_real() { 0 } else { self.queue.len() };
        while let Some((oldest, _)) = self.records.ranges().bounds()
            && self.records.len() > 1
        {
            let over = bounds.ledgers_max.is_some_and(|most| self.records.len() + waiting > most as usize)
                || bounds.bytes_max.is_some_and(|most| self.record_bytes > most)
                || bounds.age_ns_max.is_some_and(|most| self.oldest_age_ns(utc_ns) > most);
            // The buffer may have dropped this ledger already.
            if !over && oldest >= ledgers.bounds().0 {
                break;
            }
            self.remove_through(oldest, ledgers);
        }
        if self.known.front().is_some_and(|known| known.last < self.kept_from) {
            let count = self.known.partition_point(|known| known.last < self.kept_from);
            let expired: Vec<_> = self.known.drain(..count).collect();
            self.delete(&expired, Reason::Retention);
        }
    }

    /// Stops serving the ledgers up to `last`.
    fn remove_through(&mut self, last: u32, ledgers: &mut LedgerBuffer) {
        while let Some((sequence, _)) = self.records.ranges().bounds().filter(|&(oldest, _)| oldest <= last) {
            self.forget(sequence);
        }
        self.kept_from = self.kept_from.max(last + 1);
        ledgers.prune(last + 1);
    }

    /// The age of the oldest ledger. A ledger from the future, because the clock was set back, counts as old as the next one that
    /// is not.
    fn oldest_age_ns(&self, utc_ns: i64) -> i64 {
        let mut ages = self.records.iter().map(|record| self.clock.age_ns(record.completed_ns, utc_ns));
        ages.find(|age| *age >= 0).unwrap_or(0)
    }

    /// An operation found the disk full. Real ledgers make room only for a newer ledger.
    pub(super) fn on_full(&mut self, failed: &InFlight, may_delete: bool, ledgers: &mut LedgerBuffer) {
        let latest = self.latest().unwrap_or(0);
        match (failed, self.queue.front().map(|waiting| waiting.facts.sequence)) {
            (InFlight::Delete, _) => {}
            (InFlight::Sync | InFlight::Seal, _) | (_, None) if ledgers.is_real() => {}
            (_, Some(older)) if ledgers.is_real() && older < latest => ledgers.drop_unwritten(older),
            // A segment that is being deleted already may free enough.
            _ if may_delete && self.doomed.is_empty() => self.make_room(ledgers),
            _ => {}
        }
    }

    /// Deletes the oldest segment because the disk is full.
    pub(crate) fn make_room(&mut self, ledgers: &mut LedgerBuffer) {
        if self.open.as_ref().is_some_and(|open| Some(open.number) == self.oldest_segment()) {
            self.close();
        }
        let Some(oldest) = self.known.pop_front() else { return };
        self.counters.made_room += 1;
        self.remove_through(oldest.last, ledgers);
        self.delete(&[oldest], Reason::FullDisk);
    }
}
