//! The rows of one table, straight from a store.

use std::path::Path;
use std::sync::Arc;

use sluice_store::coverage::FileNotes;
use sluice_store::scan::Damage;
use sluice_store::{Answer, Selection, StoreError};

use super::absent::{AbsentSymbols, Reading};
use super::cells::{Fields, Rows};
use super::collector::Collector;
use super::columns::Table;
use super::filter::Filter;
use super::layout::Layout;
use super::market::{MarketAnswer, MarketTable};
use super::schemas::Schemas;

/// Most rows of a batch, and about its most bytes.
const BATCH_ROWS: usize = 128 * 1024;
const BATCH_BYTES: usize = 32 << 20;
/// The values of a small batch. They stay in the CPU's second cache until they are written.
const SMALL_BATCH_VALUES: usize = 32 << 10;
/// Rows between two checks of the bytes.
const CHECKED_ROWS: usize = 256;
/// Records after which a step returns, also without a row. So the caller sees a signal, or a closed connection.
const STEP_RECORDS: u64 = 1 << 20;
/// The same while it only looks for the first row of each symbol: well under a millisecond.
const FORESEEN_RECORDS: u64 = 1 << 10;

/// The messages of one type in a store, as rows. They are complete if [`TableAnswer::step`] returns no damage and no error.
///
/// ```
/// # mod sluice { pub use {sluice_base::units, sluice_history::history, sluice_store as store}; }
/// use sluice::store::{RecordMeta, Selection, SyncSettings, SyncStore};
/// use sluice::history::{Schemas, TableAnswer, Value};
/// use sluice::units::{Side, StreamId};
///
/// let folder = tempfile::tempdir()?;
/// let mut store = SyncStore::create(folder.path(), SyncSettings::default())?;
/// store.stream_begin_key(StreamId(0), "iex-tp/0x8003/1/0x42870000/r0");
/// let trade = b"T\0\xc3\xdf\xf7\x05\xa2\x86\x6d\x14ZIEXT   \x64\0\0\0\x24\x1d\x0f\0\0\0\0\0\x96\x8f\x06\0\0\0\0\0";
/// store.append(&RecordMeta::message(StreamId(0), Side::A, 1, 0), trade)?;
/// store.close()?;
///
/// let (all, symbols) = (Selection::default(), ["ZIEXT".to_string()]);
/// let (mut trades, mut shares) = (TableAnswer::open(folder.path(), &all, &Schemas::default(), "trade", &symbols)?, 0);
/// while let Some(step) = trades.step()? {
///     step.map_err(|damage| damage.to_string())?;
///     for (name, value) in trades.rows().flatten() {
///         if let ("size", Value::Integer(size)) = (name, value) {
///             shares += size;
///         }
///     }
/// }
/// assert_eq!(shares, 100);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct TableAnswer {
    answer: Answer,
    content: Content,
    layout: Arc<Layout>,
    rows: Rows,
    rows_left: u64,
    batch_rows: usize,
    records: u64,
    /// It comes after the rows before it.
    damage: Option<Box<Damage>>,
    is_at_end: bool,
    step_records: u64,
    has_damage: bool,
    /// Its last step must still judge the symbols, because the caller does not ask for [`TableAnswer::absent_symbols`].
    judges_symbols: bool,
    symbol_warning: Option<String>,
}

enum Content {
    /// With the index of their table in the layout.
    Messages(Box<(Filter, Collector)>, usize),
    /// A book, or trades. It reads the store itself, because it needs messages outside the selection.
    Market(Box<MarketAnswer>),
}

impl Content {
    fn table<'a>(&'a self, layout: &'a Layout) -> &'a Table {
        match self {
            Content::Messages(_, table) => &layout.tables[*table],
            Content::Market(market) => &market.table,
        }
    }

    fn has_each_symbol(&self) -> bool {
        match self {
            Content::Messages(messages, _) => messages.0.has_each_symbol(),
            Content::Market(market) => market.has_each_symbol(),
        }
    }
}

impl TableAnswer {
    /// Opens the table with this name. If `symbols` is not empty, it has only the messages that name one of them.
    /// The tables `trades` and `book` have all trades, and the best bid and offer, of IEX, Nasdaq, CME, Cboe and NYSE.
    ///
    /// # Errors
    /// Those of [`Answer::open`]. [`StoreError::Unsupported`] if there is no such table, or if it has no symbols.
    pub fn open(
        store: &Path,
        selection: &Selection,
        schemas: &Schemas,
        table: &str,
        symbols: &[String],
    ) -> Result<TableAnswer, StoreError> {
        let answer =
            TableAnswer::open_with_levels(store, &FileNotes::default(), selection, schemas, table, symbols, None)?;
        Ok(TableAnswer { judges_symbols: true, ..answer })
    }

