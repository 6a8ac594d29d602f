//! The verdict watches each group, the last minute of each side, and the messages that a ring lacks.

mod marks;
mod summary;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::clock_step::WallClock;
use crate::appliance::{CONTROL, Config, PORT, Run, done, emitted, get, output, queues, streams, workspace};
use crate::support::command::tied_in;
use crate::support::frames::{Udp, UdpV6};
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{together, until};
use crate::support::{Process, control, mold, status_keys};

const BOTH: &[usize] = &[0, 1];
const END_OF_SESSION: u16 = 0xffff;

/// Channel 2 has an IPv6 group. Both sides have the same groups.
fn group(channel: usize) -> SocketAddr {
    match channel {
        2 => (Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 0, 2), PORT).into(),
        _ => (Ipv4Addr::from_bits(0xefc0_0100 + channel as u32), PORT).into(),
    }
}

/// MoldUDP64 on two sides with two queues each.
struct Exchange {
    sides: [Veth; 2],
    senders: [Raw; 2],
    /// By channel.
    next: Vec<u64>,
    day: u8,
    /// Side B does not list this channel.
    only_on_a: Option<usize>,
    /// The settings of each interface.
    interface: &'static str,
}

impl Exchange {
    fn new(channels: usize) -> Exchange {
        Exchange::with_queues(channels, 2)
    }

    fn with_queues(channels: usize, queues: u32) -> Exchange {
        let sides = ["a", "b"].map(|name| Veth::new(name, queues, 1500));
        Exchange {
            senders: sides.each_ref().map(|side| Raw::sender(&side.outside)),
            sides,
            next: vec![1; channels],
            day: 1,
            only_on_a: None,
            interface: Config::default().interface,
        }
    }

    /// Starts a capture. Several channels are spread over two cores.
    fn capture(&self, directory: &Path, feed: &str, variables: &[(&str, &str)]) -> Run {
        let groups = (0..self.next.len()).map(|channel| group(channel).to_string()).collect();
        let sides = self.sides.iter().map(|side| side.inside.as_str()).collect();
        let (feed, control) = (&format!("link = 1024\nfingerprints = 0\n{feed}"), "[report]\ndir = \"reports\"");
        let mut text = Config { sides, groups, feed, control, interface: self.interface, ..Config::default() }
            .text()
            .replace("iex-tp", "moldudp64");
        if self.next.len() > 1 && self.only_on_a.is_none() {
            text = text.replacen("core = \"work\"", "cores = [\"rx\", \"work\"]", 1).replace("core = \"work\"\n", "");
        }
        if let Some(channel) = self.only_on_a {
            let (before, after) = text.rsplit_once(&format!("\"{}\"", group(channel))).expect("it is listed");
            text = format!("{before}{after}");
        }
        std::fs::write(directory.join("config.toml"), text).expect("writable");
        let mut command = tied_in(directory, &["run", "config.toml", "--report", "report.json"]);
        command.env("SLUICE_LOG", "info").envs(variables.iter().copied());
        Run::spawn(directory, command)
    }

    /// Sends the next packet of a channel on these sides, and returns its frame.
    fn send(&mut self, channel: usize, count: u16, sides: &[usize]) -> Vec<u8> {
        let messages = if count == END_OF_SESSION { 0 } else { count };
        let mut packet = mold::packet(self.next[channel], messages, mold::body);
        packet[..10].copy_from_slice(format!("DAY{}C{channel:05}", self.day).as_bytes());
        packet[18..20].copy_from_slice(&count.to_be_bytes());
        self.next[channel] += u64::from(messages);
        let frame = match group(channel) {
            SocketAddr::V4(to) => Udp::to(*to.ip(), PORT, &packet).frame(),
            SocketAddr::V6(to) => UdpV6::to(*to.ip(), PORT, &packet).frame(),
        };
        sides.iter().for_each(|side| self.senders[*side].send(&frame));
        frame
    }

    /// Sends heartbeats on these channels and sides until the status satisfies `holds`.
    #[track_caller]
    fn beat(&mut self, run: &Run, live: &[(usize, &[usize])], holds: impl Fn(&Value) -> bool) -> Value {
        until("the groups have their states", || {
            live.iter().for_each(|(channel, sides)| _ = self.send(*channel, 0, sides));
            Some(run.status()).filter(&holds)
        })
    }
}

