//! Rings across hosts: the commands `ring serve` and `ring mirror` in namespaces joined by a switch or a router.

use std::path::Path;

use nix::sys::signal::Signal;
use sluice::internal::ring::consumer::StartAt;

use crate::support::Process;
use crate::support::command::{SLUICE, json, tied_program};
use crate::support::hosts::{Host, cable, switch};
use crate::support::ring::mirrors::{Checker, Shm, Source, Tick, terminate_json};
use crate::support::ring::rings::{Reader, Writer};
use crate::support::wait::{BOUND, together, until};

/// Records of a ring: at the rates below none is overwritten before a mirror has it.
const CAPACITY: u64 = 1 << 16;
/// Where sources listen.
const PORT: u16 = 7400;

/// Starts `sluice` in a host. `SLUICE_PROGRAM` can name another build.
pub(super) fn start(host: &Host, words: &str) -> Process {
    let program = std::env::var_os("SLUICE_PROGRAM").unwrap_or_else(|| SLUICE.into());
    host.spawn(tied_program(program.as_ref(), Path::new("/"), &Vec::from_iter(words.split_whitespace())))
}

/// Asserts that a command still runs, and that it ends well on SIGTERM.
#[track_caller]
pub(super) fn end(mut process: Process) {
    assert_eq!(process.ended(), None, "it has ended by itself");
    assert_eq!(process.terminate(), Some(0));
}

/// Hosts `10.7.0.1`, `10.7.0.2`, … on one switch.
pub(super) fn lan(count: usize) -> Option<(Vec<Host>, Host)> {
    let hosts: Vec<Host> = (1..=count).map(|number| Host::new(&format!("host {number}"))).collect::<Option<_>>()?;
    let addresses: Vec<String> = (1..=count).map(|number| format!("10.7.0.{number}/24")).collect();
    let switch = switch(&hosts.iter().collect::<Vec<_>>(), &addresses);
    Some((hosts, switch))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum By {
    Tcp,
    Unicast,
    Multicast,
}

impl By {
    const ALL: [By; 3] = [By::Tcp, By::Unicast, By::Multicast];

    /// The flags of a source at `address`.
    fn serve(self, address: &str) -> String {
        match self {
            By::Tcp => String::new(),
            By::Unicast => "--udp 7403".into(),
            By::Multicast => format!("--multicast 239.255.0.1:7401 --iface {address}"),
        }
    }

    /// The flags of a mirror at `address`.
    fn mirror(self, address: &str) -> String {
        match self {
            By::Tcp => String::new(),
            By::Unicast => "--unicast".into(),
            By::Multicast => format!("--iface {address}"),
        }
    }
}

pub(super) fn serve(host: &Host, ring: &Shm, address: &str, by: By) -> Process {
    start(host, &format!("ring serve {} --bind {address}:{PORT} --insecure {}", ring.text(), by.serve(address)))
}

pub(super) fn mirror(host: &Host, source: &str, ring: &Shm, address: &str, by: By, from: &str) -> Process {
    let flags = by.mirror(address);
    start(host, &format!("ring mirror {source}:{PORT} {} --from {from} --reconnect-ms 100 --json {flags}", ring.text()))
}

/// Starts the stream when the mirror has its first record. A late mirror would get everything by TCP.
fn stream_live(writer: &Writer, reader: &mut Reader, last: u64) {
    reader.read_until("the first record", |seen| seen.last == 1);
    writer.write_to(last);
}

/// That a mirror got records in datagrams, not all as repair by the connection beside them.
#[track_caller]
fn assert_by_datagrams(told: &serde_json::Value) {
    let get = |key: &str| told[key].as_u64().unwrap_or_else(|| panic!("{key} in {told}"));
    assert!(get("datagrams") > 0 && get("records") - get("repaired_records") > 1_000, "{told}");
}

/// A number of a host's network namespace: the word `index` in the last line of `/proc/net/FILE` that has `label`.
fn network_count(host: &Host, file: &str, label: &str, index: usize) -> u64 {
    let table = host.run(|| std::fs::read_to_string(format!("/proc/thread-self/net/{file}"))).expect("readable");
    let line = table.lines().rfind(|line| line.contains(label)).expect("its line");
    line.split_whitespace().nth(index).and_then(|word| word.parse().ok()).expect("a number")
}

/// On a long link, TCP could not repair an overflow of the socket in time.
#[test]
fn ring_a_paused_mirror_keeps_the_datagrams_of_a_busy_feed() {
    /// They have as many bytes as 0.3 s of IEX TOPS at a million messages a second.
    const RECORDS: u64 = 500_000;

    let Some((hosts, _switch)) = lan(2) else { return };
    let (source, copy) = (Shm::new("paused"), Shm::new("paused-m"));
    let mut producer = Source::create(&source, 1 << 19, 1);
    let serving = serve(&hosts[0], &source, "10.7.0.1", By::Unicast);
    let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "10.7.0.2", By::Unicast, "oldest");
    until("the mirror reads datagrams", || (network_count(&hosts[1], "snmp", "Udp: ", 1) > 0).then_some(()));

    // A backlog leaves in full datagrams, as a busy feed does.
    mirroring.halt();
    serving.halt();
    producer.push(RECORDS, 0);
    serving.signal(Signal::SIGCONT);
    let bytes = RECORDS * size_of::<Tick>() as u64;
    until("the datagrams arrive", || (network_count(&hosts[1], "dev", "eth0:", 1) > bytes).then_some(()));
    assert_eq!(network_count(&hosts[1], "snmp", "Udp: ", 5), 0, "RcvbufErrors");

    mirroring.signal(Signal::SIGCONT);
    Checker::attach(&copy, 1).whole_until(RECORDS);
}

