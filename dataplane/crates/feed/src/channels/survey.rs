//! Collects what shows the channels of an input: samples of each group's messages, and the places where its numbers jump.

use core::net::SocketAddr;
use std::collections::BTreeSet;

use foldhash::{HashMap, HashSet};
use sluice_base::units::{NANOS_PER_SECOND, Side};
use sluice_base::wire::framing::cut::is_blank;
use sluice_base::wire::framing::segment::{Segment, SessionKey};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::clocks::Times;
use super::turns::FirstPackets;
use crate::fingerprint::fingerprint;

/// The most groups that are compared. The largest feeds have some hundreds.
pub(super) const GROUPS_MAX: usize = 4096;
/// The most sessions of a group whose numbers are remembered. The last place has the newest session.
const SESSIONS_MAX: usize = 256;
/// A group has samples of its first numbers, and at most as many spread over all others.
const SAMPLES_MAX: usize = 2048;
/// The jumps of a group that are examined. Each one costs a search through all groups.
const JUMPS_MAX: u64 = 1024;
/// A publisher that changes its group without a pause skips fewer numbers than this.
const MOVE_NUMBERS_MAX: u64 = 1024;

/// The weight of a sample that clearly is, or is not, the same message on two origins.
const CLEAR_WEIGHT: u64 = 8;

/// Where packets come from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Origin {
    /// A session in the store of a side.
    Stored(Side, SessionKey),
    /// A group and port in a capture.
    Group(SocketAddr),
}

/// What the messages of two origins show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
    /// Most numbers that both have are the same message.
    Copies,
    /// Each has the numbers that the other lacks.
    FirstCopies,
    /// One begins with exactly the number at which the other has ended, and they share no number. Files of first copies look so
    /// if one side wins only their first or last packets.
    Handover,
    /// They have different messages under one number.
    Differ,
    Unknown,
}

/// The numbers and capture times of one session on one origin.
#[derive(Clone, Copy, Debug)]
struct Span {
    session: SessionKey,
    /// It is added to each number, so that the samples of different sessions do not meet.
    salt: u64,
    low: u64,
    high: u64,
    next: u64,
    first_ns: i64,
    last_ns: i64,
}

/// The lowest and the highest fingerprint of a number. They differ if the numbering has begun again.
type Prints = (u64, u64);

/// All that is known of one origin.
#[derive(Debug)]
pub(super) struct Heard {
    pub origin: Origin,
    /// One bit for each side whose input has it.
    pub sides: u8,
    /// Its first packet is also the first one of a file.
    begins_file: bool,
    spans: Vec<Span>,
    recent: usize,
    messages: u64,
    jumps: u64,
    /// Packets with a lower number than the next one: after a restart, or as duplicates.
    steps_back: u64,
    first_packets: FirstPackets,
    early: HashMap<u64, Prints>,
    /// The numbers without a bit of `mask`. So two groups have samples of the same numbers, wherever each begins.
    spread: HashMap<u64, Prints>,
    mask: u64,
    /// Of the first and the second input.
    pub times: [Times; 2],
}

/// The evidence of an input.
#[derive(Debug, Default)]
pub struct Survey {
    pub(super) heard: Vec<Heard>,
    index: HashMap<Origin, usize>,
    recent: usize,
    /// How often the second origin has jumped to the next number of the first.
    handovers: HashMap<(usize, usize), u64>,
    /// The next packets are from a second file of the same time, which has its own clock.
    pub is_second_file: bool,
    /// The next packet for [`Survey::note`] is the first one of its file.
    pub begins_file: bool,
    /// An origin came beyond the limit.
    pub(super) is_over_limit: bool,
}

impl Survey {
    /// Notes one packet. Returns the index of its origin; `None` beyond the limit.
    pub fn note(&mut self, side: Side, origin: Origin, segment: &Segment<'_>, capture_ns: i64) -> Option<usize> {
        if self.heard.get(self.recent).is_none_or(|heard| heard.origin != origin) {
            self.recent = self.add(origin)?;
        }
        self.note_at(self.recent, side, segment, capture_ns);
        Some(self.recent)
    }

