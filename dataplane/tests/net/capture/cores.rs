//! One feed on two cores, in the real program: users see one feed, one store and one limit, also after a change of the cores.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::appliance::{
    Config, PORT, Publisher, Run, done, emitted, get, output, partial_rows, stored, streams, workspace,
};
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::until;
use crate::support::{Process, mold};

const CHANNELS: u8 = 4;

/// Two sides with four channels each. Side B has the same groups as side A.
struct Exchange {
    sides: [Veth; 2],
    channels: Vec<Publisher>,
    protocol: &'static str,
    /// The channels as the configuration lists them.
    order: [u8; CHANNELS as usize],
}

fn group(channel: u8) -> Ipv4Addr {
    Ipv4Addr::new(239, 192, 0, 1 + channel)
}

impl Exchange {
    fn new(body_bytes: usize) -> Exchange {
        let channels = (0..CHANNELS).map(|channel| Publisher::new(100 + u32::from(channel), body_bytes)).collect();
        Exchange {
            sides: ["a", "b"].map(|name| Veth::new(name, 1, 1500)),
            channels,
            protocol: "iex-tp",
            order: [0, 1, 2, 3],
        }
    }

    /// Sends packets of two messages on each channel. `of_b` gives the group of a channel on side B.
    fn send(&mut self, packets: usize, of_b: fn(u8) -> u8) {
        let [a, b] = self.sides.each_ref().map(|side| Raw::sender(&side.outside));
        for _ in 0..packets {
            for (channel, publisher) in (0..).zip(&mut self.channels) {
                let payload = publisher.segment(2);
                a.send(&Udp::to(group(channel), PORT, &payload).frame());
                b.send(&Udp::to(group(of_b(channel)), PORT, &payload).frame());
            }
        }
    }

    /// Starts a capture on these cores, or on one. Both queues are on the core "rx".
    fn capture(&self, directory: &Path, cores: &[&str], feed: &str, store: &str) -> Run {
        let groups = self.order.iter().map(|&channel| format!("{}:{PORT}", group(channel))).collect();
        let sides = self.sides.iter().map(|side| side.inside.as_str()).collect();
        let mut text =
            Config { sides, groups, feed: &format!("link = 1024\n{feed}"), store, ..Config::default() }.text();
        text = text.replace("iex-tp", self.protocol);
        if !cores.is_empty() {
            text = text.replacen("core = \"work\"", &format!("cores = {cores:?}"), 1).replace("core = \"work\"\n", "");
        }
        fs::write(directory.join("config.toml"), text).expect("writable");
        done(directory, &["check", "config.toml"]);
        Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]))
    }
}

fn has_two_cpus() -> bool {
    let has = sluice::internal::sys::process::cpu::allowed().len() > 1;
    if !has {
        crate::support::skip("it needs two CPUs", true);
    }
    has
}

/// The segments below a directory, without the directory's own path.
fn segments(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let below = |entry: fs::DirEntry| match entry.path().is_dir() {
        true => segments(&entry.path()).iter().map(|file| Path::new(&entry.file_name()).join(file)).collect(),
        false => vec![PathBuf::from(entry.file_name())],
    };
    entries.flat_map(below).filter(|file| file.extension().is_some_and(|end| end == "tri")).collect()
}

