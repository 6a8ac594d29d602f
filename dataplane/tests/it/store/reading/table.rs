//! Each way of reading a store, against each kind of damage. The tests of C and Python have the same table.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use sluice::internal::store::{Answer, QueryResult, RecordKind, Selection};

use super::*;
use crate::store::serve::Server;
use crate::support::Process;
use crate::support::command::{SLUICE, command_in, text};
use crate::support::wait::BOUND;

const MESSAGES: u64 = 280;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Query,
    Export(&'static str),
    Verify,
    Arbitrate,
    /// `curl --fail` with a format.
    Http(&'static str),
    /// The same for all bytes as a range.
    HttpRange,
    RingPlay,
    /// Without a ring.
    RingTail,
    Library,
}

const WAYS: &[Way] = &[
    Way::Query,
    Way::Export("csv"),
    Way::Export("pcapng"),
    Way::Export("parquet"),
    Way::Verify,
    Way::Arbitrate,
    Way::Http("csv"),
    Way::Http("pcap"),
    Way::Http("arrow"),
    Way::HttpRange,
    Way::RingPlay,
    Way::RingTail,
    Way::Library,
];

/// What a program sees of a reading.
#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    /// With the number of messages, if the output is text.
    Success(Option<u64>),
    Incomplete,
    /// Another failure, with its text.
    Failed(String),
}

/// The program, with a limit of open files.
pub(super) fn limited(descriptors: Option<u32>) -> Command {
    let Some(descriptors) = descriptors else { return command_in(Path::new("."), &[]) };
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -n {descriptors} && exec \"$0\" \"$@\""), SLUICE]).stdin(Stdio::null());
    command
}

/// A reading of the store `s` in a folder.
struct Reading<'a> {
    folder: &'a Path,
    descriptors: Option<u32>,
}

impl Reading<'_> {
    /// Calls `meanwhile` when the first record has come. The reader cannot finish before it returns.
    fn read(&self, way: Way, meanwhile: impl FnOnce()) -> Outcome {
        let _ = fs::remove_dir_all(self.folder.join("merged"));
        match way {
            Way::Query => self.command(&["store", "query", "s"], Some(",message,"), meanwhile),
            Way::Export(format) => {
                let row = (format == "csv").then_some(",message,");
                self.command(&["store", "export", "s", "--format", format, "--out", "-"], row, meanwhile)
            }
            Way::Verify => self.command(&["store", "verify", "s"], None, meanwhile),
            Way::Arbitrate => self.command(&["feed", "arbitrate", "s", "s", "--out", "merged"], None, meanwhile),
            Way::Http(format) => self.curl(format, &[], meanwhile),
            Way::HttpRange => self.curl("csv", &["--range", "0-"], meanwhile),
            Way::RingPlay => {
                let play =
                    ["ring", "play", "s", "ring", "--flat-out", "--readers=0", "--capacity=4096", "--arena=4MiB"];
                self.command(&play, None, meanwhile)
            }
            Way::RingTail => {
                self.command(&["ring", "tail", "ring", "--store", "s", "--from", "oldest"], None, meanwhile)
            }
            Way::Library => self.library(meanwhile),
        }
    }

    fn command(&self, args: &[&str], row: Option<&str>, meanwhile: impl FnOnce()) -> Outcome {
        run(limited(self.descriptors).args(args).current_dir(self.folder), row, &[3], meanwhile)
    }

    /// curl ends with 22 for an error status, and with 18 for an answer that is cut off.
    fn curl(&self, format: &str, more: &[&str], meanwhile: impl FnOnce()) -> Outcome {
        let server = Server::start_with(limited(self.descriptors), &self.folder.join("s"), &[]);
        let url = format!("http://{}/records?format={format}", server.address());
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--max-time", &BOUND.as_secs().to_string(), &url]).args(more);
        run(curl.stdin(Stdio::null()), (format == "csv").then_some(",message,"), &[18, 22], meanwhile)
    }

    fn library(&self, meanwhile: impl FnOnce()) -> Outcome {
        let (mut answer, mut messages) = (Answer::open(&self.folder.join("s"), &Selection::default()).unwrap(), 0);
        meanwhile();
        while let Some(result) = answer.step().unwrap() {
            match result {
                QueryResult::Record(record) => messages += u64::from(record.header.kind == RecordKind::Message),
                QueryResult::Damage(_) => return Outcome::Incomplete,
            }
        }
        Outcome::Success(Some(messages))
    }
}

