//! Decides which ledgers the archive's writer deletes: the oldest ones, by the limits of retention or for a full disk.

use super::{ArchiveWriter, Bounds, InFlight};
use crate::ledger::buffer::LedgerBuffer;

impl ArchiveWriter {
    /// Changes the limits, and deletes ledgers outside them.
    pub fn set_bounds(&mut self, bounds: Bounds, ledgers: &mut LedgerBuffer, now: i64, utc_ns: i64) {
        if bounds != self.settings.bounds {
            self.settings.bounds = bounds;
            self.enforce(ledgers, now, utc_ns);
        }
    }

    /// A ledger no longer counts as stored. Its segment stays until retention reaches it.
    pub(crate) fn forget(&mut self, sequence: u32) {
        self.record_bytes -= self.records.remove(&sequence).map_or(0, |record| record.bytes());
    }

    /// Takes back ledgers that were just added in ascending order, and so have segments of their own. All must be written.
    pub(crate) fn withdraw(&mut self, first: u32, last: u32) {
        assert!(self.is_idle(), "the ledgers are written");
        if self.open.as_ref().is_some_and(|open| !open.left) {
            self.close();
        }
        let doomed = &mut self.doomed;
        self.known.retain(|known| {
            let is_inside = first <= known.first && known.last <= last;
            doomed.extend(is_inside.then_some(known.number));
            !is_inside
        });
        (first..=last).for_each(|sequence| self.forget(sequence));
    }

    /// Whether no ledger waits, and no operation is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_none()
    }

    /// Deletes ledgers outside the bounds, and segments without any other.
    pub(super) fn enforce(&mut self, ledgers: &mut LedgerBuffer, now: i64, utc_ns: i64) {
        self.clock.update(now, utc_ns);
        let bounds = self.settings.bounds;
        while let Some(&oldest) = self.records.keys().next()
            && self.records.len() > 1
        {
            // An unwritten ledger takes the place of an older one only.
            let newer = || self.queue.iter().filter(|waiting| waiting.facts.sequence > oldest).count();
            let most = bounds.ledgers_max as usize;
            let counts_waiting = !self.keeps_when_full && self.records.len() + self.queue.len() > most;
            let over = self.records.len() > most
                || counts_waiting && self.records.len() + newer() > most
                || bounds.bytes_max.is_some_and(|most| self.record_bytes > most)
                || bounds.age_ns_max.is_some_and(|most| self.oldest_age_ns(utc_ns) > most);
            // The buffer may have dropped this ledger already.
            if !over && oldest >= ledgers.bounds().0 {
                break;
            }
            self.forget(oldest);
            ledgers.prune(oldest + 1);
        }
        let oldest = self.records.keys().next().copied().unwrap_or(0);
        while self.known.front().is_some_and(|known| known.last < oldest) {
            let known = self.known.pop_front().expect("looked at");
            self.doomed.push_back(known.number);
        }
    }

    /// The age of the oldest ledger. A ledger from the future, because the clock was set back, counts as old as the next one that
    /// is not.
    fn oldest_age_ns(&self, utc_ns: i64) -> i64 {
        let mut ages = self.records.values().map(|record| self.clock.age_ns(record.completed_ns, utc_ns));
        ages.find(|age| *age >= 0).unwrap_or(0)
    }

    /// An operation found the disk full. Real ledgers make room only for a newer ledger.
    pub(super) fn on_full(&mut self, failed: &InFlight, ledgers: &mut LedgerBuffer) {
        let latest = self.records.keys().next_back().copied().unwrap_or(0);
        match (failed, self.queue.front().map(|waiting| waiting.facts.sequence)) {
            (InFlight::Delete, _) => {}
            _ if !ledgers.is_real() => self.make_room(ledgers),
            (InFlight::Sync | InFlight::Seal, _) | (_, None) => {}
            (_, Some(older)) if older < latest => ledgers.drop_unwritten(older),
            _ => self.make_room(ledgers),
        }
    }

    /// Deletes the oldest segment because the disk is full, unless one is being deleted already. One for each error: its space is
    /// free only when no reader has it open.
    fn make_room(&mut self, ledgers: &mut LedgerBuffer) {
        if !self.doomed.is_empty() {
            return;
        }
        // The open segment may have filled a gap. Then it has older ledgers than some closed one.
        let open_last = self.open.as_ref().and_then(|open| open.records.last()).map(|last| last.stored.sequence);
        if open_last.zip(self.known.front()).is_some_and(|(last, known)| last < known.last) {
            self.close();
        }
        let Some(oldest) = self.known.pop_front() else { return };
        self.doomed.push_back(oldest.number);
        self.counters.made_room += 1;
        while let Some(&sequence) = self.records.keys().next().filter(|&&sequence| sequence <= oldest.last) {
            self.forget(sequence);
        }
        ledgers.prune(oldest.last + 1);
    }
}
