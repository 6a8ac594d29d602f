//! Imports and ledger servers on a full disk: they delete nothing, and report the ledgers that are on the disk.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use sluice::internal::ledger::source::generator;
use sluice::internal::ledger::source::generator::PayloadKind;

use crate::support;
use crate::support::ledger::command::run_command;

/// Runs a script whose `$DISK` is a small file system, in a mount namespace of its own. `None`: this host does not allow that.
fn on_small_disk(home: &Path, size: &str, script: &str) -> Option<String> {
    let mut allowed = Command::new("unshare");
    let allowed = allowed.args(["--mount", "true"]).stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        support::skip("no mount namespace for this user (unshare --mount)", false);
        return None;
    }
    let disk = home.join("disk");
    fs::create_dir(&disk).expect("made");
    let script = format!("mount -t tmpfs -o size={size} none \"$DISK\" || exit 99\n{script}");
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", &script]).current_dir(home);
    command.env("DISK", &disk).env("SLUICE", env!("CARGO_BIN_EXE_sluice")).env("RUST_LOG", "info");
    Some(run_command(0, command.stdin(Stdio::null())))
}

/// Generated ledgers 1 to `last`, each of 20,000 bytes that nothing packs.
fn dump(home: &Path, last: u32) {
    fs::create_dir(home.join("dump")).expect("made");
    let mut bytes = vec![0; 20_000];
    for sequence in 1..=last {
        generator::write(sequence, PayloadKind::Noise, &mut bytes);
        fs::write(home.join(format!("dump/ledger-{sequence}.xdr")), &bytes).expect("written");
    }
}

fn json(home: &Path, name: &str) -> Value {
    let text = fs::read_to_string(home.join(name)).expect("written");
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}: {text}"))
}

#[test]
#[ignore = "slow"]
fn an_import_onto_a_disk_that_fills_deletes_nothing_and_continues_later() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    dump(home, 75);
    let told = on_small_disk(
        home,
        "1m",
        r#"
        import() { "$SLUICE" ledger import dump --data-dir "$DISK/data" --network-passphrase x --opaque --json "$@"; }
        import --end 25 > first || exit 1
        import > second 2> full; echo "exit $?"
        "$SLUICE" ledger export "$DISK/data" --out kept --json > kept.json || exit 1
        # As much more as the message says.
        last=$(sed 's/.*"latest":\([0-9]*\).*/\1/' second)
        mount -o remount,size=$((1048576 + (75 - last) * 20512 + 16384)) "$DISK"
        import > third || exit 1
        "$SLUICE" ledger export "$DISK/data" --out all --json > all.json"#,
    );
    let Some(told) = told else { return };
    assert!(told.contains("exit 4"), "{told}");
    let kept = json(home, "kept.json");
    let last = kept["last"].as_u64().expect("a number");
    assert!(kept["first"] == 1 && (37..75).contains(&last), "{kept}");
    let second = json(home, "second");
    assert_eq!((&second["oldest"], &second["latest"], &second["last"]), (&1.into(), &last.into(), &last.into()));
    assert_eq!((&second["first"], &second["ledgers"]), (&26.into(), &(last - 25).into()));
    assert_eq!(second["bytes"], (last - 25) * 20_000);
    let full = fs::read_to_string(home.join("full")).expect("written");
    let stored = format!("the disk is full: ledgers 1 to {last} are stored; ledgers {} to 75 are missing", last + 1);
    let room = sluice::internal::units::size_text((75 - last) * 20_512 + 16_384);
    assert!(full.contains(&stored) && full.contains(&format!("need about {room} more")), "{full}");
    assert_eq!(json(home, "third")["first"], last + 1);
    assert_eq!(
        (json(home, "all.json")["first"].as_u64(), json(home, "all.json")["last"].as_u64()),
        (Some(1), Some(75))
    );
    for sequence in 1..=75 {
        let of = |directory: &str| fs::read(home.join(format!("{directory}/ledger-{sequence}.xdr"))).expect("there");
        assert!(of("all") == of("dump"), "{sequence}");
    }
}

#[test]
fn an_import_onto_a_full_disk_reports_no_ledger() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    dump(home, 5);
    let told = on_small_disk(
        home,
        "64k",
        r#"
        head -c 99999 /dev/zero > "$DISK/others" 2> /dev/null
        "$SLUICE" ledger import dump --data-dir "$DISK/data" --network-passphrase x --opaque --json > said; echo "exit $?""#,
    );
    let Some(told) = told else { return };
    assert!(told.contains("exit 4") && told.contains("no ledger is stored; ledgers 1 to 5 are missing"), "{told}");
    let said = json(home, "said");
    assert_eq!((&said["ledgers"], &said["oldest"], &said["latest"]), (&0.into(), &0.into(), &0.into()));
}

#[test]
#[ignore = "slow"]
fn a_server_reports_the_ledgers_that_a_full_disk_did_not_take() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    let told = on_small_disk(
        home,
        "512k",
        r#"
        "$SLUICE" ledger serve --listen 127.0.0.1:0 --synthetic-count 60 --synthetic-interval 10ms --emit-window 0 \
            --synthetic-size 20KiB --drain 1s --data-dir "$DISK/data"; echo "exit $?"
        "$SLUICE" ledger export "$DISK/data" --out kept --json > kept.json"#,
    );
    let Some(told) = told else { return };
    let kept = json(home, "kept.json");
    let last = kept["last"].as_u64().expect("a number");
    assert!(kept["first"] == 1 && (10..60).contains(&last), "{kept}");
    let lost = 60 - last;
    assert!(told.contains("exit 4"), "{told}");
    let message = format!(
        "the disk is full: the last {lost} ledgers ({} to {}) are lost, ledgers 1 to {last} are stored",
        last + 1,
        last + lost
    );
    assert!(told.contains(&message), "{message}: {told}");
    let stopped = told.lines().find(|line| line.contains("stopped")).expect("a last line");
    for field in [format!("\"latest\":{last},"), format!("\"unwritten_dropped\":{lost}}}")] {
        assert!(stopped.contains(&field), "{field}: {stopped}");
    }
}

#[test]
#[ignore = "slow"]
fn an_appliance_names_the_ledgers_that_a_full_disk_did_not_take() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    let config = r#"
        [[core]]
        name = "a"
        cpu = 0
        [ledger.serve]
        core = "a"
        listen = "127.0.0.1:0"
        data_dir = "disk/data"
        source = "synthetic"
        synthetic_size = "20KiB"
        synthetic_interval = "10ms"
        emit_window = "0ms"
        drain = "1s"
    "#;
    fs::write(home.join("sluice.toml"), support::control("listen = '127.0.0.1:0'") + config).expect("written");
    let told = on_small_disk(
        home,
        "512k",
        r#"
        "$SLUICE" run sluice.toml --json 2> log &
        until grep -qs "No space" log; do kill -0 $! || break; sleep 0.05; done
        kill $!; wait $!; echo "exit $?"; cat log
        "$SLUICE" ledger export "$DISK/data" --out kept --json > kept.json"#,
    );
    let Some(told) = told else { return };
    let last = json(home, "kept.json")["last"].as_u64().expect("a number");
    assert!(
        told.contains("exit 4") && told.contains(&format!("are lost, ledgers 1 to {last} are stored")),
        "{last}: {told}"
    );
}
