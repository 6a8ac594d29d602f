//! The columns of the table `book`, and its rows.

use std::collections::VecDeque;
use std::sync::Arc;

use super::prices::Conversion;
use crate::tables::cells::Rows;
use crate::tables::columns::{BOOK, Column, Role, Table, Type};
use crate::tables::definition_files::AS_SENT;

pub(super) const LEVELS_MAX: usize = 50;
/// The columns before those of the levels, and the place of the symbol among them.
const BEFORE_LEVELS: usize = 8;
const SYMBOL: usize = 6;
/// Most values of a batch. Each takes 8 to 20 bytes.
const BATCH_VALUES: usize = 1 << 20;
/// Most levels that wait for their columns. They stay in the CPU's first cache while each column reads them.
const SHOWN_MAX: usize = 1_024;

/// With size 0, a level is empty or unknown.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Level {
    pub price: i64,
    pub size: i64,
    pub orders: Option<i32>,
}

#[derive(Clone, Default)]
pub(super) enum State {
    Complete,
    #[default]
    Partial,
    /// With the cause.
    Stale(Arc<str>),
}

impl State {
    pub fn name(&self) -> &'static str {
        match self {
            State::Complete => "complete",
            State::Partial => "partial",
            State::Stale(_) => "stale",
        }
    }
}

/// What a user knows an instrument by.
#[derive(Clone, Default)]
pub(super) struct Name {
    /// What the venue's messages call it: its number, or the bytes of its symbol.
    pub key: i64,
    pub has_number: bool,
    pub symbol: Option<String>,
    /// It turns a price as sent into the quoted one. It is in billionths.
    pub factor: Option<i64>,
}

/// The position of a message, or of a loss.
#[derive(Clone, Copy, Default)]
pub(super) struct Moment {
    pub run: u32,
    pub sequence: u64,
    pub capture_ns: i64,
    /// The packet's send time, or else its capture time. It decides the trading date.
    pub sent_ns: i64,
    /// The venue's time, UTC.
    pub time_ns: i64,
}

#[derive(Clone, Default)]
pub(super) struct Row {
    pub moment: Moment,
    pub instrument: Option<i64>,
    pub symbol: Option<String>,
    /// `None` if the columns have its prices as they are sent.
    pub conversion: Option<Arc<Conversion>>,
    pub state: State,
    /// Bids and asks, the best first.
    pub sides: [Vec<Level>; 2],
}

pub(super) fn table(levels: usize, price: &Type) -> Table {
    let mut columns = vec![
        Column::new("_stream", Type::Text, Role::Label),
        Column::new("_run", Type::Int32, Role::Label),
        Column::new("_sequence", Type::Int64, Role::Rising),
        Column::new("_capture_ns", Type::Int64, Role::Rising),
        Column::new("time_ns", Type::Int64, Role::Rising),
        Column::new("instrument", Type::Int64, Role::None),
        Column::new("symbol", Type::Text, Role::None),
        Column::new("state", Type::Text, Role::Label),
    ];
    for level in 0..levels {
        for side in ["bid", "ask"] {
            for (value, kind) in [("px", price.clone()), ("sz", Type::Int64), ("ct", Type::Int32)] {
                columns.push(Column::new(&format!("{side}_{value}_{level:02}"), kind, Role::None));
            }
        }
    }
    Table { name: BOOK.into(), columns }
}

/// A row without its symbol and its levels.
struct Head {
    moment: Moment,
    instrument: Option<i64>,
    conversion: Option<Arc<Conversion>>,
    state: &'static str,
}

/// Collects rows into batches, and fills the columns one at a time.
pub(super) struct Output {
    batch: Rows,
    /// The last rows of the batch. Only their symbols are in its columns.
    heads: Vec<Head>,
    /// For each of them so many levels: the bids, and then the asks.
    shown: Vec<Level>,
    row_levels: usize,
    /// The rows that the batch still takes.
    room: usize,
    /// Rows for the next batches: one loss gives a row for each instrument.
    waiting: VecDeque<Row>,
    price: Type,
    stream: String,
    /// The digits after the point in the prices that the session's venue sends.
    sent_scale: u8,
    pub stale_rows: u64,
    pub first_cause: Option<Arc<str>>,
}

