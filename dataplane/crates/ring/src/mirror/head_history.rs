//! Remembers when a growing sequence passed each value. So a missing record has an age.

/// With more marks, the one that matters least is removed. Recent times stay exact, and old ones become coarse.
const MARKS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The sequences after the mark before, up to this one, are known since `since_ns`.
    head: u64,
    since_ns: i64,
}

#[derive(Debug)]
pub(super) struct HeadHistory {
    /// Ascending.
    marks: Vec<Mark>,
    /// Heads within this time share a mark.
    step_ns: i64,
}

impl HeadHistory {
    pub(super) fn new(step_ns: i64) -> HeadHistory {
        HeadHistory { marks: Vec::with_capacity(MARKS_MAX), step_ns }
    }

    /// The highest recorded head, or 0.
    pub(super) fn head(&self) -> u64 {
        self.marks.last().map_or(0, |mark| mark.head)
    }

    pub(super) fn record(&mut self, head: u64, now: i64) {
        if head <= self.head() {
            return;
        }
        if let Some(last) = self.marks.last_mut().filter(|last| now - last.since_ns < self.step_ns) {
            last.head = head;
            return;
        }
        if self.marks.len() == MARKS_MAX {
            // Without their mark, the sequences since the mark before it get the time of the next one.
            let error = |at: usize| {
                let since_ns = self.marks[at - 1].since_ns;
                (self.marks[at + 1].since_ns - since_ns) as f64 / (now - since_ns) as f64
            };
            let least = (1..MARKS_MAX - 1).min_by(|&one, &other| error(one).total_cmp(&error(other)));
            self.marks.remove(least.unwrap_or(1));
        }
        self.marks.push(Mark { head, since_ns: now });
    }

    /// When `sequence` became known; `None` if it is above the head.
    pub(super) fn since(&self, sequence: u64) -> Option<i64> {
        self.marks.get(self.marks.partition_point(|mark| mark.head < sequence)).map(|mark| mark.since_ns)
    }

    /// For how long `sequence` is known; 0 if it is above the head.
    pub(super) fn age_ns(&self, sequence: u64, now: i64) -> i64 {
        self.since(sequence).map_or(0, |since_ns| (now - since_ns).max(0))
    }

    /// The head at an earlier time.
    pub(super) fn head_at(&self, time_ns: i64) -> u64 {
        self.marks[..self.marks.partition_point(|mark| mark.since_ns <= time_ns)].last().map_or(0, |mark| mark.head)
    }

    pub(super) fn forget_below(&mut self, sequence: u64) {
        self.marks.drain(..self.marks.partition_point(|mark| mark.head < sequence));
    }

    pub(super) fn clear(&mut self) {
        self.marks.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_never_too_high_and_at_most_a_third_too_low() {
        let mut history = HeadHistory::new(1);
        // Record n is published at time n, and after a long pause at n + 1,000,000.
        let time_of = |sequence: u64| sequence as i64 + if sequence > 50_000 { 1_000_000 } else { 0 };
        (1..=100_000).for_each(|sequence| history.record(sequence, time_of(sequence)));
        let now = time_of(100_000) + 1;
        for sequence in 1..=100_000 {
            let (age, true_age) = (history.age_ns(sequence, now), now - time_of(sequence));
            assert!(age <= true_age && 3 * age >= 2 * true_age, "{sequence}: {age} for {true_age}");
        }
        assert_eq!((history.age_ns(100_001, now), history.head_at(now - 2), history.head_at(0)), (0, 99_999, 0));
        assert_eq!(history.marks.capacity(), MARKS_MAX);
    }
}