/// `row` is a text in each line with a message. `incomplete` are the exit codes of an incomplete result.
fn run(command: &mut Command, row: Option<&str>, incomplete: &[i32], meanwhile: impl FnOnce()) -> Outcome {
    let mut child = Process::start_to(command, Stdio::piped());
    let (mut out, mut bytes) = (BufReader::new(child.output()), Vec::new());
    out.fill_buf().unwrap();
    meanwhile();
    out.read_to_end(&mut bytes).unwrap();
    let output = child.finish();
    match output.status.code() {
        Some(0) => Outcome::Success(row.map(|row| text(&bytes).matches(row).count() as u64)),
        Some(code) if incomplete.contains(&code) => Outcome::Incomplete,
        code => Outcome::Failed(format!("{code:?}: {}", text(&output.stderr))),
    }
}

#[derive(Clone, Copy, Debug)]
enum Harm {
    Missing,
    Zeroed,
    /// Its second half has only zeros.
    HalfZeroed,
    /// To this many bytes. Blocks end at multiples of 4,096.
    Cut(usize),
    Overwritten,
    /// A second box has stored the same messages, and one of its segments is in the store.
    Doubled,
    /// It was empty, and a new writer has renamed it.
    SetAside,
    /// Its name is a link to nothing.
    Unlinked,
    /// It has the content of the segment before.
    Replaced,
}

/// Each harm, with the places of the segments that get it. Nothing shows that the first or the last segment was deleted.
const HARMS: [(Harm, &[usize]); 11] = [
    (Harm::Missing, &[2]),
    (Harm::Zeroed, &[0, 2, LAST]),
    (Harm::HalfZeroed, &[2, LAST]),
    (Harm::Cut(0), &[0, LAST]),
    (Harm::Cut(4096 + 8192), &[2, LAST]),
    (Harm::Cut(15_000), &[0]),
    (Harm::Overwritten, &[2]),
    (Harm::Doubled, &[2]),
    (Harm::SetAside, &[0, LAST]),
    (Harm::Unlinked, &[LAST]),
    (Harm::Replaced, &[LAST]),
];
const LAST: usize = 4;

/// Calls `check` with a folder for each harm, with and without the store's index, and with the sequences of the harmed segment.
fn each_harmed_store(check: impl Fn(&Path, &str, (u64, u64)) + Sync) {
    let originals = tempfile::tempdir().unwrap();
    let [own, other] = ["own", "other"].map(|name| originals.path().join(name));
    [&own, &other].into_iter().for_each(|path| write_store(path, SESSION, MESSAGES));
    assert_eq!(sealed(&own).len(), LAST + 1);
    let each = |has_index: bool| {
        for (harm, place) in HARMS.iter().flat_map(|(harm, places)| places.iter().map(move |place| (*harm, *place))) {
            let folder = tempfile::tempdir().unwrap();
            let store = folder.path().join("s");
            let segment = &copy_store(&own, &store)[place];
            let had = sequences(segment);
            match harm {
                Harm::Missing => fs::remove_file(segment).unwrap(),
                Harm::Zeroed => rot(segment, |bytes| bytes.fill(0)),
                Harm::HalfZeroed => rot(segment, |bytes| bytes[15_000..].fill(0)),
                Harm::Cut(length) => rot(segment, |bytes| bytes.truncate(length)),
                Harm::Overwritten => rot(segment, |bytes| bytes[9_000..9_008].fill(0xff)),
                Harm::SetAside => {
                    fs::write(segment, b"").unwrap();
                    SyncStore::create(&store, SyncSettings::default()).unwrap().close().unwrap();
                }
                Harm::Unlinked => {
                    fs::remove_file(segment).unwrap();
                    std::os::unix::fs::symlink("nothing", segment).unwrap();
                }
                Harm::Replaced => _ = fs::copy(&sealed(&own)[place - 1], segment).unwrap(),
                Harm::Doubled => {
                    let foreign = &sealed(&other)[place];
                    fs::copy(foreign, store.join(foreign.file_name().unwrap())).unwrap();
                }
            }
            if !has_index {
                fs::remove_file(store.join("segments.index")).unwrap();
            }
            check(folder.path(), &format!("{harm:?} segment {place}, index: {has_index}"), had);
        }
    };
    std::thread::scope(|scope| [true, false].map(|has_index| scope.spawn(move || each(has_index))).map(drop));
}

