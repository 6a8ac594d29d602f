//! Ledger archives of the releases.

use std::process::Command;

use sha2::{Digest, Sha256};

use super::{FIFTH, FIRST, FOURTH, Released, SECOND, SIXTH, THIRD};
use crate::support::Process;
use crate::support::command::{sluice_in, text};
use crate::support::ring::mirrors::tcp_address;

/// Compares files with the sums that the released version's files have.
fn holds_the_sums(released: &Released, folder: &str, count: usize) {
    let sums = std::fs::read_to_string(released.path("ledgers.sha256")).expect("the sums");
    assert_eq!(sums.lines().count(), count);
    for line in sums.lines() {
        let (sum, name) = line.split_once("  ").expect("a sum and a name");
        let bytes = std::fs::read(released.path(folder).join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        let ours: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(ours, sum, "{name}");
    }
}

#[test]
fn released_ledgers_are_exported_and_served() {
    let Some(released) = Released::copy(FIRST) else { return };
    released.output(&["ledger", "export", "ledgers", "--out", "exported"]);
    holds_the_sums(&released, "exported", 12);
    let address = tcp_address();
    let directory = released.path("ledgers");
    let mut serve = vec!["ledger", "serve", "--listen", &address, "--data-dir", directory.to_str().expect("text")];
    // The source continues where the released version's ended.
    serve.extend(["--start-ledger", "13", "--synthetic-size", "20480", "--synthetic-interval", "50ms"]);
    let mut server = Process::sluice(&serve);
    server.logs("serving ledgers");
    let url = format!("ws://{address}");
    released.output(&["ledger", "follow", &url, "--start", "1", "--end", "13", "--out", "followed"]);
    holds_the_sums(&released, "followed", 12);
    assert!(released.path("followed/ledger-13.xdr").is_file(), "the next ledger comes behind the stored ones");
    assert_eq!(server.terminate(), Some(0));
}

#[test]
#[ignore = "slow"]
fn real_ledgers_of_the_second_release_are_exported_and_served() {
    let Some(released) = Released::copy(SECOND) else { return };
    released.output(&["ledger", "export", "ledgers", "--out", "exported"]);
    holds_the_sums(&released, "exported", 28);
    // The archive belongs to this command of the release. Now it reads a pipe: a node that has no new ledger.
    assert!(Command::new("mkfifo").arg(released.path("ledgers.xdr")).status().expect("runs").success());
    let _node = std::fs::File::options().read(true).write(true).open(released.path("ledgers.xdr")).expect("a pipe");
    let address = tcp_address();
    let mut serve = vec!["ledger", "serve", "--listen", &address, "--data-dir", "ledgers", "--source", "pipe"];
    serve.extend(["--pipe-cmd", "cat ledgers.xdr >&3", "--network-passphrase", "(V) (;,,;) (V)"]);
    let mut server = Process::sluice_in(released.folder.path(), &serve);
    server.logs("serving ledgers");
    let url = format!("ws://{address}");
    released.output(&["ledger", "follow", &url, "--start", "2", "--end", "29", "--out", "followed"]);
    holds_the_sums(&released, "followed", 28);
    assert_eq!(server.terminate(), Some(0));
}

#[test]
fn ledgers_that_a_release_has_imported_are_exported() {
    let Some(released) = Released::copy(FIFTH) else { return };
    released.output(&["ledger", "export", "ledgers", "--out", "exported"]);
    holds_the_sums(&released, "exported", 196);
    assert_eq!(released.names("exported", ".xdr").len(), 196);
    released.output(&["ledger", "gaps", "ledgers", "--verify"]);
}

#[test]
fn a_released_archive_with_a_gap_is_exported_and_names_the_gap() {
    let Some(released) = Released::copy(THIRD) else { return };
    let output = sluice_in(released.folder.path(), &["ledger", "export", "ledgers", "--out", "exported"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text(&output.stderr).contains("13 to 17"), "{output:?}");
    holds_the_sums(&released, "exported", 23);
    assert_eq!(released.names("exported", ".xdr").len(), 23);
}

#[test]
fn a_released_archive_names_the_ledgers_that_a_full_disk_has_cost() {
    let Some(released) = Released::copy(FOURTH) else { return };
    let output = sluice_in(released.folder.path(), &["ledger", "export", "ledgers", "--out", "exported"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text(&output.stderr).contains("11 to 12"), "{output:?}");
    holds_the_sums(&released, "exported", 9);
    assert_eq!(released.names("exported", ".xdr").len(), 9);
    let output = sluice_in(released.folder.path(), &["ledger", "gaps", "ledgers"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text(&output.stdout).contains("ledgers 11 to 12"), "{output:?}");
}

#[test]
fn a_ledger_that_a_release_has_taken_back_stays_out_and_stays_saved() {
    let Some(released) = Released::copy(SIXTH) else { return };
    let name = "ledgers/ledgers/taken-back-200-7bbf54e0c760369838d984555d03f2976967db91b07311c0943fec54eda3e98c";
    let saved = std::fs::read(released.path(name)).expect("the saved ledger");

    released.output(&["ledger", "export", "ledgers", "--out", "exported"]);
    holds_the_sums(&released, "exported", 195);
    assert_eq!(released.names("exported", ".xdr").len(), 195);
    released.output(&["ledger", "gaps", "ledgers", "--verify"]);
    assert_eq!(std::fs::read(released.path(name)).ok(), Some(saved));
}
