//! Mirrors on bad links, and sources with the addresses that sites have. The simulator has the long paths.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use sluice::internal::ring::consumer::StartAt;

use crate::appliance::CONTROL;
use crate::ring::hosts::{By, end, lan, mirror, serve, start};
use crate::run::health::ask;
use crate::support::command::{SLUICE, tied_program};
use crate::support::hosts::{Host, cable};
use crate::support::ring::mirrors::{Shm, terminate_json};
use crate::support::ring::rings::{Reader, Writer};
use crate::support::wait::{BOUND, together, until};
use crate::support::{Process, control};

const CAPACITY: u64 = 1 << 16;
const ENDLESS: u64 = 1 << 40;

/// Runs a shell command in the host.
pub(super) fn shell(host: &Host, line: &str) {
    let status = host.run(|| Command::new("sh").args(["-ec", line]).status().expect("a shell"));
    assert!(status.success(), "{line}");
}

/// Limits what leaves through `device`. Without `gso_max_segs` the queue would take or drop 64 KiB at once.
pub(super) fn narrow(host: &Host, device: &str, rate: &str, queue: &str) {
    host.ip(&format!("link set {device} gso_max_segs 1"));
    shell(host, &format!("tc qdisc replace dev {device} root tbf rate {rate} burst 16k {queue}"));
}

/// `sluice run` with one job, so that it has a health.
pub(super) struct Service<'a> {
    host: &'a Host,
    _process: Process,
    _file: Shm,
}

impl Service<'_> {
    pub(super) fn start<'a>(host: &'a Host, section: &str, ring: &Shm, keys: &str) -> Service<'a> {
        let file = Shm::new("links.toml");
        let core = "[[core]]\nname = \"c\"\nidle = \"park\"";
        let job = format!("[[ring.{section}]]\nname = \"t\"\ncore = \"c\"\nring = \"{}\"\n{keys}", ring.text());
        std::fs::write(file.path(), format!("{core}\n{job}\n{}", control(""))).expect("writes");
        let mut process = start(host, &format!("run {}", file.text()));
        process.until("the service listens", |_| host.run(|| std::net::TcpStream::connect(CONTROL).ok()));
        Service { host, _process: process, _file: file }
    }

    pub(super) fn serve<'a>(host: &'a Host, ring: &Shm, keys: &str) -> Service<'a> {
        Service::start(host, "serve", ring, &format!("bind = \"0.0.0.0:7400\"\ninsecure = true\n{keys}"))
    }

    fn mirror<'a>(host: &'a Host, ring: &Shm, source: &str) -> Service<'a> {
        Service::start(host, "mirror", ring, &format!("source = \"{source}:7400\"\ninterface = \"10.7.0.2\""))
    }

    /// Waits until the status of its job is so.
    #[track_caller]
    pub(super) fn until(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        until(what, || {
            let status: Value =
                serde_json::from_str(self.host.run(|| ask("/status")).split_once("\r\n\r\n")?.1).ok()?;
            let job =
                [&status["ring"]["serve"][0], &status["ring"]["mirror"][0]].into_iter().find(|job| !job.is_null());
            job.filter(|job| is_so(job)).cloned()
        })
    }

    /// Waits for a health reason, and returns the status code of `/healthz`.
    #[track_caller]
    fn reason(&self, label: &str) -> u16 {
        until(label, || self.host.run(|| ask("/status")).contains(&format!("\"{label}\"")).then_some(()));
        let answer = self.host.run(|| ask("/healthz"));
        answer.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code")
    }
}

pub(super) fn number(of: &Value, key: &str) -> u64 {
    of[key].as_u64().unwrap_or_else(|| panic!("{key} in {of}"))
}

/// The cases mostly wait, so they run together.
#[test]
fn ring_mirrors_on_bad_links() {
    let cases: [fn() -> Option<()>; 10] = [
        || both_ends_know_the_distance(""),
        || both_ends_know_the_distance("udp = 7403"),
        a_copy_that_stands_still_is_unhealthy,
        || tcp_replaces_datagrams_for_a_while("multicast = \"239.255.0.1:7401\"\ninterface = \"10.7.0.1\"", ""),
        || tcp_replaces_datagrams_for_a_while("udp = 7403", "ip length > 500"),
        a_restart_loses_no_record,
        stops_lose_no_record_without_a_count,
        a_slow_mirror_does_not_hold_up_another,
        datagrams_come_from_the_second_address_of_a_name,
        a_multicast_interface_is_made_again,
    ];
    together(cases, |case| _ = case());
}