#[test]
fn streams_continue_and_stay_one_feed_when_the_cores_change() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let (folder, mut exchange, ring) = (workspace(), Exchange::new(20), Shm::new("cores"));
        let (directory, path) = (folder.path(), ring.to_str().expect("ASCII"));
        let feed = format!("publish = \"{path}\"\nrecord = \"both\"");
        for cores in [&[][..], &["rx", "work"], &["work", "rx"], &[]] {
            let run = exchange.capture(directory, cores, &feed, "segment = \"8MiB\"\nzstd = 1");
            exchange.send(10, |channel| channel);
            let taken = |status: &Value| status["capture"]["feeds"][0]["segments"] == 80;
            run.until("all packets have come", |status| emitted(status) == 80 && taken(status));
            let metrics = get("/metrics").expect("answers");
            let series: Vec<&str> = metrics
                .lines()
                .filter_map(|line| Some(line.rsplit_once(' ')?.0))
                .filter(|name| !name.starts_with('#'))
                .collect();
            assert_eq!(
                series.len(),
                BTreeSet::from_iter(&series).len(),
                "Prometheus keeps only one of two equal series: {metrics}"
            );
            let from_rx = if cores.is_empty() { 80 } else { 40 };
            let line = format!("sluice_capture_handed_over_frames_total{{feed=\"deep\",core=\"work\"}} {from_rx}.0");
            assert!(metrics.contains(&line), "{metrics}");
            if !cores.is_empty() {
                fs::remove_dir_all(path).expect("it is there");
                until("the rings are there again", || {
                    ["part-0-of-2", "part-1-of-2"].iter().all(|name| ring.join(name).exists()).then_some(())
                });
            }
            let live = done(directory, &["ring", "tail", path, "--from", "oldest", "--json", "--idle", "200ms"]);
            assert_eq!(live.matches("\"kind\":\"message\"").count(), 80, "{live}");
            let report = run.stop();
            let (feeds, stores) = (&report["capture"]["feeds"], &report["stores"]);
            assert!(feeds[1].is_null() && stores[1].is_null() && streams(&report).len() == 4, "{report:#}");
            assert_eq!((&stores[0]["store"], &stores[0]["stored"]), (&"main".into(), &160.into()));
            assert_eq!(feeds[0]["parts"].as_array().expect("a list").len(), cores.len());
            // The next start has a gap of three messages in each stream.
            exchange.channels.iter_mut().for_each(|channel| drop(channel.segment(3)));
        }
        let expected: Vec<u64> = (0..4).flat_map(|start| 1 + 23 * start..21 + 23 * start).collect();
        let found = stored(directory, "store");
        assert_eq!(found.len(), 4, "each stream continues its run: {:?}", found.keys());
        found.values().for_each(|bodies| assert_eq!(Vec::from_iter(bodies.keys().copied()), expected));
        let rows = partial_rows(directory, "sluice was not running");
        assert_eq!(rows.matches("\"kind\":\"gap\"").count(), 4 * 3);
        done(directory, &["store", "verify", "store"]);
        fs::remove_dir_all(directory.join("store/part-1")).expect("it is there");
        partial_rows(directory, "part-1");
    });
}

#[test]
fn a_channel_keeps_its_stream_at_another_position_and_in_another_part() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let (folder, mut exchange) = (workspace(), Exchange { protocol: "moldudp64", ..Exchange::new(20) });
        let (directory, two) = (folder.path(), &["rx", "work"][..]);
        let senders = exchange.sides.each_ref().map(|side| Raw::sender(&side.outside));
        for (first, cores, order) in [(1, two, [0, 1, 2, 3]), (21, two, [0, 2, 1, 3]), (41, &[], [3, 0, 2, 1])] {
            exchange.order = order;
            let run = exchange.capture(directory, cores, "", "segment = \"8MiB\"");
            for channel in 0..CHANNELS {
                let payload = mold::packet(first, 10, |number| [&[channel][..], &mold::body(number)].concat());
                senders.iter().for_each(|sender| sender.send(&Udp::to(group(channel), PORT, &payload).frame()));
            }
            run.until("all packets have come", |status| emitted(status) == 40);
            run.stop();
        }
        let found = stored(directory, "store");
        let channels = found.values().map(|bodies| bodies.values().map(|body| body[0]).collect::<Vec<u8>>());
        assert_eq!(channels.collect::<Vec<_>>(), [1, 2, 3, 0].map(|channel| [channel; 30]), "{:?}", found.keys());
        let rows = partial_rows(directory, "sluice was not running");
        assert_eq!(rows.matches("\"kind\":\"gap\"").count(), 4 * 2);
    });
}

