//! `sluice ledger follow` with several servers, with rebuilt ones, and with servers of another history.

use super::History::{First, FirstExtended, Other};
use super::*;
use crate::support::ledger::server::LedgerServer;

#[test]
fn a_broken_chain_ends_the_check_with_both_hashes() {
    let Some(site) = Site::new() else { return };
    // A server of an earlier release joins two histories in one run.
    let server = LedgerServer::start();
    let (first, other) = (site.stream(First), site.stream(Other));
    server.publisher().ledger(20, records(&first)[18]);
    server.publisher().ledger(21, records(&other)[19]);
    let mut damaged = records(&other)[20].to_vec();
    damaged[20] ^= 1;
    server.publisher().ledger(22, &damaged);
    let check =
        |start| site.follow(&[server.address], &["--start", start, "--end", "22", "--check-xdr", "--stdout-framed"]);
    let client = check("20").ends(1);
    client.logs(&["ledger 21 is of another history", &site.hash(First, 20), &site.hash(Other, 20)]);
    assert_eq!(client.ledgers(), site.expected(First, 20, 20));
    check("21").ends(1).logs(&["ledger 22 is generated, renumbered or damaged", &site.hash(Other, 21)]);
    check("22").ends(1).logs(&["ledger 22: its header does not have the hash that it states"]);
}

#[test]
fn a_folder_continues_on_a_rebuilt_server() {
    let Some(site) = Site::new() else { return };
    let (at, out) = (address(), site.path("files"));
    let follow = |more: &[&str]| site.follow(&[at], &[&["--out", path_text(&out)], more].concat());
    let server = site.server("old", at, First, (2, 20));
    follow(&["--start", "2", "--end", "20"]).ends(0);
    server.stop();
    // It has the last file too, in other bytes.
    let (last, server) =
        (fs::read(out.join("ledger-20.xdr")).expect("a file"), site.server("new", at, FirstExtended, (18, 24)));
    follow(&["--end", "22"]).ends(0);
    assert!(fs::read(out.join("ledger-20.xdr")).expect("a file") == last, "the first copy stays");
    server.stop();
    // It begins with the next ledger.
    let server = site.server("newer", at, First, (23, 24));
    follow(&["--end", "23"]).ends(0);
    // A cut file of one node is fetched from another one.
    let other = site.stream(FirstExtended);
    fs::write(out.join("ledger-23.xdr"), &records(&other)[21][..600]).expect("written");
    follow(&["--end", "24"]).ends(0).logs(&["ledger 23 is incomplete"]);
    assert_eq!(files(&out), site.expected(First, 2, 24));
    server.stop();
    // It begins later: the client names the gap, and skips it only when asked.
    let _server = site.server("later", at, First, (27, 29));
    follow(&["--end", "29"]).ends(1).logs(&["the server has 27 to 29", "25 to 26 are missing", "--start 27"]);
    follow(&["--start", "27", "--end", "29"]).ends(0);
    assert_eq!(files(&out), [site.expected(First, 2, 24), site.expected(First, 27, 29)].concat());
}

#[test]
fn a_folder_refuses_another_history_wherever_the_server_begins() {
    let Some(site) = Site::new() else { return };
    let (server, out) = (site.server("first", address(), First, (2, 20)), site.path("files"));
    site.follow(&[server.address], &["--out", path_text(&out), "--start", "10", "--end", "20"]).ends(0);
    for (name, ledgers, range, differs) in [
        ("same", (18, 24), ["0", "24"], 20),
        ("next", (21, 24), ["0", "24"], 20),
        ("after-a-gap", (18, 24), ["23", "24"], 20),
        ("older", (2, 12), ["5", "9"], 10),
    ] {
        let other = site.server(name, address(), Other, ledgers);
        let client = site.follow(&[other.address], &["--out", path_text(&out), "--start", range[0], "--end", range[1]]);
        client.ends(1).logs(&["another history", &site.hash(First, differs), &site.hash(Other, differs)]);
        assert_eq!(files(&out), site.expected(First, 10, 20), "{name}");
    }
}

#[test]
fn a_running_client_continues_on_a_rebuilt_server_of_its_history_only() {
    let Some(site) = Site::new() else { return };
    let at = address();
    let server = site.server("old", at, First, (2, 10));
    let client = site.follow(&[at], &["--start", "2", "--stdout-framed"]);
    client.prints(9);
    drop(server);
    // The new node is still behind.
    let server = site.server("new", at, FirstExtended, (4, 6));
    client.logs(&["waiting for ledger 11"]);
    server.order("tip", 20);
    client.prints(19);
    drop(server);
    let _server = site.server("other", at, Other, (21, 24));
    let client = client.ends(1);
    client.logs(&["ledger 21 is of another history", &site.hash(First, 20), &site.hash(Other, 20)]);
    assert_eq!(client.ledgers(), site.expected(First, 2, 20));
}

#[test]
#[ignore = "slow"]
fn a_client_takes_each_ledger_from_a_server_that_has_it() {
    let Some(site) = Site::new() else { return };
    let silent = site.server("silent", address(), First, (2, 10));
    let other = site.server("other", address(), Other, (11, 25));
    let late = site.server("late", address(), FirstExtended, (15, 29));
    let middle = site.server("middle", address(), FirstExtended, (9, 10));
    let servers = [address(), late.address, silent.address, other.address, middle.address];
    let client = site.follow(&servers, &["--start", "2", "--end", "29", "--stdout-framed"]);
    client.logs(&[&url(silent.address), "it is silent"]);
    client.logs(&[&url(other.address), "another history", &site.hash(First, 10), &site.hash(Other, 10)]);
    middle.order("tip", 16);
    assert_eq!(client.ends(0).ledgers(), site.expected(First, 2, 29));
    // No server has the ledger: the smallest gap is named.
    let client = site.follow(&[late.address, middle.address], &["--start", "5"]).ends(1);
    client.logs(&["the server has 9 to 16", "5 to 8 are missing"]);
}
