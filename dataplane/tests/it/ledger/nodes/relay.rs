//! A relay with several upstreams, with rebuilt ones, and with upstreams that lack ledgers or have another history.

use super::History::{First, FirstExtended, Other};
use super::*;
use crate::support::command::command_in;
use crate::support::ledger::command::stored;

const FROM_2: [&str; 2] = ["--start-ledger", "2"];
/// A client that ends with its first connection. So it sees one run, and no close.
const ONE_CONNECTION: [&str; 6] = ["--start", "2", "--retry-for", "0s", "--check-xdr", "--stdout-framed"];

/// A stopped relay with the ledgers 2 to 20. Returns its run.
fn relay_with_20(site: &Site, upstream: SocketAddr) -> Value {
    let _server = site.server("old", upstream, First, (2, 20));
    let relay = site.relay(&[upstream], &FROM_2);
    relay.has(2, 20);
    let run = relay.health()["run"].clone();
    relay.stop();
    run
}

#[test]
fn two_servers_that_are_killed_in_turns_make_one_stream() {
    let Some(site) = Site::new() else { return };
    let nodes = [("a", address(), First), ("b", address(), FirstExtended)];
    let mut servers = nodes.map(|(name, at, history)| Some(site.server(name, at, history, (2, 2))));
    let relay = site.relay(&nodes.map(|node| node.1), &FROM_2);
    relay.reaches(2);
    let client = site.follow(&[relay.address], &[&ONE_CONNECTION[..], &["--end", "29"]].concat());
    // The server in use is killed at every sixth ledger, and is away for three.
    for tip in 3..=29 {
        servers.iter().flatten().for_each(|server| server.order("tip", tip));
        let turn = (tip as usize - 3) / 6 % 2;
        if tip % 6 == 3 {
            client.prints(tip as usize - 2);
            servers[turn] = None;
        } else if tip % 6 == 0 {
            let (name, at, history) = nodes[turn];
            servers[turn] = Some(site.start(name, at, history, (stored(&site.path(name)).1.max(1) + 1, tip)));
        }
        client.prints(tip as usize - 1);
    }
    assert_eq!(client.ends(0).ledgers(), site.expected(First, 2, 29));
    let log = relay.stop();
    assert!(log.matches("changed the upstream").count() >= 4, "{log}");
    assert_eq!(stored(&site.path("relay")), (2, 29));
}

#[test]
#[ignore = "slow"]
fn an_upstream_that_hangs_falls_behind_or_stops_is_left_and_counted() {
    let Some(site) = Site::new() else { return };
    let (a, b) = (site.server("a", address(), First, (2, 4)), site.server("b", address(), FirstExtended, (2, 4)));
    let (at, control, cpu) = (address(), address(), sluice::internal::sys::process::cpu::allowed()[0]);
    let section = support::control(&format!("listen = '{control}'"));
    let config = format!(
        "{section}[[core]]\nname = 'relay'\ncpu = {cpu}\nidle = 'park'\n[ledger.serve]\ncore = 'relay'\n\
         spin = 'never'\nlisten = '{at}'\nsource = 'follow'\nstart_ledger = 2\nupstream = ['{}', '{}']\ndata_dir = '{}'\n",
        url(a.address),
        url(b.address),
        site.path("relay").display()
    );
    fs::write(site.path("relay.toml"), config).expect("written");
    let run = command_in(site.home.path(), &["run", "relay.toml"]);
    let relay = Server { process: Program::start(run), address: at, node: PathBuf::new() };
    relay.reaches(4);
    let client = site.follow(&[at], &[&ONE_CONNECTION[..], &["--end", "29"]].concat());
    let changed = |to: &Server, position: u32, reason: &str| {
        relay.process.logs(&["changed the upstream", &url(to.address), reason]);
        let counted = format!("sluice_ledger_relay_upstream_changes_total{{reason=\"{reason}");
        wait(&format!("the metrics show {reason}"), || {
            let metrics = get(control, "/metrics").unwrap_or_default();
            let value =
                |name: &str| metrics.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok();
            value(&counted) >= Some(1.0) && value("sluice_ledger_relay_upstream ") == Some(f64::from(position))
        });
    };
    a.process.halt();
    b.order("tip", 6);
    changed(&b, 2, "silent");
    a.process.signal(Signal::SIGCONT);
    relay.reaches(6);
    // On a busy host a slow node is also a silent one.
    b.order("apply", 0.3);
    [&a, &b].iter().for_each(|server| server.order("tip", 27));
    relay.reaches(27);
    relay.process.logs(&["does not continue", &url(b.address), "another upstream has ledger"]);
    b.order("apply", 0);
    b.order("tip", 29);
    a.stop();
    relay.reaches(29);
    assert_eq!(client.ends(0).ledgers(), site.expected(First, 2, 29));
}

