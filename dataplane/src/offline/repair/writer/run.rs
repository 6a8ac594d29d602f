//! Writes one run as an arbiter would: each number once, a gap where the numbers skip, and a late fill where they go back.

use sluice_base::units::{Side, StreamId};
use sluice_base::wire::framing::lags::lag_ns;
use sluice_base::wire::framing::marks::Point;
use sluice_base::wire::tri::{FLAG_REPAIRED, REPAIRED_LATE};
use sluice_feed::arbiter::Sink;
use sluice_store::repair::difference::runs::{count, hull};
use sluice_store::streams::number_set::NumberSet;
use sluice_store::{FLAG_LATE_FILL, RecordMeta, clock_flag};

use super::batch::Batch;
use crate::offline::arbitrate::tap::Message;
use crate::offline::repair::edges::Checked;
use crate::offline::repair::sample::OwnedMessage;
use crate::offline::repair::source::Request;

pub(super) struct RunWriter<'a> {
    pub checked: Checked<'a>,
    written: NumberSet,
    /// The highest of them. Most messages lie above it, and need no search.
    highest: Option<u64>,
    pub messages: u64,
    /// While the current batch has the run.
    open: Option<Open>,
    /// A recent message. The next batch begins with it again, and so its importer recognises the stored run.
    recent: Option<OwnedMessage>,
    pub is_finished: bool,
}

struct Open {
    stream: StreamId,
    /// The number behind its highest message.
    next: u64,
    /// The capture time of that message.
    latest_ns: i64,
}

