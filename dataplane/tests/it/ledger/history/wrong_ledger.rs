//! A damaged stellar-core wrote ledgers 35 to 40, and 40 is wrong. The network has 35 to 45. The one ledger is named and taken back.

use std::fs;
use std::process::Command;

use stellar_xdr::{LedgerCloseMeta, Limits, ReadXdr, WriteXdr};

use super::failures::{RESTART, await_failure, calls, configure_node, install, run, sluice, stop_at};
use super::gaps::configure;
use super::kept::has;
use super::site::{OTHER, Server, Site, framed, hashes};

const PASSPHRASE: &str = "Private Test Network ; 2026";
const ADVICE: &str = "only the last stored ledger 40 is wrong: run `sluice ledger take-back data 40`";
const TAKE_BACK: [&str; 4] = ["ledger", "take-back", "data", "40"];
const RIGHT: &str = "node/meta";
const WRONG: &str = "node/diverged";

fn site() -> Option<Site> {
    let site = super::failures::site()?;
    for (name, path) in [("network", RIGHT), ("diverged", WRONG)] {
        let recorded = site.stellar.join(format!("../../cases/captive/{name}.xdr.gz"));
        let stream = Command::new("gzip").arg("-dc").arg(recorded).output().expect("runs").stdout;
        fs::write(site.path(path), stream).expect("written");
    }
    fs::write(site.path("next"), framed(&ledgers(&site, RIGHT)[6])).expect("written");
    configure_node(&site, PASSPHRASE, "");
    Some(site)
}

fn ledgers(site: &Site, name: &str) -> Vec<Vec<u8>> {
    let stream = fs::read(site.path(name)).expect("a stream");
    let mut rest = stream.as_slice();
    let mut ledgers = Vec::new();
    while let Some((mark, after)) = rest.split_first_chunk() {
        let (ledger, after) = after.split_at((u32::from_be_bytes(*mark) & !(1 << 31)) as usize);
        ledgers.push(ledger.to_vec());
        rest = after;
    }
    ledgers
}

/// Writes the network's headers into the archive, with Stellar's own encoder.
fn publish(site: &Site, checkpoint: u32) {
    let entry = |meta: Vec<u8>| match LedgerCloseMeta::from_xdr(meta, Limits::none()).expect("a meta") {
        LedgerCloseMeta::V0(meta) => meta.ledger_header,
        LedgerCloseMeta::V1(meta) => meta.ledger_header,
        LedgerCloseMeta::V2(meta) => meta.ledger_header,
    };
    let entries =
        ledgers(site, RIGHT).into_iter().map(entry).filter(|entry| (entry.header.ledger_seq | 7) == checkpoint);
    let records: Vec<u8> = entries.flat_map(|entry| framed(&entry.to_xdr(Limits::none()).expect("encodes"))).collect();
    let folder = site.path("archive/ledger/00/00/00");
    let file = folder.join(format!("ledger-{checkpoint:08x}.xdr"));
    fs::create_dir_all(folder).and_then(|()| fs::write(&file, records)).expect("written");
    assert!(Command::new("gzip").arg(file).status().expect("runs").success());
}

#[track_caller]
fn import(site: &Site, code: i32, source: &str, more: &[&str]) -> String {
    let words = ["ledger", "import", source, "--data-dir", "data", "--network-passphrase", PASSPHRASE];
    sluice(site, code, &[&words, more].concat())
}

fn upstream(site: &Site, name: &str, latest: u32) -> (Server, String) {
    let command = format!("cat {name} >&3; exec sleep 600");
    let server = site.serve(&["--source", "pipe", "--pipe-cmd", &command, "--data-dir", &format!("{name}.data")]);
    let url = format!("ws://{}", server.address());
    (server.reach(latest), url)
}

#[track_caller]
fn assert_named(text: &str) {
    assert!(text.contains(ADVICE) && !text.contains("ledger reset") && !text.contains("give another"), "{text}");
}

#[track_caller]
fn assert_repaired(site: &Site) {
    has(&sluice(site, 0, &["ledger", "gaps", "data", "--verify"]), "11 ledgers from 35 to 45, no gap");
    let mut reader = site.reader("data");
    for (sequence, right) in (35..).zip(ledgers(site, RIGHT)) {
        assert_eq!(hashes(reader.read(sequence).expect("stored").bytes), hashes(&right));
    }
}

#[test]
fn an_import_of_one_ledger_does_not_show_its_number_as_a_count() {
    let Some(site) = site() else { return };
    let text = import(&site, 0, "next", &[]);
    has(&text, "next: ledger 41 imported: ");
    has(&text, "data: ledger 41 is stored");
}