    /// As [`TableAnswer::open`], with the notes of a single file, and the number of price levels for the table `book`.
    #[doc(hidden)]
    pub fn open_with_levels(
        store: &Path,
        notes: &FileNotes,
        selection: &Selection,
        schemas: &Schemas,
        table: &str,
        symbols: &[String],
        levels: Option<usize>,
    ) -> Result<TableAnswer, StoreError> {
        let mut selection = selection.clone();
        selection.unplaced |= table == "unplaced";
        let answer = Answer::open_with_notes(store, notes, &selection)?;
        let of_market = MarketTable::named(table, levels)
            .map(|kind| (kind, Arc::new(Layout::of_streams(schemas, answer.streams()))));
        let (layout, content) = match of_market.filter(|(_, layout)| layout.find(table).is_err()) {
            Some((kind, layout)) => {
                let files = schemas.definitions.clone();
                let market = MarketAnswer::open(&selection, &answer, layout.clone(), files, symbols, kind)?;
                (layout, Content::Market(Box::new(market)))
            }
            None if levels.is_some() => {
                return Err(StoreError::Unsupported("only sluice's own table book has levels: leave them out".into()));
            }
            None => {
                let filter = Filter::new(&answer, schemas, Some(table), symbols)?;
                let table = filter.table().expect("a table is named");
                let collector = Collector::new(&filter.layout().tables[table]);
                (filter.layout().clone(), Content::Messages(Box::new((filter, collector)), table))
            }
        };

        let rows = Rows::new(content.table(&layout));
        Ok(TableAnswer {
            answer,
            content,
            layout,
            rows,
            rows_left: u64::MAX,
            batch_rows: BATCH_ROWS,
            records: 0,
            damage: None,
            is_at_end: false,
            step_records: STEP_RECORDS,
            has_damage: false,
            judges_symbols: false,
            symbol_warning: None,
        })
    }

    /// Reads the next rows, which can be none. Or returns selected records that the store cannot give. `None` at the end.
    ///
    /// # Errors
    /// As [`Answer::step`]. After the last row, [`StoreError::Unsupported`] if no message of the store names one of the symbols.
    pub fn step(&mut self) -> Result<Option<Result<usize, Box<Damage>>>, StoreError> {
        let step = self.read_step()?;
        self.has_damage |= matches!(step, Some(Err(_)));

        if step.is_none() && self.judges_symbols {
            let AbsentSymbols { warning, refusal } = self.absent_symbols()?;
            self.judges_symbols = false;
            self.symbol_warning = warning;
            if let Some(refusal) = refusal {
                return Err(StoreError::Unsupported(refusal));
            }
        }
        Ok(step)
    }

    fn read_step(&mut self) -> Result<Option<Result<usize, Box<Damage>>>, StoreError> {
        self.rows.clear();
        if let Some(damage) = self.damage.take() {
            return Ok(Some(Err(damage)));
        }
        let (filter, collector) = match &mut self.content {
            Content::Messages(messages, _) => &mut **messages,
            Content::Market(market) if market.is_at_end() || self.rows_left == 0 => {
                let doubt = market.doubt().map(Box::new);
                let reached_ns = if self.rows_left == 0 { market.reached_ns() } else { i64::MAX };
                let shortfalls = std::iter::from_fn(|| self.answer.take_shortfall(reached_ns));
                // It has got the damage of the files at its opening.
                return Ok(doubt.into_iter().chain(shortfalls.filter(|damage| damage.is_of_verdict())).next().map(Err));
            }
            Content::Market(market) => {
                self.records +=
                    market.read(&mut self.rows, self.rows_left.min(self.batch_rows as u64), self.step_records)?;
                self.rows_left -= self.rows.len() as u64;
                self.damage = market.take_damage().map(Box::new);
                return Ok(Some(Ok(self.rows.len())));
            }
        };
        if self.is_at_end || self.rows_left == 0 {
            return Ok(filter.doubt().map(|doubt| Err(Box::new(doubt))));
        }
        let has_header_fields = !self.layout.header_fields.is_empty();
        let (mut checked, last) = (0, self.records + self.step_records);
        while self.records < last && self.rows_left > 0 {
            let records_max = self.rows_left.min((self.batch_rows - collector.len()) as u64).min(last - self.records);
            let mut batch = match self.answer.next_batch(records_max as usize)? {
                Some(Ok(batch)) => batch,
                Some(Err(damage)) if damage.is_of_raw_frames() => continue,
                Some(Err(damage)) => {
                    if !damage.is_of_verdict() {
                        filter.note_damage();
                    }
                    self.damage = Some(damage);
                    break;
                }
                None => {
                    self.is_at_end = true;
                    break;
                }
            };
            self.records += batch.records.len() as u64;
            for record in batch.records {
                let (place, header, body) = (record.stream as usize, &record.header, batch.body(record));
                if filter.skips(place, header.kind, body)? {
                    continue;
                }
                let envelope = if has_header_fields { batch.envelope(record) } else { None };
                let head = envelope.map_or(&[][..], |it| it.head);
                filter.select(
                    place,
                    header,
                    body,
                    #[inline(always)]
                    |stream, part| {
                        if let Some(left) = self.rows_left.checked_sub(1) {
                            self.rows_left = left;
                            collector.push(stream, header, head, part);
                        }
                    },
                )?;
            }

            if collector.len() >= self.batch_rows.min(checked + CHECKED_ROWS) {
                checked = collector.len();
                if checked >= self.batch_rows || collector.bytes() >= BATCH_BYTES {
                    break;
                }
            }
        }
        collector.swap(&mut self.rows);
        Ok(Some(Ok(self.rows.len())))
    }

