//! The transactions of real ledgers, and their results, against the hashes in their headers.

use std::fs;
use std::ops::Range;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64;
use sluice::internal::ledger::meta_stream::contents::{self, Contents};
use stellar_xdr::{LedgerCloseMeta, Limits, ReadXdr, WriteXdr};

use crate::ledger::history::kept::has;
use crate::ledger::history::site::{Site, framed};
use crate::support::ledger::command::{PASSPHRASE, import, import_of, real_ledgers, run_command, stored};

const PUBLIC: &str = "Public Global Stellar Network ; September 2015";
/// In ledger 998: the balance of a new account, and the fee in the first result.
const AMOUNT_AT: usize = 668;
const FEE_AT: usize = 4043;
/// It turns the meta's extension 0 into the unknown 2.
const EXTENSION_BIT: usize = 7 * 8 + 1;
const SEED: u64 = 0x5eed;

fn read(site: &Site, name: &str) -> Vec<u8> {
    fs::read(site.stellar.join(name)).expect("real data")
}

fn testnet(site: &Site, sequence: u32) -> Vec<u8> {
    read(site, &format!("lcm/testbucket-{sequence}-v1.xdr"))
}

fn flipped(ledger: &[u8], bit: usize) -> Vec<u8> {
    let mut ledger = ledger.to_vec();
    ledger[bit / 8] ^= 1 << (bit % 8);
    ledger
}

/// Writes ledgers 997 to 999 as files. `change` gets ledger 998.
fn write_files(site: &Site, folder: &str, change: impl Fn(&[u8]) -> Vec<u8>) {
    fs::create_dir(site.path(folder)).expect("made");
    for sequence in 997..=999 {
        let ledger = testnet(site, sequence);
        let ledger = if sequence == 998 { change(&ledger) } else { ledger };
        fs::write(site.path(&format!("{folder}/ledger-{sequence}.xdr")), ledger).expect("written");
    }
}

/// Runs `sluice ledger` with these words. The word `PASSPHRASE` is that of the test network.
#[track_caller]
fn ledger(site: &Site, code: i32, words: &str) -> String {
    let words = words.split(' ').map(|word| if word == "PASSPHRASE" { PASSPHRASE } else { word });
    run_command(code, site.command(&["ledger"]).args(words))
}

/// The places of the transaction set and of each result, found with Stellar's own encoder.
fn hashed_parts(ledger: &[u8]) -> Vec<Range<usize>> {
    fn xdr(value: &impl WriteXdr) -> Vec<u8> {
        value.to_xdr(Limits::none()).expect("encodes")
    }
    let (set, results): (_, Vec<_>) = match LedgerCloseMeta::from_xdr(ledger, Limits::none()).expect("a meta") {
        LedgerCloseMeta::V0(meta) => {
            (xdr(&meta.tx_set), meta.tx_processing.iter().map(|one| xdr(&one.result)).collect())
        }
        LedgerCloseMeta::V1(meta) => {
            (xdr(&meta.tx_set), meta.tx_processing.iter().map(|one| xdr(&one.result)).collect())
        }
        LedgerCloseMeta::V2(meta) => {
            (xdr(&meta.tx_set), meta.tx_processing.iter().map(|one| xdr(&one.result)).collect())
        }
    };

    let mut from = 0;
    let places = [set].into_iter().chain(results).map(|part| {
        let at = (from..).step_by(4).find(|&at| ledger[at..].starts_with(&part)).expect("in the ledger");
        from = at + part.len();
        at..from
    });
    places.collect()
}

#[test]
fn a_changed_amount_or_fee_is_refused_and_named() {
    let Some(site) = Site::new() else { return };
    for (part, at) in [("transactions", AMOUNT_AT), ("results", FEE_AT)] {
        write_files(&site, part, |ledger| flipped(ledger, at * 8));
        let (data_dir, named) = (site.path(&format!("{part}-data")), format!("ledger 998 is wrong: its {part} "));

        has(&import(3, &site.path(part), &data_dir, &[]), &named);
        assert_eq!(stored(&data_dir), (997, 997));
        has(&ledger(&site, 3, &format!("gaps {part} --verify")), &named);
        ledger(&site, 0, &format!("gaps {part} --verify --start 999"));
    }
}