fn rows(status: &Value) -> &[Value] {
    status["capture"]["feeds"][0]["groups"].as_array().expect("the feed has groups")
}

/// The channel and the side of each group with this state, in the order of the status.
fn with_state(status: &Value, state: &str) -> String {
    let name = |row: &Value| {
        let channel = (0..rows(status).len()).find(|channel| row["address"] == group(*channel).to_string());
        format!("{}{}", channel.expect("a configured group"), row["side"].as_str().expect("a name"))
    };
    rows(status).iter().filter(|row| row["state"] == state).map(name).collect::<Vec<_>>().join(" ")
}

fn verdict(status: &Value) -> &str {
    status["overview"]["verdict"].as_str().expect("a verdict")
}

/// Runs of spaces count as one.
#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    parts.iter().for_each(|part| assert!(words.contains(part), "{part}: {text}"));
}

/// Waits for a sample of `sluice_capture_NAME` with these parts in its labels. The server can repeat its last answer.
#[track_caller]
fn metric(name: &str, labels: &[&str], value: &str) {
    let name = format!("sluice_capture_{name}{{");
    let fits = |line: &str| line.starts_with(&name) && labels.iter().all(|label| line.contains(label));
    until(&name, || {
        get("/metrics").ok()?.lines().find(|line| fits(line) && line.contains(&format!("}} {value}"))).map(drop)
    });
}

/// The cases mostly wait, so they run at the same time. Each has its own network.
/// The text that `sluice top` draws in a terminal of this width, up to the first screen that has `awaited`.
fn top_screen(columns: usize, awaited: &str) -> String {
    let line = format!("stty cols {columns} rows 200 && exec \"$PROGRAM\" top --control {CONTROL}");
    let mut script = std::process::Command::new("script");
    script.args(["--quiet", "--command", &line, "/dev/null"]).stdin(std::process::Stdio::piped());
    let mut top =
        crate::support::Process::start(script.env("SHELL", "/bin/sh").env("PROGRAM", crate::support::command::SLUICE));
    top.until("the screen", |top| top.printed().contains(awaited).then_some(()));
    std::io::Write::write_all(&mut top.input(), b"q").expect("it reads keys");

    // A control sequence ends with its first letter.
    let drawn = crate::support::command::text(&top.finish().stdout);
    let texts = drawn.split('\x1b').filter_map(|part| part.split_once(|letter: char| letter.is_ascii_alphabetic()));
    Vec::from_iter(texts.map(|(_, text)| text)).join(" ")
}

#[test]
fn the_verdict_watches_groups_sides_and_the_ring() {
    let cases: [fn(); 7] = [
        the_next_session_of_any_channel_ends_the_excuse_of_an_end_mark,
        a_side_owes_only_its_own_groups_and_is_not_live_without_a_link,
        silent_groups_are_named_everywhere_and_fail_with_the_key,
        an_end_mark_excuses_no_later_day_and_a_silent_side_is_no_silent_group,
        outside_the_trading_hours_silence_is_healthy,
        without_the_key_only_the_verdict_names_a_silent_group,
        a_late_side_is_a_loss_for_the_ring_and_a_weak_one_is_named,
    ];
    if !netns::can() {
        return;
    }
    std::thread::scope(|scope| {
        if let Some(data) = crate::support::data() {
            scope.spawn(|| netns::run(move || real_captures_raise_no_alarm(&data)));
        }
        together(cases, |case| _ = netns::run(case));
    });
}

#[test]
fn the_verdict_judges_the_current_trading_day() {
    let cases: [fn(); 3] = [
        the_next_session_is_judged_alone_and_comes_first,
        a_silence_until_the_close_is_named_unless_the_group_is_quiet,
        a_lapped_reader_with_a_store_has_lost_nothing,
    ];
    if netns::can() {
        together(cases, |case| _ = netns::run(case));
    }
}

