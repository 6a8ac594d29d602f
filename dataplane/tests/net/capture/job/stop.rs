//! Stops under full traffic.

use nix::sys::signal::Signal;

use super::*;
use crate::appliance::{check_identities, detached, dropped_before};

/// Sends segments without a pause until it is dropped.
struct Flood {
    stop: std::sync::Arc<std::sync::atomic::AtomicBool>,
    thread: Option<std::thread::JoinHandle<u64>>,
}

impl Flood {
    /// The same frames into every interface.
    fn start(veths: &[&Veth]) -> Flood {
        let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        // A thread starts in its parent's namespace.
        let senders: Vec<Raw> = veths.iter().map(|veth| Raw::sender(&veth.outside)).collect();
        let asked = stop.clone();
        let thread = std::thread::spawn(move || {
            let (mut publisher, mut sent) = (Publisher::new(7, 60), 0);
            while !asked.load(std::sync::atomic::Ordering::Relaxed) {
                let frame = publisher.frame(1);
                senders.iter().for_each(|sender| sender.send(&frame));
                sent += 1;
            }
            sent
        });
        Flood { stop, thread: Some(thread) }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

/// Starts and stops the capture while frames come at full pace.
fn started_and_stopped_under_full_traffic(directory: &Path, veths: [&Veth; 2], mode: &str, signal: Signal) {
    let interface = format!("ring = 1024\nframes = 8192\nzero_copy = \"off\"\nmode = \"{mode}\"");
    let config = Config { sides: sides(veths), interface: &interface, ..Config::default() };
    let flood = Flood::start(&veths);
    let run = Run::start(directory, &config);
    let status = run.until("traffic", |status| emitted(status) > 500);
    assert_eq!(status["capture"]["interfaces"][0]["xdp"], mode);
    let (report, _) = run.stop_by(signal);
    drop(flood);
    veths.iter().for_each(|veth| detached(&veth.inside));
    check_store(&report, directory);
}

#[test]
fn sigterm_under_full_traffic_drains_seals_and_detaches() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 2, 1500), Veth::new("b", 1, 1500));
        started_and_stopped_under_full_traffic(directory, [&a, &b], "native", Signal::SIGTERM);
        let files: Vec<String> = std::fs::read_dir(directory.join("store"))
            .expect("readable")
            .map(|entry| entry.expect("readable").file_name().to_string_lossy().into_owned())
            .collect();
        assert!(!files.iter().any(|name| name.ends_with(".partial")), "{files:?}");
        let info: Value = serde_json::from_str(&done(directory, &["store", "info", "store", "--json"])).expect("JSON");
        let segments = info["segments"].as_array().expect("segments");
        assert!(!segments.is_empty() && segments.iter().all(|segment| segment["sealed"] == true), "{info}");
        done(directory, &["store", "verify", "store"]);
    });
}

#[test]
fn sigterm_under_full_traffic_loses_nothing_in_generic_mode_either() {
    netns::run(|| {
        let folder = workspace();
        let (a, b) = (Veth::new("a", 2, 1500), Veth::new("b", 1, 1500));
        started_and_stopped_under_full_traffic(folder.path(), [&a, &b], "generic", Signal::SIGTERM);
    });
}

/// A descriptor leaves the process before its driver begins to detach (`close` in fs/open.c). Side B loses a packet at that moment.
#[test]
fn a_stop_ends_all_ports_before_it_detaches_the_first() {
    netns::run(|| {
        let folder = workspace();
        let veths = ["a", "b"].map(|name| Veth::new(name, 1, 1500));
        let run = Run::start(folder.path(), &Config { sides: sides(veths.each_ref()), ..Config::default() });
        let senders = veths.each_ref().map(|veth| Raw::sender(&veth.outside));
        let mut publisher = Publisher::new(7, 60);
        let [first, _lost, third] = [(); 3].map(|()| publisher.frame(1));
        senders.iter().for_each(|sender| sender.send(&first));
        run.until("captured", |status| emitted(status) == 1);
        let is_link = |fd: &PathBuf| fd.read_link().is_ok_and(|name| name.as_os_str() == "anon_inode:bpf_link");
        let fds = std::fs::read_dir(format!("/proc/{}/fd", run.id())).expect("it runs").flatten();
        let links: Vec<PathBuf> = fds.map(|fd| fd.path()).filter(is_link).collect();
        assert_eq!(links.len(), 2);
        run.signal(Signal::SIGTERM);
        until("a port is detached", || (!links.iter().all(is_link)).then_some(()));
        senders[1].send(&third);
        let report = run.stop();
        assert_eq!((emitted(&report), set(&streams(&report)[0]["gaps"])), (1, BTreeSet::new()));
    });
}

