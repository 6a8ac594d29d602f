//! What happens where kernel or driver do not allow the XDP program, or only its timestamps: tried with the real object, in
//! which single instructions are changed.

use std::io::{BufRead, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::Interface;
use sluice::internal::sys::xdp::program::{
    Destination, METADATA_BYTES, NO_ROOM, OBJECT, Reason, XdpProgram, XdpSettings,
};
use sluice::internal::sys::xdp::socket::{XskQueue, XskSettings};
use sluice::internal::units::AreaId;
use tracing::Level;

use crate::appliance::{Config, Publisher, Run, check_sent, check_store, done, emitted, queues, workspace};
use crate::support::Process;
use crate::support::command::tied_program;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth, default_frames};
use crate::support::wait::{BOUND, until};

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
const PORT: u16 = 10_378;
// Helper numbers, linux/bpf.h.
const MAP_LOOKUP: u8 = 1;
const ADJUST_HEAD: u8 = 44;
const TAI_CLOCK: u8 = 208;
/// `bpf_skb_store_bytes`: for programs on an sk_buff alone.
const FORBIDDEN: u8 = 9;

/// A copy of the binary with `object` in the place of its own.
fn sluice_with(object: &[u8], folder: &Path) -> PathBuf {
    let mut program = std::fs::read(env!("CARGO_BIN_EXE_sluice")).expect("readable");
    // `skip_until` is optimised also in a debug build. A comparison at each byte of the program takes seconds.
    let mut rest = &program[..];
    let mut places = Vec::new();
    while rest.skip_until(OBJECT[0]).expect("in memory") > 0 {
        places.extend(rest.starts_with(&OBJECT[1..]).then(|| program.len() - rest.len() - 1));
    }

    // Each crate that loads the object can have its own copy.
    assert!(!places.is_empty(), "the program lacks the object");
    places.into_iter().for_each(|at| program[at..at + OBJECT.len()].copy_from_slice(object));
    let path = folder.join("sluice");
    std::fs::write(&path, program).expect("writable");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("ours");
    path
}

/// The object with every call of `helper` turned into one that the kernel refuses.
fn object_without(helper: u8) -> Vec<u8> {
    let call = |helper: u8| [0x85, 0, 0, 0, helper, 0, 0, 0];
    changed(call(helper), call(FORBIDDEN))
}

/// The object that asks for more room in front of a frame than any driver leaves: 4,096 bytes in place of 16.
fn object_without_room() -> Vec<u8> {
    let [a, b, c, d] = (-(METADATA_BYTES as i32)).to_le_bytes();
    let [e, f, g, h] = (-4_096_i32).to_le_bytes();
    // "w2 = -16", the second argument of the helper.
    changed([0xb4, 2, 0, 0, a, b, c, d], [0xb4, 2, 0, 0, e, f, g, h])
}

fn changed(from: [u8; 8], to: [u8; 8]) -> Vec<u8> {
    let mut object = OBJECT.to_vec();
    let places: Vec<usize> = (0..object.len() - 8).filter(|&at| object[at..at + 8] == from).collect();
    assert!(!places.is_empty(), "the program has the instruction {from:x?}");
    places.into_iter().for_each(|at| object[at..at + 8].copy_from_slice(&to));
    object
}

/// What was logged.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().expect("one thread").write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn settings() -> XdpSettings {
    let destinations = vec![Destination { address: GROUP.into(), port: PORT }];
    XdpSettings { destinations, stamp: true, ..XdpSettings::default() }
}

fn small_queue(interface: &Interface) -> XskQueue {
    let frames = default_frames(interface);
    let small = XskSettings {
        frame_count: 256,
        fill_ring: 64,
        receive_ring: 64,
        huge_pages: false,
        ..XskSettings::new(0, AreaId(0), frames)
    };
    XskQueue::open(interface, &small).expect("a free queue")
}