    /// Notes a packet of the origin with this index.
    #[inline(always)]
    pub fn note_at(&mut self, at: usize, side: Side, segment: &Segment<'_>, capture_ns: i64) {
        let Some(end) = segment.end() else { return };
        let heard = &mut self.heard[at];
        heard.sides |= 1 << side.0;
        let is_new = match heard.spans.get(heard.recent) {
            Some(span) if span.session.words() == segment.session.words() => false,
            _ => heard.enter(segment, capture_ns),
        };
        let span = &mut heard.spans[heard.recent];
        let (expected, salt) = (span.next, span.salt);
        (span.low, span.high, span.last_ns) = (span.low.min(segment.first), span.high.max(end), capture_ns);
        if segment.count == 0 {
            return;
        }
        span.next = end;
        heard.messages += u64::from(segment.count);
        heard.first_packets.note(segment, salt, capture_ns);
        let to_sample = segment.first.wrapping_add(salt).wrapping_neg() & heard.mask;
        if to_sample < u64::from(segment.count) || heard.early.len() < SAMPLES_MAX {
            heard.sample(segment, salt, if self.is_second_file { Side::B } else { side }, capture_ns);
        }
        if is_new || segment.first != expected {
            let count = if is_new || segment.first > expected { &mut heard.jumps } else { &mut heard.steps_back };
            if *count < JUMPS_MAX {
                *count += 1;
                self.note_jump(at, segment);
            }
        }
    }

    /// Adds the survey of the last input, which another thread has made. Returns false, and changes nothing, if one survey of both
    /// inputs could give other channels.
    pub fn join(&mut self, later: Survey) -> bool {
        // A single origin is one channel, whatever it has sent.
        if let ([own], [other]) = (&mut self.heard[..], &later.heard[..])
            && (own.origin == other.origin && !own.is_silent())
        {
            own.sides |= other.sides;
            own.times[1].clone_from(&other.times[1]);
            return true;
        }
        let first = self.heard.len();
        if first + later.heard.len() >= GROUPS_MAX || later.index.keys().any(|origin| self.index.contains_key(origin)) {
            return false;
        }
        // Handovers count only in both directions, so those from an earlier input to a later one never do.
        self.handovers
            .extend(later.handovers.into_iter().map(|((from, to), count)| ((first + from, first + to), count)));
        self.index.extend(later.index.into_iter().map(|(origin, at)| (origin, first + at)));
        self.heard.extend(later.heard);
        true
    }

    /// The index of an origin; `None` beyond the limit.
    pub(super) fn add(&mut self, origin: Origin) -> Option<usize> {
        let known = self.index.get(&origin).copied();
        if known.is_some() || self.heard.len() == GROUPS_MAX {
            self.is_over_limit |= known.is_none();
            return known;
        }
        self.index.insert(origin, self.heard.len());
        let (spans, early, spread, times) = Default::default();
        self.heard.push(Heard {
            origin,
            sides: 0,
            begins_file: self.begins_file,
            spans,
            recent: 0,
            messages: 0,
            jumps: 0,
            steps_back: 0,
            first_packets: FirstPackets::default(),
            early,
            spread,
            mask: 0,
            times,
        });
        Some(self.heard.len() - 1)
    }

    #[cold]
    fn note_jump(&mut self, at: usize, segment: &Segment<'_>) {
        // No group hands over at the beginning of a numbering, unless it has sent a start message with the number 0.
        let continues = |span: &Span| span.next == segment.first && span.low < segment.first;
        for (other, heard) in self.heard.iter().enumerate().filter(|(other, _)| *other != at) {
            if heard.messages > 0 && heard.span(&segment.session).is_some_and(continues) {
                *self.handovers.entry((other, at)).or_default() += 1;
            }
        }
    }

