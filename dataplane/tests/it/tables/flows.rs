//! One random flow of orders at each venue with orders. A simple model gives its trades and its books.
//!
//! The encoders follow TotalView-ITCH 5.0, DEEP+ 1.0, PITCH 2.41.66 and the Integrated Feed 2.5g.

use std::collections::{BTreeMap, BTreeSet};

use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::*;

/// 2024-03-15, 09:30 in New York.
pub(super) const OPEN: i64 = MIDNIGHT + (13 * 3_600 + 1_800) * SECOND;
const NEW_YORK_MIDNIGHT: i64 = MIDNIGHT + 4 * 3_600 * SECOND;
pub(super) const SYMBOLS: [&str; 3] = ["AAA", "BRK.A", "LONGNAME"];
/// The time between two events.
pub(super) const STEP_NS: i64 = 300_000_007;

#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub id: u64,
    pub stock: usize,
    pub is_buy: bool,
    pub cents: u32,
    pub size: u32,
}

/// An event with an order has it as it was before.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Add(Order),
    Replace(Order, Order),
    Reduce(Order, u32),
    Delete(Order),
    /// With the shares and the id of the trade.
    Execute(Order, u32, u32),
    /// A hidden order trades whole. Its id is that of the trade.
    Hidden(Order),
    Break(usize, u32),
    /// The venue removes all open orders.
    Clear,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Venue {
    Itch,
    DeepPlus,
    Pitch,
    Pillar,
}

macro_rules! bytes {
    ($($part:expr),*) => { [$(&$part[..]),*].concat() };
}

fn symbol(stock: usize) -> Vec<u8> {
    format!("{:8}", SYMBOLS[stock]).into()
}

fn letter(order: Order) -> [u8; 1] {
    if order.is_buy { *b"B" } else { *b"S" }
}

fn itch(event: Event, ns: i64) -> Vec<u8> {
    let head =
        |kind: u8, stock: usize| bytes![[kind, 0, stock as u8 + 1, 0, 0], (ns - NEW_YORK_MIDNIGHT).to_be_bytes()[2..]];
    let of = |kind, order: Order| bytes![head(kind, order.stock), order.id.to_be_bytes()];
    let price = |order: Order| (order.cents * 100).to_be_bytes();
    let new = |kind, it: Order| bytes![of(kind, it), letter(it), it.size.to_be_bytes(), symbol(it.stock), price(it)];
    match event {
        Event::Add(order) => new(b'A', order),
        Event::Replace(old, new) => bytes![of(b'U', old), new.id.to_be_bytes(), new.size.to_be_bytes(), price(new)],
        Event::Reduce(order, size) => bytes![of(b'X', order), size.to_be_bytes()],
        Event::Delete(order) => of(b'D', order),
        Event::Execute(order, size, id) => bytes![of(b'E', order), size.to_be_bytes(), u64::from(id).to_be_bytes()],
        Event::Hidden(order) => bytes![new(b'P', order), order.id.to_be_bytes()],
        Event::Break(stock, id) => bytes![head(b'B', stock), u64::from(id).to_be_bytes()],
        Event::Clear => unreachable!("ITCH has no such message"),
    }
}

fn deep_plus(event: Event, ns: i64) -> Vec<Vec<u8>> {
    let head = |kind: &[u8; 2], stock| bytes![kind, ns.to_le_bytes(), symbol(stock)];
    let of = |kind, order: Order| bytes![head(kind, order.stock), order.id.to_le_bytes()];
    let terms = |order: Order, size: u32| bytes![size.to_le_bytes(), (u64::from(order.cents) * 100).to_le_bytes()];
    vec![match event {
        Event::Add(it) => bytes![of(if it.is_buy { b"a8" } else { b"a5" }, it), terms(it, it.size)],
        Event::Replace(_, new) => bytes![of(b"M\0", new), terms(new, new.size)],
        Event::Reduce(it, size) => bytes![of(b"M\x80", it), terms(it, it.size - size)],
        Event::Delete(it) => of(b"R\0", it),
        Event::Execute(it, size, id) => bytes![of(b"L\0", it), terms(it, size), u64::from(id).to_le_bytes()],
        Event::Hidden(it) => bytes![head(b"T\0", it.stock), terms(it, it.size), it.id.to_le_bytes()],
        Event::Break(stock, id) => bytes![head(b"B\0", stock), [0; 12], u64::from(id).to_le_bytes()],
        Event::Clear => return (0..SYMBOLS.len()).map(|stock| head(b"C\0", stock)).collect(),
    }]
}

