//! Without a limit a server keeps all real ledgers, and only the newest generated ones.

use std::fs;

use super::gaps::configure;
use super::kept::{SILENT, chain, has, sluice, stream};
use super::site::{NETWORK, Site};
use crate::support::ledger::command::run_command;

/// A store that ends here has more than the 10,000 ledgers that are kept of generated ones.
const LAST: u32 = 10_100;

#[test]
#[ignore = "slow"]
fn no_source_deletes_real_ledgers_without_a_limit() {
    let Some(site) = Site::new() else { return };
    let ledgers = chain(&site, 0, 2..=LAST + 2);
    let (imported, new) = ledgers.split_at(ledgers.len() - 2);
    fs::write(site.path("past"), stream(imported)).expect("written");
    let import = ["ledger", "import", "past", "--data-dir", "data", "--network-passphrase", NETWORK];
    run_command(0, &mut site.command(&import));

    configure(&site, SILENT);
    let checked = sluice(&site, 0, "check sluice.toml");
    assert!(!checked.contains("will be deleted"), "{checked}");
    let server = site.start(&["run", "sluice.toml"]);
    has(&server.control("/status", "ledgers_max"), "\"ledgers_max\":null");
    server.stop(0);

    fs::write(site.path("next.xdr"), stream(&new[..1])).expect("written");
    let mistyped = site.serve(&["--source", "pipe", "--pipe-cmd", "mistyped"]).end(4);
    let captive = site.captive("/bin/false".as_ref(), "0").end(4);
    let file =
        site.serve(&["--source", "file", "--file-dir", "next.xdr", "--renumber=false", "--file-count", "1"]).end(0);
    for log in [mistyped, captive, file] {
        assert!(!log.contains("will be deleted") && !log.contains("deleting"), "{log}");
    }

    fs::write(site.path("last"), stream(&new[1..])).expect("written");
    let server = site.serve(&["--source", "pipe", "--pipe-cmd", "cat last >&3; exec sleep 600"]).reach(LAST + 2);
    server.follow(0, 2, 3);

    // A new relay learns only from the ledgers that they are real.
    let upstream = format!("ws://{}", server.address());
    let relay =
        site.serve(&["--data-dir", "relay", "--source", "follow", "--upstream", &upstream, "--start-ledger", "2"]);
    let relay = relay.reach(LAST + 2);
    relay.follow(0, 2, 3);
    relay.stop(0);
    server.stop(0);
    assert_eq!([site.reader("data").bounds(), site.reader("relay").bounds()], [(2, LAST + 2); 2]);
    // A full disk deletes a complete segment, so each must be a small part of the store.
    assert_eq!(site.reader("relay").find(LAST).expect("stored").stored.segment, 17);

    configure(&site, &format!("retention = 5000\n{SILENT}"));
    has(&sluice(&site, 0, "check sluice.toml"), "ledgers 2 to 5102 will be deleted");
}

#[test]
#[ignore = "slow"]
fn generated_ledgers_have_a_limit_also_in_a_relay() {
    let Some(site) = Site::new() else { return };
    let generate =
        "--synthetic-count 10700 --synthetic-size 100 --synthetic-interval 100us --emit-window 0 --retention 10700";
    site.serve(&Vec::from_iter(generate.split(' '))).end(0);

    let slow = ["--synthetic-size", "100", "--synthetic-interval", "1h", "--start-ledger", "10701"];
    let server = site.serve(&[&slow[..], &["--retention", "20000"]].concat());
    let upstream = format!("ws://{}", server.address());
    let relay =
        site.serve(&["--data-dir", "relay", "--source", "follow", "--upstream", &upstream, "--start-ledger", "1"]);
    relay.show("{\"oldest\":702,\"latest\":10701,").stop(0);
    server.stop(0);
}
