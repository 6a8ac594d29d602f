//! Two ports with many queues and an RSS table, which a library (`rss_table.c`) reports. veth chooses a queue by a hash of the flow.
//! So the tests find out which sender's frames arrive on which queue, and write the tables to match.

use std::ops::Range;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::appliance::{Config, GROUP, PORT, Publisher, Run, check_store, emitted, queues, workspace};
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth, command};

const TABLE_ENTRIES: usize = 128;
const SHORT_RINGS: &str = "which share the buffer";

/// The last byte of a sender's address, and the queue of its frames.
#[derive(Clone, Copy)]
struct Flow {
    sender: u8,
    queue: u8,
}

struct Host {
    folder: tempfile::TempDir,
    ports: [Veth; 2],
    library: String,
}

fn frame(sender: u8, segment: &[u8]) -> Vec<u8> {
    Udp { source: [10, 0, 0, sender].into(), ..Udp::to(GROUP, PORT, segment) }.frame()
}

/// One value of each queue of a port.
fn of_queues(status: &Value, port: &Veth, key: &str) -> Vec<u64> {
    let rows = status["capture"]["queues"].as_array().expect("a list").iter();
    rows.filter(|row| row["source"] == port.inside).map(|row| row[key].as_u64().expect(key)).collect()
}

impl Host {
    fn new(queues: u32) -> Host {
        let folder = workspace();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/net/run/rss_table.c");
        let library = folder.path().join("rss_table.so").display().to_string();
        command("cc", &format!("-O2 -Wall -Werror -shared -fPIC {source} -o {library}"));
        Host { folder, ports: ["a", "b"].map(|name| Veth::new(name, queues, 1500)), library }
    }

    /// With default sizes.
    fn config(&self) -> Config<'_> {
        let sides = self.ports.iter().map(|port| port.inside.as_str()).collect();
        Config { sides, core: "idle = \"nap\"", interface: "", feed: "", ..Config::default() }
    }

    fn set_table(&self, side: usize, queues: Range<u8>) {
        let entries: Vec<u8> = queues.cycle().take(TABLE_ENTRIES).collect();
        std::fs::write(self.folder.path().join(format!("{}.rss", self.ports[side].inside)), entries).expect("writable");
    }

    fn lead_to(&self, flows: [Flow; 2]) {
        flows.iter().enumerate().for_each(|(side, flow)| self.set_table(side, flow.queue..flow.queue + 1));
    }

    /// Two flows on different queues, of which none is queue 0.
    fn flows(&self) -> [Flow; 2] {
        let folder = workspace();
        let port = &self.ports[0];
        let config = Config { sides: vec![&port.inside], interface: "ring = 64", ..Config::default() };
        let run = Run::start(folder.path(), &config);
        let mut publisher = Publisher::new(7, 20);
        let mut seen = vec![0];
        let mut flows = (1..=u8::MAX).filter_map(|sender| {
            Raw::sender(&port.outside).send(&frame(sender, &publisher.segment(1)));
            let status =
                run.until("it arrives", |status| queues(status, &port.inside, "received") == u64::from(sender));
            let mut received = (0..).zip(of_queues(&status, port, "received"));
            let (queue, _) = received.find(|(queue, frames)| *frames > 0 && !seen.contains(queue))?;
            seen.push(queue);
            Some(Flow { sender, queue })
        });
        let found = [(); 2].map(|()| flows.next().expect("veth uses several queues"));
        run.stop();
        found
    }

    fn start(&self) -> Run {
        Run::start_in(self.folder.path(), &self.config(), &[("LD_PRELOAD", &self.library), ("SLUICE_LOG", "info")])
    }

    fn answer(&self, words: &[&str]) -> String {
        let words = [words, &[self.config().write(self.folder.path())]].concat();
        let output = Process::run(tied_in(self.folder.path(), &words).env("LD_PRELOAD", &self.library));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Sends frames on both sides while the process does not run.
    fn pause(&self, run: &Run, publisher: &mut Publisher, flows: [Flow; 2], frames: u64) {
        let cables = self.ports.each_ref().map(|port| Raw::sender(&port.outside));
        run.halt();
        for _ in 0..frames {
            let segment = publisher.segment(1);
            cables.iter().zip(flows).for_each(|(cable, flow)| cable.send(&frame(flow.sender, &segment)));
        }
        run.signal(Signal::SIGCONT);
    }

    /// Waits until each port has received or counted as lost so many frames. Returns the lost ones.
    fn lost_of(&self, run: &Run, sent: u64) -> [u64; 2] {
        self.ports.each_ref().map(|port| {
            let sum = |status: &Value, key| queues(status, &port.inside, key);
            let lost = |status: &Value| sum(status, "rx_ring_full") + sum(status, "rx_dropped");
            lost(&run.until("each frame is counted", |status| sum(status, "received") + lost(status) == sent))
        })
    }
}