fn both_ends_know_the_distance(keys: &str) -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    let (source, copy) = (Shm::new("distance"), Shm::new("distance-m"));
    let writer = Writer::start(source.path(), 1 << 18, 1, 0, 20_000);
    let (serving, mirroring) =
        (Service::serve(&hosts[0], &source, keys), Service::mirror(&hosts[1], &copy, "10.7.0.1"));
    mirroring.until("a session", |mirror| mirror["live"] == true);
    narrow(&hosts[0], "eth0", "1mbit", "latency 50ms");
    // The link needs 18 s for them.
    writer.write_to(40_000);
    assert_eq!((mirroring.reason("mirror_behind"), serving.reason("served_mirror_behind")), (503, 200));
    let seen = mirroring.until("the head", |mirror| mirror["source_head"] == 40_000);
    assert_eq!(number(&seen, "lag"), 40_001 - number(&seen, "next"), "{seen}");
    serving.until("the position", |serve| serve["sessions"][0]["lag"].as_u64() > Some(1_000));
    shell(&hosts[0], "tc qdisc del dev eth0 root");
    let seen = mirroring.until("all records", |mirror| mirror["next"] == 40_001 && mirror["lag_seconds"] == 0.0);
    assert_eq!((number(&seen, "records"), number(&seen, "gap_records")), (40_000, 0));
    serving.until("no lag", |serve| serve["sessions"][0]["lag"] == 0);
    Some(())
}

/// The path drops long packets without ICMP. Each connection gets through its handshake, and then nothing.
fn a_copy_that_stands_still_is_unhealthy() -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    hosts[1].nft(
        "table ip hole {\n chain in {\n type filter hook input priority 0; iifname eth0 ip length > 500 drop\n }\n }\n",
    );
    let (source, copy) = (Shm::new("still"), Shm::new("still-m"));
    let _writer = Writer::start(source.path(), CAPACITY, 1, 1_000, 1_000_000);
    let _serving = serve(&hosts[0], &source, "10.7.0.1", By::Tcp);
    let keys = "source = \"10.7.0.1:7400\"\nfrom = \"oldest\"";
    let mirroring = Service::start(&hosts[1], "mirror", &copy, keys);
    let seen = mirroring.until("a second session", |mirror| number(mirror, "resumed") > 0);
    assert!(seen["lag"] == 1_000 && seen["lag_seconds"].as_f64() > Some(5.0), "{seen}");
    assert_eq!(mirroring.reason("mirror_behind"), 503);
    Some(())
}

/// `dropped` selects the datagrams that a firewall drops.
fn tcp_replaces_datagrams_for_a_while(keys: &str, dropped: &str) -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    hosts[1].nft(&format!(
        "table ip hole {{\n chain in {{\n type filter hook input priority 0; ip protocol udp {dropped} drop\n }}\n }}\n"
    ));
    let (source, copy) = (Shm::new("replace"), Shm::new("replace-m"));
    let writer = Writer::start(source.path(), CAPACITY, 1, 0, 2_000);
    // A datagram then has about 20 records.
    let _serving = Service::serve(&hosts[0], &source, &format!("{keys}\nlinger = \"10ms\""));
    let mirroring = Service::mirror(&hosts[1], &copy, "10.7.0.1");
    let mut reader = Reader::open(copy.path(), StartAt::Oldest);
    writer.write_to(ENDLESS);
    let seen = mirroring.until("TCP", |mirror| mirror["transport"] == "tcp" && mirror["fallback"] == true);
    let streamed = |mirror: &Value| number(mirror, "records") - number(mirror, "repaired_records");
    mirroring.until("records by TCP", |mirror| streamed(mirror) > streamed(&seen) + 500);
    hosts[1].nft("delete table ip hole\n");
    let seen = mirroring.until("datagrams", |mirror| mirror["fallback"] == false && mirror["transport"] != "tcp");
    let seen = mirroring.until("records in them", |mirror| streamed(mirror) > streamed(&seen) + 500);
    reader.read_until("every record", |run| run.last >= number(&seen, "records"));
    assert_eq!((reader.losses(), number(&seen, "connections"), number(&seen, "forged")), ((0, 0), 1, 0), "{seen}");
    Some(())
}

