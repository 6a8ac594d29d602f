//! `sluice ledger import` and `export` into places with other data: other chains, files of other programs, names of files.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

use nix::sys::signal::Signal;
use sluice::internal::ledger::archive::Reader;
use sluice::internal::ledger::source::generator;
use sluice::internal::ledger::source::generator::PayloadKind;

use crate::support::Process;
use crate::support::ledger::command::{command, import, path_text, printed, real_ledgers, run, stored};
use crate::support::ledger::server::LedgerServer;

#[test]
fn another_chain_with_the_same_numbers_is_refused_in_every_form() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (data_dir, other, dump) = (home.path().join("data"), home.path().join("other"), home.path().join("dump"));
    import(0, &inputs.join("p28-signed.xdr"), &data_dir, &[]);
    import(0, &inputs.join("p30-signed-ms.xdr"), &other, &[]);
    run(0, &["export", path_text(&other), "--out", path_text(&dump)]);
    let before = fs::read(data_dir.join("ledgers/segment-0000000001.ledgers")).expect("a segment");
    for source in [inputs.join("p30-signed-ms.xdr"), inputs.join("lake-p30-signed-ms"), other, dump] {
        for more in [&[][..], &["--end", "104"], &["--opaque"]] {
            let told = import(1, &source, &data_dir, more);
            assert!(told.contains("ledger 100 differs from the stored ledger 100"), "{source:?} {more:?}: {told}");
        }
    }
    assert_eq!(fs::read(data_dir.join("ledgers/segment-0000000001.ledgers")).expect("a segment"), before);
    for source in ["p28-signed.xdr", "lake-p28-signed"] {
        assert!(import(0, &inputs.join(source), &data_dir, &[]).contains("nothing new"));
    }
}

#[test]
fn a_bounded_import_reports_the_stored_ledgers() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let told = import(0, &inputs.join("p28-signed.xdr"), home.path(), &["--retention", "2"]);
    assert!(told.contains("ledgers 100 to 104 imported: 5") && told.contains("103 to 104 are stored"), "{told}");
    assert_eq!(stored(home.path()), (103, 104));
}

#[test]
#[ignore = "slow"]
fn generated_ledgers_go_through_one_file() {
    let home = tempfile::tempdir().expect("a directory");
    let at = |name: &str| home.path().join(name);
    fs::create_dir(at("dump")).expect("made");
    let server = LedgerServer::start();
    for sequence in 3..=6 {
        let mut bytes = vec![0; 9_000];
        generator::write(sequence, PayloadKind::Noise, &mut bytes);
        fs::write(at("dump").join(format!("ledger-{sequence}.xdr")), &bytes).expect("written");
        server.publisher().ledger(sequence, &bytes);
    }
    import(0, &at("dump"), &at("first"), &["--opaque"]);
    run(0, &["export", path_text(&at("first")), "--out", path_text(&at("all.xdr"))]);
    run(0, &["export", path_text(&at("first")), "--out", path_text(&at("all.xdr.gz"))]);
    let follow = ["follow", &server.url(), "--start", "3", "--end", "6", "--stdout-framed"];
    let followed = Process::run(&mut command(&follow));
    assert!(followed.stdout == fs::read(at("all.xdr")).expect("written"), "both write the same stream");
    fs::create_dir(at("streams")).expect("made");
    fs::write(at("streams/followed.xdr"), &followed.stdout).expect("written");
    for source in ["all.xdr", "all.xdr.gz", "streams"] {
        let data_dir = at(&format!("{source}-again"));
        assert!(import(0, &at(source), &data_dir, &["--opaque"]).contains("ledgers 3 to 6 imported: 4"));
        let mut reader = Reader::open(&data_dir.join("ledgers")).expect("a directory");
        for sequence in 3..=6 {
            let file = fs::read(at("dump").join(format!("ledger-{sequence}.xdr"))).expect("there");
            assert!(reader.read(sequence).expect("whole").bytes == file, "{source}: {sequence}");
        }
    }
    let cut = &followed.stdout[..followed.stdout.len() - 10];
    fs::write(at("cut.xdr"), cut).expect("written");
    let told = import(3, &at("cut.xdr"), &at("cut"), &["--opaque"]);
    assert!(told.contains("ledger 6 at byte 27012: it is cut off, 10 bytes are missing"), "{told}");
    assert_eq!(stored(&at("cut")), (3, 5));
    // Records without a sequence.
    let marked = [&sluice::internal::ledger::meta_stream::mark(8)[..], &[0; 8]].concat();
    fs::write(at("zeros.xdr"), marked).expect("written");
    assert!(import(3, &at("zeros.xdr"), &at("zeros"), &["--opaque"]).contains("ledger-<sequence>.xdr"));
}

