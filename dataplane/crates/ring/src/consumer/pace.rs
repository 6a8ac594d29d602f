//! Keeps a reader some records behind a fast producer.
//!
//! A reader that has reached the producer polls the cache line that the producer writes next. Each record then moves between the two
//! cores several times, and both run at a fraction of their rate. After a short pause they use different lines.

use sluice_base::sync::slots;
use sluice_base::sys::clock::monotonic_ns;

use crate::mapping::MappedRing;

/// The pause. A producer writes 200 to 500 records in it: more than reader and producer prefetch together.
const PAUSE_NS: i64 = 2_000;
/// Records from which the rate is judged. So a shorter burst never waits, and the clock is read at most once in so many records.
const RECORDS_MIN: u64 = 64;
/// Longest mean time between the records of a fast producer. A reader that has reached it slows it to 20 to 80 ns.
const RECORD_NS_MAX: u64 = 200;
/// Fewest slots of a ring whose readers pause. The records of a pause must fill only a small part of it.
const CAPACITY_MIN: u64 = 4_096;

/// The reader's knowledge of the producer's rate.
#[derive(Default, Debug)]
pub(super) struct Pace {
    /// The last call found the ring empty.
    pub has_caught_up: bool,
    /// The cursor and the time when the rate was judged last.
    judged: (u64, i64),
}

impl Pace {
    /// Pauses if the reader has reached a fast producer that still writes.
    #[inline(always)]
    pub fn keep_distance(&mut self, view: &MappedRing, cursor: u64) {
        if !self.has_caught_up {
            return;
        }
        if self.may_pause(view, cursor) {
            self.pause_if_fast(cursor);
        }
        self.has_caught_up = false;
    }

    /// Whether two records have come since the reader caught up. It reads only slots that the reader needs next.
    #[inline(always)]
    fn may_pause(&self, view: &MappedRing, cursor: u64) -> bool {
        let is_there = |sequence| slots::sequence(view.slot(sequence)) == sequence;
        cursor.wrapping_sub(self.judged.0) >= RECORDS_MIN
            && view.geometry.capacity >= CAPACITY_MIN
            && is_there(cursor)
            && is_there(cursor.wrapping_add(1))
    }

    #[inline(never)]
    fn pause_if_fast(&mut self, cursor: u64) {
        let now_ns = monotonic_ns();
        if self.is_fast(cursor, now_ns) {
            while monotonic_ns() - now_ns < PAUSE_NS {
                std::hint::spin_loop();
            }
        }
    }

    /// Judges the records since the last call. A cursor that has moved back, as in a new ring, shows no rate.
    fn is_fast(&mut self, cursor: u64, now_ns: i64) -> bool {
        let (first, since_ns) = std::mem::replace(&mut self.judged, (cursor, now_ns));
        first > 0 && now_ns.abs_diff(since_ns) / RECORD_NS_MAX < cursor.saturating_sub(first)
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ring::Geometry;

    use super::*;
    use crate::RingSettings;
    use crate::writer::Writer;

    /// A ring with the records 1 to `last`.
    fn ring(capacity: u64, last: u64) -> MappedRing {
        let shape = RingSettings { capacity, ..RingSettings::default() }.shape::<u64>(None).expect("sound");
        let header = Writer::header(Geometry::of(&shape).expect("sound"), 1, false);
        let writer = Writer::anonymous(&header, 1).expect("sound");
        (1..=last).for_each(|sequence| slots::write(writer.slot(sequence), sequence, &[0; 8]));
        writer.view()
    }

    #[test]
    fn a_single_record_never_waits() {
        let pace = Pace { has_caught_up: true, judged: (1, 0) };
        let may_pause = |last| pace.may_pause(&ring(4_096, last), 1_000);
        assert_eq!([999, 1_000, 1_001].map(may_pause), [false, false, true]);
    }

    #[test]
    fn short_bursts_small_rings_and_slow_readers_do_not_wait() {
        let judges = |has_caught_up, first, capacity| {
            let mut pace = Pace { has_caught_up, judged: (first, 0) };
            pace.keep_distance(&ring(capacity, 1_010), 1_000);
            assert!(!pace.has_caught_up, "one empty ring gives at most one pause");
            pace.judged.0 == 1_000
        };
        assert!(judges(true, 936, 4_096));
        assert!(!judges(true, 937, 4_096), "63 records");
        assert!(!judges(true, 936, 2_048), "the producer could overwrite records");
        assert!(!judges(false, 936, 4_096), "the reader is behind already");
    }

    #[test]
    fn only_more_than_five_million_records_a_second_are_fast() {
        let mut pace = Pace::default();
        for (cursor, now_ns, is_fast) in [
            (9_000, 1_000, false),
            (9_100, 21_000, false),
            (9_200, 40_000, true),
            (1, 40_100, false),
            (101, 41_000, true),
        ] {
            assert_eq!(pace.is_fast(cursor, now_ns), is_fast, "record {cursor}");
        }
    }
}
