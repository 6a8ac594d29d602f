//! Sorts the messages of PITCH and Pillar, for the test of their layout.

/// The kinds of messages. Another feed can share one kind, so each is judged alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// Times, definitions and states.
    Frame,
    Add,
    /// The other messages of orders, and those of trades.
    Change,
    /// A type that only the venue's other feeds have.
    Foreign,
}
