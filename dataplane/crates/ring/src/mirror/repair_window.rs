//! Limits the records that a mirror of a multicast group asks for at a time.
//!
//! After a common outage, all mirrors ask over the source's one link. TCP would fill that link's queue, and push out new datagrams.
//! Each of those is then fetched by every mirror, so the group never catches up. The window therefore grows only while answers wait
//! in no queue.

use std::collections::VecDeque;
use std::ops::Range;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// An answer can wait this long behind those for the other mirrors. After that, the source has probably dropped the request.
pub(super) const ANSWER_NS_MAX: i64 = NANOS_PER_SECOND;
/// The smallest window. Those of 16 mirrors, and as much again for the group, take two thirds of a queue of 150 kB.
const WINDOW_BYTES_MIN: u64 = 3_000;
/// The assumed length of a record until one is seen: a message of a feed.
const USUAL_RECORD_BYTES: u64 = 100;
/// An answer has waited in a queue if it is later than the round trip by this time, and by a quarter.
const QUEUE_NS: i64 = NANOS_PER_MILLI;
/// Other traffic can keep a queue full. Repairs then still get this part of the feed's rate, which exceeds the loss that a mirror
/// accepts in a group (`group_quality::NARROW_LOSS`).
const FEED_PARTS: u64 = 16;
/// After this time without an answer, the window says nothing about the link any more.
const IDLE_NS: i64 = 50 * NANOS_PER_MILLI;

#[derive(Debug)]
struct Request {
    records: Range<u64>,
    sent_ns: i64,
    /// The source's head at that time.
    head: u64,
}

#[derive(Debug)]
pub(super) struct RepairWindow {
    /// The oldest first. A request counts until TCP answers it, also if a datagram was faster: its answer still takes the link.
    requests: VecDeque<Request>,
    requests_max: usize,
    records: u64,
    records_min: u64,
    records_max: u64,
    answered_ns: i64,
}

impl RepairWindow {
    pub(super) fn new(requests_max: usize, records_max: u64) -> RepairWindow {
        RepairWindow {
            requests: VecDeque::with_capacity(requests_max),
            requests_max,
            records: 0,
            records_min: WINDOW_BYTES_MIN / USUAL_RECORD_BYTES,
            records_max,
            answered_ns: 0,
        }
    }

    pub(super) fn set_record_bytes(&mut self, bytes: u64) {
        self.records_min = WINDOW_BYTES_MIN.div_ceil(bytes.max(1));
    }

    /// Takes room for the beginning of `gap`. Returns the records to ask for.
    pub(super) fn take(&mut self, gap: Range<u64>, head: u64, now: i64) -> Option<Range<u64>> {
        if self.requests.is_empty() && now - self.answered_ns > IDLE_NS {
            self.records = 0;
        }
        self.records = self.records.max(self.records_min);

        // Without the half, the requests would become ever smaller.
        let room = self.records.saturating_sub(self.requested());
        let wanted = gap.end - gap.start;
        if room < wanted.min(self.records.div_ceil(2)) || self.requests.len() == self.requests_max {
            return None;
        }

        let records = gap.start..gap.start + wanted.min(room);
        self.requests.push_back(Request { records: records.clone(), sent_ns: now, head });
        Some(records)
    }

    /// TCP has brought `answer`, or has reported it as lost.
    pub(super) fn answered(&mut self, answer: &Range<u64>, head: u64, round_trip_ns: i64, now: i64) {
        self.answered_ns = now;

        while let Some(at) = self.requests.iter().position(|request| answer.contains(&(request.records.end - 1))) {
            let request = self.requests.remove(at).expect("just found");
            let count = request.records.end - request.records.start;
            let has_waited = now - request.sent_ns > round_trip_ns + QUEUE_NS.max(round_trip_ns / 4);

            let records = match has_waited {
                true => self.records.saturating_sub(count / 2),
                // Small gaps do not show that the link has room for a large one.
                false => (self.records + count).min(self.records.max(2 * (self.requested() + count))),
            };
            let share_of_feed = head.saturating_sub(request.head) / FEED_PARTS;
            // A TCP that has stalled for an outage must not open the window at once.
            self.records = records.max(share_of_feed.min(self.records + count / 2 + 1)).min(self.records_max);
        }
    }

    /// When the oldest request stops counting.
    pub(super) fn deadline(&self) -> Option<i64> {
        self.requests.front().map(|request| request.sent_ns + ANSWER_NS_MAX)
    }

    /// Forgets the requests that got no answer. Returns whether that made room.
    pub(super) fn expire(&mut self, now: i64) -> bool {
        let before = self.requests.len();
        while self.deadline().is_some_and(|due_ns| due_ns <= now) {
            self.requests.pop_front();
        }
        self.requests.len() < before
    }

    fn requested(&self) -> u64 {
        self.requests.iter().map(|request| request.records.end - request.records.start).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lengths of the requests for an endless gap, if the answers take these times, and the feed has `rate` records in a millisecond.
    fn lengths(answers_us: &[i64], rate: u64) -> Vec<u64> {
        let mut window = RepairWindow::new(64, 1 << 16);
        let head = |now: i64| (now / NANOS_PER_MILLI) as u64 * rate;
        let (mut next, mut now) = (1, 0);

        let ask = |answer_us: &i64| {
            let asked = window.take(next..u64::MAX, head(now), now).expect("no request is open");
            assert_eq!(window.take(asked.end..u64::MAX, head(now), now), None);
            next = asked.end;
            now += answer_us * 1_000;
            window.answered(&asked, head(now), 100_000, now);
            asked.end - asked.start
        };
        answers_us.iter().map(ask).collect()
    }

    #[test]
    fn the_window_grows_until_answers_wait() {
        assert_eq!(lengths(&[200, 200, 200, 5_000, 5_000, 5_000, 5_000, 200], 0), [30, 60, 120, 240, 120, 60, 30, 30]);
    }

    #[test]
    fn a_queue_of_other_traffic_leaves_a_share_of_the_feed() {
        assert_eq!(lengths(&[16_000; 10], 250).last(), Some(&250));
    }

    #[test]
    fn a_dropped_request_frees_its_room() {
        let mut window = RepairWindow::new(64, 1 << 16);
        assert_eq!(window.take(1..100, 0, 0), Some(1..31));
        assert!(!window.expire(ANSWER_NS_MAX - 1) && window.expire(ANSWER_NS_MAX));
        assert_eq!(window.take(31..100, 0, ANSWER_NS_MAX), Some(31..61));
    }
}
