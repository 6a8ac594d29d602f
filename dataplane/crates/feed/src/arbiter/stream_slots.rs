//! The slots of streams and sessions. An ended stream gives its slot to a new one, so an arbiter can run for any time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use foldhash::{HashMap, HashSet};
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND, StreamId};
use sluice_base::wire::framing::segment::{Protocol, Segment, SessionKey};

use super::findings::{Notice, Summed, tell};
use super::fingerprints::Cursor;
use super::report::StreamReport;
use super::resumed::Resumed;
use super::stream::SideSet;
use super::{Arbiter, Leads, Live, Packet, SIDE_TIMEOUT_NS_LIVE, Sink, Stream};
use crate::session_runs::{DAILY_PAUSE_NS_MAX, FIRST_MAX, PACKET_MESSAGES};

/// Sessions whose last run and number are remembered after they have lost their slot.
const REMEMBERED_MAX: usize = 16_384;
/// After a search for a slot has failed, the next one waits so long.
const SEARCH_AGAIN_NS: i64 = 10 * NANOS_PER_MILLI;
/// Default of [`StreamSlots::resume_max_ns`].
pub(crate) const RESUME_MAX_NS: i64 = 600 * NANOS_PER_SECOND;

/// What a store has of a session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredRun {
    /// The number of the run that was sent last.
    pub run: u32,
    /// The number after those of all its runs.
    pub next_run: u32,
    /// The sequence after the last message or gap of this run.
    pub next: u64,
    /// The capture time of its last record.
    pub last_ns: i64,
    /// The capture time of its last message, gap or beginning. A stop of the capture does not move it.
    pub heard_ns: Option<i64>,
    /// The fingerprints of the messages just below `next`, lowest first; 0 for one that is missing. It may be empty.
    pub tail: Vec<u64>,
    /// The packets come from files, and the store compares their messages with all that it has.
    pub is_compared: bool,
    /// An import has not ended. The store must see each repeated message, as the proof that ends it.
    pub has_open_import: bool,
}

impl StoredRun {
    /// Whether messages from the number `first` on continue the run, although they have no message in common with it.
    pub fn is_continued_by(&self, protocol: Protocol, first: u64, capture_ns: i64, resume_max_ns: i64) -> bool {
        first >= self.next
            && self.is_recent(protocol, first, capture_ns, resume_max_ns)
            && !self.needs_comparison(first, false, capture_ns.saturating_sub(self.last_ns))
    }

    /// Whether a packet with the number `first` comes soon enough to continue the run.
    fn is_recent(&self, protocol: Protocol, first: u64, capture_ns: i64, resume_max_ns: i64) -> bool {
        if protocol.names_session() {
            return true;
        }

        // The capture can have run without its lines until just now.
        let silence_ns = capture_ns.saturating_sub(self.heard_ns.unwrap_or(self.last_ns));
        if protocol.is_daily() && first > self.next && silence_ns > DAILY_PAUSE_NS_MAX {
            return false;
        }

        let shows_no_restart = protocol.counts_restarts() && first >= self.next;
        let pause_ns_max = if shows_no_restart { DAILY_PAUSE_NS_MAX.max(resume_max_ns) } else { resume_max_ns };
        capture_ns.saturating_sub(self.last_ns).saturating_abs() <= pause_ns_max
    }

    /// Whether only the store can place a file that begins at `first`. It may fill gaps, or repeat an older run.
    fn needs_comparison(&self, first: u64, is_heartbeat: bool, pause_ns: i64) -> bool {
        let known = self.tail.iter().rev().take_while(|print| **print != 0 && !self.has_open_import).count() as u64;
        self.is_compared
            && match self.next.checked_sub(first) {
                Some(repeated) => repeated > known && !(is_heartbeat && pause_ns > 0),
                None => self.next_run > 1 && pause_ns < 0,
            }
    }
}

/// The sessions of a store. They are set when the store is open, before the first packet.
pub type StoredRuns = Arc<OnceLock<BTreeMap<SessionKey, StoredRun>>>;