#[test]
fn ring_transports_deliver_every_record_in_order() {
    together(By::ALL, |by| {
        let Some((hosts, _switch)) = lan(2) else { return };
        let (source, copy) = (Shm::new(&format!("lan-{by:?}")), Shm::new(&format!("lan-{by:?}-m")));
        let writer = Writer::start(source.path(), CAPACITY, 1, 1, 20_000);
        let serving = serve(&hosts[0], &source, "10.7.0.1", by);
        let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "10.7.0.2", by, "oldest");
        let mut reader = Reader::open(copy.path(), StartAt::Oldest);
        stream_live(&writer, &mut reader, 20_000);
        reader.read_until(&format!("every record by {by:?}"), |seen| seen.last == 20_000);
        reader.assert_dense();
        assert_eq!((reader.runs.len(), reader.runs[0].first), (1, 1), "{by:?}");
        let told = terminate_json(mirroring);
        match by {
            By::Tcp => assert_eq!(told["datagrams"], 0, "{told}"),
            By::Unicast | By::Multicast => assert_by_datagrams(&told),
        }
        end(serving);
        writer.end();
    });
}

#[test]
fn ring_16_mirrors_cost_the_source_no_more_datagrams_than_one() {
    let mut sent = Vec::new();
    for mirrors in [1, 16] {
        let Some((hosts, _switch)) = lan(1 + mirrors) else { return };
        let source = Shm::new(&format!("sixteen-{mirrors}"));
        let copies: Vec<Shm> = (0..mirrors).map(|index| Shm::new(&format!("sixteen-{mirrors}-{index}"))).collect();
        // The ring is there and silent while the mirrors join: what counts is the stream.
        let writer = Writer::start(source.path(), CAPACITY, 1, 1, 1);
        let serving = serve(&hosts[0], &source, "10.7.0.1", By::Multicast);
        let mirroring: Vec<Process> = (0..mirrors)
            .map(|index| {
                let address = format!("10.7.0.{}", index + 2);
                mirror(&hosts[index + 1], "10.7.0.1", &copies[index], &address, By::Multicast, "latest")
            })
            .collect();
        let mut readers: Vec<Reader> = copies.iter().map(|copy| Reader::open(copy.path(), StartAt::Oldest)).collect();
        writer.end();
        // A new life of the producer, followed by every mirror; then the stream, counted at the source's port.
        let writer = Writer::start(source.path(), CAPACITY, 2, u64::MAX, 1_000);
        for reader in &mut readers {
            reader.read_until("the first record", |seen| seen.life == 2 && seen.count >= 1);
        }
        let (packets, records) = (multicast_sent(&hosts[0]), writer.written());
        let last = records + 1_000;
        until("the records are written", || (writer.written() >= last).then_some(()));
        sent.push((multicast_sent(&hosts[0]) - packets) as f64 / (writer.written() - records) as f64);
        for reader in &mut readers {
            reader.read_until("every record", |seen| seen.last >= last);
            reader.assert_dense();
        }
        mirroring.into_iter().for_each(end);
        end(serving);
        writer.end();
    }
    // Heartbeats of idle milliseconds are in both; sixteen times as many would be 16.
    assert!(sent[1] < 2.0 * sent[0] + 1.0, "datagrams per record with 1 and 16 mirrors: {sent:?}");
}

