//! The one merge that puts a store in order. The export, the replay and the history reader all ask it.
//!
//! Its caller reads the store in the order of arrival: the *usual reading*. A message with its run's next number comes at once.
//! Before a higher number, the merge asks the indexes for the missing ones. A lower number never comes.
//!
//! Late fills, and imports that stand behind later times, are *late* from the beginning. They come among other sessions by their times.
//! Never does: let a flag or a time decide whether a message comes; pass a number that an index has.

use std::collections::VecDeque;

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::tri::{FLAG_LATE_FILL, RecordHeader, RecordKind};

use super::late::Late;
use super::marks::{Mark, Marks};
use super::runs::{Place, Runs};
use super::scope::{Parts, Progress, Scope};
use crate::read::answer::tournament::Tournament;
use crate::segments::scan::Damage;
use crate::{FoundRecord, Select, StoreError};

/// A late message waits so long for the usual messages before it, because the clock of a repair's source can be behind.
/// Fetching these instead reads their block a second time.
const WAIT_NS: i64 = 10 * NANOS_PER_MILLI;

/// The next record of the usual reading.
pub struct Usual {
    pub stream: usize,
    pub header: RecordHeader,
    /// Its last sequence.
    pub last: u64,
    /// Its part and its arrival index. `None` for a gap that is not from the store.
    pub stored_at: Option<(usize, u64)>,
}

/// The decision about a record of the usual reading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Turn {
    /// It comes now. Tell [`Merge::pass`] when it has.
    Usual,
    /// A record of the merge comes first: see [`Merge::take`].
    Late,
    /// Its run has passed it.
    Passed,
    /// It is a gap whose fills have not come. Give it to [`Merge::hold`], and read on.
    Hold,
}

#[derive(Default)]
struct Session {
    /// The stream of its last message, and whether the usual reading has brought that.
    stream: Option<usize>,
    is_usual: bool,
    /// The gaps that wait for their fills.
    held: VecDeque<Mark>,
    /// Its last message, if that was late and has not been checked for the end of its run.
    last_late: Option<FoundRecord<'static>>,
}

/// Gives each stream by its numbers, the runs of a session one after the other, and the sessions by their capture times.
pub struct Merge {
    runs: Runs,
    sessions: Vec<Session>,
    late: Late,
    marks: Marks,
    /// The sessions by the time of their next late message, and then by its arrival index.
    due: Tournament,
    /// No late message is due before this time. It is `i64::MIN` while something has changed.
    due_ns: i64,
    /// The sessions whose next late message may have changed.
    changed: Vec<usize>,
    /// The session whose late message comes next, behind `marks`.
    chosen: Option<usize>,
    /// The usual reading can skip messages in the middle of a block.
    is_narrowed: bool,
    time_ns: Option<i64>,
}

impl Merge {
    /// The caller's streams are numbered by their order in `streams`, each with its key in the store.
    pub fn new(parts: &mut impl Parts, streams: &[(&str, Progress)], scope: Scope) -> Result<Merge, StoreError> {
        let mut readers = parts.readers();
        let runs = Runs::find(&mut readers, streams)?;
        let mut selects = scope.parts.iter().flat_map(|part| &part.selects);
        Ok(Merge {
            sessions: Vec::from_iter((0..runs.sessions).map(|_| Session::default())),
            marks: Marks::new(scope.is_for_ring),
            due: Tournament::new(runs.sessions),
            due_ns: i64::MIN,
            changed: (0..runs.sessions).collect(),
            chosen: None,
            is_narrowed: selects.any(|select| matches!(select, Select::Time { .. } | Select::Arrival { .. })),
            time_ns: None,
            late: Late::new(&readers, &runs, scope),
            runs,
        })
    }

    /// Whether no stream has a message for it.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Whether the usual messages from `first` to the number `last` come now, without a choice. They all have one capture time.
    #[inline(always)]
    pub fn is_next(&self, stream: usize, first: &RecordHeader, last: u64) -> bool {
        let run = &self.runs.all[stream];
        let is_in_turn = first.sequence == run.next() && last < run.free_until;
        is_in_turn && first.kind == RecordKind::Message && first.capture_ns < self.due_ns
    }