    /// The pairs of origins that may be one channel, the lower index first. `by_group`: a common session says nothing.
    pub(super) fn neighbours(&self, by_group: bool) -> Vec<(usize, usize)> {
        let mut samples = Vec::new();
        let mut by_session: HashMap<SessionKey, Vec<usize>> = HashMap::default();
        for (at, heard) in self.heard.iter().enumerate() {
            for (number, &(low, high)) in heard.early.iter().chain(&heard.spread) {
                let prints = std::iter::once(low).chain((high != low).then_some(high));
                samples.extend(prints.map(|print| (print ^ number.rotate_left(32), at)));
            }
            heard.spans.iter().for_each(|span| by_session.entry(span.session).or_default().push(at));
        }
        samples.sort_unstable();
        let alike = samples.chunk_by(|a, b| a.0 == b.0).filter(|alike| alike.len() > 1);
        let alike: HashSet<Vec<usize>> = alike.map(|alike| alike.iter().map(|(_, at)| *at).collect()).collect();
        let (count, mut pairs) = (self.heard.len(), Vec::new());
        let mut is_listed = vec![false; count * count];
        let mut add = |a: usize, b: usize| {
            if a != b && !std::mem::replace(&mut is_listed[a.min(b) * count + a.max(b)], true) {
                pairs.push((a.min(b), a.max(b)));
            }
        };
        for origins in &alike {
            origins.iter().for_each(|&a| origins.iter().for_each(|&b| add(a, b)));
        }
        self.handovers.keys().for_each(|&(a, b)| add(a, b));
        let needs_no_sample = |heard: &Heard| !by_group || heard.origin.group().is_none() || heard.is_sparse();
        for origins in by_session.values() {
            for &a in origins.iter().filter(|&&a| needs_no_sample(&self.heard[a])) {
                origins.iter().for_each(|&b| add(a, b));
            }
        }
        pairs.retain(|&(a, b)| self.heard[a].shares_session(&self.heard[b]));
        pairs
    }

    pub(super) fn relation(&self, a: usize, b: usize) -> Relation {
        let (one, other) = (&self.heard[a], &self.heard[b]);
        let (alike, unlike) = one.compare(other);
        let (turns, jumps) = (self.turns(a, b), one.jumps.min(other.jumps));
        let most_jumps = one.jumps.max(other.jumps);
        let has_handover = self.handovers.contains_key(&(a, b)) || self.handovers.contains_key(&(b, a));
        let across_restart = match has_handover && one.sides == other.sides {
            true => one.first_packets.handovers_across_restart(&other.first_packets),
            false => None,
        };
        match () {
            () if alike > unlike => Relation::Copies,
            // After a restart, one number has two messages. Many turns outweigh that, and so does the order of the packets.
            () if turns >= 8 && 4 * turns >= 3 * most_jumps => Relation::FirstCopies,
            () if across_restart.is_some_and(|handovers| !handovers.contains(&0)) => Relation::FirstCopies,
            () if across_restart.is_some() && !(one.begins_file && other.begins_file) => Relation::Handover,
            () if unlike > 0 => Relation::Differ,
            () if turns > 0 && 2 * turns >= jumps => Relation::FirstCopies,
            () if self.hands_over(a, b) || self.hands_over(b, a) => Relation::Handover,
            () => Relation::Unknown,
        }
    }

    /// How often each origin has continued exactly where the other one stood.
    pub(super) fn turns(&self, a: usize, b: usize) -> u64 {
        let handovers = |from, to| self.handovers.get(&(from, to)).copied().unwrap_or(0);
        handovers(a, b).min(handovers(b, a))
    }

    /// The number of sampled messages that both origins have.
    pub(super) fn equal_messages(&self, a: usize, b: usize) -> u64 {
        self.heard[a].compare(&self.heard[b]).0 / CLEAR_WEIGHT
    }

    /// Whether the only session of one group ends where that of another group begins, within a file.
    ///
    /// A handover from one file to the next proves nothing. They can be the files of two quiet channels, each without its other file.
    fn hands_over(&self, from: usize, to: usize) -> bool {
        let (giver, taker) = (&self.heard[from], &self.heard[to]);
        let ([earlier], [later]) = (&giver.spans[..], &taker.spans[..]) else { return false };

        // The name of a session joins its groups without this evidence.
        let are_groups =
            giver.origin.group().and(taker.origin.group()).is_some() && earlier.session.protocol.by_group();
        are_groups
            && !taker.begins_file
            && giver.sides == taker.sides
            && self.handovers.contains_key(&(from, to))
            && earlier.high == later.low
    }
}

