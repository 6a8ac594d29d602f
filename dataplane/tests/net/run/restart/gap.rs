//! What makes the gap of a restart or a crash longer, and how a single host fills it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::ring::raw::RawReader;
use sluice::internal::sys::net::interface::Interface;

use super::Manager;
use crate::appliance::{Config, Publisher, Run, emitted, stored, workspace};
use crate::support::Process;
use crate::support::command::{SLUICE, tied_in};
use crate::support::netns::{self, Raw, Veth, command};
use crate::support::ring::mirrors::{Shm, mirror, terminate_json};
use crate::support::wait::wait;

/// Each namespace has a loopback of its own.
const SERVED: &str = "127.0.0.1:7400";

/// The unsealed segments of a store and its parts.
fn unsealed(store: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(store).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    let within = |path: PathBuf| if path.is_dir() { unsealed(&path) } else { vec![path] };
    entries.flat_map(within).filter(|path| path.to_string_lossy().ends_with(".tri.partial")).collect()
}

fn bytes_read(process: &Process) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{}/io", process.id())).expect("it runs");
    counts.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).expect("a count")
}

#[test]
fn the_start_after_a_crash_reads_no_reserved_space() {
    for (store_core, cores) in [("core = 'x',", "core = 'x'"), ("", "cores = ['x', 'y']")] {
        netns::run(move || {
            let (folder, port) = (workspace(), Veth::new("a", 1, 1500));
            let directory = folder.path();
            let config = format!(
                "core = [{{ name = 'x' }}, {{ name = 'y' }}]
                 interface = [{{ name = 'ai', cores = ['x'], ring = 1024 }}]
                 store = [{{ name = 'main', path = 'store', {store_core} segment = '128MiB', blocks_in_flight = 8 }}]
                 [[feed]]
                 name = 'deep'
                 protocol = 'iex-tp'
                 {cores}
                 store = 'main'
                 link = 1024
                 side = [{{ name = 'A', interface = 'ai', groups = ['239.192.0.1:10378', '239.192.0.2:10378'] }}]
                 {}",
                crate::support::control("")
            );
            fs::write(directory.join("config.toml"), config).expect("writable");
            let start =
                || Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]));

            let run = start();
            Raw::sender(&port.outside).send(&Publisher::new(7, 10).frame(10));
            run.until("the messages are written", |status| status["stores"][0]["stored"] == 10);
            run.process.kill();

            // A crash can also come between the reservation and the header.
            let headless = unsealed(&directory.join("store"))[0].with_file_name("0000000099-00000000.tri.partial");
            command("fallocate", &format!("--length 128MiB {}", headless.display()));
            let left = unsealed(&directory.join("store"));

            let run = start();
            wait("the segments are recovered", || left.iter().all(|path| !path.exists()));
            let read = bytes_read(&run);
            assert!(read < 16 << 20, "{cores}: {read} bytes");
            run.stop();
            assert_eq!(stored(directory, "store").values().map(|bodies| bodies.len()).sum::<usize>(), 10);
        });
    }
}

