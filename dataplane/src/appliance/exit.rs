//! The end of a command: its exit code, and the message of a failure.

/// The exit code of a command (docs/concepts.md#exit-codes).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    Done = 0,
    Difference = 1,
    Usage = 2,
    /// Incomplete: the input is damaged or cut off, a limit was reached, or the command was interrupted.
    /// The report covers everything that was read before.
    Damage = 3,
    Host = 4,
    /// A bug in sluice.
    Internal = 5,
    /// The input has no data for this command. This does not mean "no loss".
    NothingFound = 6,
}

/// A failed command: a message for the user, and the exit code.
#[derive(Debug)]
pub struct Failure {
    /// The message on standard error.
    pub message: String,
    pub exit: Exit,
}

impl Failure {
    /// A usage or configuration error.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), exit: Exit::Usage }
    }

    /// A host or permission error.
    pub fn host(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), exit: Exit::Host }
    }
}

/// The result of every command.
pub type Outcome = Result<Exit, Failure>;
