//! The feeds that have a book and trades. Each turns its messages into events, and holds only its clock and its instruments.

mod class;
mod cme;
mod iex;
mod itch;
mod pillar;
mod pitch;
mod plain;

use std::sync::Arc;

use sluice_store::{StoreError, StreamInfo, parse_key};

use self::cme::Cme;
use self::iex::Iex;
use self::itch::Itch;
use self::pillar::Pillar;
use self::pitch::Pitch;
pub(super) use self::plain::{Fit, Plain};
use super::ahead::{Check, ReadAhead};
use super::definitions::Definitions;
use super::events::Market;
use super::prices::{CME_SCALE, PRICE, STOCK_SCALE};
use crate::tables::columns::{SHORT_DIGITS, Type};
use crate::tables::definition_files::NYSE_SCALE;
use crate::tables::layout::{Family, Layout, Source};
use crate::tables::schemas::BuiltIn;
use crate::tables::stream::Stream;

pub(super) const VENUES: &str = "sluice knows the messages of IEX, Nasdaq ITCH 5.0, Cboe's US equities, NYSE's Integrated Feed, \
                                 and CME MDP 3.0 if you give its SBE schema with --schema";

pub(super) enum Venue {
    Itch(Itch),
    Iex(Iex),
    Pitch(Pitch),
    Pillar(Pillar),
    Cme(Cme),
}

pub(super) fn is_cme(family: &Family) -> bool {
    family.templates().any(|template| template.name.starts_with("MDIncrementalRefreshBook"))
}

/// The type of a book's prices. It has as many decimals as the venues of these streams need.
pub(super) fn book_price(has_cme: bool, streams: &[StreamInfo]) -> Type {
    let has_nyse = streams.iter().any(|stream| Plain::of(&stream.key) == Some(Plain::Pillar));
    let has_iex = streams.iter().any(|stream| BuiltIn::of(&stream.key) == Some(BuiltIn::Iex));
    match () {
        () if has_cme => PRICE,
        () if has_nyse && has_iex => {
            Type::Decimal { digits: SHORT_DIGITS - STOCK_SCALE + NYSE_SCALE, scale: NYSE_SCALE }
        }
        () if has_nyse => Type::Decimal { digits: SHORT_DIGITS, scale: NYSE_SCALE },
        () => Type::Decimal { digits: SHORT_DIGITS, scale: STOCK_SCALE },
    }
}

/// The bytes of a field. The length of the message is checked.
#[inline(always)]
fn field<const N: usize>(message: &[u8], at: usize) -> [u8; N] {
    *message[at..].first_chunk().expect("a checked length")
}

impl Venue {
    /// The rules of a stream, and the stream with only the schemas of these rules.
    pub fn of(key: &str, stream: &Stream, layout: &Layout, definitions: &Arc<Definitions>) -> Option<(Venue, Stream)> {
        match Plain::of(key) {
            Some(Plain::Pitch) => return Some((Venue::Pitch(Pitch::new()), stream.clone())),
            Some(Plain::Pillar) => return Some((Venue::Pillar(Pillar::new(definitions.clone())), stream.clone())),
            None => {}
        }

        let mut of_cme = Vec::new();
        for &index in &stream.families {
            let venue = match layout.families[index].source {
                Source::BuiltIn(BuiltIn::Itch) => Venue::Itch(Itch::new()),
                Source::BuiltIn(BuiltIn::Iex) => Venue::Iex(Iex::new(parse_key(key)?.0.protocol_id)),
                Source::User(_) => {
                    of_cme.extend(is_cme(&layout.families[index]).then_some(index));
                    continue;
                }
            };
            return Some((venue, stream.with_families(vec![index])));
        }
        (!of_cme.is_empty()).then(|| (Venue::Cme(Cme::new(definitions.clone())), stream.with_families(of_cme)))
    }

    pub fn is_cme(&self) -> bool {
        matches!(self, Venue::Cme(_))
    }

    /// The check of a venue whose rules read the plain bytes of a built-in schema.
    pub fn check(&self, stream: &Stream, layout: &Arc<Layout>) -> Option<Check> {
        // No column gets the id of an order, so the limit of its schema does not matter.
        let any_values = match self {
            Venue::Itch(_) => &b"AFDUX"[..],
            Venue::Iex(_) => b"",
            _ => return None,
        };
        Some(Check::new(stream.clone(), layout.clone(), any_values))
    }

    /// Whether only a definition gives the symbol and the unit of an instrument's number.
    pub fn needs_definitions(&self) -> bool {
        matches!(self, Venue::Cme(_) | Venue::Pillar(_))
    }

    /// Whether the next messages of an instrument make its book right after a loss.
    pub fn heals_soon(&self) -> bool {
        matches!(self, Venue::Cme(_) | Venue::Iex(Iex::Tops))
    }