fn the_next_session_is_judged_alone_and_comes_first() {
    let folder = workspace();
    let mut exchange = Exchange::new(1);
    let run = exchange.capture(folder.path(), "side_timeout = \"1h\"", &[]);
    for sides in [BOTH, &[], BOTH] {
        exchange.send(0, 3, sides);
    }
    run.until("the loss", |status| verdict(status).contains("3 messages lost"));
    exchange.send(0, END_OF_SESSION, BOTH);
    let status = run.until("the end mark", |status| with_state(status, "ended") == "0A 0B");
    assert_has(verdict(&status), &["3 messages lost"]);

    exchange.day = 2;
    exchange.next[0] = 1;
    exchange.send(0, 1, BOTH);
    run.until("the next day", |status| verdict(status).starts_with("Nothing is lost today") && emitted(status) == 7);
    let top = top_screen(160, "DAY1");
    assert!(top.find("DAY2").expect("it is listed") < top.find("DAY1").expect("it is listed"), "{top}");
    for text in [top, done(folder.path(), &["stat", "config.toml"])] {
        assert_has(&text, &["3 messages lost on every side (before this trading day"]);
    }
    exchange.send(0, 2, &[]);
    exchange.send(0, 1, BOTH);
    run.until("the new loss", |status| verdict(status).contains(": 2 messages lost"));
    metric("feed_lost_messages_total", &[], "5.0");
}

fn a_silence_until_the_close_is_named_unless_the_group_is_quiet() {
    let folder = workspace();
    let mut exchange = Exchange::new(2);
    let hour = (sluice::internal::sys::clock::utc_ns() / 3_600_000_000_000 % 24) as i8;
    let clock = WallClock::new(folder.path());
    clock.set(12 - hour);
    let hours = "hours = { zone = \"UTC\", open = [\"Mon-Sun 09:00-16:00\"] }";
    let keys = format!("group_timeout = \"1s\"\nside_timeout = \"1h\"\nquiet = [\"{}\"]\n{hours}", group(1));
    let run = exchange.capture(folder.path(), &keys, &clock.variables());
    (0..2).for_each(|channel| _ = exchange.send(channel, 1, BOTH));
    let is_old = |row: &Value| row["age_seconds"].as_f64() >= Some(1.5);
    let status = exchange.beat(&run, &[(0, BOTH)], |status| rows(status).iter().any(is_old));
    assert_eq!(verdict(&status), "Nothing is lost, and nothing is wrong.");

    run.until("the outage", |status| rows(status).iter().all(is_old));
    clock.set(17 - hour);
    let line = "feed deep: messages may be missing in 239.192.1.0:10378: silent until the close";
    let status = run.until("the close", |status| verdict(status).contains(line));
    assert_eq!(status["health"]["healthy"], true);
    assert_has(&done(folder.path(), &["report", "config.toml"]), &[line]);
    exchange.send(1, 4, &[]);
    exchange.send(1, 1, BOTH);
    run.until("the gap of the quiet group", |status| verdict(status).contains("4 messages lost"));
}

fn a_lapped_reader_with_a_store_has_lost_nothing() {
    let folder = workspace();
    let mut exchange = Exchange::new(1);
    let ring = Shm::new("history");
    let keys = format!("side_timeout = \"1h\"\npublish = \"{}\"\npublish_capacity = 256", ring.text());
    let run = exchange.capture(folder.path(), &keys, &[]);
    exchange.send(0, 1, BOTH);
    let reader = Process::sluice_in(folder.path(), &["ring", "tail", ring.text(), "--store", "store", "--follow"]);
    run.until("the reader", |status| status["ring"]["readers"][0].is_object());
    reader.halt();
    (0..6).for_each(|_| _ = exchange.send(0, 100, BOTH));
    run.until("the lap", |status| status["ring"]["readers"][0]["lag"].as_u64() >= Some(600));
    reader.signal(Signal::SIGCONT);
    run.until("it has caught up", |status| verdict(status) == "Nothing is lost, and nothing is wrong.");
}

