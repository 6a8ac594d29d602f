//! Reads the records of one run from a ring, checks each one, and notices the end of the run.

use std::sync::atomic::{AtomicU64, Ordering};

use sluice_base::measure::delivery::{DeliveryCheck, MissedRecords};
use sluice_base::sys::clock::monotonic_ns;

use super::pace::is_undamaged;
use super::{CHECK, NUMBER, RUN, SETTLE_NS, StressError};
use crate::{Received, RingConsumer, Wait};

/// Records between two checks of anything else: some microseconds.
const DRAIN_MAX: usize = 256;

pub(super) struct RunReader<const W: usize> {
    ring: RingConsumer<[u64; W]>,
    run: u64,
    /// A record that counts as lost (tests).
    planted_loss: Option<u64>,
    pub check: DeliveryCheck,
    /// The run's last record; 0 until it is published.
    last: u64,
    progress_ns: i64,
}

impl<const W: usize> RunReader<W> {
    pub fn new(ring: RingConsumer<[u64; W]>, run: u64, planted_loss: Option<u64>) -> RunReader<W> {
        RunReader { ring, run, planted_loss, check: DeliveryCheck::default(), last: 0, progress_ns: 0 }
    }

    /// Reads the records that are there. If there are none, `wait` waits for one. `note` gets each new record and the time at
    /// which it was read. Returns whether the run is over: the record `last` came, or no record comes any more.
    pub fn read(
        &mut self,
        wait: Option<Wait>,
        last: &AtomicU64,
        mut note: impl FnMut(&[u64; W], i64),
    ) -> Result<bool, StressError> {
        let mut count = 0;
        while count < DRAIN_MAX {
            let Some(record) = self.ring.try_recv() else { break };
            let now = monotonic_ns();
            self.take(self.ring.cursor() - 1, &record, now, &mut note);
            count += 1;
        }
        if count == 0
            && let Some(wait) = wait
            && let Received::Record { sequence, record } = self.ring.recv(wait, CHECK)?
        {
            let now = monotonic_ns();
            self.take(sequence, &record, now, &mut note);
            count = 1;
        }
        Ok(self.is_over(last, count))
    }

    #[inline]
    fn take(&mut self, sequence: u64, record: &[u64; W], now: i64, note: &mut impl FnMut(&[u64; W], i64)) {
        let missed = MissedRecords { lapped: self.ring.lapped(), skipped: self.ring.skipped() };
        if self.counts(sequence, record, missed) {
            note(record, now);
        }
    }

    /// Whether the record is a new one of this run.
    #[inline]
    fn counts(&mut self, sequence: u64, record: &[u64; W], missed: MissedRecords) -> bool {
        let (counts, number) = (&mut self.check.counts, record[NUMBER]);
        if record[RUN] != self.run {
            counts.foreign += 1;
            return false;
        }
        if self.planted_loss == Some(number) {
            counts.last = counts.last.max(number);
            return false;
        }
        if number != sequence || !is_undamaged(record) {
            counts.wrong += 1;
            return false;
        }
        self.check.on_record(number, missed)
    }

    fn is_over(&mut self, last: &AtomicU64, count: usize) -> bool {
        if self.last == 0 {
            // The source stores it after the last record; only the number matters here.
            self.last = last.load(Ordering::Acquire);
            self.progress_ns = if self.last == 0 { 0 } else { monotonic_ns() };
        }
        if self.last == 0 {
            return false;
        }
        if count > 0 {
            self.progress_ns = monotonic_ns();
        }
        self.check.counts.last >= self.last || monotonic_ns() - self.progress_ns > SETTLE_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConsumerSettings, RingProducer, RingSettings, StartAt};

    #[test]
    fn other_runs_damage_and_planted_losses_have_their_own_counters() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("ring");
        let mut producer = RingProducer::<[u64; 5]>::create(&path, &RingSettings::default()).expect("a ring");
        let ring = RingConsumer::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("the ring");
        let mut reader: RunReader<5> = RunReader::new(ring, 7, Some(3));
        let record = |number: u64, run| [1, 1, number, run, !number];
        for record in
            [record(1, 6), record(2, 7), record(3, 7), record(4, 7), record(9, 7), [1, 1, 6, 7, 0], record(7, 7)]
        {
            producer.push(&record);
        }
        let (last, mut noted) = (AtomicU64::new(7), Vec::new());
        let over = reader.read(None, &last, |record, _| noted.push(record[NUMBER])).expect("reads");
        assert!(over, "the last record came");
        assert_eq!(noted, [2, 4, 7]);
        let counts = reader.check.counts;
        assert_eq!((counts.first, counts.last, counts.received), (2, 7, 3));
        assert_eq!((counts.foreign, counts.wrong, counts.holes), (1, 2, 2));
        assert_eq!(counts.delivery(None, 7).lost, 3, "no ring reported the planted loss and the two damaged records");
    }
}