#[test]
fn an_export_makes_no_directory_with_the_name_of_a_file() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let data_dir = home.path().join("data");
    import(0, &inputs.join("p28-signed.xdr"), &data_dir, &[]);
    for (name, what) in [
        ("o.xdr.xz", "compress the file later with xz"),
        ("o.zip", "compress the file later with zip"),
        ("o.tar", "pack it afterwards with tar"),
        ("o.tar.gz", "pack it afterwards with tar"),
        ("o.zst", "ends in .xdr, .xdr.gz or .xdr.zst"),
    ] {
        let out = home.path().join(name);
        let told = run(2, &["export", path_text(&data_dir), "--out", path_text(&out)]);
        assert!(told.contains(what) && !out.exists(), "{name}: {told}");
        let told = run(2, &["follow", "ws://127.0.0.1:9", "--retry-for", "0s", "--out", path_text(&out)]);
        assert!(told.contains(what) && !out.exists(), "{name}: {told}");
    }
    let out = home.path().join("o.XDR");
    run(0, &["export", path_text(&data_dir), "--out", path_text(&out)]);
    assert!(fs::read(&out).expect("a file") == fs::read(inputs.join("p28-signed.xdr")).expect("read"));
}

#[test]
fn an_export_leaves_other_programs_files_alone() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (data_dir, out) = (home.path().join("data"), home.path().join("out"));
    import(0, &inputs.join("p28-signed.xdr"), &data_dir, &[]);
    fs::create_dir(&out).expect("made");
    let foreign = out.join("ledger-101.xdr.tmp");
    fs::write(&foreign, "mine").expect("written");
    let export = ["export", path_text(&data_dir), "--out", path_text(&out)];
    let told = run(2, &export);
    assert!(told.contains("ledger-101.xdr.tmp belongs to another program"), "{told}");
    assert_eq!(fs::read_to_string(&foreign).expect("there"), "mine");
    // As a killed export leaves it.
    let begun = &fs::read(inputs.join("p28-signed.xdr")).expect("read")[4..50];
    fs::remove_file(&foreign).expect("removed");
    fs::write(out.join("ledger-100.xdr.tmp"), begun).expect("written");
    run(0, &export);
    fs::write(&foreign, "mine").expect("written");
    run(0, &[&export[..], &["--force"]].concat());
    assert_eq!(fs::read_dir(&out).expect("there").count(), 5);
}

#[test]
fn an_interrupted_export_ends_behind_a_complete_ledger() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (data_dir, out) = (home.path().join("data"), home.path().join("out"));
    import(0, &inputs.join("p28-signed.xdr"), &data_dir, &[]);
    run(0, &["export", path_text(&data_dir), "--out", path_text(&out)]);
    // The command compares this one before it replaces it, and has to wait for its bytes.
    let slow = out.join("ledger-102.xdr");
    let bytes = fs::read(&slow).expect("there");
    for name in ["ledger-100.xdr", "ledger-102.xdr", "ledger-103.xdr", "ledger-104.xdr"] {
        fs::remove_file(out.join(name)).expect("removed");
    }
    assert!(Command::new("mkfifo").arg(&slow).status().expect("runs").success());
    let mut export = Process::start(&mut command(&["export", path_text(&data_dir), "--out", path_text(&out)]));
    // Without a reader this fails.
    let open = || fs::OpenOptions::new().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&slow);
    let mut pipe = export.until("it reads the pipe", |_| open().ok());
    export.signal(Signal::SIGINT);
    pipe.write_all(&bytes).expect("taken");
    drop(pipe);
    let told = printed(3, &export.finish());
    assert!(told.contains("interrupted: ledgers 100 to 102 are written"), "{told}");
    assert_eq!(fs::read_dir(&out).expect("there").count(), 3, "no unfinished file");
    assert!(fs::read(&slow).expect("a file") == bytes);
}

#[test]
fn refusals_of_an_import_name_its_own_flags() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (data_dir, source) = (home.path().join("data"), inputs.join("p28-signed.xdr"));
    import(0, &source, &data_dir, &[]);
    let other = ["import", path_text(&source), "--data-dir", path_text(&data_dir), "--network-passphrase", "another"];
    let told = run(2, &other);
    assert!(told.contains("give another --data-dir") && !told.contains("reset"), "{told}");
    let tar = home.path().join("p.tar");
    let mut command = Command::new("tar");
    let packed = command.arg("-C").arg(&inputs).arg("-cf").arg(&tar).arg("p28-signed.xdr").status();
    if packed.is_ok_and(|status| status.success()) {
        for more in [&[][..], &["--opaque"]] {
            let told = import(3, &tar, &home.path().join("tar"), more);
            assert!(told.contains("a tar archive: unpack it first"), "{told}");
        }
    }
    for flag in ["--retention", "--start", "--end"] {
        let told = import(2, &source, &data_dir, &[flag, "-1"]);
        assert!(told.contains(&format!("'-1' for '{flag} <")), "{told}");
    }
}