#[test]
fn a_restart_leaves_its_deliveries_to_the_next_start_and_a_stop_makes_them() {
    netns::run(|| {
        let folder = workspace();
        let copies = folder.path().join("copies");
        std::fs::create_dir(&copies).expect("writable");
        let delivered = || std::fs::read_dir(&copies).expect("readable").count();
        let veth = Veth::new("v", 1, 1500);
        let store = "segment = \"8MiB\"\non_seal = [\"/bin/cp\", \"-t\", \"copies\"]";
        let config = Config { sides: sides([&veth]), store, ..Config::default() };
        let mut publisher = Publisher::new(7, 60);
        let socket = folder.path().join("notify");
        let service = [("NOTIFY_SOCKET", socket.to_str().expect("text"))];
        for (sealed, signal, delivered_at_end) in [(0, Signal::SIGINT, 0), (1, Signal::SIGTERM, 2)] {
            let run = Run::start_in(folder.path(), &config, &service);
            Raw::sender(&veth.outside).send(&publisher.frame(1));
            run.until("captured and delivered", |status| emitted(status) == 1 && delivered() == sealed);
            run.stop_by(signal);
            assert_eq!(delivered(), delivered_at_end, "{signal}");
        }
    });
}

/// Bursts come while the cores sleep. Each fits into the link, so the result does not depend on the speed of the host.
#[test]
fn cores_that_nap_store_every_frame() {
    const BURST: u64 = 500;
    // More than the 8,192 frames of the queue's memory.
    const FRAMES: u64 = 40 * BURST;
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let config = Config { sides: sides([&veth]), core: "idle = \"nap\"", ..Config::default() };
        let run = Run::start(folder.path(), &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 20));
        for sent in (1..=FRAMES / BURST).map(|bursts| bursts * BURST) {
            let frames: Vec<Vec<u8>> = (0..BURST).map(|_| publisher.frame(1)).collect();
            frames.iter().for_each(|frame| sender.send(frame));
            // On a busy host the kernel drops frames before they reach the interface.
            run.until("the whole burst", |status| emitted(status) + dropped_before(&veth) == sent);
        }
        let report = run.stop();
        check_sent(&report, &veth, FRAMES);
        check_store(&report, folder.path());
        let lost = ["rx_ring_full", "rx_dropped", "link_full"].map(|counter| queues(&report, &veth.inside, counter));
        assert_eq!((emitted(&report) + dropped_before(&veth), lost), (FRAMES, [0; 3]));
    });
}

#[test]
fn sigint_under_full_traffic_drains_and_seals_as_sigterm_does() {
    netns::run(|| {
        let folder = workspace();
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        started_and_stopped_under_full_traffic(folder.path(), [&a, &b], "native", Signal::SIGINT);
        let info: Value =
            serde_json::from_str(&done(folder.path(), &["store", "info", "store", "--json"])).expect("JSON");
        let segments = info["segments"].as_array().expect("segments");
        assert!(!segments.is_empty() && segments.iter().all(|segment| segment["sealed"] == true), "{info}");
    });
}

#[test]
fn the_checks_of_these_tests_can_fail() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(directory, &Config { sides: sides([&veth]), ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured", |status| emitted(status) == 10);
        let report = run.stop();
        let fails = |check: &dyn Fn()| std::panic::catch_unwind(std::panic::AssertUnwindSafe(check)).is_err();
        assert!(!fails(&|| check_store(&report, directory)) && !fails(&|| check_sent(&report, &veth, 10)));
        assert!(fails(&|| check_sent(&report, &veth, 11)));
        let changed = |pointer: &str, value: Value| {
            let mut report = report.clone();
            *report.pointer_mut(pointer).unwrap_or_else(|| panic!("{pointer}")) = value;
            report
        };
        let stream = "/capture/feeds/0/report/streams/0";
        assert!(fails(&|| check_identities(&changed("/capture/conservation/0/residue", 1.into()))));
        assert!(fails(&|| check_store(&changed(&format!("{stream}/frontier"), 12.into()), directory)));
        assert!(fails(&|| check_store(&changed(&format!("{stream}/gaps"), serde_json::json!([[3, 3]])), directory)));
        assert!(fails(&|| check_store(&changed("/stores/0/stored", 9.into()), directory)));
    });
}

/// Where the last block that is not empty ends in a file (blocks are aligned to 4 KiB).
fn written_end(bytes: &[u8]) -> usize {
    let last = bytes.chunks(4096).rposition(|page| page.iter().any(|&byte| byte != 0)).expect("something was written");
    (last + 1) * 4096
}