    /// As [`Merge::is_next`], and passes the messages if they are.
    #[inline(always)]
    pub fn pass_if_next(&mut self, stream: usize, first: &RecordHeader, last: u64) -> bool {
        let is_next = self.is_next(stream, first, last);
        if is_next {
            self.runs.all[stream].pass(last);
            self.time_ns = Some(first.capture_ns);
        }
        is_next
    }

    /// Decides what comes next. It gives the same answer until the caller has acted on it, also after an error.
    pub fn choose(&mut self, usual: &Usual, parts: &mut impl Parts) -> Result<Turn, StoreError> {
        let RecordHeader { kind, sequence, capture_ns, .. } = usual.header;
        let is_gap = matches!(kind, RecordKind::Gap | RecordKind::Lost);
        let run = &mut self.runs.all[usual.stream];
        let is_stale_mark = (is_gap || kind == RecordKind::StreamBegin) && usual.last < run.unexplained();
        if (kind == RecordKind::Message && sequence < run.next()) || (is_stale_mark && self.marks.is_for_ring) {
            return Ok(Turn::Passed);
        }

        if is_gap {
            run.gap_ns = Some(capture_ns);
        }

        let can_wait = is_gap && usual.stored_at.is_some() && usual.last <= run.highest;
        while !self.prepare(parts)? {
            let blocked = self.session_before(usual, parts)?;
            if blocked.is_some() && can_wait {
                return Ok(Turn::Hold);
            }

            // A gap has the time when the wait for its messages ended, or that of the last message before it.
            let until_ns = match kind {
                RecordKind::Message | RecordKind::Raw => capture_ns,
                _ if blocked.is_some() => i64::MAX,
                RecordKind::StreamBegin => capture_ns,
                RecordKind::StreamEnd => capture_ns.saturating_add(1),
                _ => i64::MIN,
            };
            if self.due.least().is_some_and(|key| time_of(key) < until_ns) {
                self.choose_by_time(parts)?;
            } else if let Some(session) = blocked {
                self.time_ns.get_or_insert(capture_ns);
                self.choose_late(session, parts)?;
            } else {
                let has_number = (is_gap || kind == RecordKind::Message) && usual.stored_at.is_some();
                if has_number {
                    self.marks.add_gaps(&mut self.runs.all[usual.stream], usual.stream, sequence, parts)?;
                }
                if self.marks.is_empty() {
                    return Ok(Turn::Usual);
                }
            }
        }
        Ok(Turn::Late)
    }

    /// After the last record of the usual reading: whether the merge has a further one.
    pub fn choose_at_end(&mut self, parts: &mut impl Parts) -> Result<bool, StoreError> {
        while !self.prepare(parts)? {
            if self.due.winner().is_none() {
                return Ok(false);
            }
            self.choose_by_time(parts)?;
        }
        Ok(true)
    }

    /// Whether late messages are left.
    pub fn has_late(&mut self, parts: &mut impl Parts) -> Result<bool, StoreError> {
        Ok(self.prepare(parts)? || self.due.winner().is_some())
    }

    /// Whether the rest of a late packet comes next, so that no choice is needed.
    #[inline(always)]
    pub fn has_chosen(&self) -> bool {
        self.chosen.is_some()
    }

    /// Brings the changed sessions up to date. Returns whether a record is chosen.
    fn prepare(&mut self, parts: &mut impl Parts) -> Result<bool, StoreError> {
        while !self.has_chosen()
            && let Some(&session) = self.changed.last()
        {
            self.late.prepare(session, parts, &self.runs)?;
            let next = self.late.first(session).map(|first| first.place);
            let Session { held, last_late, .. } = &mut self.sessions[session];
            while let Some(gap) = held.front() {
                let run = &mut self.runs.all[gap.stream()];
                if next.is_some_and(|next| next <= run.place(gap.last())) {
                    break;
                }
                self.marks.add_held(run, gap, parts)?;
                held.pop_front();
            }
            if let Some(last) = last_late {
                self.marks.add_end(&mut self.runs.all[last.stream], last, parts)?;
            }

            *last_late = None;
            self.changed.pop();
            self.set_due(session);
        }

        let has_record = self.has_chosen() || !self.marks.is_empty();
        self.due_ns = if has_record { i64::MIN } else { self.due.least().map_or(i64::MAX, time_of) };
        Ok(has_record)
    }