/// The mirror starts before the producer, and is behind when the producer starts again.
fn a_restart_loses_no_record() -> Option<()> {
    for by in [By::Tcp, By::Unicast] {
        let (hosts, _switch) = lan(2)?;
        let (source, copy) = (Shm::new("again"), Shm::new("again-m"));
        let _serving = serve(&hosts[0], &source, "10.7.0.1", by);
        let mirroring = Service::mirror(&hosts[1], &copy, "10.7.0.1");
        mirroring.until("the answer that there is no ring", |mirror| number(mirror, "frames") > 0);
        narrow(&hosts[0], "eth0", "4mbit", "latency 50ms");
        let writer = Writer::start(source.path(), CAPACITY, 1, 15_000, 1_000_000);
        let mut reader = Reader::open(copy.path(), StartAt::Oldest);
        until("all are written", || (writer.written() == 15_000).then_some(()));
        writer.end();
        let _writer = Writer::start(source.path(), CAPACITY, 2, 100, 1_000_000);
        reader.read_until("the new ring", |run| run.life == 2 && run.last == 100);
        let runs: Vec<_> = reader.runs.iter().map(|run| (run.first, run.count)).collect();
        assert_eq!((runs, reader.losses()), (vec![(1, 15_000), (1, 100)], (0, 0)), "{by:?}");
    }
    Some(())
}

/// The producer restarts while the mirror is stopped. Then the server stops while the new mirror is behind.
fn stops_lose_no_record_without_a_count() -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    let (source, copy) = (Shm::new("stops"), Shm::new("stops-m"));
    let writer = Writer::start(source.path(), CAPACITY, 1, 100, 1_000_000);
    let serving = serve(&hosts[0], &source, "10.7.0.1", By::Tcp);
    let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "", By::Tcp, "oldest");
    let mut reader = Reader::open(copy.path(), StartAt::Oldest);
    reader.read_until("the first records", |run| run.last == 100);
    end(mirroring);
    writer.write_to(130);
    until("all are written", || (writer.written() == 130).then_some(()));
    writer.end();
    let writer = Writer::start(source.path(), CAPACITY, 2, 10, 1_000_000);
    let maps = format!("/proc/{}/maps", serving.id());
    until("the new ring", || {
        std::fs::read_to_string(&maps).ok()?.lines().any(|line| line.ends_with(source.text())).then_some(())
    });
    let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "", By::Tcp, "latest");
    reader.read_until("the new ring", |run| run.life == 2 && run.last == 10);
    // A first burst makes the socket's buffer grow.
    writer.write_to(40_000);
    reader.read_until("a burst", |run| run.last == 40_000);
    narrow(&hosts[0], "eth0", "1mbit", "limit 30000");
    writer.write_to(44_000);
    until("all are written", || (writer.written() == 44_000).then_some(()));
    end(serving);
    reader.read_until("the rest", |run| run.last == 44_000);
    let seen = terminate_json(mirroring);
    assert_eq!((number(&seen, "records"), number(&seen, "gap_records")), (44_000, 30), "{seen}");
    Some(())
}

fn a_slow_mirror_does_not_hold_up_another() -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    let far = Host::new("far")?;
    cable((&hosts[0], "far", "10.8.0.1/24"), (&far, "eth0", "10.8.0.2/24"));
    let (source, copies) = (Shm::new("neighbour"), [Shm::new("neighbour-near"), Shm::new("neighbour-far")]);
    let writer = Writer::start(source.path(), CAPACITY, 1, 0, 5_000);
    let serving = Service::serve(&hosts[0], &source, "udp = 7403\ndup = 4");
    let near = Service::mirror(&hosts[1], &copies[0], "10.7.0.1");
    let slow = mirror(&far, "10.8.0.1", &copies[1], "", By::Unicast, "latest");
    serving.until("both addresses", |serve| (0..2).all(|at| serve["sessions"][at]["datagrams_to"].is_string()));
    // It cannot ask for TCP any more. Its datagrams stay in the queue, and so fill their socket's buffer.
    slow.halt();
    narrow(&hosts[0], "far", "8kbit", "limit 100000000");
    writer.write_to(ENDLESS);
    serving.until("a full socket", |serve| number(serve, "datagrams_failed") > 0);
    let before = near.until("its counters", |_| true);
    let after = near.until("more records", |mirror| number(mirror, "records") > number(&before, "records") + 5_000);
    assert!(number(&after, "repaired_records") - number(&before, "repaired_records") < 2_500, "{before} {after}");
    Some(())
}

