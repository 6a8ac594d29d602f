//! The rings of a feed on two cores: one for all parts with `publish_core`, or one for each part, which a serve sends.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::{ConsumerSettings, Received, StartAt, Wait};
use sluice::internal::sys::process::cpu;
use sluice::internal::wire::feed_record::FeedRecord;

use crate::appliance::{PORT, Publisher, Run, emitted, output, stored, workspace};
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth};
use crate::support::wait::{BOUND, until};
use crate::support::{Process, control};

const BODY_BYTES: usize = 10;

/// Two groups on one queue of core `x`. Group 0 belongs to core `x`, and group 1 to core `y`.
struct Site {
    folder: tempfile::TempDir,
    memory: tempfile::TempDir,
    veth: Veth,
    sender: Raw,
    channels: [Publisher; 2],
}

impl Site {
    fn new() -> Option<Site> {
        if cpu::allowed().len() < 2 {
            crate::support::skip("needs two CPUs", true);
            return None;
        }
        let veth = Veth::new("v", 1, 1500);
        let (sender, channels) =
            (Raw::sender(&veth.outside), [7, 8].map(|session| Publisher::new(session, BODY_BYTES)));
        Some(Site {
            folder: workspace(),
            memory: tempfile::tempdir_in("/dev/shm").expect("a folder"),
            veth,
            sender,
            channels,
        })
    }

    /// `rest` continues the feed's section. In it, `RINGS` stands for a folder in shared memory.
    fn start(&self, rest: &str) -> Run {
        let (cpus, name) = (cpu::allowed(), &self.veth.inside);
        let text = format!(
            r#"core = [{{ name = "x", cpu = {} }}, {{ name = "y", cpu = {} }}]
            interface = [{{ name = "{name}", cores = ["x"], ring = 1024, zero_copy = "off" }}]
            store = [{{ name = "main", path = "store", segment = "8MiB", blocks_in_flight = 8 }}]
            [[feed]]
            name = "deep"
            protocol = "iex-tp"
            cores = ["x", "y"]
            store = "main"
            side = [{{ name = "A", interface = "{name}", groups = ["239.192.0.1:{PORT}", "239.192.0.2:{PORT}"] }}]
            publish = "RINGS/deep"
            publish_arena = "1MiB"
            publish_capacity = 4096
            window = 64
            link = 64
            fingerprints = 65536
            copy_frames = 64
            {rest}"#,
            cpus[0], cpus[1]
        );
        let (folder, rings) = (self.folder.path(), self.memory.path().to_string_lossy());
        std::fs::write(folder.join("config.toml"), text.replace("RINGS", &rings) + "\n" + &control(""))
            .expect("writable");
        Run::spawn(folder, tied_in(folder, &["run", "config.toml", "--report", "report.json"]))
    }

    fn send(&mut self, channel: usize, frames: usize, messages: u16) {
        for _ in 0..frames {
            let segment = self.channels[channel].segment(messages);
            self.sender.send(&Udp::to(Ipv4Addr::new(239, 192, 0, 1 + channel as u8), PORT, &segment).frame());
        }
    }

    fn reader(&self, ring: &str) -> FeedFollower {
        let path = self.memory.path().join(ring);
        until("the ring exists", || FeedFollower::open(&path, StartAt::Oldest, &ConsumerSettings::default()).ok())
    }
}

#[derive(Default)]
struct Stream {
    messages: BTreeMap<u64, Vec<u8>>,
    /// Messages in gaps.
    lost: u64,
    has_ended: bool,
}

/// Reads until `streams` streams have ended. Each sequence must be a message or in a gap, in order.
fn read(mut reader: FeedFollower, streams: usize) -> BTreeMap<String, Stream> {
    let mut found: BTreeMap<String, Stream> = BTreeMap::new();
    while found.values().filter(|stream| stream.has_ended).count() < streams {
        let record = match reader.recv(Wait::default(), BOUND).expect("a readable ring") {
            Received::Record { record, .. } => record,
            Received::Stalled | Received::Resumed => continue,
            other => panic!("{other:?} before the end of the streams"),
        };
        let Some(name) = record.stream else { continue };
        let (stream, sequence) = (found.entry(name.into()).or_default(), record.meta.sequence);
        if matches!(record.record, Some(FeedRecord::Message | FeedRecord::Gap)) {
            assert_eq!(sequence, 1 + stream.messages.len() as u64 + stream.lost, "{name}");
        }
        match (record.record, record.gap_last) {
            (Some(FeedRecord::Message), _) => drop(stream.messages.insert(sequence, record.body.into())),
            (_, Some(last)) => stream.lost += last + 1 - sequence,
            (kind, _) => stream.has_ended |= kind == Some(FeedRecord::StreamEnd),
        }
    }
    found
}

fn messages(streams: BTreeMap<String, Stream>) -> BTreeMap<String, BTreeMap<u64, Vec<u8>>> {
    streams.into_iter().map(|(name, stream)| (name, stream.messages)).collect()
}

fn of_both_parts(folder: &Path) -> BTreeMap<String, BTreeMap<u64, Vec<u8>>> {
    ["store/part-0", "store/part-1"].into_iter().flat_map(|part| stored(folder, part)).collect()
}