    /// The digits after the point in the prices that it sends.
    pub fn sent_scale(&self) -> u8 {
        match self {
            Venue::Itch(_) | Venue::Iex(_) | Venue::Pitch(_) => STOCK_SCALE,
            Venue::Pillar(_) => 0,
            Venue::Cme(_) => CME_SCALE,
        }
    }

    /// Whether a lost message cannot be older than the channel's last one.
    ///
    /// DEEP 1.08, "Timestamp Relationships", orders the times only within a symbol. Between symbols they step back by 68 ms
    /// in a real morning and by 120 s in IEX's sample, so no margin is safe. A channel of NYSE has the clocks of several engines.
    pub fn has_ordered_times(&self) -> bool {
        !matches!(self, Venue::Iex(_) | Venue::Pillar(_))
    }

    /// Whether the message with the number 1 begins a day. In ITCH and at IEX, that is the system event `O`.
    pub fn begins_day(&self, message: &[u8]) -> bool {
        matches!(self, Venue::Pitch(_) | Venue::Pillar(_)) || self.system_event(message) == Some(b'O')
    }

    /// Whether no book changes after this message, which is applied.
    #[inline(always)]
    pub fn ends_day(&self, message: &[u8]) -> bool {
        match self {
            Venue::Pitch(_) => message.get(1) == Some(&pitch::END_OF_SESSION),
            Venue::Pillar(pillar) => pillar.is_closed(),
            _ => self.system_event(message) == Some(b'C'),
        }
    }

    /// The names of the messages that begin and end a day.
    pub fn day_marks(&self) -> [&'static str; 2] {
        match self {
            Venue::Pitch(_) => ["its first message", "the message \"End of Session\""],
            Venue::Pillar(_) => ["its first message", "the status \"closed\" of each symbol"],
            _ => ["the event \"start of messages\"", "the event \"end of messages\""],
        }
    }

    #[inline(always)]
    fn system_event(&self, message: &[u8]) -> Option<u8> {
        match (self, message) {
            (Venue::Itch(_), [b'S', .., code]) | (Venue::Iex(_), [b'S', code, ..]) => Some(*code),
            _ => None,
        }
    }

    /// Whether a record can break or correct a trade.
    #[inline(always)]
    pub fn can_amend(&self, message: &[u8]) -> bool {
        match self {
            Venue::Itch(_) | Venue::Iex(_) => message.first() == Some(&b'B'),
            Venue::Pitch(_) => message.get(1) == Some(&pitch::TRADE_BREAK),
            Venue::Pillar(_) => pillar::amends(message),
            Venue::Cme(_) => true,
        }
    }

    /// Loads the memory that the next messages will need. The open orders are more than the CPU's cache holds.
    #[inline(always)]
    pub fn prefetch(&self, run: &ReadAhead, market: &Market) {
        match self {
            Venue::Itch(_) => market.prefetch(
                #[inline(always)]
                |steps| run.peek(steps).map(itch::hint),
            ),
            Venue::Iex(Iex::Orders) => market.prefetch(|steps| iex::hint(run.peek(steps)?, market)),
            Venue::Pitch(_) => market.prefetch(|steps| Some(pitch::hint(run.peek(steps)?, market))),
            Venue::Pillar(_) => market.prefetch(|steps| pillar::hint(run.peek(steps)?, market)),
            Venue::Iex(_) | Venue::Cme(_) => {}
        }
    }

    /// Applies a record that is one message. False if it has not passed its check, and for CME's packets.
    #[inline(always)]
    pub fn apply(&mut self, message: &[u8], is_checked: bool, market: &mut Market) -> Result<bool, StoreError> {
        match self {
            Venue::Itch(itch) if is_checked => itch.apply(message, market).map(|()| true),
            Venue::Iex(iex) if is_checked => iex.apply(message, market).map(|()| true),
            Venue::Pitch(pitch) => pitch.apply(message, market),
            Venue::Pillar(pillar) => pillar.apply(message, market),
            _ => Ok(false),
        }
    }

    /// Begins again without instruments.
    pub fn forget(&mut self) {
        match self {
            Venue::Itch(itch) => *itch = Itch::new(),
            Venue::Pillar(pillar) => *pillar = Pillar::new(pillar.definitions.clone()),
            Venue::Iex(_) | Venue::Pitch(_) | Venue::Cme(_) => {}
        }
    }

    /// Messages are missing here.
    pub fn lose(&mut self, market: &mut Market) {
        match self {
            Venue::Cme(cme) => cme.lose(),
            Venue::Pitch(pitch) => pitch.lose(market),
            Venue::Pillar(pillar) => pillar.lose(),
            Venue::Itch(_) | Venue::Iex(_) => {}
        }
    }
}
