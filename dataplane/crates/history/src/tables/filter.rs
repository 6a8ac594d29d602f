//! Selects messages by their table and their symbol, and counts those that it cannot judge.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::columns::{Column, Table};
use super::layout::{DESCRIBE, Layout};
use super::message::Unread;
use super::schemas::Schemas;
use super::stream::{Part, Stream, send_time};
use super::streams::Streams;
use super::symbols::{Symbols, Verdict};
use super::tally::Tally;
use crate::store::scan::Damage;
use crate::store::{Answer, FoundRecord, RecordKind, Selection, StoreError, StreamInfo};
use crate::units::counted;

const SYMBOLS_MAX: usize = 1_000;

/// The tables that a store with these streams can have.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub fn table_names(schemas: &Schemas, streams: &[StreamInfo]) -> Vec<String> {
    Layout::of_streams(schemas, streams).names()
}

#[doc(hidden)]
pub struct Filter {
    store: PathBuf,
    infos: Vec<StreamInfo>,
    streams: Streams,
    table: Option<usize>,
    symbols: Option<Symbols>,
    /// Messages that may be selected ones: they could not be read, their number has no definition, or they name only an order.
    unread: u64,
    undefined: u64,
    anonymous: u64,
    tally: Tally,
    unused: Vec<String>,
}

impl Filter {
    /// A filter for the records of `answer`, which has this `selection` of `store`.
    #[doc(hidden)]
    pub fn new(
        (store, selection, answer): (&Path, &Selection, &Answer),
        schemas: &Schemas,
        table: Option<&str>,
        symbols: &[String],
    ) -> Result<Filter, StoreError> {
        let refusal = |what: String| Err(StoreError::Unsupported(what));
        let layout = Arc::new(Layout::of_streams(schemas, answer.streams()));
        let table = table.map(|name| layout.find(name)).transpose()?;
        let has_symbols = |table: &Table| table.columns.iter().any(Column::names_instrument);
        match table.map(|place| &layout.tables[place]) {
            _ if symbols.is_empty() => {}
            _ if symbols.len() > SYMBOLS_MAX => return refusal(format!("give at most {SYMBOLS_MAX} symbols")),
            Some(table) if !has_symbols(table) => {
                return refusal(format!("the table {} names no instrument: leave out the symbol", table.name));
            }
            None if !layout.tables.iter().any(has_symbols) => {
                return refusal(format!("sluice knows no symbol in this feed: {DESCRIBE}"));
            }
            _ => {}
        }
        let symbols =
            (!symbols.is_empty()).then(|| Symbols::new(store, answer, selection.time, layout.clone(), symbols));
        let (infos, streams) = (answer.streams().to_vec(), Streams::new(store, layout));
        let unused = schemas.without_streams(answer.streams());
        let (store, (unread, undefined, anonymous, tally)) = (store.into(), Default::default());
        Ok(Filter { store, infos, streams, table, symbols, unread, undefined, anonymous, tally, unused })
    }

    pub(super) fn layout(&self) -> &Arc<Layout> {
        &self.streams.layout
    }

    pub(super) fn table(&self) -> Option<usize> {
        self.table
    }

    /// Calls `each` with the selected messages of a record.
    #[inline(always)]
    pub(super) fn select(
        &mut self,
        found: &FoundRecord<'_>,
        mut each: impl FnMut(&Stream, &Part<'_>, &Layout),
    ) -> Result<(), StoreError> {
        let header = &found.header;
        let (stream, layout) = self.streams.get(found.stream, &self.infos)?;
        let mut result = Ok(());
        stream.parts(
            layout,
            header.kind,
            found.body,
            #[inline(always)]
            |part| {
                let is_of_table = self.table.is_none_or(|table| table == stream.table(&part));
                // The table `other` shows the reasons itself. The schemas of other tables do not matter.
                if is_of_table == part.message.is_ok() || self.table.is_none() {
                    self.tally.note(&part);
                }
                let verdict = match (&part.message, &mut self.symbols) {
                    (_, None) if is_of_table => Verdict::Yes,
                    (Ok(message), Some(symbols)) if is_of_table => {
                        let (mut verdict, ns) = (Verdict::No, send_time(header).unwrap_or(header.capture_ns));
                        self.anonymous += u64::from(message.template.is_anonymous);
                        message.instruments(|instrument| match symbols.verdict(stream, &instrument, ns) {
                            Ok(own) => verdict = verdict.max(own),
                            Err(error) => result = Err(error),
                        });
                        verdict
                    }
                    (Ok(_), _) => Verdict::No,
                    (Err(unread), _) => {
                        let may_be_of_table = matches!(unread, Unread::Bad(of) if of.is_none() || *of == self.table);
                        self.unread += u64::from((is_of_table || may_be_of_table) && !part.hides_others);
                        Verdict::No
                    }
                };
                match verdict {
                    Verdict::Yes => each(stream, &part, layout),
                    Verdict::Unknown => self.undefined += 1,
                    Verdict::No => {}
                }
            },
        );
        result
    }

    /// Whether a record has a selected message. A gap is kept, because it can hide one.
    #[cfg(feature = "cli")]
    #[doc(hidden)]
    pub fn keeps(&mut self, found: &FoundRecord<'_>) -> Result<bool, StoreError> {
        let mut is_kept = matches!(found.header.kind, RecordKind::Gap | RecordKind::Lost);
        self.select(found, |_, _, _| is_kept = true)?;
        Ok(is_kept)
    }

    /// The messages so far that it could not judge. Each is returned once.
    #[doc(hidden)]
    pub fn doubt(&mut self) -> Option<Damage> {
        let (file, lost) = (self.store.clone(), Vec::new());
        let damage = |what| Some(Damage { file, offset: 0, bytes: 0, what, records: None, lost });
        if let packets @ 1.. = std::mem::take(&mut self.tally.hiding) {
            return damage(Tally::hidden(packets));
        }
        let (count, why) = match (self.unread, self.undefined, &self.symbols) {
            (1.., ..) => (std::mem::take(&mut self.unread), "could not be decoded (see the table \"other\")".into()),
            (_, 1.., Some(symbols)) => {
                let wanted = symbols.wanted().join(" or ");
                let why = format!(
                    "may be of {}: the store defines neither the symbol nor their numbers",
                    wanted.escape_debug()
                );
                (std::mem::take(&mut self.undefined), why)
            }
            _ if self.anonymous > 0 => {
                let why = "may be of the symbol, but name only an order or a trade: join their tables by its id";
                (std::mem::take(&mut self.anonymous), why.into())
            }
            _ => return self.symbols.as_mut()?.hidden.take(),
        };
        damage(format!("{} {why}", counted(count, "message")))
    }

    /// What is doubtful about the schemas of the messages so far.
    #[doc(hidden)]
    pub fn warnings(&self, of_older: bool) -> Vec<String> {
        [self.unused.clone(), self.tally.warnings(self.layout(), of_older)].concat()
    }
}