#[test]
fn a_kernel_that_refuses_timestamps_still_captures_every_frame() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let object = object_without(ADJUST_HEAD);
        let mut program = XdpProgram::load_object(&object, &inside, settings()).expect("loads without timestamps");
        let reason = program.no_timestamps().expect("a reason").to_owned();
        assert!(reason.contains("skb_store_bytes") && !reason.contains('\n'), "{reason}");

        let mut queue = small_queue(&inside);
        program.insert_socket(0, queue.fd()).expect("a queue of the interface");
        program.attach().expect("attaches on veth");
        let sender = Raw::sender(&veth.outside);
        let sent: Vec<Vec<u8>> = (0..10).map(|index| Udp::to(GROUP, PORT, &[index; 40]).frame()).collect();
        let before = clock::utc_ns();
        sent.iter().for_each(|frame| sender.send(frame));
        let area = queue.area();
        let mut received = Vec::new();
        while received.len() < sent.len() && queue.wait(BOUND.as_millis() as i32).expect("a working socket") {
            let mut tokens = Vec::new();
            queue.receive(64, |token| tokens.push(token));
            for token in tokens {
                assert!((before..=clock::utc_ns()).contains(&token.capture_ns), "the time at which it was read");
                received.push(area.packet(&token).to_vec());
                queue.recycle(token);
            }
        }
        assert_eq!(received, sent);
        assert_eq!(queue.counters().unstamped, 10);
    });
}

#[test]
fn a_refused_program_is_one_line_with_the_kernels_reason() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        for (level, logged) in [(Level::INFO, false), (Level::DEBUG, true)] {
            let log = Log::default();
            let writer = log.clone();
            let subscriber =
                tracing_subscriber::fmt().with_max_level(level).with_writer(move || writer.clone()).finish();
            let load = || XdpProgram::load_object(&object_without(MAP_LOOKUP), &inside, settings());
            let text = tracing::subscriber::with_default(subscriber, load).expect_err("refused").to_string();
            assert!(!text.contains('\n') && text.len() < 400, "{text}");
            assert!(text.starts_with("XDP program: the kernel refuses it: \""), "{text}");
            assert!(text.contains("skb_store_bytes") && text.contains("SLUICE_LOG=sluice=debug"), "{text}");
            let log = String::from_utf8(log.0.lock().expect("one thread").clone()).expect("text");
            assert_eq!(log.contains("R10=fp0"), logged, "the verifier's log at {level}: {log}");
        }
    });
}

#[test]
fn this_kernel_takes_the_program_with_its_timestamps() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        for multi_buffer in [false, true] {
            let settings = XdpSettings { multi_buffer, ..settings() };
            let program = XdpProgram::load(&inside, &settings).expect("loads as root");
            assert_eq!(program.no_timestamps(), None);
        }
    });
}

/// `run` captures ten frames, warns once with `reason`, and counts; `failed` of them are the program's own failures.
fn captures_without_timestamps(object: &[u8], reason: &'static str, failed: u64) {
    let object = object.to_vec();
    netns::run(move || {
        let folder = workspace();
        let veth = Veth::new("v", 2, 1500);
        let config = Config { sides: vec![&veth.inside], ..Config::default() };
        let program = sluice_with(&object, folder.path());
        let arguments = ["run", config.write(folder.path()), "--report", "report.json"];
        let run = Run::spawn(folder.path(), tied_program(&program, folder.path(), &arguments));
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(9, 60));
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured", |status| emitted(status) == 10);
        let warnings = || run.log().lines().filter(|line| line.contains("frames have no timestamp")).count();
        until("a warning", || (warnings() > 0).then_some(()));
        // The loop that warns comes by each second.
        clock::sleep(Duration::from_millis(2_500));
        assert_eq!(warnings(), 1, "{}", run.log());
        assert!(run.log().contains(reason), "{reason}: {}", run.log());
        let report = run.stop();
        assert_eq!(queues(&report, &veth.inside, "unstamped"), 10);
        let xdp = report["capture"]["xdp"].as_array().expect("each queue");
        let counted: u64 = xdp.iter().filter_map(|queue| queue["frames"]["metadata_failed"].as_u64()).sum();
        assert_eq!(counted, failed);
        check_sent(&report, &veth, 10);
        check_store(&report, folder.path());
    });
}

