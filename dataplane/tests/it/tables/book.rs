//! The table `book`: published books, losses and repairs, and the rules that the real files lack.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io::Read;

use tempfile::TempDir;

use super::*;
use crate::store::serve::Server;
use crate::support::{self, Process};

const ITCH: &str = "moldudp64/DAY/r0";
/// Indexes of columns.
const SEQUENCE: usize = 2;
const TIME: usize = 4;
const INSTRUMENT: usize = 5;
const SYMBOL: usize = 6;
const STATE: usize = 7;
const LEVELS: usize = 8;

type Row = Vec<String>;

/// The lines after the header. Decimals lose the zeros at their end.
fn cells(csv: &str) -> Vec<Row> {
    let cell =
        |text: &str| if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.into();
    csv.lines().skip(1).map(|line| line.split(',').map(cell).collect()).collect()
}

#[track_caller]
fn book(folder: &Path, arguments: &str) -> Vec<Row> {
    book_ends(folder, 0, arguments)
}

/// The same for a query that must end with `code`.
#[track_caller]
fn book_ends(folder: &Path, code: i32, arguments: &str) -> Vec<Row> {
    cells(&run(folder, code, &format!("store query --table book {arguments}")).0)
}

/// The sequence, the symbol, the state and the levels of each row.
#[track_caller]
fn brief(folder: &Path, arguments: &str) -> Vec<String> {
    brief_ends(folder, 0, arguments)
}

/// The same for a query that must end with `code`.
#[track_caller]
fn brief_ends(folder: &Path, code: i32, arguments: &str) -> Vec<String> {
    let line = |row: &Row| format!("{} {}", row[SEQUENCE], row[SYMBOL..].join(",").trim_end_matches(','));
    book_ends(folder, code, arguments).iter().map(line).collect()
}

fn sequence(row: &Row) -> u64 {
    row[SEQUENCE].parse().expect("a sequence")
}

/// A folder with links to the real files.
fn real() -> Option<TempDir> {
    let data = support::data()?.canonicalize().expect("the data");
    let folder = tempfile::tempdir().expect("a folder");
    for (name, target) in [
        ("real", "../cases/trades/data"),
        ("cme.pcap", "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap"),
        ("cme.xml", "sbe/schemas/cme-mdp3-v9.xml"),
    ] {
        std::os::unix::fs::symlink(data.join(target), folder.path().join(name)).expect("a link");
    }
    Some(folder)
}

fn published(folder: &Path, name: &str) -> Vec<Row> {
    let file = fs::File::open(folder.join("real").join(name)).expect("a file");
    let mut csv = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut csv).expect("text");
    cells(&csv)
}

fn time_ns(row: &Row) -> u64 {
    row[TIME].parse().expect("a time")
}

/// Compares the rows that an `asof` join finds, at each sequence and at each time.
fn assert_right_or_stale(whole: &[Row], lossy: &[Row]) {
    assert!(lossy.iter().any(|row| row[STATE] == "stale"));
    for position in [sequence, time_ns] {
        let mut changes = BTreeMap::<_, [Option<&Row>; 2]>::new();
        for (input, rows) in [whole, lossy].into_iter().enumerate() {
            for row in rows {
                changes.entry((&row[INSTRUMENT..STATE], position(row))).or_default()[input] = Some(row);
            }
        }
        let mut standing = HashMap::<_, [Option<&Row>; 2]>::new();
        for (&(instrument, at), new) in &changes {
            let rows = standing.entry(instrument).or_default();
            *rows = [new[0].or(rows[0]), new[1].or(rows[1])];
            let [Some(right), Some(own)] = rows else { continue };
            // A loss can divide the events of one nanosecond. The stale row must then have the next one.
            let next = changes.get(&(instrument, at + 1)).and_then(|next| next[1]);
            let is_divided = next.is_some_and(|next| next[STATE] == "stale" && sequence(next) <= sequence(right));
            let is_exact = right[STATE] == "complete" && own[STATE] == "complete";
            let agree = |(a, b): (&String, &String)| a == b || (!is_exact && (a.is_empty() || b.is_empty()));
            let is_right = right.iter().zip(*own).skip(LEVELS).all(agree);
            assert!(own[STATE] == "stale" || is_divided || is_right, "at {at}:\n{right:?}\n{own:?}");
        }
    }
}

/// Drops 1 % of the packets, compares the standing rows, and repairs the store. Returns the rows with loss.
fn lose_and_repair(folder: &Path, capture: &str, flags: &str, whole: &[Row]) -> Vec<Row> {
    run(folder, 0, &format!("feed split {capture} --out . --loss-a 1% --seed 3"));
    run(folder, 0, "feed arbitrate a.pcap --out lossy");
    let lossy = book_ends(folder, 3, &format!("lossy {flags}"));
    assert_right_or_stale(whole, &lossy);
    run(folder, 0, "feed arbitrate b.pcap --out lossy");
    assert!(book(folder, &format!("lossy {flags}")) == whole, "the repaired store has other rows");
    lossy
}

