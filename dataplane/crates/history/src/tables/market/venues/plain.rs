//! Tells Cboe's US equities and NYSE's Integrated Feed from the other feeds with the same packets. No schema describes them.

use std::ops::ControlFlow;

use sluice_store::{RecordKind, Selection, StoreError, parse_key};

use super::class::Class;
use super::{pillar, pitch};
use crate::tables::absent::SymbolOf;
use crate::tables::streams::Lookup;

/// The first messages of known types that show a stream's layout.
const SAMPLED: u32 = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Plain {
    Pitch,
    Pillar,
}

pub(in super::super) enum Fit {
    Yes,
    /// It has no order and no trade, as before the market opens.
    Idle,
    Foreign,
}

impl Plain {
    pub fn of(key: &str) -> Option<Plain> {
        match parse_key(key)?.0.protocol.name() {
            "cboe-pitch" => Some(Plain::Pitch),
            "nyse-pillar" => Some(Plain::Pillar),
            _ => None,
        }
    }

    /// Finds the symbols in the messages of the stream with this key.
    pub fn symbols_of(key: &str) -> Option<SymbolOf> {
        Plain::of(key).map(|plain| if plain == Plain::Pitch { pitch::symbol } else { pillar::symbol as SymbolOf })
    }

    /// Judges the runs of a session by their first messages.
    pub fn fit<'a>(self, lookup: &mut Lookup, keys: impl Iterator<Item = &'a str>) -> Result<Fit, StoreError> {
        // For each class: the valid messages less the others.
        let mut balances = [0i64; 4];
        let mut sampled = 0;
        let mut has_event = false;
        for key in keys {
            lookup.scan(&Selection::of_stream(key), |_, found| {
                let checked = match self {
                    _ if found.header.kind != RecordKind::Message => None,
                    Plain::Pitch => pitch::check(found.body),
                    Plain::Pillar => pillar::check(found.body),
                };
                if let Some((class, is_valid)) = checked {
                    balances[class as usize] += if is_valid { 1 } else { -1 };
                    has_event |= class != Class::Frame;
                    sampled += u32::from(has_event);
                }
                Ok(if sampled < SAMPLED { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
        }

        // A single message of a foreign type can be one that the venue has added.
        let [frame, add, change, foreign] = balances;
        Ok(match () {
            () if frame.min(add).min(change).min(add + change + foreign) < 0 => Fit::Foreign,
            () if has_event => Fit::Yes,
            () => Fit::Idle,
        })
    }

    /// Why a stream that does not fit has no book and no trades.
    pub fn refusal(self, fit: &Fit) -> String {
        let (feed, others) = match self {
            Plain::Pitch => ("PITCH of Cboe's US equities", "Cboe's futures, or Direct Edge before 2015"),
            Plain::Pillar => {
                ("NYSE's Integrated Feed", "NYSE's feeds of quotes, trades and options, or Arca before Pillar")
            }
        };
        match fit {
            Fit::Foreign => format!("its messages have another layout than {feed}, as those of {others} do"),
            _ => format!("it has no order and no trade in the layout of {feed}"),
        }
    }
}