impl Heard {
    fn span(&self, session: &SessionKey) -> Option<&Span> {
        self.spans.iter().find(|span| span.session == *session)
    }

    /// Makes the packet's session the recent one. Returns whether it is new.
    fn enter(&mut self, segment: &Segment<'_>, capture_ns: i64) -> bool {
        let (session, first) = (segment.session, segment.first);
        if let Some(at) = self.spans.iter().position(|span| span.session == session) {
            self.recent = at;
            return false;
        }
        let salt = xxh3_64_with_seed(&session.session.0, u64::from(session.channel));
        self.spans.truncate(SESSIONS_MAX - 1);
        self.recent = self.spans.len();
        let (first_ns, last_ns) = (capture_ns, capture_ns);
        self.spans.push(Span { session, salt, low: first, high: first, next: first, first_ns, last_ns });
        true
    }

    #[inline(never)]
    fn sample(&mut self, segment: &Segment<'_>, salt: u64, side: Side, capture_ns: i64) {
        if segment.reset && segment.first == 0 {
            // All channels can begin their day with the same message 0, so it shows no copy.
            return;
        }
        if is_blank(segment.block) {
            // Of a cut packet only the length is known. It is even, unlike a fingerprint.
            let (number, print) = (segment.first.wrapping_add(salt), 2 * segment.block.len() as u64);
            if segment.send_ns.is_some() {
                self.keep_time(side, number, print, segment.send_ns, capture_ns);
            }
            return self.keep(number, print);
        }
        for (number, body) in (segment.first..).zip(segment.messages()).filter(|(_, body)| !body.is_empty()) {
            let (number, print) = (number.wrapping_add(salt), fingerprint(body));
            self.keep_time(side, number, print, segment.send_ns, capture_ns);
            self.keep(number, print);
        }
    }

    fn keep_time(&mut self, side: Side, number: u64, print: u64, send_ns: Option<i64>, capture_ns: i64) {
        if let Some(times) = self.times.get_mut(side.index()).filter(|_| number & self.mask == 0) {
            times.note(number, print, send_ns, capture_ns);
        }
    }

    fn keep(&mut self, number: u64, print: u64) {
        let samples = match number & self.mask {
            _ if self.early.len() < SAMPLES_MAX => &mut self.early,
            0 => &mut self.spread,
            _ => return,
        };
        let (low, high) = samples.entry(number).or_insert((print, print));
        (*low, *high) = (print.min(*low), print.max(*high));
        if self.spread.len() > SAMPLES_MAX {
            let mask = self.mask << 1 | 1;
            self.mask = mask;
            self.spread.retain(|number, _| number & mask == 0);
            self.times.iter_mut().for_each(|times| times.thin(mask));
        }
    }

    /// The weights of the samples that are alike, and of those that are not.
    fn compare(&self, other: &Heard) -> (u64, u64) {
        if self.spans.iter().all(|span| other.span(&span.session).is_none_or(|theirs| !span.meets(theirs))) {
            return (0, 0);
        }
        let (mut alike, mut unlike) = (0, 0);
        for (number, &(low, high)) in self.early.iter().chain(&self.spread) {
            let theirs = [other.early.get(number), other.spread.get(number)];
            let theirs = theirs.into_iter().flatten().flat_map(|&(low, high)| [low, high]);
            let mut theirs = theirs.filter(|print| print & 1 == low & 1).peekable();
            let Some(&first) = theirs.peek() else { continue };
            if theirs.clone().any(|print| print == low || print == high) {
                alike += CLEAR_WEIGHT;
            } else {
                // A number with several messages says little: the two may have seen different runs.
                unlike += if low != high || theirs.any(|print| print != first) { 1 } else { CLEAR_WEIGHT };
            }
        }
        (alike, unlike)
    }

    pub fn sessions(&self) -> impl Iterator<Item = SessionKey> {
        self.spans.iter().map(|span| span.session)
    }