#[test]
fn the_manifest_of_each_part_has_its_channels_and_their_packets() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let (folder, exchange) = (workspace(), Exchange { protocol: "moldudp64", ..Exchange::new(20) });
        let run = exchange.capture(folder.path(), &["rx", "work"], "record = \"both\"", "segment = \"8MiB\"");
        // Only one channel sends: a message on side A, then a heartbeat on side B.
        for (side, (first, count)) in exchange.sides.iter().zip([(1, 1), (2, 0)]) {
            Raw::sender(&side.outside).send(&Udp::to(group(1), PORT, &mold::packet(first, count, mold::body)).frame());
            run.until("it has come", |status| status["capture"]["feeds"][0]["segments"] == first);
        }
        run.stop();
        let has = |part: u8, wanted: &[u8]| {
            let read = |name| fs::read(folder.path().join(format!("store/part-{part}/segments.{name}")));
            ["manifest", "spans"].into_iter().flat_map(read).any(|all| all.windows(wanted.len()).any(|at| at == wanted))
        };
        for channel in 0..CHANNELS {
            let groups = format!("A={0}:{PORT} B={0}:{PORT}", group(channel));
            assert!(has(channel % 2, groups.as_bytes()) && !has(1 - channel % 2, groups.as_bytes()), "{groups}");
        }
        let rows = done(folder.path(), &["store", "query", "store", "--raw", "--format", "jsonl"]);
        let frames = rows.lines().flat_map(serde_json::from_str::<Value>).filter(|row| row["kind"] == "raw");
        let times: Vec<i64> = frames.filter_map(|row| row["capture_ns"].as_i64()).collect();
        // The manifest has the two times as JSON, until they move to the spans.
        let (json, words) = (format!("[{},{}]", times[0], times[1]), [times[0], times[1]].map(i64::to_le_bytes));
        assert!(has(1, json.as_bytes()) || has(1, words.as_flattened()), "{rows}");
    });
}

/// The messages and gaps that `ring tail --json` has printed, as first and last sequence, by stream.
fn printed(lines: &str) -> BTreeMap<String, Vec<(u64, u64)>> {
    let mut streams: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
    for row in lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        if let (Some("message" | "gap"), Some(first)) = (row["kind"].as_str(), row["sequence"].as_u64()) {
            let range = (first, row["last"].as_u64().unwrap_or(first));
            streams.entry(row["stream"].to_string()).or_default().push(range);
        }
    }
    streams
}

#[test]
fn readers_get_each_message_once_when_the_cores_change() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let (folder, mut exchange, ring) = (workspace(), Exchange::new(20), Shm::new("readers"));
        let (directory, feed) = (folder.path(), format!("publish = \"{}\"", ring.text()));
        let tail = ["ring", "tail", ring.text(), "--from", "oldest", "--json"];
        let followers = [&["--follow"][..], &["--follow", "--store", "store"]]
            .map(|more| Process::sluice_in(directory, &[&tail[..], more].concat()));
        let (mut with_cursor, mut expected) = (String::new(), Vec::new());
        let (none, two) = (&[][..], &["rx", "work"][..]);
        let layouts = [(none, ""), (two, ""), (two, "publish_core = 'work'"), (none, "")];
        for (first, (cores, more)) in (1..).step_by(23).zip(layouts) {
            let run = exchange.capture(directory, cores, &format!("{feed}\n{more}"), "segment = \"8MiB\"");
            exchange.send(10, |channel| channel);
            run.until("all packets have come", |status| emitted(status) == 80);
            expected.extend((first > 1).then(|| (first - 3, first - 1)));
            expected.extend((first..first + 20).map(|sequence| (sequence, sequence)));
            let is_complete = |lines: &str| printed(lines).into_values().eq([(); 4].map(|()| expected.clone()));
            for follower in &followers {
                until("a follower has all messages", || is_complete(&follower.printed()).then_some(()));
            }
            let more = ["--store", "store", "--cursor", "cursor", "--idle", "100ms"];
            let resumed = output(directory, &[&tail[..], &more].concat());
            assert_eq!(resumed.status.code(), Some(if first == 1 { 0 } else { 3 }), "each restart has a gap");
            with_cursor += &String::from_utf8_lossy(&resumed.stdout);
            assert!(is_complete(&with_cursor), "{with_cursor}");
            run.stop();
            exchange.channels.iter_mut().for_each(|channel| drop(channel.segment(3)));
        }
    });
}