#[test]
fn a_day_of_nasdaq_has_the_published_ten_levels() {
    let Some(folder) = real() else { return };
    let folder = folder.path();
    let rows = book(folder, "real/07172025.NASDAQ_ITCH50.gz --levels 10");
    assert_eq!(rows.len(), 3_214);
    assert!(rows.iter().all(|row| row[SYMBOL..LEVELS] == ["ARL", "complete"]));
    let truth = published(folder, "arl.book.csv.gz");
    assert_eq!(truth.len(), 3_359);
    for want in truth {
        let at: u64 = want[0].parse().expect("a sequence");
        let row = &rows[rows.partition_point(|row| sequence(row) <= at) - 1];
        let levels = want[2..].iter().map(|cell| if cell == "0" { "" } else { cell });
        assert!(levels.eq(&row[LEVELS..]) && (sequence(row) < at || row[TIME] == want[1]), "{want:?}\n{row:?}");
    }
    run(folder, 0, "store export real/07172025.NASDAQ_ITCH50.gz --out arl.pcap");
    let best = book(folder, "arl.pcap");
    assert_eq!(best.len(), 818);
    lose_and_repair(folder, "arl.pcap", "--levels 1", &best);
}

#[test]
fn a_morning_of_iex_has_the_best_prices_of_another_program() {
    let Some(folder) = real() else { return };
    let rows = book(folder.path(), "real/20231002_DEEP.pcap.gz");
    let units = |price: &str| price.parse::<f64>().map_or(String::new(), |price| (price * 1e4).round().to_string());
    let top = |row: &Row| {
        let [symbol, state, bid, bid_size, count, ask, ask_size, _] = &row[SYMBOL..] else { panic!("{row:?}") };
        assert_eq!([state, count], ["complete", ""]);
        vec![symbol.clone(), units(bid), bid_size.clone(), units(ask), ask_size.clone()]
    };
    // The capture stops in the morning, with 207 symbols.
    let (rows, ends) = rows.split_at(rows.len() - 207);
    assert!(rows.iter().map(top).eq(published(folder.path(), "deep.top.csv.gz")));
    assert!(ends.iter().all(|row| row[STATE] == "stale"));
}

#[test]
#[ignore = "slow"]
fn a_real_book_of_deep_is_stale_throughout_an_outage() {
    let Some(folder) = real() else { return };
    let folder = folder.path();
    let whole = book(folder, "real/20231002_DEEP.pcap.gz");
    let file = fs::File::open(folder.join("real/20231002_DEEP.pcap.gz")).expect("a file");
    let mut capture = Vec::new();
    flate2::read::GzDecoder::new(file).read_to_end(&mut capture).expect("a capture");
    // A pcap file has a header of 24 bytes. Each packet has one of 16, with its length at 8.
    let after = |at: &usize| Some(at + 16 + u32::from_le_bytes(*capture.get(at + 8..)?.first_chunk()?) as usize);
    let starts = Vec::from_iter(std::iter::successors(Some(24), after));
    // The time steps back directly before packet 2362, and in packet 2360.
    for first_lost in [2_362, 2_360] {
        let kept = [&capture[..starts[first_lost]], &capture[starts[4_844]..]];
        fs::write(folder.join("outage.pcap"), kept.concat()).expect("written");
        let mut rows = book_ends(folder, 3, "outage.pcap");
        assert_right_or_stale(&whole, &rows);
        let lost = sequence(rows.iter().find(|row| row[STATE] == "stale").expect("a loss"));
        rows.retain(|row| sequence(row) <= lost);
        rows.sort_by_key(time_ns);
        let standing = BTreeMap::from_iter(rows.iter().map(|row| (&row[SYMBOL], &row[STATE])));
        assert!(standing.len() > 80 && standing.values().all(|state| *state == "stale"), "{standing:?}");
    }
}

#[test]
fn a_symbol_of_deep_is_stale_from_its_own_last_row() {
    let event = |code: u8| [&[b'S', code][..], &[0; 8]].concat();
    let bid = |symbol: &[u8; 8], ns: u64, size: u32| {
        [&b"8\x01"[..], &ns.to_le_bytes(), symbol, &size.to_le_bytes(), &100_000u64.to_le_bytes()].concat()
    };
    // The other symbol's time is before the trusted row, or after the lost update.
    for other_ns in [500, 3_000] {
        let messages = [
            event(b'O'),
            bid(b"AAA     ", 1_000, 100),
            bid(b"BBB     ", other_ns, 100),
            bid(b"AAA     ", 2_000, 900),
            event(b'C'),
        ];
        let rows = |parts: &[(usize, usize)]| {
            let folder = tempfile::tempdir().expect("a folder");
            for &(first, last) in parts {
                write(folder.path(), "iex-tp/0x8004/1/0x50000000/r0", 0, first as u64, &messages[first - 1..last]);
            }
            book_ends(folder.path(), if parts.len() > 1 { 3 } else { 0 }, "store")
        };
        let whole = rows(&[(1, 5)]);
        assert!(whole.iter().all(|row| row[STATE] == "complete"));
        assert_right_or_stale(&whole, &rows(&[(1, 3), (5, 5)]));
        assert_right_or_stale(&whole, &rows(&[(1, 3)]));
    }
}

