//! A capture with one side asks request servers that are slow, wrong or useless.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;
use sluice::internal::sys::clock;

use super::Server;
use crate::appliance::{Config, GROUP, PORT, Run, done, emitted, get, number, stored, streams, workspace};
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::mold::{self, SESSION, body, header, packet};
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{BOUND, until};
use crate::support::{Process, status_keys, uninterrupted};

const SERVER: &str = "127.0.0.1:17000";
/// With the default sizes, a debug build takes a second to start.
const SMALL_FEED: &str = "link = 256\nwindow = 1024\ncopy_frames = 64\nfingerprints = 16384";

/// A request server whose answers the test makes.
struct Mock(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl Mock {
    /// `answer` gets the first sequence and the count of a request. `from`: another address for the answers.
    fn start(from: Option<&str>, mut answer: impl FnMut(u64, u16) -> Option<Vec<u8>> + Send + 'static) -> Mock {
        // A program that another thread is starting holds the socket of the last server until its exec.
        let socket = until("the port is free", || UdpSocket::bind(SERVER).ok());
        socket.set_read_timeout(Some(Duration::from_millis(20))).expect("a time");
        let out = from.map_or_else(|| socket.try_clone(), UdpSocket::bind).expect("a socket");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut request = [0; 64];
            while !stopped.load(Ordering::Relaxed) {
                let Ok((bytes, client)) = socket.recv_from(&mut request) else { continue };
                assert_eq!((bytes, &request[..10]), (20, &SESSION[..]));
                let (sequence, count) = mold::numbers(&request);
                if let Some(answer) = answer(sequence, count) {
                    out.send_to(&answer, client).expect("sent");
                }
            }
        });
        Mock(stop, Some(thread))
    }

    /// It has every message, and sends at most 100 at a time.
    fn complete() -> Mock {
        Mock::start(None, |sequence, count| Some(packet(sequence, count.min(100), body)))
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        let _ = self.1.take().map(JoinHandle::join);
    }
}

fn configure(directory: &Path, side: &Veth, feed: &str, control: &str) {
    let (feed, interface) = (&format!("{SMALL_FEED}\n{feed}"), "ring = 256\nzero_copy = \"off\"");
    let store = "segment = \"8MiB\"\nblock = \"128KiB\"";
    let config = Config { sides: vec![&side.inside], interface, feed, store, control, ..Config::default() };
    let text = config.text().replace("\"iex-tp\"", "\"moldudp64\"");
    std::fs::write(directory.join("config.toml"), text).expect("writable");
}

fn start(directory: &Path, side: &Veth, more: &str) -> Run {
    // Several starts at once can exceed their time limit on a busy host.
    static STARTING: Mutex<()> = Mutex::new(());
    let _alone = STARTING.lock();
    configure(directory, side, &format!("{more}\nrecover = {{ server = \"{SERVER}\" }}"), "");
    Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]))
}

fn send(side: &Veth, packets: impl IntoIterator<Item = Vec<u8>>) {
    let sender = Raw::sender(&side.outside);
    packets.into_iter().for_each(|packet| sender.send(&Udp::to(GROUP, PORT, &packet).frame()));
}

/// Packets of five messages from 1 on, without every second one. The last one is there.
fn lossy(gaps: u64) -> impl Iterator<Item = Vec<u8>> {
    (0..=gaps).map(|at| packet(1 + 10 * at, 5, body))
}

/// The store has one run with exactly the messages 1 to `last`.
#[track_caller]
fn assert_stored(directory: &Path, last: u64) {
    let messages: BTreeMap<u64, Vec<u8>> = (1..=last).map(|sequence| (sequence, body(sequence))).collect();
    assert!(stored(directory, "store") == BTreeMap::from([("moldudp64/SESSION001/r0".to_string(), messages)]));
}

#[test]
fn messages_that_were_not_requested_are_left_out_and_counted() {
    netns::run(|| {
        let (folder, side) = (workspace(), Veth::new("a", 1, 1500));
        // Two wrong messages before the requested ones, and 200 after them.
        let _server = Mock::start(None, |first, count| {
            let requested = first..first + u64::from(count);
            Some(packet(first - 2, count + 202, |at| if requested.contains(&at) { body(at) } else { b"wrong".into() }))
        });
        let run = start(folder.path(), &side, "hold = \"10s\"");
        for (at, packet) in (0..).zip(lossy(20)) {
            send(&side, [packet]);
            run.until("the gap is filled", |status| emitted(status) >= 5 + 10 * at);
        }
        let (metrics, stat) =
            (get("/metrics").expect("answers"), done(folder.path(), &["stat", "config.toml", "--details"]));
        let report = run.stop();
        assert_stored(folder.path(), 205);
        status_keys::assert_has(&report, status_keys::OF_RECOVERY);
        let requests = &report["recover"][0];
        assert_eq!(number(requests, "messages"), 100);
        assert!(number(requests, "unrequested") >= 20 * 202, "{requests}");
        assert_eq!(streams(&report)[0]["sides"][1]["side"], "recover");
        assert!(report["capture"]["sides"].as_array().expect("sides").iter().all(|side| side["side"] != "B"));
        assert!(stat.contains("recover: 100 arrived first") && !stat.contains("side B"), "{stat}");
        let names = crate::support::metrics_page::listed_metrics().into_iter().map(|metric| metric.scraped_name);
        for name in names.filter(|name| name.starts_with("sluice_capture_recover_")) {
            assert!(metrics.contains(&format!("\n{name}{{feed=\"deep\"")), "{name}");
        }
    });
}

