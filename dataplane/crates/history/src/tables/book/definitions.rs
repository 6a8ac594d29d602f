//! The symbols, display factors and depths of CME's instruments.
//!
//! The last definition before a message counts, or else the first one after it.

use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashMap;

use super::levels::{INSTRUMENTS_MAX, check_room, symbol_text};
use super::rows::LEVELS_MAX;
use super::tags::{Tag, Tags};
use crate::store::scan::Damage;
use crate::store::{Selection, StoreError, StreamInfo};
use crate::tables::layout::Layout;
use crate::tables::message::Message;
use crate::tables::streams::{Lookup, Streams, is_unnumbered};
use crate::units::NANOS_PER_SECOND;

/// CME defines each instrument again at the start of a week.
const WEEK_NS: i64 = 7 * 86_400 * NANOS_PER_SECOND;
/// The `MDFeedType` of the book of real orders, in CME's schema. `GBI` has the implied prices.
const REAL_BOOK: &[u8] = b"GBX";

pub(super) struct Definition {
    capture_ns: i64,
    pub symbol: String,
    pub display_factor: Option<i64>,
    /// The levels that CME sends of each side: tag 264, `MarketDepth` (MDP 3.0, "Multiple Depth Book").
    pub depth: Option<usize>,
}

impl Definition {
    /// With its instrument. `None` for a request for a quote, which names instruments only in its entries.
    fn read(message: &Message<'_>, capture_ns: i64, tags: &mut Tags) -> Option<(i64, Definition)> {
        let mut named = None;
        let mut display_factor = None;
        let mut depth = None;
        tags.read(message, |fields| {
            if !fields.is_entry {
                named = fields.number(Tag::Instrument).zip(fields.text(Tag::Symbol).map(symbol_text));
                display_factor = fields.decimal(Tag::DisplayFactor);
            } else if fields.text(Tag::FeedType) == Some(REAL_BOOK) {
                depth = fields.number(Tag::Depth).filter(|depth| *depth > 0);
            }
        });
        let depth = depth.map(|depth| depth.min(LEVELS_MAX as i64) as usize);
        named.map(|(instrument, symbol)| (instrument, Definition { capture_ns, symbol, display_factor, depth }))
    }
}

/// The changes of each instrument, in the order of time.
#[derive(Default)]
pub(super) struct Definitions(HashMap<i64, Vec<Definition>>);

impl Definitions {
    /// Adds those within a week of some capture times. Returns the first damage that can hide one.
    pub fn read(
        &mut self,
        mut lookup: Lookup,
        infos: &[StreamInfo],
        layout: &Arc<Layout>,
        times: (i64, i64),
    ) -> Result<Option<Damage>, StoreError> {
        let mut selection = Selection::between(times.0.saturating_sub(WEEK_NS), times.1.saturating_add(WEEK_NS));
        let mut tags = Tags::default();
        let mut count = 0;
        let mut hidden = None;
        let unnumbered = infos.iter().filter(|info| is_unnumbered(&info.key)).map(|info| Some(info.key.clone()));
        for key in unnumbered.chain([None]) {
            selection.stream = key;
            let mut streams = Streams::new(lookup.again(), layout.clone());
            let damage = lookup.scan(&selection, |infos, found| {
                let (stream, layout) = streams.get(found.stream, infos)?;
                stream.parts(layout, found.header.kind, found.body, |part| {
                    let Some(message) = part.message.ok().filter(|message| message.template.defines) else { return };
                    if let Some((instrument, definition)) =
                        Definition::read(&message, found.header.capture_ns, &mut tags)
                    {
                        count += usize::from(self.add(instrument, definition));
                    }
                });
                check_room(count, INSTRUMENTS_MAX, "definitions").map(ControlFlow::Continue)
            })?;
            hidden = hidden.or(damage);
        }
        Ok(hidden)
    }

    /// False if it repeats the definition before it.
    fn add(&mut self, instrument: i64, new: Definition) -> bool {
        let changes = self.0.entry(instrument).or_default();
        let earlier = changes.partition_point(|known| known.capture_ns <= new.capture_ns);
        let differs = |last: &Definition| {
            last.symbol != new.symbol || last.display_factor != new.display_factor || last.depth != new.depth
        };
        let is_change = changes[..earlier].last().is_none_or(differs);
        if is_change {
            changes.insert(earlier, new);
        }
        is_change
    }

    /// The definition at a capture time, and the time of the next one.
    pub fn at(&self, instrument: i64, capture_ns: i64) -> (Option<&Definition>, i64) {
        let changes = self.0.get(&instrument).map_or(&[][..], Vec::as_slice);
        let next = changes.partition_point(|known| known.capture_ns <= capture_ns).max(1);
        (changes.get(next - 1), changes.get(next).map_or(i64::MAX, |next| next.capture_ns))
    }

    pub fn symbols(&self) -> impl Iterator<Item = &String> {
        self.0.values().flatten().map(|definition| &definition.symbol)
    }
}
