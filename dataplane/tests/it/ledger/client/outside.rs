//! A program outside of the workspace that uses only the part of the library that follows ledgers.

use std::path::PathBuf;

use crate::ring::outside::{build, packages, write_crate};
use crate::support::ledger::server::LedgerServer;

/// Packages that such a program builds at most, itself not counted: zstd with what compiles it, the WebSocket header codec
/// with its random numbers, SHA-1, httparse, and the macros behind error types.
const PACKAGES_MAX: usize = 40;

const PROGRAM: &str = r#"
use sluice::ledger::follow::{FollowSettings, Follower};
use sluice::ledger::query::Range;

fn main() {
    let url = std::env::args().nth(1).expect("a URL");
    let range = Range::new(3, Some(4)).expect("a range");
    let mut follower = Follower::new(&url, range, FollowSettings::default()).expect("a follower");
    while let Some(received) = follower.next().expect("a verified ledger") {
        println!("{} {}", received.ledger.sequence, received.ledger.bytes.len());
    }
}
"#;

#[test]
fn an_outside_follower_builds_no_kernel_crate() {
    let library = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let folder = tempfile::tempdir().expect("room");
    write_crate(folder.path(), &library, "ledger-client", PROGRAM);
    packages(folder.path(), PACKAGES_MAX);
}

#[test]
#[ignore = "builds the library again: cargo xtask verify outside"]
fn cargo_builds_an_outside_follower() {
    let server = LedgerServer::start();
    (3..=5).for_each(|sequence| server.publisher().ledger(sequence, &vec![7; 1000 * sequence as usize]));
    let Some(program) = build("ledger-client", PROGRAM, &["run", "--", &server.url()]) else { return };
    assert_eq!(program, "3 3000\n4 4000\n");
}