/// The name's first address refuses. The route to the mirror would choose the source's first address.
fn datagrams_come_from_the_second_address_of_a_name() -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    hosts[0].ip("address add 10.7.0.9/24 dev eth0");
    let (source, copy, names) = (Shm::new("second"), Shm::new("second-m"), Shm::new("hosts"));
    // The resolver sorts by the longest common prefix (RFC 6724, rule 9), so the mirror's own address stays first.
    std::fs::write(names.path(), "10.7.0.2 source\n10.7.0.9 source\n").expect("writes");
    let _writer = Writer::start(source.path(), CAPACITY, 1, ENDLESS, 2_000);
    let _serving = serve(&hosts[0], &source, "0.0.0.0", By::Unicast);
    let line = format!(
        "mount --bind {} /etc/hosts && exec {SLUICE} ring mirror source:7400 {} --json",
        names.text(),
        copy.text()
    );
    let mirroring = hosts[1].spawn(tied_program(Path::new("unshare"), Path::new("/"), &["-m", "sh", "-c", &line]));
    Reader::open(copy.path(), StartAt::Oldest).read_until("records", |run| run.count > 3_000);
    // The resolver's thread must not take this signal.
    let seen = terminate_json(mirroring);
    assert!(
        number(&seen, "datagrams") > 100 && 2 * number(&seen, "repaired_records") < number(&seen, "records"),
        "{seen}"
    );
    Some(())
}

fn a_multicast_interface_is_made_again() -> Option<()> {
    let (hosts, _switch) = lan(2)?;
    let connect = || cable((&hosts[0], "feed", "10.9.0.1/24"), (&hosts[1], "feed", "10.9.0.2/24"));
    connect();
    let (source, copy) = (Shm::new("interface"), Shm::new("interface-m"));
    let _writer = Writer::start(source.path(), CAPACITY, 1, ENDLESS, 1_000);
    let serving = Service::serve(&hosts[0], &source, "multicast = \"239.255.0.1:7401\"\ninterface = \"10.9.0.1\"");
    let keys = "source = \"10.7.0.1:7400\"\ninterface = \"10.9.0.2\"\ndatagrams_from = [\"10.9.0.1\"]";
    let mirroring = Service::start(&hosts[1], "mirror", &copy, keys);
    mirroring.until("datagrams", |mirror| number(mirror, "datagrams") > 0);
    hosts[0].ip("link delete feed");
    serving.until("failed sends", |serve| number(serve, "datagrams_failed") > 0);
    let before = mirroring.until("TCP", |mirror| mirror["fallback"] == true);
    connect();
    let has_datagrams = |mirror: &Value| number(mirror, "datagrams") > number(&before, "datagrams") + 100;
    let seen = mirroring.until("datagrams again", |mirror| mirror["fallback"] == false && has_datagrams(mirror));
    assert_eq!(number(&seen, "gap_records"), 0);
    Some(())
}

/// A file system with room for one ring. The server maps the ring of a producer that was killed.
#[test]
fn ring_restart_finds_the_room_of_the_old_ring() {
    let Some(host) = Host::new("host") else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let script = format!(
        r#"mount -t tmpfs -o size=6m none . && cd "$PWD"
        tied() {{ exec setpriv --pdeathsig KILL -- {SLUICE} "$@"; }}
        produce() {{ tied ring stress source r --capacity 65536 --listen 127.0.0.1:$1 --wait {BOUND:?}; }}
        holds() {{ until grep -q "$PWD/r$" /proc/$1/maps; do sleep 0.02; done; }}
        produce 7500 & first=$!
        tied ring serve r --bind 127.0.0.1:7400 & server=$!
        holds $server; kill -9 $first; wait $first || true
        produce 7501 & second=$!
        holds $second; holds $server
        tied ring tail r --follow --hex & reader=$!
        holds $reader; kill -9 $second; wait $second || true
        (produce 7502) 2>&1 | grep "still hold the ring before it: $reader (sluice)"
        "#
    );
    let mut shell = host.spawn(tied_program(Path::new("unshare"), folder.path(), &["-m", "sh", "-ec", &script]));
    assert!(shell.wait().success());
}