/// The newest run of a session that has lost its slot.
#[derive(Clone, Copy)]
struct Remembered {
    run: u32,
    next_run: u32,
    next: u64,
    owner: u64,
    runs: usize,
    has_ended: bool,
}

/// How a session's first run begins.
pub(super) struct Beginning {
    /// The base, if it continues an earlier run.
    pub continues: Option<u64>,
    /// The owner of its fingerprints.
    pub owner: u64,
}

/// The free slots, and what is known of their former users.
pub(super) struct StreamSlots {
    streams: Vec<u32>,
    sessions: Vec<usize>,
    /// Closed runs and ended sessions that still have their slot.
    pub over: usize,
    /// With so many of them, a new stream takes the slot of one, also below `streams_max`.
    pub over_max: usize,
    pub search_at: i64,
    owners: u64,
    remembered: HashMap<SessionKey, Remembered>,
    oldest_first: VecDeque<SessionKey>,
    pub stored: StoredRuns,
    /// The stored sessions that have come again, each once.
    pub resumed: Vec<Resumed>,
    pub resumed_keys: HashSet<SessionKey>,
    pub is_live: bool,
    /// The longest pause after which a run without a session id continues the stored one.
    pub resume_max_ns: i64,
    /// The reports of former streams: the first `reports_max` that pass `is_kept`, and the sum of all others.
    pub reports: Vec<StreamReport>,
    pub reports_max: usize,
    pub is_kept: fn(&StreamReport) -> bool,
    pub sum: Option<StreamReport>,
    pub summed: Summed,
    /// Of former streams, if reports are kept.
    pub leads: Leads,
}

impl Default for StreamSlots {
    fn default() -> StreamSlots {
        StreamSlots {
            streams: Vec::new(),
            sessions: Vec::new(),
            over: 0,
            over_max: usize::MAX,
            search_at: i64::MIN,
            owners: 0,
            remembered: HashMap::default(),
            oldest_first: VecDeque::new(),
            stored: StoredRuns::default(),
            resumed: Vec::new(),
            resumed_keys: HashSet::default(),
            is_live: false,
            resume_max_ns: RESUME_MAX_NS,
            reports: Vec::new(),
            reports_max: 0,
            is_kept: |_| true,
            sum: None,
            summed: Summed::default(),
            leads: Leads::default(),
        }
    }
}

impl StreamSlots {
    pub fn new_owner(&mut self) -> u64 {
        self.owners += 1;
        self.owners
    }

    /// The number for the run after this one. The store can have older runs with higher numbers.
    pub fn run_after(&self, key: &SessionKey, run: u32) -> u32 {
        let stored = self.stored.get().and_then(|all| all.get(key));
        run.wrapping_add(1).max(stored.map_or(0, |stored| stored.next_run))
    }

    /// The next number of a session that has no slot now.
    pub fn next_of(&self, key: &SessionKey) -> Option<u64> {
        let stored = || self.stored.get()?.get(key).map(|stored| stored.next);
        self.remembered.get(key).map(|known| known.next).or_else(stored)
    }

    /// Whether a packet without messages tells nothing new about a session that has lost its slot.
    pub fn knows(&self, segment: &Segment<'_>) -> bool {
        let known = self.remembered.get(&segment.session);
        known.is_some_and(|known| known.next == segment.first && (known.has_ended || !segment.is_end_mark()))
    }

    fn remember(&mut self, key: SessionKey, run: Remembered) {
        if self.remembered.insert(key, run).is_none() {
            self.oldest_first.push_back(key);
        }
        if self.oldest_first.len() >= REMEMBERED_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.remembered.remove(&oldest);
        }
    }
}

impl Arbiter {
    fn is_full(&self) -> bool {
        self.streams.len() - self.stream_slots.streams.len() >= self.settings.streams_max
    }