#[test]
fn plain_files_are_verified() {
    let Some(site) = Site::new() else { return };
    write_files(&site, "right", <[u8]>::to_vec);
    assert_eq!(ledger(&site, 0, "gaps right --verify"), "right: 3 ledgers from 997 to 999, no gap\n");

    write_files(&site, "header", |ledger| flipped(ledger, 100 * 8));
    has(&ledger(&site, 1, "gaps header --verify"), "ledger-998.xdr: it has no header with the number 998");
    write_files(&site, "cut", |ledger| ledger[..5000].to_vec());
    has(&ledger(&site, 3, "gaps cut --verify"), "ledger 998: it is cut off");
}

#[test]
fn wrong_stored_ledgers_are_replaced_as_the_messages_say() {
    let Some(site) = Site::new() else { return };
    write_files(&site, "right", <[u8]>::to_vec);
    let wrong = |sequence| {
        let ledger = testnet(&site, sequence);
        flipped(&ledger, hashed_parts(&ledger)[1].start * 8)
    };
    let stream = [testnet(&site, 997), wrong(998), wrong(999)].map(|ledger| framed(&ledger)).concat();

    // The live stream passes them on.
    fs::write(site.path("stream"), stream).expect("written");
    let server = site.serve(&["--source", "pipe", "--pipe-cmd", "cat stream >&3; exec sleep 600"]).reach(999);
    server.follow(0, 997, 999);
    let follow = format!("follow ws://{} --start 997 --end 999 --check-xdr", server.address());
    has(&ledger(&site, 3, &follow), "ledger 998 is wrong");
    server.stop(0);

    let export = "export data --out lake --galexie --network-passphrase PASSPHRASE";
    ledger(&site, 0, export);
    has(&ledger(&site, 0, "import right --data-dir data --network-passphrase PASSPHRASE"), "--start 999 --end 999");
    let lacking = "import right/ledger-997.xdr --data-dir data --start 997 --end 998 --network-passphrase PASSPHRASE";
    has(&ledger(&site, 3, lacking), "ledger 998 is wrong, and the source has no copy");

    // This copy has the same fault, and an unknown extension that hides it.
    write_files(&site, "hidden", |_| flipped(&wrong(998), EXTENSION_BIT));
    let replace = "--data-dir data --start 998 --end 998 --network-passphrase PASSPHRASE";
    has(&ledger(&site, 3, &format!("import hidden {replace}")), "does not replace the wrong stored copy");

    // One is between two stored ledgers, and one is the latest. Their server had no passphrase, but the source has one.
    import(0, &site.path("right"), &site.path("other"), &[]);
    let report = ledger(&site, 3, "gaps data --verify");
    let commands: Vec<&str> = report.split('`').filter_map(|text| text.strip_prefix("sluice ledger ")).collect();
    assert_eq!(commands.len(), 2, "{report}");
    for (command, source) in commands.into_iter().zip(["other", "right"]) {
        has(&ledger(&site, 0, &command.replace("SOURCE", source)), "is replaced");
    }
    has(&ledger(&site, 0, "gaps data --verify"), "3 ledgers from 997 to 999, no gap");
    for sequence in 997..=999 {
        assert!(site.reader("data").read(sequence).expect("stored").bytes == testnet(&site, sequence), "{sequence}");
    }

    let report = ledger(&site, 3, "gaps lake --verify");
    for (_, flags) in report.lines().filter_map(|line| line.split_once("from a good copy and with ")) {
        ledger(&site, 0, &format!("{export} {flags}"));
    }
    ledger(&site, 0, "gaps lake --verify");
}

#[test]
#[ignore = "slow"]
fn no_ledger_with_a_flipped_bit_in_its_transactions_or_results_is_imported() {
    let Some(site) = Site::new() else { return };
    let mut random = Pcg64::seed_from_u64(SEED);
    let (file, data_dir) = (site.path("flipped.xdr"), site.path("data"));

    for (name, network) in [
        ("pubnet-36154623-v0", PUBLIC),
        ("testbucket-998-v1", PASSPHRASE),
        ("rpc-java-stellar-sdk-1283415-v2", PASSPHRASE),
    ] {
        let ledger = read(&site, &format!("lcm/{name}.xdr"));
        let parts = hashed_parts(&ledger);
        for turn in 0..16 {
            let part = &parts[if turn % 2 == 0 { 0 } else { random.random_range(1..parts.len()) }];
            let bit = random.random_range(part.start * 8..part.end * 8);
            fs::write(&file, flipped(&ledger, bit)).expect("written");

            let sequence = name.rsplit('-').nth(1).expect("a number");
            has(&import_of(network, 3, &file, &data_dir, &[]), &format!("ledger {sequence}"));
            assert_eq!(stored(&data_dir), (0, 0), "seed {SEED}: bit {bit} of {name}");
        }
    }
}

