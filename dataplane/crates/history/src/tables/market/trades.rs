//! The table `trades`. Its trades wait in a temporary file until no break can follow, so they take no memory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::sync::Arc;

use sluice_base::sys::file::create_nameless;
use sluice_store::StoreError;
use zerocopy::{Immutable, IntoBytes, TryFromBytes};

use super::amendments::{Amendment, Amendments, Key, Terms};
use super::calendar::Calendar;
use super::levels::Side;
use super::prices::{Conversion, PRICE, RAW_PRICE};
use super::rows::{Moment, Name};
use crate::tables::cells::{Cells, Rows};
use crate::tables::columns::{Column, Role, TRADES, Table, Type};
use crate::tables::definition_files::AS_SENT;

/// The columns of the table, and of the SQL view.
pub(crate) const COLUMNS: [(&str, Type, Role); 13] = [
    ("time_ns", Type::Int64, Role::Rising),
    ("trading_date", Type::Date, Role::None),
    ("symbol", Type::Text, Role::None),
    ("price", PRICE, Role::None),
    ("raw_price", RAW_PRICE, Role::None),
    ("size", Type::Int64, Role::None),
    ("aggressor", Type::Text, Role::None),
    ("trade_id", Type::Int64, Role::Rising),
    ("_stream", Type::Text, Role::Label),
    ("_sequence", Type::Int64, Role::Rising),
    ("instrument", Type::Int64, Role::None),
    ("turn", Type::Int64, Role::None),
    ("flags", Type::Int32, Role::None),
];
/// About a thousand trades for each system call.
const FILE_BUFFER_BYTES: usize = 64 << 10;
/// The trades that one step reads from the file at most, also if none is wanted.
const STEP_TRADES: u64 = 1 << 20;

pub(super) fn table() -> Table {
    Table { name: TRADES.into(), columns: COLUMNS.map(|(name, kind, role)| Column::new(name, kind, role)).into() }
}

/// What a message says of a trade.
#[derive(Clone, Copy, Default)]
pub(super) struct Trade {
    pub id: Option<i64>,
    /// As the venue sends it.
    pub price: Option<i64>,
    pub size: i64,
    pub aggressor: Option<Side>,
    pub flags: Option<u8>,
    pub turn: i64,
    pub kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, IntoBytes, TryFromBytes, Immutable)]
#[repr(u8)]
pub(super) enum Kind {
    #[default]
    New,
    /// NYSE's cross, which counts only with shares.
    Auction,
    /// CME's correction and cancellation.
    Correction,
    Cancellation,
}

/// A trade in the file.
#[derive(IntoBytes, TryFromBytes, Immutable)]
#[repr(C)]
struct Stored {
    time_ns: i64,
    sequence: u64,
    id: i64,
    price: i64,
    size: i64,
    turn: i64,
    /// An index of [`Trades::subjects`].
    subject: u32,
    date: i32,
    flags: u8,
    has_flags: bool,
    has_id: bool,
    has_price: bool,
    is_buy: bool,
    is_sell: bool,
    /// Others only decide which of CME's trades a correction means.
    is_selected: bool,
    kind: Kind,
}

/// What the trades of a session share.
#[derive(Clone, Default)]
pub(super) struct Origin {
    pub stream: Arc<str>,
    /// See [`Key::scope`].
    pub scope: u32,
    /// The digits after the point in the prices that its venue sends.
    pub sent_scale: u8,
    pub is_cme: bool,
    /// Its breaks name no instrument.
    pub has_unique_ids: bool,
}

/// An instrument, while it keeps its symbol and its factor.
struct Subject {
    name: Name,
    origin: Origin,
    is_wanted: bool,
    has_trade: bool,
    price: Option<Conversion>,
    raw_price: Conversion,
}

enum Spool {
    Empty,
    Writing(BufWriter<File>),
    Reading(BufReader<File>),
}

pub(super) struct Trades {
    origin: Origin,
    calendar: Calendar,
    subjects: Vec<Subject>,
    /// For each instrument of the session: the index of its subject. The executions of unknown orders have one too.
    of_instruments: Vec<u32>,
    of_unknown: u32,
    amendments: Amendments,
    spool: Spool,
    /// The trades in the file, and those of them that are read.
    stored: u64,
    read: u64,
    /// The trading date of the last selected trade in the file.
    last_date: Option<i32>,
    /// The newest message is a selected one.
    pub is_selected: bool,
    /// The wanted symbols that have had no row.
    pub without_row: BTreeSet<String>,
    /// The selected executions of unknown orders, at a venue where they have no symbol.
    pub of_unknown_orders: u64,
    /// The rows whose price was in a message that the source lacks.
    pub without_price: u64,
}

impl Trades {
    pub fn new(wanted: BTreeSet<String>) -> Trades {
        Trades {
            origin: Origin::default(),
            calendar: Calendar::new(false),
            subjects: Vec::new(),
            of_instruments: Vec::new(),
            of_unknown: 0,
            amendments: Amendments::default(),
            spool: Spool::Empty,
            stored: 0,
            read: 0,
            last_date: None,
            is_selected: false,
            without_row: wanted,
            of_unknown_orders: 0,
            without_price: 0,
        }
    }

