//! Finds the messages of some symbols. If a message has only a number, the definitions in the store give its symbol.
//!
//! A definition is a message with both. The last one before a message counts, or else the first one after it.
//! The times are those of the views: send times, or else capture times.
//!
//! If the answer has a stream's messages in their order, it brings these definitions itself. Otherwise a second reader searches them.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;

use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_store::scan::Damage;
use sluice_store::{Answer, Selection, StoreError, StreamInfo, whole_file};

use super::absent::{place_of, unknown_in};
use super::layout::Layout;
use super::message::{Instrument, Message, Unread};
use super::repeats::Repeats;
use super::schema::Template;
use super::stream::{Stream, name_and_run, send_time};
use super::streams::{Lookup, Streams, is_unnumbered};

/// Most numbers in memory, with about 100 bytes each. OPRA has 2 million instruments.
const NUMBERS_MAX: usize = 4_000_000;
/// The first step of the search for earlier definitions. Each further step is twice as long.
const STEP_NS: i64 = 60 * NANOS_PER_SECOND;
const SYMBOLS_MAX: usize = 1_000;

/// The symbols of a query without the blanks of a typed or pasted list, such as "AWP, AWR". A spreadsheet's file begins with a byte
/// order mark, and a web page has no-break spaces.
pub(super) fn trimmed(symbols: &[String]) -> Result<Vec<String>, StoreError> {
    if symbols.len() > SYMBOLS_MAX {
        return Err(StoreError::Unsupported(format!("give at most {SYMBOLS_MAX} symbols")));
    }

    let is_blank = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let symbols = Vec::from_iter(symbols.iter().map(|symbol| symbol.trim_matches(is_blank).replace('\u{a0}', " ")));
    if symbols.iter().any(String::is_empty) {
        return Err(StoreError::Unsupported("a symbol is empty: remove it from the list".into()));
    }
    Ok(symbols)
}

/// Whether a message has one of the symbols. The strongest answer of its entries counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    No,
    /// The store has no definition of its number, and none of a wanted symbol.
    Unknown,
    Yes,
}

/// The symbol that an instrument has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Meaning {
    /// With its index among the wanted ones, which is below [`SYMBOLS_MAX`].
    Wanted(u16),
    Other,
    Undefined,
}

impl Meaning {
    #[inline(always)]
    fn of(place: Option<usize>) -> Meaning {
        place.map_or(Meaning::Other, |place| Meaning::Wanted(place as u16))
    }
}

/// The definitions of one stream, or those that hold in all streams.
struct Definitions {
    /// When each number became a wanted symbol, or another one. In the order of time.
    changes: HashMap<i128, Vec<(i64, Meaning)>>,
    /// For each wanted symbol: the time of its first known definition.
    found: Vec<Option<i64>>,
    /// The wanted symbols without one.
    missing: usize,
    /// The search has gone back to this capture time. Its next step is so long.
    read_from: i64,
    step_ns: i64,
}

impl Definitions {
    fn new(symbols: usize, read_from: i64) -> Definitions {
        let found = vec![None; symbols];
        Definitions { changes: HashMap::new(), found, missing: symbols, read_from, step_ns: STEP_NS }
    }

    fn has_all(&self, before_ns: i64) -> bool {
        self.found.iter().all(|found| found.is_some_and(|ns| ns <= before_ns))
    }

    /// Whether the number has only later definitions, and the first of them is a wanted one.
    fn is_wanted_later(&self, number: i128, ns: i64) -> bool {
        self.changes.get(&number).is_some_and(|changes| changes[0].1 != Meaning::Other && changes[0].0 > ns)
    }

    fn meaning(&self, number: i128, at_ns: i64) -> Meaning {
        match self.changes.get(&number) {
            Some(changes) => changes[changes.partition_point(|(ns, _)| *ns <= at_ns).max(1) - 1].1,
            None if self.missing > 0 => Meaning::Undefined,
            None => Meaning::Other,
        }
    }
}

pub(super) struct Symbols {
    /// In order.
    wanted: Vec<String>,
    /// For each wanted symbol: whether a selected message is of it.
    has_row: Vec<bool>,
    /// The capture times of the store, and the selected ones.
    held: (i64, i64),
    selected: (i64, i64),
    keys: Vec<String>,
    /// By the name of their stream. The empty name has those of all streams.
    definitions: HashMap<String, Definitions>,
    /// For each stream that the answer has in order: the last definition of each number so far.
    passed: Vec<Option<foldhash::HashMap<i128, Meaning>>>,
    repeats: Repeats,
    lookup: Lookup,
    streams: Streams,
    /// The first place where a definition may be hidden. A number would then keep its earlier symbol.
    pub hidden: Option<Damage>,
}