fn silent_groups_are_named_everywhere_and_fail_with_the_key() {
    // Channel 0 is live, 1 stops on side B, 2 stops, 3 never comes, and 4 ends.
    let (folder, mut exchange) = (workspace(), Exchange::new(5));
    let (directory, keys) = (folder.path(), "group_timeout = \"1s\"\nside_timeout = \"1h\"");
    let run = exchange.capture(directory, keys, &[]);
    for (channel, count, sides) in [(0, 3, BOTH), (1, 3, BOTH), (2, 3, BOTH), (4, 3, BOTH), (1, 7, &[0])] {
        exchange.send(channel, count, sides);
    }
    exchange.send(4, END_OF_SESSION, &[0]);
    let status = exchange.beat(&run, &[(0, BOTH), (1, &[0])], |status| {
        with_state(status, "silent") == "2A 2B 3A 3B 1B" && status["health"]["reasons"][0]["reason"] == "group_silent"
    });
    status_keys::assert_has(&status, status_keys::OF_GROUPS);
    assert_eq!(with_state(&status, "ended"), "4A 4B");
    assert_has(verdict(&status), &["deep group [ff05::2]:10378 (side A): silent for", "(and 4 more)"]);
    assert_eq!(output(directory, &["stat", "--control", CONTROL, "--check"]).status.code(), Some(1));
    let lines = ["239.192.1.1:10378 B silent 1 7 ", "239.192.1.3:10378 A silent 0 0 none"];
    assert_has(&done(directory, &["stat", "config.toml"]), &lines);
    let top = top_screen(100, "239.192.1.3");
    assert_has(&top, &lines);
    let second = streams(&status).into_iter().find(|stream| stream["sides"][1]["lost"] == 7).expect("channel 1");
    assert_eq!(second["groups"][0], group(1).to_string());
    for (name, value) in [("silent", "1.0"), ("packets_total", "1.0"), ("lost_messages", "7.0"), ("age_seconds", "")] {
        metric(&format!("group_{name}"), &["side=\"B\"", "239.192.1.1:"], value);
    }
    exchange.beat(&run, &[(0, BOTH), (1, &[0]), (2, BOTH)], |status| with_state(status, "silent") == "3A 3B 1B");
    let (first, log) = run.stop_by(Signal::SIGTERM);
    assert_has(&log, &["group is silent", "239.192.1.3:10378", "group is live again"]);

    let warnings =
        sluice::internal::store::coverage::read(&directory.join("store"), None).expect("a store").warnings.concat();
    let is_named = |channel| warnings.contains(&group(channel).to_string());
    assert_eq!([2, 3, 4].map(is_named), [true, true, false], "{warnings}");

    // The report sums the processes of a day, and the gap of the restart is a loss.
    exchange.send(1, 50, &[]);
    let run = exchange.capture(directory, keys, &[]);
    metric("feed_lost_messages_total", &[], "0.0");
    exchange.send(1, 1, BOTH);
    run.until("both copies", |status| emitted(status) == 1 && streams(status)[0]["duplicate"] == 1);
    metric("feed_lost_messages_total", &[], "50.0");
    let report = done(directory, &["report", "config.toml"]);
    let last = run.stop();
    assert_eq!(last["capture"]["feeds"][0]["sides_live"], json!([true, true]), "the stop makes no side silent");
    if last["report"]["day"] == first["report"]["day"] {
        assert_has(&report, &["239.192.1.1:10378 B 2 7 ", "239.192.1.3:10378 A 0 0 "]);
    }
}

fn an_end_mark_excuses_no_later_day_and_a_silent_side_is_no_silent_group() {
    let (folder, mut exchange) = (workspace(), Exchange::new(2));
    let clock = WallClock::new(folder.path());
    let run = exchange.capture(folder.path(), "group_timeout = \"1s\"", &clock.variables());
    for (channel, count) in [(0, 1), (1, 1), (0, END_OF_SESSION), (1, END_OF_SESSION)] {
        exchange.send(channel, count, BOTH);
    }
    run.until("all end marks", |status| {
        with_state(status, "ended") == "0A 0B 1A 1B" && rows(status).iter().all(|row| row["packets"] == 2)
    });
    // The next check sees that all have ended.
    let age = |status: &Value| rows(status)[0]["age_seconds"].as_f64();
    run.until("a pause", |status| age(status) > Some(0.1));
    clock.set(-5);
    (exchange.day, exchange.next) = (2, vec![1; 2]);
    let status = exchange.beat(&run, &[(0, &[0])], |status| with_state(status, "silent") == "1A");
    assert!(with_state(&status, "quiet").contains("0B"));
    assert!(rows(&status)[0]["age_seconds"].as_f64().is_some_and(|age| (1.0..3_600.0).contains(&age)));
}

