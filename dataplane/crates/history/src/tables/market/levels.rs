//! The order books of one session. A change of the shown levels or of the state writes a row.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::Arc;

use sluice_base::sync::prefetch::prefetch_after;
use sluice_store::StoreError;

use super::rows::{Level, Moment, Name, Output, Row, State};

/// Most orders, or levels of DEEP, that are open at one time. The table of orders is full at a power of two.
pub(super) const OPEN_MAX: usize = 1 << 25;
/// Most levels of one side. A new level moves all better ones, so this limits the time of a message.
const SIDE_LEVELS_MAX: usize = 100_000;
/// The best levels, which are searched one by one. In Nasdaq's real day of ARL, nine of ten changes are among the best 18.
const NEAR_LEVELS: usize = 20;
/// The bytes of a cache line.
pub(super) const LINE_BYTES: usize = 64;

/// An index of a book's sides.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    Bid,
    Ask,
}

impl Side {
    /// By the letter that ITCH, PITCH and Pillar use.
    #[inline(always)]
    pub fn of(letter: u8) -> Option<Side> {
        matches!(letter, b'B' | b'S').then_some(if letter == b'B' { Side::Bid } else { Side::Ask })
    }

    pub fn opposite(self) -> Side {
        if self == Side::Bid { Side::Ask } else { Side::Bid }
    }
}

/// Refuses one more of something that has reached its limit.
#[inline]
pub(super) fn check_room(count: usize, limit: usize, what: &str) -> Result<(), StoreError> {
    if count < limit {
        return Ok(());
    }
    let next = "select fewer symbols, or a shorter time";
    Err(StoreError::Unsupported(format!("the tables book and trades hold at most {limit} {what}: {next}")))
}

/// A symbol as the other tables show it: without padding, and as Latin-1 unless it is UTF-8.
pub(super) fn symbol_text(bytes: &[u8]) -> String {
    let bytes = crate::tables::message::unpadded(bytes);
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), String::from)
}

#[derive(Default)]
pub(super) struct Book {
    /// The best level is the last, so most changes move few levels.
    pub sides: [Vec<Level>; 2],
    /// Its instrument, and with `has_row` its last row.
    pub row: Row,
    has_row: bool,
    is_wanted: bool,
}

impl Book {
    #[inline]
    pub fn clear(&mut self) {
        self.sides.iter_mut().for_each(Vec::clear);
    }

    #[inline(always)]
    pub fn prefetch_levels(&self, side: Side) {
        let levels = &self.sides[side as usize];
        let near = &levels[levels.len().saturating_sub(NEAR_LEVELS)..];
        for line in 0..(NEAR_LEVELS * size_of::<Level>()).div_ceil(LINE_BYTES) {
            prefetch_after(near, line * LINE_BYTES);
        }
    }

    /// Refuses a book that has grown beyond its limit.
    #[inline(always)]
    pub fn check_levels(&self) -> Result<(), StoreError> {
        if self.sides.iter().all(|levels| levels.len() <= SIDE_LEVELS_MAX) {
            return Ok(());
        }
        let symbol = self.row.symbol.as_deref().unwrap_or_default().escape_debug();
        let what = format!("the table book holds at most {SIDE_LEVELS_MAX} levels of a side, and {symbol} has more");
        Err(StoreError::Unsupported(format!("{what}: ask only for other symbols")))
    }

    /// Changes the level of a price, and removes it at size 0. Returns the number of better levels.
    #[inline(always)]
    pub fn change(&mut self, side: Side, price: i64, change: impl FnOnce(&mut Level)) -> usize {
        let levels = &mut self.sides[side as usize];
        // Inverted bits have the reverse order. So both sides share one comparison, without a branch.
        let invert = -i64::from(side == Side::Ask);
        let is_not_better = |level: &Level| level.price ^ invert <= price ^ invert;
        let (far, near) = levels.split_at(levels.len().saturating_sub(NEAR_LEVELS));
        let end = match near.iter().rposition(is_not_better) {
            Some(index) => far.len() + index + 1,
            None => far.partition_point(is_not_better),
        };
        let depth = levels.len() - end;
        match levels[..end].last_mut().filter(|level| level.price == price) {
            Some(level) => {
                change(level);
                if level.size == 0 {
                    levels.remove(end - 1);
                }
            }
            None => {
                let mut level = Level { price, ..Level::default() };
                change(&mut level);
                if level.size > 0 {
                    levels.insert(end, level);
                }
            }
        }
        depth
    }
}

