//! Warns an open reader of an outage after which a channel returns in a new run. No gap record shows such a loss.
//!
//! A run without its first messages shows it at once. Whether the run before has lost its end, only the store's verdict knows.
//! A ring can also lose the end or the beginning of a run, and a store that records this ring may lack them too.

use std::path::Path;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::feed_record::FeedMeta;
use sluice_store::coverage::{self, Cause, Question, Span};

use super::{Host, Reader};
use crate::history::DISORDER_NS;
use crate::history::disk_thread::DiskThread;
use crate::history::streams::{EarlierRun, Extent, QuietStream};

/// A reader keeps its warnings. This is enough for a daily outage of 96 channels in a whole year.
const WARNINGS_MAX: usize = 1 << 16;
/// With the default `flush`, the store has the new run after this time.
const WRITTEN_AFTER_NS: i64 = 3 * NANOS_PER_SECOND;

#[derive(Default)]
pub(super) struct Outages {
    /// The warnings at the reader's opening cover the store up to this capture time.
    pub judged_until_ns: Option<i64>,
    /// The reader has warned of an outage since then.
    pub has_warned: bool,
    /// The loss of the ring that the reader has not passed yet, and whether there has been any.
    pub ring_loss: Option<RingLoss>,
    pub has_ring_lost: bool,
    /// The capture times of the pauses that wait for a verdict, and when it is due.
    pause: Option<(i64, i64)>,
    due_ns: Option<i64>,
    /// A reader of the ring must not wait for the disk.
    thread: Option<DiskThread<Judged>>,
}

/// Records that the reader has missed in the ring.
#[derive(Clone, Copy)]
pub(super) struct RingLoss {
    /// The capture time of the record behind them.
    until_ns: i64,
    /// A mirror has lost them, and they may include the end of a ring.
    ends_ring: bool,
}

#[derive(Default)]
struct Judged {
    lines: Vec<String>,
    /// The lines name a loss, and not only doubts.
    is_loss: bool,
}

/// The lines for the losses in a pause that have no sequence numbers. The others come as gaps.
fn judge(store: &Path, pause: (i64, i64)) -> Judged {
    let is_outage = |loss: &Span| {
        loss.is_lap() || (matches!(loss.cause, Cause::NotRunning | Cause::EndMissing) && loss.messages.is_none())
    };
    let verdict = coverage::warnings(store, &Question::between_packets(pause), pause, None, is_outage);
    Judged { lines: verdict.lines(&coverage::verdict_command(store)), is_loss: !verdict.losses.is_empty() }
}

impl<H: Host> Reader<H> {
    /// The reader returns the beginning of a stream.
    #[cold]
    pub(super) fn check_beginning(&mut self, begin: &FeedMeta) {
        let (stream, first) = (begin.stream_index as usize, begin.sequence);
        if Some(begin.capture_ns) <= self.outages.judged_until_ns || self.store_warnings.len() >= WARNINGS_MAX {
            return;
        }
        let Some(EarlierRun { key: earlier, next, last_ns }) = self.streams.run_before(stream) else { return };

        if first > 1 && first != next {
            let (key, command) = (self.key(stream), coverage::verdict_command(&self.store.path));
            self.store_warnings.push(format!(
                "messages can be missing: {key} begins with message {first}, and {earlier} has stopped before message {next}; \
                 next: {command}"
            ));
            self.outages.has_warned = true;
            return;
        }

        // The loops of a snapshot channel follow each other closely, and must not cost a verdict each.
        let Some(from_ns) = last_ns.or(self.outages.judged_until_ns) else { return };
        if begin.capture_ns.saturating_sub(from_ns) > DISORDER_NS {
            self.outages.add_pause(from_ns, begin.capture_ns);
        }
    }

    /// At the first message behind a loss of the ring, the reader has got all that the store has of it.
    #[cold]
    pub(super) fn check_ring_loss(&mut self, meta: &FeedMeta) {
        let Some(record) = self.head.extent().filter(Extent::has_sequence) else { return };
        let Some(loss) = self.outages.ring_loss.take_if(|loss| record.capture_ns >= loss.until_ns) else { return };
        let RingLoss { until_ns, ends_ring } = loss;

        // Within a ring, a stream's next message shows its gap. A new session without its start does not show the old one's end.
        let lacks_start = meta.sequence == 1 && meta.flags & FeedMeta::FLAG_NOT_HELD != 0;
        let open = self.streams.quiet_since(until_ns).filter(|stream| (ends_ring || lacks_start) && !stream.has_ended);
        if let Some(QuietStream { key, next, .. }) = open.max_by_key(|stream| stream.last_ns) {
            let end = if ends_ring { "the end of the last ring" } else { "the change to a new session" };
            let command = coverage::verdict_command(&self.store.path);
            self.store_warnings.push(format!(
                "messages can be missing: neither the mirror nor the store has {end}, and {key} has \
                 stopped before message {next}; next: {command}"
            ));
            self.outages.has_warned = true;
        } else if let Some(from_ns) = self.streams.quiet_since(until_ns).map(|stream| stream.last_ns).max() {
            // Whole streams can be missing, which only the store's verdict shows.
            self.outages.add_pause(from_ns, record.capture_ns);
        }
    }

    /// The periodic check.
    pub(super) fn check_outages(&mut self, now_ns: i64) {
        let Judged { lines, is_loss } = self.outages.verdict(&self.store.path, !H::IS_REAL, now_ns).unwrap_or_default();
        for line in lines {
            if !self.store_warnings.contains(&line) {
                self.store_warnings.push(line);
                self.outages.has_warned |= is_loss;
            }
        }
    }
}

impl Outages {
    #[cold]
    pub fn note_ring_loss(&mut self, until_ns: i64, ends_ring: bool) {
        let ends_ring = ends_ring || self.ring_loss.is_some_and(|earlier| earlier.ends_ring);
        (self.ring_loss, self.has_ring_lost) = (Some(RingLoss { until_ns, ends_ring }), true);
    }

    /// Adds the time between two messages to the next verdict.
    fn add_pause(&mut self, from_ns: i64, until_ns: i64) {
        let (earliest_ns, latest_ns) = self.pause.unwrap_or((i64::MAX, i64::MIN));
        self.pause = Some((earliest_ns.min(from_ns + 1), latest_ns.max(until_ns)));
    }

    /// Asks for the verdict when it is due, and returns its lines when they are there.
    fn verdict(&mut self, store: &Path, may_wait: bool, now_ns: i64) -> Option<Judged> {
        self.thread.take_if(|thread| !thread.is_alive() || !thread.is_busy());
        if let Some(thread) = &mut self.thread {
            return thread.result(false);
        }

        let pause = self.pause.take_if(|_| now_ns >= *self.due_ns.get_or_insert(now_ns + WRITTEN_AFTER_NS))?;
        self.due_ns = None;
        self.thread = if may_wait { None } else { DiskThread::spawn("sluice-outages").ok() };
        let Some(thread) = &mut self.thread else { return Some(judge(store, pause)) };

        let store = store.to_owned();
        thread.start(move || judge(&store, pause));
        None
    }
}
