//! The answer to "Do I have all of this time, and if not, why?".

use serde::Serialize;

/// What a store has and what it lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Report {
    /// No span lacks messages. A silent channel lacks none.
    pub complete: bool,
    /// The manifests prove that nothing is missing behind the last record.
    pub end_proved: bool,
    /// Lines for the user that do not change the verdict.
    pub warnings: Vec<String>,
    /// Spans that can concern each channel.
    pub spans: Vec<Span>,
    /// By name.
    pub channels: Vec<Channel>,
}

/// One numbering of a feed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Channel {
    /// The key of its newest stream without the run. Its groups, if it has no stream.
    pub channel: String,
    /// `A=239.1.1.1:30001 B=239.1.1.2:30001`; empty if the store does not know them.
    pub groups: String,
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
    /// More about the cause; can be empty.
    pub detail: String,
}

/// The state of a span. Where two claim the same numbers, the earlier one in this list counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The store has each message.
    Complete,
    /// A file is damaged or deleted.
    Damaged,
    /// The messages came, but this host did not store them.
    LostOnThisHost,
    /// Nothing captured in this time.
    NotRunning,
    /// No side brought the messages.
    LostOnAllSides,
    /// An import began, and did not end.
    ImportNotEnded,
    /// Retention has deleted this time, at least in some parts.
    Pruned,
    /// The channel sent nothing while others did.
    Silent,
}

impl Cause {
    /// Whether messages are missing, or can be.
    pub fn is_incomplete(self) -> bool {
        !matches!(self, Cause::Complete | Cause::Silent)
    }

    /// The words for a user.
    pub fn text(self) -> &'static str {
        match self {
            Cause::Complete => "complete",
            Cause::Damaged => "damaged or deleted",
            Cause::LostOnThisHost => "lost on this host",
            Cause::NotRunning => "sluice was not running",
            Cause::LostOnAllSides => "lost on all sides",
            Cause::ImportNotEnded => "import not ended",
            Cause::Pruned => "pruned",
            Cause::Silent => "silent",
        }
    }
}
