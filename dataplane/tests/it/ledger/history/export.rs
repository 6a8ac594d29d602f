//! An export exits with 0 only if its result has no hole, and it never keeps a server from storing a ledger.

use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use sluice::internal::ledger::archive::segment_name;

use super::kept::{chain, copy_in, has, shell, stream, with_mounts};
use super::site::{NETWORK, Site};
use crate::support::Process;
use crate::support::ledger::command::{printed, run_command, stop};
use crate::support::wait::wait;

const FILES: &[&str] = &["--out", "files"];
const LAKE: &[&str] = &["--out", "lake", "--galexie", "--network-passphrase", NETWORK];
const STREAM: &[&str] = &["--out", "all.xdr", "--force"];

#[track_caller]
fn export(site: &Site, code: i32, destination: &[&str], more: &[&str]) -> String {
    run_command(code, &mut site.command(&[&["ledger", "export", "data"], destination, more].concat()))
}

/// Stores each range, from its first ledger to its last, in a segment of its own.
fn store(site: &Site, segments: &[(u32, u32)]) {
    for &(first, last) in segments {
        site.cat(&site.stream(first..=last), &[]).end(0);
    }
}

fn segment(site: &Site, number: u64) -> PathBuf {
    site.path("data/ledgers").join(segment_name(number))
}

fn wipe_header(site: &Site, number: u64) {
    let file = File::options().write(true).open(segment(site, number)).expect("a segment");
    file.write_all_at(&[0; 512], 0).expect("written");
}

/// Ledgers that are larger than a pipe's buffer, and that nothing compresses.
fn large(site: &Site, sequences: RangeInclusive<u32>) -> Vec<(u32, Vec<u8>)> {
    let noise: Vec<u8> = (0..4_096_u32).flat_map(|block| Sha256::digest(block.to_be_bytes())).collect();
    let mut ledgers = chain(site, 0, sequences);
    ledgers.iter_mut().for_each(|(_, meta)| meta.extend(&noise));
    ledgers
}

/// Starts an export of the directory `$from` that waits inside its first ledger, until descriptor 8 is read.
const BLOCKED: &str = r#"mkfifo pipe; "$SLUICE" ledger export $from --out - > pipe & export=$!
    exec 8< pipe; head -c 1 <&8 > /dev/null"#;

#[test]
fn a_hole_after_an_earlier_export_is_a_gap_of_each_destination() {
    let Some(site) = Site::new() else { return };
    store(&site, &[(2, 5)]);
    for destination in [FILES, LAKE] {
        export(&site, 0, destination, &[]);
    }

    // As retention does.
    store(&site, &[(6, 9), (10, 12)]);
    fs::rename(segment(&site, 2), site.path("copy")).and_then(|()| fs::remove_file(segment(&site, 1))).expect("moved");
    for destination in [FILES, LAKE] {
        for selection in [&[][..], &["--start", "11", "--end", "12"]] {
            has(&export(&site, 1, destination, selection), "ledgers 6 to 9 are missing");
        }
    }

    fs::rename(site.path("copy"), segment(&site, 2)).expect("moved");
    fs::rename(site.path("files/ledger-4.xdr"), site.path("files/ledger-4.xdr.zst")).expect("renamed");
    for destination in [FILES, LAKE] {
        export(&site, 0, destination, &[]);
    }
}

#[test]
#[ignore = "slow"]
fn an_unreadable_segment_is_damage_unless_a_named_range_is_complete() {
    // The segment, one of its ledgers, and a range without them.
    for (number, inside, [start, end]) in [(1, "3", ["6", "12"]), (2, "7", ["10", "12"]), (3, "11", ["2", "9"])] {
        for destination in [FILES, LAKE, STREAM] {
            let Some(site) = Site::new() else { return };
            store(&site, &[(2, 5), (6, 9), (10, 12)]);
            wipe_header(&site, number);

            export(&site, 0, destination, &["--start", start, "--end", end]);
            for selection in [&[][..], &["--start", start], &["--end", end], &["--start", inside, "--end", inside]] {
                let said = export(&site, 3, destination, selection);
                has(said.lines().last().expect("an error"), &segment_name(number));
            }
            if destination == FILES {
                let others = if number == 3 { 8 } else { 7 };
                assert_eq!(fs::read_dir(site.path("files")).expect("a folder").count(), others);
            }
        }
    }
}