    pub fn begin_session(&mut self, origin: Origin, wants_all: bool) {
        self.calendar = Calendar::new(origin.is_cme);
        self.origin = origin;
        self.of_unknown = self.add_subject(&Name { factor: Some(AS_SENT), ..Name::default() }, wants_all);
    }

    pub fn end_session(&mut self) {
        self.of_instruments.clear();
        self.is_selected = false;
    }

    /// Sets the symbol and the factor for an instrument's later trades.
    ///
    /// Earlier trades without a symbol get this symbol too. They keep their factor, because a price scale can change.
    pub fn name(&mut self, index: usize, name: &Name, is_wanted: bool) {
        if let Some(known) = self.of_instruments.get(index).map(|subject| &mut self.subjects[*subject as usize])
            && known.name.symbol.is_none()
        {
            known.name.symbol.clone_from(&name.symbol);
            known.is_wanted = is_wanted;
            if known.name.factor == name.factor {
                return;
            }
        }
        self.of_instruments.resize(self.of_instruments.len().max(index + 1), 0);
        self.of_instruments[index] = self.add_subject(name, is_wanted);
    }

    fn add_subject(&mut self, name: &Name, is_wanted: bool) -> u32 {
        let origin = self.origin.clone();
        let price = name.factor.map(|factor| Conversion::new(origin.sent_scale, factor, &PRICE));
        let raw_price = Conversion::new(origin.sent_scale, AS_SENT, &RAW_PRICE);
        self.subjects.push(Subject { name: name.clone(), origin, is_wanted, has_trade: false, price, raw_price });
        self.subjects.len() as u32 - 1
    }

    /// The instruments of the session that have a selected trade, but no symbol.
    pub fn unnamed(&self) -> usize {
        let subjects = self.of_instruments.iter().map(|subject| &self.subjects[*subject as usize]);
        subjects.filter(|subject| subject.has_trade && subject.name.symbol.is_none()).count()
    }

    /// Whether a message of this time can still break a trade in the file.
    #[inline]
    pub fn awaits(&mut self, sent_ns: i64) -> bool {
        self.last_date >= Some(self.calendar.date(sent_ns))
    }

    #[inline]
    pub fn push(&mut self, instrument: Option<usize>, trade: &Trade, now: &Moment) -> Result<(), StoreError> {
        if !self.is_selected && !self.origin.is_cme {
            return Ok(());
        }
        let subject = instrument.map_or(self.of_unknown, |index| self.of_instruments[index]);
        let stored = Stored {
            time_ns: now.time_ns,
            sequence: now.sequence,
            id: trade.id.unwrap_or(0),
            price: trade.price.unwrap_or(0),
            size: trade.size,
            turn: trade.turn,
            subject,
            date: self.calendar.date(now.sent_ns),
            flags: trade.flags.unwrap_or(0),
            has_flags: trade.flags.is_some(),
            has_id: trade.id.is_some(),
            has_price: trade.price.is_some(),
            is_buy: trade.aggressor == Some(Side::Bid),
            is_sell: trade.aggressor == Some(Side::Ask),
            is_selected: self.is_selected,
            kind: trade.kind,
        };

        match (trade.kind, self.subjects[subject as usize].key(&stored)) {
            (Kind::Cancellation, Some(key)) => return self.amendments.add(key, Amendment::Cancel(stored.terms())),
            (Kind::Correction, Some(key)) => self.amendments.add(key, Amendment::Correct(stored.terms()))?,
            (Kind::Cancellation | Kind::Correction, None) => return Ok(()),
            (Kind::New | Kind::Auction, _) => {}
        }
        if self.is_selected {
            self.last_date = self.last_date.max(Some(stored.date));
            self.subjects[subject as usize].has_trade = true;
            self.of_unknown_orders += u64::from(instrument.is_none());
        }
        self.store(&stored).map_err(failed)
    }

    /// The venue breaks a trade. With `size`, it corrects an auction.
    pub fn amend(&mut self, instrument: i64, id: i64, size: Option<u32>, now: &Moment) -> Result<(), StoreError> {
        let date = self.calendar.date(now.sent_ns);
        let key = Key { scope: self.origin.scope, date, instrument, id, is_auction: size.is_some() };
        let corrected = |size: u32| Amendment::Correct(Terms { price: None, size: size.into(), turn: 0 });
        self.amendments.add(key, size.map_or(Amendment::Break(self.stored), corrected))
    }

    #[inline]
    fn store(&mut self, stored: &Stored) -> io::Result<()> {
        if matches!(self.spool, Spool::Empty) {
            let file = create_nameless(&std::env::temp_dir())?;
            self.spool = Spool::Writing(BufWriter::with_capacity(FILE_BUFFER_BYTES, file));
        }
        let Spool::Writing(file) = &mut self.spool else { unreachable!("the earlier trades are read first") };
        self.stored += 1;
        file.write_all(stored.as_bytes())
    }