/// The second ledger has the consensus value for an empty set, whose hash is zero.
#[test]
fn each_hashed_bit_of_a_small_ledger_counts() {
    let Some(site) = Site::new() else { return };
    let empty_set = read(&site, "framed/core-test-lcm-next-HerderTests-370dd5e0af5cfa8d.xdr").split_off(4);
    for (sequence, ledger) in [(1_283_415, read(&site, "lcm/rpc-java-stellar-sdk-1283415-v2.xdr")), (5, empty_set)] {
        assert_eq!(contents::check(sequence, &ledger), Contents::Proved);
        for bit in hashed_parts(&ledger).into_iter().flat_map(|part| part.start * 8..part.end * 8) {
            let found = contents::check(sequence, &flipped(&ledger, bit));
            assert!(matches!(found, Contents::Wrong(_) | Contents::Undecodable(_)), "{sequence}, bit {bit}: {found:?}");
        }
    }
}

#[test]
fn an_unknown_version_is_not_checked_but_hides_no_wrong_ledger() {
    let Some(site) = Site::new() else { return };
    let with_version = |version: u32, ledger: &[u8]| [&version.to_be_bytes(), &ledger[4..]].concat();

    write_files(&site, "newer", |ledger| with_version(3, ledger));
    let named = "not checked: the transactions and results of ledger 998 (";
    has(&import(0, &site.path("newer"), &site.path("data"), &[]), named);
    has(&ledger(&site, 0, "gaps data --verify"), named);
    has(&ledger(&site, 0, "gaps data --verify --json"), "\"not_checked\":1");
    has(&ledger(&site, 0, "gaps data --verify"), "or damage in a version field");

    // A newer form can have more events, so it stays. The warning says how to prefer the other copy.
    write_files(&site, "right", <[u8]>::to_vec);
    let said = import(0, &site.path("right/ledger-998.xdr"), &site.path("data"), &[]);
    has(&said, "ledger 998 stays, but has a form that this build cannot check");
    import(0, &site.path("right"), &site.path("new"), &["--end", "998"]);
    import(0, &site.path("data"), &site.path("new"), &[]);
    assert_eq!(ledger(&site, 0, "gaps new --verify"), "new: 3 ledgers from 997 to 999, no gap\n");

    for version in [0, 2, 3, 5] {
        let folder = format!("version-{version}");
        write_files(&site, &folder, |ledger| with_version(version, &flipped(ledger, AMOUNT_AT * 8)));
        has(&import(3, &site.path(&folder), &site.path(&format!("{folder}-data")), &[]), "ledger 998");
    }
}

#[test]
#[ignore = "slow"]
fn real_ledgers_are_proved_and_merged_or_made_up_ones_are_imported_too() {
    let Some(site) = Site::new() else { return };
    for entry in fs::read_dir(site.stellar.join("lcm")).expect("real data") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        let network = if name.starts_with("pubnet") { PUBLIC } else { PASSPHRASE };
        let said = import_of(network, 0, &path, &site.path(&name), &[]);
        assert!(!said.contains("not checked"), "{said}");
    }

    for (protocol, sequence) in [(22, "95"), (22, "98"), (23, "97"), (24, "63"), (24, "66")] {
        let file = site.stellar.join(format!("framed/load-test-ledgers-v{protocol}.xdr.zstd"));
        let range = ["--start", sequence, "--end", sequence];
        has(&import_of("load test network", 0, &file, &site.path(sequence), &range), "is merged from several ledgers");
    }

    let made_up = real_ledgers().expect("the data").join("p30-empty-ms.xdr");
    has(&import(0, &made_up, &site.path("made-up"), &[]), "of ledgers 100 to 104 (ledger 100 is made up");
}