#[test]
fn a_directory_whose_only_segment_is_unreadable_is_damaged_and_not_empty() {
    let Some(site) = Site::new() else { return };
    store(&site, &[(2, 5)]);
    wipe_header(&site, 1);

    has(&export(&site, 3, FILES, &[]), "ledgers may be missing");
}

#[test]
fn a_follower_names_a_segment_that_becomes_unreadable() {
    let Some(site) = Site::new() else { return };
    store(&site, &[(2, 5), (6, 9)]);
    let follower = Process::start(&mut site.command(&[&["ledger", "export", "data", "--follow"], LAKE].concat()));
    wait("the follower has begun", || site.path("lake/.config.json").exists());

    fs::write(segment(&site, 3), [0; 4_096]).expect("written");
    wait("the follower warns", || follower.log().contains(&segment_name(3)));
    has(&stop(3, follower), "ledgers may be missing");

    let range = ["ledger", "export", "data", "--follow", "--start", "2", "--end", "9"];
    printed(0, &Process::run(&mut site.command(&[&range[..], LAKE].concat())));
}

#[test]
fn a_segment_that_is_deleted_during_an_export_is_one_gap() {
    let Some(site) = Site::new() else { return };
    for ledgers in large(&site, 2..=10).chunks(3) {
        site.cat(&stream(ledgers), &[]).end(0);
    }

    let deleted = segment_name(2);
    let script = format!(
        "from=data; {BLOCKED}
        rm data/ledgers/{deleted}; cat <&8 > /dev/null; wait $export || echo \"exit $?\""
    );
    let said = shell(&site, &[], &script);
    has(&said, "exit 1");
    has(&said, "ledgers 5 to 7 are not stored");
}

#[test]
fn a_full_disk_takes_new_ledgers_during_an_export() {
    let follower = format!(
        r#""$SLUICE" ledger export disk --out lake --galexie --follow --network-passphrase '{NETWORK}' & export=$!
        until "$SLUICE" ledger gaps lake --start 2 --end 9 > /dev/null 2>&1; do kill -0 $export; sleep 0.05; done"#
    );
    let follower_ends = "await 'sluice ledger gaps lake --start 2 --end 10 > /dev/null'; kill $export";

    for (is_stream, begins, ends) in [(false, follower.as_str(), follower_ends), (true, BLOCKED, "cat <&8 > /dev/null")]
    {
        let Some(site) = Site::new() else { return };
        copy_in(&site, 0, &if is_stream { large(&site, 2..=9) } else { chain(&site, 0, 2..=9) });
        fs::write(site.path("stream"), stream(&chain(&site, 0, 10..=10))).expect("written");

        // If the export holds all segments, the disk gets its room in another way. The test then fails, and does not hang.
        let script = format!(
            "mkdir disk; mount -t tmpfs -o size=2m none disk; mv data/ledgers disk; from=disk; {begins}
            cat /dev/zero > disk/other || :
            serve --data-dir disk --compress always --source pipe --pipe-cmd 'cat stream >&3; exec sleep 600'
            await 'grep -qE \"has room again|frees no space\" log'
            [ \"$(ls -l /proc/$export/fd | grep -c segment-)\" -lt 8 ] || rm disk/other
            await 'grep -q \"has room again\" log'
            {ends}; wait $export; stop; cp -r disk/ledgers data"
        );
        let Some(log) = with_mounts(&site, &script) else { return };
        assert_eq!(site.reader("data").bounds(), (3, 10), "{log}");
    }
}