fn counter(status: &Value, name: &str) -> u64 {
    status["capture"]["feeds"][0][name].as_u64().expect("a counter")
}

#[test]
fn one_ring_has_the_streams_of_all_parts_with_the_names_of_the_store() {
    netns::run(|| {
        let Some(mut site) = Site::new() else { return };
        // The second start has new sessions, and the store has the runs of the first.
        let mut published = BTreeMap::new();
        for start in 0..2 {
            site.channels = [7, 8].map(|session| Publisher::new(session + 2 * start, BODY_BYTES));
            let run = site.start("publish_core = \"y\"");
            let reader = site.reader("deep");
            for _ in 0..20 {
                site.send(0, 1, 3);
                site.send(1, 1, 5);
            }
            run.until("all have arrived", |status| emitted(status) == 160);
            assert!(run.log().contains("core \\\"y\\\" of feed") || run.log().contains("core \"y\" of feed"));
            let status = run.stop();
            assert_eq!((counter(&status, "published"), counter(&status, "publish_refused")), (160, 0));
            published.extend(messages(read(reader, 2)));
        }
        assert_eq!(published.values().map(BTreeMap::len).collect::<Vec<_>>(), [60, 100, 60, 100]);
        assert!(published == of_both_parts(site.folder.path()));
    });
}

#[test]
fn a_full_link_to_the_publish_core_is_a_gap_in_the_ring_but_not_in_the_store() {
    netns::run(|| {
        let Some(mut site) = Site::new() else { return };
        let run = site.start("publish_core = \"x\"");
        let reader = site.reader("deep");
        site.send(0, 1, 50);
        run.until("the stream has begun", |status| emitted(status) == 50);
        // The arbiter takes these in one turn, and the producer on its core runs only afterwards. The link holds 576 messages.
        run.halt();
        site.send(0, 40, 50);
        run.signal(Signal::SIGCONT);
        run.until("the health names the loss", |status| {
            let reasons = status["health"]["reasons"].as_array().expect("a list");
            emitted(status) == 2_050 && reasons.iter().any(|one| one["reason"] == "messages_lost")
        });
        let (status, ring) = (run.stop(), read(reader, 1).pop_first().expect("a stream"));
        let (name, Stream { messages, lost, .. }) = ring;
        assert!(lost > 0 && messages.len() as u64 + lost == 2_050, "{lost} lost");
        assert_eq!((counter(&status, "published"), counter(&status, "publish_refused")), (2_050 - lost, lost));
        let store = &stored(site.folder.path(), "store/part-0")[&name];
        assert!(store.len() == 2_050 && messages.iter().all(|(sequence, body)| store[sequence] == *body));
    });
}

#[test]
fn the_ring_of_a_part_is_served_by_the_same_process() {
    netns::run(|| {
        let Some(mut site) = Site::new() else { return };
        let run = site.start(
            r#"[[ring.serve]]
            name = "out"
            core = "x"
            ring = "RINGS/deep/part-1-of-2"
            bind = "127.0.0.1:7400""#,
        );
        let (folder, copy) = (site.folder.path().to_owned(), site.memory.path().join("copy"));
        let mirror = ["ring", "mirror", "127.0.0.1:7400", &copy.to_string_lossy(), "--from", "oldest", "--once"];
        let mut mirror = Process::start(&mut tied_in(&folder, &mirror));
        let reader = site.reader("copy");
        site.send(0, 5, 3);
        site.send(1, 5, 4);
        run.until("all have arrived", |status| emitted(status) == 35);
        let steer = output(&folder, &["steer", "config.toml"]);
        let said = String::from_utf8_lossy(&steer.stderr);
        assert!(steer.status.code() == Some(3) && said.contains("the driver has no steering rules"), "{said}");
        run.stop();
        assert!(messages(read(reader, 1)) == stored(&folder, "store/part-1"));
        // The mirror ends with its source.
        mirror.wait();
    });
}

/// The mirror host has rebooted, and still has the configuration of a feed with one part.
#[test]
fn a_mirror_creates_its_directory_and_its_readers_miss_a_part() {
    netns::run(|| {
        let Some(mut site) = Site::new() else { return };
        let run = site.start(
            r#"[ring]
            serve = [{ name = "out", core = "x", ring = "RINGS/deep/part-0-of-2", bind = "127.0.0.1:7400" }]
            mirror = [{ name = "in", core = "y", ring = "RINGS/copy/part-0-of-1", source = "127.0.0.1:7400", from = "oldest" }]"#,
        );
        let mut reader = site.reader("copy");
        site.send(0, 5, 3);
        let fault = until("the fault", || reader.recv(Wait::default(), BOUND).err());
        assert!(fault.is_of_part() && fault.to_string().contains("part 0 of 2"), "{fault}");
        run.stop();

        let config = site.folder.path().join("config.toml");
        let deeper = std::fs::read_to_string(&config).expect("readable").replace("/copy/", "/absent/copy/");
        std::fs::write(config, deeper).expect("writable");
        let refused = output(site.folder.path(), &["check", "config.toml"]);
        assert!(String::from_utf8_lossy(&refused.stdout).contains("/absent\" does not exist"), "{refused:?}");
    });
}