/// Multicast packets from the source's port that a host's eth0 has sent, as the kernel counts them.
fn multicast_sent(host: &Host) -> u64 {
    let text = host.run(|| std::fs::read_to_string("/proc/thread-self/net/netstat").expect("the host's counters"));
    let mut lines = text.lines().filter(|line| line.starts_with("IpExt:")).map(str::split_whitespace);
    let (names, values) = (lines.next().expect("names"), lines.next().expect("values"));
    let found = names.zip(values).find(|(name, _)| *name == "OutMcastPkts").expect("the counter");
    found.1.parse().expect("a number")
}

#[test]
fn ring_nat_is_opened_from_inside_and_the_stream_comes_through() {
    let Some(source_host) = Host::new("source") else { return };
    let (router, inside) = (Host::new("router").expect("root"), Host::new("inside").expect("root"));
    cable((&source_host, "eth0", "198.51.100.1/24"), (&router, "wan", "198.51.100.2/24"));
    cable((&router, "lan", "192.168.7.1/24"), (&inside, "eth0", "192.168.7.2/24"));
    inside.ip("route add default via 192.168.7.1");
    router.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("forwards"));
    router.nft(
        "table ip nat {
             chain post {
                 type nat hook postrouting priority 100;
                 oifname \"wan\" masquerade
             }
         }
         table ip filter {
             chain forward {
                 type filter hook forward priority 0; policy drop;
                 iifname \"lan\" accept
                 ct state established,related accept
             }
         }
         ",
    );
    let (source, copy) = (Shm::new("nat"), Shm::new("nat-m"));
    let writer = Writer::start(source.path(), CAPACITY, 1, 1, 10_000);
    let serving = start(
        &source_host,
        &format!("ring serve {} --bind 198.51.100.1:{PORT} --insecure --udp 7403 --dup 2", source.text()),
    );
    let mirroring = mirror(&inside, "198.51.100.1", &copy, "", By::Unicast, "oldest");
    let mut reader = Reader::open(copy.path(), StartAt::Oldest);
    stream_live(&writer, &mut reader, 20_000);
    reader.read_until("every record through the router", |seen| seen.last == 20_000);
    reader.assert_dense();
    // There is no other way than through the router: UDP came back along the way that PUNCH made.
    assert_by_datagrams(&terminate_json(mirroring));
    end(serving);
    writer.end();
}

