//! Reads the sessions of a selection one after the other. So only one session's orders are in memory.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use sluice_store::coverage::{ALL_TIMES, Span};
use sluice_store::scan::Damage;
use sluice_store::{Answer, Selection, StoreError, StreamInfo, parse_key, whole_file};

use super::ahead::{Item, ReadAhead};
use super::calendar::Calendar;
use super::definitions::Definitions;
use super::doubts::Doubts;
use super::events::{Consumer, Market};
use super::levels::Books;
use super::replay::Replay;
use super::rows::{self, LEVELS_MAX, Output};
use super::sessions::{self, Run, Session};
use super::trades::{self, Origin, Trades};
use super::venues::{Fit, Plain, VENUES, Venue, book_price, is_cme};
use crate::tables::absent::{AbsentSymbols, Reading, unknown_in};
use crate::tables::cells::Rows;
use crate::tables::columns::{BOOK, TRADES, Table};
use crate::tables::definition_files::DefinitionFiles;
use crate::tables::layout::Layout;
use crate::tables::schemas::loose;
use crate::tables::stream::{Stream, name_and_run};
use crate::tables::streams::{Lookup, Streams};
use crate::tables::symbols::trimmed;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarketTable {
    /// With so many levels of each side.
    Book(usize),
    Trades,
}

impl MarketTable {
    pub fn named(name: &str, levels: Option<usize>) -> Option<MarketTable> {
        match loose(name).as_str() {
            BOOK => Some(MarketTable::Book(levels.unwrap_or(1))),
            TRADES if levels.is_none() => Some(MarketTable::Trades),
            _ => None,
        }
    }
}

/// The session that is being read.
struct Current {
    replay: Replay,
    stream: Stream,
    later_runs: std::vec::IntoIter<Run>,
    run: Option<ReadAhead>,
}

pub(crate) struct MarketAnswer {
    pub table: Table,
    store: PathBuf,
    /// Where the selected time begins. A symbol that the market has not seen is looked up in the store, first near that time.
    selected_from_ns: i64,
    /// Selects one run at a time.
    reader: Arc<Mutex<Answer>>,
    infos: Vec<StreamInfo>,
    streams: Streams,
    losses: Vec<Span>,
    sessions: VecDeque<Session>,
    current: Option<Current>,
    market: Market,
    /// Those of the store are read at the first step, and only for CME.
    definitions: Arc<Definitions>,
    needs_definitions: bool,
    /// The scopes of trade ids so far: by their channel at NYSE, and else by their first run.
    scopes: HashMap<String, u32>,
    /// A session of NYSE that begins before this time can break a trade that is read.
    breaks_until_ns: i64,
    doubts: Doubts,
    /// Damage that is not yet returned, and the texts of all damage. Several streams can meet the same.
    damage: VecDeque<Damage>,
    noted: HashSet<String>,
}

impl MarketAnswer {
    /// `asked` has this `selection`.
    pub(in crate::tables) fn open(
        selection: &Selection,
        asked: &Answer,
        layout: Arc<Layout>,
        files: Arc<DefinitionFiles>,
        symbols: &[String],
        kind: MarketTable,
    ) -> Result<MarketAnswer, StoreError> {
        let wanted = BTreeSet::from_iter(trimmed(symbols)?);
        let has_cme = layout.families.iter().any(is_cme);
        let (table, consumer) = match kind {
            MarketTable::Trades => (trades::table(), Consumer::Trades(Trades::new(wanted.clone()))),
            MarketTable::Book(levels @ 1..=LEVELS_MAX) => {
                let table = rows::table(levels, &book_price(has_cme, asked.streams()));
                let books = Books::new(levels, wanted.clone(), Output::new(&table));
                (table, Consumer::Book(books))
            }
            MarketTable::Book(_) => {
                return Err(StoreError::Unsupported(format!("the table book has 1 to {LEVELS_MAX} levels")));
            }
        };
        if selection.arrival.is_some() || selection.unplaced {
            let what = format!("select the rows of the table {} by time or by sequence number", table.name);
            return Err(StoreError::Unsupported(what));
        }

        let mut reader = Answer::as_stored(asked.path(), asked.notes())?;
        let sessions = sessions::selected(&mut reader, asked, selection.sequence, kind == MarketTable::Trades)?;
        let mut answer = MarketAnswer {
            store: asked.path().into(),
            selected_from_ns: asked.selected_times().unwrap_or(ALL_TIMES).0,
            infos: reader.streams().to_vec(),
            losses: reader.losses().to_vec(),
            reader: Arc::new(Mutex::new(reader)),
            streams: Streams::new(Lookup::of(asked), layout),
            sessions: VecDeque::new(),
            current: None,
            market: Market::new(consumer, wanted),
            definitions: Arc::new(Definitions::new(files)),
            needs_definitions: has_cme,
            scopes: HashMap::new(),
            breaks_until_ns: i64::MIN,
            doubts: Doubts::default(),
            damage: VecDeque::new(),
            noted: HashSet::new(),
            table,
        };
        answer.market.note_symbols(answer.definitions.symbols());
        answer.choose(sessions, asked.losses())?;

        // It can hide a whole session.
        asked
            .known_damage()
            .into_iter()
            .filter(|damage| !damage.is_of_raw_frames() && !damage.is_of_verdict())
            .for_each(|damage| answer.note(damage));
        Ok(answer)
    }