#[test]
fn a_server_at_20_ms_is_asked_once_for_each_packet() {
    netns::run(|| {
        let (folder, side) = (workspace(), Veth::new("a", 1, 1500));
        let _server = Mock::start(None, |sequence, count| {
            clock::sleep(Duration::from_millis(20));
            Some(packet(sequence, count.min(5), body))
        });
        let run = start(folder.path(), &side, "hold = \"10s\"");
        send(&side, [packet(1, 5, body), packet(6 + 47 * 5, 5, body)]);
        run.until("the gap is filled", |status| emitted(status) == 49 * 5);
        let requests = &run.stop()["recover"][0];
        // On a busy host some answers are late. A fixed wait of 5 ms took 139 requests.
        assert!((47..70).contains(&number(requests, "requests")), "{requests}");
        assert!(number(requests, "round_trip_ns") >= 10_000_000, "{requests}");
    });
}

/// A capture warns once of a server that does not help, and recovers when a good one takes its place.
fn warns(server: fn() -> Option<Mock>, cause: &'static str, words: &'static str) {
    netns::run(move || {
        let (folder, side) = (workspace(), Veth::new("a", 1, 1500));
        let server = server();
        let mut run = start(folder.path(), &side, "side_timeout = \"1min\"");
        send(&side, lossy(3));
        run.logs("does not help");
        let is_shown = |reason: &Value| reason["reason"] == "recover_fails" && reason["level"] == "shown";
        let has_reason = |status: &Value| status["health"]["reasons"].as_array().expect("reasons").iter().any(is_shown);
        let status = run.until("the reason is shown", has_reason);
        assert_eq!((status["recover"][0]["failure"].as_str(), emitted(&status)), (Some(cause), 20));
        assert!(get("/metrics").expect("answers").contains("sluice_capture_recover_server_failing{feed=\"deep\"} 1"));
        drop(server);
        let _server = Mock::complete();
        send(&side, [packet(41, 5, body)]);
        run.until("it works again", |status| emitted(status) >= 30 && status["recover"][0]["failure"].is_null());
        let log = run.log();
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(SERVER) && line.contains("WARN")).collect();
        assert!(matches!(lines[..], [line] if line.contains(words)), "{log}");
        run.stop();
    });
}

#[test]
fn a_server_that_does_not_help_is_reported_once_with_the_cause() {
    fn right(sequence: u64, count: u16) -> Option<Vec<u8>> {
        Some(packet(sequence, count, body))
    }
    fn renamed(sequence: u64, count: u16) -> Option<Vec<u8>> {
        Some([b"SESSION002", &packet(sequence, count, body)[10..]].concat())
    }
    fn text(_: u64, _: u16) -> Option<Vec<u8>> {
        Some(b"this port belongs to another service\n".into())
    }
    std::thread::scope(|scope| {
        scope.spawn(|| warns(|| Some(Mock::start(None, renamed)), "other_session", "another session"));
        scope.spawn(|| warns(|| Some(Mock::start(None, text)), "junk", "not MoldUDP64"));
        scope.spawn(|| warns(|| Some(Mock::start(Some("127.0.0.1:17001"), right)), "other_port", "another port"));
        scope.spawn(|| warns(|| Some(Mock::start(Some("127.0.0.2:17000"), right)), "other_address", "another address"));
        scope.spawn(|| warns(|| None, "closed_port", "port is closed"));
        scope.spawn(|| warns(|| Some(Mock::start(None, |_, _| None)), "silence", "does not answer"));
    });
}