impl Output {
    pub fn new(table: &Table) -> Output {
        Output {
            batch: Rows::new(table),
            heads: Vec::new(),
            shown: Vec::new(),
            row_levels: (table.columns.len() - BEFORE_LEVELS) / 3,
            room: 0,
            waiting: VecDeque::new(),
            price: table.columns[BEFORE_LEVELS].kind.clone(),
            stream: String::new(),
            sent_scale: 0,
            stale_rows: 0,
            first_cause: None,
        }
    }

    pub fn begin_session(&mut self, stream: &str, sent_scale: u8) {
        assert!(self.waiting.is_empty(), "a waiting row belongs to the session before");
        self.fill();
        self.stream = stream.into();
        self.sent_scale = sent_scale;
    }

    /// Without a factor, the prices stay as they are sent.
    pub fn conversion(&self, factor: Option<i64>) -> Option<Arc<Conversion>> {
        let conversion = Conversion::new(self.sent_scale, factor.unwrap_or(AS_SENT), &self.price);
        (!conversion.changes_nothing()).then(|| conversion.into())
    }

    pub fn begin_batch(&mut self, rows_max: u64) {
        assert_eq!(self.batch.len(), 0, "the last batch was taken");
        self.room = rows_max.min((BATCH_VALUES / self.batch.cells.len()) as u64) as usize;
        while self.has_room()
            && let Some(row) = self.waiting.pop_front()
        {
            self.push(&row);
        }
    }

    pub fn has_room(&self) -> bool {
        self.room > 0
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn push(&mut self, row: &Row) {
        if !self.has_room() {
            return self.waiting.push_back(row.clone());
        }
        self.room -= 1;
        if let State::Stale(cause) = &row.state {
            self.stale_rows += 1;
            self.first_cause.get_or_insert_with(|| cause.clone());
        }

        match &row.symbol {
            Some(text) => self.batch.cells[SYMBOL].push_bytes(text.as_bytes()),
            None => self.batch.cells[SYMBOL].push_null(),
        }
        let Row { moment, instrument, .. } = *row;
        self.heads.push(Head { moment, instrument, conversion: row.conversion.clone(), state: row.state.name() });
        for side in &row.sides {
            let end = self.shown.len() + self.row_levels / 2;
            self.shown.extend_from_slice(side);
            self.shown.resize(end, Level::default());
        }
        if self.shown.len() >= SHOWN_MAX {
            self.fill();
        }
    }

    /// Exchanges the batch for `empty` rows.
    pub fn swap(&mut self, empty: &mut Rows) {
        self.fill();
        std::mem::swap(&mut self.batch, empty);
    }

    #[inline(never)]
    fn fill(&mut self) {
        let ([stream, run, sequence, capture, time, instrument, _, state], rest): (&mut [_; BEFORE_LEVELS], _) =
            self.batch.cells.split_first_chunk_mut().expect("the columns before the levels");
        let heads = &self.heads;
        for alike in heads.chunk_by(|a, b| a.moment.run == b.moment.run && std::ptr::eq(a.state, b.state)) {
            stream.push_label(self.stream.as_bytes(), alike.len());
            run.push_label(&alike[0].moment.run.to_le_bytes(), alike.len());
            state.push_label(alike[0].state.as_bytes(), alike.len());
        }
        sequence.extend(heads.iter().map(|head| head.moment.sequence as i64));
        capture.extend(heads.iter().map(|head| head.moment.capture_ns));
        time.extend(heads.iter().map(|head| head.moment.time_ns));
        instrument.extend_where(heads.iter().map(|head| (head.instrument.unwrap_or(0), head.instrument.is_some())));

        let is_as_sent = heads.iter().all(|head| head.conversion.is_none());
        for (nth, [price, size, orders]) in rest.as_chunks_mut().0.iter_mut().enumerate() {
            let levels =
                self.shown.chunks_exact(self.row_levels).map(|row| &row[nth % 2 * self.row_levels / 2 + nth / 2]);
            if is_as_sent {
                price.extend_where(levels.clone().map(|level| (level.price, level.size > 0)));
            } else {
                for (level, head) in levels.clone().zip(heads) {
                    let quoted = head.conversion.as_ref().map_or(Some(level.price.into()), |it| it.apply(level.price));
                    price.push_option(quoted.filter(|_| level.size > 0));
                }
            }
            size.extend_where(levels.clone().map(|level| (level.size, level.size > 0)));
            orders.extend_where(
                levels.map(|level| (level.orders.unwrap_or(0).into(), (level.size > 0) & level.orders.is_some())),
            );
        }

        self.heads.clear();
        self.shown.clear();
    }
}