    /// Keeps the sessions of known venues, and refuses a selection with only others. `told` are the selection's own losses.
    fn choose(&mut self, sessions: Vec<Session>, told: &[Span]) -> Result<(), StoreError> {
        let mut idle = Vec::new();
        // A stream in the protocol of one of the venues, whose messages sluice cannot read.
        let mut unread = None;
        for session in sessions {
            let key = session.runs[0].key.clone();
            let Some((venue, _)) = self.venue_of(&session)? else {
                self.doubts.left_out = Some((key.clone(), VENUES.into()));
                if parse_key(&key).is_some_and(|(session, _)| session.protocol.name() == "cme-mdp3") {
                    unread = Some(key);
                }
                continue;
            };
            if let Some(plain) = Plain::of(&key) {
                let fit = plain.fit(&mut self.streams.lookup, session.runs.iter().map(|run| run.key.as_str()))?;
                match fit {
                    Fit::Yes => {}
                    Fit::Idle => idle.push((key, plain.refusal(&fit))),
                    Fit::Foreign => {
                        self.doubts.left_out = Some((key.clone(), plain.refusal(&fit)));
                        unread = Some(key);
                    }
                }
                if !matches!(fit, Fit::Yes) {
                    continue;
                }
            }

            match self.market.consumer {
                Consumer::Trades(_) if self.doubts.later_loss.is_none() => {
                    self.doubts.later_loss = session.later_loss(&self.losses, told, Calendar::new(venue.is_cme()));
                }
                Consumer::Book(_) if !venue.heals_soon() && self.doubts.earlier_loss.is_none() => {
                    self.doubts.earlier_loss = session.earlier_loss(&self.losses, told);
                }
                _ => {}
            }
            self.sessions.push_back(session);
        }

        // A sum over the trades of the other streams would look complete.
        if let (Some(key), Consumer::Trades(_)) = (unread, &self.market.consumer) {
            let next = "give --schema if it is CME's, or select another stream with --stream";
            self.note(whole_file(
                &self.store,
                0,
                format!("sluice cannot read the trades of {}: {next}", key.escape_debug()),
            ));
        }

        // NYSE can begin its numbers several times before the first order.
        let channels: HashSet<&str> = self.sessions.iter().map(|it| name_and_run(&it.runs[0].key).0).collect();
        let idle = idle.into_iter().find(|(key, _)| !channels.contains(name_and_run(key).0));
        self.doubts.left_out = self.doubts.left_out.take().or(idle);
        match &self.doubts.left_out {
            Some((key, why)) if self.sessions.is_empty() => {
                Err(StoreError::Unsupported(format!("{} has no {}: {why}", key.escape_debug(), self.table.name)))
            }
            _ => Ok(()),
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
        let has_rows = match &self.market.consumer {
            Consumer::Book(books) => books.output.has_waiting(),
            Consumer::Trades(trades) => trades.has_rows(),
        };
        self.current.is_none() && self.sessions.is_empty() && self.damage.is_empty() && !has_rows
    }

    /// Fills the empty `rows`. Returns the number of records that it has read.
    pub fn read(&mut self, rows: &mut Rows, rows_max: u64, records_max: u64) -> Result<u64, StoreError> {
        self.doubts.earlier_loss = None;
        if let Consumer::Book(books) = &mut self.market.consumer {
            books.output.begin_batch(rows_max);
        }
        let records = self.read_records(records_max);
        match &mut self.market.consumer {
            Consumer::Book(books) => books.output.swap(rows),
            Consumer::Trades(trades) => trades.write(rows, rows_max)?,
        }
        records
    }

    #[inline(always)]
    fn has_room(&self) -> bool {
        match &self.market.consumer {
            Consumer::Book(books) => books.output.has_room(),
            Consumer::Trades(trades) => !trades.has_rows(),
        }
    }

    fn read_records(&mut self, records_max: u64) -> Result<u64, StoreError> {
        let mut records = 0;
        while records < records_max && self.has_room() && self.damage.is_empty() {
            let Some(Current { replay, stream, run: Some(run), .. }) = &mut self.current else {
                if self.current.is_none() && self.sessions.is_empty() {
                    break;
                }
                self.begin_run()?;
                continue;
            };
            replay.prefetch(run, &self.market);
            match run.step()? {
                Item::Message(head, body) => {
                    records += 1;
                    if replay.can_be_next_day(head, stream, &self.market) {
                        replay.end_day(head, &mut self.market);
                        self.doubts.end_session(replay, &self.market, &self.definitions);
                        self.market.end_session();
                        replay.venue.forget();
                    }
                    let (layout, tally) = (&self.streams.layout, &mut self.doubts.tally);
                    if !replay.apply(head, body, stream, layout, &mut self.market, tally)? {
                        self.end_session()?;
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
        let Some(run) = current.later_runs.next() else {
            current.replay.end(&mut self.market);
            return self.end_session();
        };
        let check = current.replay.venue.check(&current.stream, &self.streams.layout);
        current.run = Some(ReadAhead::start(&self.store, self.reader.clone(), &run.key, check)?);
        current.stream.run = name_and_run(&run.key).1;
        Ok(())
    }

    fn begin_session(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.needs_definitions) {
            self.read_definitions()?;
        }
        let session = self.sessions.pop_front().expect("a session is left");
        let (venue, stream) = self.venue_of(&session)?.expect("a listed session has a venue");

        let sent_scale = venue.sent_scale();
        match &mut self.market.consumer {
            Consumer::Book(books) => books.output.begin_session(&stream.name, sent_scale),
            Consumer::Trades(trades) => {
                let mut scope = &session.runs[0].key;
                if matches!(venue, Venue::Pillar(_)) {
                    scope = &stream.name;
                    self.breaks_until_ns = self.breaks_until_ns.max(Calendar::new(false).times(session.times.1).end);
                }
                let next_scope = self.scopes.len() as u32;
                let scope = *self.scopes.entry(scope.clone()).or_insert(next_scope);
                let (is_cme, has_unique_ids) = (venue.is_cme(), matches!(venue, Venue::Pitch(_)));
                let origin = Origin { stream: stream.name.as_str().into(), scope, sent_scale, is_cme, has_unique_ids };
                trades.begin_session(origin, self.market.wanted.is_empty());
            }
        }

        let replay = Replay::new(venue, &stream.name, &session, &self.losses);
        self.current = Some(Current { replay, stream, later_runs: session.runs.into_iter(), run: None });
        Ok(())
    }

    fn read_definitions(&mut self) -> Result<(), StoreError> {
        let last_ns = self.sessions.iter().map(|session| session.times.1).fold(i64::MIN, i64::max);
        let times = (self.sessions[0].times.0, last_ns);
        let mut definitions = Definitions::new(self.definitions.files.clone());
        if let Some(damage) = definitions.read(self.streams.lookup.again(), &self.infos, &self.streams.layout, times)? {
            self.note(damage);
        }
        self.market.note_symbols(definitions.symbols());
        self.definitions = Arc::new(definitions);
        Ok(())
    }

    fn end_session(&mut self) -> Result<(), StoreError> {
        let Current { replay, .. } = self.current.take().expect("a session is being read");
        self.doubts.end_session(&replay, &self.market, &self.definitions);
        self.market.end_session();

        let can_break = self.sessions.front().is_some_and(|next| next.times.0 < self.breaks_until_ns);
        match &mut self.market.consumer {
            Consumer::Trades(trades) if !can_break => trades.release(),
            _ => Ok(()),
        }
    }

    fn note(&mut self, damage: Damage) {
        if self.noted.insert(damage.to_string()) {
            self.damage.push_back(damage);
        }
    }

    /// The capture time up to which the rows depend on the messages. Any later message can break a trade.
    pub fn reached_ns(&self) -> i64 {
        let is_book = matches!(self.market.consumer, Consumer::Book(_));
        if is_book && !self.is_at_end() { self.market.now.capture_ns } else { i64::MAX }
    }

    pub fn take_damage(&mut self) -> Option<Damage> {
        self.damage.pop_front()
    }

    /// Why the rows so far can be incomplete. Each reason is returned once.
    pub fn doubt(&mut self) -> Option<Damage> {
        self.doubts.take().map(|what| whole_file(&self.store, 0, what))
    }

    pub fn warnings(&self, of_older: bool) -> Vec<String> {
        self.doubts.warnings(&self.market, &self.streams.layout, of_older)
    }

    fn without_row(&self) -> &BTreeSet<String> {
        match &self.market.consumer {
            Consumer::Book(books) => &books.without_row,
            Consumer::Trades(trades) => &trades.without_row,
        }
    }

    pub fn has_each_symbol(&self) -> bool {
        self.without_row().is_empty()
    }

    /// Whether it has one wanted symbol, and the store knows it.
    pub fn has_one_known_symbol(&self) -> Result<bool, StoreError> {
        Ok(self.market.wanted.len() == 1 && self.unknown_symbols()?.is_empty())
    }

    pub fn absent_symbols(&self, reading: Reading) -> Result<AbsentSymbols, StoreError> {
        AbsentSymbols::new(self.without_row().clone(), reading, || self.unknown_symbols())
    }

    fn unknown_symbols(&self) -> Result<Vec<String>, StoreError> {
        let unseen = Vec::from_iter(self.without_row().intersection(&self.market.unseen).cloned());
        unknown_in(
            self.streams.lookup.again(),
            &self.infos,
            &self.streams.layout,
            self.selected_from_ns,
            unseen,
            Plain::symbols_of,
        )
    }
}
