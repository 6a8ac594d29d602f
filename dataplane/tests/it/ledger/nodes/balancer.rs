//! One address with several servers behind it, and no health check.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::History::{First, Other};
use super::{Program, Site, address, framed, get, records, url};
use crate::support::ledger::command::command;
use crate::support::wait::wait;

/// Joins a connection to a server. If that one is down, it answers 404, as Traefik does without a route.
fn pass(mut near: TcpStream, server: SocketAddr) {
    let Ok(far) = TcpStream::connect(server) else {
        let _ = near.read(&mut [0; 4096]);
        let _ = near.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n");
        return;
    };
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(&near, &far));
        copy(&far, &near);
    });
}

/// Gives each connection to the next server.
fn round_robin(servers: &[SocketAddr]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, servers) = (listener.local_addr().expect("bound"), servers.to_vec());
    thread::spawn(move || {
        for (near, server) in listener.incoming().flatten().zip(servers.into_iter().cycle()) {
            thread::spawn(move || pass(near, server));
        }
    });
    address
}

#[test]
#[ignore = "slow"]
fn clients_leave_a_stalled_server_and_log_a_quiet_one_once() {
    let Some(site) = Site::new() else { return };
    let [stalled, live] = ["a", "b"].map(|name| site.server(name, address(), First, (2, 5)));
    let both = || [round_robin(&[stalled.address, live.address])];
    let follow =
        |servers: &[SocketAddr], start| site.follow(servers, &[start, "--end=9", "--retry-for=0s", "--stdout-framed"]);
    let (from_2, from_tip) = (follow(&both(), "--start=2"), follow(&both(), "--start=0"));
    let quiet = follow(&[stalled.address], "--start=2");
    let relay = site.relay(&both(), &["--start-ledger=2"]);
    from_tip.logs(&["connected"]);

    // The other server has only later ledgers, or is behind.
    let (later, behind) = (site.server("c", address(), First, (8, 9)), site.server("d", address(), First, (2, 3)));
    let returns = follow(&[round_robin(&[stalled.address, later.address])], "--start=2");
    let waits = follow(&[round_robin(&[stalled.address, behind.address])], "--start=0");
    live.order("tip", 9);

    assert_eq!(from_2.ends(0).ledgers(), site.expected(First, 2, 9));
    assert_eq!(from_tip.ends(0).ledgers(), site.expected(First, 6, 9));
    relay.has(2, 9);

    quiet.logs(&["no ledger for 20 s"]);
    returns.logs(&["no ledger for 20 s"]);
    waits.logs(&["no ledger for 20 s"]);
    [&stalled, &behind].iter().for_each(|server| server.order("tip", 9));
    assert_eq!(returns.ends(0).ledgers(), site.expected(First, 2, 9));
    assert_eq!(waits.ends(0).ledgers(), site.expected(First, 6, 9));
    assert_eq!(quiet.ends(0).log().lines().count(), 2, "one connection, and the silence");
}

#[test]
fn one_servers_gap_is_not_final() {
    let Some(site) = Site::new() else { return };
    let [new, newer, old] =
        [("a", 7), ("b", 8), ("c", 2)].map(|(name, first)| site.server(name, address(), First, (first, 9)));
    let follow =
        |servers| site.follow(&[round_robin(servers)], &["--start=3", "--end=9", "--retry-for=0s", "--stdout-framed"]);

    let servers = [newer.address, address(), new.address, old.address];
    assert_eq!(follow(&servers).ends(0).ledgers(), site.expected(First, 3, 9));
    let log = follow(&servers[..3]).ends(1).log();
    assert!(log.contains("3 to 6 are missing") && !log.contains("again"), "{log}");

    let relay = site.relay(&[round_robin(&servers)], &["--start-ledger=3"]);
    relay.has(3, 9);
    assert!(!relay.stop().contains("no upstream has"));
}