impl Symbols {
    pub fn new(answer: &Answer, layout: Arc<Layout>, wanted: &[String]) -> Symbols {
        let (held, time) = (answer.times().unwrap_or_default(), answer.selected_times());
        let mut runs = HashMap::<&str, usize>::new();
        answer.streams().iter().for_each(|stream| *runs.entry(name_and_run(&stream.key).0).or_default() += 1);
        let is_in_order = |stream: &StreamInfo| stream.late_fills == 0 && runs[name_and_run(&stream.key).0] == 1;
        let wanted: Vec<String> = wanted.iter().cloned().collect::<BTreeSet<String>>().into_iter().collect();
        Symbols {
            has_row: vec![false; wanted.len()],
            wanted,
            held,
            selected: time.map_or(held, |(first, last)| (first.max(held.0), last.min(held.1))),
            keys: answer.streams().iter().map(|stream| stream.key.clone()).collect(),
            definitions: HashMap::new(),
            passed: answer.streams().iter().map(|stream| is_in_order(stream).then(Default::default)).collect(),
            repeats: Repeats::default(),
            lookup: Lookup::of(answer),
            streams: Streams::new(Lookup::of(answer), layout),
            hidden: None,
        }
    }

    pub fn wanted(&self) -> &[String] {
        &self.wanted
    }

    /// The wanted symbols of which no message has had the verdict [`Verdict::Yes`].
    pub fn without_row(&self) -> impl Iterator<Item = &String> {
        self.wanted.iter().zip(&self.has_row).filter(|(_, has_row)| !**has_row).map(|(symbol, _)| symbol)
    }

    /// Those of them that no message of the store names.
    pub fn unknown(&self, infos: &[StreamInfo]) -> Result<Vec<String>, StoreError> {
        let is_defined = |place: usize| self.definitions.values().any(|all| all.found[place].is_some());
        let places = (0..self.wanted.len()).filter(|&place| !self.has_row[place] && !is_defined(place));
        let unseen = places.map(|place| self.wanted[place].clone()).collect();
        unknown_in(self.lookup.again(), infos, &self.streams.layout, self.selected.0, unseen, |_| None)
    }

    /// Whether a message of this template can change the symbol of a number. `block` begins behind its header.
    #[inline(always)]
    pub fn may_change(&self, stream: usize, template: &Template, block: &[u8]) -> bool {
        template.defines && self.passed[stream].is_some() && !self.repeats.has(stream, template, block)
    }

    /// The answer has come to a message that [`Symbols::may_change`] them.
    pub fn pass(&mut self, stream: usize, message: &Message<'_>) {
        let Some(passed) = &mut self.passed[stream] else { return };
        message.instruments(|instrument| {
            if let (Some(symbol), Some((number, true))) = (instrument.symbol, instrument.number) {
                passed.insert(number, Meaning::of(place_of(&self.wanted, symbol)));
            }
        });
        self.repeats.note(stream, message.template, message.bytes);
        if passed.len() > NUMBERS_MAX {
            self.passed[stream] = None;
        }
    }

    /// From now on, only the search gives definitions. It also reports those that the answer may have lacked.
    pub fn ignore_answer(&mut self) {
        self.passed.fill(None);
    }

    /// `place` is that of the stream in the answer.
    #[inline(always)]
    pub fn verdict(
        &mut self,
        (place, stream): (usize, &Stream),
        instrument: &Instrument<'_>,
        ns: i64,
    ) -> Result<Verdict, StoreError> {
        let meaning = match (instrument.symbol, instrument.number) {
            (Some(symbol), _) => Meaning::of(place_of(&self.wanted, symbol)),
            (None, Some((number, true))) => match self.passed[place].as_ref().and_then(|all| all.get(&number)) {
                Some(meaning) => *meaning,
                None => self.of_number(&stream.name, number, ns)?,
            },
            (None, Some((number, false))) => self.of_number("", number, ns)?,
            _ => Meaning::Other,
        };
        Ok(match meaning {
            Meaning::Wanted(place) => {
                self.has_row[usize::from(place)] = true;
                Verdict::Yes
            }
            Meaning::Other => Verdict::No,
            Meaning::Undefined => Verdict::Unknown,
        })
    }

    fn of_number(&mut self, scope: &str, number: i128, ns: i64) -> Result<Meaning, StoreError> {
        let is_open = |all: &Definitions| all.read_from > self.held.0 && all.is_wanted_later(number, ns);
        if let Some(all) = self.definitions.get(scope).filter(|all| !is_open(all)) {
            return Ok(all.meaning(number, ns));
        }
        let mut all = self.definitions.remove(scope).map_or_else(|| self.search_around(scope), Ok)?;
        // The number can have had another symbol before.
        while all.read_from > self.held.0 && all.is_wanted_later(number, ns) {
            self.step_back(scope, &mut all)?;
        }
        Ok(self.definitions.entry(scope.into()).or_insert(all).meaning(number, ns))
    }

