//! Selects messages by their table and their symbol, and counts those that it cannot judge.

use std::sync::Arc;

use sluice_base::units::counted;
use sluice_base::wire::framing::iextp;
use sluice_base::wire::tri::RecordHeader;
use sluice_store::scan::Damage;
use sluice_store::{Answer, FoundRecord, RecordKind, StoreError, StreamInfo, parse_key, whole_file};

use super::absent::{AbsentSymbols, Reading};
use super::columns::{Column, SYMBOLS, Table, Type};
use super::layout::{Layout, Source};
use super::message::Unread;
use super::schemas::{BuiltIn, Schemas};
use super::stream::{Part, Stream, send_time};
use super::streams::{Lookup, Streams};
use super::symbols::{Symbols, Verdict, trimmed};
use super::tally::Tally;

/// The tables that a store with these streams can have.
pub fn table_names(schemas: &Schemas, streams: &[StreamInfo]) -> Vec<String> {
    Layout::of_streams(schemas, streams).names()
}

pub struct Filter {
    infos: Vec<StreamInfo>,
    streams: Streams,
    table: Option<usize>,
    symbols: Option<Symbols>,
    /// Messages that may be selected ones: they could not be read, their number has no definition, or they name only an order.
    unread: u64,
    undefined: u64,
    anonymous: u64,
    tally: Tally,
    /// The warnings that are known before the first record.
    known: Vec<String>,
}

impl Filter {
    /// A filter for the records of an answer.
    pub fn new(
        answer: &Answer,
        schemas: &Schemas,
        table: Option<&str>,
        symbols: &[String],
    ) -> Result<Filter, StoreError> {
        let refusal = |what: String| Err(StoreError::Unsupported(what));
        let symbols = &trimmed(symbols)?;
        let layout = Arc::new(Layout::of_streams(schemas, answer.streams()));
        let table = table.map(|name| layout.find(name)).transpose()?;
        let has_symbols = |table: &Table| table.columns.iter().any(Column::names_instrument);
        match table.map(|place| &layout.tables[place]) {
            _ if symbols.is_empty() => {}
            Some(table) if !has_symbols(table) => {
                return refusal(format!("the table {} names no instrument: leave out the symbol", table.name));
            }
            None if !layout.tables.iter().any(has_symbols) => {
                return refusal(format!("sluice knows no symbol in this feed: {}", layout.how_to_describe()));
            }
            _ => {}
        }
        let mut symbols = (!symbols.is_empty()).then(|| Symbols::new(answer, layout.clone(), symbols));
        // Its rows have their own symbols.
        if table.is_some_and(|table| layout.tables[table].has_definitions()) {
            symbols.iter_mut().for_each(Symbols::ignore_answer);
        }
        let infos = answer.streams().to_vec();
        let mut streams = Streams::new(Lookup::of(answer), layout.clone());
        let mut known = schemas.without_streams(&infos);
        if let Some(table) = table {
            known.extend(hidden_trades_warning(table, &mut streams, answer)?);
            known.extend(entries_warning(&layout.tables[table]).filter(|_| symbols.is_some()));
        }
        let (unread, undefined, anonymous, tally) = Default::default();
        Ok(Filter { infos, streams, table, symbols, unread, undefined, anonymous, tally, known })
    }

    pub(super) fn layout(&self) -> &Arc<Layout> {
        &self.streams.layout
    }

    pub(super) fn table(&self) -> Option<usize> {
        self.table
    }

    /// Whether the type of a record shows that it changes nothing. Most records of a table's query end here.
    #[inline(always)]
    pub(super) fn skips(&mut self, place: usize, kind: RecordKind, body: &[u8]) -> Result<bool, StoreError> {
        let Some(table) = self.table.filter(|table| *table > SYMBOLS && kind == RecordKind::Message) else {
            return Ok(false);
        };
        let (stream, layout) = self.streams.get(place, &self.infos)?;
        let Some((template, block)) = stream.by_type(layout, body) else { return Ok(false) };
        Ok(template.table != table && !self.symbols.as_ref().is_some_and(|all| all.may_change(place, template, block)))
    }

    /// The answer has met damage.
    pub(super) fn note_damage(&mut self) {
        self.symbols.iter_mut().for_each(Symbols::ignore_answer);
    }

