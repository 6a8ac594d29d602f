//! Decides whether a request server helps, and finds the cause if it does not.

use sluice_base::units::NANOS_PER_SECOND;

/// How long requests may stay without a useful answer. Another capture host with the default `flush` needs up to 1.5 s.
const FAILS_AFTER_NS: i64 = 2 * NANOS_PER_SECOND;
/// Without a request, nothing shows that a server works again. Its failure is forgotten after this time.
const FORGOTTEN_AFTER_NS: i64 = 600 * NANOS_PER_SECOND;

/// Why a server does not help.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    Silence = 1,
    NoAddress,
    Unreachable,
    ClosedPort,
    OtherAddress,
    OtherPort,
    Junk,
    OtherSession,
    OtherMessages,
}

/// Each cause with its label and its text, in the order of the numbers.
const CAUSES: [(&str, &str); 9] = [
    ("silence", "it does not answer: check the address and the firewalls, and whether it has the messages"),
    ("no_address", "its name has no address: check the name and the name servers"),
    ("unreachable", "its host cannot be reached: check the routes and the firewalls"),
    ("closed_port", "its port is closed: start the server, or correct the port"),
    ("other_address", "the answers come from another address: name that address as the server"),
    ("other_port", "it answers from another port: it must answer from the port that is asked"),
    ("junk", "its answers are not MoldUDP64 packets of at most 9 KiB: check the port"),
    ("other_session", "it answers with another session: check that it serves this feed"),
    ("other_messages", "its answers have none of the requested messages: check that it serves this feed"),
];

/// The label and the text of a cause, by its number. 0 is no cause.
pub(super) fn explained(number: u64) -> Option<(&'static str, &'static str)> {
    CAUSES.get(usize::try_from(number).ok()?.checked_sub(1)?).copied()
}

/// The time since the last useful answer.
#[derive(Default, Debug)]
pub(super) struct Trouble(Option<Waiting>);

#[derive(Clone, Copy, Debug)]
struct Waiting {
    since_ns: i64,
    last_ns: i64,
    cause: Cause,
}

impl Trouble {
    /// Notes a new request with [`Cause::Silence`], or a sign of another cause. Silence never replaces another cause.
    pub(super) fn note(&mut self, cause: Cause, now: i64) {
        let known = self.0.filter(|waiting| now - waiting.last_ns < FORGOTTEN_AFTER_NS);
        let waiting = known.unwrap_or(Waiting { since_ns: now, last_ns: now, cause });
        let cause = if cause == Cause::Silence { waiting.cause } else { cause };
        self.0 = Some(Waiting { last_ns: now, cause, ..waiting });
    }

    /// The server has sent requested messages.
    pub(super) fn helped(&mut self) {
        self.0 = None;
    }

    /// The cause, and the times from which and until which it is a failure.
    pub(super) fn failure(&self) -> Option<(Cause, i64, i64)> {
        self.0.map(|waiting| (waiting.cause, waiting.since_ns + FAILS_AFTER_NS, waiting.last_ns + FORGOTTEN_AFTER_NS))
    }
}