    /// Reads the selected time; then earlier times, back to a definition of each symbol; then later ones if there is none.
    fn search_around(&mut self, scope: &str) -> Result<Definitions, StoreError> {
        let (begin, end) = self.selected;
        let mut all = Definitions::new(self.wanted.len(), begin);
        self.read_between(scope, (begin, end), false, &mut all)?;
        while all.read_from > self.held.0 && !all.has_all(begin) {
            self.step_back(scope, &mut all)?;
        }
        if all.missing > 0 && end < self.held.1 {
            self.read_between(scope, (end + 1, i64::MAX), true, &mut all)?;
        }
        Ok(all)
    }

    fn step_back(&mut self, scope: &str, all: &mut Definitions) -> Result<(), StoreError> {
        let last = all.read_from - 1;
        (all.read_from, all.step_ns) = (all.read_from.saturating_sub(all.step_ns), all.step_ns.saturating_mul(2));
        self.read_between(scope, (all.read_from, last), false, all)
    }

    /// Reads the runs of one stream. Or all streams, and the packets without a number.
    fn read_between(
        &mut self,
        scope: &str,
        time: (i64, i64),
        ends_early: bool,
        all: &mut Definitions,
    ) -> Result<(), StoreError> {
        let has_some = |key: &&String| if scope.is_empty() { is_unnumbered(key) } else { name_and_run(key).0 == scope };
        let keys = self.keys.iter().filter(has_some).cloned().map(Some);
        for stream in scope.is_empty().then_some(None).into_iter().chain(keys).collect::<Vec<_>>() {
            let mut selection = Selection::between(time.0, time.1);
            selection.stream = stream;
            self.read(&selection, !scope.is_empty(), ends_early, all)?;
        }
        Ok(())
    }

    /// Adds the selected definitions of one kind. With `ends_early` it stops when each symbol has one.
    fn read(
        &mut self,
        selection: &Selection,
        by_stream: bool,
        ends_early: bool,
        all: &mut Definitions,
    ) -> Result<(), StoreError> {
        let (mut changes, wanted) = (HashMap::<i128, Vec<(i64, Meaning)>>::new(), &self.wanted);
        let (mut bad, mut repeats) = (0, Repeats::default());
        self.streams.clear();
        let damage = self.lookup.scan(selection, |streams, found| {
            let (stream, layout) = self.streams.get(found.stream, streams)?;
            let (place, by_type) = (found.stream, stream.by_type(layout, found.body));
            if by_type.is_some_and(|(template, block)| !template.defines || repeats.has(place, template, block)) {
                return Ok(ControlFlow::Continue(()));
            }

            let ns = send_time(&found.header).unwrap_or(found.header.capture_ns);
            stream.parts(layout, found.header.kind, found.body, |part| {
                if let Err(Unread::Bad(Some(table))) = part.message {
                    bad += u64::from(layout.tables[table].has_definitions());
                }
                let Some(message) = part.message.ok().filter(|message| message.template.defines) else { return };
                repeats.note(place, message.template, message.bytes);
                message.instruments(|instrument| {
                    let (Some(symbol), Some((number, own))) = (instrument.symbol, instrument.number) else { return };
                    if own != by_stream {
                        return;
                    }
                    let place = place_of(wanted, symbol);
                    if let Some(found) = place.map(|place| &mut all.found[place]) {
                        all.missing -= usize::from(found.is_none());
                        *found = Some(found.unwrap_or(ns).min(ns));
                    }
                    let known = changes.entry(number).or_default();
                    if known.last().is_none_or(|(_, meaning)| *meaning != Meaning::of(place)) {
                        known.push((ns, Meaning::of(place)));
                    }
                });
            });
            if changes.len().max(all.changes.len()) > NUMBERS_MAX {
                let what = format!("the store defines more than {NUMBERS_MAX} instruments: select a shorter time");
                return Err(StoreError::Unsupported(what));
            }
            Ok(if ends_early && all.missing == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        // A search that ends early wants the first definitions. If one is hidden, its number stays unknown.
        if !ends_early && self.hidden.is_none() {
            let undecoded = (bad > 0).then(|| {
                let what = format!("{} could not be decoded", counted(bad, "definition"));
                whole_file(&self.lookup.path, 0, what)
            });
            self.hidden = damage.or(undecoded).map(|damage| {
                let what = format!(
                    "the symbols of instrument ids may be wrong, because definitions are hidden: {}",
                    damage.what
                );
                Damage { offset: damage.offset, ..whole_file(&damage.file, damage.bytes, what) }
            });
        }
        for (number, more) in changes {
            let known = all.changes.entry(number).or_default();
            known.extend(more);
            known.sort_by_key(|(ns, _)| *ns);
        }
        Ok(())
    }
}
