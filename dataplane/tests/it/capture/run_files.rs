//! `sluice run` over capture files: the stored messages, and the exit codes.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};
use sluice::internal::sys::process::cpu;
use sluice::internal::wire::packet::LinkType;
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::command::{SLUICE, command_in, sluice};
use crate::support::frames::Udp;
use crate::support::memory_queue::Scripted;
use crate::support::pipeline::{reread, sides, write_pcap};
use crate::support::{Process, control};

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 192, 0, 1);
const PORT: u16 = 10_378;
/// A pool that fits into the memory which a plain user may lock.
const STORE: &str = "segment = \"4MiB\"\nblock = \"128KiB\"\nblocks_in_flight = 8\n";

/// A folder with a configuration of one feed that reads `file` into `store`.
struct Case {
    folder: tempfile::TempDir,
}

impl Case {
    fn new(file: &Path, feed: &str, side: &str) -> Case {
        let folder = tempfile::tempdir().expect("a folder");
        let cpus = cpu::allowed();
        let (first, last) = (cpus[0], *cpus.last().expect("at least one CPU"));
        let work = if first == last { "c" } else { "d" };
        let mut text = format!("[[core]]\nname = \"c\"\ncpu = {first}\n");
        if first != last {
            text += &format!("[[core]]\nname = \"d\"\ncpu = {last}\n");
        }
        text += &format!("[[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nstore = \"main\"\n{feed}\n");
        let file = file.display();
        text += &format!("[[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"{file}\"\ncore = \"c\"\n{side}\n");
        text += &format!("[[store]]\nname = \"main\"\npath = \"disk/store\"\ncore = \"{work}\"\n{STORE}");
        text += &control("listen = '127.0.0.1:0'");
        std::fs::write(folder.path().join("run.toml"), text).expect("writable");
        std::fs::create_dir(folder.path().join("disk")).expect("writable");
        Case { folder }
    }

    fn store(&self) -> PathBuf {
        self.folder.path().join("disk/store")
    }

    fn run(&self, more: &[&str]) -> Ended {
        let mut command = command_in(self.folder.path(), &[&["run", "run.toml"], more].concat());
        if !more.contains(&"--report") {
            command.args(["--report", "report.json"]);
        }
        self.ended(command)
    }

    /// The same with a file system of `mib` MiB below `disk`, of which another file takes `filled` MiB for the first two seconds.
    /// `None` where the host forbids it.
    fn run_on_small_disk(&self, mib: u32, filled: u32) -> Option<Ended> {
        let namespace = ["--user", "--map-root-user", "--mount"];
        let allowed = Command::new("unshare").args(namespace).arg("true").stderr(Stdio::null()).status();
        if !allowed.is_ok_and(|status| status.success()) {
            crate::support::skip("no mount namespace for this user (unshare --user --mount)", false);
            return None;
        }
        let mut command = Command::new("unshare");
        let words = "mount -t tmpfs -o size=$1m tmpfs disk && head -c $2m /dev/zero > disk/filler || exit 9
            (sleep 2; rm disk/filler) > /dev/null 2>&1 &
            exec \"$0\" run run.toml --report report.json";
        let [mib, filled] = [mib, filled].map(|mib| mib.to_string());
        command.args(namespace).args(["sh", "-c", words, SLUICE, &mib, &filled]);
        Some(self.ended(command))
    }

    fn ended(&self, mut command: Command) -> Ended {
        let output = Process::run(command.current_dir(self.folder.path()).stdin(Stdio::null()));
        let report = std::fs::read_to_string(self.folder.path().join("report.json")).unwrap_or_default();
        Ended { output, report: serde_json::from_str(&report).unwrap_or_default() }
    }
}

struct Ended {
    output: Output,
    report: Value,
}

impl Ended {
    fn code(&self) -> Option<i32> {
        self.output.status.code()
    }

    /// The last line of standard error.
    fn last(&self) -> String {
        let text = String::from_utf8_lossy(&self.output.stderr);
        text.lines().last().unwrap_or_default().to_string()
    }
}

/// A reported input, where the data folder is there.
fn reported(name: &str) -> Option<PathBuf> {
    Some(crate::support::data()?.join("reported/captures").join(name))
}

