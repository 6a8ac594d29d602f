//! The columns of the table `book`, and its rows.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::tables::cells::Rows;
use crate::tables::columns::{BOOK, Column, Role, SHORT_DIGITS, Table, Type};

pub(super) const LEVELS_MAX: usize = 50;
/// The digits after the point in the prices of ITCH and IEX, and in those of CME.
pub(super) const STOCK_SCALE: u8 = 4;
pub(super) const CME_SCALE: u8 = 9;
/// Most values of a batch. Each takes 8 to 20 bytes.
const BATCH_VALUES: usize = 1 << 20;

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

/// The position of a message, or of a loss.
#[derive(Clone, Copy, Default)]
pub(super) struct Moment {
    pub run: u32,
    pub sequence: u64,
    pub capture_ns: i64,
    /// The venue's time, UTC.
    pub time_ns: i64,
}

#[derive(Clone, Default)]
pub(super) struct Row {
    pub moment: Moment,
    pub instrument: Option<i64>,
    pub symbol: Option<String>,
    pub display_factor: Option<i64>,
    pub state: State,
    /// Bids and asks, the best first.
    pub sides: [Vec<Level>; 2],
}

pub(super) fn table(levels: usize, has_cme: bool) -> Table {
    let scale = if has_cme { CME_SCALE } else { STOCK_SCALE };
    let price = Type::Decimal { digits: SHORT_DIGITS - STOCK_SCALE + scale, scale };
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
    columns.extend(has_cme.then(|| Column::new("display_factor", price, Role::None)));
    Table { name: BOOK.into(), columns }
}

/// Collects rows into batches.
pub(super) struct Output {
    pub batch: Rows,
    /// The rows that the batch still takes.
    room: usize,
    /// Rows for the next batches: one loss gives a row for each instrument.
    waiting: VecDeque<Row>,
    has_cme: bool,
    stream: String,
    /// Gives the session's prices the scale of the columns.
    price_factor: i128,
    pub stale_rows: u64,
    pub first_cause: Option<Arc<str>>,
}

impl Output {
    pub fn new(table: &Table, has_cme: bool) -> Output {
        Output {
            batch: Rows::new(table),
            room: 0,
            waiting: VecDeque::new(),
            has_cme,
            stream: String::new(),
            price_factor: 1,
            stale_rows: 0,
            first_cause: None,
        }
    }

    pub fn begin_session(&mut self, stream: &str, is_cme: bool) {
        assert!(self.waiting.is_empty(), "a waiting row belongs to the session before");
        self.stream = stream.into();
        self.price_factor = if self.has_cme && !is_cme { 10i128.pow((CME_SCALE - STOCK_SCALE).into()) } else { 1 };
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
        let ([stream, run, sequence, capture, time, instrument, symbol, state], rest) =
            self.batch.cells.split_first_chunk_mut().expect("the columns before the levels");
        stream.push_label(self.stream.as_bytes());
        run.push_label(&row.moment.run.to_le_bytes());
        sequence.push_number(row.moment.sequence.into());
        capture.push_number(row.moment.capture_ns.into());
        time.push_number(row.moment.time_ns.into());
        instrument.push_option(row.instrument);
        match &row.symbol {
            Some(text) => symbol.push_bytes(text.as_bytes()),
            None => symbol.push_null(),
        }
        state.push_label(row.state.name().as_bytes());
        let (levels, display_factor) = rest.as_chunks_mut();
        for (nth, [price, size, orders]) in levels.iter_mut().enumerate() {
            let level = row.sides[nth % 2].get(nth / 2).filter(|level| level.size > 0);
            match level {
                Some(level) => price.push_number(i128::from(level.price) * self.price_factor),
                None => price.push_null(),
            }
            size.push_option(level.map(|level| level.size));
            orders.push_option(level.and_then(|level| level.orders).map(i64::from));
        }
        if let [cells] = display_factor {
            cells.push_option(row.display_factor);
        }
    }
}
