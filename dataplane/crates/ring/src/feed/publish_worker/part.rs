//! The publisher of one part: it sends the records to the publish worker, and turns a full link into gaps.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sluice_base::units::{SIDES_MAX, Side, StreamId};
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::publish::{PublishCounts, PublishedMessage, Publisher};
use sluice_runtime::runtime::link::LinkSender;

use super::{Record, Shared};
use crate::feed::publish::FirstRun;

/// Waiting records for each stream number: two gaps, an end mark, an end, a beginning, and two changes of each side.
const WAITING_PER_STREAM: usize = 5 + 2 * SIDES_MAX;

pub(super) struct PartPublisher {
    records: LinkSender<Record>,
    bodies: rtrb::Producer<u8>,
    shared: Arc<Shared>,
    first_run: FirstRun,
    /// See [`Publisher::set_continued`].
    is_continued: bool,
    /// Events and gaps that found the link full, in order. No message may pass them, so all messages are lost meanwhile.
    /// It grows beyond its first size only if streams begin and end while the worker is stuck. `control.stall` limits that time.
    waiting: VecDeque<Record>,
    /// The number of records that have left `waiting`.
    passed: usize,
    /// For each stream, the position of its newest gap in `waiting`, plus `passed`.
    open_gaps: Vec<Option<usize>>,
    counts: PublishCounts,
}

impl PartPublisher {
    pub fn new(
        records: LinkSender<Record>,
        bodies: rtrb::Producer<u8>,
        shared: Arc<Shared>,
        first_run: FirstRun,
        streams_max: usize,
    ) -> PartPublisher {
        PartPublisher {
            records,
            bodies,
            shared,
            first_run,
            is_continued: false,
            waiting: VecDeque::with_capacity(WAITING_PER_STREAM * streams_max),
            passed: 0,
            open_gaps: vec![None; streams_max],
            counts: PublishCounts::default(),
        }
    }

    /// Sends a record that must not be lost.
    fn send(&mut self, record: Record) {
        self.counts.marks += u64::from(!matches!(record, Record::Finish));
        if !self.waiting.is_empty() || self.records.push(record).is_err() {
            self.wait(record);
        }
    }

    fn wait(&mut self, record: Record) {
        self.waiting.push_back(record);
        self.shared.is_behind.store(true, Ordering::Relaxed);
    }

    /// Adds a range to the stream's waiting gap, if it continues that gap. So a long loss needs one record for each stream.
    fn extends_gap(&mut self, stream: StreamId, from: u64, to: u64) -> bool {
        let position = self.open_gaps[stream.0 as usize].and_then(|position| position.checked_sub(self.passed));
        match position.and_then(|position| self.waiting.get_mut(position)) {
            Some(Record::Gap { last, .. }) if last.checked_add(1) == Some(from) => {
                *last = to;
                true
            }
            _ => false,
        }
    }

    /// The gap waits at least until the end of the turn, so the next lost messages can join it.
    #[cold]
    fn lose(&mut self, stream: StreamId, first: u64, last: u64, capture_ns: i64) {
        if !self.extends_gap(stream, first, last) {
            self.open_gaps[stream.0 as usize] = Some(self.passed + self.waiting.len());
            self.counts.marks += 1;
            self.wait(Record::Gap { stream, first, last, capture_ns });
        }
    }

    #[cold]
    fn send_waiting(&mut self) {
        while let Some(&record) = self.waiting.front() {
            if self.records.push(record).is_err() {
                return;
            }
            self.waiting.pop_front();
            self.passed += 1;
        }
        self.shared.is_behind.store(false, Ordering::Relaxed);
    }
}

impl Publisher for PartPublisher {
    /// Writes all bytes of the queue once, so no message causes a page fault there.
    fn start(&mut self) -> Result<(), String> {
        self.bodies.write_chunk(self.bodies.slots()).map(drop).map_err(|error| error.to_string())
    }

    fn set_continued(&mut self) {
        self.is_continued = true;
    }

    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64, capture_ns: i64) {
        let run = (self.first_run)(key) + run;
        self.open_gaps[stream.0 as usize] = None;
        let is_continued = std::mem::take(&mut self.is_continued);
        self.send(Record::Begin { stream, key: *key, run, base, capture_ns, is_continued });
    }

    /// The body goes first, so the worker never sees a record without it.
    #[inline]
    fn message(&mut self, message: &PublishedMessage<'_>) {
        let PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body } = *message;
        if !self.waiting.is_empty() || self.records.is_full() || self.bodies.push_entire_slice(body).is_err() {
            self.counts.refused += 1;
            return self.lose(stream, sequence, sequence, capture_ns);
        }
        let bytes = body.len() as u32;
        self.records.put(Record::Message { stream, side, clock, bytes, sequence, capture_ns, send_ns });
        self.counts.messages += 1;
    }

    fn gap(&mut self, stream: StreamId, first: u64, last: u64, capture_ns: i64) {
        match self.waiting.is_empty() && !self.records.is_full() {
            true => self.send(Record::Gap { stream, first, last, capture_ns }),
            false => self.lose(stream, first, last, capture_ns),
        }
    }

    fn end_mark(&mut self, stream: StreamId, next: u64, capture_ns: i64) {
        self.send(Record::EndMark { stream, next, capture_ns });
    }

    fn stream_end(&mut self, stream: StreamId, capture_ns: i64) {
        self.send(Record::End { stream, capture_ns });
    }

    fn side_state(&mut self, key: &SessionKey, side: Side, live: bool, capture_ns: i64) {
        self.send(Record::SideState { key: *key, side, live, capture_ns });
    }

    fn finish(&mut self) {
        self.send(Record::Finish);
    }

    #[inline]
    fn turn(&mut self, _now: i64) {
        if !self.waiting.is_empty() {
            self.send_waiting();
        }
        self.records.flush();
    }

    fn counts(&self) -> PublishCounts {
        PublishCounts { marks: self.counts.marks + self.shared.repeated.load(Ordering::Relaxed), ..self.counts }
    }
}