fn the_next_session_of_any_channel_ends_the_excuse_of_an_end_mark() {
    let (folder, mut exchange) = (workspace(), Exchange::new(3));
    let run = exchange.capture(folder.path(), "group_timeout = \"1s\"", &[]);
    (0..3).for_each(|channel| _ = exchange.send(channel, 1, BOTH));
    run.until("the sessions", |status| streams(status).len() == 3);
    exchange.send(1, END_OF_SESSION, BOTH);
    run.until("the end mark", |status| with_state(status, "ended") == "1A 1B");
    // Channel 0 has no end mark.
    (exchange.day, exchange.next[0]) = (2, 1);
    exchange.send(0, 1, BOTH);
    exchange.beat(&run, &[(0, BOTH)], |status| with_state(status, "silent") == "1A 1B 2A 2B");

    // Channel 2 ends only after channel 0 has rolled over.
    exchange.send(0, END_OF_SESSION, BOTH);
    run.until("the break", |status| with_state(status, "ended") == "0A 0B");
    (exchange.day, exchange.next[0]) = (3, 1);
    exchange.send(0, 1, BOTH);
    run.until("the next session", |status| with_state(status, "ended").is_empty());
    exchange.day = 1;
    exchange.send(2, END_OF_SESSION, BOTH);
    exchange.day = 3;
    let is_missed = |row: &Value| row["state"] == "silent" && row["packets"] == 2;
    exchange.beat(&run, &[(0, BOTH)], |status| rows(status).iter().filter(|row| is_missed(row)).count() == 4);
}

fn a_side_owes_only_its_own_groups_and_is_not_live_without_a_link() {
    let (folder, mut exchange) = (workspace(), Exchange { only_on_a: Some(1), ..Exchange::new(2) });
    let run = exchange.capture(folder.path(), "side_timeout = \"1h\"", &[]);
    exchange.send(1, 100, &[0]);
    let status = run.until("the messages", |status| emitted(status) == 100);
    assert!(!verdict(&status).contains("but missing"), "{}", verdict(&status));
    netns::ip(&format!("link set dev {} down", exchange.sides[1].outside));
    run.until("the dead side", |status| status["capture"]["feeds"][0]["sides_live"] == json!([true, false]));
}

fn outside_the_trading_hours_silence_is_healthy() {
    let (folder, mut exchange) = (workspace(), Exchange::new(2));
    // The days are counted from Thursday, 1 January 1970.
    let days = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
    let hours = sluice::internal::sys::clock::utc_ns() / 3_600_000_000_000;
    let day = days[(hours / 24 + 3) as usize % days.len()];
    let keys = format!(
        "group_timeout = \"1s\"\nside_timeout = \"200ms\"\nhours = {{ zone = \"UTC\", open = [\"{day} 09:00-16:00\"] }}"
    );
    let clock = WallClock::new(folder.path());
    let run = exchange.capture(folder.path(), &keys, &clock.variables());
    exchange.send(1, 1, BOTH);
    exchange.send(0, 100, &[0]);
    let is_old = |row: &Value| row["age_seconds"].as_f64() >= Some(1.3);
    let status = exchange.beat(&run, &[(0, &[0])], |status| rows(status).iter().any(is_old));
    assert_eq!((&status["overview"]["level"], &status["health"]["reasons"]), (&json!("good"), &json!([])));
    metric("feed_open", &[], "0.0");
    assert!(!run.log().contains("is silent"), "{}", run.log());
    clock.set((3 * 24 + 12 - hours % 24) as i8);
    exchange.beat(&run, &[(0, &[0])], |status| with_state(status, "silent") == "1A");
    metric("feed_open", &[], "1.0");

    // Side B was silent only before the opening.
    exchange.send(0, 1, BOTH);
    let status = exchange.beat(&run, &[(0, BOTH)], |status| with_state(status, "silent") == "1A 1B");
    assert!(!status["overview"].to_string().contains("but missing"), "{}", status["overview"]);
    clock.set(0);
    netns::ip(&format!("link set dev {} down", exchange.sides[1].outside));
    run.until("the pulled cable", |status| {
        status["overview"]["answers"][1]["answer"] == "deep side B: its link is down."
    });
}