pub(super) fn of_pitch(kind: u8, time: i64, rest: &[u8]) -> Vec<u8> {
    bytes![[6 + rest.len() as u8, kind], (time as u32).to_le_bytes(), rest]
}

/// An event takes the short form if its price is even, and the expanded one if its symbol needs it.
fn pitch(event: Event, ns: i64) -> Vec<u8> {
    let long = |order: Order| (u64::from(order.cents) * 100).to_le_bytes();
    let short = |number: u32| (number as u16).to_le_bytes();
    let new = |[short_kind, long_kind, expanded]: [u8; 3], it: Order, end: &[u8]| {
        let (start, name) = (bytes![it.id.to_le_bytes(), letter(it)], symbol(it.stock));
        match (name[7], it.cents % 2) {
            (b' ', 0) => (short_kind, bytes![start, short(it.size), name[..6], short(it.cents), end]),
            (b' ', _) => (long_kind, bytes![start, it.size.to_le_bytes(), name[..6], long(it), end]),
            _ => (expanded, bytes![start, it.size.to_le_bytes(), name, long(it), end]),
        }
    };
    let (kind, rest) = match event {
        Event::Add(it) => new([0x22, 0x21, 0x2f], it, b"\x01     "),
        Event::Replace(_, it) if it.cents % 2 == 0 => {
            (0x28, bytes![it.id.to_le_bytes(), short(it.size), short(it.cents), [0]])
        }
        Event::Replace(_, it) => (0x27, bytes![it.id.to_le_bytes(), it.size.to_le_bytes(), long(it), [0]]),
        Event::Reduce(it, size) if it.cents % 2 == 0 => (0x26, bytes![it.id.to_le_bytes(), short(size)]),
        Event::Reduce(it, size) => (0x25, bytes![it.id.to_le_bytes(), size.to_le_bytes()]),
        Event::Delete(it) => (0x29, it.id.to_le_bytes().into()),
        Event::Execute(it, size, id) if id % 4 == 0 => {
            let sizes = bytes![size.to_le_bytes(), (it.size - size).to_le_bytes()];
            (0x24, bytes![it.id.to_le_bytes(), sizes, u64::from(id).to_le_bytes(), long(it)])
        }
        Event::Execute(it, size, id) => {
            (0x23, bytes![it.id.to_le_bytes(), size.to_le_bytes(), u64::from(id).to_le_bytes()])
        }
        Event::Hidden(it) => new([0x2b, 0x2a, 0x30], it, &it.id.to_le_bytes()),
        Event::Break(_, id) => (0x2c, u64::from(id).to_le_bytes().into()),
        Event::Clear => (0x97, Vec::new()),
    };
    of_pitch(kind, ns % SECOND, &rest)
}

pub(super) fn of_pillar(kind: u16, numbers: &[u32], rest: &[u8]) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
    bytes![((4 + numbers.len() + rest.len()) as u16).to_le_bytes(), kind.to_le_bytes(), numbers, rest]
}

/// Each stock has another price scale, and the symbol index 70,000 and more.
pub(super) const SCALES: [u8; 3] = [6, 4, 3];

pub(super) fn mapping(stock: usize, scale: u8) -> Vec<u8> {
    let rest = bytes![format!("{:\0<12}", SYMBOLS[stock]).as_bytes(), [1, 0, 7, b'N', scale], [0; 19]];
    of_pillar(3, &[70_000 + stock as u32], &rest)
}