    /// Adds a session, if there is a slot for its stream.
    pub(super) fn add_session<S: Sink>(&mut self, key: &SessionKey, now: i64, sink: &mut S) -> Option<usize> {
        if !self.make_room(None, now, sink) {
            return None;
        }
        let sides = SideSet::first(self.settings.speaking_sides()).without(self.ended);
        let live = Live::new(*key, self.settings.sides, sides, now);
        let at = self.stream_slots.sessions.pop().unwrap_or(self.sessions.len());
        match self.sessions.get_mut(at) {
            Some(free) => *free = live,
            None => self.sessions.push(live),
        }
        self.index.put(key, at);
        self.due_in(self.settings.side_timeout_ns, now);
        Some(at)
    }

    /// An unused stream. There must be [room](Arbiter::make_room).
    pub(super) fn add_stream(&mut self) -> u32 {
        let handle = self.stream_slots.streams.pop().unwrap_or(self.streams.len() as u32);
        let stream = Stream::new(&self.settings, StreamId(handle));
        match self.streams.get_mut(handle as usize) {
            Some(free) => *free = stream,
            None => self.streams.push(stream),
        }
        handle
    }

    /// Frees a slot for a stream, if that is necessary or many streams are over. Returns whether there is one. The session `own`
    /// stays, but may lose its oldest run.
    pub(super) fn make_room<S: Sink>(&mut self, own: Option<usize>, now: i64, sink: &mut S) -> bool {
        let full = self.is_full();
        if !full && self.stream_slots.over < self.stream_slots.over_max {
            return true;
        }
        self.new_epoch();
        if let Some(at) = own.filter(|&at| self.has_closed_run(at)) {
            self.free_oldest_run(at);
        } else if now >= self.stream_slots.search_at {
            let ranked = (0..self.sessions.len()).filter(|&at| Some(at) != own);
            match ranked.filter_map(|at| Some((self.claim_to_stay(at, full, now)?, at))).min() {
                Some((_, at)) if self.has_closed_run(at) => self.free_oldest_run(at),
                Some((_, at)) => self.free_session(at, now, sink),
                None => self.stream_slots.search_at = now.saturating_add(SEARCH_AGAIN_NS),
            }
        }
        !self.is_full()
    }

    pub(super) fn has_closed_run(&self, at: usize) -> bool {
        let oldest = self.sessions[at].session.runs.as_slice().first().map(|run| &self.streams[run.handle as usize]);
        oldest.is_some_and(|stream| stream.closed && stream.counts.pending == 0)
    }

    /// The session with the lowest value gives a slot. `None`: it gives none.
    fn claim_to_stay(&self, at: usize, full: bool, now: i64) -> Option<(u8, i64)> {
        let live = &self.sessions[at];
        live.session.runs.as_slice().first()?;
        let heard_ns = live.heard_ns[..self.settings.sides].iter().copied().max()?;
        let silence_ns = self.settings.side_timeout_ns.unwrap_or(0).max(SIDE_TIMEOUT_NS_LIVE);
        let class = match () {
            () if self.has_closed_run(at) || live.is_over => 0,
            () if full && !live.said_end.is_empty() => 1,
            () if full && now.saturating_sub(heard_ns) >= silence_ns => 2,
            () => return None,
        };
        Some((class, heard_ns))
    }

    /// Frees the slot of a session's oldest run, which is closed.
    pub(super) fn free_oldest_run(&mut self, at: usize) {
        let live = &mut self.sessions[at];
        let rank = live.first_rank();
        let handle = live.session.runs.forget_oldest().handle;
        self.draft_early(handle);
        let report = self.stream_report(handle, rank);
        self.tally.retire(&self.streams[handle as usize], &self.sessions[at].groups);
        let slots = &mut self.stream_slots;
        if slots.reports_max > 0 {
            slots.leads.add(&self.streams[handle as usize], &self.sessions[at].groups);
        }
        if slots.reports.len() < slots.reports_max && (slots.is_kept)(&report) {
            slots.reports.push(report);
        } else {
            slots.summed.sessions += u64::from(report.run == 0);
            slots.summed.runs += 1;
            slots.summed.gaps += report.gaps.len() as u64;
            report.add_to(&mut slots.sum);
        }
        slots.streams.push(handle);
        slots.over -= 1;
    }

