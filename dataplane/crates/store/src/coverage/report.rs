//! The answer to "Do I have all of this time, and if not, why?".

use serde::{Deserialize, Serialize};
use sluice_runtime::values::day::Day;

use super::ranges::count;
use super::time_range::TimeRange;
use crate::cause::{Cause, State};

/// The words around the number of packets in the detail of a [`PacketDoubt`]. A host with 0.8.0 or 0.7.0 sends and reads only these.
pub const CHECKSUM_DAMAGE: &str = "a checksum shows damage in";
pub const CAN_DIFFER: &str = "can differ from the stored messages";

/// What a store has and what it lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Report {
    /// The verdict.
    pub state: State,
    /// The state is [`State::Complete`].
    pub complete: bool,
    /// The asked time lies outside the trading hours, and has no message.
    #[serde(skip)]
    pub is_closed: bool,
    /// The part of the asked time that was judged, if a file was cut at its edge, or a store begins within a session.
    pub proved_ns: Option<(i64, i64)>,
    /// If the question is for a trading day. Its times contain those of all channels, and its date is their newest one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub day: Option<DayRange>,
    /// The question is for this UTC date, and the date cuts through a session.
    #[serde(skip)]
    pub cut_date: Option<Day>,
    /// The earliest time with a packet or a running capture, also outside the asked time.
    #[serde(skip)]
    pub known_from_ns: i64,
    /// The times of the losses that name no messages. A repair ends one if it takes all of that time from a complete source.
    #[serde(skip)]
    pub unnamed: Vec<(i64, i64)>,
    /// Those of `warnings` that are about the descriptions of protocols. Readers get them too.
    #[serde(skip)]
    pub protocol_warnings: Vec<String>,
    /// The names of the channels that are only the raw frames of other channels.
    #[serde(skip)]
    pub frame_channels: Vec<String>,
    /// The late fills of the whole store.
    #[serde(skip)]
    pub late_fills: u64,
    /// False for [`State::NotProved`], and if records can be missing behind the last one.
    pub end_proved: bool,
    /// Lines for the user that do not change the verdict.
    pub warnings: Vec<String>,
    /// Spans that can concern each channel.
    pub spans: Vec<Span>,
    /// By name.
    pub channels: Vec<Channel>,
}

impl Report {
    /// Its own spans, then those of its channels.
    pub fn all_spans(&self) -> impl Iterator<Item = &Span> {
        self.spans.iter().chain(self.channels.iter().flat_map(|channel| &channel.spans))
    }
}

/// A trading day as capture times, UTC ns. Both ends belong to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DayRange {
    /// The date on which its sessions end.
    #[serde(serialize_with = "as_text")]
    pub date: Day,
    /// `None` if the day has no session.
    pub times_ns: Option<(i64, i64)>,
    /// The end of its trading hours. `None` without hours, and on a holiday.
    #[serde(skip)]
    pub close_ns: Option<i64>,
    /// The earliest start and the latest end that this day can have. The exact times depend on the runs of the days
    /// before and after it. A restore does not know those runs yet, so it fetches this whole range.
    #[serde(skip)]
    pub widest_ns: (i64, i64),
    /// From the close of the day before to the open of the next day; all time without trading hours.
    /// A run that reaches beyond both needs neither its first number nor its end mark for this day.
    #[serde(skip)]
    pub between_days_ns: (i64, i64),
}

fn as_text<S: serde::Serializer>(date: &Day, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(date)
}

/// One numbering of a feed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Channel {
    /// The key of its newest stream of the asked time, without the run. Its groups, if it has no stream.
    pub channel: String,
    /// `A=239.1.1.1:30001 B=239.1.1.2:30001`; empty if the store does not know them.
    pub groups: String,
    /// If the question is for a trading day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub day: Option<DayRange>,
    /// By time. A silent span can lie inside a complete one.
    pub spans: Vec<Span>,
}

/// A time with one state. A span that reaches into the asked time keeps all its times and numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Span {
    /// The state.
    pub cause: Cause,
    /// Its beginning, UTC ns.
    pub from_ns: i64,
    /// Its end.
    pub to_ns: i64,
    /// The key of the stream that the numbers belong to.
    pub stream: Option<String>,
    /// The first sequence.
    pub first: Option<u64>,
    /// The last sequence.
    pub last: Option<u64>,
    /// The number of messages, if it is known.
    pub messages: Option<u64>,
    /// More about the cause, for a user; can be empty.
    pub detail: String,
    /// More about the cause, for a decision.
    #[serde(skip)]
    pub reason: Option<Reason>,
    /// A repair carries it into the store that gets the messages of this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubt: Option<PacketDoubt>,
}

/// The cases of a [`Cause`] that need their own verdict or their own next step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// `ring record` has missed records of its ring.
    Lap,
    /// The sequence numbers restart within a session.
    NumbersRestart,
    /// The missing numbers lie between two runs, so no gap record has them.
    BetweenRuns,
    /// The channel has neither trading hours nor an end mark.
    NeedsHours,
    /// The day can still get its proof.
    NotOver,
    /// A session has packets, but no end mark.
    NoEndMark,
    /// The channel only seems silent: the capture has refused its packets.
    Refused,
}

/// Packets that show that stored messages can have wrong bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PacketDoubt {
    pub packets: u64,
    /// They are unplaced, and differ from the stored messages. Otherwise they were stored with a wrong checksum.
    pub unplaced: bool,
}

impl Span {
    /// A span without numbers.
    pub fn during(cause: Cause, (from_ns, to_ns): (i64, i64), detail: String) -> Span {
        Span {
            cause,
            from_ns,
            to_ns,
            stream: None,
            first: None,
            last: None,
            messages: None,
            detail,
            reason: None,
            doubt: None,
        }
    }

    /// Adds a stream's key, and the first and the last sequence.
    pub fn with_numbers(self, key: &str, numbers: (u64, u64)) -> Span {
        let messages = Some(count(numbers));
        Span { stream: Some(key.into()), first: Some(numbers.0), last: Some(numbers.1), messages, ..self }
    }

    pub(crate) fn because(self, reason: impl Into<Option<Reason>>) -> Span {
        Span { reason: reason.into(), ..self }
    }

    /// Whether it shows one or more notes of [`Notes::lapped`](super::Notes::lapped). Its times contain theirs.
    pub fn is_lap(&self) -> bool {
        self.is(Reason::Lap)
    }

    pub fn is(&self, reason: Reason) -> bool {
        self.reason == Some(reason)
    }

    pub(crate) fn times(&self) -> TimeRange {
        TimeRange::new(self.from_ns, self.to_ns)
    }
}
