//! Ends a copy, so that its readers learn what they lack before the next ring.
//!
//! Each loss becomes a gap at the end of the old file, which also reaches the mirrors of a hub. Then the file names the next ring.
//! If a file does not get that mark, its readers count one record by themselves.

use sluice_base::wire::mirror::SEQUENCE_END;
use sluice_base::wire::ring::RingState;

use super::Receiver;
use super::host::{MirrorHost, OpenMode};
use crate::mirror::MirrorRing;

impl<H: MirrorHost> Receiver<H> {
    /// The highest sequence that the copy has, or that the source has named for it.
    pub(super) fn known_head(&self) -> u64 {
        self.heads.head().max(self.next() - 1)
    }

    /// The last sequence of the copy's ring, if the source has reported it, and has named no later record.
    fn proved_end(&self) -> Option<u64> {
        self.ring_end.filter(|end| *end >= self.known_head())
    }

    /// Writes into the copy whether it has reached the end of its ring. Readers and the next mirror find the proof there.
    pub(super) fn mark_end(&mut self) {
        let has_ended = self.proved_end().is_some_and(|end| end < self.next());
        if let Some(ring) = self.ring.as_mut().filter(|ring| ring.marked().is_counted) {
            ring.mark(RingState { has_ended, ..ring.marked() });
        }
    }

    /// The source sends no more records up to `last`. Readers see those that the copy lacks as a gap.
    pub(super) fn end_copy(&mut self, last: u64, now: i64) {
        self.ring_end = Some(last);
        self.pass_gap(last + 1, now);
        self.publish();
    }

    /// Ends the copy of an earlier ring, before the one with the incarnation `next` replaces it. Returns whether there was one.
    pub(super) fn close_copy(&mut self, next: u64, now: i64) -> bool {
        if self.ring.is_none() {
            self.adopt_earlier_copy(next);
        }
        let Some(state) = self.ring.as_ref().map(MirrorRing::marked) else { return false };
        // An earlier attempt can have closed the file, and then have failed to replace it.
        if self.incarnation == next || state.next_ring.is_some() {
            return true;
        }

        // A source that does not know the copy's ring has started after it, so all its rings are later ones.
        let ended = &self.session.ended;
        let place = ended.iter().position(|ended| ended.incarnation == self.incarnation);
        let between = self.records_of_rings(place.map_or(0, |place| place + 1));
        let may_skip = state.may_skip_ring(self.incarnation, ended.first().map_or(next, |ended| ended.incarnation));
        let proved = place.map(|place| ended[place].last).or(self.proved_end().filter(|_| !may_skip));

        // One record stands for an unknown number.
        let head = self.known_head();
        let end = proved.unwrap_or(head + u64::from(state.is_counted)).max(head);
        self.end_copy(end.saturating_add(between).min(SEQUENCE_END - 1), now);
        if let Some(ring) = self.ring.as_mut() {
            ring.mark(RingState { has_ended: true, next_ring: Some(next), ..state });
        }
        true
    }

    /// Readers can have waited in the file of an earlier process.
    fn adopt_earlier_copy(&mut self, next: u64) {
        let Some(file) = self.host.resume_point() else { return };
        if [0, next].contains(&file.incarnation) || !(1..SEQUENCE_END).contains(&file.next) {
            return;
        }

        let is_of_source = self.session.ended.iter().any(|ended| ended.incarnation == file.incarnation);
        // If it fails, the new file fails for the same reason, or the readers count the loss.
        if self.adopt(&file.geometry, &file, next, OpenMode::End { is_of_source }).is_ok() {
            (self.geometry, self.incarnation) = (file.geometry, file.incarnation);
        }
    }

    /// The records of the source's earlier rings, from the one at `place` on.
    fn records_of_rings(&self, place: usize) -> u64 {
        self.session.ended[place..].iter().map(|ended| ended.last).fold(0, u64::saturating_add)
    }

    /// Counts the records before `first`, where a new file begins although the mirror has asked for all.
    pub(super) fn count_missed_beginning(&mut self, first: u64, is_sparse: bool, had_copy: bool) {
        let is_first_ring = !had_copy && !self.begun;
        if is_first_ring && self.awaits_ring {
            // A source that had no ring has had all its rings since then.
            self.count_gap(self.records_of_rings(0));
        }
        // A hub's first ring can begin anywhere.
        if !(is_first_ring && is_sparse) {
            self.count_gap(first - 1);
        }
    }

    fn count_gap(&mut self, records: u64) {
        self.counters.gaps += u64::from(records > 0);
        self.counters.gap_records = self.counters.gap_records.saturating_add(records);
    }
}
