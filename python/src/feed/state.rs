//! The reader of a feed behind its lock: takes records from the source, and counts each loss.

use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use sluice::internal::history::{HistoryError, Save};
use sluice::internal::ring::feed::follow::Followed;
use sluice::internal::ring::{Received, StartAt};
use sluice::internal::sys::clock;
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord};
use zerocopy::IntoBytes;

use super::names::Names;
use crate::message::{Message, Ticket, send_time, side_name};
use crate::reports::gap_text;
use crate::source::{Opening, Source};
use crate::wait::{RETRY_AFTER, since};
use crate::wrong;

/// Bytes of a record in a batch.
const RECORD_BYTES: usize = 64;
/// A batch ends after this time, so that Ctrl-C also ends a very large one. The time is checked once in so many records.
const BATCH_TIME_MAX: Duration = Duration::from_millis(250);
const RECORDS_PER_CLOCK: usize = 16_384;

/// The result of one attempt to read.
pub enum Step<T> {
    Got(T),
    /// The text of a warning. A record that came with it is kept for the next attempt, because a warning can be an exception.
    Loss(String),
    /// See [`Source::doubts`].
    Doubts(Vec<String>),
    /// A record that the program does not want.
    Again,
    /// No record came in time.
    Nothing,
    Failed(HistoryError),
    End,
}

/// Records as bytes for NumPy.
pub struct Batch {
    pub records: Vec<u8>,
    pub bodies: Vec<u8>,
    pub ticket: Ticket,
}

/// Counters of the lost records.
#[derive(Default)]
pub struct Losses {
    /// Records that the ring overwrote, and messages of gaps that only this reader has.
    pub lapped: u64,
    pub gaps: u64,
    /// Messages of all gaps.
    pub missing: u64,
    /// The ring's count of overwritten records, as far as it was reported.
    reported: u64,
}

impl Losses {
    /// Takes the ring's count of overwritten records, and returns how many of them are new.
    fn overwritten(&mut self, count: u64) -> u64 {
        let new = count.saturating_sub(std::mem::replace(&mut self.reported, count));
        self.lapped = self.lapped.max(count);
        new
    }

    /// The same behind the last record, where no record shows it. A reader that ends adds what its mirrors have not proved.
    fn behind_records(&mut self, source: &Source, ends: bool) -> u64 {
        let unproved = if ends { source.unproved_ends() } else { 0 };
        let new = self.overwritten(source.lapped()) + unproved;
        self.lapped += unproved;
        new
    }

    /// Counts the record if it is a gap, and returns whether it is one.
    fn count_gap(&mut self, record: &Followed<'_>) -> bool {
        let Some(last) = record.gap_last else { return false };
        let count = last.saturating_sub(record.meta.sequence).saturating_add(1);
        (self.gaps, self.missing) = (self.gaps + 1, self.missing.saturating_add(count));
        if is_not_held(record) {
            self.lapped = self.lapped.saturating_add(count);
        }
        true
    }
}

pub struct State {
    /// Only until the feed is open.
    opening: Option<Opening>,
    /// `None` until then, and after [`State::close`].
    pub source: Option<Source>,
    pub names: Names,
    pub losses: Losses,
    events: bool,
    /// The number of this reader in its tickets.
    number: u64,
    /// The source's count of records when the program got its last one.
    delivered: u64,
    /// The program has not asked again since it got a record.
    is_processing: bool,
    /// The records that follow a report of lost ones.
    held: Option<Message>,
    held_batch: Option<Batch>,
    /// An error that came behind the records of a batch.
    error: Option<HistoryError>,
    /// The names are those of the producer before.
    has_old_names: bool,
    is_stopped: bool,
    reported_doubts: usize,
    reported_warnings: usize,
}

impl State {
    pub fn new(opening: Opening, events: bool, number: u64) -> State {
        State {
            opening: Some(opening),
            source: None,
            names: Names::default(),
            losses: Losses::default(),
            events,
            number,
            delivered: 0,
            is_processing: false,
            held: None,
            held_batch: None,
            error: None,
            has_old_names: false,
            is_stopped: false,
            reported_doubts: 0,
            reported_warnings: 0,
        }
    }

