//! The open requests of a feed: which one is sent when, and which part of an answer was requested.
//!
//! State machine: the caller sends, receives and reads the clock.

use std::collections::VecDeque;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::moldudp64::{END_OF_SESSION, Header};

use super::round_trip::RoundTrip;
use crate::received::MissingMessages;

/// The most open requests. If more ranges are lost, the others stay gaps.
const OPEN_MAX: usize = 4_096;
/// A longer gap is requested in pieces of this many messages: about 30 answers.
const PIECE_MESSAGES: u64 = 1_024;
/// The most pieces that are requested at the same time. Their answers fit the default buffer of a socket.
const PIECES_MAX: usize = 16;
/// The most long gaps that wait for their next piece.
const LONG_GAPS_MAX: usize = 256;
/// The most messages of one request. Some servers take 65,535 for the end of a session.
const COUNT_MAX: u64 = END_OF_SESSION as u64 - 1;
/// The mean time between two requests: 5,000 a second, whose answers take at most 60 Mbit/s without jumbo frames.
const SPACING_NS: i64 = NANOS_PER_SECOND / 5_000;
/// After a pause, this many requests leave at once.
const BURST_REQUESTS: i64 = 64;
/// How long a request is repeated. This covers a restart of the server.
const PATIENCE_NS: i64 = 45 * NANOS_PER_SECOND;
/// The most requests whose further answers are expected.
const REPEATED_MAX: usize = 256;

/// A range that is requested until it has come.
#[derive(Clone, Copy, Debug)]
struct Request {
    missing: MissingMessages,
    /// It takes one of the [`PIECES_MAX`] places.
    is_piece: bool,
    /// The number after the last one that the server was asked for.
    asked_end: u64,
    copies: u32,
    first_sent_ns: i64,
    /// When the last two copies were sent, the last one first.
    sent_ns: [i64; 2],
    due_ns: i64,
}

impl Request {
    fn new(missing: MissingMessages, is_piece: bool, now: i64) -> Request {
        Request { missing, is_piece, asked_end: 0, copies: 0, first_sent_ns: now, sent_ns: [now; 2], due_ns: now }
    }
}

/// An answered request that was sent several times. Its other copies can get an answer too.
struct Repeated {
    session: [u8; 10],
    sequence: u64,
    answers_left: u32,
    /// The time from the last copy but one to the first answer. With a second answer, the round trip is at least this long.
    round_trip_ns: Option<i64>,
}

/// The meaning of a packet from the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// These of its messages were requested.
    Take(MissingMessages),
    /// It answers another copy of a request that has its answer.
    Repeated,
    /// No open request has its session.
    OtherSession,
    /// It has no requested message.
    OtherMessages,
}

/// Messages that will not come.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct GivenUp {
    pub(super) unanswered: u64,
    pub(super) not_asked: u64,
}

/// The requests. All memory is reserved at the start.
pub(super) struct Requests {
    open: Vec<Request>,
    /// The parts of long gaps that are no pieces yet. They take turns.
    long_gaps: VecDeque<MissingMessages>,
    pieces: usize,
    /// Messages of the pieces that stayed without an answer, since the last piece with one.
    silent_messages: u64,
    repeated: VecDeque<Repeated>,
    round_trip: RoundTrip,
    /// No request is due before this time.
    due_ns: i64,
    /// The limit of the rate allows the next request at this time.
    allowed_ns: i64,
    given_up: GivenUp,
}

pub(super) fn messages(range: &MissingMessages) -> u64 {
    range.last - range.first + 1
}

