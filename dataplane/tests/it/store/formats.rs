//! Datagram records give a reader the same as a record for each message, apart from arrival indexes. `sim lanes` shows that for live
//! captures and their rings. A released store of format 1 continues in format 2.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use sluice::internal::config::capture::protocols;
use sluice::internal::history::answer::RequestServer;
use sluice::internal::store::SyncSettings;
use sluice::internal::store::scan::unpack;
use sluice::internal::wire::tri::{BlockHeader, BlockKind, HEADER_BYTES, Records, record_bytes};

use crate::support::command::{sluice_line, text};
use crate::tables::lake::batches;

/// Protocols whose generated packets have several messages, with each kind of length.
const WITH_DATAGRAMS: [&str; 4] = ["moldudp64", "cboe-pitch", "nyse-pillar", "opra"];

/// A folder for the inputs, with two folders in it. Only the stores of the second one have datagram records.
struct Pair(tempfile::TempDir);

/// The standard output of a command that must not fail. Code 3 only says that messages are missing.
#[track_caller]
fn run(folder: &Path, line: &str) -> Vec<u8> {
    let output = sluice_line(folder, line);
    assert!(matches!(output.status.code(), Some(0 | 3)), "{line}: {}", text(&output.stderr));
    output.stdout
}

impl Pair {
    fn new() -> Pair {
        let pair = Pair(tempfile::tempdir().expect("a directory"));
        pair.folders().iter().for_each(|folder| fs::create_dir(folder).expect("a directory"));
        pair
    }

    fn generated(protocol: &str) -> Pair {
        let pair = Pair::new();
        let name = if protocol == "iex-tp" { "deep" } else { protocol };
        run(pair.0.path(), &format!("feed generate --protocol {name} --messages 1500 --out day.pcap"));
        pair
    }

    fn folders(&self) -> [PathBuf; 2] {
        ["messages", "datagrams"].map(|name| self.0.path().join(name))
    }

    /// Only lanes write datagram records, and they take no frame of a big-endian file.
    fn import(&self, words: &str) {
        let [messages, datagrams] = self.folders();
        for input in words.split(' ').filter(|word| word.ends_with(".pcap")) {
            let input = messages.join(input);
            fs::write(input.with_extension("big.pcap"), big_endian(fs::read(&input).expect("a capture")))
                .expect("room");
        }

        let line = format!("feed arbitrate {words} --fingerprints 65536");
        run(&messages, &line.replace(".pcap", ".big.pcap"));
        run(&datagrams, &line);
    }

    /// What `read` gives in both folders.
    #[track_caller]
    fn same<T: PartialEq>(&self, what: &str, read: impl Fn(&Path) -> T) -> T {
        let [one, two] = self.folders().map(|folder| read(&folder));
        assert!(one == two, "the stores differ: {what}");
        two
    }

    /// Compares the packets and the rows of a selection, and returns the number of its messages.
    #[track_caller]
    fn same_exports(&self, what: &str, selection: &str) -> usize {
        let export =
            |folder: &Path, format| run(folder, &format!("store export {selection} --format {format} --out -"));
        self.same(&format!("{what}: packets of {selection}"), |folder| export(folder, "pcap"));
        let rows =
            self.same(&format!("{what}: rows of {selection}"), |folder| without_arrivals(&export(folder, "csv")));
        rows.iter().filter(|row| row.iter().any(|cell| cell == "message")).count()
    }
}

/// Turns the numbers of a little-endian pcap file.
fn big_endian(mut pcap: Vec<u8>) -> Vec<u8> {
    for field in [0..4, 4..6, 6..8, 8..12, 12..16, 16..20, 20..24] {
        pcap[field].reverse();
    }

    let mut at = 24;
    while let Some(header) = pcap.get_mut(at..at + 16) {
        let (words, _) = header.as_chunks_mut();
        at += 16 + u32::from_le_bytes(words[2]) as usize;
        words.iter_mut().for_each(|word| word.reverse());
    }
    pcap
}