/// Every frame of a file: stamp, captured bytes, bytes on the wire.
fn frames(path: &Path) -> Vec<(i64, Vec<u8>, u32)> {
    let mut source = FileSource::open(&path.to_string_lossy()).expect("a capture");
    let mut frames = Vec::new();
    while let Some(packet) = source.next().expect("readable") {
        frames.push((packet.capture_ns, packet.data.to_vec(), packet.original_bytes));
    }
    frames
}

/// The frames of side A that a store holds, through an export.
fn stored_frames(case: &Case) -> Vec<(i64, Vec<u8>, u32)> {
    let out = case.folder.path().join("out.pcapng");
    let store = case.store();
    let args =
        ["store", "export", store.to_str().expect("ASCII"), "--stream", "raw/deep/A", "--format", "pcapng", "--out"];
    let done = sluice(&[&args[..], &[out.to_str().expect("ASCII")]].concat());
    assert!(done.status.success(), "{done:?}");
    frames(&out)
}

#[test]
fn cut_frames_are_stored_with_their_true_length() {
    let Some(file) = reported("some-cut.pcap") else { return };
    let case = Case::new(&file, "record = \"raw\"", "");
    let ended = case.run(&[]);
    assert_eq!(ended.code(), Some(0), "{}", ended.last());
    let expected = frames(&file);
    assert_eq!(expected.len(), 200);
    assert!(expected.iter().any(|(_, data, wire)| data.len() < *wire as usize), "no frame of it is cut");
    assert!(stored_frames(&case) == expected, "the frames as the file has them");
}

#[test]
fn a_user_with_a_small_memory_lock_limit_stores_every_frame() {
    let Some(file) = reported("some-cut.pcap") else { return };
    let case = Case::new(&file, "record = \"raw\"", "");
    // In a namespace of its own root is an ordinary user to the kernel. The blocks do not fit into the limit.
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "prlimit", "--memlock=524288:524288", env!("CARGO_BIN_EXE_sluice")]);
    command.args(["run", "run.toml", "--report", "report.json"]);
    let ended = case.ended(command);
    let text = String::from_utf8_lossy(&ended.output.stderr);
    if text.starts_with("unshare: ") {
        return crate::support::skip("no user namespace for this user (unshare --user)", false);
    }
    assert_eq!(ended.code(), Some(0), "{text}");
    // Other processes of the user count for the limit too, so it can refuse the whole io_uring.
    assert_ne!(text.contains("its blocks are not locked"), text.contains("I/O backend: epoll"), "{text}");
    assert!(stored_frames(&case) == frames(&file), "the frames as the file has them");
}

#[test]
fn event_records_of_a_replayed_file_have_its_time() {
    let Some(file) = reported("some-cut.pcap") else { return };
    let span = frames(&file).iter().map(|(at, ..)| *at).fold((i64::MAX, 0), |(a, b), at| (a.min(at), b.max(at)));
    for record in ["raw", "merged", "both"] {
        let case = Case::new(&file, &format!("record = \"{record}\""), "");
        // Cut frames are unplaced, unless only frames are stored.
        assert_eq!(case.run(&[]).code(), Some(if record == "raw" { 0 } else { 3 }), "{record}");
        let mut reader = Reader::open(&case.store()).expect("opens");
        let mut query = reader.query(Select::All);
        let mut marks = 0;
        while let Some(QueryResult::Record(found)) = query.step().expect("readable") {
            let header = found.header;
            assert!((span.0..=span.1).contains(&header.capture_ns), "{record}: {header:?}");
            marks += u32::from(matches!(header.kind, RecordKind::StreamBegin | RecordKind::StreamEnd));
        }
        assert_eq!(marks, 2, "{record}: a beginning and an end");
    }
}