#[test]
fn a_ledger_that_one_node_began_comes_complete_from_another() {
    let Some(site) = Site::new() else { return };
    let (first, stream) = (support::ledger::server::LedgerServer::start(), site.stream(First));
    first.publisher().ledger(2, records(&stream)[0]);
    first.publisher().open(3, records(&stream)[1]);
    let second = site.server("second", address(), FirstExtended, (2, 2));
    let relay = site.relay(&[first.address, second.address], &FROM_2);
    relay.reaches(2);
    let client = site.follow(&[relay.address], &[&ONE_CONNECTION[..], &["--end", "4"]].concat());
    client.prints(1);
    second.order("tip", 4);
    assert_eq!(client.ends(0).ledgers(), site.expected(First, 2, 4));
}

#[test]
fn a_relay_continues_on_a_rebuilt_upstream_and_on_another_address() {
    let Some(site) = Site::new() else { return };
    let at = address();
    let server = site.server("old", at, First, (2, 20));
    let relay = site.relay(&[at], &FROM_2);
    relay.has(2, 20);
    let run = relay.health()["run"].clone();
    server.stop();
    let _server = site.server("new", at, FirstExtended, (18, 24));
    relay.has(2, 24);
    assert_eq!(relay.health()["run"], run);
    relay.stop();
    let second = site.server("second", address(), First, (25, 26));
    let relay = site.relay(&[second.address], &FROM_2);
    relay.has(2, 26);
    assert_eq!((site.fetch(&relay, 2, 26), &relay.health()["run"]), (site.expected(First, 2, 26), &run));
}

#[test]
fn a_relay_refuses_another_history_and_generated_ledgers() {
    let Some(site) = Site::new() else { return };
    let at = address();
    relay_with_20(&site, at);
    let server = site.server("other", at, Other, (18, 20));
    let relay = site.relay(&[at], &[]);
    relay.has(2, 20);
    let client = site.follow(&[relay.address], &ONE_CONNECTION);
    client.prints(19);
    server.order("tip", 24);
    relay.process.ends(4).logs(&["ledger 21 is of another history", &site.hash(First, 20), &site.hash(Other, 20)]);
    assert_eq!(client.ends(4).ledgers(), site.expected(First, 2, 20));
    // A generator that is behind, and one that is ahead.
    for start in ["1", "500"] {
        let at = address();
        let mut serve = site.serve(start, at);
        serve.args(["--start-ledger", start, "--synthetic-size", "1KiB", "--synthetic-interval", "1h"]);
        let generator = Server { process: Program::start(serve), address: at, node: PathBuf::new() };
        generator.reaches(start.parse().expect("a number"));
        site.relay(&[at], &[]).process.ends(4).logs(&["is generated", &site.hash(First, 20)]);
    }
    assert_eq!(stored(&site.path("relay")), (2, 20));
    // Only the operator deletes them.
    let relay = site.relay(&[at], &["--start-ledger", "19", "--reset"]);
    relay.has(19, 24);
    assert_eq!(
        (site.fetch(&relay, 19, 24), &relay.health()["run"]),
        (site.expected(Other, 19, 24), &server.health()["run"])
    );
}