impl<'a> RunWriter<'a> {
    pub fn new(checked: Checked<'a>) -> RunWriter<'a> {
        RunWriter {
            checked,
            written: NumberSet::default(),
            highest: None,
            messages: 0,
            open: None,
            recent: None,
            is_finished: false,
        }
    }

    /// Takes a message that has just come from the source.
    pub fn add(&mut self, message: &Message<'_>, batch: &mut Batch) {
        if self.is_finished {
            return;
        }
        self.write_sampled(message.sequence, batch);
        self.write_once(message, batch);

        // An empty record proves nothing, and one message of each packet is enough.
        let is_newer = self.recent.as_ref().is_none_or(|recent| recent.head.capture_ns != message.capture_ns);
        if is_newer && !message.body.is_empty() {
            self.recent = Some(OwnedMessage::new(message, self.recent.take()));
        }

        let is_last = self.checked.rest.last().is_some_and(|last| last.numbers.1 == message.sequence);
        if is_last && self.unsent().all(|(request, _)| request.numbers.0 > message.sequence) {
            self.finish(batch);
        }
    }

    /// For each window with missing messages that are not written: a request for them, and how many they are.
    pub fn unsent(&self) -> impl Iterator<Item = (Request<'a>, u64)> {
        let fetch = &self.checked.fetch;
        fetch.windows.iter().filter_map(|window| {
            let absent = Vec::from_iter(window.missing.iter().flat_map(|&missing| self.written.absent(missing)));
            let request = Request::new(&fetch.pair.offered, window.run, absent.iter().copied().reduce(hull)?);
            Some((request, absent.into_iter().map(count).fold(0, u64::saturating_add)))
        })
    }

    /// Writes all that is left of the run.
    pub fn finish(&mut self, batch: &mut Batch) {
        let fetch = &self.checked.fetch;
        if fetch.runs.is_empty() {
            self.begin(fetch.numbers.0, fetch.times.0, batch);
        }
        self.write_sampled(u64::MAX, batch);
        self.pause(batch);
        self.recent = None;
        self.is_finished = true;
    }

    /// Ends the run in this batch, with its last messages and its marks.
    pub fn pause(&mut self, batch: &mut Batch) {
        if self.open.is_some() {
            self.write_sampled(u64::MAX, batch);
        }
        let Some(Open { stream, mut next, latest_ns }) = self.open.take() else { return };
        let checked = &self.checked;

        // A heartbeat can show that the source lacks the run's last messages too.
        if let Some((_, last)) = checked.fetch.whole.filter(|&(_, last)| next > checked.fetch.numbers.1 && next <= last)
        {
            batch.output.set_time(latest_ns);
            batch.output.gap(stream, next, last);
            next = last.saturating_add(1);
        }

        let moved = |Point { next, at_ns }| Some(Point { next, at_ns: at_ns.saturating_sub(checked.offset_ns(next)) });
        let mut marks = checked.fetch.marks.as_ref().map(|marks| marks.filter_map(moved)).unwrap_or_default();
        // They would make this store's own messages late too.
        marks.lags.clear();
        batch.output.marks(stream, Side::A, &marks);

        // The next part of a capture measures its pause from this time.
        let last_heartbeat = marks.last_heartbeat.filter(|point| point.next == next);
        batch.output.set_time(last_heartbeat.map_or(latest_ns, |point| point.at_ns.max(latest_ns)));
        batch.end_run(stream);
    }

    /// Writes the messages in memory that lie below a number.
    #[inline]
    fn write_sampled(&mut self, below: u64, batch: &mut Batch) {
        while let Some(sampled) = self.checked.sampled.pop_front_if(|sampled| sampled.head.sequence < below) {
            sampled.lend(|message| self.write_once(message, batch));
        }
    }

    fn write_once(&mut self, message: &Message<'_>, batch: &mut Batch) {
        if Some(message.sequence) <= self.highest && self.written.has(message.sequence) {
            return;
        }
        self.written.add((message.sequence, message.sequence));
        self.highest = self.highest.max(Some(message.sequence));
        self.messages += 1;

        // The first releases kept no marks, but an end message shows itself.
        let fetch = &mut self.checked.fetch;
        if message.sequence == fetch.numbers.1 && fetch.session.is_end_event(message.body) {
            let end = Point { next: message.sequence.saturating_add(1), at_ns: message.capture_ns };
            fetch.marks.get_or_insert_default().note_end(end);
        }

        if self.open.is_none() {
            self.begin_before(message, batch);
        }
        self.write(message, batch);
    }

    #[cold]
    fn begin_before(&mut self, message: &Message<'_>, batch: &mut Batch) {
        if let Some(recent) = self.recent.take() {
            self.begin(recent.head.sequence, recent.head.capture_ns, batch);
            recent.lend(|recent| self.write(recent, batch));
            self.recent = Some(recent);
            return;
        }

        let fetch = &self.checked.fetch;
        let read =
            fetch.windows.iter().map(|window| window.numbers).chain(fetch.compared.iter().map(|&(_, numbers)| numbers));
        let base = read.chain(fetch.whole).map(|(first, _)| first).fold(message.sequence, u64::min);
        self.begin(base, message.capture_ns, batch);
    }

    /// `source_ns` is a time by the source's clock.
    fn begin(&mut self, base: u64, source_ns: i64, batch: &mut Batch) {
        let latest_ns = source_ns.saturating_sub(self.checked.offset_ns(base));
        self.open = Some(Open { stream: batch.begin_run(&self.checked, base, latest_ns), next: base, latest_ns });
    }

    fn write(&mut self, message: &Message<'_>, batch: &mut Batch) {
        let Message { sequence, side, clock, send_ns, body, envelope, .. } = *message;
        let capture_ns = message.capture_ns.saturating_sub(self.checked.offset_ns(sequence));
        let lags = self.checked.fetch.marks.as_ref().map_or(&[][..], |marks| &marks.lags);
        let side = if lag_ns(lags, sequence, message.capture_ns) > 0 { REPAIRED_LATE } else { side };

        let open = self.open.as_mut().expect("the run has begun");
        if sequence > open.next {
            batch.output.set_time(open.latest_ns);
            batch.output.gap(open.stream, open.next, sequence - 1);
        }

        let is_late = sequence < open.next;
        let begins_packet = !is_late && capture_ns != open.latest_ns;
        if !is_late {
            open.next = sequence.saturating_add(1);
            open.latest_ns = capture_ns;
        }

        let flags = FLAG_REPAIRED | clock_flag(clock) | if is_late { FLAG_LATE_FILL } else { 0 };
        let meta = RecordMeta { flags, send_ns, ..RecordMeta::message(open.stream, side, sequence, capture_ns) };
        batch.add_message(meta, body, envelope, begins_packet);
    }
}