#[test]
fn feed_answer_answers_from_the_address_that_was_asked() {
    netns::run(|| {
        let folder = workspace();
        done(folder.path(), &["feed", "generate", "--protocol", "moldudp64", "--messages", "100", "--out", "day.pcap"]);
        done(folder.path(), &["feed", "arbitrate", "day.pcap", "day.pcap", "--out", "store"]);
        let key = stored(folder.path(), "store").into_keys().next().expect("a stream");
        let session = format!("{:10}", key.split('/').nth(1).expect("a session"));
        let request = header(session.as_bytes().try_into().expect("ten bytes"), 1, 1);
        netns::ip("address add 2001:db8::2/128 dev lo nodad");
        let ways = [("0.0.0.0", "127.0.0.1", "127.0.0.2"), ("[::]", "127.0.0.1", "127.0.0.2")];
        for (listen, from, to) in ways.into_iter().chain([("[::]", "[::1]", "[2001:db8::2]")]) {
            let _server = Server::start(folder.path(), "store", &format!("{listen}:17000"));
            let client = UdpSocket::bind(format!("{from}:0")).expect("the loopback");
            client.set_read_timeout(Some(BOUND)).expect("a time");
            client.send_to(&request, format!("{to}:17000")).expect("sent");
            let (_, sender) = uninterrupted(|| client.recv_from(&mut [0; 2_000])).expect("an answer");
            assert_eq!(sender.to_string(), format!("{to}:17000"), "listening on {listen}");
        }
    });
}

/// The manual's `hold` for a second box with the default `flush`. Its server starts before its capture.
#[test]
fn a_second_box_answers_within_three_seconds() {
    netns::run(|| {
        let (folder, second) = (workspace(), workspace());
        let (side, other_side) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let _server = Server::start(second.path(), "store", SERVER);
        configure(second.path(), &other_side, "", "listen = \"127.0.0.1:9481\"");
        let mut capture = Process::start(&mut tied_in(second.path(), &["run", "config.toml"]));
        let control = "127.0.0.1:9481".parse().expect("an address");
        capture.until("the second box captures", |_| sluice::internal::metrics::client::get(control, "/readyz").ok());
        let run = start(folder.path(), &side, "hold = \"3s\"\nside_timeout = \"1min\"");
        send(&other_side, (0..21).map(|at| packet(1 + 5 * at, 5, body)));
        send(&side, lossy(10));
        run.until("the gaps are filled", |status| emitted(status) == 105);
        assert_eq!(number(&streams(&run.stop())[0], "late_fill"), 0);
        assert_stored(folder.path(), 105);
    });
}

#[test]
fn recovered_messages_have_their_place_for_a_later_reader_and_in_a_replay() {
    netns::run(|| {
        let (folder, side, ring) = (workspace(), Veth::new("a", 1, 1500), Shm::new("recovered"));
        let run = start(folder.path(), &side, &format!("publish = \"{}\"\npublish_arena = \"4MiB\"", ring.text()));
        send(&side, lossy(3));
        run.until("the gaps are declared", |status| emitted(status) == 20);
        let _server = Mock::complete();
        run.until("the gaps are filled", |status| status["stores"][0]["stored"] == 35);
        let tail = ["ring", "tail", ring.text(), "--store", "store", "--from", "oldest", "--idle", "100ms"];
        let tail = done(folder.path(), &tail);
        assert_eq!((tail.matches(" message ").count(), tail.matches(" gap ").count()), (35, 0), "{tail}");
        run.stop();
        let replay = done(folder.path(), &["ring", "play", "store", Shm::new("replay").text(), "--rate", "1k"]);
        assert!(replay.contains("35 messages played"), "{replay}");
    });
}

/// MoldUDP64 1.00, "End of Session": the packet has the next number, and requests are still possible.
#[test]
fn the_number_in_the_end_of_a_session_makes_a_request() {
    netns::run(|| {
        let (folder, side) = (workspace(), Veth::new("a", 1, 1500));
        let _server = Mock::start(None, |sequence, count| {
            // Later than `hold`, and after all end packets.
            clock::sleep(Duration::from_millis(60));
            Some(packet(sequence, count, body))
        });
        let run = start(folder.path(), &side, "");
        send(&side, [packet(1, 5, body)].into_iter().chain(vec![header(SESSION, 21, 0xffff); 3]));
        run.until("the last messages are there", |status| emitted(status) == 20);
        assert_eq!(number(&run.stop()["recover"][0], "messages"), 15);
        assert_stored(folder.path(), 20);
    });
}

#[test]
fn messages_sent_during_a_restart_are_requested_for_the_same_run() {
    netns::run(|| {
        let (folder, side) = (workspace(), Veth::new("a", 1, 1500));
        let _server = Mock::complete();
        let run = start(folder.path(), &side, "");
        send(&side, (0..5_722).step_by(100).map(|at| packet(1 + at, (5_722 - at).min(100) as u16, body)));
        run.until("the first part is there", |status| emitted(status) == 5_722);
        run.stop();
        let run = start(folder.path(), &side, "");
        send(&side, [packet(7_544, 10, body), packet(7_554, 10, body)]);
        run.until("the numbers between are there", |status| emitted(status) == 7_563 - 5_722);
        assert_eq!(number(&run.stop()["recover"][0], "messages"), 7_543 - 5_722);
        assert_stored(folder.path(), 7_563);
    });
}