#[test]
#[ignore = "slow"]
fn a_relay_keeps_its_ledgers_at_a_gap_and_fills_it_later() {
    let Some(site) = Site::new() else { return };
    let (at, second) = (address(), address());
    let run = relay_with_20(&site, at);
    let _server = site.server("later", at, First, (24, 27));
    let relay = site.relay(&[at], &[]);
    relay.has(24, 27);
    let client = site.follow(&[relay.address], &ONE_CONNECTION).ends(1);
    client.logs(&["the server has 24 to 27", "21 to 23 are missing"]);
    assert_eq!((client.ledgers(), &relay.health()["run"]), (site.expected(First, 2, 20), &run));
    relay.stop();
    // Ledgers of another history do not fill it.
    let other = site.server("other", address(), Other, (2, 25));
    // Nor do ledgers that only follow the stored ones: another history can begin there.
    let short = site.server("short", address(), First, (2, 22));
    let relay = site.relay(&[at, short.address, other.address, second], &[]);
    relay.process.logs(&["another history", &site.hash(First, 23), &site.hash(Other, 23)]);
    relay.has(24, 27);
    site.follow(&[relay.address], &["--start", "21", "--end", "21", "--retry-for", "0s"]).ends(1);
    let _second = site.server("second", second, FirstExtended, (15, 27));
    relay.has(2, 27);
    assert_eq!(site.fetch(&relay, 2, 27), site.expected(First, 2, 27));
    relay.stop();
    assert_eq!(stored(&site.path("relay")), (2, 27));
}

#[test]
#[ignore = "slow"]
fn a_relay_takes_each_ledger_from_an_upstream_that_has_it() {
    let Some(site) = Site::new() else { return };
    let other = site.server("other", address(), Other, (11, 25));
    let late = site.server("late", address(), First, (15, 29));
    let middle = site.server("middle", address(), FirstExtended, (9, 10));
    // The source of the first upstream ends after ledger 10.
    let (first, stream) = (support::ledger::server::LedgerServer::start(), site.stream(First));
    (2..=10).zip(records(&stream)).for_each(|(sequence, meta)| first.publisher().ledger(sequence, meta));
    first.publisher().finish();
    let relay = site.relay(&[first.address, other.address, late.address, middle.address], &FROM_2);
    relay.process.logs(&[&url(first.address), "its source has ended"]);
    relay.process.logs(&[&url(other.address), "other_history", &site.hash(First, 10), &site.hash(Other, 10)]);
    middle.order("tip", 16);
    relay.has(2, 29);
    assert_eq!(site.fetch(&relay, 2, 29), site.expected(First, 2, 29));
    assert!(!relay.stop().contains("after a gap"));
}

#[test]
fn a_relay_adds_the_older_ledgers_that_its_start_asks_for() {
    let Some(site) = Site::new() else { return };
    let server = site.server("server", address(), First, (6, 29));
    let relay = site.relay(&[server.address], &["--start-ledger", "25"]);
    relay.has(25, 29);
    relay.stop();
    // Only as many as retention keeps; then as many as the upstream has.
    for (retention, oldest) in [("10", 20), ("100", 6)] {
        let relay = site.relay(&[server.address], &["--start-ledger", "3", "--retention", retention]);
        relay.has(oldest, 29);
        assert_eq!(site.fetch(&relay, oldest, 29), site.expected(First, oldest, 29));
        relay.stop();
    }
}

#[test]
fn generated_ledgers_begin_again_with_another_run() {
    let Some(site) = Site::new() else { return };
    let at = address();
    let generator = |name: &str| {
        let mut serve = site.serve(name, at);
        serve.args(["--synthetic-size", "1KiB", "--synthetic-interval", "100ms"]);
        let server = Server { process: Program::start(serve), address: at, node: PathBuf::new() };
        wait("a ledger", || server.health()["latest"].as_u64() > Some(0));
        server
    };
    let (first, relay) = (generator("first"), site.relay(&[at], &["--start-ledger", "1"]));
    wait("a ledger", || relay.health()["latest"].as_u64() > Some(0));
    first.stop();
    let run = generator("second");
    wait("the other run", || relay.health()["run"] == run.health()["run"]);
    let log = relay.stop();
    assert!(log.contains("the upstream has another run") && !log.contains("Some("), "{log}");
}