#[test]
fn ring_loss_is_repaired_from_the_source_ring() {
    together([By::Unicast, By::Multicast], |by| {
        let Some((hosts, _switch)) = lan(2) else { return };
        // Of what reaches the mirror by UDP every fiftieth datagram is lost, and now and then eight in a row.
        hosts[1].nft(
            "table ip loss {
                 chain in {
                     type filter hook input priority 0;
                     ip protocol udp numgen inc mod 50 7 drop
                     ip protocol udp numgen inc mod 400 < 8 drop
                 }
             }
             ",
        );
        let (source, copy) = (Shm::new(&format!("loss-{by:?}")), Shm::new(&format!("loss-{by:?}-m")));
        let writer = Writer::start(source.path(), CAPACITY, 1, 1, 15_000);
        let serving = serve(&hosts[0], &source, "10.7.0.1", by);
        let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "10.7.0.2", by, "oldest");
        let mut reader = Reader::open(copy.path(), StartAt::Oldest);
        stream_live(&writer, &mut reader, 30_000);
        reader.read_until(&format!("every record by {by:?}"), |seen| seen.last == 30_000);
        reader.assert_dense();
        assert_eq!(reader.losses(), (0, 0), "{by:?}");
        let told = terminate_json(mirroring);
        assert_by_datagrams(&told);
        assert!(told["naks"].as_u64() > Some(0) && told["repaired_records"].as_u64() > Some(0), "{by:?}: {told}");
        end(serving);
        writer.end();
    });
}

#[test]
fn ring_hub_serves_a_site_with_the_sources_numbers() {
    let Some((hosts, _switch)) = lan(4) else { return };
    let (source, hub) = (Shm::new("hub-source"), Shm::new("hub"));
    let leaves = [Shm::new("hub-leaf-0"), Shm::new("hub-leaf-1")];
    let writer = Writer::start(source.path(), CAPACITY, 1, 10_000, 10_000);
    let serving =
        start(&hosts[0], &format!("ring serve {} --bind 10.7.0.1:{PORT} --insecure --udp 7403 --dup 2", source.text()));
    let hub_mirror = mirror(&hosts[1], "10.7.0.1", &hub, "", By::Unicast, "oldest");
    until("the hub's ring", || hub.path().exists().then_some(()));
    let hub_serve = serve(&hosts[1], &hub, "10.7.0.2", By::Multicast);
    let mut mirrors = vec![mirror(&hosts[2], "10.7.0.2", &leaves[0], "10.7.0.3", By::Multicast, "oldest")];
    // A leaf that comes late, over TCP, from where it is now.
    until("half of the records", || (writer.written() == 10_000).then_some(()));
    mirrors.push(mirror(&hosts[3], "10.7.0.2", &leaves[1], "10.7.0.4", By::Multicast, "latest"));
    until("the late leaf's ring", || leaves[1].exists().then_some(()));
    writer.write_to(20_000);
    for leaf in &leaves {
        let mut reader = Reader::open(leaf.path(), StartAt::Oldest);
        reader.read_until("every record at the leaf", |seen| seen.last == 20_000);
        reader.assert_dense();
    }
    mirrors.into_iter().for_each(end);
    end(hub_serve);
    end(hub_mirror);
    end(serving);
    writer.end();
}

/// Who is killed and started again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Restarted {
    Producer,
    Serve,
    Mirror,
}

#[test]
fn ring_restarts_are_followed_in_every_transport() {
    together(By::ALL, |by| {
        for who in [Restarted::Producer, Restarted::Serve, Restarted::Mirror] {
            let Some((hosts, _switch)) = lan(2) else { return };
            restarted(&hosts, by, who);
        }
    });
}