fn without_the_key_only_the_verdict_names_a_silent_group() {
    let (folder, mut exchange) = (workspace(), Exchange::new(2));
    let clock = WallClock::new(folder.path());
    let run = exchange.capture(folder.path(), "", &clock.variables());
    // Neither a loss nor a step of the clock hides the group.
    for sides in [BOTH, &[], BOTH] {
        exchange.send(0, 1, sides);
    }
    run.until("the loss", |status| verdict(status).contains("1 message lost"));
    clock.set(1);
    let status = exchange.beat(&run, &[(0, BOTH)], |status| with_state(status, "silent") == "1A 1B");
    assert_has(verdict(&status), &["239.192.1.1:10378 (side A): no packet since the start", "1 message lost"]);
    let seen = |status: &Value| rows(status)[0]["silent_ns"].as_u64() > Some(10_400_000_000);
    exchange.beat(&run, &[(0, BOTH)], |status| seen(status) && status["health"]["healthy"] == true);
}

fn a_late_side_is_a_loss_for_the_ring_and_a_weak_one_is_named() {
    let (folder, mut exchange, ring) = (workspace(), Exchange::new(1), Shm::new("groups"));
    let run = exchange.capture(folder.path(), &format!("side_timeout = \"1h\"\npublish = \"{}\"", ring.text()), &[]);
    exchange.send(0, 1, BOTH);
    let late = [exchange.send(0, 6, &[]), exchange.send(0, 1, &[0])];
    run.until("the gap", |status| verdict(status).contains("6 messages lost"));
    late.iter().for_each(|frame| exchange.senders[1].send(frame));
    run.until("the late fill", |status| {
        verdict(status).contains("6 messages missed by the ring's readers: raise hold")
    });
    for name in ["feed_lost_messages_total", "feed_late_fill_messages_total", "ring_missed_messages_total"] {
        metric(name, &[], "6.0");
    }

    // In the whole minute, side B loses less than 1 %.
    (0..300).for_each(|_| _ = exchange.send(0, 100, BOTH));
    run.until("the busy time", |status| emitted(status) == 30_008);
    metric("side_weak", &["\"B\""], "0.0");
    let is_later = |status: &Value| rows(status)[0]["age_seconds"].as_f64() > Some(2.2);
    run.until("a pause in which the totals are noted", is_later);
    for sides in [&[0], &[0], BOTH] {
        exchange.send(0, 100, sides);
    }
    let weak = "deep side B: live, but missing 66.7 % of the messages of the last ";
    run.until("the weak side", |status| status["overview"]["answers"][1]["answer"].to_string().contains(weak));
    metric("side_weak", &["\"A\""], "0.0");
    metric("side_weak", &["\"B\""], "1.0");
}

/// Real captures without gaps. CME is the last one, so the test ends in one of its pauses.
const REAL: [(&str, &str); 5] = [
    ("iex-tp", "iex/TOPS16.pcapng.gz"),
    ("miax-mach", "feeds/Miax.Tom.Mach.v1.9.Miax.Tom.Mach.v1.9.Example.pcap"),
    ("ice-impact", "feeds/Ice.Mdf.iMpact.v1.1.33.Ice.Mdf.iMpact.v1.1.33.Example.pcap"),
    ("deribit", "framings/deribit/sample_capture_v1_6.pcapng"),
    ("cme-mdp3", "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap"),
];

/// Each datagram of a capture with its time and its group.
fn datagrams(path: &Path) -> Vec<(i64, SocketAddr, Vec<u8>)> {
    let mut file =
        sluice::internal::capture::source::file::FileSource::open(&path.to_string_lossy()).expect("a capture");
    let next = || {
        let packet = file.next().expect("readable")?;
        let udp = sluice::internal::wire::packet::udp(packet.data, sluice::internal::wire::packet::LinkType::Ethernet)
            .expect("UDP");
        Some((packet.capture_ns, udp.to(), packet.data.to_vec()))
    };
    std::iter::from_fn(next).collect()
}