#[test]
fn a_book_of_deep_is_right_or_stale() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    run(folder, 0, "feed generate --protocol deep --messages 1500 --out day.pcap");
    lose_and_repair(folder, "day.pcap", "--levels 3", &book(folder, "day.pcap --levels 3"));
}

#[test]
#[ignore = "slow"]
fn a_real_book_of_cme_heals() {
    let Some(folder) = real() else { return };
    let folder = folder.path();
    run(folder, 0, "store export cme.pcap --out merged.pcap");
    let flags = "--schema cme.xml --levels 10";
    let whole = book(folder, &format!("merged.pcap {flags}"));
    assert_eq!(whole.len(), 4_884);
    let lossy = lose_and_repair(folder, "merged.pcap", flags, &whole);
    assert!(lossy.iter().filter(|row| row[STATE] != "stale").count() > 4_000);
}

/// A message of ITCH 5.0 about an order.
fn order(kind: u8, locate: u8, id: u64, rest: &[&[u8]]) -> Vec<u8> {
    [&[kind, 0, locate][..], &[0; 8], &id.to_be_bytes(), &rest.concat()].concat()
}

/// The stock with locate 1 has the symbol S1.
fn add(locate: u8, id: u64, side: u8, size: u32, dollars: u32) -> Vec<u8> {
    let symbol = format!("S{locate:<7}");
    order(b'A', locate, id, &[&[side], &size.to_be_bytes(), symbol.as_bytes(), &(dollars * 10_000).to_be_bytes()])
}

fn start() -> Vec<u8> {
    [&b"S"[..], &[0; 10], b"O"].concat()
}

fn end() -> Vec<u8> {
    [&start()[..11], b"C"].concat()
}

/// Adds messages to `store`. Each one's sequence is its second in this minute.
fn write(folder: &Path, key: &str, minute: i64, first: u64, bodies: &[Vec<u8>]) {
    let timed = |(sequence, body)| (sequence, MIDNIGHT + (60 * minute + sequence as i64) * SECOND, body);
    add_segment(&folder.join("store"), key, (first..).zip(bodies.iter().cloned()).map(timed));
}

#[test]
fn each_message_of_itch_changes_the_level_of_its_order() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let number = u32::to_be_bytes;
    let messages = [
        start(),
        add(1, 1, b'B', 100, 10),
        [b"F", &add(1, 2, b'B', 50, 10)[1..], b"FIRM"].concat(),
        order(b'C', 1, 1, &[&number(30), &[0; 8], b"N", &number(90_000)]),
        order(b'X', 1, 2, &[&number(20)]),
        order(b'E', 1, 2, &[&number(30), &[0; 8]]),
        order(b'U', 1, 1, &[&3u64.to_be_bytes(), &number(5), &number(110_000)]),
        add(1, 4, b'B', 1, 9),
        [b"P", &add(1, 3, b'B', 5, 11)[1..], &[0; 8]].concat(),
        add(1, 5, b'S', 7, 8),
        order(b'D', 1, 2, &[]),
        add(2, 6, b'S', 1, 20),
    ];
    write(folder, ITCH, 0, 1, &messages);
    let want = [
        "2 S1,complete,10,100,1",
        "3 S1,complete,10,150,2",
        "4 S1,complete,10,120,2",
        "5 S1,complete,10,100,2",
        "6 S1,complete,10,70,1",
        "7 S1,complete,11,5,1",
        "10 S1,complete,11,5,1,8,7,1",
        "11 S1,stale,11,5,1,8,7,1",
        "12 S2,complete,,,,20,1,1",
        "13 S2,stale,,,,20,1,1",
    ];
    assert_eq!(brief(folder, "store"), want);
    assert_eq!(brief(folder, "store --symbol S2"), want[8..]);
    assert_eq!(brief(folder, "store --sequence 9..10"), want[5..7]);
    assert_eq!(brief(folder, "store --sequence 12"), want[7..9]);
    assert_eq!(brief(folder, "store --sequence 12 --limit 1"), want[7..8]);
    write(folder, ITCH, 0, 13, &[b"D is cut".to_vec()]);
    let (csv, told) = run(folder, 3, "store query store --table book");
    assert!(csv.contains("S2,stale") && told.contains("1 message could not be decoded"), "{csv}{told}");
    assert_eq!(told.matches("first cause: message 11 names an unknown order").count(), 1, "{told}");
}