#[test]
fn the_capture_continues_while_the_node_ends() {
    // The node halts sluice in the middle of its own end. So the test can send at that moment.
    const NODE: &str = "trap 'kill -s STOP $(cat pid); touch ending; exit' TERM INT
                        touch running; while :; do sleep 0.05; done";
    netns::run(|| {
        let (folder, port) = (workspace(), Veth::new("a", 1, 1500));
        let (directory, manager) = (folder.path(), Manager::new(folder.path()));
        fs::write(directory.join("node.sh"), NODE).expect("writable");
        let ledger = "[ledger.serve]\ncore = 'rx'\ndata_dir = 'ledgers'\nsource = 'pipe'\npipe_cmd = 'exec sh node.sh'";
        let config = Config { sides: vec![&port.inside], control: ledger, ..Config::default() };

        // Without a ledger, it never becomes ready.
        let mut run = Process::start(&mut manager.command(&config));
        run.logs("running; stop with");
        fs::write(directory.join("pid"), run.id().to_string()).expect("writable");
        wait("the node runs", || directory.join("running").exists());

        run.signal(Signal::SIGINT);
        wait("the node ends", || directory.join("ending").exists());

        // veth counts a frame after its XDP program (`veth_xdp_rcv` in drivers/net/veth.c).
        let arrived = || Interface::find(&port.inside).expect("there").statistics().expect("readable").rx_packets;
        let before = arrived();
        Raw::sender(&port.outside).send(&Publisher::new(7, 10).frame(10));
        wait("the frame arrives", || arrived() > before);

        let ended = run.stop(Signal::SIGCONT);
        assert!(ended.status.success(), "{ended:?}");
        let report = fs::read(directory.join("report.json")).expect("a report");
        let report: Value = serde_json::from_slice(&report).expect("JSON");
        assert_eq!(report["stores"][0]["stored"], 10);
    });
}

#[test]
fn a_restart_does_not_wait_for_a_hung_mirror_which_counts_its_gap() {
    netns::run(|| {
        let (folder, port) = (workspace(), Veth::new("a", 1, 1500));
        let [ring, working_copy, hung_copy, late_copy] = ["feed", "working", "hung", "late"].map(Shm::new);
        let feed = format!("link = 1024\npublish = '{}'\npublish_capacity = 4096\npublish_arena = '4MiB'", ring.text());
        let serve = format!(
            "[[ring.serve]]\nname = 'out'\ncore = 'rx'\nring = '{}'\nbind = '{SERVED}'\ndead_after = '1h'",
            ring.text()
        );
        let config = Config { sides: vec![&port.inside], feed: &feed, control: &serve, ..Config::default() };
        let manager = Manager::new(folder.path());
        let (sender, mut publisher) = (Raw::sender(&port.outside), Publisher::new(7, 1_000));
        let state = |ring: &Shm| RawReader::open(ring, false).ok().map(|ring| (ring.incarnation(), ring.head()));
        let has_all = |copy: &Shm| state(copy).is_some() && state(copy) == state(&ring);

        let run = manager.start(&config);
        let [working, hung] = [&working_copy, &hung_copy].map(|copy| mirror(SERVED, copy, "oldest", &["--json"]));
        sender.send(&publisher.frame(1));
        run.until("the first message", |status| emitted(status) == 1);
        wait("both mirrors have it", || has_all(&working_copy) && has_all(&hung_copy));

        // More than the sockets can hold.
        hung.halt();
        for _ in 0..4 {
            (0..500).for_each(|_| sender.send(&publisher.frame(1)));
            run.until("all messages", |status| emitted(status) == publisher.next - 1);
        }

        // The server drops a mirror with a full socket after some seconds. It cannot drop this one, however busy the host is.
        let late = mirror(SERVED, &late_copy, "oldest", &[]);
        wait("the late mirror has them", || has_all(&late_copy));
        late.halt();
        sender.send(&publisher.frame(1));
        run.until("the last message", |status| emitted(status) == publisher.next - 1);
        wait("the working mirror has all", || has_all(&working_copy));

        let (_, log) = run.stop_by(Signal::SIGINT);
        assert!(log.contains("the capture does not wait for it"), "{log}");

        let run = manager.start(&config);
        hung.signal(Signal::SIGCONT);
        sender.send(&publisher.frame(1));
        run.until("the next message", |status| emitted(status) == 1);
        wait("both mirrors have the new ring", || has_all(&working_copy) && has_all(&hung_copy));
        assert_eq!([working, hung].map(|mirror| terminate_json(mirror)["gaps"].clone()), [0, 1]);
        run.stop();
    });
}