#[test]
fn after_kill_9_nothing_is_attached_and_the_store_recovers_by_itself() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 2, 1500);
        let config =
            Config { sides: sides([&veth]), store: "segment = \"8MiB\"\nflush = \"50ms\"", ..Config::default() };
        let run = Run::start(directory, &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 200));
        // Some flushes apart, so that several blocks lie in the file.
        for burst in 1..=3 {
            (0..20).for_each(|_| sender.send(&publisher.frame(5)));
            run.until("stored", |status| status["stores"][0]["stored"].as_u64() == Some(burst * 100));
        }
        run.process.kill();
        detached(&veth.inside);
        // What a cut during the last write leaves: the last block's second half is missing.
        let entry =
            std::fs::read_dir(directory.join("store")).expect("readable").map(|entry| entry.expect("entry").path());
        let torn = entry.filter(|path| path.to_string_lossy().contains(".partial")).min().expect("an open segment");
        let mut bytes = std::fs::read(&torn).expect("readable");
        let end = written_end(&bytes);
        bytes[end - 8192..].fill(0);
        std::fs::write(&torn, &bytes).expect("writable");
        // Queries work without a repair; the exit code reports the damage.
        let told = output(directory, &["store", "query", "store", "--format", "jsonl"]);
        assert!([Some(0), Some(3)].contains(&told.status.code()), "{}", String::from_utf8_lossy(&told.stderr));
        let kept = read_rows(&String::from_utf8_lossy(&told.stdout)).into_values().next().expect("one stream");
        assert!((100..300).contains(&kept.len()), "the last block is gone, the others are there: {}", kept.len());
        assert!(kept.keys().copied().eq(1..=kept.len() as u64), "whole blocks from the beginning");
        // The next start recovers by itself, reports the loss, and continues in a new segment.
        let mut run = Run::start(directory, &config);
        sender.send(&publisher.frame(5));
        let status = run.until("recovered", |status| status["stores"][0]["told"].to_string().contains("recovered"));
        let said = status["stores"][0]["told"].to_string();
        let name = torn.file_name().expect("a name").to_string_lossy().replace(".partial", "");
        let first_lost = kept.len() as u64 + 1;
        assert!(said.contains(&name) && said.contains("bytes at"), "file, bytes, offset: {said}");
        assert!(said.contains(&format!("from {first_lost}")), "the first sequence lost, {first_lost}: {said}");
        run.logs("recovered");
        run.until("captured", |status| emitted(status) == 5);
        run.stop();
        let all = output(directory, &["store", "query", "store", "--format", "jsonl"]);
        let all = read_rows(&String::from_utf8_lossy(&all.stdout));
        let sequences: BTreeSet<u64> = all.values().flat_map(|bodies| bodies.keys().copied()).collect();
        assert!(sequences.into_iter().eq((1..first_lost).chain(301..=305)), "old and new");
    });
}

#[test]
fn a_stopped_process_counts_its_losses_and_continues_by_itself() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 2, 1500);
        let config = Config {
            sides: sides([&veth]),
            interface: "ring = 256\nframes = 2048\nzero_copy = \"off\"",
            feed: "link = 256",
            // Shorter than the stop: a process that was stopped as a whole has no stalled core.
            control: "stall = \"5s\"",
            ..Config::default()
        };
        let mut run = Run::start(directory, &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        let mut sent = 0;
        let mut send = |frames: u64, every: Duration| {
            for _ in 0..frames {
                sender.send(&publisher.frame(2));
                clock::sleep(every);
            }
            sent += frames;
            publisher.next
        };
        send(200, Duration::from_micros(100));
        run.until("captured", |status| emitted(status) > 100);
        run.halt();
        let stopped = Instant::now();
        while stopped.elapsed() < Duration::from_secs(6) {
            send(100, Duration::from_micros(500));
        }
        run.signal(Signal::SIGCONT);
        let resumed = send(0, Duration::ZERO);
        run.until("it answers", |_| true);
        let end = send(500, Duration::from_millis(1));
        run.until("it captures what comes now", |status| {
            streams(status).first().is_some_and(|stream| number(stream, "frontier") > resumed + (end - resumed) / 2)
        });
        assert!(run.ended().is_none(), "it must not end itself: {}", run.log());
        let report = run.stop();
        let lost = queues(&report, &veth.inside, "rx_ring_full") + queues(&report, &veth.inside, "rx_dropped");
        assert!(lost > 0, "6 s of 2,000 packets a second do not fit 256 descriptors: {report}");
        check_sent(&report, &veth, sent);
        check_store(&report, directory);
    });
}
