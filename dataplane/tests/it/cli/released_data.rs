//! Data of released versions: this version reads all of it, complete and unchanged.

use std::collections::HashMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, UNIX_EPOCH};

use sha2::{Digest, Sha256};

use crate::support;
use crate::support::ring::mirrors::{Shm, Sluice, tcp_address, until};

/// The commits of the releases.
const FIRST: &str = "39fc011";
const SECOND: &str = "ab1974bc";

/// A copy of what one released version wrote, named after its commit; removed at the end.
struct Released {
    folder: tempfile::TempDir,
}

impl Released {
    fn copy(commit: &str) -> Option<Released> {
        let source = support::data()?.join("released").join(commit);
        if !source.is_dir() {
            support::skip(&format!("no released data at {}", source.display()), true);
            return None;
        }
        let folder = tempfile::tempdir().expect("a directory");
        copy(&source, folder.path());
        Some(Released { folder })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The rows that the released version printed of a store.
    fn printed(&self, name: &str) -> Rows {
        let file = std::fs::File::open(self.path(name)).expect("the released version's own rows");
        let mut text = String::new();
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("text");
        Rows::read(&text)
    }

    /// Runs `sluice` in the folder; it must end with 0.
    fn sluice(&self, args: &[&str]) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sluice"));
        let output: Output = command.current_dir(self.folder.path()).args(args).output().expect("the binary runs");
        assert!(output.status.success(), "sluice {}: {output:?}", args.join(" "));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Adds 2,000 messages to a store with `sluice run`. `keys` are further lines of its `[[store]]`.
    fn capture_into(&self, store: &str, keys: &str) {
        self.sluice(&["feed", "generate", "--protocol", "deep", "--messages", "2k", "--out", "more.pcapng"]);
        let config = format!(
            "[control]\nlisten = \"127.0.0.1:0\"\n[[core]]\nname = \"all\"\ncpu = 0\n\
             [[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"all\"\nstore = \"main\"\n\
             [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"more.pcapng\"\ncore = \"all\"\n\
             [[store]]\nname = \"main\"\npath = \"{store}\"\ncore = \"all\"\nsegment = \"4MiB\"\n{keys}"
        );
        std::fs::write(self.path("run.toml"), config).expect("writes");
        self.sluice(&["run", "run.toml"]);
    }

    /// The names in a folder that end with `suffix`, sorted.
    fn names(&self, folder: &str, suffix: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(folder)).expect("a folder");
        let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text"));
        let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix)).collect();
        names.sort();
        names
    }
}

/// Copies a folder's files, all writable.
fn copy(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).expect("a folder").map(|entry| entry.expect("an entry")) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            std::fs::create_dir(&target).expect("a folder");
            copy(&entry.path(), &target);
        } else {
            std::fs::write(&target, std::fs::read(entry.path()).expect("reads")).expect("writes");
        }
    }
}

/// A table with a header line. Later versions may add columns, so that fields are found by name.
struct Rows {
    columns: HashMap<String, usize>,
    rows: Vec<csv::StringRecord>,
}

impl Rows {
    fn read(text: &str) -> Rows {
        let mut reader = csv::Reader::from_reader(text.as_bytes());
        let header = reader.headers().expect("a header").clone();
        let columns = header.iter().enumerate().map(|(at, name)| (name.to_string(), at)).collect();
        Rows { columns, rows: reader.records().map(|row| row.expect("a row")).collect() }
    }

    /// Fails unless these rows begin with all of `released`, field by field.
    fn begin_with(&self, released: &Rows) {
        assert!(self.rows.len() >= released.rows.len(), "{} rows of {}", self.rows.len(), released.rows.len());
        for (name, &theirs) in &released.columns {
            let ours = *self.columns.get(name).unwrap_or_else(|| panic!("no column {name}"));
            for (number, (row, released)) in self.rows.iter().zip(&released.rows).enumerate() {
                assert_eq!(&row[ours], &released[theirs], "row {number}, column {name}");
            }
        }
    }

    fn field(&self, row: usize, name: &str) -> &str {
        &self.rows[row][self.columns[name]]
    }
}