/// The captures are played faster than they came. So their real pauses are compared with the default timeouts.
fn real_captures_raise_no_alarm(data: &Path) {
    let list = std::fs::read_to_string(data.join("framings/MANIFEST.tsv")).expect("the list");
    let mut protocols: BTreeSet<&str> = REAL.iter().map(|(protocol, _)| *protocol).collect();
    // The other protocols have only single packets.
    let singles = list.lines().filter_map(|line| line.split('\t').nth(1).zip(line.split('\t').next()));
    let singles = singles.filter(|(protocol, file)| file.contains("/v") && protocols.insert(protocol));
    let files = singles.map(|(protocol, file)| (protocol, data.join("framings").join(file)));
    let files = files.chain(REAL.map(|(protocol, file)| (protocol, data.join(file))));
    let captures: Vec<_> = files.map(|(protocol, path)| (protocol, datagrams(&path))).collect();

    let (folder, veth, cpu) = (workspace(), Veth::new("v", 1, 1500), sluice::internal::sys::process::cpu::allowed()[0]);
    let mut text =
        format!("[[core]]\nname = \"c\"\ncpu = {cpu}\n[[interface]]\nname = \"vi\"\ncores = [\"c\"]\nring = 8192\n");
    for (protocol, packets) in &captures {
        text += &format!("[[feed]]\nname = \"{protocol}\"\nprotocol = \"{protocol}\"\ncore = \"c\"\n");
        text += "link = 256\nwindow = 8192\ncopy_frames = 64\nfingerprints = 0\n";
        let groups = Vec::from_iter(BTreeSet::from_iter(packets.iter().map(|(_, to, _)| to.to_string())));
        let has_sides = *protocol == "cme-mdp3";
        text += if has_sides { "" } else { "side_timeout = \"1h\"\n" };
        for (side, groups) in ["A", "B"].iter().zip(groups.chunks(if has_sides { 1 } else { groups.len() })) {
            text += &format!("[[feed.side]]\nname = \"{side}\"\ninterface = \"vi\"\ngroups = {groups:?}\n");
        }
    }
    let defaults =
        sluice::internal::config::parse(&text.replace("side_timeout = \"1h\"\n", "")).expect("a configuration");
    for (feed, (protocol, packets)) in defaults.feeds.iter().zip(&captures) {
        let mut last = std::collections::BTreeMap::new();
        for (time_ns, to, _) in packets {
            let pause_ns = time_ns - last.insert(to, *time_ns).unwrap_or(packets[0].0);
            assert!(pause_ns < feed.silent_after_ns(), "{protocol} {to}: {pause_ns} ns");
        }
    }
    std::fs::write(folder.path().join("config.toml"), text + &control("")).expect("writable");
    let run = Run::spawn(folder.path(), tied_in(folder.path(), &["run", "config.toml"]));
    let (sender, mut sent) = (Raw::sender(&veth.outside), 0);
    // Each feed begins at once. One that waited for the others would rightly be named as silent.
    let beginnings = captures.iter().flat_map(|(_, packets)| packets.iter().take(20));
    let rests = captures.iter().flat_map(|(_, packets)| packets.iter().skip(20));
    for burst in Vec::from_iter(beginnings.chain(rests)).chunks(4_000) {
        burst.iter().for_each(|(.., frame)| sender.send(frame));
        sent += burst.len() as u64;
        run.until("the burst", |status| queues(status, "vi", "received") == sent);
    }
    let cme =
        |status: &Value| status["capture"]["feeds"][captures.len() - 1]["groups"].as_array().expect("groups").clone();
    let status = run.until("a pause beyond side_timeout", |status| cme(status)[0]["age_seconds"].as_f64() > Some(3.2));
    assert_eq!(verdict(&status), "Nothing is lost, and nothing is wrong.", "{}", run.log());
    assert!(!["is silent", "is weak"].iter().any(|alarm| run.log().contains(alarm)), "{}", run.log());
}