    /// The feed is open.
    pub fn begin(&mut self, source: Source) {
        let lapped = source.lapped();
        // Records before the start are lost only if the program has asked for them.
        let has_asked = self.opening.take().is_some_and(|opening| matches!(opening.start, StartAt::Sequence(_)));
        self.losses = Losses { lapped, reported: if has_asked { 0 } else { lapped }, ..Losses::default() };
        self.source = Some(source);
    }

    /// The program has asked for a record after `stop`, so it has processed all that it got.
    pub fn finish(&mut self, py: Python<'_>) -> PyResult<()> {
        self.is_processing = false;
        let holds_records = self.held.is_some() || self.held_batch.is_some();
        self.source.as_mut().filter(|_| !holds_records).map_or(Ok(()), |source| source.finish(py))
    }

    /// Whether the producer has stopped, and the program has all its records.
    pub fn is_read(&self) -> bool {
        self.is_stopped && self.held.is_none() && self.held_batch.is_none()
    }

    /// Waits for one record, at most `part`.
    pub fn message(&mut self, py: Python<'_>, part: Duration) -> PyResult<Step<Message>> {
        if let Some(held) = self.held.take() {
            return Ok(self.deliver(held));
        }
        if let Some(report) = self.next_report() {
            return Ok(report);
        }
        if let Some(doubts) = self.new_doubts() {
            return Ok(Step::Doubts(doubts));
        }
        self.update_names();
        let Some(source) = self.source.as_mut().filter(|_| !self.is_stopped) else {
            return self.without_records(py, part);
        };
        self.is_processing = false;
        let received = match source.recv(py, part, false) {
            Ok(received) => received,
            Err(error) => return Ok(Step::Failed(error)),
        };
        let event = match received.into_record() {
            Ok(record) => {
                let (lapped, is_gap) = (self.losses.overwritten(record.lapped), self.losses.count_gap(&record));
                let is_wanted = self.events || record.record == Some(FeedRecord::Message);
                let message = is_wanted.then(|| message_of(py, &mut self.names, &record));
                let gap = (is_gap && !self.events).then(|| text_of_gap(&record));
                if lapped > 0 && self.events {
                    self.held = message;
                    return Ok(Step::Got(Message::event(py, "lapped", lapped)));
                }
                if let Some(text) = loss_text(lapped, gap) {
                    self.held = message;
                    return Ok(Step::Loss(text));
                }
                return Ok(message.map_or(Step::Again, |message| self.deliver(message)));
            }
            Err(event) => event,
        };

        let kind = match event {
            Received::Replaced { .. } => {
                self.has_old_names = source.has_new_numbers();
                "restarted"
            }
            Received::Died => "stopped",
            Received::TimedOut => return Ok(Step::Nothing),
            _ => return Ok(Step::Again),
        };
        self.is_stopped = !source.continues_after(&event);

        let lapped = self.losses.behind_records(source, self.is_stopped);
        if !self.events {
            return Ok(loss_text(lapped, None).map_or(Step::Again, Step::Loss));
        }
        if lapped > 0 {
            self.held = Some(Message::event(py, kind, 0));
            return Ok(Step::Got(Message::event(py, "lapped", lapped)));
        }
        Ok(self.deliver(Message::event(py, kind, 0)))
    }