fn restarted(hosts: &[Host], by: By, who: Restarted) {
    let what = format!("{who:?} by {by:?}");
    let (source, copy) = (Shm::new(&format!("restart-{by:?}-{who:?}")), Shm::new(&format!("restart-{by:?}-{who:?}-m")));
    let mut writer = Writer::start(source.path(), CAPACITY, 1, u64::MAX / 2_000_000, 2_000);
    let mut serving = serve(&hosts[0], &source, "10.7.0.1", by);
    let mut mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "10.7.0.2", by, "oldest");
    let mut reader = Reader::open(copy.path(), StartAt::Oldest);
    reader.read_until(&format!("records before: {what}"), |seen| seen.count > 500);
    let before = *reader.runs.last().expect("a run");
    match who {
        Restarted::Producer => {
            drop(writer);
            writer = Writer::start(source.path(), CAPACITY, 2, u64::MAX / 2_000_000, 2_000);
            reader.read_until(&format!("the new life: {what}"), |seen| seen.life == 2 && seen.count > 500);
            assert!(reader.runs.len() > 1, "the new life comes after a marker: {:?}", reader.runs);
        }
        Restarted::Serve => {
            serving.kill();
            serving = serve(&hosts[0], &source, "10.7.0.1", by);
            let beyond = writer.written() + 1_000;
            reader.read_until(&format!("records after: {what}"), |seen| seen.last > beyond);
            assert_eq!(reader.runs.len(), 1, "the same history continues: {:?}", reader.runs);
        }
        Restarted::Mirror => {
            mirroring.kill();
            mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "10.7.0.2", by, "resume");
            let beyond = writer.written() + 1_000;
            reader.read_until(&format!("records after: {what}"), |seen| seen.last > beyond);
            assert_eq!(reader.runs.len(), 1, "the same ring continues: {:?}", reader.runs);
        }
    }
    reader.assert_dense();
    assert!(reader.runs.last().expect("a run").last > before.last || who == Restarted::Producer);
    end(mirroring);
    end(serving);
    drop(writer);
}

/// The offset of another host's clock is found within the reported error, and delays are measured in the source's clock.
#[test]
fn ring_clock_offset_is_found_within_its_bound() {
    together([(By::Multicast, 7_777_777_777_i64), (By::Tcp, -86_400_000_000_123)], |(by, ahead)| {
        let Some((hosts, _switch)) = lan(2) else { return };
        let (source, copy) = (Shm::new(&format!("clock-{by:?}")), Shm::new(&format!("clock-{by:?}-m")));
        let load = "--rate 5000 --seconds 0.6 --json";
        let words =
            format!("ring stress source {} --listen 10.7.0.1:7500 --insecure --wait {BOUND:?} {load}", source.text());
        let producing = start(&hosts[0], &words);
        let serving = serve(&hosts[0], &source, "10.7.0.1", by);
        let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "10.7.0.2", by, "oldest");
        let words = format!(
            "ring stress reader {} --source 10.7.0.1:7500 --wait {BOUND:?} --clock-ahead-ns {ahead} --json",
            copy.text()
        );
        let reading = start(&hosts[1], &words);
        let [read, told] = [reading, producing].map(|process| {
            let output = process.finish();
            assert!(output.status.success(), "{output:?}");
            json(&output)
        });
        assert_eq!((&read["verdict"], &read["delivery"]["received"]), (&"whole".into(), &3_000.into()), "{read}");
        let reader = &told["readers"][0];
        assert_eq!(reader["delivery"], read["delivery"], "{told}");
        for when in ["before", "after"] {
            let clock = &reader["clock"][when];
            let number = |key: &str| clock[key].as_i64().expect("ns");
            let wrong = (number("offset_ns") - ahead).abs();
            assert!(wrong <= number("bound_ns"), "{when}, {by:?}: wrong by {wrong} ns: {told}");
            assert!(number("bound_ns") < 100_000_000, "{when}, {by:?}: a bound that says nothing: {told}");
        }
        let (median, bound) = (&reader["one_way_ns"]["p50"], &reader["error_bound_ns"]);
        let (median, bound) = (median.as_i64().expect("ns"), bound.as_i64().expect("ns"));
        assert!(median > -bound && median < BOUND.as_nanos() as i64, "{told}");
        assert_eq!(reader["one_way_ns"]["count"], 3_000, "{told}");
        end(mirroring);
        end(serving);
    });
}
