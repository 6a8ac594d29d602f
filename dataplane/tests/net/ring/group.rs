//! Many mirrors in one multicast group, behind a link that cannot carry a copy for each. Rates and `hold_back` are 1/50 of a site's.

use std::time::Duration;

use sluice::internal::ring::consumer::StartAt;
use sluice::internal::ring::inspect::inspect;
use sluice::internal::sys::clock;

use super::hosts::{By, end, lan, mirror, start};
use super::links::{Service, narrow, number, shell};
use crate::support::Process;
use crate::support::hosts::{Host, cable};
use crate::support::ring::mirrors::{Shm, terminate_json};
use crate::support::ring::rings::{Reader, Writer};
use crate::support::wait::until;

const LINK: &str = "20mbit";
/// Records of 56 bytes in a second: a fifth of the link, with the headers.
const RATE: u64 = 8_400;
/// The ring lasts 15 s.
const CAPACITY: u64 = 1 << 17;
/// The default, scaled. It lasts 2.8 s.
const HOLD_BACK: &str = "1310KiB";
const GROUP: &str = "--listen 10.7.0.1:7400 --multicast 239.255.0.1:7401 --insecure";

#[derive(Clone, Copy, Debug)]
enum Outage {
    AllPackets,
    Multicast,
    /// The mirrors take this for a slow port, and leave the group.
    MostDatagrams,
    Restart,
}

struct Mirror<'a> {
    service: Service<'a>,
    reader: Reader,
    copy: Shm,
}

/// Both in seconds.
struct Recovery {
    /// Until all copies have caught up.
    took: f64,
    lag_max: f64,
}

struct Site<'a> {
    mirrors: Vec<Mirror<'a>>,
    server: Option<Process>,
    writer: Writer,
    ring: Shm,
    source: &'a Host,
    switch: &'a Host,
}

impl<'a> Site<'a> {
    /// The first host is the source.
    fn start(hosts: &'a [Host], switch: &'a Host, queue: &str, hold_back: &str) -> Site<'a> {
        let source = &hosts[0];
        narrow(source, "eth0", LINK, &format!("limit {queue}"));
        source.ip("route change 10.7.0.0/24 dev eth0 congctl cubic");
        let ring = Shm::new("group");
        let writer = Writer::start(ring.path(), CAPACITY, 1, 0, RATE);
        let mut site = Site { mirrors: Vec::new(), server: None, writer, ring, source, switch };
        site.serve();

        let keys = format!("source = \"10.7.0.1:7400\"\nhold_back = \"{hold_back}\"");
        for host in &hosts[1..] {
            let copy = Shm::new("group-m");
            let service = Service::start(host, "mirror", &copy, &keys);
            site.mirrors.push(Mirror { service, reader: Reader::open(copy.path(), StartAt::Oldest), copy });
        }

        site.writer.write_to(u64::MAX - 1);
        site.read_on();
        site
    }

    /// The linger gives full datagrams, as the real rate does.
    fn serve(&mut self) {
        let words = format!("ring serve {} {GROUP} --interface eth0 --linger-us 5000", self.ring.text());
        self.server = Some(start(self.source, &words));
    }

    fn interrupt(&mut self, outage: Outage, time: Duration) {
        let packets = match outage {
            Outage::AllPackets => "",
            Outage::Multicast => "ip protocol udp",
            Outage::MostDatagrams => "ip protocol udp ip id & 3 != 0",
            Outage::Restart => {
                end(self.server.take().expect("it runs"));
                clock::sleep(time);
                return self.serve();
            }
        };

        let chain = format!("type filter hook ingress device port0 priority 0; {packets} drop");
        self.switch.nft(&format!("table netdev outage {{\n chain in {{\n {chain}\n }}\n }}\n"));
        clock::sleep(time);
        self.switch.nft("delete table netdev outage\n");
    }

    /// The seconds by which the slowest copy is behind.
    fn lag(&self) -> f64 {
        let copied = self.mirrors.iter().map(|mirror| inspect(mirror.copy.path()).expect("a ring").header.write_seq);
        self.writer.written().saturating_sub(copied.min().expect("a mirror")) as f64 / RATE as f64
    }

    /// Waits until all copies are at most 50 ms behind, and then until all are on multicast. It checks each record.
    fn catch_up(&mut self) -> Recovery {
        let began_ns = clock::monotonic_ns();
        let mut lag_max = 0f64;
        until("all mirrors catch up", || {
            let lag = self.lag();
            lag_max = lag_max.max(lag);
            (lag < 0.05).then_some(())
        });
        let took = (clock::monotonic_ns() - began_ns) as f64 / 1e9;

        // A mirror's pause can be longer than the ring, so the readers must go on.
        let is_in_group = |mirror: &Mirror<'_>| mirror.service.until("its status", |_| true)["fallback"] == false;
        until("all mirrors return to the group", || {
            let have_returned = self.mirrors.iter().all(is_in_group);
            self.read_on();
            have_returned.then_some(())
        });
        Recovery { took, lag_max }
    }

    /// Checks each record of each copy, up to those of the next half second.
    fn read_on(&mut self) {
        let last = self.writer.written() + RATE / 2;
        for Mirror { reader, .. } in &mut self.mirrors {
            reader.read_until("each record", |run| run.last >= last);
            assert_eq!((reader.runs.len(), reader.runs[0].first, reader.losses()), (1, 1, (0, 0)));
        }
    }

    fn sum(&self, key: &str) -> u64 {
        self.mirrors.iter().map(|mirror| number(&mirror.service.until("its status", |_| true), key)).sum()
    }
}