#[test]
fn run_captures_where_the_kernel_refuses_timestamps() {
    captures_without_timestamps(&object_without(ADJUST_HEAD), "the kernel answers", 0);
}

#[test]
fn run_captures_where_the_driver_leaves_no_room_for_timestamps() {
    captures_without_timestamps(&object_without_room(), NO_ROOM, 10);
}

#[test]
fn run_captures_with_timestamps_as_on_linux_5_15() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 2, 1500);
        let config = Config { sides: vec![&veth.inside], ..Config::default() }.write(folder.path());
        let program = sluice_with(&object_without(TAI_CLOCK), folder.path());
        let refuse = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/support/refuse.py");
        let arguments = ["EINVAL", program.to_str().expect("text"), "run", config, "--report", "report.json"];
        let run = Run::spawn(folder.path(), tied_program(&refuse, folder.path(), &arguments));
        let sender = Raw::sender(&veth.outside);
        let mut publisher = Publisher::new(9, 60);
        let before = clock::utc_ns();
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured with epoll", |status| emitted(status) == 10 && status["process"]["io_backend"] == "epoll");
        let sent = before..clock::utc_ns();
        until("the backend in the log", || (run.log().matches("I/O backend: epoll").count() == 1).then_some(()));
        let report = run.stop();
        assert_eq!(queues(&report, &veth.inside, "unstamped"), 0);
        check_sent(&report, &veth, 10);
        check_store(&report, folder.path());
        let rows = done(folder.path(), &["store", "query", "store", "--format", "jsonl"]);
        let parsed = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let times = parsed.filter(|row| row["kind"] == "message").filter_map(|row| row["capture_ns"].as_i64());
        assert_eq!(times.filter(|time_ns| sent.contains(time_ns)).count(), 10, "{sent:?}: {rows}");
    });
}

#[test]
fn the_program_for_old_kernels_has_exact_timestamps_and_counters() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let mut program = XdpProgram::load_object(&object_without(TAI_CLOCK), &inside, settings()).expect("loads");
        assert_eq!(program.no_timestamps(), None);
        let queue = small_queue(&inside);
        program.insert_socket(0, queue.fd()).expect("a queue of the interface");
        let frame = Udp::to(GROUP, PORT, &[7; 40]).frame();
        for _ in 0..100 {
            let before = clock::utc_ns();
            let left = program.test_run(&frame, 0).expect("runs").frame;
            let during = before..=clock::utc_ns();
            let time_ns = i64::from_ne_bytes(left[..8].try_into().expect("8 bytes"));
            assert!(during.contains(&time_ns), "{time_ns} in {during:?}");
        }
        assert_eq!(program.queue_counters(0).expect("readable").get(Reason::Redirected), 100);
    });
}

#[test]
fn run_and_doctor_report_a_refused_program_in_the_same_line() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let config = Config { sides: vec![&veth.inside], ..Config::default() };
        let (program, config) = (sluice_with(&object_without(MAP_LOOKUP), folder.path()), config.write(folder.path()));
        let run = Process::run(&mut tied_program(&program, folder.path(), &["run", config]));
        let text = String::from_utf8(run.stderr).expect("text");
        assert_eq!((run.status.code(), text.lines().count()), (Some(4), 1), "{text}");
        let line = text.trim_end().strip_prefix("sluice: ").expect("the program's name");
        let doctor = Process::run(&mut tied_program(&program, folder.path(), &["doctor", config, "--json"]));
        let report: Value = serde_json::from_slice(&doctor.stdout).expect("JSON");
        let findings = report["findings"].as_array().expect("findings");
        let finding = findings.iter().find(|finding| finding["id"] == "kernel.xdp_program").expect("the finding");
        assert_eq!((&finding["level"], &finding["seen"]), (&"fail".into(), &line.into()));
    });
}