#[test]
fn a_released_store_is_read_record_by_record() {
    let Some(released) = Released::copy(FIRST) else { return };
    let printed = released.printed("store.csv.gz");
    assert_eq!(printed.rows.len(), 19_973);
    // The released version printed the stream's sequences: all but the record of its end, which has none.
    let rows = Rows::read(&released.sluice(&["store", "query", "store", "--sequence", "1.."]));
    rows.begin_with(&printed);
    assert_eq!(rows.rows.len(), printed.rows.len());
    let all = Rows::read(&released.sluice(&["store", "query", "store"]));
    all.begin_with(&printed);
    assert_eq!((all.rows.len(), all.field(19_973, "kind")), (19_974, "stream_end"));
    released.sluice(&["store", "verify", "store"]);
    let info: serde_json::Value =
        serde_json::from_str(&released.sluice(&["store", "info", "store", "--json"])).expect("JSON");
    let stream = &info["streams"][0];
    assert_eq!((&stream["data_records"], &stream["mark_records"]), (&19_940.into(), &34.into()));
    assert_eq!((&stream["first_sequence"], &stream["last_sequence"]), (&1.into(), &20_000.into()));
}

#[test]
fn a_released_store_whose_writer_was_killed_is_read_and_continued() {
    let Some(released) = Released::copy(FIRST) else { return };
    let printed = released.printed("store-killed.csv.gz");
    assert_eq!(printed.rows.len(), 99_801);
    let query = ["store", "query", "store-killed"];
    let before = Rows::read(&released.sluice(&query));
    before.begin_with(&printed);
    assert_eq!(before.rows.len(), printed.rows.len());
    released.capture_into("store-killed", "");
    let after = Rows::read(&released.sluice(&query));
    after.begin_with(&printed);
    let more = printed.rows.len()..after.rows.len();
    let messages = more.clone().filter(|&row| after.field(row, "kind") == "message").count();
    assert_eq!(messages, 2_000);
    let arrival = |row: usize| after.field(row, "arrival").parse::<u64>().expect("a number");
    assert_eq!(arrival(more.start), arrival(more.start - 1) + 1, "the new records come behind the old ones");
    released.sluice(&["store", "verify", "store-killed"]);
}

/// Compares files with the sums that the released version's files have.
fn holds_the_sums(released: &Released, folder: &str, count: usize) {
    let sums = std::fs::read_to_string(released.path("ledgers.sha256")).expect("the sums");
    assert_eq!(sums.lines().count(), count);
    for line in sums.lines() {
        let (sum, name) = line.split_once("  ").expect("a sum and a name");
        let bytes = std::fs::read(released.path(folder).join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        let ours: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(ours, sum, "{name}");
    }
}

#[test]
fn released_ledgers_are_exported_and_served() {
    let Some(released) = Released::copy(FIRST) else { return };
    released.sluice(&["ledger", "export", "ledgers", "--out", "exported"]);
    holds_the_sums(&released, "exported", 12);
    let address = tcp_address();
    let directory = released.path("ledgers");
    let mut serve = vec!["ledger", "serve", "--listen", &address, "--data-dir", directory.to_str().expect("text")];
    // The source continues where the released version's ended.
    serve.extend(["--start-ledger", "13", "--synthetic-size", "20480", "--synthetic-interval", "50ms"]);
    let server = Sluice::start(&serve);
    until("the server listens", || server.log().contains("serving ledgers").then_some(()));
    let url = format!("ws://{address}");
    released.sluice(&["ledger", "follow", &url, "--start", "1", "--end", "13", "--out", "followed"]);
    holds_the_sums(&released, "followed", 12);
    assert!(released.path("followed/ledger-13.xdr").is_file(), "the next ledger comes behind the stored ones");
    assert_eq!(server.terminate(), Some(0));
}

#[test]
fn a_released_ring_is_read_after_its_producer_was_killed() {
    let Some(released) = Released::copy(FIRST) else { return };
    let lines = released.sluice(&["ring", "tail", "ring", "--from", "oldest", "--json"]);
    let records = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let sequences: Vec<u64> = records.filter_map(|record| record["ring_sequence"].as_u64()).collect();
    assert_eq!(sequences, (564_395..=568_490).collect::<Vec<u64>>());
}

#[test]
fn a_released_ring_is_recorded_from_its_first_message() {
    let Some(released) = Released::copy(FIRST) else { return };
    let lines = released.sluice(&["ring", "tail", "ring", "--from", "oldest"]);
    assert!(lines.lines().filter(|line| line.contains(" message ")).all(|line| line.contains(" iex-tp/")));
    let recorded = released.sluice(&["ring", "record", "ring", "--out", "recorded"]);
    assert_eq!(recorded, "recorded: 4094 messages recorded\n");
}

/// The stores of the second release, with their numbers of records.
const STORES: [(&str, usize); 3] = [("store-zstd", 18_470), ("store-groups", 61), ("store-ring", 2_965)];

/// Gives the only segment of a store the time that its index has for it: a copy has another time, so its entry does not count.
fn restore_time(released: &Released, store: &str) -> PathBuf {
    let name = released.names(store, ".tri").remove(0);
    let index = std::fs::read(released.path(store).join("segments.index")).expect("an index");
    // docs/formats/tri.md: header, length and checksum of the entry, the name with its length, length of the file.
    let at = 16 + 16 + 2 + name.len() + 8;
    let modified_ns = u64::from_le_bytes(*index[at..].first_chunk().expect("a time"));
    let segment = released.path(store).join(name);
    let file = std::fs::File::options().write(true).open(&segment).expect("a segment");
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(modified_ns)).expect("our own file");
    segment
}

