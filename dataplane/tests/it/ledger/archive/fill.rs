//! `sluice ledger import` into the directory of a server, and `export` from one with gaps.

use std::fs;
use std::os::unix::fs::FileExt;

use serde_json::json;
use sluice::internal::ledger::archive::Reader;

use super::lake::files;
use super::whole_lake::hash;
use crate::support::Process;
use crate::support::ledger::command::stop;
use crate::support::ledger::stand_in::{HISTORY, OTHER_HISTORY, Site};

/// Makes a history's forms as a source: `NAME` (a data directory), `NAME-dump`, `NAME-lake` and `NAME.xdr`.
fn sources(site: &Site, history: &str, name: &str) -> [String; 4] {
    site.run(0, &format!("import {history} --data-dir {name} NETWORK"));
    site.run(0, &format!("export {name} --out {name}-dump"));
    site.run(0, &format!("export {name} --out {name}-lake --galexie --ledgers-per-file 2 NETWORK"));
    site.run(0, &format!("export {name} --out {name}.xdr"));
    ["", "-dump", "-lake", ".xdr"].map(|form| format!("{name}{form}"))
}

/// A server's directory `data` with ledgers 7 to 10 and 15 to 20.
fn with_a_gap(site: &Site) {
    site.store("data", HISTORY, 7, 10);
    site.store("data", HISTORY, 15, 20);
}

#[track_caller]
fn has_the_history(site: &Site, data_dir: &str) {
    let stream = Process::run(&mut site.command(&format!("export {data_dir} --out -"))).stdout;
    assert!(stream == fs::read(site.data.join(HISTORY)).expect("read"), "{data_dir}");
}

#[test]
fn older_and_next_ledgers_are_added_to_the_directory_of_a_server() {
    let Some(site) = Site::new() else { return };
    site.store("data", HISTORY, 10, 20);
    assert!(site.run(0, "import HISTORY --end 9 --data-dir data NETWORK").contains("2 to 20 are stored"));
    assert!(site.run(0, "import HISTORY --start 21 --end 25 --data-dir data NETWORK").contains("21 to 25 imported"));
    site.store("data", HISTORY, 26, 29);
    has_the_history(&site, "data");
}

#[test]
#[ignore = "slow"]
fn a_gap_is_filled_from_every_form_but_not_from_another_history() {
    let Some(site) = Site::new() else { return };
    with_a_gap(&site);
    let before = files(&site.at("data/ledgers"));
    for source in sources(&site, "OTHER_HISTORY", "other") {
        for range in ["--end 6", "--start 12 --end 14"] {
            let output = Process::run(&mut site.command(&format!("import {source} {range} --data-dir data NETWORK")));
            let printed = String::from_utf8_lossy(&output.stderr);
            let has_both =
                |at| [HISTORY, OTHER_HISTORY].iter().all(|history| printed.contains(&hash(&site, history, at)));
            assert!(!output.status.success() && (2..=15).any(has_both), "{source} {range}: {printed}");
            assert!(files(&site.at("data/ledgers")) == before, "{source} {range}");
        }
    }
    for source in sources(&site, "HISTORY", "all") {
        let copy = format!("from-{source}");
        fs::create_dir_all(site.at(&copy).join("ledgers")).expect("made");
        for (name, bytes) in &before {
            fs::write(site.at(&copy).join("ledgers").join(name), bytes).expect("written");
        }
        let imported = site.json(0, &format!("import {source} --data-dir {copy} NETWORK"));
        assert_eq!((&imported["ledgers"], &imported["gaps"]), (&json!(18), &json!([])), "{source}");
        has_the_history(&site, &copy);
    }
}

#[test]
fn ledgers_stay_only_if_a_hash_links_them() {
    let Some(site) = Site::new() else { return };
    with_a_gap(&site);
    let import = |code: i32, words: &str| site.run(code, &format!("import {words} --data-dir data NETWORK"));
    assert!(import(1, "HISTORY --start 12 --end 13").contains("ledger 14 is missing"));
    assert!(import(1, "HISTORY --end 4").contains("ledger 5 is missing"));
    assert_eq!(
        site.json(1, "gaps data --start 2")["gaps"],
        json!([{"first": 2, "last": 6}, {"first": 11, "last": 14}])
    );
    // Another history can follow ledger 10 too. Only ledger 15 proves the gap.
    assert!(import(1, "HISTORY --start 11 --end 11").contains("ledger 12 is missing"));
    assert!(import(0, "HISTORY --start 14 --end 14").contains("ledgers 11 to 13 are missing"));
    site.run(0, "import OTHER_HISTORY --start 21 --data-dir other NETWORK");
    for more in ["", "--opaque"] {
        assert!(import(3, &format!("other {more}")).contains(&hash(&site, HISTORY, 20)));
    }
}