    /// Waits for a record, at most `part`, then reads all that are there, at most `size`.
    pub fn batch(&mut self, py: Python<'_>, size: usize, part: Duration) -> PyResult<Step<Batch>> {
        if let Some(held) = self.held_batch.take() {
            return Ok(self.deliver_batch(held));
        }
        if let Some(report) = self.next_report() {
            return Ok(report);
        }
        if let Some(doubts) = self.new_doubts() {
            return Ok(Step::Doubts(doubts));
        }
        self.update_names();
        let Some(source) = self.source.as_mut().filter(|_| !self.is_stopped) else {
            return self.without_records(py, part);
        };
        self.is_processing = false;
        let (mut records, mut bodies, mut named) = (Vec::new(), Vec::new(), None);
        let (mut lapped, mut gap, gaps_before, begun) = (0, None, self.losses.gaps, clock::monotonic_ns());
        for count in 0..size {
            if count % RECORDS_PER_CLOCK == RECORDS_PER_CLOCK - 1 && since(begun) > BATCH_TIME_MAX {
                break;
            }
            let received = source.recv(py, if count == 0 { part } else { Duration::ZERO }, count > 0);
            let record = match received.map(Received::into_record) {
                Ok(Ok(record)) => record,
                Ok(Err(Received::TimedOut)) if count == 0 => return Ok(Step::Nothing),
                Ok(Err(Received::TimedOut | Received::Stalled | Received::Resumed)) => break,
                // A new producer numbers its streams again: they do not belong into one batch.
                Ok(Err(event)) => {
                    self.has_old_names = matches!(event, Received::Replaced { .. }) && source.has_new_numbers();
                    self.is_stopped = !source.continues_after(&event);
                    lapped += self.losses.behind_records(source, self.is_stopped);
                    break;
                }
                Err(error) => {
                    self.error = Some(error);
                    break;
                }
            };
            if count == 0 {
                records.reserve(size.min(1 << 16) * RECORD_BYTES);
            }
            lapped += self.losses.overwritten(record.lapped);
            if self.losses.count_gap(&record) && !self.events && gap.is_none() {
                gap = Some(text_of_gap(&record));
            }
            // The messages of a packet have one name.
            let packet = Some((record.meta.stream_index, record.meta.capture_ns, record.stream.map(str::as_ptr)));
            if std::mem::replace(&mut named, packet) != packet || record.record != Some(FeedRecord::Message) {
                self.names.of(py, record.meta.stream_index, record.stream);
            }
            append(&record, &mut records, &mut bodies);
            // In one batch, an index has one name.
            if record.record == Some(FeedRecord::StreamEnd) && self.names.are_many() {
                break;
            }
        }
        if records.is_empty() {
            return Ok(loss_text(lapped, None).map_or(Step::Again, Step::Loss));
        }
        let batch = Batch { records, bodies, ticket: (self.number, source.returned()) };
        let gaps = self.losses.gaps - gaps_before;
        let gap =
            gap.map(|first| if gaps > 1 { format!("{first} (the first of {gaps} gaps in a batch)") } else { first });
        // No record of a batch shows overwritten ones, so they are a warning also with `events`.
        let Some(text) = loss_text(lapped, gap) else { return Ok(self.deliver_batch(batch)) };
        self.held_batch = Some(batch);
        Ok(Step::Loss(text))
    }

    /// Writes the position after the record with this ticket, or after the last one that the program got.
    pub fn save(&mut self, py: Python<'_>, ticket: Option<Ticket>) -> PyResult<()> {
        if self.opening.is_some() && ticket.is_none() {
            return Ok(());
        }
        let source = self.source.as_mut().ok_or_else(|| wrong("the feed is closed: call save() before close()"))?;
        let (saver, (number, through)) = (source.saver()?, ticket.unwrap_or((self.number, self.delivered)));
        let holds_records = self.held.is_some() || self.held_batch.is_some();
        match saver {
            _ if number != self.number => {
                Err(wrong("the record is from another reader: save it with the feed that gave it"))
            }
            Save::OnRequest if ticket.is_some() || holds_records => source.save(py, Some(through)),
            Save::EachSecond if through != self.delivered => {
                Err(wrong("the feed has counted later records as processed: give autosave = False to sluice.feed()"))
            }
            // The reader has counted the last record as processed, and writes the position itself.
            Save::EachSecond if holds_records => Ok(()),
            _ => source.save(py, None),
        }
    }

    /// Closes all files. A record that the program is still processing comes again at the next start.
    pub fn close(&mut self, py: Python<'_>) -> PyResult<()> {
        self.opening = None;
        let Some(mut source) = self.source.take() else { return Ok(()) };
        let is_unfinished = self.is_processing || self.held.is_some() || self.held_batch.is_some();
        let finished = if is_unfinished { Ok(()) } else { source.finish(py) };
        (self.held, self.held_batch) = (None, None);
        py.detach(|| drop(source));
        finished
    }