#[test]
fn stores_of_the_second_release_are_read_with_and_without_their_index() {
    let Some(released) = Released::copy(SECOND) else { return };
    for (store, records) in STORES {
        let printed = released.printed(&format!("{store}.csv.gz"));
        let has_all_rows = || {
            let rows = Rows::read(&released.sluice(&["store", "query", store]));
            rows.begin_with(&printed);
            assert_eq!((rows.rows.len(), printed.rows.len()), (records, records), "{store}");
        };
        let totals = || {
            let reader = sluice::store::Reader::open(&released.path(store)).expect("a store");
            format!("{:?} {:?} {:?}", reader.segments()[0].summary, reader.streams(), reader.damage())
        };
        has_all_rows();
        let of_the_footer = totals();
        let segment = restore_time(&released, store);
        has_all_rows();
        released.sluice(&["store", "verify", store]);
        // Now only the index has the totals.
        let bytes = std::fs::metadata(&segment).expect("a segment").len();
        std::fs::write(&segment, vec![0; bytes as usize]).expect("writes");
        restore_time(&released, store);
        assert_eq!(totals(), of_the_footer, "{store}");
    }
}

#[test]
fn released_keys_of_groups_select_the_same_records() {
    let Some(released) = Released::copy(SECOND) else { return };
    let printed = released.printed("store-groups.csv.gz");
    let column = printed.columns["stream"];
    let keys: std::collections::BTreeSet<&str> = printed.rows.iter().map(|row| &row[column]).collect();
    assert_eq!(keys.len(), 9);
    for key in keys {
        let of_key = printed.rows.iter().filter(|row| &row[column] == key).cloned().collect();
        let expected = Rows { columns: printed.columns.clone(), rows: of_key };
        let rows = Rows::read(&released.sluice(&["store", "query", "store-groups", "--stream", key]));
        rows.begin_with(&expected);
        assert_eq!(rows.rows.len(), expected.rows.len(), "{key}");
    }
}

#[test]
fn a_segment_that_a_release_has_handed_over_is_not_uploaded_again() {
    let Some(released) = Released::copy(SECOND) else { return };
    let old = released.names("store-zstd", ".tri");
    released.capture_into("store-zstd", &format!("upload = {:?}\n", released.path("uploaded")));
    let mut new = released.names("store-zstd", ".tri");
    new.retain(|name| !old.contains(name));
    assert_eq!((old.len(), new.len()), (1, 1));
    assert_eq!(released.names("uploaded", ".tri"), new);
    let list = std::fs::read_to_string(released.path("store-zstd/segments.handed-over")).expect("the list");
    assert_eq!(list.lines().collect::<Vec<_>>(), [&old[0], &new[0]]);
    Rows::read(&released.sluice(&["store", "query", "store-zstd"])).begin_with(&released.printed("store-zstd.csv.gz"));
    released.sluice(&["store", "verify", "store-zstd"]);
}