pub(super) struct Books {
    pub all: Vec<Book>,
    /// The index of each order book that has had a `complete` or `partial` row since the last loss.
    trusted: Vec<usize>,
    pub shown_levels: usize,
    /// The wanted symbols that have had no row in any session.
    pub without_row: BTreeSet<String>,
    /// The levels that [`Books::set_level`] has made.
    set_levels: usize,
    /// The reading has reached the selection.
    is_selected: bool,
    pub output: Output,
}

impl Books {
    pub fn new(shown_levels: usize, wanted: BTreeSet<String>, output: Output) -> Books {
        Books {
            all: Vec::new(),
            trusted: Vec::new(),
            shown_levels,
            without_row: wanted,
            set_levels: 0,
            is_selected: false,
            output,
        }
    }

    /// Sets the symbol and the factor of an instrument, and adds a book for a new one. Its last row is forgotten.
    pub fn name(&mut self, index: usize, name: &Name, is_wanted: bool) {
        self.all.resize_with(self.all.len().max(index + 1), Book::default);
        let book = &mut self.all[index];
        let (instrument, conversion) = (name.has_number.then_some(name.key), self.output.conversion(name.factor));
        book.row = Row { instrument, symbol: name.symbol.clone(), conversion, ..Row::default() };
        book.has_row = false;
        book.is_wanted = is_wanted;
    }

    #[inline]
    pub fn set_level(&mut self, index: usize, side: Side, price: i64, size: u32) -> Result<(), StoreError> {
        self.all[index].change(side, price, |level| {
            self.set_levels = self.set_levels + usize::from(size > 0) - usize::from(level.size > 0);
            level.size = size.into();
        });
        check_room(self.set_levels, OPEN_MAX, "price levels")?;
        self.all[index].check_levels()
    }

    /// Ends an event of one book. Its first row waits for a level.
    pub fn publish(&mut self, index: usize, state: State, now: &Moment) {
        let Book { sides, row, has_row, is_wanted: true } = &mut self.all[index] else { return };
        let mut is_changed = *has_row && discriminant(&state) != discriminant(&row.state);
        for (levels, shown) in sides.iter().zip(&mut row.sides) {
            let mut best = &levels[levels.len().saturating_sub(self.shown_levels)..];
            while let [Level { size: 0, .. }, better @ ..] = best {
                best = better;
            }
            if !best.iter().rev().eq(shown.iter()) {
                shown.clear();
                shown.extend(best.iter().rev());
                is_changed = true;
            }
        }
        if !is_changed {
            return;
        }
        let was_trusted = *has_row && !matches!(row.state, State::Stale(_));
        if !was_trusted && !matches!(state, State::Stale(_)) {
            self.trusted.push(index);
        }
        if !*has_row
            && self.is_selected
            && let Some(symbol) = &row.symbol
        {
            self.without_row.remove(symbol);
        }
        *has_row = true;
        row.state = state;
        row.moment = *now;
        if self.is_selected {
            self.output.push(row);
        }
    }

    /// Repeats each trusted row as a stale one. Otherwise an `asof` join would find the trusted row.
    ///
    /// The stale row follows the trusted one by 1 ns, or `known_until_ns` if that is later.
    pub fn lose(&mut self, known_until_ns: Option<i64>, cause: &Arc<str>, now: &Moment) {
        for index in self.trusted.drain(..) {
            let Book { row, has_row, .. } = &mut self.all[index];
            if *has_row && !matches!(row.state, State::Stale(_)) {
                row.state = State::Stale(cause.clone());
                let known_ns = known_until_ns.map_or(row.moment.time_ns, |ns| ns.max(row.moment.time_ns));
                row.moment = Moment { time_ns: known_ns.saturating_add(1), ..*now };
                if self.is_selected {
                    self.output.push(row);
                }
            }
        }
    }

    /// The first call of a session writes the standing rows.
    #[inline(always)]
    pub fn begin_selection(&mut self) {
        if !self.is_selected {
            self.is_selected = true;
            self.write_standing_rows();
        }
    }

    #[cold]
    fn write_standing_rows(&mut self) {
        let mut standing: Vec<&Row> = self.all.iter().filter(|book| book.has_row).map(|book| &book.row).collect();
        standing.sort_by_key(|row| (row.moment.sequence, row.moment.time_ns));
        for row in standing {
            if let Some(symbol) = &row.symbol {
                self.without_row.remove(symbol);
            }
            self.output.push(row);
        }
    }

    pub fn end_session(&mut self) {
        self.begin_selection();
        self.all.clear();
        self.trusted.clear();
        self.set_levels = 0;
        self.is_selected = false;
    }
}