#[test]
fn a_port_that_opens_later_has_lost_nothing() {
    netns::run(|| {
        let (folder, ports) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        let config = Config { sides: ports.iter().map(|port| port.inside.as_str()).collect(), ..Config::default() };
        let (senders, mut publisher) = (ports.each_ref().map(|port| Raw::sender(&port.outside)), Publisher::new(7, 10));
        let mut send = |count: u16, sides: usize| {
            let frame = publisher.frame(count);
            senders[..sides].iter().for_each(|sender| sender.send(&frame));
        };
        let run = Run::start(folder.path(), &config);
        send(10, 2);
        run.until("the first messages", |status| emitted(status) == 10);
        run.stop();
        send(50, 0);

        // Side B begins five messages late, and then really loses three.
        let mut run = Run::start(folder.path(), &config);
        run.halt();
        [(5, 1), (10, 2), (3, 1), (10, 2)].into_iter().for_each(|(count, sides)| send(count, sides));
        run.signal(Signal::SIGCONT);

        let is_warning = |line: &&str| line.contains("side lost messages") && line.ends_with('}');
        let line = run.process.until("the warning", |run| run.log().lines().find(is_warning).map(String::from));
        let warning: Value = serde_json::from_str(&line).expect("JSON");
        assert!(warning["fields"]["side"] == "B" && warning["fields"]["messages"] == 3, "{warning}");
    });
}

#[test]
fn the_recipe_of_the_manual_fills_the_gap() {
    const PAGE: &str = include_str!("../../../../../docs/reference/service.md");
    // The test waits for events instead of seconds, and makes the restart itself.
    const STAND_INS: &str = r#"sleep() { command sleep 0.05; }
        tcpdump() { exec setpriv --pdeathsig KILL tcpdump --packet-buffered "$@"; }
        systemctl() { touch restarting; until [ -e restarted ]; do sleep; done; }"#;
    let (_, section) = PAGE.split_once("### A restart without a gap").expect("the section");
    let recipe = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh")).expect("its commands");

    netns::run(move || {
        let (folder, ports) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        let (directory, manager) = (folder.path(), Manager::new(folder.path()));
        let config = Config { sides: ports.iter().map(|port| port.inside.as_str()).collect(), ..Config::default() };
        let (senders, mut publisher) = (ports.each_ref().map(|port| Raw::sender(&port.outside)), Publisher::new(7, 10));
        let mut send = |sides: &[Raw]| {
            let frame = publisher.frame(10);
            sides.iter().for_each(|sender| sender.send(&frame));
            frame
        };
        let run = manager.start(&config);
        send(&senders);
        run.until("the first messages", |status| emitted(status) == 10);

        let recipe = recipe.replace("eth1", "ai").replace("eth2", "bi").replace("/var/lib/sluice/main", "store");
        let script = format!("{STAND_INS}\nsluice() {{ '{SLUICE}' \"$@\"; }}\n{recipe}");
        let mut shell = Process::start(Command::new("sh").args(["-ec", &script]).current_dir(directory));
        shell.until("the recipe restarts sluice", |_| directory.join("restarting").exists().then_some(()));

        // In the pause, each line lacks a packet of the other.
        run.stop_by(Signal::SIGINT);
        let missed = [("a", send(&senders[..1])), ("b", send(&senders[1..]))];
        let run = manager.start(&config);
        send(&senders);
        run.until("the messages after the gap", |status| status["stores"][0]["stored"] == 10);
        for (side, frame) in missed {
            let file = directory.join(format!("pause/{side}.pcap"));
            wait("tcpdump has its packet", || fs::read(&file).is_ok_and(|bytes| bytes.ends_with(&frame)));
        }
        fs::write(directory.join("restarted"), "").expect("writable");

        let repaired = shell.finish();
        assert!(repaired.status.success(), "{repaired:?}");
        run.stop();
        let messages = stored(directory, "store").into_values().flatten();
        assert!(messages.eq((1..=40).map(|number| (number, Publisher::body(number, 10)))));
    });
}
