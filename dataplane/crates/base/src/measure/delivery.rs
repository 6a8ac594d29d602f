//! Whether every record of a run came: once, in order, or in a gap that the source reported.

/// The counters of a reader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// The first record number.
    pub first: u64,
    /// The highest record number.
    pub last: u64,
    /// Records read in order and undamaged.
    pub received: u64,
    /// Record numbers missing between two records.
    pub holes: u64,
    /// Missed records that the source reported. All missing numbers must be among them.
    pub lapped: u64,
    /// The part of `lapped` that the source reported as a gap.
    pub skipped: u64,
    /// Records that came twice or after a later one.
    pub reordered: u64,
    /// Damaged records, and records at the position of another one.
    pub wrong: u64,
    /// Records of another run.
    pub foreign: u64,
}

impl Counts {
    /// Counts the delivered records of a run that ended with record `last`. `copy` describes a copy between source and reader: its first
    /// record, and the records that it lost without declaring a gap. Without it the reader's first record counts.
    pub fn delivery(&self, copy: Option<(u64, u64)>, last: u64) -> Delivery {
        let own = (self.received > 0).then_some(self.first);
        let first = copy.map_or(own.unwrap_or(1), |(first, _)| first.clamp(1, own.unwrap_or(u64::MAX)));
        let expected = (last + 1).saturating_sub(first);
        // A reader that attached late lost the records before its first one.
        let before = own.map_or(0, |own| own - first);
        let undeclared = copy.map_or(0, |(_, undeclared)| undeclared);
        let reported = self.holes.min(self.lapped).saturating_add(before).saturating_sub(undeclared);
        let missing = expected.saturating_sub(self.received);
        Delivery { first, last, expected, received: self.received, lost: missing.saturating_sub(reported) }
    }
}

/// Which records of a run were delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Delivery {
    /// The first record that had to come. Earlier ones are history.
    pub first: u64,
    /// The last record of the run.
    pub last: u64,
    /// Records from first to last.
    pub expected: u64,
    /// Records that were read.
    pub received: u64,
    /// Missing records that nothing reported.
    pub lost: u64,
}

impl Delivery {
    /// Records that were not read.
    pub fn missing(&self) -> u64 {
        self.expected.saturating_sub(self.received)
    }

    /// Received divided by expected; 1 if no record was expected.
    pub fn ratio(&self) -> f64 {
        if self.expected == 0 { 1.0 } else { self.received as f64 / self.expected as f64 }
    }
}

/// Missed records that the source has reported to this reader so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MissedRecords {
    pub lapped: u64,
    pub skipped: u64,
}

/// Checks the record numbers that one reader gets.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeliveryCheck {
    pub counts: Counts,
    /// Reported before the first record: history.
    before: MissedRecords,
}

impl DeliveryCheck {
    /// Counts an undamaged record. Returns whether it is new and in order.
    #[inline]
    pub fn on_record(&mut self, number: u64, missed: MissedRecords) -> bool {
        if self.counts.received == 0 {
            (self.counts.first, self.before) = (number, missed);
        } else if number <= self.counts.last {
            self.counts.reordered += 1;
            return false;
        } else if number - self.counts.last > 1 {
            self.on_gap(number, missed);
        }
        self.counts.last = number;
        self.counts.received += 1;
        true
    }

    #[cold]
    fn on_gap(&mut self, number: u64, missed: MissedRecords) {
        self.counts.holes += number - self.counts.last - 1;
        self.counts.lapped = missed.lapped - self.before.lapped;
        self.counts.skipped = missed.skipped - self.before.skipped;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_gaps_and_disorder_are_counted_apart() {
        let mut check = DeliveryCheck::default();
        let missed = |lapped, skipped| MissedRecords { lapped, skipped };
        assert!(check.on_record(10, missed(9, 9)), "records missed before the first are history");
        assert!(check.on_record(11, missed(9, 9)));
        assert!(check.on_record(15, missed(11, 10)), "the source reported two of three missing records");
        assert!(!check.on_record(14, missed(11, 10)), "late");
        assert!(!check.on_record(15, missed(11, 10)), "twice");
        assert!(check.on_record(16, missed(11, 10)));
        let expected = Counts {
            first: 10,
            last: 16,
            received: 4,
            holes: 3,
            lapped: 2,
            skipped: 1,
            reordered: 2,
            ..Counts::default()
        };
        assert_eq!(check.counts, expected);
        let delivery = check.counts.delivery(None, 18);
        assert_eq!(
            (delivery.expected, delivery.missing(), delivery.lost),
            (9, 5, 3),
            "17, 18 and one unreported record"
        );
    }

    #[test]
    fn only_unreported_records_are_lost() {
        let counts = Counts { first: 250, last: 1_000, received: 751, ..Counts::default() };
        let all = counts.delivery(Some((250, 0)), 1_000);
        assert_eq!((all.expected, all.missing(), all.lost), (751, 0, 0));
        let late = counts.delivery(Some((200, 0)), 1_000);
        assert_eq!((late.first, late.missing(), late.lost), (200, 50, 0), "the reader attached after the copy began");
        let gap = Counts { received: 741, holes: 10, lapped: 10, skipped: 10, ..counts };
        assert_eq!(gap.delivery(Some((250, 0)), 1_000).lost, 0, "the copy declared the gap");
        assert_eq!(gap.delivery(Some((250, 6)), 1_000).lost, 6, "the copy declared a part of it");
        assert_eq!(
            Counts { lapped: 9, ..gap }.delivery(Some((250, 0)), 1_000).lost,
            1,
            "the ring reported a part of it"
        );
        let nothing = Counts::default();
        assert_eq!(nothing.delivery(Some((250, 0)), 1_000).lost, 751);
        assert_eq!(nothing.delivery(None, 1_000).lost, 1_000);
    }
}