/// Each message follows its length.
fn day_file(messages: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    messages.into_iter().flat_map(|message| [vec![0, message.len() as u8], message].concat()).collect()
}

#[test]
#[ignore = "slow"]
fn a_day_file_needs_no_temporary_store_and_gives_the_answer_of_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let orders = (1..5_000).map(|id| add(id as u8 % 3, id, b'B', 1, id as u32 % 70));
    let odd = [order(b'D', 1, 9_999, &[]), order(b'D', 9, 1, &[]), add(9, 5_000, b'S', 1, 1), b"Z".to_vec()];
    let whole = day_file([start()].into_iter().chain(orders).chain(odd).chain([end()]));
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(&whole[..], flate2::Compression::fast()).read_to_end(&mut packed).expect("packed");
    // RFC 1952, §2.3: the checksum and the length are the last eight bytes.
    let checksum = packed.len() - 8;
    packed[checksum] ^= 1;
    for (bytes, exit) in [(&whole[..], 0), (&whole[..100_001], 3), (&whole.repeat(2)[..], 3), (&packed[..], 3)] {
        fs::write(folder.join("2024-03-15.itch"), bytes).expect("written");
        let without_store = |words: &str| {
            let mut command = support::command::command_in(folder, &Vec::from_iter(words.split(' ')));
            let ended = Process::run(command.env("TMPDIR", "absent"));
            (ended.status.code(), text(&ended.stdout), text(&ended.stderr))
        };
        for flags in ["--table book --levels 2", "--table add_order", "--symbol S1 --json --fields", "--format hex"] {
            let words = format!("store query 2024-03-15.itch {flags}");
            // The message of an unknown type can belong to the symbol.
            let want = if flags.contains("--symbol") { 3 } else { exit };
            let (stored, _) = run(folder, want, &format!("{words} --sequence 1.."));
            let (code, out, told) = without_store(&words);
            assert!(code == Some(want) && out == stored, "{flags}: {told}");
            assert_eq!(told.contains("the reading ends after message"), exit == 3, "{flags}: {told}");

            // The damage lies behind the last row.
            let (code, first, told) = without_store(&format!("{words} --limit 2"));
            assert!(code == Some(0) && first.lines().count() >= 2 && stored.starts_with(&first), "{flags}: {told}");
        }
    }
    // A closed pipe does not hide the wrong checksum.
    for words in ["query", "export --out - --format csv"] {
        let words = format!("store {words} 2024-03-15.itch --table book");
        let mut command = support::command::command_in(folder, &Vec::from_iter(words.split(' ')));
        let closed = std::io::pipe().expect("a pipe").1;
        let ended = Process::start_to(&mut command, closed).finish();
        assert_eq!(ended.status.code(), Some(3), "{ended:?}");
        assert!(text(&ended.stderr).contains("earlier messages can be wrong"), "{ended:?}");
    }
    fs::write(folder.join("2024-03-15.itch"), day_file([start()])).expect("written");
    let (_, told) = run(folder, 2, "store query 2024-03-15.itch --table book");
    assert!(told.contains("is not a store: give"), "{told}");
    let foreign = std::iter::repeat_n(vec![b'z'; 21], 300);
    let messages = [start()].into_iter().chain(foreign).chain([add(1, 1, b'B', 1, 1), end()]);
    fs::write(folder.join("2024-03-15.itch"), day_file(messages)).expect("written");
    let (_, told) = run(folder, 2, "store query 2024-03-15.itch --table book");
    assert!(told.contains("has no book"), "{told}");
}

#[test]
fn a_side_with_too_many_levels_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let bids = (1..=100_001).map(|id| add(1, id, b'B', 1, id as u32));
    let messages = [start(), add(2, 0, b'B', 1, 1)].into_iter().chain(bids);
    fs::write(folder.join("2024-03-15.itch"), day_file(messages)).expect("written");
    let (_, told) = run(folder, 2, "store export 2024-03-15.itch --table book --out book.csv");
    assert!(told.contains("at most 100000 levels of a side, and S1 has more"), "{told}");
    assert!(!folder.join("book.csv").exists());
    assert_eq!(
        brief(folder, "2024-03-15.itch --symbol S2 --partial"),
        ["2 S2,complete,1,1,1", "100004 S2,stale,1,1,1"]
    );
}

