//! A disk that other files fill, and the directories of earlier releases.

use std::fs;
use std::process::{Command, Stdio};

use super::site::{NETWORK, Site};
use crate::support::command::{SLUICE, text};
use crate::support::{self, Process};

#[test]
#[ignore = "slow"]
fn ledgers_stay_when_other_files_fill_the_disk() {
    let Some(site) = Site::new() else { return };
    let allowed = Command::new("unshare").args(["--mount", "true"]).stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        return support::skip("no mount namespace for this user (unshare --mount)", false);
    }
    let script = r#"
        mkdir disk && mount -t tmpfs -o size=2m none disk || exit 99
        serve() {
            echo "$1" > node/tip
            "$SLUICE" ledger serve --listen 127.0.0.1:0 --spin never --drain "$3" --data-dir disk --source pipe \
                --pipe-cmd "$NODE" --network-passphrase "$NETWORK" 2> "$2" &
        }
        await() { until eval "$1"; do kill -0 $! || exit 98; sleep 0.05; done; }
        applied() { await "[ \"\$(cat node/lcl)\" = $1 ]"; }
        serve 20 first 500ms; applied 20
        await '"$SLUICE" ledger export disk --start 20 --out - > /dev/null 2>&1'
        cat /dev/zero > disk/other 2> /dev/null
        echo 27 > node/tip; applied 27; await 'grep -q "No space" first'
        kill $!; wait $!; echo "first: exit $?"
        rm disk/other
        serve 29 second 1h; applied 29; kill $!; wait $!; echo "second: exit $?"
        mkdir data && cp -r disk/ledgers data"#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", script]).current_dir(site.path(""));
    command.env("SLUICE", SLUICE).env("NODE", site.pipe_command()).env("NETWORK", NETWORK).env("RUST_LOG", "info");
    let output = Process::run(command.env("NODE_DIR", site.path("node")).stdin(Stdio::null()));
    let [first, second] = ["first", "second"].map(|name| fs::read_to_string(site.path(name)).unwrap_or_default());
    assert_eq!(text(&output.stdout), "first: exit 4\nsecond: exit 0\n", "{}{first}{second}", text(&output.stderr));
    // The last page of the file may have had room for a ledger or two, also after a longer write has failed.
    let outages = 1 + first.matches("the disk has room again").count();
    assert!(outages <= 3 && first.matches("No space left").count() == outages, "one warning for all tries: {first}");
    let kept = (20..27).rfind(|&sequence| site.reader("data").find(sequence).is_some()).expect("ledger 20 stays");
    assert!(first.contains(&format!("2 to {kept} are stored")), "{first}");
    assert!(second.contains(&format!("gap: ledgers {} to 27 are missing", kept + 1)), "{second}");
    site.assert_stored("data", &[(2, kept), (28, 29)]);
}

#[test]
fn a_released_directory_opens_whole_under_another_source() {
    let Some(site) = Site::new() else { return };
    let released = site.stellar.join("../released/ab1974bc/ledgers");
    let released = Some(released.join("ledgers")).filter(|inner| inner.is_dir()).unwrap_or(released);
    fs::create_dir_all(site.path("data/ledgers")).expect("made");
    for entry in fs::read_dir(released).expect("real data").flatten() {
        let bytes = fs::read(entry.path()).expect("a segment");
        fs::write(site.path("data/ledgers").join(entry.file_name()), bytes).expect("written");
    }
    site.set(&[("tip", "29")]);
    let server = site.pipe(&[]).show("{\"oldest\":2,\"latest\":29,");
    server.follow(0, 2, 29);
    server.stop(0);
    site.assert_stored("data", &[(2, 29)]);
}

#[test]
fn only_a_segment_after_a_gap_has_the_version_that_releases_refuse() {
    let Some(site) = Site::new() else { return };
    for stream in [2..=5, 6..=7, 10..=11, 12..=13, 8..=9, 14..=15] {
        site.cat(&site.stream(stream), &[]).end(0);
    }
    // The version is at byte 24 of a segment.
    let segment = |number| site.path("data/ledgers").join(sluice::internal::ledger::archive::segment_name(number));
    assert_eq!([1, 2, 3, 4, 5, 6].map(|number| fs::read(segment(number)).expect("a segment")[24]), [1, 1, 2, 1, 2, 2]);
    site.assert_stored("data", &[(2, 15)]);
}