#[test]
fn mirrors_recover_from_a_common_outage() {
    let Some((hosts, switch)) = lan(1 + 8) else { return };
    // A busy host can prolong the outage, so `hold_back` lasts as long as the ring.
    let mut site = Site::start(&hosts, &switch, "150k", "8MiB");

    site.interrupt(Outage::AllPackets, Duration::from_millis(500));
    site.catch_up();
    assert!(site.sum("naks") > 0);
}

#[test]
#[ignore = "takes minutes, and needs a quiet host: cargo xtask deep outages"]
fn mirrors_catch_up_in_time_after_each_outage() {
    for (mirrors, queue) in [(8, "150k"), (8, "1500k"), (16, "150k"), (16, "1500k")] {
        let Some((hosts, switch)) = lan(1 + mirrors) else { return };
        let mut site = Site::start(&hosts, &switch, queue, HOLD_BACK);

        for outage in [Outage::AllPackets, Outage::Restart, Outage::Multicast, Outage::MostDatagrams] {
            // Each fall-back doubles a mirror's pause. That must not prolong the next outage.
            let repeats = if matches!(outage, Outage::MostDatagrams) { 3 } else { 0 };
            for seconds in [0.1, 0.5, 1.0].into_iter().chain(std::iter::repeat_n(1.0, repeats)) {
                site.interrupt(outage, Duration::from_secs_f64(seconds));
                let Recovery { took, lag_max } = site.catch_up();

                println!(
                    "{mirrors} mirrors, queue {queue}, {outage:?} for {seconds} s: {took:.1} s, lag {lag_max:.1} s"
                );

                // The limits of docs/reference/service.md.
                let on_tcp = if matches!(outage, Outage::MostDatagrams) { 8.0 } else { 0.0 };
                assert!(took <= 2.0 * (seconds * mirrors as f64 / 4.0) + 2.0 + on_tcp);
                assert!(lag_max <= seconds + 2.0);
            }
            if matches!(outage, Outage::AllPackets | Outage::Restart) {
                assert_eq!(site.sum("fallbacks"), 0);
            }
        }
    }
}

#[test]
fn a_mirror_with_a_slow_port_gets_tcp_and_returns() {
    let Some((hosts, switch)) = lan(1 + 2) else { return };
    let mut site = Site::start(&hosts, &switch, "150k", HOLD_BACK);

    narrow(&switch, "port1", "3mbit", "latency 50ms");
    site.mirrors[0].service.until("TCP", |mirror| mirror["transport"] == "tcp");
    shell(&switch, "tc qdisc del dev port1 root");
    site.catch_up();
}

#[test]
fn a_second_network_is_a_warning_and_a_mirror_needs_no_route() {
    let Some((hosts, switch)) = lan(2) else { return };
    cable((&hosts[0], "other", "10.8.0.1/24"), (&switch, "other", ""));
    hosts[0].ip("route change 224.0.0.0/4 dev other");
    hosts[1].ip("route delete 224.0.0.0/4");
    let (ring, copy) = (Shm::new("networks"), Shm::new("networks-m"));
    let _writer = Writer::start(ring.path(), 1 << 10, 1, 100, RATE);

    let words = format!("ring serve {} {GROUP}", ring.text());
    start(&hosts[0], &words).logs("10.8.0.1");

    let _server = start(&hosts[0], &format!("{words} --interface eth0"));
    let mirroring = mirror(&hosts[1], "10.7.0.1", &copy, "0.0.0.0", By::Multicast, "oldest");
    Reader::open(copy.path(), StartAt::Oldest).read_until("each record", |run| run.count == 100);
    assert!(number(&terminate_json(mirroring), "datagrams") > 0);
}