#[test]
fn a_book_continues_in_the_next_run_and_is_stale_from_a_loss_until_a_new_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, ITCH, 0, 1, &[start(), add(1, 1, b'B', 1, 10)]);
    write(folder, "moldudp64/DAY/r1", 1, 3, &[add(1, 2, b'B', 1, 10)]);
    write(folder, "moldudp64/DAY/r2", 3, 9, &[add(1, 3, b'B', 1, 10)]);
    write(folder, "moldudp64/DAY/r3", 4, 1, &[start(), add(1, 1, b'B', 1, 7)]);
    write(folder, "moldudp64/DAY/r4", 5, 2, &[add(1, 1, b'B', 1, 6)]);
    let want = [
        "2 S1,complete,10,1,1",
        "3 S1,complete,10,2,2",
        "4 S1,stale,10,2,2",
        "9 S1,stale,10,3,3",
        "2 S1,complete,7,1,1",
        "3 S1,stale,7,1,1",
        "2 S1,stale,6,1,1",
    ];
    assert_eq!(brief_ends(folder, 3, "store"), want);
    assert_eq!(brief(folder, "store --stream r1 --sequence 3"), want[1..2]);
    assert_eq!(brief(folder, "store --time 2024-03-15T00:00:30"), want[..1]);
    assert_eq!(brief_ends(folder, 3, "store --time 2024-03-15T00:01"), want[..3]);
    // No record has this time.
    assert_eq!(brief_ends(folder, 3, "store --time 2024-03-15T00:02"), want[2..3]);
    let (_, told) = run(folder, 3, "store export store --table book --levels 2 --time 2024-03-15T00:02 --out x.csv");
    assert!(told.contains("first cause: sluice was not running: messages 4 to 8"), "{told}");
    let server = Server::start(&folder.join("store"), &[]);
    assert_eq!(server.curl("?table=book&levels=2&time=2024-03-15T00:02", &[]).1, 500);
    let served = server.curl("?table=book&levels=2&time=2024-03-15T00:02&partial=1", &[]);
    assert!(served == (Some(0), 200, fs::read(folder.join("x.csv")).expect("written")));
    assert_eq!(server.curl("?table=book&levels=51", &[]).1, 400);
}

#[test]
fn a_book_without_the_end_of_messages_ends_stale() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let at = |ns: u8, message: Vec<u8>| [&message[..10], &[ns], &message[11..]].concat();
    let messages =
        [start(), at(1, add(1, 1, b'B', 1, 10)), at(9, add(2, 2, b'B', 1, 20)), at(5, add(1, 3, b'B', 1, 9))];
    write(folder, ITCH, 0, 1, &messages);
    run(folder, 0, "store export store --out cut.pcap");
    fs::write(folder.join("2024-03-15.itch"), day_file(messages)).expect("written");
    let want = ["2 S1,complete,10,1,1", "3 S2,complete,20,1,1", "5 S1,stale,10,1,1", "5 S2,stale,20,1,1"];
    for input in ["store", "store --time 2024-03-15", "cut.pcap --protocol moldudp64", "2024-03-15.itch --partial"] {
        assert_eq!(brief(folder, input), want, "{input}");
        let (csv, told) = run(folder, 0, &format!("store query --table book {input}"));
        assert_eq!(Vec::from_iter(cells(&csv).iter().map(|row| time_ns(row) % 100)), [1, 9, 6, 10]);
        assert!(told.contains("2 stale rows") && told.contains("ends without the event"), "{told}");
    }
    // The newest snapshot of a store that still grows.
    assert_eq!(brief(folder, "store --time 2024-03-15T00:00:04.000000000"), want[..2]);
    assert_eq!(brief(folder, "store --sequence 4"), want[..2]);
    write(folder, ITCH, 0, 5, &[end()]);
    assert_eq!(brief(folder, "store"), want[..2]);
}

#[test]
fn a_snapshot_has_a_channel_after_its_last_message() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, ITCH, 0, 1, &[start(), add(1, 1, b'B', 1, 10)]);
    write(folder, "moldudp64/BUSY/r0", 0, 1, &[start(), add(2, 1, b'B', 1, 20), add(2, 2, b'B', 1, 20)]);
    let rows = book(folder, "store --time 2024-03-15T00:00:02.5");
    assert_eq!(Vec::from_iter(rows.iter().map(|row| &row[SYMBOL])), ["S1", "S2"]);
    assert!(rows.iter().all(|row| row[STATE] == "complete"));
    let (_, told) = run(folder, 6, "store query store --table book --symbol S1,S2,S3");
    assert!(told.contains("the source has no message of S3\n"), "{told}");
}