fn without_arrivals(csv: &[u8]) -> Vec<Vec<String>> {
    let mut rows: Vec<Vec<String>> = text(csv).lines().map(|row| row.split(',').map(String::from).collect()).collect();
    if let Some(column) = rows[0].iter().position(|name| name == "arrival") {
        rows.iter_mut().for_each(|row| row[column].clear());
    }
    rows
}

fn segments(store: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(store).expect("a store").map(|entry| entry.expect("a file").path()).collect();
    files.retain(|file| file.extension().is_some_and(|end| end == "tri"));
    files.sort();
    files
}

/// The blocks of a segment, each from its header on.
fn blocks(segment: &[u8]) -> impl Iterator<Item = (BlockHeader, &[u8])> {
    let parse = |bytes| Some((BlockHeader::parse(bytes).ok()?, bytes));
    std::iter::successors(parse(segment), move |(header, bytes)| parse(bytes.get(header.padded_bytes()..)?))
}

/// The version of each segment, which all its blocks and its trailer must share (docs/formats/tri.md).
fn versions(store: &Path) -> Vec<u8> {
    let version = |file: &PathBuf| {
        let bytes = fs::read(file).expect("a segment");
        assert!(blocks(&bytes).all(|(_, block)| block[24] == bytes[bytes.len() - 28]), "{file:?}");
        bytes[24]
    };
    segments(store).iter().map(version).collect()
}

/// The stored bytes of the first segment's records, and those records.
fn records(store: &Path) -> (usize, Vec<u8>) {
    let segment = fs::read(&segments(store)[0]).expect("a segment");
    let (mut stored_bytes, mut all, mut own) = (0, Vec::new(), Vec::new());
    for (header, block) in blocks(&segment).filter(|(header, _)| header.kind == BlockKind::Records) {
        unpack(&header, &block[HEADER_BYTES..][..header.records_bytes as usize], &mut own).expect("undamaged");
        stored_bytes += header.records_bytes as usize;
        all.extend(&own);
    }
    (stored_bytes, all)
}

/// The second message of each datagram record that has one.
fn inner_sequences(store: &Path) -> Vec<u64> {
    let (_, records) = records(store);
    let mut rest = &records[..];
    let mut sequences = Vec::new();
    while let Some(record) = record_bytes(rest).and_then(|bytes| rest.split_off(..bytes)) {
        sequences.extend(Records::new(record).nth(1).map(|second| second.expect("valid").0.sequence));
    }
    sequences
}

