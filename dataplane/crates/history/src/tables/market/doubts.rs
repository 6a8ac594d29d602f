//! What an answer tells its user beside the rows: why rows can be missing, and why values are null or stale.

use std::collections::HashSet;

use sluice_base::units::counted;

use super::definitions::Definitions;
use super::events::{Consumer, Market};
use super::replay::Replay;
use crate::tables::layout::Layout;
use crate::tables::message::Unread;
use crate::tables::tally::Tally;

const GIVE_DEFINITIONS: &str = "give the venue's file of instruments with --definitions";

#[derive(Default)]
pub(super) struct Doubts {
    pub tally: Tally,
    /// The key of a selected stream of an unknown feed, and the reason.
    pub left_out: Option<(String, String)>,
    /// Until the reading begins: a loss that the warnings of the selection lack. HTTP and Python's `scan` warn only then.
    pub earlier_loss: Option<String>,
    pub later_loss: Option<String>,
    /// The instruments of CME and NYSE that have rows without a symbol.
    undefined: u64,
    /// The first reason why trades or levels can lack their rows.
    missing: Option<String>,
}

impl Doubts {
    pub fn end_session(&mut self, replay: &Replay, market: &Market, definitions: &Definitions) {
        let needs_definitions = replay.venue.needs_definitions();
        let (unnamed, of_unknown_orders) = match &market.consumer {
            Consumer::Trades(trades) => (trades.unnamed(), trades.of_unknown_orders),
            Consumer::Book(_) if needs_definitions => (market.names.iter().filter(|it| it.symbol.is_none()).count(), 0),
            Consumer::Book(_) => (0, 0),
        };
        if needs_definitions && market.wanted.is_empty() {
            self.undefined += unnamed as u64;
        }

        // A book shows such messages by its state.
        if replay.unknown > 0 && matches!(market.consumer, Consumer::Trades(_)) {
            let messages = counted(replay.unknown, "message");
            self.missing.get_or_insert(format!(
                "{messages} of an unknown type can have trades: give the schema of their version"
            ));
        }
        let Some(first) = market.wanted.first() else { return };
        if of_unknown_orders > 0 {
            let (executions, symbol) = (counted(of_unknown_orders, "execution"), first.escape_debug());
            self.missing
                .get_or_insert(format!("{executions} may be trades of {symbol}: the source lacks their orders"));
        }
        if unnamed > 0 {
            let mut named: HashSet<&String> = market.names.iter().filter_map(|name| name.symbol.as_ref()).collect();
            named.extend(definitions.symbols().filter(|symbol| needs_definitions && market.wanted.contains(*symbol)));
            let Some(symbol) = market.wanted.iter().find(|symbol| !named.contains(symbol)) else { return };
            let next = if needs_definitions { format!("; {GIVE_DEFINITIONS}") } else { String::new() };
            self.missing.get_or_insert(format!(
                "{} may be {}: the source defines neither the symbol nor their instrument ids{next}",
                counted(unnamed as u64, "instrument"),
                symbol.escape_debug()
            ));
        }
    }

    /// Why the rows so far can be incomplete. Each reason is returned once.
    pub fn take(&mut self) -> Option<String> {
        match std::mem::take(&mut self.tally.unread[Unread::Bad(None).place()]) {
            0 => self.missing.take(),
            bad => Some(format!("{} could not be decoded (see the table \"other\")", counted(bad, "message"))),
        }
    }

    pub fn warnings(&self, market: &Market, layout: &Layout, of_older: bool) -> Vec<String> {
        let mut warnings = self.tally.warnings(layout, of_older);
        warnings.extend(
            self.left_out
                .iter()
                .map(|(key, why)| format!("streams such as {} are left out: {why}", key.escape_debug())),
        );
        warnings.extend(self.earlier_loss.iter().map(|loss| format!("an earlier loss makes a book stale: {loss}")));
        warnings
            .extend(self.later_loss.iter().map(|loss| format!("a later loss can hide the break of a trade: {loss}")));
        if self.undefined > 0 {
            let instruments = counted(self.undefined, "instrument");
            warnings.push(format!(
                "the source lacks the symbols and the quoted prices of {instruments}: {GIVE_DEFINITIONS}"
            ));
        }

        match &market.consumer {
            Consumer::Book(books) => warnings.extend(books.output.first_cause.iter().map(|cause| {
                let rows = counted(books.output.stale_rows, "stale row");
                format!("the book has {rows}, whose levels may be wrong; first cause: {cause}")
            })),
            Consumer::Trades(trades) => {
                if trades.of_unknown_orders > 0 && market.wanted.is_empty() {
                    let executions = counted(trades.of_unknown_orders, "execution");
                    warnings.push(format!("the symbol is null in {executions} of orders that the source lacks"));
                }
                if trades.without_price > 0 {
                    let trades = counted(trades.without_price, "trade");
                    warnings
                        .push(format!("the price is null in {trades}: it can be in a message that the source lacks"));
                }
            }
        }
        warnings
    }
}