pub(super) fn pillar(event: Event, ns: i64) -> Vec<Vec<u8>> {
    let (second, nanos) = ((ns / SECOND) as u32, (ns % SECOND) as u32);
    let own = |kind, stock: usize, rest: Vec<u8>| of_pillar(kind, &[nanos, 70_000 + stock as u32, 0], &rest);
    let terms = |it: Order, size: u32| {
        bytes![(it.cents * 10u32.pow(u32::from(SCALES[it.stock]) - 2)).to_le_bytes(), size.to_le_bytes()]
    };
    let id = |order: Order| order.id.to_le_bytes();
    vec![match event {
        Event::Add(it) => own(100, it.stock, bytes![id(it), terms(it, it.size), letter(it), [0; 6]]),
        Event::Replace(old, it) => own(104, it.stock, bytes![id(old), id(it), terms(it, it.size), [0; 2]]),
        Event::Reduce(it, size) => own(101, it.stock, bytes![id(it), terms(it, it.size - size), [0; 3]]),
        Event::Delete(it) => own(102, it.stock, bytes![id(it), [0]]),
        Event::Execute(it, size, trade) => {
            own(103, it.stock, bytes![id(it), trade.to_le_bytes(), terms(it, size), b"\x01\0@   "])
        }
        Event::Hidden(it) => own(110, it.stock, bytes![id(it)[..4], terms(it, it.size), b"\x01@   "]),
        Event::Break(stock, trade) => own(112, stock, trade.to_le_bytes().into()),
        Event::Clear => {
            let closed = |stock| of_pillar(34, &[second, nanos, 70_000 + stock, 0], &bytes![b"X", [0; 25]]);
            return (0..SYMBOLS.len() as u32).map(closed).collect();
        }
    }]
}

impl Venue {
    pub fn key(self) -> &'static str {
        ["moldudp64/DAY/r0", "iex-tp/0x8005/1/0x42870000/r0", "cboe-pitch/1/r0", "nyse-pillar/r0"][self as usize]
    }

    /// The messages of a day with their times. Event `n` has the time `OPEN + n * STEP_NS`.
    pub fn messages(self, events: &[Event]) -> Vec<(i64, Vec<u8>)> {
        let system_event = |code: u8| match self {
            Venue::Itch => vec![bytes![b"S", [0; 10], [code]]],
            Venue::DeepPlus => vec![bytes![[b'S', code], [0; 8]]],
            Venue::Pitch => vec![of_pitch(if code == b'O' { 0x97 } else { 0x2d }, 0, &[])],
            Venue::Pillar if code == b'O' => (0..SYMBOLS.len()).map(|stock| mapping(stock, SCALES[stock])).collect(),
            Venue::Pillar => pillar(Event::Clear, OPEN + events.len() as i64 * STEP_NS),
        };

        let mut all = Vec::from_iter(system_event(b'O').into_iter().map(|message| (OPEN - SECOND, message)));
        let mut last_second = 0;
        for (ns, &event) in (0..).map(|nth| OPEN + nth * STEP_NS).zip(events) {
            let second = ns / SECOND;
            let (clock, messages) = match self {
                Venue::Itch => (None, vec![itch(event, ns)]),
                Venue::DeepPlus => (None, deep_plus(event, ns)),
                Venue::Pitch => {
                    (Some(of_pitch(0x20, second - NEW_YORK_MIDNIGHT / SECOND, &[])), vec![pitch(event, ns)])
                }
                Venue::Pillar => (Some(of_pillar(2, &[7, 0, second as u32], &[])), pillar(event, ns)),
            };
            let clock = clock.filter(|_| std::mem::replace(&mut last_second, second) != second);
            all.extend(clock.into_iter().chain(messages).map(|message| (ns, message)));
        }
        let end_ns = OPEN + events.len() as i64 * STEP_NS;
        all.extend(system_event(b'C').into_iter().map(|message| (end_ns, message)));
        all
    }

    /// Writes the store `name`, without the messages whose numbers are `lost`.
    pub fn store(self, folder: &Path, name: &str, messages: &[(i64, Vec<u8>)], lost: &BTreeSet<u64>) {
        let numbered = (1..).zip(messages).map(|(sequence, (ns, body))| (sequence, ns + 40_000, body.clone()));
        add_segment(&folder.join(name), self.key(), numbered.filter(|(sequence, ..)| !lost.contains(sequence)));
    }
}

/// A flow, and what follows from it. The texts are the cells of the tables, with prices in cents.
#[derive(Default)]
struct Model {
    events: Vec<Event>,
    /// By id: time, symbol, price, size and aggressor.
    trades: BTreeMap<u32, [String; 5]>,
    /// By symbol and time: the two best levels of each side after each event.
    books: BTreeMap<(String, i64), Vec<String>>,
}

fn levels(orders: &BTreeMap<u64, Order>, stock: usize) -> Vec<String> {
    let side = |is_buy: bool| {
        let mut levels = BTreeMap::<i64, [u32; 3]>::new();
        for order in orders.values().filter(|order| (order.stock, order.is_buy) == (stock, is_buy)) {
            let level = levels.entry(if is_buy { -1 } else { 1 } * i64::from(order.cents)).or_default();
            *level = [order.cents, level[1] + order.size, level[2] + 1];
        }
        Vec::from_iter(levels.into_values().map(|level| level.map(|value| value.to_string())))
    };
    let sides = [side(true), side(false)];
    (0..4).flat_map(|nth| sides[nth % 2].get(nth / 2).cloned().unwrap_or_default()).collect()
}