#[test]
fn one_wrong_timestamp_does_not_change_later_event_records() {
    let Some(file) = reported("wild-stamp.pcap") else { return };
    let stamps: Vec<i64> = frames(&file).iter().map(|(at, ..)| *at).collect();
    let last = *stamps.last().expect("frames");
    assert!(stamps.iter().any(|at| *at > last), "no stamp of it is wild");
    let case = Case::new(&file, "", "");
    assert_eq!(case.run(&[]).code(), Some(0));
    let mut reader = Reader::open(&case.store()).expect("opens");
    let mut query = reader.query(Select::All);
    let mut ends = Vec::new();
    while let Some(QueryResult::Record(found)) = query.step().expect("readable") {
        ends.extend((found.header.kind == RecordKind::StreamEnd).then_some(found.header.capture_ns));
    }
    assert_eq!(ends, [last]);
}

/// A side's frames of which some cannot be read as its feed, and some are another's. `true`: the side's.
fn mixed() -> Vec<(bool, Vec<u8>)> {
    let sides = sides(&Settings { idle_every: 0, ..Settings::new(Product::Deep, 100, 1) }, 1, &Default::default());
    let mut all: Vec<(bool, Vec<u8>)> = sides.packets[0].iter().map(|packet| (true, packet.frame.to_vec())).collect();
    let good = Udp::to(GROUP, PORT, b"a payload that is no segment").frame();
    let changed = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut frame = good.clone();
        change(&mut frame);
        frame
    };
    all.push((true, good.clone()));
    all.push((true, changed(&|frame| frame[38] = 0xff)));
    all.push((true, changed(&|frame| frame[38..40].fill(0))));
    all.push((true, changed(&|frame| frame[16] = 0xff)));
    // A later fragment has no port, a frame cut before its address no destination at all.
    all.push((true, changed(&|frame| frame[21] = 3)));
    all.push((true, changed(&|frame| frame.truncate(36))));
    all.push((true, changed(&|frame| frame.truncate(20))));
    all.push((false, Udp::to(GROUP, PORT + 1, b"another port").frame()));
    all.push((false, Udp::to(Ipv4Addr::new(239, 192, 0, 9), PORT, b"another group").frame()));
    all.push((false, changed(&|frame| frame[12..14].copy_from_slice(&[0x08, 0x06]))));
    all.push((false, changed(&|frame| frame[23] = 6)));
    all
}

#[test]
fn every_frame_of_a_side_is_stored_even_if_it_is_damaged() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("mixed.pcap");
    let mixed = mixed();
    let packets: Vec<Scripted> = mixed
        .iter()
        .enumerate()
        .map(|(at, (_, frame))| Scripted {
            capture_ns: 1_710_509_400_000_000_000 + at as i64,
            frame: frame.clone().into(),
        })
        .collect();
    write_pcap(&path, &packets);
    let of = |own: bool| mixed.iter().filter(|(is, _)| *is || !own).map(|(_, frame)| frame.clone()).collect::<Vec<_>>();
    // Without groups the whole file is the side's.
    for (groups, expected) in [("", of(false)), (&*format!("groups = [\"{GROUP}:{PORT}\"]"), of(true))] {
        let case = Case::new(&path, "record = \"both\"", groups);
        let ended = case.run(&[]);
        assert_eq!(ended.code(), Some(3), "the damaged ones are unplaced too: {}", ended.last());
        let stored: Vec<Vec<u8>> = stored_frames(&case).into_iter().map(|(_, frame, _)| frame).collect();
        assert!(stored == expected, "{groups:?}: {} frames of {}", stored.len(), expected.len());
    }
}