    /// The rows of the last step.
    pub fn rows(&self) -> impl Iterator<Item = Fields<'_>> {
        (0..self.rows.len()).map(|row| self.rows.fields(self.table(), row, 0))
    }

    /// The messages that the feed has lost in the gaps that meet the selection. They can be of any table.
    pub fn lost(&self) -> u64 {
        self.answer.losses().iter().filter_map(|loss| loss.messages).fold(0, u64::saturating_add)
    }

    /// As [`Answer::warnings`]. After the last step, a further line names the symbols without a row.
    pub fn warnings(&self) -> Vec<String> {
        self.answer.warnings().into_iter().chain(self.symbol_warning.clone()).collect()
    }

    /// The messages so far that have no table, or whose schema may be the wrong one. `of_older`: also older ones than their schema.
    #[doc(hidden)]
    pub fn schema_warnings(&self, of_older: bool) -> Vec<String> {
        match &self.content {
            Content::Messages(messages, _) => messages.0.warnings(of_older),
            Content::Market(market) => market.warnings(of_older),
        }
    }

    /// After the last step: the wanted symbols without a row. It can read the store again.
    #[doc(hidden)]
    pub fn absent_symbols(&self) -> Result<AbsentSymbols, StoreError> {
        match &self.content {
            Content::Messages(messages, _) => messages.0.absent_symbols(Reading::of(self.is_at_end, self.has_damage)),
            Content::Market(market) => market.absent_symbols(Reading::of(market.is_at_end(), self.has_damage)),
        }
    }

    /// As [`TableAnswer::absent_symbols`], for a caller that must name them before the first row of a second, equal answer.
    /// It reads until each symbol has a row.
    #[doc(hidden)]
    pub fn foresee_absent_symbols(mut self) -> Result<AbsentSymbols, StoreError> {
        // The first row needs all earlier messages of its session. If its only symbol has none, the empty answer shows that.
        if let Content::Market(market) = &self.content
            && market.has_one_known_symbol()?
        {
            return Ok(AbsentSymbols::default());
        }

        self.step_records = FORESEEN_RECORDS;
        while !self.content.has_each_symbol() && self.step()?.is_some() {}
        self.absent_symbols()
    }

    /// The names of all tables of the store.
    pub fn tables(&self) -> Vec<String> {
        self.layout.names()
    }

    /// The rows of the last step, column by column.
    pub(super) fn batch(&self) -> (&Table, &Rows) {
        (self.table(), &self.rows)
    }

    pub(super) fn table(&self) -> &Table {
        self.content.table(&self.layout)
    }
}

#[cfg(feature = "arrow")]
impl TableAnswer {
    /// The columns as a schema of Arrow.
    pub fn arrow_schema(&self) -> arrow_schema::SchemaRef {
        super::formats::arrow::Form::Common.schema(self.table())
    }

    /// Takes the rows of the last step, as a batch of Arrow.
    pub fn take_batch(&mut self) -> arrow_array::RecordBatch {
        let rows = self.take_rows();
        super::formats::arrow::Form::Common.batch(self.table(), rows)
    }

    pub(super) fn take_rows(&mut self) -> Rows {
        let empty = Rows::with_room(self.table(), self.rows.len());
        std::mem::replace(&mut self.rows, empty)
    }
}

impl TableAnswer {
    /// Whether a name can mean the table `book`.
    #[doc(hidden)]
    pub fn is_book(table: &str) -> bool {
        matches!(MarketTable::named(table, None), Some(MarketTable::Book(_)))
    }

    /// Whether a name can mean the table `trades`.
    #[doc(hidden)]
    pub fn is_trades(table: &str) -> bool {
        MarketTable::named(table, None) == Some(MarketTable::Trades)
    }

    /// For an output that does not show the borders between the steps.
    pub(super) fn use_small_batches(&mut self) {
        self.batch_rows = (SMALL_BATCH_VALUES / self.table().columns.len()).max(CHECKED_ROWS);
    }

    /// Ends the answer after this many rows.
    #[doc(hidden)]
    pub fn limit(&mut self, rows: Option<u64>) {
        self.rows_left = rows.unwrap_or(u64::MAX);
    }

    /// Whether it has earlier records to read. So it can have rows although the selection has no record.
    #[doc(hidden)]
    pub fn reads_earlier_records(&self) -> bool {
        matches!(&self.content, Content::Market(market) if !market.is_at_end())
    }

    /// The records that it has read.
    #[doc(hidden)]
    pub fn records(&self) -> u64 {
        self.records
    }

    /// The answer that has the records.
    #[doc(hidden)]
    pub fn source(&mut self) -> &mut Answer {
        &mut self.answer
    }
}