fn flow(venue: Venue, seed: u64) -> Model {
    let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(seed);
    let (mut model, mut orders) = (Model::default(), BTreeMap::<u64, Order>::new());
    let mut stocks_of_trades = BTreeMap::new();
    for nth in 0..600u32 {
        let ns = OPEN + i64::from(nth) * STEP_NS;
        let (stock, is_buy) = (random.random_range(0..SYMBOLS.len()), random.random());
        let new = Order { id: nth.into(), stock, is_buy, cents: random.random_range(995..1_005), size: nth % 9 + 1 };
        let event = match (random.random_range(0..100), orders.values().copied().choose(&mut random)) {
            (0, _) if venue != Venue::Itch => Event::Clear,
            (1..4, _) if let Some((&id, &stock)) = stocks_of_trades.iter().choose(&mut random) => {
                Event::Break(stock, id)
            }
            (4..10, _) => Event::Hidden(new),
            (10..30, Some(old)) => {
                let id = if matches!(venue, Venue::Itch | Venue::Pillar) { new.id } else { old.id };
                Event::Replace(old, Order { id, cents: new.cents, size: new.size, ..old })
            }
            (30..36, Some(old)) if old.size > 1 => Event::Reduce(old, random.random_range(1..old.size)),
            (36..46, Some(old)) => Event::Delete(old),
            (46..66, Some(old)) => Event::Execute(old, random.random_range(1..=old.size), nth),
            _ => Event::Add(new),
        };

        let mut trade = |order: Order, size: u32, aggressor: &str| {
            let cells = [ns.to_string(), SYMBOLS[order.stock].into(), order.cents.to_string(), size.to_string()];
            model.trades.insert(nth, std::array::from_fn(|at| cells.get(at).cloned().unwrap_or(aggressor.into())));
            stocks_of_trades.insert(nth, order.stock);
        };
        match event {
            Event::Add(order) => _ = orders.insert(order.id, order),
            Event::Replace(old, new) => _ = (orders.remove(&old.id), orders.insert(new.id, new)),
            Event::Reduce(old, size) => _ = orders.insert(old.id, Order { size: old.size - size, ..old }),
            Event::Delete(old) => _ = orders.remove(&old.id),
            Event::Execute(old, size, _) => {
                trade(old, size, if old.is_buy { "sell" } else { "buy" });
                orders.insert(old.id, Order { size: old.size - size, ..old });
            }
            Event::Hidden(order) => trade(order, order.size, ""),
            Event::Break(..) => {}
            Event::Clear => orders.clear(),
        }
        orders.retain(|_, order| order.size > 0);
        model.books.extend((0..SYMBOLS.len()).map(|stock| ((SYMBOLS[stock].into(), ns), levels(&orders, stock))));
        model.events.push(event);
    }
    model
}

/// The rows of a query, with prices in cents.
fn table(folder: &Path, code: i32, arguments: &str) -> Vec<Vec<String>> {
    let cell = |text: &str| match text.parse::<f64>() {
        Ok(price) if text.contains('.') => (price * 100.0).round().to_string(),
        _ => text.into(),
    };
    let (csv, _) = run(folder, code, &format!("store query {arguments}"));
    csv.lines().skip(1).map(|line| line.split(',').map(cell).collect()).collect()
}

/// Each trade that the store has must be right, or null where it differs. Returns the number of null cells that the model has.
fn check_trades(model: &Model, rows: &[Vec<String>], kept: &BTreeSet<i64>) -> usize {
    let has = |cells: &[String; 5]| kept.contains(&cells[0].parse().expect("a time"));
    let is_broken = |id: u32| {
        let breaks = (0..).zip(&model.events).filter(|(_, event)| matches!(event, Event::Break(_, own) if *own == id));
        breaks.into_iter().any(|(nth, _)| kept.contains(&(OPEN + nth * STEP_NS)))
    };
    let right = Vec::from_iter(model.trades.iter().filter(|(id, cells)| has(cells) && !is_broken(**id)));
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| row[7].clone())),
        Vec::from_iter(right.iter().map(|it| it.0.to_string()))
    );

    let mut nulls = 0;
    for (row, (_, cells)) in rows.iter().zip(right) {
        for (own, right) in [0, 2, 3, 5, 6].map(|column| &row[column]).into_iter().zip(cells) {
            assert!(own == right || own.is_empty(), "{row:?} is not {cells:?}");
            nulls += usize::from(own != right);
        }
    }
    nulls
}