    /// For each session, sequences and fingerprints, lowest first. Cut packets and numbers with several messages are left out.
    pub fn samples(&self) -> impl Iterator<Item = (SessionKey, Vec<(u64, u64)>)> {
        let single = |(sequence, [low, high]): (u64, [u64; 2])| (low == high).then_some((sequence, low));
        self.spans.iter().map(move |span| (span.session, self.samples_in(span).filter_map(single).collect()))
    }

    /// The same for the numbers with several messages. Each has two of their fingerprints.
    pub fn samples_of_several_runs(&self) -> impl Iterator<Item = (SessionKey, Vec<(u64, [u64; 2])>)> {
        let has_several = |(_, [low, high]): &(u64, [u64; 2])| low != high;
        self.spans.iter().map(move |span| (span.session, self.samples_in(span).filter(has_several).collect()))
    }

    fn samples_in(&self, span: &Span) -> impl Iterator<Item = (u64, [u64; 2])> {
        let uncut = self.early.iter().chain(&self.spread).filter(|(_, (low, high))| low & high & 1 == 1);
        let samples = uncut.map(|(number, &(low, high))| (number.wrapping_sub(span.salt), [low, high]));
        BTreeSet::from_iter(samples.filter(|(sequence, _)| (span.low..span.high).contains(sequence))).into_iter()
    }

    pub fn has_messages(&self) -> bool {
        self.messages > 0
    }

    /// Its session and its next number, if it has sent only heartbeats with these.
    pub(super) fn resting_at(&self) -> Option<(SessionKey, u64)> {
        let [span] = &self.spans[..] else { return None };
        (self.messages == 0 && span.low == span.high).then_some((span.session, span.low))
    }

    /// Its session and its lowest number, if it has only one session.
    pub(super) fn beginning(&self) -> Option<(SessionKey, u64)> {
        let [span] = &self.spans[..] else { return None };
        Some((span.session, span.low))
    }

    pub fn is_silent(&self) -> bool {
        self.spans.is_empty()
    }

    pub fn shares_session(&self, other: &Heard) -> bool {
        self.common(other).next().is_some()
    }

    fn common<'a>(&'a self, other: &'a Heard) -> impl Iterator<Item = (&'a Span, &'a Span)> {
        self.spans.iter().filter_map(|span| Some((span, other.span(&span.session)?)))
    }

    /// Whether the numbers of both can be one numbering: they overlap, or one continues after the other has ended.
    pub fn may_be_one_with(&self, other: &Heard) -> bool {
        // A quiet channel sends one number all day, and a busy one passes it.
        let is_still = |heard: &Heard, own: &Span, theirs: &Span| {
            heard.messages == 0 && own.low == own.high && own.high != theirs.high && own.last_ns > theirs.first_ns
        };
        self.common(other).any(|(own, theirs)| {
            let overlap = own.meets(theirs) && !is_still(self, own, theirs) && !is_still(other, theirs, own);
            overlap || own.continues(theirs) || theirs.continues(own)
        })
    }

    /// Whether all its numbers lie between those of `other`.
    pub fn lies_in(&self, other: &Heard) -> bool {
        self.shares_session(other)
            && self.common(other).all(|(own, theirs)| theirs.low <= own.low && own.high <= theirs.high)
    }

    /// Whether it lacks most numbers between its first and its last one.
    pub fn is_sparse(&self) -> bool {
        let numbers = self.spans.iter().fold(0u64, |sum, span| sum.saturating_add(span.high - span.low));
        self.messages > 0 && self.messages < numbers / 4
    }
}

impl Span {
    fn meets(&self, other: &Span) -> bool {
        self.low <= other.high && other.low <= self.high
    }

    fn continues(&self, earlier: &Span) -> bool {
        let pause_ns = self.first_ns.saturating_sub(earlier.last_ns);
        let skipped = self.low.checked_sub(earlier.high);
        pause_ns >= 0 && skipped.is_some_and(|skipped| skipped <= MOVE_NUMBERS_MAX || pause_ns >= NANOS_PER_SECOND)
    }
}