impl Requests {
    pub(super) fn new() -> Requests {
        Requests {
            open: Vec::with_capacity(OPEN_MAX),
            long_gaps: VecDeque::with_capacity(LONG_GAPS_MAX),
            pieces: 0,
            silent_messages: 0,
            repeated: VecDeque::with_capacity(REPEATED_MAX),
            round_trip: RoundTrip::default(),
            due_ns: i64::MAX,
            allowed_ns: i64::MIN,
            given_up: GivenUp::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn given_up(&self) -> GivenUp {
        self.given_up
    }

    pub(super) fn round_trip_ns(&self) -> Option<i64> {
        self.round_trip.smoothed_ns()
    }

    /// The earliest time at which [`Requests::next`] can have a request.
    pub(super) fn deadline(&self) -> Option<i64> {
        (!self.is_empty()).then(|| self.due_ns.max(self.allowed_ns))
    }

    /// Adds a range that all sides have lost.
    pub(super) fn add(&mut self, missing: MissingMessages, now: i64) {
        let is_long = messages(&missing) > PIECE_MESSAGES;
        if is_long && self.long_gaps.len() < LONG_GAPS_MAX {
            self.long_gaps.push_back(missing);
            self.cut_pieces(now);
        } else if self.open.len() < OPEN_MAX {
            self.push(Request::new(missing, false, now));
        } else {
            self.skip(&missing);
        }
    }

    /// Counts a range that is not requested.
    pub(super) fn skip(&mut self, missing: &MissingMessages) {
        self.given_up.not_asked += messages(missing);
    }

    /// Ends all requests.
    pub(super) fn clear(&mut self) {
        let left = self.open.drain(..).map(|request| request.missing).chain(self.long_gaps.drain(..));
        self.given_up.unanswered += left.map(|range| messages(&range)).sum::<u64>();
        self.pieces = 0;
    }

    fn push(&mut self, request: Request) {
        self.pieces += usize::from(request.is_piece);
        self.due_ns = self.due_ns.min(request.due_ns);
        self.open.push(request);
    }

    fn remove(&mut self, at: usize) -> Request {
        let request = self.open.swap_remove(at);
        self.pieces -= usize::from(request.is_piece);
        request
    }

    fn cut_pieces(&mut self, now: i64) {
        while self.pieces < PIECES_MAX && self.open.len() < OPEN_MAX {
            let Some(gap) = self.long_gaps.pop_front() else { return };
            // Pieces grow while the server has none of them. So a gap of any size ends after some minutes.
            let last = gap.first.saturating_add(PIECE_MESSAGES.max(self.silent_messages) - 1).min(gap.last);
            self.push(Request::new(MissingMessages { last, ..gap }, true, now));
            if last < gap.last {
                self.long_gaps.push_back(MissingMessages { first: last + 1, ..gap });
            }
        }
    }

    /// The next request to send now, and whether it is its first copy.
    pub(super) fn next(&mut self, now: i64) -> Option<(Header, bool)> {
        while self.deadline()? <= now {
            let (at, request) = self.open.iter_mut().enumerate().min_by_key(|(_, request)| request.due_ns)?;
            self.due_ns = request.due_ns;
            if request.due_ns > now {
                return None;
            }
            if request.copies > 0 && now - request.first_sent_ns >= PATIENCE_NS {
                self.give_up(at, now);
                continue;
            }
            let is_first = request.copies == 0;
            if is_first {
                request.first_sent_ns = now;
            }
            let MissingMessages { session, first, .. } = request.missing;
            let count = messages(&request.missing).min(COUNT_MAX);
            request.asked_end = first.saturating_add(count);
            request.sent_ns = [now, request.sent_ns[0]];
            request.due_ns = (now + self.round_trip.wait_ns(request.copies)).min(request.first_sent_ns + PATIENCE_NS);
            request.copies += 1;
            self.allowed_ns = self.allowed_ns.max(now - (BURST_REQUESTS - 1) * SPACING_NS) + SPACING_NS;
            return Some((Header { session, sequence: first, count: count as u16 }, is_first));
        }
        None
    }

    fn give_up(&mut self, at: usize, now: i64) {
        let request = self.remove(at);
        self.given_up.unanswered += messages(&request.missing);
        if request.is_piece {
            self.silent_messages = self.silent_messages.saturating_add(messages(&request.missing));
        }
        self.cut_pieces(now);
        if self.pieces == 0 {
            self.silent_messages = 0;
        }
    }

    /// The place of the one request that a packet answers: the lowest of which it has a message.
    ///
    /// Messages beyond this request are never taken for another one. A server that sends too many may also send wrong ones.
    fn find(&self, answer: &Header) -> Option<usize> {
        let end = answer.sequence.checked_add(u64::from(count_of(answer))).filter(|end| *end > answer.sequence)?;
        let meets = |(_, request): &(usize, &Request)| {
            let MissingMessages { session, first, .. } = request.missing;
            session == answer.session && first.max(answer.sequence) < request.asked_end.min(end)
        };
        self.open.iter().enumerate().filter(meets).min_by_key(|(_, request)| request.missing.first).map(|(at, _)| at)
    }

    /// Whether a packet has messages that are requested.
    pub(super) fn expects(&self, answer: &Header) -> bool {
        self.find(answer).is_some()
    }

    /// Judges a packet from the server, and ends the request for the messages that it brings.
    pub(super) fn answer(&mut self, answer: &Header, now: i64) -> Verdict {
        let found = self.find(answer);
        let is_exact = found.is_some_and(|at| self.open[at].missing.first == answer.sequence);
        if !is_exact && self.is_repeated(answer) {
            return Verdict::Repeated;
        }
        let Some(at) = found else {
            let is_known = self.open.iter().any(|request| request.missing.session == answer.session);
            return if is_known || self.is_empty() { Verdict::OtherMessages } else { Verdict::OtherSession };
        };
        let request = self.remove(at);
        self.measure(&request, answer, now);
        let (missing, end) = (request.missing, answer.sequence + u64::from(answer.count));
        let (first, last) = (missing.first.max(answer.sequence), request.asked_end.min(end) - 1);
        if last < missing.last {
            // These did not fit into the packet.
            let rest = Request::new(MissingMessages { first: last + 1, ..missing }, request.is_piece, now);
            self.push(Request { asked_end: request.asked_end, ..rest });
        }
        if first > missing.first {
            // The server does not have these, or not yet.
            let skipped = MissingMessages { last: first - 1, ..missing };
            match self.open.len() < OPEN_MAX {
                true => self.push(Request { missing: skipped, is_piece: false, asked_end: first, ..request }),
                false => self.given_up.unanswered += messages(&skipped),
            }
        }
        if request.is_piece {
            self.silent_messages = 0;
        }
        self.cut_pieces(now);
        Verdict::Take(MissingMessages { first, last, ..missing })
    }

    /// An answer does not name its copy of a request, so only a single copy gives a round trip (RFC 6298, section 3).
    ///
    /// TCP keeps its doubled wait until then. Here a missing answer mostly means that the server does not have the messages yet. So only
    /// a second answer proves that the wait was too short.
    fn measure(&mut self, request: &Request, answer: &Header, now: i64) {
        match request.copies {
            0 => {}
            1 => self.round_trip.measure(now - request.sent_ns[0]),
            copies => {
                if self.repeated.len() == REPEATED_MAX {
                    self.repeated.pop_front();
                }
                let (Header { session, sequence, .. }, round_trip_ns) = (*answer, Some(now - request.sent_ns[1]));
                self.repeated.push_back(Repeated { session, sequence, answers_left: copies - 1, round_trip_ns });
            }
        }
    }

    fn is_repeated(&mut self, answer: &Header) -> bool {
        let is_it = |repeated: &&mut Repeated| {
            (repeated.session, repeated.sequence) == (answer.session, answer.sequence) && repeated.answers_left > 0
        };
        let Some(repeated) = self.repeated.iter_mut().rev().find(is_it) else { return false };
        repeated.answers_left -= 1;
        if let Some(round_trip_ns) = repeated.round_trip_ns.take() {
            self.round_trip.measure(round_trip_ns);
        }
        true
    }
}

/// The number of messages in a packet from the server.
pub(super) fn count_of(answer: &Header) -> u16 {
    if answer.count == END_OF_SESSION { 0 } else { answer.count }
}
