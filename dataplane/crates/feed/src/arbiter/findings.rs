//! What an arbiter has found besides its streams: unplaced packets, copies that differ, losses of unknown size.

use core::net::SocketAddr;
use std::fmt;

use sluice_base::units::{Side, counted};
use sluice_base::wire::framing::segment::SessionKey;

use super::resumed::Resumed;
use super::unplaced::UnplacedCounts;

/// The most notices that are kept. One fault of a feed with 500 groups would make 500.
const NOTICES_MAX: usize = 64;

/// A side, and its group if that is known.
pub(super) type Source = (Side, Option<SocketAddr>);

/// One line for the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// Two sources have different messages with this number.
    Differ { session: SessionKey, sources: [Source; 2], sequence: u64 },
    /// Two sources send at the same time, but their numbers never meet.
    Apart { session: SessionKey, sources: [Source; 2], sequences: [u64; 2] },
    /// A side has missed a restart, and has added these messages of the next run to the old one.
    WrongRun { session: SessionKey, run: u32, side: Side, sequences: [u64; 2] },
    /// A run begins with more messages of the run before it than could wait. It lacks those up to `last`.
    LongRepeat { session: SessionKey, run: u32, last: u64 },
    /// A run could not continue the one in the store.
    UnknownLoss { session: SessionKey, run: u32, first: u64 },
    /// Two parts of a feed have the same session, so neither can merge all its copies.
    TwoParts { session: SessionKey, parts: [usize; 2] },
    /// A session has a stream at two positions of the lists of groups, and each stream has other sides.
    TwoPlaces { sessions: [SessionKey; 2] },
}

impl Notice {
    /// The two sources, if it says that they are no copies.
    fn pair(&self) -> Option<[Source; 2]> {
        match self {
            Notice::Differ { sources, .. } | Notice::Apart { sources, .. } => Some(*sources),
            _ => None,
        }
    }

    /// Whether only another configuration ends it.
    pub fn is_lasting(&self) -> bool {
        matches!(self, Notice::TwoParts { .. } | Notice::TwoPlaces { .. })
    }

    pub fn is_fault(&self) -> bool {
        !matches!(self, Notice::UnknownLoss { .. })
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |(side, to): Source| to.map_or(format!("side {side}"), |to| format!("{to} (side {side})"));
        let remedy = |[a, b]: [Source; 2]| match a.0 == b.0 {
            true => "these channels share a session name: give each its own feed",
            false => "both sides must have the same channels, in the same order",
        };
        match *self {
            Notice::Differ { session, sources, sequence } => {
                let ([a, b], remedy) = (sources.map(name), remedy(sources));
                let damage = if sources[0].0 == sources[1].0 {
                    ""
                } else {
                    ". If they do, look for wrong UDP checksums: a damaged copy may have won"
                };
                write!(f, "{a} and {b} differ in message {sequence} of {session}: {remedy}{damage}")
            }
            Notice::Apart { session, sources, sequences: [at_a, at_b] } => {
                let ([a, b], remedy) = (sources.map(name), remedy(sources));
                write!(f, "{a} and {b} are no copies: they are at {at_a} and at {at_b} of {session}: {remedy}")
            }
            Notice::WrongRun { session, run, side, sequences: [first, last] } if first == last => {
                write!(
                    f,
                    "side {side} has missed a restart: message {first} of {session}/r{run} belongs to the next run"
                )
            }
            Notice::WrongRun { session, run, side, sequences: [first, last] } => write!(
                f,
                "side {side} has missed a restart: messages {first} to {last} of {session}/r{run} belong to the next run"
            ),
            Notice::LongRepeat { session, run, last } => write!(
                f,
                "{session}/r{run} repeats more messages than can wait in memory: read those up to {last} from the run before it"
            ),
            Notice::UnknownLoss { session, run, first } => write!(
                f,
                "{session}/r{run} begins at {first} and does not continue the stored run: the number of messages between them is unknown"
            ),
            Notice::TwoPlaces { sessions: [a, b] } => write!(
                f,
                "{a} and {b} are one session on different sides, so its copies are not merged: all sides must have the same channels, in the same order"
            ),
            Notice::TwoParts { session, parts: [a, b] } => write!(
                f,
                "{session} arrives in part {a} and in part {b}, so its copies are not merged: all sides must have the same channels, in the same order, and each channel its own session"
            ),
        }
    }
}

/// The sums of the streams that a report no longer lists one by one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summed {
    pub sessions: u64,
    pub runs: u64,
    pub gaps: u64,
}

/// The findings since the start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    pub unplaced: UnplacedCounts,
    pub notices: Vec<Notice>,
    pub summed: Summed,
    pub resumed: Vec<Resumed>,
}

impl Findings {
    /// Adds the findings of another part of the feed.
    pub fn add(&mut self, other: &Findings) {
        self.unplaced.add(&other.unplaced);
        other.notices.iter().for_each(|notice| tell(&mut self.notices, *notice));
        self.resumed.extend_from_slice(&other.resumed);
        self.summed.sessions += other.summed.sessions;
        self.summed.runs += other.summed.runs;
        self.summed.gaps += other.summed.gaps;
    }

    /// A line for each notice and each reason, and whether it points to a fault.
    pub fn lines(&self) -> Vec<(String, bool)> {
        let notices = self.notices.iter().map(|notice| (notice.to_string(), notice.is_fault()));
        let unplaced = self.unplaced.reasons().filter(|(_, packets)| *packets > 0).map(|(reason, packets)| {
            let line = format!("{} unplaced ({}): {}", counted(packets, "packet"), reason.label(), reason.cause());
            (line, reason.is_fault())
        });
        notices.chain(unplaced).collect()
    }
}

/// Adds a notice. Two sources are named once, also if their numbers differ in many streams.
pub(super) fn tell(notices: &mut Vec<Notice>, notice: Notice) {
    let known =
        |pair: [Source; 2]| notices.iter().filter_map(Notice::pair).any(|[a, b]| pair == [a, b] || pair == [b, a]);
    let alike = notices.iter().filter(|other| other.is_fault() == notice.is_fault()).count();
    if alike < NOTICES_MAX && !notice.pair().is_some_and(known) {
        notices.push(notice);
    }
}