#[test]
fn one_servers_end_is_not_final() {
    let Some(site) = Site::new() else { return };
    let stream = site.stream(First);
    let (ending, mut node) = site.fed("a", address(), &[]);
    let (live, mut other_node) = site.fed("b", address(), &[]);
    node.write_all(&framed(&records(&stream)[..4])).expect("written");
    other_node.write_all(&framed(&records(&stream)[..8])).expect("written");
    ending.reaches(5);
    live.reaches(9);

    // This port accepts connections, and never answers.
    let deaf = TcpListener::bind("127.0.0.1:0").expect("a port");
    let follow = |other| site.follow(&[round_robin(&[ending.address, other])], &["--start=2", "--stdout-framed"]);
    let [follower, alone] = [live.address, deaf.local_addr().expect("bound")].map(follow);
    let relay = site.relay(&[round_robin(&[ending.address, live.address])], &["--start-ledger=2"]);
    [&follower, &alone].iter().for_each(|client| client.prints(4));
    relay.reaches(5);

    drop(node);
    assert_eq!(alone.ends(0).log().lines().count(), 1, "only the connection");
    relay.has(2, 9);
    follower.prints(8);

    drop(other_node);
    assert_eq!(follower.ends(0).ledgers(), site.expected(First, 2, 9));
    relay.process.ends(0);
}

#[test]
fn a_follower_without_a_start_warns_if_the_next_server_is_ahead() {
    let Some(site) = Site::new() else { return };
    let stream = site.stream(First);
    let ledgers = records(&stream);
    let (ending, mut node) = site.fed("a", address(), &[]);
    let ahead = site.server("b", address(), First, (2, 7));
    node.write_all(&framed(&ledgers[..2])).expect("written");
    ending.reaches(3);

    let follower = site.follow(&[round_robin(&[ending.address, ahead.address])], &[]);
    follower.logs(&["connected"]);
    drop(node);
    follower.logs(&["beginning with ledger 8"]);
    assert!(!follower.log().contains("flows"), "{}", follower.log());
}

/// The new server has only an open ledger when the client asks for a sample.
#[test]
#[ignore = "slow"]
fn a_missing_sample_is_fetched_again() {
    let Some(site) = Site::new() else { return };
    let at = address();
    let before = site.server("a", at, First, (2, 9));
    let follower = site.follow(&[at], &["--start=9", "--stdout-framed"]);
    follower.prints(1);
    before.stop();

    let stream = site.stream(Other);
    let ledgers = framed(&records(&stream)[5..7]);
    let (open, rest) = ledgers.split_at(records(&stream)[5].len());
    let (_after, mut node) = site.fed("b", at, &[]);
    node.write_all(open).expect("written");
    follower.logs(&["next one is 7"]);
    node.write_all(rest).expect("written");
    assert!(follower.ends(1).log().contains("another history"));
}

#[test]
fn several_flows_fall_back_to_one() {
    let Some(site) = Site::new() else { return };
    let servers = ["a", "b"].map(|name| site.server(name, address(), First, (2, 9)));
    let both = || [round_robin(&[servers[0].address, servers[1].address])];
    let follower = site.follow(&both(), &["--start=2", "--flows=4", "--retry-for=0s", "--stdout-framed"]);
    let relay = site.relay(&both(), &["--start-ledger=2", "--upstream-flows=4"]);
    follower.logs(&["409", "using one connection"]);
    relay.process.logs(&["409", "using one connection"]);

    servers.iter().for_each(|server| server.order("tip", 12));
    follower.prints(11);
    assert_eq!(follower.ledgers(), site.expected(First, 2, 12));
    relay.has(2, 12);
    assert!(!relay.stop().contains("deleted"));
}

#[test]
fn status_404_ends_only_a_client_that_never_had_the_stream() {
    let Some(site) = Site::new() else { return };
    let server = site.server("a", address(), First, (2, 5));
    let (at, front) = (server.address, [round_robin(&[server.address])]);
    let follower = site.follow(&front, &["--start=2", "--end=9", "--stdout-framed"]);
    let impatient = site.follow(&front, &["--start=2", "--retry-for=1s", "--stdout-framed"]);
    let relay = site.relay(&front, &["--start-ledger=2"]);
    [&follower, &impatient].iter().for_each(|client| client.prints(4));
    relay.reaches(5);

    server.stop();
    [&follower, &relay.process].iter().for_each(|client| client.logs(&["404"]));
    impatient.ends(4);
    site.follow(&front, &[]).ends(2);

    let _server = site.server("a", at, First, (6, 9));
    assert_eq!(follower.ends(0).ledgers(), site.expected(First, 2, 9));
    relay.has(2, 9);
}