#[test]
#[ignore = "slow"]
fn no_way_of_reading_a_harmed_store_ends_as_a_success() {
    each_harmed_store(|folder, harm, _| {
        for &way in WAYS {
            assert_eq!(Reading { folder, descriptors: None }.read(way, || ()), Outcome::Incomplete, "{way:?}, {harm}");
        }
    });
}

#[test]
#[ignore = "slow"]
fn only_harm_in_the_asked_range_makes_an_answer_incomplete() {
    each_harmed_store(|folder, harm, (first, last)| {
        let time = |sequence: u64| BEGIN_NS + sequence as i64 * 1_000_000;
        let (elsewhere, inside) = (if first == 1 { (last + 3, last + 9) } else { (1, first - 3) }, (first, last));
        for ((first, last), is_whole) in [(elsewhere, true), (inside, false)] {
            let wanted = if is_whole { Outcome::Success(Some(last - first + 1)) } else { Outcome::Incomplete };
            for range in [format!("--sequence={first}..{last}"), format!("--time={}..{}", time(first), time(last))] {
                let got = Reading { folder, descriptors: None }.command(
                    &["store", "query", "s", &range],
                    Some(",message,"),
                    || (),
                );
                assert_eq!(got, wanted, "{range}, {harm}");
            }
        }
        for command in [&["query", "s"][..], &["export", "s", "--out", "a.csv"]] {
            let args = [&["store"], command, &["--partial"]].concat();
            assert_eq!(
                Reading { folder, descriptors: None }.command(&args, None, || ()),
                Outcome::Success(None),
                "{harm}"
            );
        }
    });
}

#[test]
fn no_way_of_reading_ends_as_a_success_when_the_store_is_pruned_meanwhile() {
    let original = tempfile::tempdir().unwrap();
    write_large_store(original.path());
    // The others have read a store of this size before their first byte.
    for way in [Way::Query, Way::Export("csv"), Way::Export("pcapng"), Way::Http("csv"), Way::RingTail, Way::Library] {
        let folder = tempfile::tempdir().unwrap();
        let segments = copy_store(original.path(), &folder.path().join("s"));
        let prune = || segments[..segments.len() - 1].iter().for_each(|segment| fs::remove_file(segment).unwrap());
        assert_eq!(
            Reading { folder: folder.path(), descriptors: None }.read(way, prune),
            Outcome::Incomplete,
            "{way:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn pruned_history_a_copy_and_few_descriptors_leave_each_reading_complete() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("s");
    write_store(&store, SESSION, 2_000);
    let segments = sealed(&store);
    let messages = 2_000 - sequences(&segments[0]).1;
    fs::remove_file(&segments[0]).unwrap();
    fs::copy(&segments[2], store.join("a copy.tri")).unwrap();
    // Only the footer's checksum and place are lost.
    rot(&segments[4], |bytes| bytes.truncate(bytes.len() - 8));
    fs::remove_file(store.join("segments.index")).unwrap();
    for &way in WAYS.iter().filter(|way| ![Way::Verify, Way::Arbitrate].contains(way)) {
        let got = Reading { folder: folder.path(), descriptors: Some(16) }.read(way, || ());
        assert!([Outcome::Success(None), Outcome::Success(Some(messages))].contains(&got), "{way:?}: {got:?}");
    }
}

#[test]
fn a_lack_of_descriptors_is_never_called_damage() {
    let folder = tempfile::tempdir().unwrap();
    write_store(&folder.path().join("s"), SESSION, MESSAGES);
    for way in [Way::Query, Way::Export("csv"), Way::Verify] {
        match (Reading { folder: folder.path(), descriptors: Some(4) }).read(way, || ()) {
            Outcome::Failed(said) => {
                assert!(said.starts_with("Some(4)") && said.contains("Too many open files"), "{said}")
            }
            got => panic!("{way:?}: {got:?}"),
        }
    }
}

#[test]
fn a_query_ends_after_a_signal_although_no_program_reads_its_output() {
    let folder = tempfile::tempdir().unwrap();
    write_store(folder.path(), SESSION, MESSAGES);
    let mut child =
        Process::start_to(command_in(Path::new("."), &["store", "query"]).arg(folder.path()), Stdio::piped());
    let mut pipe = child.output();
    pipe.read_exact(&mut [0]).unwrap();
    child.signal(nix::sys::signal::Signal::SIGTERM);
    assert_eq!(child.wait().code(), Some(3));
}