    /// The doubts of the source that the program has not got yet.
    pub fn new_doubts(&mut self) -> Option<Vec<String>> {
        let new = &self.source.as_ref()?.doubts()[self.reported_doubts..];
        self.reported_doubts += new.len();
        (!new.is_empty()).then(|| new.to_vec())
    }

    /// A new warning of the store, or an error that is due.
    fn next_report<T>(&mut self) -> Option<Step<T>> {
        let warnings = self.source.as_ref().map_or(&[][..], Source::store_warnings);
        let Some(warning) = warnings.get(self.reported_warnings) else { return self.error.take().map(Step::Failed) };
        self.reported_warnings += 1;
        Some(Step::Loss(warning.clone()))
    }

    fn update_names(&mut self) {
        if std::mem::take(&mut self.has_old_names) {
            self.names = Names::default();
        }
        self.names.forget_old();
    }

    fn deliver(&mut self, message: Message) -> Step<Message> {
        (self.delivered, self.is_processing) = (self.source.as_ref().map_or(0, Source::returned), true);
        Step::Got(Message { ticket: (self.number, self.delivered), ..message })
    }

    fn deliver_batch(&mut self, batch: Batch) -> Step<Batch> {
        (self.delivered, self.is_processing) = (batch.ticket.1, true);
        Step::Got(batch)
    }

    /// A read before the feed is open, or after its end.
    #[cold]
    fn without_records<T>(&mut self, py: Python<'_>, part: Duration) -> PyResult<Step<T>> {
        let Some(opening) = &mut self.opening else { return self.end(py) };
        let Some(source) = py.detach(|| opening.attempt())? else {
            py.detach(|| clock::sleep(part.min(RETRY_AFTER)));
            return Ok(Step::Nothing);
        };
        self.begin(source);
        Ok(Step::Again)
    }

    /// No more records come.
    fn end<T>(&mut self, py: Python<'_>) -> PyResult<Step<T>> {
        let Some(source) = &mut self.source else { return Ok(Step::End) };
        self.is_processing = false;
        source.finish(py)?;
        Ok(Step::End)
    }
}

fn is_not_held(record: &Followed<'_>) -> bool {
    record.gap_last.is_some() && record.meta.flags & FeedMeta::FLAG_NOT_HELD != 0
}

fn text_of_gap(record: &Followed<'_>) -> String {
    let (first, stream) = (record.meta.sequence, record.stream.unwrap_or("an unknown stream"));
    gap_text(stream, first, record.gap_last.unwrap_or(first), is_not_held(record))
}

/// One text for overwritten records and for a gap; `None` without a loss.
fn loss_text(lapped: u64, gap: Option<String>) -> Option<String> {
    if lapped == 0 {
        return gap;
    }
    let text = format!(
        "the reader was too slow for {lapped} records of the feed, or its mirror has missed them (1 can stand for an unknown number)"
    );
    Some(gap.map_or_else(|| text.clone(), |gap| format!("{text}; {gap}")))
}

fn message_of(py: Python<'_>, names: &mut Names, record: &Followed<'_>) -> Message {
    let FeedMeta { sequence, capture_ns, send_ns, side, flags, stream_index, .. } = record.meta;
    Message {
        kind: record.record.map_or("unknown", FeedRecord::label),
        stream: names.of(py, stream_index, record.stream),
        sequence,
        last: record.gap_last.unwrap_or(sequence),
        side: side_name(side),
        capture_ns,
        send_ns: send_time(send_ns),
        body: PyBytes::new(py, record.body).unbind(),
        live: flags & FeedMeta::FLAG_LIVE != 0,
        not_held: is_not_held(record),
        late: false,
        ticket: (0, 0),
    }
}

fn append(record: &Followed<'_>, records: &mut Vec<u8>, bodies: &mut Vec<u8>) {
    let begin = bodies.len() as u64;
    bodies.extend_from_slice(record.body);
    records.extend_from_slice(record.meta.as_bytes());
    for word in [record.gap_last.unwrap_or(record.meta.sequence), begin, bodies.len() as u64] {
        records.extend(word.to_le_bytes());
    }
}