    fn free_session<S: Sink>(&mut self, at: usize, now: i64, sink: &mut S) {
        while let Some(suspect) = self.sessions[at].session.take_suspect(|_, _| true) {
            self.reject(at, &suspect);
        }
        self.check_strangers(at, 0);
        let runs = self.sessions[at].session.runs.as_slice().len();
        (0..runs).for_each(|rank| self.close(at, rank, now, sink));
        let live = &self.sessions[at];
        let (key, list) = (live.session.key, &live.session.runs);
        let newest = &self.streams[list.as_slice()[runs - 1].handle as usize];
        let (run, next, owner) = (newest.run_id, newest.counts.next, newest.owner);
        let has_ended = newest.has_ended();
        let known =
            Remembered { run, next_run: list.next_id(), next, owner, runs: live.first_rank() + runs, has_ended };
        self.stream_slots.remember(key, known);
        (0..runs).for_each(|_| self.free_oldest_run(at));
        self.stream_slots.over -= usize::from(self.sessions[at].is_over);
        self.sessions[at] = Live::new(key, 0, SideSet::default(), now);
        self.index.remove(&key);
        self.stream_slots.sessions.push(at);
    }

    /// Decides whether the first packet of a session continues a run that has lost its slot, or that an earlier process has stored.
    pub(super) fn beginning(&mut self, at: usize, packet: &Packet<'_>) -> Beginning {
        let (segment, claim) = (&packet.arrival.segment, &packet.claim);
        let session = segment.session;
        let goes_on = |arbiter: &Arbiter, owner, next: u64| {
            let found = arbiter.prints.compare(owner, segment);
            let names_last = segment.count == 0 && claim.first > FIRST_MAX && claim.first + PACKET_MESSAGES > next;
            (!claim.reset && (claim.first >= next || names_last)) || (found.equal > 0 && found.other.is_none())
        };
        if let Some(&known) = self.stream_slots.remembered.get(&session) {
            let continues = goes_on(self, known.owner, known.next)
                && self.stream_slots.run_after(&session, known.run) == known.next_run;
            let live = &mut self.sessions[at];
            live.earlier_runs = known.runs - usize::from(continues);
            live.session.runs.number_from(if continues { known.run } else { known.next_run });
            let owner = if continues { known.owner } else { self.stream_slots.new_owner() };
            return Beginning { continues: continues.then_some(known.next), owner };
        }
        let (stored, owner) = (Arc::clone(&self.stream_slots.stored), self.stream_slots.new_owner());
        let Some(stored) = stored.get().and_then(|all| all.get(&session)) else {
            return Beginning { continues: None, owner };
        };
        let mut cursor = Cursor::default();
        for (sequence, &print) in (0..stored.next).rev().zip(stored.tail.iter().rev()) {
            self.prints.set(owner, &mut cursor, sequence, print);
        }
        let pause_ns = claim.capture_ns.saturating_sub(stored.last_ns);
        let same = stored.is_recent(session.protocol, claim.first, claim.capture_ns, self.stream_slots.resume_max_ns);
        let begins = claim.reset || (claim.first <= FIRST_MAX && claim.first < stored.next);
        // Equal messages can be those of another loop. Only the store has the times that show this.
        let may_be_loop = segment.send_ns.is_none() && !session.protocol.names_session() && segment.count > 0;
        let begins = begins
            || stored.needs_comparison(claim.first, segment.count == 0, pause_ns)
            || (stored.is_compared && may_be_loop && claim.first < stored.next);
        if same && !begins && goes_on(self, owner, stored.next) {
            self.sessions[at].session.runs.number_from(stored.run);
            return Beginning { continues: Some(stored.next), owner };
        }
        let run = stored.next_run;
        self.sessions[at].session.runs.number_from(run);
        if !begins && pause_ns > 0 {
            tell(&mut self.notices, Notice::UnknownLoss { session, run, first: claim.first });
        }
        Beginning { continues: None, owner: self.stream_slots.new_owner() }
    }
}