#[test]
fn a_book_stands_as_long_as_heartbeats_come() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, ITCH, 0, 1, &[start(), add(1, 1, b'B', 1, 10), start()]);
    run(folder, 0, "store export store --out day.pcap");
    // The last packet becomes a heartbeat of MoldUDP64, ten minutes later. Its message stays as the frame's padding.
    let mut capture = fs::read(folder.join("day.pcap")).expect("written");
    let record = capture.last_chunk_mut::<{ 16 + 14 + 20 + 8 + 20 + 14 }>().expect("a packet");
    record[..4].copy_from_slice(&((MIDNIGHT / SECOND) as u32 + 600).to_le_bytes());
    let ip = &mut record[16 + 14..];
    ip[3] -= 14;
    // The identification grows by as much, so the checksum stays right.
    ip[5] += 14;
    ip[24..28].copy_from_slice(&[0, 28, 0, 0]);
    ip[47] = 0;
    fs::write(folder.join("day.pcap"), capture).expect("written");
    assert_eq!(brief(folder, "day.pcap --protocol moldudp64 --time 2024-03-15T00:09"), ["2 S1,complete,10,1,1"]);
    let beyond = brief(folder, "day.pcap --protocol moldudp64 --time 2024-03-15T00:09..");
    assert_eq!(beyond, ["2 S1,complete,10,1,1", "3 S1,stale,10,1,1"]);
    let later = "store query day.pcap --protocol moldudp64 --table book --time 2024-03-15T00:10:01";
    run(folder, 3, later);
    run(folder, 6, &format!("{later} --partial"));
}

#[test]
fn a_loss_before_the_selection_is_named_before_the_first_row() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, ITCH, 0, 1, &[start(), add(1, 1, b'B', 1, 10)]);
    write(folder, "moldudp64/DAY/r1", 0, 5, &[add(1, 2, b'B', 1, 10), add(1, 3, b'B', 1, 10)]);
    write(folder, "moldudp64/LATE/r0", 10, 7, &[add(1, 2, b'B', 1, 10)]);
    let warnings = |second: i64| {
        let instant =
            sluice::internal::store::Selection::between(MIDNIGHT + second * SECOND, MIDNIGHT + second * SECOND);
        let book = sluice::internal::history::TableAnswer::open(
            &folder.join("store"),
            &instant,
            &Default::default(),
            "book",
            &[],
        );
        book.expect("a book").schema_warnings(true).concat()
    };
    assert_eq!(warnings(1), "");
    assert!(warnings(6).contains("messages 3 to 4"));
    assert!(warnings(607).contains("late start"));
}

fn damage_stock_77(folder: &Path) {
    for entry in fs::read_dir(folder.join("store")).expect("a store").flatten() {
        let mut bytes = fs::read(entry.path()).unwrap_or_default();
        if let Some(at) = bytes.windows(8).position(|symbol| symbol == b"S77     ") {
            bytes[at] ^= 1;
            fs::write(entry.path(), bytes).expect("written");
        }
    }
}

#[test]
fn a_time_in_a_damaged_end_of_a_run_is_incomplete() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    for (nth, locate) in [(1, 77), (2, 1), (3, 77)] {
        write(folder, ITCH, 10 * nth as i64, nth, &[add(locate, nth, b'B', 1, 10)]);
    }
    damage_stock_77(folder);
    run(folder, 3, "store query store --table book --time 2024-03-15T00:10");
    run(folder, 3, "store query store --table book --time 2024-03-15T00:30");
}

#[test]
fn damage_makes_the_book_stale_and_the_answer_incomplete() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, ITCH, 0, 1, &[start(), add(1, 1, b'B', 1, 10)]);
    write(folder, ITCH, 0, 3, &[add(77, 2, b'B', 1, 10)]);
    damage_stock_77(folder);
    let (_, told) = run(folder, 3, "store query store --table book");
    assert!(told.contains("first cause: damaged"), "{told}");
    assert_eq!(brief(folder, "store --partial"), ["2 S1,complete,10,1,1", "3 S1,stale,10,1,1"]);
}

/// A message of CME's schema 1, version 9.
fn of_cme(template: u16, block: &[u8], groups: &[u8]) -> Vec<u8> {
    let head = [(10 + block.len() + groups.len()) as u16, block.len() as u16, template, 1, 9];
    [&head.map(u16::to_le_bytes).concat(), block, groups].concat()
}

/// An event with one entry of `MDIncrementalRefreshBook46`: a bid of size 1.
fn bid(instrument: u32, counter: u32, action: u8, level: u8, price: i64) -> Vec<u8> {
    let numbers = [1, instrument, counter, 1].map(u32::to_le_bytes).concat();
    let entry = [&(price * 1_000_000_000).to_le_bytes()[..], &numbers, &[level, action, b'0'], &[0; 5]].concat();
    of_cme(46, &[0, 0, 0, 0, 0, 0, 0, 0, 0x80, 0, 0], &[&[32, 0, 1], &entry[..], &[24], &[0; 7]].concat())
}

/// `MDInstrumentDefinitionFuture54` has `Symbol` at 35, `SecurityID` at 55, and `DisplayFactor` at 99.
/// Its second group has each `MDFeedType` with its `MarketDepth`.
fn definition(instrument: u8, feed_types: &[[u8; 4]]) -> Vec<u8> {
    let mut block = [0; 216];
    block[35] = b'X';
    block[55] = instrument;
    block[99..107].copy_from_slice(&10_000_000i64.to_le_bytes());
    of_cme(54, &block, &[&[0, 0, 0, 4, 0, feed_types.len() as u8][..], feed_types.as_flattened(), &[0; 6]].concat())
}

