//! Names the wanted symbols that an answer has no row of, and finds those that its source does not know at all.
//!
//! A source knows a symbol if any of its messages names it, at any time and in any table.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::{Selection, StoreError, StreamInfo};

use super::layout::Layout;
use super::message::unpadded;
use super::streams::{Lookup, Streams, is_unnumbered};

/// Most symbols that a message names, because it must fit into a header of HTTP.
const NAMED_MAX: usize = 100;
/// The search begins so long before the selection, because most venues list their symbols each morning.
const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;

/// How much of its selection an answer has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reading {
    Whole,
    /// All that could be read and judged. The rest can have any symbol.
    Damaged,
    /// A limit has ended it.
    Limited,
}

impl Reading {
    pub fn of(is_at_end: bool, has_damage: bool) -> Reading {
        match (is_at_end, has_damage) {
            (false, _) => Reading::Limited,
            (true, true) => Reading::Damaged,
            (true, false) => Reading::Whole,
        }
    }
}

/// The messages for the user about the symbols without a row.
#[derive(Clone, Default, Debug)]
pub struct AbsentSymbols {
    /// Names those that do not fail the answer.
    pub warning: Option<String>,
    /// Names those that the source does not know. They fail the answer.
    pub refusal: Option<String>,
}

impl AbsentSymbols {
    /// `find_unknown` is called only if the whole selection lacks a symbol.
    pub(super) fn new(
        mut without_row: BTreeSet<String>,
        reading: Reading,
        find_unknown: impl FnOnce() -> Result<Vec<String>, StoreError>,
    ) -> Result<AbsentSymbols, StoreError> {
        let unknown = if reading == Reading::Whole && !without_row.is_empty() { find_unknown()? } else { Vec::new() };
        without_row.retain(|symbol| !unknown.contains(symbol));

        let others = Vec::from_iter(without_row);
        let warning = (!others.is_empty()).then(|| match reading {
            Reading::Whole => format!("the answer has no row of {}", listed(&others)),
            Reading::Damaged => format!("the answer has no row of {}{}", listed(&others), spelling_hint(&others)),
            Reading::Limited => format!("the limit has ended the answer before any row of {}", listed(&others)),
        });
        let refusal = (!unknown.is_empty())
            .then(|| format!("the source has no message of {}{}", listed(&unknown), spelling_hint(&unknown)));
        Ok(AbsentSymbols { warning, refusal })
    }
}

fn listed(symbols: &[String]) -> String {
    let named = symbols[..symbols.len().min(NAMED_MAX)].join(" or ").escape_debug().to_string();
    if symbols.len() > NAMED_MAX { format!("{named}, or of {} more", symbols.len() - NAMED_MAX) } else { named }
}

/// The end of a message about symbols that were not found; can be empty. It is only a hint, because a feed can use any character.
pub fn spelling_hint(symbols: &[String]) -> String {
    let symbols = || symbols.iter().take(NAMED_MAX).map(|symbol| symbol.trim());
    let mut hint = String::new();

    let small = Vec::from_iter(symbols().filter(|symbol| symbol.chars().any(char::is_lowercase))).join(",");
    if !small.is_empty() {
        let capitals = small.to_uppercase();
        hint +=
            &format!("; capital letters matter in {}: did you mean {}?", small.escape_debug(), capitals.escape_debug());
    }
    if symbols().any(|symbol| symbol.contains(|c: char| c.is_whitespace() || c == ';')) {
        hint += "; only commas separate symbols, and a URL needs %2B for a + inside a symbol";
    }
    hint
}

/// Returns the padded symbol that a message without a schema names.
pub(super) type SymbolOf = fn(&[u8]) -> Option<&[u8]>;

/// The `symbols` that no message of a store names. They must be in order. It stops reading when it has found all.
pub(super) fn unknown_in(
    mut lookup: Lookup,
    infos: &[StreamInfo],
    layout: &Arc<Layout>,
    selected_from_ns: i64,
    mut symbols: Vec<String>,
    reader_of_key: fn(&str) -> Option<SymbolOf>,
) -> Result<Vec<String>, StoreError> {
    let near_ns = selected_from_ns.saturating_sub(DAY_NS).max(i64::MIN + 1);
    let unnumbered = infos.iter().filter(|info| is_unnumbered(&info.key)).map(|info| Selection::of_stream(&info.key));
    let by_time = [Selection::between(near_ns, i64::MAX), Selection::between(i64::MIN, near_ns - 1)];

    let plain = Vec::from_iter(infos.iter().map(|info| reader_of_key(&info.key)));
    for selection in unnumbered.chain(by_time) {
        if symbols.is_empty() {
            break;
        }
        let mut streams = Streams::new(lookup.again(), layout.clone());
        lookup.scan(&selection, |infos, found| {
            let symbol = plain.get(found.stream).and_then(|plain| plain.as_ref()?(found.body));
            if let Some(place) = symbol.and_then(|symbol| place_of(&symbols, unpadded(symbol))) {
                symbols.remove(place);
            }
            let (stream, layout) = streams.get(found.stream, infos)?;
            stream.parts(layout, found.header.kind, found.body, |part| {
                let Ok(message) = part.message else { return };
                message.instruments(|instrument| {
                    if let Some(place) = instrument.symbol.and_then(|symbol| place_of(&symbols, symbol)) {
                        symbols.remove(place);
                    }
                });
            });
            Ok(if symbols.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    Ok(symbols)
}

#[inline(always)]
pub(super) fn place_of(wanted: &[String], symbol: &[u8]) -> Option<usize> {
    if !symbol.is_ascii() && str::from_utf8(symbol).is_err() {
        // As the tables show it.
        return wanted.binary_search(&symbol.iter().map(|byte| char::from(*byte)).collect()).ok();
    }
    wanted.binary_search_by(|wanted| wanted.as_bytes().cmp(symbol)).ok()
}