    /// No break of the trades so far can follow, so they become rows.
    pub fn release(&mut self) -> Result<(), StoreError> {
        let Spool::Writing(file) = std::mem::replace(&mut self.spool, Spool::Empty) else {
            self.forget();
            return Ok(());
        };
        let file = file.into_inner().map_err(|error| failed(error.into_error()))?;
        let mut file = BufReader::with_capacity(FILE_BUFFER_BYTES, file);

        file.rewind().map_err(failed)?;
        for _ in 0..if self.amendments.is_empty() { 0 } else { self.stored } {
            let stored = read(&mut file)?;
            if let Some(key) = self.subjects[stored.subject as usize].key(&stored)
                && stored.kind != Kind::Correction
            {
                self.amendments.count(key, stored.terms());
            }
        }
        file.rewind().map_err(failed)?;
        self.spool = Spool::Reading(file);
        Ok(())
    }

    pub fn has_rows(&self) -> bool {
        matches!(self.spool, Spool::Reading(_))
    }

    /// Adds released trades to `rows`, up to a number of rows.
    pub fn write(&mut self, rows: &mut Rows, rows_max: u64) -> Result<(), StoreError> {
        let Spool::Reading(file) = &mut self.spool else { return Ok(()) };
        let end = self.stored.min(self.read + STEP_TRADES);
        while self.read < end && (rows.len() as u64) < rows_max {
            let stored = read(file)?;
            let place = self.read;
            self.read += 1;
            let subject = &self.subjects[stored.subject as usize];
            if !stored.is_selected || !subject.is_wanted {
                continue;
            }

            let terms =
                self.amendments.apply(subject.key(&stored), place, stored.terms(), stored.kind == Kind::Correction);
            let Some(terms) = terms.filter(|terms| terms.size > 0 || stored.kind != Kind::Auction) else { continue };
            subject.name.symbol.as_ref().inspect(|symbol| _ = self.without_row.remove(*symbol));
            self.without_price += u64::from(terms.price.is_none());
            subject.write(&stored, terms, &mut rows.cells);
        }

        if self.read == self.stored {
            self.forget();
        }
        Ok(())
    }

    fn forget(&mut self) {
        self.spool = Spool::Empty;
        self.stored = 0;
        self.read = 0;
        self.subjects.clear();
        self.amendments = Amendments::default();
        self.last_date = None;
    }
}

impl Stored {
    #[inline(always)]
    fn terms(&self) -> Terms {
        Terms { price: self.has_price.then_some(self.price), size: self.size, turn: self.turn }
    }
}

impl Subject {
    #[inline(always)]
    fn key(&self, stored: &Stored) -> Option<Key> {
        let instrument = if self.origin.has_unique_ids { 0 } else { self.name.key };
        let is_auction = stored.kind == Kind::Auction;
        stored.has_id.then_some(Key {
            scope: self.origin.scope,
            date: stored.date,
            instrument,
            id: stored.id,
            is_auction,
        })
    }

    #[inline(always)]
    fn write(&self, stored: &Stored, terms: Terms, cells: &mut [Cells]) {
        let [time, date, symbol, price, raw_price, size, aggressor, id, stream, sequence, instrument, turn, flags] =
            cells
        else {
            unreachable!("the columns of the trades")
        };
        time.push_number(stored.time_ns.into());
        date.push_number(stored.date.into());
        match &self.name.symbol {
            Some(text) => symbol.push_bytes(text.as_bytes()),
            None => symbol.push_null(),
        }
        price.push_option(terms.price.and_then(|sent| self.price.as_ref()?.apply(sent)));
        raw_price.push_option(terms.price.and_then(|sent| self.raw_price.apply(sent)));
        size.push_number(terms.size.into());
        match (stored.is_buy, stored.is_sell) {
            (true, _) => aggressor.push_bytes(b"buy"),
            (_, true) => aggressor.push_bytes(b"sell"),
            _ => aggressor.push_null(),
        }
        id.push_option(stored.has_id.then_some(stored.id));
        stream.push_label(self.origin.stream.as_bytes(), 1);
        sequence.push_number((stored.sequence as i64).into());
        instrument.push_option(self.name.has_number.then_some(self.name.key));
        turn.push_number(stored.turn.into());
        flags.push_option(stored.has_flags.then_some(stored.flags));
    }
}

#[inline(always)]
fn read(file: &mut BufReader<File>) -> Result<Stored, StoreError> {
    let mut bytes = [0; size_of::<Stored>()];
    file.read_exact(&mut bytes).map_err(failed)?;
    Stored::try_read_from_bytes(&bytes).map_err(|_| failed(io::ErrorKind::InvalidData.into()))
}

#[cold]
fn failed(source: io::Error) -> StoreError {
    StoreError::io("keep the trades in a temporary file in TMPDIR, which is", &std::env::temp_dir(), source)
}