#[test]
fn all_parts_share_one_limit_and_one_upload() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let (folder, mut exchange) = (workspace(), Exchange::new(600));
        let (directory, copy) = (folder.path(), folder.path().join("copy"));
        let store = format!("segment = \"512KiB\"\nblock = \"128KiB\"\nretain = \"1536KiB\"\nupload = {copy:?}");
        let mut sent = 0;
        // The segments of the first start have no writer after it.
        for cores in [&[][..], &["rx", "work"]] {
            let run = exchange.capture(directory, cores, "", &store);
            for round in 1..=10 {
                exchange.send(50, |channel| channel);
                run.until("the packets have come", |status| emitted(status) == 400 * round);
            }
            sent += 4_000;
            assert_eq!(run.stop()["stores"][0]["lost"], 0);
        }
        let (kept, copied) = (segments(&directory.join("store")), segments(&copy));
        let bytes: u64 =
            kept.iter().map(|file| fs::metadata(directory.join("store").join(file)).expect("there").len()).sum();
        assert!((1_000 << 10..=1_536 << 10).contains(&bytes), "{bytes} bytes in {kept:?}");
        assert!(kept.iter().all(|file| file.parent() != Some(Path::new(""))), "the oldest go first: {kept:?}");
        assert!(kept.is_subset(&copied), "{kept:?} {copied:?}");
        assert_eq!(stored(directory, "copy").values().map(|bodies| bodies.len()).sum::<usize>(), sent);
    });
}

#[test]
fn a_channel_in_two_parts_is_unhealthy() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let (folder, mut exchange) = (workspace(), Exchange::new(20));
        let mut run = exchange.capture(folder.path(), &["rx", "work"], "hold = \"1ms\"", "segment = \"8MiB\"");
        exchange.send(10, |channel| channel ^ 1);
        let line = "arrives in part 0 and in part 1";
        run.until("the health names it", |status| status["health"].to_string().contains(line));
        until("it is unhealthy", || get("/healthz").err());
        run.logs(line);
    });
}

#[test]
fn a_session_at_two_places_is_unhealthy_and_channels_that_share_one_are_not() {
    netns::run(|| {
        if !has_two_cpus() {
            return;
        }
        let exchange = Exchange { protocol: "moldudp64", ..Exchange::new(20) };
        let senders = exchange.sides.each_ref().map(|side| Raw::sender(&side.outside));
        // The groups that bring the session on side A, and on side B.
        let cases = [([&[0, 1][..], &[0, 1]], false), ([&[0, 1], &[0]], false), ([&[0], &[2]], true)];
        for (cores, (groups, is_fault)) in
            [&["rx", "work"][..], &[]].into_iter().flat_map(|on| cases.map(|it| (on, it)))
        {
            let folder = workspace();
            let run = exchange.capture(folder.path(), cores, "hold = \"1ms\"", "segment = \"8MiB\"");
            for first in (1..200).step_by(10) {
                for (sender, groups) in senders.iter().zip(groups) {
                    let payload = mold::packet(first, 10, mold::body);
                    groups.iter().for_each(|channel| sender.send(&Udp::to(group(*channel), PORT, &payload).frame()));
                }
            }
            let status = run.until("both streams are complete", |status| emitted(status) == 400);
            let findings = status["capture"]["feeds"][0]["findings"].to_string();
            assert_eq!(findings.contains("one session on different sides"), is_fault, "{groups:?}: {findings}");
            if is_fault {
                until("it is unhealthy", || get("/healthz").err());
            }
            run.stop();
        }
    });
}

#[test]
fn core_beside_cores_is_a_finding() {
    let folder = workspace();
    let groups = (0..CHANNELS).map(|channel| format!("{}:{PORT}", group(channel))).collect();
    let config = Config { sides: vec!["lo"], groups, feed: "cores = [\"rx\", \"work\"]", ..Config::default() };
    let file = config.write(folder.path());
    assert_eq!(output(folder.path(), &["steer", file]).status.code(), Some(3), "lo has no rules");
    for command in ["check", "run"] {
        let ended = output(folder.path(), &[command, file]);
        let told = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        assert!(ended.status.code() == Some(2) && told.contains("is given together with core"), "{command}: {told}");
    }
}