#[test]
fn a_released_cursor_continues_at_its_message() {
    let Some(released) = Released::copy(SECOND) else { return };
    let (ring, store) = (Shm::new("released-cursor"), released.path("store-zstd"));
    let store = store.to_str().expect("text");
    // The ring stays empty, because the player waits for more readers. So all messages come from the store.
    let player = Sluice::start(&["ring", "play", store, ring.text(), "--readers", "2"]);
    until("the ring exists", || {
        support::command::sluice(&["ring", "stat", ring.text()]).status.success().then_some(())
    });
    let tail = ["ring", "tail", ring.text(), "--store", store, "--cursor", "cursor.json", "--json"];
    let lines = released.sluice(&[&tail[..], &["--count", "500", "--idle", "60s"]].concat());
    let records = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let sequences: Vec<u64> = records.filter_map(|record| record["sequence"].as_u64()).collect();
    assert_eq!(sequences, (100..600).collect::<Vec<u64>>());
    player.terminate();
}

#[test]
fn real_ledgers_of_the_second_release_are_exported_and_served() {
    let Some(released) = Released::copy(SECOND) else { return };
    released.sluice(&["ledger", "export", "ledgers", "--out", "exported"]);
    holds_the_sums(&released, "exported", 28);
    // The archive belongs to this command of the release. Now it reads a pipe: a node that has no new ledger.
    assert!(Command::new("mkfifo").arg(released.path("ledgers.xdr")).status().expect("runs").success());
    let _node = std::fs::File::options().read(true).write(true).open(released.path("ledgers.xdr")).expect("a pipe");
    let address = tcp_address();
    let mut serve = vec!["ledger", "serve", "--listen", &address, "--data-dir", "ledgers", "--source", "pipe"];
    serve.extend(["--pipe-cmd", "cat ledgers.xdr >&3", "--network-passphrase", "(V) (;,,;) (V)"]);
    let server = Sluice::start_in(released.folder.path(), &serve);
    until("the server listens", || server.log().contains("serving ledgers").then_some(()));
    let url = format!("ws://{address}");
    released.sluice(&["ledger", "follow", &url, "--start", "2", "--end", "29", "--out", "followed"]);
    holds_the_sums(&released, "followed", 28);
    assert_eq!(server.terminate(), Some(0));
}

#[test]
fn released_configurations_are_accepted() {
    for commit in [FIRST, SECOND] {
        let Some(released) = Released::copy(commit) else { return };
        let names = released.names("surface", ".toml");
        assert_eq!(names.len(), 13, "{commit}");
        for name in names {
            let text = std::fs::read_to_string(released.path("surface").join(&name)).expect("reads");
            let config = sluice::config::parse(&text).unwrap_or_else(|error| panic!("{commit} {name}: {error:?}"));
            assert_eq!(sluice::config::check(&config), [], "{commit} {name}");
        }
    }
}

/// `cargo xtask surface --check` compares the list with the program. But a commit can delete a line from both.
#[test]
fn the_list_of_names_has_every_released_line() {
    let Some(released) = Released::copy(SECOND) else { return };
    let today: std::collections::HashSet<&str> =
        include_str!("../../../../docs/reference/surface.txt").lines().collect();
    let list = std::fs::read_to_string(released.path("surface/surface.txt")).expect("reads");
    // An argument or a key that has become optional breaks no command line and no file.
    let is_optional = |line: &str| {
        let rest = line.strip_suffix(": required").or_else(|| line.strip_suffix(", required"));
        rest.is_some_and(|line| today.contains(line))
    };
    // The one default that has changed on purpose: a core that only records naps. docs/operating/upgrade.md has it.
    let is_idle =
        |line: &str| line == "key core[].idle: string, default \"park\"" && today.contains("key core[].idle: string");
    let is_there = |line: &str| today.contains(line) || is_optional(line) || is_idle(line);
    let missing: Vec<&str> = list.lines().filter(|line| !line.starts_with('#') && !is_there(line)).collect();
    assert_eq!(missing, [""; 0]);
}
