//! Why a store lacks messages, and the verdict that follows from it.

use serde::Serialize;

/// The best state first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// All asked time of all expected channels is proved.
    Complete,
    /// No loss is known, but some asked time has no proof.
    #[default]
    NotProved,
    /// A missing message can lie in the asked time.
    Incomplete,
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
    /// A session's first packet does not have its first number.
    LateStart,
    /// A session is over, and its end mark did not come.
    EndMissing,
    /// An import began, and did not end.
    ImportNotEnded,
    /// Retention has deleted this time, at least in some parts.
    Pruned,
    /// No number shows what the feed has sent.
    NotProved,
    /// The channel sent nothing while others did.
    Silent,
}

impl Cause {
    /// Whether messages are missing, or can be.
    pub fn is_incomplete(self) -> bool {
        self.state() == State::Incomplete
    }

    /// The best verdict of a time with such a span.
    pub fn state(self) -> State {
        match self {
            Cause::Complete | Cause::Silent => State::Complete,
            Cause::NotProved => State::NotProved,
            _ => State::Incomplete,
        }
    }

    /// The words for a user.
    pub fn text(self) -> &'static str {
        match self {
            Cause::Complete => "complete",
            Cause::Damaged => "damaged or deleted",
            Cause::LostOnThisHost => "lost on this host",
            Cause::NotRunning => "sluice was not running",
            Cause::LostOnAllSides => "lost on every side",
            Cause::ImportNotEnded => "import not ended",
            Cause::LateStart => "late start",
            Cause::EndMissing => "end missing",
            Cause::NotProved => "not proved",
            Cause::Pruned => "pruned",
            Cause::Silent => "silent",
        }
    }
}