#[test]
#[ignore = "slow"]
fn each_protocol_gives_the_same_exports_verdicts_and_tables() {
    for (at, name) in protocols::ABOUT.iter().map(|about| about.name).enumerate() {
        let pair = Pair::generated(name);
        run(
            pair.0.path(),
            &format!("feed split day.pcap --protocol {name} --out . --loss-a 5% --loss-b 5% --delay-b 1ms"),
        );
        pair.import(&format!("../a.pcap ../b.pcap --protocol {name} --zstd {} --out s", at % 2));

        let datagrams = inner_sequences(&pair.folders()[1].join("s")).len();
        assert!(datagrams > 50 || !WITH_DATAGRAMS.contains(&name), "{name}: only {datagrams} datagram records");
        assert_eq!(inner_sequences(&pair.folders()[0].join("s")).len(), 0, "{name}");
        assert!(pair.same_exports(name, "s") > 300, "{name}");
        pair.same(name, |folder| sluice_line(folder, "s"));
        let tables = pair.same(name, |folder| {
            run(folder, "store tables s --out lake --feed f --box b --threads 1");
            let lake = folder.join("lake");
            let rows = |table| lake.join("f").join(table).exists().then(|| batches(&lake, table));
            ["other", "trade", "add_order", "ranges"].map(rows)
        });
        assert!(tables[..3].iter().flatten().any(|rows| !rows.is_empty()), "{name}");
        assert!(sluice_line(&pair.folders()[1], "store verify s").status.success(), "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn real_captures_come_back_the_same_from_fewer_bytes() {
    let Some(data) = crate::support::data() else { return };
    for (capture, ratio_max) in [
        ("iex/TOPS16.pcapng.gz", 0.65),
        ("feeds/Ice.Mdf.iMpact.v1.1.33.Ice.Mdf.iMpact.v1.1.33.Example.pcap", 0.7),
        ("feeds/Miax.Tom.Mach.v1.9.Miax.Tom.Mach.v1.9.Example.pcap", 0.85),
        ("feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap", 0.95),
        ("framings/deribit/sample_capture_v1_6.pcapng", 1.03),
    ] {
        let pair = Pair::new();
        fs::copy(data.join(capture), pair.0.path().join("capture")).expect("a capture");
        run(pair.0.path(), "feed arbitrate capture --out merged");
        run(pair.0.path(), "store export merged --out merged.pcap");
        pair.import("../merged.pcap --zstd 1 --out s");

        assert!(pair.same_exports(capture, "s") > 1_000, "{capture}");
        let [messages, datagrams] = pair.folders().map(|folder| records(&folder.join("s")));
        let blocks = messages.1.chunks(SyncSettings::default().block_bytes);
        let in_rows: usize = blocks.map(|block| zstd::bulk::compress(block, 1).expect("memory").len()).sum();
        let stored = datagrams.0;
        assert!(
            stored as f64 <= ratio_max * in_rows as f64,
            "{capture}: {stored} bytes, and {in_rows} with plain zstd"
        );
    }
}

#[test]
#[ignore = "slow"]
fn selections_cursors_and_repairs_begin_and_end_inside_a_datagram() {
    for name in WITH_DATAGRAMS {
        let pair = Pair::generated(name);
        pair.import(&format!("../day.pcap --protocol {name} --out s"));
        let inner = inner_sequences(&pair.folders()[1].join("s"));
        let (first, end) = (inner[3], inner[9]);
        assert!(pair.same_exports(name, &format!("s --sequence {first}..{}", end - 1)) as u64 >= end - first);

        // Steps of two records stop inside some of these datagrams.
        let tail = format!("ring tail no-ring --store s --from {first} --cursor cursor --limit 2 --json");
        let lines = pair.same(name, |folder| text(&[0; 8].map(|_| run(folder, &tail)).concat()));
        let read = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let read: Vec<u64> =
            read.filter(|line| line["kind"] == "message").filter_map(|line| line["sequence"].as_u64()).collect();
        assert!(read.len() >= 7 && read.windows(2).all(|pair| pair[1] == pair[0] + 1), "{name}: {read:?}");

        for folder in pair.folders() {
            run(&folder, &format!("store export s --sequence 0..{} --out before.pcap", first - 1));
            run(&folder, &format!("store export s --sequence {end}.. --out after.pcap"));
        }
        pair.import(&format!("--side-a before.pcap after.pcap --protocol {name} --out lacking"));
        assert!(pair.same_exports(name, "lacking") < 1_500, "{name}");
        pair.folders().iter().for_each(|folder| drop(run(folder, "store repair lacking s")));
        assert_eq!(pair.same_exports(name, "lacking"), 1_500, "{name}");
    }
}

#[test]
fn requests_begin_and_end_inside_a_datagram() {
    let pair = Pair::generated("moldudp64");
    pair.import("../day.pcap --out s");
    let inner = inner_sequences(&pair.folders()[1].join("s"));
    // The first frame follows the headers of the file and of its record, and has 42 bytes before its payload.
    let session = fs::read(pair.0.path().join("day.pcap")).expect("a capture")[24 + 16 + 42..][..10].to_vec();

    for (first, end) in inner.iter().zip(&inner[1..20]) {
        let request = [&session[..], &first.to_be_bytes(), &((end - first).min(10) as u16).to_be_bytes()].concat();
        let answer = pair.same("an answer", |folder| {
            let mut packet = Vec::new();
            RequestServer::open(&folder.join("s"), "").expect("opens").answer(&request, &mut packet).expect("readable");
            packet
        });
        assert!(answer.starts_with(&request), "{first}");
    }
}

/// A folder with copies of a store that a release has written, as `s` and `original`. Also returns the folder of that release.
fn released(commit: &str, store: &str) -> Option<(tempfile::TempDir, PathBuf)> {
    let release = crate::support::data()?.join("released").join(commit);
    let folder = tempfile::tempdir().expect("a directory");
    for copy in ["s", "original"].map(|name| folder.path().join(name)) {
        fs::create_dir(&copy).expect("a directory");
        for file in fs::read_dir(release.join(store)).expect("a released store").map(|file| file.expect("a file")) {
            fs::write(copy.join(file.file_name()), fs::read(file.path()).expect("readable")).expect("room");
        }
    }
    Some((folder, release))
}

fn messages_in(folder: &Path, store: &str) -> usize {
    text(&run(folder, &format!("store export {store} --format csv --out -"))).matches(",message,").count()
}

#[test]
fn a_crashed_segment_keeps_format_1_and_a_capture_and_an_import_continue_in_format_2() {
    let Some((folder, _)) = released("39fc011", "store-killed") else { return };
    let folder = folder.path();
    let config = format!(
        "core = [{{ name = 'all', cpu = 0 }}]
         store = [{{ name = 'main', path = 's', core = 'all', segment = '4MiB', format = 1 }}]
         [[feed]]
         name = 'deep'
         protocol = 'iex-tp'
         core = 'all'
         store = 'main'
         side = [{{ name = 'A', source = 'file', file = 'deep.pcap', core = 'all' }}]
         {}",
        crate::support::control("listen = '127.0.0.1:0'")
    );
    fs::write(folder.join("run.toml"), config).expect("room");
    run(folder, "feed generate --protocol deep --messages 200 --out deep.pcap");
    run(folder, "feed generate --protocol moldudp64 --messages 300 --out mold.pcap");

    for line in ["check run.toml", "run run.toml", "feed arbitrate mold.pcap --out s --store-format 1"] {
        let output = sluice_line(folder, line);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success() && printed.contains("is 1, but format 2 is written"), "{line}: {printed}");
    }
    assert_eq!(versions(&folder.join("s")), [1, 2, 2]);
    assert!(sluice_line(folder, "store verify s").status.success());
    assert_eq!(messages_in(folder, "s"), messages_in(folder, "original") + 500);

    assert!(sluice_line(folder, "feed arbitrate mold.pcap --out new --store-format 2").stderr.is_empty());
    assert_eq!(sluice_line(folder, "feed arbitrate mold.pcap --out s --store-format 3").status.code(), Some(2));
}

#[test]
fn a_repair_continues_a_released_store_in_format_2() {
    let Some((folder, release)) = released("a4590974", "store-lapped") else { return };
    let folder = folder.path();
    fs::copy(release.join("whole.pcap.gz"), folder.join("whole.pcap.gz")).expect("a capture");

    run(folder, "store repair s whole.pcap.gz");
    assert_eq!(versions(&folder.join("s")), [1, 2]);
    assert_eq!(messages_in(folder, "s"), messages_in(folder, "original") + 141);
    assert!(sluice_line(folder, "s").status.success());
}

#[test]
fn a_salvaged_segment_keeps_format_1() {
    // In the segment's header, and in the first records.
    for (offset, expected) in [(40, &[1, 1][..]), (4_300, &[1, 1, 2])] {
        let Some((folder, _)) = released("46c544ff", "store-repaired") else { return };
        let folder = folder.path();
        let first = segments(&folder.join("s")).remove(0);
        let mut bytes = fs::read(&first).expect("a segment");
        bytes[offset] ^= 4;
        fs::write(&first, bytes).expect("room");

        let repair = "store repair s original --time 2024-03-15T13:29:50.000266204Z..2024-03-15T13:29:58.080260912Z";
        assert!(sluice_line(folder, repair).status.success(), "{offset}");
        assert!(sluice_line(folder, "store verify s").status.success(), "{offset}");
        assert_eq!(versions(&folder.join("s")), expected);
        assert_eq!(messages_in(folder, "s"), messages_in(folder, "original"));
    }
}
