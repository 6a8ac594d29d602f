//! The symbols, factors and depths of CME's instruments, from a store's messages and from the user's files.
//!
//! The last definition before a message counts, or else the first one after it, or else that of a file.

use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashMap;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::scan::Damage;
use sluice_store::{Selection, StoreError, StreamInfo};

use super::levels::{check_room, symbol_text};
use super::tags::{Tag, Tags};
use crate::tables::definition_files::{Definition, DefinitionFiles, INSTRUMENTS_MAX};
use crate::tables::layout::Layout;
use crate::tables::message::Message;
use crate::tables::streams::{Lookup, Streams, is_unnumbered};

/// CME defines each instrument again at the start of a week.
const WEEK_NS: i64 = 7 * 86_400 * NANOS_PER_SECOND;
/// The `MDFeedType` of the book of real orders, in CME's schema. `GBI` has the implied prices.
const REAL_BOOK: &[u8] = b"GBX";

/// A definition, with its instrument. `None` for a request for a quote, which names instruments only in its entries.
fn read_definition(message: &Message<'_>, tags: &mut Tags) -> Option<(i64, Definition)> {
    let mut named = None;
    let mut factor = None;
    let mut fraction = None;
    let mut depth = None;
    tags.read(message, |fields| {
        if !fields.is_entry {
            named = fields.number(Tag::Instrument).zip(fields.text(Tag::Symbol).map(symbol_text));
            factor = fields.decimal(Tag::DisplayFactor);
            fraction = fields.number(Tag::MainFraction);
        } else if fields.text(Tag::FeedType) == Some(REAL_BOOK) {
            depth = fields.number(Tag::Depth);
        }
    });
    named.map(|(instrument, symbol)| (instrument, Definition::of_cme(symbol, factor, fraction, depth)))
}

pub(super) struct Definitions {
    /// The changes of each instrument, each with its capture time, in the order of time.
    stored: HashMap<i64, Vec<(i64, Definition)>>,
    pub files: Arc<DefinitionFiles>,
}

impl Definitions {
    pub fn new(files: Arc<DefinitionFiles>) -> Definitions {
        Definitions { stored: HashMap::default(), files }
    }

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
                    if let Some((instrument, definition)) = read_definition(&message, &mut tags) {
                        count += usize::from(self.add(instrument, found.header.capture_ns, definition));
                    }
                });
                check_room(count, INSTRUMENTS_MAX, "definitions").map(ControlFlow::Continue)
            })?;
            hidden = hidden.or(damage);
        }
        Ok(hidden)
    }

    /// False if it repeats the definition before it.
    fn add(&mut self, instrument: i64, capture_ns: i64, new: Definition) -> bool {
        let changes = self.stored.entry(instrument).or_default();
        let earlier = changes.partition_point(|(ns, _)| *ns <= capture_ns);
        let is_change = changes[..earlier].last().is_none_or(|(_, last)| *last != new);
        if is_change {
            changes.insert(earlier, (capture_ns, new));
        }
        is_change
    }

    /// The definition at a capture time, and the time of the next one.
    pub fn at(&self, instrument: i64, capture_ns: i64) -> (Option<&Definition>, i64) {
        let Some(changes) = self.stored.get(&instrument) else { return (self.files.cme.get(&instrument), i64::MAX) };
        let next = changes.partition_point(|(ns, _)| *ns <= capture_ns).max(1);
        (Some(&changes[next - 1].1), changes.get(next).map_or(i64::MAX, |(ns, _)| *ns))
    }

    pub fn symbols(&self) -> impl Iterator<Item = &String> {
        self.stored.values().flatten().map(|(_, definition)| &definition.symbol).chain(self.files.symbols())
    }
}