#[test]
fn the_one_queue_of_a_table_has_the_full_buffer() {
    netns::run(|| {
        let host = Host::new(32);
        let flows = host.flows();
        let planned = || serde_json::from_str::<Value>(&host.answer(&["check", "--json"])).expect("JSON");
        let wide = planned();
        host.lead_to(flows);
        let narrow = planned();
        let run = host.start();
        host.pause(&run, &mut Publisher::new(7, 20), flows, 20_000);
        assert_eq!(host.lost_of(&run, 20_000), [0, 0]);
        let status = run.until("all messages", |status| emitted(status) == 20_000);
        assert!(!run.log().contains("frames a second"), "{}", run.log());
        check_store(&run.stop(), host.folder.path());

        assert!(narrow["locked_bytes"].as_u64() < wide["locked_bytes"].as_u64().map(|bytes| bytes / 2));
        for (port, flow) in host.ports.iter().zip(flows) {
            let frames = of_queues(&status, port, "frames");
            assert_eq!(narrow["frames"][0]["frames"], frames[usize::from(flow.queue)]);
            let mut rows = narrow["memory"].as_array().expect("a list").iter();
            let umem = rows.find(|row| row["worker"] == format!("rx {}", port.inside)).expect("a row");
            assert_eq!(umem["bytes"], 2_048 * frames.iter().sum::<u64>());
        }
        assert!(host.answer(&["run", "--explain"]).contains("rx bi (31 spare queues)"));
        let doctor = host.answer(&["doctor"]);
        assert!(!doctor.contains(SHORT_RINGS) && !doctor.contains("ethtool -X"), "{doctor}");
    });
}

#[test]
fn a_table_that_changes_loses_nothing_silently() {
    netns::run(|| {
        let host = Host::new(8);
        let [first, second] = host.flows();
        let mut publisher = Publisher::new(7, 20);
        host.lead_to([first, first]);
        let mut run = host.start();
        host.pause(&run, &mut publisher, [first, first], 500);
        host.lead_to([first, second]);
        host.pause(&run, &mut publisher, [first, second], 500);
        assert_eq!(host.lost_of(&run, 1_000), [0, 0]);
        let warning = format!("frames arrive on queue {}, which", second.queue);
        run.logs(&warning);
        run.until("the health shows it", |status| status["health"]["reasons"].to_string().contains("spare_queue"));

        host.pause(&run, &mut publisher, [first, second], 3_000);
        assert!(matches!(host.lost_of(&run, 4_000), [0, 1..=3_000]));
        run.until("the health has the loss", |status| status["health"]["reasons"].to_string().contains("frames_lost"));
        run.until("side A has all messages", |status| emitted(status) == 4_000);
        assert_eq!(run.log().matches("lasts 3 ms").count(), 1, "{}", run.log());
        check_store(&run.stop(), host.folder.path());
    });
}

#[test]
fn many_queues_in_reach_get_a_warning_with_the_time_and_the_command() {
    netns::run(|| {
        let host = Host::new(8);
        // Side B has no table.
        host.set_table(0, 0..8);
        for text in [host.answer(&["check", "--here"]), host.answer(&["doctor"]), host.start().log()] {
            for part in [SHORT_RINGS, "8192 frames lasts 20 ms", "ethtool -X ai equal 1", "ethtool -L bi rx 1"] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
        let steer = host.answer(&["steer"]);
        assert!(steer.contains("\nethtool -X ai equal 1\n") && !steer.contains("-X bi"), "{steer}");
    });
}