    /// The place below which the usual reading brings no more messages of a session.
    fn reached(&self, session: usize) -> Place {
        let fetched_to = self.late.fetched_to(session);
        let current = self.sessions[session].stream.map(|stream| &self.runs.all[stream]);
        current.map_or(fetched_to, |run| fetched_to.max(run.place(run.next())))
    }

    /// Notes when the next late message of a session is due, and how far its usual messages may go until then.
    fn set_due(&mut self, session: usize) {
        let (first, reached) = (self.late.first(session), self.reached(session));
        let current = self.sessions[session].stream.filter(|_| self.sessions[session].is_usual);
        let goes_on = current.is_some_and(|stream| self.runs.all[stream].next() <= self.runs.all[stream].highest);

        let key = first.map(|first| {
            let wait_ns = if goes_on && first.place > reached { WAIT_NS } else { 0 };
            let time_ns = first.record.header.capture_ns.saturating_add(wait_ns);
            i128::from(time_ns) << u64::BITS | i128::from(first.record.arrival)
        });
        self.due.set(session, key);

        if let Some(stream) = current {
            let run = &mut self.runs.all[stream];
            run.free_until = match first {
                Some(first) if first.record.stream == stream => first.place.sequence.saturating_sub(1),
                Some(_) => run.highest,
                None => u64::MAX,
            };
        }
    }

    /// Makes all unread messages of a session below a place late. Returns whether that has found further pieces.
    fn fetch_below(
        &mut self,
        session: usize,
        end: Place,
        trusted: Option<(usize, usize, u64)>,
        parts: &mut impl Parts,
    ) -> Result<bool, StoreError> {
        if end <= self.reached(session) {
            return Ok(false);
        }

        // After an error, the next call prepares the session.
        self.change(session);
        let has_more = self.late.fetch_below(session, end, trusted, parts, &self.runs)?;
        self.late.prepare(session, parts, &self.runs)?;
        self.set_due(session);
        Ok(has_more)
    }

    /// The session of a usual record, if it has a late message that belongs before that record.
    fn session_before(&mut self, usual: &Usual, parts: &mut impl Parts) -> Result<Option<usize>, StoreError> {
        let run = &self.runs.all[usual.stream];
        let Some(session) = run.session else { return Ok(None) };
        let end = match usual.header.kind {
            RecordKind::Message | RecordKind::StreamBegin => run.place(usual.header.sequence),
            RecordKind::Gap | RecordKind::Lost => run.place(usual.last.saturating_add(1)),
            RecordKind::StreamEnd => self.late.fetched_to(session),
            RecordKind::Raw | RecordKind::SideState => return Ok(None),
        };

        // Each gap lies inside the range of its block, and no writer of sluice stores its messages there without the flag.
        // Reading that block again would double the time of a lossy store. So it is read again only where a run begins.
        let is_first = run.next() == 0
            || (usual.header.kind == RecordKind::Message && self.sessions[session].stream != Some(usual.stream));
        let is_trusted = (!is_first || self.is_narrowed) && usual.header.flags & FLAG_LATE_FILL == 0;
        let trusted = usual.stored_at.filter(|_| is_trusted).map(|(part, arrival)| (usual.stream, part, arrival));
        self.fetch_below(session, end, trusted, parts)?;
        Ok(self.late.first(session).is_some_and(|first| first.place < end).then_some(session))
    }

    /// Chooses the late message that is due first, unless its session turns out to have a lower one.
    fn choose_by_time(&mut self, parts: &mut impl Parts) -> Result<(), StoreError> {
        let session = self.due.winner().expect("a late message is due");
        let first = self.late.first(session).expect("a due session has a message");
        let (place, capture_ns) = (first.place, first.record.header.capture_ns);
        if self.fetch_below(session, place, None, parts)? {
            return Ok(());
        }

        self.time_ns = self.time_ns.max(Some(capture_ns));
        self.choose_late(session, parts)
    }

