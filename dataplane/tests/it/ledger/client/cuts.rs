//! A path that sometimes cuts connections: the client continues, and gets every ledger once, in order.

use std::time::Duration;

use sluice::internal::ledger::client::files;
use sluice::internal::ledger::client::follow::{FollowSettings, Follower};
use sluice::internal::ledger::client::query::Range;

use crate::support::ledger::command::{path_text, run_follow};
use crate::support::ledger::proxy::Between;
use crate::support::ledger::server::LedgerServer;

const LEDGERS: u32 = 120;

fn ledger(sequence: u32) -> Vec<u8> {
    let mut bytes = vec![sequence as u8; 9000];
    bytes[..4].copy_from_slice(&sequence.to_be_bytes());
    bytes
}

/// A server of which each connection carries a few ledgers before it is cut, and the ledgers that come meanwhile.
fn flaky(server: &LedgerServer, seed: u64) -> Between {
    // Compressed, a ledger has some 100 bytes with its messages: the answer, and then none to eight of them.
    let cut = move |number: usize| {
        let mixed = (seed ^ number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Some(150 + (mixed >> 54) as usize)
    };
    Between::start(server.address, Box::new(cut), None)
}

/// Publishes ledgers up to the last one while clients come and go.
fn publish(server: &LedgerServer) -> std::thread::JoinHandle<()> {
    let shared = server.shared();
    std::thread::spawn(move || {
        for sequence in 2..=LEDGERS {
            shared.lock().expect("the server is well").ledger(sequence, &ledger(sequence));
            sluice::internal::sys::clock::sleep(Duration::from_millis(20));
        }
    })
}

#[test]
#[ignore = "slow"]
fn a_client_behind_a_proxy_that_cuts_gets_every_ledger_once() {
    let seed: u64 = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(7);
    eprintln!("SEED={seed}");
    let server = LedgerServer::start();
    server.publisher().ledger(1, &ledger(1));
    let proxy = flaky(&server, seed);
    let publishing = publish(&server);
    let range = Range::new(1, Some(LEDGERS)).expect("a range");
    let url = format!("ws://{}", proxy.address);
    let mut follower = Follower::new(&url, range, FollowSettings::default()).expect("a URL");
    for sequence in 1..=LEDGERS {
        let received = follower.next().expect("verified").expect("a ledger").ledger;
        assert_eq!(received.sequence, sequence);
        assert!(received.bytes == ledger(sequence), "{sequence}");
    }
    assert!(follower.next().expect("the end").is_none());
    publishing.join().expect("published");
    assert!(proxy.connections() > 5, "{} connections", proxy.connections());
}

#[test]
#[ignore = "slow"]
fn the_command_writes_every_ledger_behind_such_a_proxy() {
    let server = LedgerServer::start();
    server.publisher().ledger(1, &ledger(1));
    let proxy = flaky(&server, 11);
    let publishing = publish(&server);
    let out = tempfile::tempdir().expect("a directory");
    let url = format!("ws://{}", proxy.address);
    let output = run_follow(&[&url, "--start", "1", "--end", &LEDGERS.to_string(), "--out", path_text(out.path())]);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    publishing.join().expect("published");
    assert_eq!(files::spans(out.path()).expect("a directory"), [(1, LEDGERS)]);
    assert!((1..=LEDGERS).all(|sequence| files::read(out.path(), sequence).expect("there") == ledger(sequence)));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let told: Vec<&str> = printed.lines().filter_map(|line| line.split(':').next()).collect();
    let expected: Vec<String> = (1..=LEDGERS).map(|sequence| format!("ledger {sequence}")).collect();
    assert_eq!(told, expected);
    assert!(proxy.connections() > 5, "{} connections", proxy.connections());
}