#[test]
fn a_book_of_cme_has_the_depth_of_its_definition() {
    let [new, delete] = [0, 2];
    // The depth in two definitions, and the bids that remain. A depth below 1 counts as none.
    for (first, second, want) in
        [(10, 10, "1.01,1"), (127, 127, "1.01,1"), (2, 2, "1.01,"), (10, 2, "1.01,"), (2, 10, "1.01,1"), (0, -1i8, ",")]
    {
        let Some(folder) = real() else { return };
        let define = |depth: i8| definition(1, &[[b'G', b'B', b'X', depth as u8], *b"GBI\x02"]);
        let messages = [
            define(first),
            bid(1, 1, new, 1, 100),
            bid(1, 2, new, 1, 101),
            define(second),
            bid(1, 3, new, 1, 102),
            bid(1, 4, delete, 1, 102),
        ];
        write(folder.path(), "cme-mdp3/r0", 0, 1, &messages);
        let row = book(folder.path(), "store --schema cme.xml --levels 2").pop().expect("a row");
        assert_eq!(format!("{},{}", row[LEVELS], row[LEVELS + 6]), want, "depths {first} and {second}");
    }
}

#[test]
fn a_book_of_cme_stands_only_if_its_counter_follows() {
    let Some(folder) = real() else { return };
    let folder = folder.path();
    let key = "cme-mdp3/r0";
    let [new, change, delete, overlay] = [0, 1, 2, 5];
    let reset = of_cme(4, &[0, 0, 0, 0, 0, 0, 0, 0, 0x80], &[2, 0, 1, 0, 0]);
    write(folder, key, 0, 1, &[bid(1, 1, new, 1, 10), bid(2, 1, new, 1, 20), bid(3, 1, new, 1, 30)]);
    let after_gap = [
        bid(1, 2, change, 2, 9),
        bid(2, 3, change, 2, 19),
        bid(3, 0, change, 2, 29),
        bid(1, 3, new, 1, 11),
        bid(1, 4, delete, 1, 11),
        bid(1, 5, change, 1, 12),
        bid(2, 4, overlay, 1, 20),
        reset,
    ];
    write(folder, key, 0, 5, &after_gap);
    let line = |row: &Row| [SEQUENCE, INSTRUMENT, STATE, LEVELS, LEVELS + 6].map(|column| &row[column][..]).join(",");
    let rows: Vec<String> = book_ends(folder, 3, "store --schema cme.xml --levels 2").iter().map(line).collect();
    assert_eq!(rows[3..6], ["4,1,stale,10,", "4,2,stale,20,", "4,3,stale,30,"]);
    assert_eq!(rows[6..9], ["5,1,partial,10,9", "6,2,partial,,19", "7,3,partial,,29"]);
    assert_eq!(rows[9..11], ["8,1,partial,11,10", "9,1,partial,10,"]);
    assert_eq!(rows[11..], ["10,1,partial,,", "11,2,partial,,", "12,3,partial,,"]);
    let (_, told) = run(folder, 3, "store query store --table book --schema cme.xml --symbol X");
    assert!(told.contains("3 instruments may be X"), "{told}");

    write(folder, "cme-mdp3/g2/r0", 1, 1, &[definition(2, &[])]);
    assert_eq!(brief(folder, "store --schema cme.xml --symbol X --limit 1"), ["2 X,partial,0.2,1,1"]);
}

#[test]
fn a_feed_without_a_book_is_refused_unless_its_schema_has_that_message() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, IEX, 0, 1, &[trade("AWP", 1, 1)]);
    for (flags, want) in [
        ("--table trade --levels 2", "table book has levels"),
        ("--table bbo", "also have trades and book"),
        ("--table book --arrival 1", "by time or by sequence number"),
        ("--table book --format hex", "no records"),
    ] {
        let (_, told) = run(folder, 2, &format!("store query store {flags}"));
        assert!(told.contains(want), "{flags}: {told}");
    }
    add_segment(&folder.join("cme"), "cme-mdp3/r0", [(1, MIDNIGHT, bid(1, 1, 0, 1, 10))]);
    for table in ["book", "trades"] {
        let (_, told) = run(folder, 2, &format!("store query cme --table {table}"));
        assert!(told.contains(&format!("has no {table}")) && told.contains("with --schema"), "{told}");
    }
    let own = r#"<message id="1" name="book"><field name="own" type="uint8"/></message>"#;
    fs::write(folder.join("s.xml"), layouts::schema(0, "", own)).expect("written");
    write(folder, ITCH, 1, 1, &[layouts::message(1, 0, &[7], &[])]);
    assert_eq!(numbers(&rows(folder, 0, "store --table book --schema s.xml"), "own"), [7]);
}