#[test]
fn an_import_names_it_and_continues_after_it_is_taken_back() {
    // The wrong ledger shares its segment, or has its own.
    for end in ["40", "39"] {
        let Some(site) = site() else { return };
        import(&site, 0, WRONG, &["--end", end]);
        import(&site, 0, WRONG, &[]);
        assert_named(&import(&site, 1, RIGHT, &[]));
        has(&import(&site, 3, "next", &[]), "ledger 40 may be wrong");
        has(&sluice(&site, 2, &["ledger", "take-back", "data", "39"]), "the last stored ledger is 40");
        let wrong = ledgers(&site, WRONG).pop().expect("a ledger");
        let saved = format!("data/ledgers/taken-back-40-{}", hashes(&wrong).0);
        // A command that ends at either step before the last one leaves the ledger in place.
        for obstacle in [saved.as_str(), "data/ledgers/node-reset"] {
            fs::create_dir(site.path(obstacle)).expect("made");
            sluice(&site, 4, &TAKE_BACK);
            assert_eq!(site.reader("data").bounds(), (35, 40));
            fs::remove_dir(site.path(obstacle)).expect("removed");
        }
        has(&sluice(&site, 0, &TAKE_BACK), &saved);
        has(&sluice(&site, 2, &TAKE_BACK), "the last stored ledger is 39");
        import(&site, 0, RIGHT, &[]);
        assert_repaired(&site);
        assert_eq!(fs::read(site.path(&saved)).expect("saved"), wrong);
        assert!(!import(&site, 1, WRONG, &[]).contains("take-back"), "ledger 41 confirms the stored one");
    }
}

#[test]
#[ignore = "slow"]
fn the_health_names_it_and_the_node_is_rebuilt_once() {
    let Some(site) = site() else { return };
    import(&site, 0, RIGHT, &["--end", "35"]);
    site.set(&[("tip", "39")]);
    stop_at(run(&site, ""), 39);
    fs::write(site.path("core/buckets/bucket-0.xdr"), "flipped").expect("written");
    site.set(&[("tip", "40")]);
    let server = run(&site, RESTART);
    server.control("/metrics", "sluice_ledger_latest_sequence 40");
    site.set(&[("tip", "45")]);
    await_failure(&server, "other_history", "ledger 40 may be wrong");
    publish(&site, 47);
    await_failure(&server, "wrong_ledger", ADVICE);
    assert_named(&server.control("/healthz", ADVICE));
    has(&sluice(&site, 4, &TAKE_BACK), "stop it first");
    has(&server.stop(0), ADVICE);
    sluice(&site, 0, &TAKE_BACK);
    assert!(!stop_at(run(&site, ""), 45).contains("unhealthy"));
    assert_eq!(calls(&site, "new-db"), 1);
    assert!(!site.path("data/ledgers/node-reset").exists());
    assert_repaired(&site);
}

#[test]
fn a_server_with_a_healthy_source_names_it_and_deletes_nothing() {
    let Some(site) = site() else { return };
    import(&site, 0, WRONG, &[]);
    assert_named(&site.cat(&fs::read(site.path(RIGHT)).expect("a stream"), &["--reset"]).end(4));
    // A new node begins with ledger 41.
    install(&site, "[ $1 = run ] || exit 0; cat ../next >&3; exec sleep 600");
    publish(&site, 47);
    assert_named(&run(&site, "").end(4));
    assert_eq!(site.reader("data").bounds(), (35, 40));
}

#[test]
fn the_archive_of_a_reset_network_has_no_common_parent() {
    let Some(site) = super::failures::site() else { return };
    stop_at(run(&site, "start_ledger = 2"), 20);
    site.follow_history(OTHER);
    site.set(&[("tip", "24")]);
    publish(&site, 23);
    let server = run(&site, "");
    await_failure(&server, "other_history", "ledger reset");
    assert!(!server.stop(0).contains("take-back"));
}

#[test]
#[ignore = "slow"]
fn a_relay_names_it() {
    let Some(site) = site() else { return };
    let (damaged, wrong) = upstream(&site, WRONG, 40);
    let (healthy, right) = upstream(&site, RIGHT, 45);
    let (late, next) = upstream(&site, "next", 41);
    let keys = format!("source = \"follow\"\nupstream = \"{wrong},{right}\"\nstart_ledger = 35");
    configure(&site, &keys);
    let relay = site.start(&["run", "sluice.toml"]);
    assert!(relay.control("/healthz", ADVICE).starts_with("HTTP/1.1 503"));
    assert_named(&relay.stop(0));
    assert_named(&site.serve(&["--source", "follow", "--upstream", &right, "--reset"]).end(4));
    has(&site.serve(&["--source", "follow", "--upstream", &next, "--reset"]).end(4), "ledger 40 may be wrong");
    sluice(&site, 0, &TAKE_BACK);
    site.serve(&["--source", "follow", "--upstream", &right]).reach(45).stop(0);
    assert_repaired(&site);
    for server in [damaged, healthy, late] {
        server.stop(0);
    }
}

#[test]
fn a_subscriber_names_its_wrong_file() {
    let Some(site) = site() else { return };
    let (damaged, wrong) = upstream(&site, WRONG, 40);
    let (healthy, right) = upstream(&site, RIGHT, 45);
    let follow = |code, url: &str, start: &str, end: &str| {
        sluice(&site, code, &["ledger", "follow", url, "--out", "files", "--start", start, "--end", end])
    };
    follow(0, &wrong, "35", "40");
    has(&follow(1, &right, "35", "45"), "ledger 40 is wrong: move files/ledger-40.xdr away");
    fs::remove_file(site.path("files/ledger-40.xdr")).expect("removed");
    follow(0, &right, "40", "45");
    import(&site, 0, "files", &[]);
    assert_repaired(&site);

    sluice(&site, 0, &["ledger", "events", &wrong, "--start=35", "--end=40", "--cursor=cursor"]);
    for source in [right.as_str(), "data", "next"] {
        has(&sluice(&site, 1, &["ledger", "events", source, "--cursor=cursor"]), "continue with --start 40");
    }
    damaged.stop(0);
    healthy.stop(0);
}