/// Passes connections to a server. The test can cut the first one, and decides when the later ones pass.
fn gate(server: SocketAddr) -> (SocketAddr, mpsc::Receiver<TcpStream>, mpsc::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let ((send_first, first), (open, opened)) = (mpsc::channel(), mpsc::channel());
    thread::spawn(move || {
        for (number, near) in listener.incoming().flatten().enumerate() {
            match number {
                0 => send_first.send(near.try_clone().expect("a socket")).expect("the test waits"),
                1 => opened.recv().expect("the test opens"),
                _ => {}
            }
            thread::spawn(move || pass(near, server));
        }
    });
    (address, first, open)
}

#[test]
fn a_client_of_an_empty_server_gets_the_ledgers_that_came_between_two_connections() {
    let Some(site) = Site::new() else { return };
    let server = site.start("a", address(), First, (4, 3));
    wait("the server listens", || get(server.address, "/healthz").is_some());
    let (front, first, open) = gate(server.address);
    let follower = site.follow(&[front], &["--end=9", "--stdout-framed"]);
    follower.logs(&["connected"]);

    first.recv().expect("a connection").shutdown(Shutdown::Both).expect("cut");
    server.order("tip", 6);
    server.reaches(6);
    open.send(()).expect("the gate waits");
    follower.prints(3);

    server.order("tip", 9);
    assert_eq!(follower.ends(0).ledgers(), site.expected(First, 4, 9));
}

#[test]
fn a_client_of_an_empty_server_warns_if_the_next_one_has_earlier_ledgers() {
    let Some(site) = Site::new() else { return };
    let (empty, full) = (site.start("a", address(), First, (4, 3)), site.server("b", address(), First, (4, 6)));
    wait("the server listens", || get(empty.address, "/healthz").is_some());
    let both = || [round_robin(&[empty.address, full.address])];
    let (follower, relay) = (site.follow(&both(), &["--stdout-framed"]), site.relay(&both(), &[]));
    [&follower, &relay.process].iter().for_each(|client| client.logs(&["connected"]));

    empty.stop();
    [&follower, &relay.process].iter().for_each(|client| client.logs(&["beginning with ledger 7"]));
}

#[test]
fn a_new_relay_takes_the_history_that_exists() {
    let Some(site) = Site::new() else { return };
    let server = site.server("a", address(), First, (6, 9));
    let relay = site.relay(&[server.address], &["--start-ledger=2"]);
    relay.has(6, 9);
    relay.process.logs(&["no upstream has ledgers 2 to 5"]);
    site.follow(&[relay.address], &["--start=2"]).ends(1);
    relay.stop();

    let older = site.server("b", address(), First, (3, 9));
    site.relay(&[round_robin(&[server.address, older.address])], &["--start-ledger=2"]).has(3, 9);
}

#[test]
#[ignore = "slow"]
fn a_subscriber_may_read_nothing_for_longer_than_10_s() {
    let Some(site) = Site::new() else { return };
    let at = address();
    let mut serve = site.serve("a", at);
    serve.args(["--synthetic-size=32MiB", "--synthetic-interval=1h"]);
    let server = super::Server { process: Program::start(serve), address: at, node: site.path("") };
    server.reaches(1);

    // A proxy whose buffers are full.
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let front = url(proxy.local_addr().expect("bound"));
    let follower = Program::start(command(&["follow", &front, "--start=1", "--end=1", "--retry-for=0s"]));
    let (mut near, mut far) = (proxy.accept().expect("a client").0, TcpStream::connect(at).expect("it listens"));
    let (mut from, mut to) = (near.try_clone().expect("a copy"), far.try_clone().expect("a copy"));
    thread::spawn(move || io::copy(&mut from, &mut to));
    thread::sleep(Duration::from_secs(14));
    let _ = io::copy(&mut far, &mut near);
    let _ = near.shutdown(Shutdown::Write);
    follower.ends(0);
}
