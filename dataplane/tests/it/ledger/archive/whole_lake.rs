//! An export leaves a data lake complete and of one history, or reports that it is not.

use std::fs;

use serde_json::json;

use super::lake::{files, records};
use crate::support::Process;
use crate::support::ledger::command::{PASSPHRASE, import, printed, run, stop};
use crate::support::ledger::stand_in::{HISTORY, OTHER_HISTORY, Site};

const LAKE: &str = "--out lake --galexie NETWORK";

/// The key of a ledger in the default layout (SEP-54).
fn key(sequence: u32) -> String {
    format!("lake/FFFFFFFF--0-63999/{:08X}--{sequence}.xdr.zst", u32::MAX - sequence)
}

/// The hash of a ledger's header, as a meta of version 1 or 2 states it.
pub(super) fn hash(site: &Site, history: &str, sequence: u32) -> String {
    let (_, meta) = records(&site.data.join(history)).swap_remove(sequence as usize - 2);
    let at = if meta[7] == 0 { 8 } else { 20 };
    meta[at..at + 32].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
#[ignore = "slow"]
fn a_gap_is_named_listed_and_filled() {
    let Some(site) = Site::new() else { return };
    site.store("old", HISTORY, 2, 10);
    site.store("new", HISTORY, 15, 29);
    site.run(0, "import HISTORY --data-dir all NETWORK");
    // Also with the gap in partitions that do not exist, and in a lake without partitions.
    for (lake, layout) in [("lake", ""), ("small", "--files-per-partition 2"), ("flat", "--files-per-partition 1")] {
        let export = |from: &str| format!("export {from} --out {lake} --galexie NETWORK {layout}");
        site.run(0, &export("old"));
        let printed = site.run(1, &export("new"));
        assert!(printed.contains("15 to 29 written") && printed.contains("ledgers 11 to 14 are missing"), "{printed}");
        assert!(site.run(1, &format!("gaps {lake}")).contains("gap: ledgers 11 to 14"));
        let listed = site.json(1, &format!("gaps {lake} --end 31"));
        assert_eq!(listed["gaps"], json!([{"first": 11, "last": 14}, {"first": 30, "last": 31}]));
        site.run(0, &format!("gaps {lake} --start 15"));
        let filled = site.json(0, &export("all"));
        assert_eq!((&filled["objects"], &filled["present"], &filled["gaps"]), (&json!(4), &json!(24), &json!([])));
        assert!(site.run(0, &format!("gaps {lake} --verify")).contains("28 ledgers from 2 to 29, no gap"));
    }
    fs::create_dir(site.at("empty")).expect("made");
    site.run(6, "gaps empty");
    site.run(4, "gaps missing");
}

#[test]
fn an_import_does_not_take_a_long_gap_for_the_end() {
    let Some(site) = Site::new() else { return };
    site.store("all", HISTORY, 2, 29);
    for partition in [1, 4, 64_000] {
        let export = format!("export all --out lake{partition} --galexie NETWORK --files-per-partition {partition}");
        site.run(0, &format!("{export} --end 5"));
        site.run(0, &format!("import lake{partition} --data-dir complete{partition} --start 3 NETWORK"));
        site.run(1, &format!("{export} --start 27"));
        // The second import begins at the gap.
        let import = format!("import lake{partition} --data-dir data{partition} --start 3 NETWORK");
        for _ in 0..2 {
            let printed = site.run(1, &import);
            assert!(printed.contains("ledger 6 is missing: 27 comes next"), "{printed}");
        }
        site.run(0, &format!("{import} --end 5"));
    }
}

#[test]
fn objects_stay_unless_they_are_replaced_on_request() {
    let Some(site) = Site::new() else { return };
    import(0, &site.data.join("../cases/ledger/data/ledgers/made-up-edges.xdr"), &site.at("rich"), &[]);
    import(0, &site.data.join("stellar/lcm/rpc-java-stellar-sdk-1283415-v2.xdr"), &site.at("poor"), &[]);
    let export = |from: &str, more: &[&str]| {
        let (from, lake) = (site.at(from).display().to_string(), site.at("lake").display().to_string());
        let words = ["export", &from, "--out", &lake, "--galexie", "--network-passphrase", PASSPHRASE];
        (run(0, &[&words[..], more].concat()), files(&site.at("lake")))
    };
    let (_, rich) = export("rich", &[]);
    let (printed, after) = export("poor", &[]);
    assert!(after == rich && printed.contains("nothing new") && printed.contains("--force"), "{printed}");
    assert!(export("poor", &["--force"]).1 != rich);
}

#[test]
fn another_history_is_refused_with_both_hashes() {
    let Some(site) = Site::new() else { return };
    site.store("data", HISTORY, 10, 20);
    site.store("other", OTHER_HISTORY, 2, 24);
    site.run(0, &format!("export data {LAKE}"));
    site.run(0, "export data --out dump");
    let before = (files(&site.at("lake")), files(&site.at("dump")));
    for (out, more, at) in [
        (LAKE, "--start 21", 20),
        (LAKE, "--start 21 --force", 20),
        (LAKE, "--start 21 --follow", 20),
        (LAKE, "--end 9", 9),
        (LAKE, "", 10),
        (LAKE, "--start 12 --end 14 --force", 11),
        ("--out dump", "--start 21", 20),
    ] {
        let printed = site.run(1, &format!("export other {out} {more}"));
        let hashes = [HISTORY, OTHER_HISTORY].map(|history| hash(&site, history, at));
        assert!(hashes.iter().all(|hash| printed.contains(hash)), "{more}: {printed}");
        assert!((files(&site.at("lake")), files(&site.at("dump"))) == before, "{more}");
    }
    // A lake as an earlier release mixed it.
    site.run(0, "export other --out second --galexie NETWORK");
    fs::copy(site.at(&key(21).replace("lake", "second")), site.at(&key(21))).expect("copied");
    site.run(0, "gaps lake");
    assert!(site.run(1, "gaps lake --verify").contains("ledger 21 is of another history"));
}

#[test]
fn stored_ledgers_with_a_broken_chain_are_exported_up_to_the_break() {
    let Some(site) = Site::new() else { return };
    let (one, other) = (records(&site.data.join(HISTORY)), records(&site.data.join(OTHER_HISTORY)));
    fs::create_dir(site.at("mixed")).expect("made");
    for (sequence, meta) in one[..19].iter().chain(&other[19..]) {
        fs::write(site.at(&format!("mixed/ledger-{sequence}.xdr")), meta).expect("written");
    }
    site.run(0, "import mixed --data-dir data --opaque NETWORK");
    for out in [LAKE, "--out dump", "--out one.xdr"] {
        let printed = site.run(1, &format!("export data {out}"));
        assert!(printed.contains("ledger 21 is of another history"), "{printed}");
        assert!(printed.contains(&hash(&site, HISTORY, 20)), "{printed}");
    }
    for place in ["lake", "dump"] {
        assert_eq!(site.json(0, &format!("gaps {place}"))["last"], 20);
    }
    assert!(!site.at("one.xdr").exists());
}

#[test]
fn a_wrong_passphrase_is_refused_before_anything_is_written() {
    let Some(site) = Site::new() else { return };
    let ledger = fs::read(site.data.join("stellar/lcm/pubnet-36154623-v0.xdr")).expect("read");
    let stream = [&sluice::internal::ledger::meta_stream::mark(ledger.len())[..], &ledger].concat();
    fs::write(site.at("node/meta"), stream).expect("written");
    site.order("lcl", 36_154_622);
    site.order("tip", 36_154_623);
    // This server names no network.
    let mut server = site.serve("data", "");
    server.until("the ledger is stored", |_| (site.latest("data") > 0).then_some(()));
    stop(0, server);
    for words in [format!("export data {LAKE}"), "import node/meta --data-dir again NETWORK".into()] {
        assert!(site.run(2, &words).contains("Public Global Stellar Network ; September 2015"));
    }
    assert!(!site.at("lake").exists() && site.latest("again") == 0);
}

#[test]
fn a_lake_of_another_form_gets_no_object() {
    let Some(site) = Site::new() else { return };
    site.run(0, "import HISTORY --data-dir data NETWORK");
    site.run(0, &format!("export data {LAKE} --end 10"));
    let refused = |code: i32, words: &str, why: &str| {
        let before = files(&site.at("lake"));
        let printed = site.run(code, &format!("export data {words}"));
        assert!(printed.contains(why) && files(&site.at("lake")) == before, "{words}: {printed}");
    };
    refused(2, "--out lake", "it is a data lake");
    for (name, why) in [
        (key(5) + "d", "some in .zstd"),
        (key(5).replace(".zst", ".gz"), "another compression"),
        ("lake/ledger-5.xdr".into(), "a plain file"),
    ] {
        fs::rename(site.at(&key(5)), site.at(&name)).expect("renamed");
        refused(2, LAKE, why);
        let listed = site.run(1, "gaps lake");
        assert!(listed.contains(why) && listed.contains("gap: ledgers 5 to 5"), "{listed}");
        fs::rename(site.at(&name), site.at(&key(5))).expect("renamed");
    }
    fs::write(site.at(&key(5)), "").expect("emptied");
    refused(3, LAKE, "--force --start 5 --end 5");
    site.run(1, "gaps lake --verify");
    site.run(0, &format!("export data {LAKE} --force --start 5 --end 5"));
    // Without a manifest the keys show the layout, and the transactions the network.
    fs::remove_file(site.at("lake/.config.json")).expect("removed");
    refused(2, &format!("{LAKE} --ledgers-per-file 2"), "does not fit 2 ledgers a file");
    refused(2, &format!("{LAKE} --files-per-partition 1 --force"), "1 files a partition");
    import(0, &site.data.join("stellar/batch"), &site.at("testnet"), &[]);
    let output = Process::run(site.command("export testnet --out lake --galexie --network-passphrase").arg(PASSPHRASE));
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(site.json(0, "gaps lake")["last"], 10);
}

#[test]
fn a_follower_keeps_a_lake_current_and_continues_after_a_kill() {
    let Some(site) = Site::new() else { return };
    site.store("data", HISTORY, 2, 5);
    let server = site.serve("data", "NETWORK");
    let words = format!("export data {LAKE} --ledgers-per-file 4 --files-per-partition 2 --follow");
    let has =
        |last: u32| Process::run(&mut site.command(&format!("gaps lake --start 2 --end {last}"))).status.success();
    let mut follower = Process::start(&mut site.command(&words));
    for tip in [7, 13] {
        site.order("tip", tip);
        follower.until("the lake has the complete batches", |_| has((tip + 1) / 4 * 4 - 1).then_some(()));
    }
    drop(follower);
    // A killed export leaves unfinished files, and later objects before earlier ones.
    let lost = site.at("lake/FFFFFFFF--0-7/FFFFFFFB--4-7.xdr.zst");
    fs::rename(&lost, lost.with_extension("zst.tmp")).expect("renamed");
    site.order("tip", 20);
    let mut follower = Process::start(&mut site.command(&words));
    follower.until("the lake is current", |_| has(19).then_some(()));
    assert!(stop(0, follower).contains("3 objects"));
    let follower = Process::start(site.command(&words).args(["--end", "27"]));
    site.order("tip", 29);
    printed(0, &follower.finish());
    stop(0, server);
    assert!(site.run(0, "gaps lake --verify").contains("26 ledgers from 2 to 27"));
    assert_eq!(files(&site.at("lake")).len(), 8, "the manifest and 7 objects");
}
