//! Finds the MoldUDP64 sessions with TotalView-ITCH. The decision is for a session, not for a single message:
//! other exchanges use the same type bytes, and a few of their messages have the same length as well.

use std::collections::HashMap;

use sluice_base::wire::framing::segment::{Segment, SessionKey};

use super::{Message, NewYorkClock, NotItch};
use crate::messages::Symbol;

/// Most sessions that are tracked separately. One exchange has a few a day; the limit is for damaged or hostile input.
pub const SESSIONS_MAX: usize = 65_536;
/// Sessions whose symbols are remembered, at 512 KiB each. A day of one exchange is one session.
const SYMBOL_TABLES_MAX: usize = 64;

/// One place for each value of a stock locate.
const LOCATES: usize = 1 << 16;

/// The sessions so far.
#[derive(Debug, Default)]
pub struct ItchSessions {
    sessions: HashMap<SessionKey, ItchSession>,
    /// Stands for every session beyond [`SESSIONS_MAX`]: their bodies are not read.
    beyond: ItchSession,
}

impl ItchSessions {
    /// The session of `segment`, which may decide what the session carries. `clock` has the packet's capture time.
    pub fn session(&mut self, segment: &Segment<'_>, clock: &NewYorkClock) -> &mut ItchSession {
        let count = self.sessions.len();
        if count >= SESSIONS_MAX && !self.sessions.contains_key(&segment.session) {
            self.beyond.carries = Carries::Other;
            return &mut self.beyond;
        }
        let session = self.sessions.entry(segment.session).or_insert_with(|| ItchSession {
            // Captures without names of sessions can hold several exchanges under one, each with its own numbers.
            remembers: count < SYMBOL_TABLES_MAX && segment.session.session.0[0].is_ascii_graphic(),
            ..ItchSession::default()
        });
        if session.carries == Carries::NotDecided {
            session.decide(segment, clock);
        }
        session
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Carries {
    #[default]
    NotDecided,
    Itch,
    Other,
}

/// The state of one session.
#[derive(Debug, Default)]
pub struct ItchSession {
    carries: Carries,
    remembers: bool,
    /// The symbol of each stock locate, empty until the session is known to carry TotalView-ITCH.
    symbols: Vec<Symbol>,
}

impl ItchSession {
    /// One message that cannot be TotalView-ITCH excludes it. Otherwise one message that is very probably TotalView-ITCH
    /// decides for it.
    fn decide(&mut self, segment: &Segment<'_>, clock: &NewYorkClock) {
        for body in segment.messages() {
            match Message::read(body) {
                Err(NotItch::Other) => {
                    self.carries = Carries::Other;
                    return;
                }
                Err(NotItch::Unknown) => {}
                Ok(message) if is_shared(&message) || !message.is_plain() => {}
                // Without a symbol there are only numbers to judge by: then the time has to be that of the capture.
                Ok(message) => {
                    if message.symbol().is_some() || clock.utc_ns(message.time_of_day_ns()).is_some() {
                        self.carries = Carries::Itch;
                    }
                }
            }
        }
        if self.carries == Carries::Itch && self.remembers {
            self.symbols = vec![Symbol([0; 8]); LOCATES];
        }
    }

    /// Reads a message of the session, where it is one of TotalView-ITCH.
    #[inline]
    pub fn read<'a>(&self, body: &'a [u8]) -> Option<Message<'a>> {
        match self.carries {
            Carries::Itch => Message::read(body).ok(),
            // All exchanges that have these messages give them the same values.
            Carries::NotDecided => {
                let message = Message::read(body).ok()?;
                (is_shared(&message) && message.is_plain() && message.tracking_number() == 0).then_some(message)
            }
            Carries::Other => None,
        }
    }

    /// The symbol of a message: its own, or the one that the session last gave with its stock locate.
    #[inline]
    pub fn symbol(&mut self, message: &Message<'_>) -> Option<Symbol> {
        // Number 0 stands for no stock.
        let locate = usize::from(message.stock_locate());
        let known = self.symbols.get_mut(locate).filter(|_| locate != 0);
        match (message.symbol(), known) {
            (Some(symbol), Some(known)) => {
                *known = symbol;
                Some(symbol)
            }
            (Some(symbol), None) => Some(symbol),
            (None, known) => known.copied().filter(|known| known.0[0] != 0),
        }
    }
}

/// System events and short sale restrictions: Nasdaq's options markets and Bruce ATS have such messages with the same
/// type, length and places of the fields, except for the tracking number.
fn is_shared(message: &Message<'_>) -> bool {
    matches!(message.kind(), b'S' | b'Y')
}