#[test]
fn a_source_that_ends_before_the_given_end_is_incomplete() {
    let Some(site) = Site::new() else { return };
    with_a_gap(&site);
    assert!(site.run(1, "import data --start 8 --end 12 --data-dir one NETWORK").contains("11 to 12 are missing"));
    assert!(site.run(1, "import HISTORY --end 30 --data-dir two NETWORK").contains("ledger 30 is missing"));
    site.run(0, "import HISTORY --start 2 --end 29 --retention 5 --data-dir three NETWORK");
}

#[test]
fn gaps_finds_damage_in_a_data_directory() {
    let Some(site) = Site::new() else { return };
    with_a_gap(&site);
    site.run(0, "gaps data --start 15 --verify");
    let damage = |sequence: u32, at: fn(u64, u64) -> u64| {
        let record = Reader::open(&site.at("data/ledgers")).expect("a directory").find(sequence).expect("stored");
        let name = format!("segment-{:010}.ledgers", record.stored.segment);
        let segment = fs::File::options().write(true).open(site.at("data/ledgers").join(&name)).expect("a segment");
        segment.write_all_at(b"damage", at(record.stored.offset, record.bytes())).expect("written");
        name
    };
    damage(17, |offset, bytes| offset + bytes - 60);
    assert_eq!(site.json(1, "gaps data --start 15 --verify")["gaps"], json!([{"first": 17, "last": 17}]));
    // The header of the oldest segment: no gap is left between the readable ledgers.
    let name = damage(7, |_, _| 20);
    assert!(site.run(1, "gaps data").contains(&name));
}

#[test]
fn a_wrong_passphrase_leaves_no_ledger() {
    let Some(site) = Site::new() else { return };
    // Its first ledger has no transaction.
    let source = site.data.join("stellar/framed/core-test-lcm-next-TxResultsTests-e0b80e7fe9bd74d0.xdr");
    fs::copy(source, site.at("meta.xdr")).expect("copied");
    assert!(site.run(2, "import meta.xdr --data-dir data --network-passphrase wrong").contains("ledger 3 is not of"));
    site.run(0, "import meta.xdr --data-dir data NETWORK");
}

#[test]
fn an_export_names_gaps_and_damage_until_an_import_fills_them() {
    let Some(site) = Site::new() else { return };
    with_a_gap(&site);
    for (out, objects) in
        [("dump", 10), ("lake --galexie NETWORK", 10), ("pairs --galexie --ledgers-per-file 2 NETWORK", 3)]
    {
        let exported = site.json(1, &format!("export data --out {out}"));
        let (first, last) = if objects == 10 { (11, 14) } else { (10, 15) };
        assert_eq!(
            (&exported["objects"], &exported["gaps"]),
            (&json!(objects), &json!([{"first": first, "last": last}]))
        );
    }
    assert!(site.run(1, "export data --out one.xdr").contains("11 to 14") && !site.at("one.xdr").exists());
    site.run(0, "export data --out one.xdr --start 15");
    let record = Reader::open(&site.at("data/ledgers")).expect("a directory").find(17).expect("stored");
    let segment = site.at(&format!("data/ledgers/segment-{:010}.ledgers", record.stored.segment));
    let segment = fs::File::options().write(true).open(segment).expect("a segment");
    segment.write_all_at(b"damage", record.stored.offset + record.bytes() - 60).expect("written");
    let printed = site.run(3, "export data --out second --galexie NETWORK");
    assert!(printed.contains("9 objects") && printed.contains("11 to 14, 17 are missing"), "{printed}");
    // A follower sees older ledgers too.
    let mut follower = Process::start(&mut site.command("export data --out lake --galexie --follow NETWORK"));
    follower.logs("is missing ledgers 11 to 14");
    sources(&site, "HISTORY", "all");
    site.run(0, "import all-lake --data-dir data NETWORK");
    has_the_history(&site, "data");
    follower.until("the lake is complete", |_| (files_in(&site) == 28).then_some(()));
    stop(0, follower);
    site.run(0, "gaps lake --verify --start 2 --end 29");
}

fn files_in(site: &Site) -> usize {
    let names = fs::read_dir(site.at("lake/FFFFFFFF--0-63999")).expect("a partition").flatten();
    names.filter(|entry| entry.path().extension().is_some_and(|suffix| suffix == "zst")).count()
}