#[test]
#[ignore = "slow"]
fn a_capture_file_that_does_not_fit_on_the_disk_is_an_error() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("large.pcap");
    let body = vec![7; 1_200];
    let file = std::io::BufWriter::new(std::fs::File::create(&path).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    let sides = sides(&Settings { idle_every: 0, ..Settings::new(Product::Deep, 500, 1) }, 1, &Default::default());
    for packet in &sides.packets[0] {
        writer.packet(packet.capture_ns, packet.frame.len() as u32, &packet.frame).expect("written");
    }
    let large = Udp::to(GROUP, PORT, &body).frame();
    let last_ns = sides.packets[0].last().expect("packets").capture_ns;
    for at in 0..12_000 {
        writer.packet(last_ns + at, large.len() as u32, &large).expect("written");
    }
    writer.finish().expect("flushed");
    let case = Case::new(&path, "record = \"raw\"", "");
    let Some(ended) = case.run_on_small_disk(12, 0) else { return };
    let lost = ended.report["stores"][0]["lost_by_cause"]["no_space"].as_u64().expect("a count");
    assert!(lost > 0, "it did fit: {:#}", ended.report["stores"]);
    let last = ended.last();
    assert_eq!(ended.code(), Some(4), "{last}");
    assert!(last.starts_with("sluice: incomplete: ") && last.contains("disk/store is full: free some space"), "{last}");
    // Room that comes late is early enough for a file.
    let ended = case.run_on_small_disk(40, 32).expect("as before");
    assert_eq!((ended.code(), &ended.report["stores"][0]["lost"]), (Some(0), &0.into()), "{}", ended.last());
    // The same file where there is room.
    let whole = Case::new(&path, "record = \"raw\"", "");
    assert_eq!(whole.run(&[]).code(), Some(0));
    assert_eq!(reread(&whole.store())["raw/deep/A"].raw.len(), 12_000 + sides.packets[0].len());
}

#[test]
fn a_file_without_the_feed_is_not_a_day_without_loss() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("other.pcap");
    let frame = Udp::to(GROUP, PORT, b"no segment").frame();
    let packet = |at: i64| Scripted { capture_ns: 1_710_509_400_000_000_000 + at, frame: frame.clone().into() };
    write_pcap(&path, &(0..9).map(packet).collect::<Vec<_>>());
    let ended = Case::new(&path, "", "").run(&[]);
    assert_eq!(ended.code(), Some(6), "{}", ended.last());
    assert!(ended.last().contains("none of its 9 frames is a packet of this feed"), "{}", ended.last());
    // Who wants frames alone has them.
    assert_eq!(Case::new(&path, "record = \"raw\"", "").run(&[]).code(), Some(0));
    write_pcap(&path, &[]);
    let ended = Case::new(&path, "record = \"raw\"", "").run(&[]);
    assert!(ended.code() == Some(6) && ended.last().contains("has no frame"), "{}", ended.last());
}

#[test]
fn a_file_that_was_not_read_to_its_end_is_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("long.pcap");
    let sides = sides(&Settings { idle_every: 0, ..Settings::new(Product::Deep, 60_000, 1) }, 1, &Default::default());
    write_pcap(&path, &sides.packets[0]);
    let ended = Case::new(&path, "", "").run(&["--for", "1ms"]);
    // A fast machine may have read it all by then.
    let whole = ended.report["capture"]["queues"][0]["ended"] == true;
    assert_eq!(ended.code(), Some(if whole { 0 } else { 3 }), "{}", ended.last());
    assert!(whole || ended.last().contains("before their end"), "{}", ended.last());
    // Cut off in the middle of a packet.
    let bytes = std::fs::read(&path).expect("there");
    std::fs::write(&path, &bytes[..bytes.len() / 100]).expect("writable");
    let cut = Case::new(&path, "", "").run(&[]);
    assert!(cut.code() == Some(3) && cut.last().contains("the file ends inside a record"), "{}", cut.last());
}

#[test]
fn a_report_replaces_only_a_report() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("day.pcap");
    let sides = sides(&Settings { idle_every: 0, ..Settings::new(Product::Deep, 100, 1) }, 1, &Default::default());
    write_pcap(&path, &sides.packets[0]);
    let case = Case::new(&path, "", "");
    let before = std::fs::read(&path).expect("there");
    let refused = case.run(&["--report", path.to_str().expect("ASCII")]);
    assert!(refused.code() == Some(2) && refused.last().contains("is the input"), "{}", refused.last());
    assert!(std::fs::read(&path).expect("there") == before && !case.store().exists(), "nothing was written");
    std::fs::write(case.folder.path().join("report.json"), "notes of mine").expect("writable");
    let refused = case.run(&["--report", "report.json"]);
    assert!(refused.code() == Some(2) && refused.last().contains("--force"), "{}", refused.last());
    for more in [&["--report", "report.json", "--force"][..], &["--report", "report.json"]] {
        assert_eq!(case.run(more).code(), Some(0));
    }
}
