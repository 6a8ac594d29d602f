//! A line of `sluice top`: texts with their colours.

/// The style of a piece of text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tone {
    /// Normal text.
    Plain,
    Head,
    /// Less important.
    Dim,
    /// Everything is fine.
    Good,
    /// The user should check this.
    Warn,
    /// An error.
    Bad,
}

/// One line: pieces of text.
pub type StyledLine = Vec<(String, Tone)>;