    /// Calls `each` with the selected messages of a record.
    #[inline(always)]
    pub(super) fn select(
        &mut self,
        place: usize,
        header: &RecordHeader,
        body: &[u8],
        mut each: impl FnMut(&Arc<Stream>, &Part<'_>),
    ) -> Result<(), StoreError> {
        let (stream, layout) = self.streams.get(place, &self.infos)?;
        let mut result = Ok(());
        stream.parts(
            layout,
            header.kind,
            body,
            #[inline(always)]
            |part| {
                let is_of_table = self.table.is_none_or(|table| table == stream.table(&part));
                // The table `other` shows the reasons itself. The schemas of other tables do not matter.
                if is_of_table == part.message.is_ok() || self.table.is_none() {
                    self.tally.note(&part);
                }
                match (&part.message, &mut self.symbols) {
                    (Ok(message), Some(symbols)) if symbols.may_change(place, message.template, message.bytes) => {
                        symbols.pass(place, message)
                    }
                    (Err(Unread::Bad(Some(table))), Some(symbols)) if layout.tables[*table].has_definitions() => {
                        symbols.ignore_answer()
                    }
                    _ => {}
                }

                let verdict = match (&part.message, &mut self.symbols) {
                    (_, None) if is_of_table => Verdict::Yes,
                    (Ok(message), Some(symbols)) if is_of_table => {
                        let (mut verdict, ns) = (Verdict::No, send_time(header).unwrap_or(header.capture_ns));
                        self.anonymous += u64::from(message.template.is_anonymous);
                        message.instruments(|instrument| match symbols.verdict((place, stream), &instrument, ns) {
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
                    Verdict::Yes => each(stream, &part),
                    Verdict::Unknown => self.undefined += 1,
                    Verdict::No => {}
                }
            },
        );
        result
    }

    /// Whether a record has a selected message. A gap is kept, because it can hide one.
    pub fn keeps(&mut self, found: &FoundRecord<'_>) -> Result<bool, StoreError> {
        let mut is_kept = matches!(found.header.kind, RecordKind::Gap | RecordKind::Lost);
        if !self.skips(found.stream, found.header.kind, found.body)? {
            self.select(found.stream, &found.header, found.body, |_, _| is_kept = true)?;
        }
        Ok(is_kept)
    }

    /// The messages so far that it could not judge. Each is returned once.
    pub fn doubt(&mut self) -> Option<Damage> {
        let damage = |what| Some(whole_file(&self.streams.lookup.path, 0, what));
        if let packets @ 1.. = std::mem::take(&mut self.tally.hiding) {
            return damage(Tally::hidden(packets));
        }
        let (count, why) = match (self.unread, self.undefined, &self.symbols) {
            (1.., ..) => (std::mem::take(&mut self.unread), "could not be decoded (see the table \"other\")".into()),
            (_, 1.., Some(symbols)) => {
                let wanted = symbols.wanted().join(" or ");
                let why = format!(
                    "may be of {}: the store defines neither the symbol nor their instrument ids",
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

    /// How the table can mislead, and the doubts about the schemas of the messages so far.
    pub fn warnings(&self, of_older: bool) -> Vec<String> {
        [self.known.clone(), self.tally.warnings(self.layout(), of_older)].concat()
    }

    /// Whether each wanted symbol has had a message.
    pub fn has_each_symbol(&self) -> bool {
        self.symbols.as_ref().is_none_or(|symbols| symbols.without_row().next().is_none())
    }

    /// The wanted symbols without a message so far. It can read the store again.
    pub fn absent_symbols(&self, reading: Reading) -> Result<AbsentSymbols, StoreError> {
        let Some(symbols) = &self.symbols else { return Ok(AbsentSymbols::default()) };
        AbsentSymbols::new(symbols.without_row().cloned().collect(), reading, || symbols.unknown(&self.infos))
    }
}

/// A feed of single orders reports most trades as executions (TotalView-ITCH 5.0, §1.5.1; DEEP+ 1.0, "Trade").
fn hidden_trades_warning(table: usize, streams: &mut Streams, answer: &Answer) -> Result<Option<String>, StoreError> {
    if !streams.layout.tables[table].name.eq_ignore_ascii_case("trade") {
        return Ok(None);
    }
    let infos = answer.streams();
    for place in (0..infos.len()).filter(|&place| answer.has_selected(&infos[place].key)) {
        let key = &infos[place].key;
        let is_deep_plus = parse_key(key).is_some_and(|(session, _)| session.protocol_id == iextp::DEEP_PLUS_1_0);
        let Some(built_in) = BuiltIn::of(key).filter(|feed| *feed == BuiltIn::Itch || is_deep_plus) else { continue };
        let (stream, layout) = streams.get(place, infos)?;
        if stream.families.iter().any(|family| layout.families[*family].source == Source::BuiltIn(built_in)) {
            let feed = if built_in == BuiltIn::Itch { "ITCH" } else { "DEEP+" };
            return Ok(Some(format!(
                "in {feed}, the table \"trade\" has only trades of hidden orders; the table \"trades\" has all"
            )));
        }
    }
    Ok(None)
}

/// A symbol selects whole messages.
fn entries_warning(table: &Table) -> Option<String> {
    let group =
        table.columns.iter().find(|column| matches!(column.kind, Type::List(_)) && column.names_instrument())?;
    Some(format!(
        "a symbol selects whole messages, so {group} can have entries of other instruments; \
         after \"sluice store tables\", the SQL view \"{table}_{group}\" has each entry with its symbol",
        group = group.name,
        table = table.name
    ))
}