/// After each event, the row that an `asof` join finds must be right or stale. Returns the number of right ones.
fn check_book(model: &Model, rows: &[Vec<String>]) -> usize {
    let standing: BTreeMap<(String, i64), &Vec<String>> =
        rows.iter().map(|row| ((row[6].clone(), row[4].parse().expect("a time")), row)).collect();
    let is_right = |(key, levels): &(&(String, i64), &Vec<String>)| {
        let row = standing.range(..=(*key).clone()).next_back().filter(|(own, _)| own.0 == key.0);
        let row = row.map(|(_, row)| row).filter(|row| row[7] == "complete");
        row.inspect(|row| assert_eq!(&row[8..], *levels, "at {key:?}")).is_some()
    };
    model.books.iter().filter(is_right).count()
}

#[test]
fn each_row_of_a_flow_with_losses_is_equal_or_marked() {
    let venues = [Venue::Itch, Venue::DeepPlus, Venue::Pitch, Venue::Pillar];
    for (venue, seed) in venues.into_iter().flat_map(|venue| (0..3).map(move |seed| (venue, seed))) {
        println!("{venue:?}, seed {seed}");
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        let model = flow(venue, seed);
        let messages = venue.messages(&model.events);
        let times = BTreeSet::from_iter(messages.iter().map(|(ns, _)| *ns));
        venue.store(folder, "whole", &messages, &BTreeSet::new());

        assert!(model.trades.len() > 100 && model.events.iter().any(|event| matches!(event, Event::Break(..))));
        assert_eq!(check_trades(&model, &table(folder, 0, "whole --table trades"), &times), 0);
        let rows = table(folder, 0, "whole --table book --levels 2");
        let first_rows = Vec::from_iter(SYMBOLS.map(|symbol| rows.iter().find(|row| row[6] == symbol).expect("a row")));
        let is_early = |((symbol, ns), levels): &(&(String, i64), &Vec<String>)| {
            let is_early = first_rows.iter().any(|row| row[6] == *symbol && *ns < row[4].parse().expect("a time"));
            is_early && levels.concat().is_empty()
        };
        assert_eq!(check_book(&model, &rows), model.books.len() - model.books.iter().filter(is_early).count());

        for (name, column) in [("trades", 2), ("book", 6)] {
            let mut rows = table(folder, 0, &format!("whole --table {name}"));
            rows.retain(|row| row[column] == SYMBOLS[1]);
            assert_eq!(table(folder, 0, &format!("whole --table {name} --symbol {}", SYMBOLS[1])), rows);
        }

        // A packet has the messages of one time.
        let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(seed);
        let mut kept = times.clone();
        let inner = times.iter().skip(20).take(500);
        inner.sample(&mut random, [2, 10, 60][seed as usize]).into_iter().for_each(|ns| _ = kept.remove(ns));
        let lost = (1..).zip(&messages).filter(|(_, (ns, _))| !kept.contains(ns)).map(|(sequence, _)| sequence);
        venue.store(folder, "lossy", &messages, &lost.collect());
        let nulls = check_trades(&model, &table(folder, 3, "lossy --table trades"), &kept);
        assert!(nulls > 0 || seed < 2);
        assert!(check_book(&model, &table(folder, 3, "lossy --table book --levels 2")) > 0);
    }
}

#[test]
fn changed_bytes_end_with_an_exit_code() {
    for venue in [Venue::Itch, Venue::DeepPlus, Venue::Pitch, Venue::Pillar] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(1);
        let mut messages = venue.messages(&flow(venue, 1).events.repeat(4));
        for (_, body) in &mut messages[300..] {
            let at = random.random_range(0..body.len());
            match random.random_range(0..8) {
                0 => body.truncate(at),
                1..4 => body[at] = random.random(),
                _ => {}
            }
        }
        venue.store(folder.path(), "store", &messages, &BTreeSet::new());
        for table in ["trades", "book --levels 3"] {
            let (_, told) = run(folder.path(), 3, &format!("store query store --table {table}"));
            assert!(told.contains("could not be decoded"), "{venue:?}: {told}");
        }
    }
}