#[test]
fn no_symbol_of_a_book_vanishes() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let listed = [&b"Y\0\x03"[..], &[0; 8], b"S3      0"].concat();
    let messages = [start(), listed, add(1, 1, b'B', 1, 10), add(2, 2, b'B', 1, 10), end()];
    write(folder, ITCH, 0, 1, &messages);
    select::assert_each_symbol_is_accounted_for(folder, "--table book --sequence 3", ["S1", "S2"], "");
    select::assert_each_symbol_is_accounted_for(folder, "--table book", ["S1", "S3"], "");

    fs::write(folder.join("2024-03-15.itch"), day_file(messages)).expect("written");
    let (_, told) = run(folder, 0, "store query 2024-03-15.itch --table book --symbol S1,S3");
    assert!(told.contains("the answer has no row of S3\n"), "{told}");
    let (_, told) = run(folder, 6, "store query 2024-03-15.itch --table book --symbol S1,S4");
    assert!(told.contains("the source has no message of S4\n"), "{told}");
}

#[test]
fn no_symbol_of_cme_vanishes() {
    let Some(folder) = real() else { return };
    let folder = folder.path();
    let mut other = definition(2, &[]);
    *other.iter_mut().find(|byte| **byte == b'X').expect("its symbol") = b'Y';
    write(folder, "cme-mdp3/r0", 0, 1, &[definition(1, &[]), other, bid(1, 1, 0, 1, 10)]);
    for selection in ["--sequence 3", "--table book"] {
        select::assert_each_symbol_is_accounted_for(folder, selection, ["X", "Y"], "cme.xml");
    }
}

#[test]
fn a_book_in_the_time_of_late_messages_is_stale_or_has_them() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    // Message 3 was sent between the seconds 2 and 10, and message 4 has waited for it.
    let messages = [
        (1, start()),
        (2, add(1, 1, b'B', 5, 10)),
        (11, add(1, 2, b'B', 7, 11)),
        (10, add(1, 3, b'S', 1, 12)),
        (20, end()),
    ];
    let timed = |(sequence, (second, body))| (sequence, MIDNIGHT + second * SECOND, body);
    add_segment(&folder.join("store"), ITCH, (1..).zip(messages).map(timed));
    let at = |first: i64, last: i64| {
        brief(folder, &format!("store --time {}ns..{}ns", MIDNIGHT + first * SECOND, MIDNIGHT + last * SECOND))
    };

    // Message 2 can have come late too, so its own instant proves nothing.
    assert_eq!(at(2, 2), ["3 S1,stale,10,5,1"]);
    assert_eq!(at(5, 5), ["3 S1,stale,10,5,1"]);
    // The newest message is not the highest one.
    assert_eq!(at(11, 11), ["4 S1,complete,11,7,1,12,1,1"]);
    assert_eq!(at(4, 6), ["2 S1,complete,10,5,1", "3 S1,complete,11,7,1"]);
}

#[test]
fn a_book_of_a_time_has_each_channel_in_each_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    // The selection ends early in each channel, so its reading thread is still busy when the next channel begins.
    for (key, locate) in [("moldudp64/ONE/r0", 1), ("moldudp64/TWO/r0", 2), ("moldudp64/THREE/r0", 3)] {
        let orders = (0..30_000).map(|id| add(locate, id, b'B', 1, 10));
        write(folder, key, 0, 1, &Vec::from_iter(std::iter::once(start()).chain(orders)));
    }

    let instant = format!("store --time {}ns", MIDNIGHT + 100 * SECOND);
    let expected = [1, 2, 3].map(|locate| format!("100 S{locate},complete,10,99,99"));
    for _ in 0..20 {
        let mut rows = brief(folder, &instant);
        rows.sort();
        assert_eq!(rows, expected);
    }
}

#[test]
fn a_stop_does_not_keep_a_book_standing() {
    use sluice::internal::store::{RecordKind, RecordMeta, SyncSettings, SyncStore};
    use sluice::internal::units::{Side, StreamId};

    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(folder, ITCH, 0, 1, &[start(), add(1, 1, b'B', 5, 10)]);
    let mut store = SyncStore::create(&folder.join("store"), SyncSettings::default()).expect("a store");
    store.stream_begin_key(StreamId(0), ITCH);
    let stop = RecordMeta::message(StreamId(0), Side::A, 0, MIDNIGHT + 9 * SECOND);
    store.append(&RecordMeta { kind: RecordKind::StreamEnd, ..stop }, &[]).expect("stored");
    store.close().expect("closed");

    let between = |first: i64| format!("store --time {}ns..{}ns", MIDNIGHT + first * SECOND, MIDNIGHT + 5 * SECOND);
    assert_eq!(brief(folder, &between(2)), ["2 S1,complete,10,5,1", "3 S1,stale,10,5,1"]);
    run(folder, 6, &format!("store query --table book {}", between(5)));
}