    fn choose_late(&mut self, session: usize, parts: &mut impl Parts) -> Result<(), StoreError> {
        let first = &self.late.first(session).expect("a chosen session has a message").record;
        self.marks.add_before(&mut self.runs.all[first.stream], first, parts)?;
        self.chosen = Some(session);
        Ok(())
    }

    fn change(&mut self, session: usize) {
        if self.changed.last() != Some(&session) {
            self.changed.push(session);
        }
        self.due_ns = i64::MIN;
    }

    /// A message of a stream has come.
    fn pass_message(&mut self, stream: usize, sequence: u64, is_usual: bool) {
        let run = &mut self.runs.all[stream];
        run.has_begun = true;
        run.is_open = true;
        let Some(session) = run.session else { return };
        run.pass(sequence);

        let own = &mut self.sessions[session];
        own.is_usual = is_usual;
        if let Some(before) = own.stream.replace(stream) {
            self.runs.all[before].free_until = 0;
        }
        self.change(session);
    }

    /// The caller has given a usual record whose turn it was.
    #[inline]
    pub fn pass(&mut self, &Usual { stream, ref header, last, .. }: &Usual) {
        if self.pass_if_next(stream, header, last) {
            return;
        }
        if header.kind.is_data() || self.marks.is_for_ring {
            self.time_ns = Some(header.capture_ns);
        }

        let run = &mut self.runs.all[stream];
        match header.kind {
            RecordKind::Message => self.pass_message(stream, last, true),
            RecordKind::StreamBegin | RecordKind::StreamEnd => run.is_open = header.kind == RecordKind::StreamBegin,
            RecordKind::Gap if run.session.is_some() => run.marked = run.marked.max(last.saturating_add(1)),
            _ => {}
        }
    }

    /// Keeps a gap until its fills have come. Its stream has the caller's number.
    pub fn hold(&mut self, gap: &FoundRecord<'_>) {
        let session = self.runs.all[gap.stream].session.expect("its session has a late message");
        self.sessions[session].held.push_back(Mark::of(gap));
    }

    /// The chosen record. It stays that until [`Merge::take`].
    pub fn chosen(&mut self) -> FoundRecord<'_> {
        self.marks.first().unwrap_or_else(|| {
            let (ready, slice) = self.late.ready(self.chosen.expect("a record is chosen"));
            slice.record(ready.start)
        })
    }

    /// Passes the chosen record, and returns it.
    #[inline]
    pub fn take(&mut self) -> (FoundRecord<'_>, Option<Envelope<'_>>) {
        if !self.marks.is_empty() {
            return (self.marks.take(), None);
        }

        let session = self.chosen.expect("a record is chosen");
        let (ready, slice) = self.late.ready(session);
        let index = ready.next().expect("a chosen session has a message");
        let (record, next) = (slice.messages[index].record, slice.messages[ready.clone()].first());
        if next.is_some_and(|next| slice.messages[index].is_continued_by(&next.record)) {
            self.runs.all[record.stream].pass(record.header.sequence);
        } else {
            self.chosen = None;
            self.sessions[session].last_late = Some(record);
            self.pass_message(record.stream, record.header.sequence, false);
        }

        let (_, slice) = self.late.ready(session);
        (slice.record(index), slice.envelope(index))
    }

    /// The caller has got messages of a stream from elsewhere.
    pub fn continue_at(&mut self, stream: usize, progress: Progress) {
        let run = &mut self.runs.all[stream];
        let next = run.next();
        run.continue_at(progress);
        if let Some(session) = run.session.filter(|_| run.next() > next) {
            self.chosen.take_if(|chosen| *chosen == session);
            self.change(session);
        }
    }

    /// The capture time that fits the place of the last record. A live capture's fill has that of its late arrival instead.
    pub fn time_ns(&self) -> Option<i64> {
        self.time_ns
    }

    /// The next damage that the merge has met. The usual reading can meet it too.
    pub fn damage(&mut self) -> Option<Damage> {
        self.late.damage.pop()
    }
}

/// The time in a key of [`Merge::due`].
fn time_of(key: i128) -> i64 {
    (key >> u64::BITS) as i64
}
