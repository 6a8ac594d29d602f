//! Reads the sessions of a selection one after the other. So only one session's orders are in memory.

use std::collections::{HashSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::ahead::{Check, Item, ReadAhead};
use super::definitions::Definitions;
use super::levels::Books;
use super::replay::Replay;
use super::rows::{self, LEVELS_MAX, Output};
use super::sessions::{self, Run, Session};
use super::venue::{VENUES, Venue, is_cme};
use crate::store::coverage::{ALL_TIMES, Span};
use crate::store::scan::Damage;
use crate::store::{Answer, Selection, StoreError, StreamInfo, whole_file};
use crate::tables::absent::{AbsentSymbols, Reading, unknown_in};
use crate::tables::cells::Rows;
use crate::tables::columns::Table;
use crate::tables::layout::Layout;
use crate::tables::message::Unread;
use crate::tables::schemas::BuiltIn;
use crate::tables::stream::{Stream, name_and_run};
use crate::tables::streams::{Lookup, Streams};
use crate::tables::symbols::trimmed;
use crate::tables::tally::Tally;
use crate::units::counted;

/// The session that is being read.
struct Current {
    replay: Replay,
    stream: Stream,
    later_runs: std::vec::IntoIter<Run>,
    run: Option<ReadAhead>,
}

impl Current {
    fn check(&self, layout: &Arc<Layout>) -> Option<Check> {
        (!self.replay.venue.is_cme()).then(|| Check { stream: self.stream.clone(), layout: layout.clone() })
    }
}

pub(crate) struct BookAnswer {
    pub table: Table,
    store: PathBuf,
    /// Where the selected time begins. A symbol that the books have not seen is looked up in the store, first near that time.
    selected_from_ns: i64,
    /// Selects one run at a time.
    reader: Arc<Mutex<Answer>>,
    infos: Vec<StreamInfo>,
    streams: Streams,
    losses: Vec<Span>,
    sessions: VecDeque<Session>,
    current: Option<Current>,
    books: Books,
    /// They are read at the first step, and only for CME.
    definitions: Arc<Definitions>,
    needs_definitions: bool,
    /// The instruments without a symbol.
    undefined: u64,
    /// The key of a selected stream that has no book.
    left_out: Option<String>,
    /// Until the reading begins: a loss that the warnings of the selection lack. HTTP and Python's `scan` warn only then.
    earlier_loss: Option<String>,
    tally: Tally,
    /// Damage that is not yet returned, and the texts of all damage. Several streams can meet the same.
    damage: VecDeque<Damage>,
    noted: HashSet<String>,
}

fn refusal(what: String) -> Result<BookAnswer, StoreError> {
    Err(StoreError::Unsupported(what))
}

impl BookAnswer {
    /// `asked` has this `selection`.
    pub fn open(
        selection: &Selection,
        asked: &Answer,
        layout: Arc<Layout>,
        symbols: &[String],
        levels: usize,
    ) -> Result<BookAnswer, StoreError> {
        if !(1..=LEVELS_MAX).contains(&levels) {
            return refusal(format!("the table book has 1 to {LEVELS_MAX} levels"));
        }
        let symbols = trimmed(symbols)?;
        if selection.arrival.is_some() || selection.unplaced {
            return refusal("select the rows of the table book by time or by sequence number".into());
        }

        let mut reader = Answer::as_stored(asked.path(), asked.notes())?;
        let sessions = sessions::selected(&mut reader, asked, selection.sequence)?;
        let has_cme = layout.families.iter().any(is_cme);
        let table = rows::table(levels, has_cme);
        let mut book = BookAnswer {
            store: asked.path().into(),
            selected_from_ns: asked.selected_times().unwrap_or(ALL_TIMES).0,
            infos: reader.streams().to_vec(),
            losses: reader.losses().to_vec(),
            reader: Arc::new(Mutex::new(reader)),
            streams: Streams::new(Lookup::of(asked), layout),
            sessions: VecDeque::new(),
            current: None,
            books: Books::new(levels, &symbols, Output::new(&table, has_cme)),
            definitions: Arc::default(),
            needs_definitions: has_cme,
            undefined: 0,
            left_out: None,
            earlier_loss: None,
            tally: Tally::default(),
            damage: VecDeque::new(),
            noted: HashSet::new(),
            table,
        };

        for session in sessions {
            match book.venue_of(&session)? {
                Some((venue, _)) => {
                    if !venue.is_cme() && book.earlier_loss.is_none() {
                        book.earlier_loss = session.earlier_loss(&book.losses, asked.losses());
                    }
                    book.sessions.push_back(session);
                }
                None => book.left_out = Some(session.runs[0].key.escape_debug().to_string()),
            }
        }
        // It can hide a whole session.
        asked
            .known_damage()
            .into_iter()
            .filter(|damage| !damage.is_of_raw_frames() && !damage.is_of_verdict())
            .for_each(|damage| book.note(damage));
        match &book.left_out {
            Some(key) if book.sessions.is_empty() => {
                let is_iex = BuiltIn::of(key) == Some(BuiltIn::Iex);
                let advice = if is_iex { "; for TOPS, the table \"quote\" has the best bid and ask" } else { "" };
                refusal(format!("{key} has no book: {VENUES}{advice}"))
            }
            _ => Ok(book),
        }
    }

    fn venue_of(&mut self, session: &Session) -> Result<Option<(Venue, Stream)>, StoreError> {
        for run in &session.runs {
            let (stream, layout) = self.streams.get(run.stream, &self.infos)?;
            if let Some(found) = Venue::of(&run.key, stream, layout, &self.definitions) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Whether nothing is left to read or to report.
    pub fn is_at_end(&self) -> bool {
        self.current.is_none() && self.sessions.is_empty() && self.damage.is_empty() && !self.books.output.has_waiting()
    }

    /// Fills the empty `rows`. Returns the number of records that it has read.
    pub fn read(&mut self, rows: &mut Rows, rows_max: u64, records_max: u64) -> Result<u64, StoreError> {
        self.earlier_loss = None;
        self.books.output.begin_batch(rows_max);
        let records = self.read_records(records_max);
        self.books.output.swap(rows);
        records
    }

    fn read_records(&mut self, records_max: u64) -> Result<u64, StoreError> {
        let mut records = 0;
        while records < records_max && self.books.output.has_room() && self.damage.is_empty() {
            let Some(Current { replay, stream, run: Some(run), .. }) = &mut self.current else {
                if self.current.is_none() && self.sessions.is_empty() {
                    break;
                }
                self.begin_run()?;
                continue;
            };
            replay.prefetch(run, &self.books);
            match run.step()? {
                Item::Message(head, body) => {
                    records += 1;
                    if !replay.apply(head, body, stream, &self.streams.layout, &mut self.books, &mut self.tally)? {
                        self.end_session();
                    }
                }
                Item::Damage(damage) => {
                    // A day file has no holes. Its damage is its end.
                    replay.is_after_damage = self.streams.lookup.notes.message_file().is_none();
                    self.note(*damage);
                }
                Item::End => self.begin_run()?,
            }
        }
        Ok(records)
    }

    fn begin_run(&mut self) -> Result<(), StoreError> {
        let Some(current) = &mut self.current else { return self.begin_session() };
        current.run = None;
        let Some(run) = current.later_runs.as_slice().first() else {
            current.replay.end(&mut self.books);
            self.end_session();
            return Ok(());
        };
        let check = current.check(&self.streams.layout);
        current.run = Some(ReadAhead::start(&self.store, self.reader.clone(), &run.key, check)?);
        current.stream.run = name_and_run(&run.key).1;
        current.later_runs.next();
        Ok(())
    }

    fn begin_session(&mut self) -> Result<(), StoreError> {
        if self.needs_definitions {
            let last_ns = self.sessions.iter().map(|session| session.times.1).fold(i64::MIN, i64::max);
            let times = (self.sessions[0].times.0, last_ns);
            let mut definitions = Definitions::default();
            if let Some(damage) =
                definitions.read(self.streams.lookup.again(), &self.infos, &self.streams.layout, times)?
            {
                self.note(damage);
            }
            self.definitions = Arc::new(definitions);
            self.needs_definitions = false;
        }
        let session = self.sessions.pop_front().expect("a session is left");
        let (venue, stream) = self.venue_of(&session)?.expect("a listed session has a book");
        self.books.output.begin_session(&stream.name, venue.is_cme());
        let replay = Replay::new(venue, &stream.name, &session, &self.losses);
        self.current = Some(Current { replay, stream, later_runs: session.runs.into_iter(), run: None });
        Ok(())
    }

    fn end_session(&mut self) {
        self.undefined += self.books.all.iter().filter(|book| book.row.symbol.is_none()).count() as u64;
        self.books.end_session();
        self.current = None;
    }

    fn note(&mut self, damage: Damage) {
        if self.noted.insert(damage.to_string()) {
            self.damage.push_back(damage);
        }
    }

    /// The capture time up to which the rows depend on the messages.
    pub fn reached_ns(&self) -> i64 {
        if self.is_at_end() { i64::MAX } else { self.books.now.capture_ns }
    }

    pub fn take_damage(&mut self) -> Option<Damage> {
        self.damage.pop_front()
    }

    /// Why the rows so far can be incomplete. Each reason is returned once.
    pub fn doubt(&mut self) -> Option<Damage> {
        let what = match std::mem::take(&mut self.tally.unread[Unread::Bad(None).place()]) {
            0 => {
                let undefined = Some(std::mem::take(&mut self.undefined)).filter(|count| *count > 0)?;
                let defined: HashSet<&String> = self.definitions.symbols().collect();
                let symbol = self.books.wanted.iter().find(|symbol| !defined.contains(symbol))?.escape_debug();
                let instruments = counted(undefined, "instrument");
                format!("{instruments} may be {symbol}: the store defines neither the symbol nor their instrument ids")
            }
            bad => format!("{} could not be decoded (see the table \"other\")", counted(bad, "message")),
        };
        Some(whole_file(&self.store, 0, what))
    }

    pub fn has_each_symbol(&self) -> bool {
        self.books.without_row.is_empty()
    }

    /// Whether it has one wanted symbol, and the store knows it.
    pub fn has_one_known_symbol(&self) -> Result<bool, StoreError> {
        Ok(self.books.wanted.len() == 1 && self.unknown_symbols()?.is_empty())
    }

    pub fn absent_symbols(&self, reading: Reading) -> Result<AbsentSymbols, StoreError> {
        AbsentSymbols::new(self.books.without_row.clone(), reading, || self.unknown_symbols())
    }

    fn unknown_symbols(&self) -> Result<Vec<String>, StoreError> {
        let unseen = Vec::from_iter(self.books.without_row.intersection(&self.books.unseen).cloned());
        unknown_in(self.streams.lookup.again(), &self.infos, &self.streams.layout, self.selected_from_ns, unseen)
    }

    pub fn warnings(&self, of_older: bool) -> Vec<String> {
        let mut warnings = self.tally.warnings(&self.streams.layout, of_older);
        warnings.extend(self.left_out.iter().map(|key| format!("streams such as {key} are left out: {VENUES}")));
        warnings.extend(self.earlier_loss.iter().map(|loss| format!("an earlier loss makes a book stale: {loss}")));
        if let Some(cause) = &self.books.output.first_cause {
            let rows = counted(self.books.output.stale_rows, "stale row");
            warnings.push(format!("the book has {rows}, whose levels may be wrong; first cause: {cause}"));
        }
        warnings
    }
}
