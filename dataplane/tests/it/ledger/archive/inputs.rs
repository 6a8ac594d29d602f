//! Files of ledgers as operators have them: in every form, cut, compressed, or from another program. Each is read, or the error
//! names the cause.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use flate2::write::GzEncoder;
use nix::sys::signal::Signal;
use sha2::{Digest, Sha256};
use sluice::internal::ledger::meta_stream::{Part, RecordReader, mark, newer};

use crate::support::ledger::command::{
    PASSPHRASE, command, import, import_of, path_text, printed, run, run_command, stored,
};
use crate::support::ledger::server::LedgerServer;
use crate::support::ring::mirrors::own_port;
use crate::support::{self, Process};

/// Streams the files once, with their own sequences, into a data directory.
#[track_caller]
fn serve(code: i32, source: &Path, data_dir: &Path) -> String {
    let mut args = vec!["serve", "--listen", "127.0.0.1:0", "--source", "file", "--renumber=false"];
    args.extend([
        "--emit-window",
        "0",
        "--cadence",
        "1ms",
        "--file-dir",
        path_text(source),
        "--data-dir",
        path_text(data_dir),
    ]);
    run(code, &args)
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("compressed")
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).expect("compressed")
}

fn records(stream: &[u8]) -> Vec<Vec<u8>> {
    let (mut reader, mut ledgers, mut rest) = (RecordReader::default(), Vec::<Vec<u8>>::new(), stream);
    loop {
        match reader.next(&mut rest).expect("a meta stream") {
            Part::Begin { .. } => ledgers.push(Vec::new()),
            Part::Body(bytes) => ledgers.last_mut().expect("begun").extend_from_slice(bytes),
            Part::End => {}
            Part::More => return ledgers,
        }
    }
}

/// Imports and serves a file; both must have the same ledgers.
#[track_caller]
fn both(home: &Path, source: &Path, code: (i32, i32), bounds: (u32, u32)) -> [String; 2] {
    let name = source.file_name().expect("a name").to_str().expect("text");
    let (imported, served) = (home.join(format!("{name}-i")), home.join(format!("{name}-s")));
    let network =
        if name.starts_with("pubnet") { "Public Global Stellar Network ; September 2015" } else { PASSPHRASE };
    let told = [import_of(network, code.0, source, &imported, &[]), serve(code.1, source, &served)];
    assert_eq!((stored(&imported), stored(&served)), (bounds, bounds), "{name}: {told:?}");
    told
}

#[test]
#[ignore = "slow"]
fn every_form_of_a_file_is_recognised() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let at = |name: &str| home.path().join(name);
    let lcm = |sequence: u32| fs::read(data.join(format!("stellar/lcm/testbucket-{sequence}-v1.xdr"))).expect("read");
    both(home.path(), &data.join("stellar/lcm/testbucket-998-v1.xdr"), (0, 0), (998, 998));
    both(home.path(), &data.join("stellar/lcm/pubnet-46154623-v0.xdr"), (0, 0), (46_154_623, 46_154_623));
    both(home.path(), &data.join("stellar/batch/FFFFFC19--998.xdr.zstd"), (0, 0), (998, 998));
    let joined = [lcm(997), lcm(998), lcm(999)].concat();
    let stream = fs::read(data.join("reported/ledger/p28-signed.xdr")).expect("read");
    for (name, bytes, bounds) in [
        ("one.xdr.gz", gzip(&lcm(997)), (997, 997)),
        ("one.xdr.zst", zstd(&lcm(997)), (997, 997)),
        ("no-ending", zstd(&lcm(997)), (997, 997)),
        ("joined.xdr", joined.clone(), (997, 999)),
        ("joined.xdr.gz", gzip(&joined), (997, 999)),
        ("stream.xdr.gz", gzip(&stream), (100, 104)),
        ("stream.xdr.zst", zstd(&stream), (100, 104)),
    ] {
        fs::write(at(name), bytes).expect("written");
        both(home.path(), &at(name), (0, 0), bounds);
    }
    // A dump that was compressed afterwards, file by file, and a folder of a node's debug streams.
    fs::create_dir_all(at("dump")).expect("made");
    fs::create_dir_all(at("meta-debug")).expect("made");
    for (sequence, name) in [(997, "ledger-997.xdr.gz"), (998, "ledger-998.xdr"), (999, "ledger-999.xdr.zst")] {
        let bytes = lcm(sequence);
        let compressed = if name.ends_with("gz") { gzip(&bytes) } else { zstd(&bytes) };
        fs::write(at("dump").join(name), if sequence == 998 { bytes } else { compressed }).expect("written");
    }
    both(home.path(), &at("dump"), (0, 0), (997, 999));
    let framed = |ledgers: &[Vec<u8>]| -> Vec<u8> {
        ledgers.iter().flat_map(|ledger| [&mark(ledger.len())[..], ledger].concat()).collect()
    };
    let ledgers = records(&stream);
    fs::write(at("meta-debug/b.xdr.gz"), gzip(&framed(&ledgers[..3]))).expect("written");
    fs::write(at("meta-debug/a.xdr"), framed(&ledgers[3..])).expect("written");
    both(home.path(), &at("meta-debug"), (0, 0), (100, 104));
    // A data lake as a whole.
    both(home.path(), &data.join("stellar/batch"), (0, 0), (997, 999));
    both(home.path(), &data.join("reported/ledger/lake-p28-signed"), (0, 0), (100, 104));
}

#[test]
fn a_cut_end_loses_only_the_last_ledger_and_is_reported() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let stream = fs::read(data.join("reported/ledger/p28-signed.xdr")).expect("read");
    let ledgers = records(&stream);
    let last_at = stream.len() - ledgers[4].len() - 4;
    for (name, bytes, unpacked) in [
        ("cut.xdr", stream[..stream.len() - 100].to_vec(), ""),
        ("cut.xdr.gz", gzip(&stream[..stream.len() - 100]), " of the uncompressed data"),
    ] {
        let path = home.path().join(name);
        fs::write(&path, bytes).expect("written");
        let what = format!("{name}: ledger 104 at byte {last_at}{unpacked}: it is cut off, 100 bytes are missing");
        for told in both(home.path(), &path, (3, 4), (100, 103)) {
            assert_eq!(told.matches(&what).count(), 1, "{told}");
        }
    }
    // A file system that gave its room and not its bytes.
    let path = home.path().join("zeros-behind.xdr");
    fs::write(&path, [&stream[..], &[0; 4096]].concat()).expect("written");
    for told in both(home.path(), &path, (3, 4), (100, 104)) {
        assert!(told.contains(&format!("at byte {}: zeros follow", stream.len())), "{told}");
    }
    // The compressed data is cut: some of it cannot be uncompressed.
    let path = home.path().join("short.xdr.gz");
    let whole = gzip(&stream);
    fs::write(&path, &whole[..whole.len() - 5]).expect("written");
    for told in both(home.path(), &path, (3, 4), (100, 104)) {
        assert!(told.contains("it is cut off"), "{told}");
    }
    // A file for each ledger: after a power cut the last one is short, or empty.
    let dump = home.path().join("dump");
    fs::create_dir(&dump).expect("made");
    for (sequence, ledger) in (100..).zip(&ledgers) {
        fs::write(dump.join(format!("ledger-{sequence}.xdr")), ledger).expect("written");
    }
    for bytes in [300, 100, 0] {
        fs::write(dump.join("ledger-104.xdr"), &ledgers[4][..bytes]).expect("written");
        let home = tempfile::tempdir().expect("a directory");
        for told in both(home.path(), &dump, (3, 4), (100, 103)) {
            let what = format!("ledger-104.xdr: ledger 104: it is cut off at byte {bytes}");
            assert_eq!(told.matches(&what).count(), 1, "{told}");
        }
    }
}

#[test]
fn ledgers_of_another_data_directory_are_imported() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (first, second, third) = (home.path().join("first"), home.path().join("second"), home.path().join("third"));
    import(0, &data.join("reported/ledger/p28-signed.xdr"), &first, &[]);
    assert!(import(0, &first, &second, &[]).contains("ledgers 100 to 104 imported: 5"));
    assert!(import(0, &first.join("ledgers"), &third, &[]).contains("ledgers 100 to 104 imported: 5"));
    assert!(import(0, &first, &second, &[]).contains("nothing new"));
    assert_eq!((stored(&second), stored(&third)), ((100, 104), (100, 104)));
    assert!(import(2, &first, &first, &[]).contains("is also --data-dir"));
    let segment = first.join("ledgers/segment-0000000001.ledgers");
    assert!(import(3, &segment, &home.path().join("fifth"), &[]).contains("name the directory instead"));
    let fourth = home.path().join("fourth");
    let other = ["import", path_text(&first), "--data-dir", path_text(&fourth), "--network-passphrase", "another"];
    assert!(run(2, &other).contains("another network"));
}

#[test]
fn ranges_and_chains_that_do_not_fit_are_named() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let data_dir = home.path().join("data");
    let import =
        |code: i32, name: &str, more: &[&str]| import(code, &data.join("reported/ledger").join(name), &data_dir, more);
    for name in ["p28-signed.xdr", "lake-p28-signed"] {
        let told = import(2, name, &["--start", "200"]);
        assert!(told.contains("its ledgers begin with 100 and end before --start 200"), "{told}");
        let told = import(2, name, &["--end", "50"]);
        assert!(told.contains("its ledgers begin with 100, after --end 50"), "{told}");
        assert_eq!(stored(&data_dir), (0, 0));
    }
    import(0, "p28-signed.xdr", &["--end", "102"]);
    let told = import(1, "p30-signed-ms.xdr", &[]);
    assert!(told.contains("ledger 100 differs from the stored ledger 100"), "{told}");
    assert_eq!(stored(&data_dir), (100, 102));
    import(0, "p28-signed.xdr", &[]);
    assert_eq!(stored(&data_dir), (100, 104));
}

#[test]
fn pipes_are_read_and_written_under_any_name() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let source = data.join("reported/ledger/p28-signed.xdr");
    let run = |code: i32, script: &str| {
        let script = script.replace("SLUICE", env!("CARGO_BIN_EXE_sluice")).replace("SOURCE", path_text(&source));
        let mut shell = Command::new("sh");
        run_command(code, shell.args(["-c", &script]).stdin(Stdio::null()).current_dir(home.path()))
    };
    run(0, "mkfifo in out && (cat SOURCE > in & SLUICE ledger import in --data-dir d --network-passphrase x)");
    assert_eq!(stored(&home.path().join("d")), (100, 104));
    run(0, "(cat out > copy.xdr & SLUICE ledger export d --out out; wait)");
    assert_eq!(fs::read(home.path().join("copy.xdr")).expect("written"), fs::read(&source).expect("read"));
    let told = run(2, "SLUICE ledger serve --source file --file-dir in");
    assert!(told.contains("a pipe: use the source \"pipe\" with the command \"cat in >&3\""), "{told}");
}

#[test]
fn generated_ledgers_are_not_taken_for_a_newer_protocol() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let told = import(3, &data.join("released/39fc011/ledgers"), home.path(), &[]);
    assert!(told.contains("this is not a LedgerCloseMeta") && told.contains("--opaque"), "{told}");
}

#[test]
fn ledgers_are_exported_into_one_file_by_its_ending() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (source, first) = (data.join("reported/ledger/p28-signed.xdr"), home.path().join("first"));
    import(0, &source, &first, &[]);
    let export = |code: i32, out: &str| {
        let args = ["export", path_text(&first), "--out", out];
        run_command(code, command(&args).current_dir(home.path()))
    };
    for (name, magic) in [("day.xdr", &[0x80][..]), ("day.xdr.gz", &[0x1f, 0x8b]), ("day.xdr.zst", &[0x28, 0xb5])] {
        assert!(export(0, name).contains("ledgers 100 to 104 written: 1 object, 2680 bytes"));
        let path = home.path().join(name);
        assert!(fs::read(&path).expect("written").starts_with(magic), "{name}");
        import(0, &path, &home.path().join(format!("{name}-again")), &[]);
        assert_eq!(stored(&home.path().join(format!("{name}-again"))), (100, 104));
    }
    assert_eq!(fs::read(home.path().join("day.xdr")).expect("written"), fs::read(&source).expect("read"));
    fs::write(home.path().join("mine.xdr"), "mine").expect("written");
    assert!(export(2, "mine.xdr").contains("mine.xdr: exists"));
    export(0, "directory");
    assert!(home.path().join("directory/ledger-104.xdr").is_file());
}

#[test]
fn files_without_ledgers_are_named_in_one_line() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let meta = fs::read(data.join("stellar/lcm/testbucket-997-v1.xdr")).expect("read");
    let header = newer::locate(&meta).expect("a header");
    // As `ledger-0000003f.xdr` of a history archive: a LedgerHeaderHistoryEntry behind each mark.
    let entry = [&meta[header.hash_at..header.end], &[0; 4]].concat();
    let archive = [&mark(entry.len())[..], &entry].concat();
    for (name, bytes, what) in [
        ("page.xdr", &b"<html><body>403 Forbidden</body></html>"[..], "a web page"),
        ("answer.json", b"{\"result\": {\"ledgers\": []}}", "it is JSON"),
        ("text.txt", b"AAAAAQAAAAAAAAAA/h96x2N3aW5nIHRoaXM=\n", "base64 -d"),
        ("zeros.xdr", &[0; 9000], "zeros only"),
        ("image.png", b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR", "it has no ledgers: it begins with 89 50"),
        ("ledger-0000003f.xdr", &archive, "history archive"),
        ("day.zip", b"PK\x03\x04\x14\0\0\0", "unzip -p"),
    ] {
        let path = home.path().join(name);
        fs::write(&path, bytes).expect("written");
        let told = import(3, &path, &home.path().join("data"), &[]);
        assert!(told.contains(what) && told.contains(name) && told.lines().count() == 1, "{told}");
        let args = ["serve", "--listen", "127.0.0.1:0", "--source", "file", "--file-dir", path_text(&path)];
        let told = run_command(2, command(&args).current_dir(home.path()));
        assert!(told.contains(what) && told.lines().count() == 1, "{told}");
    }
    let told = import(4, &home.path().join("missing"), &home.path().join("none"), &[]);
    assert!(!home.path().join("none").exists());
    assert!(told.contains("No such file") && told.lines().count() == 1, "{told}");
}

#[test]
fn an_interrupted_import_reports_the_stored_ledgers() {
    let Some(data) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let data_dir = home.path().join("data");
    let mut import = command(&["import", "-", "--data-dir", path_text(&data_dir), "--network-passphrase", PASSPHRASE]);
    let mut import = Process::start(import.stdin(Stdio::piped()));
    let mut stdin = import.input();
    let stream = fs::read(data.join("reported/ledger/p28-signed.xdr")).expect("read");
    // The last ledger is under way, and more would come.
    stdin.write_all(&stream[..stream.len() - 9]).expect("taken");
    import.until("it begins", |_| data_dir.join("ledgers").exists().then_some(()));
    let told = printed(3, &import.stop(Signal::SIGINT));
    drop(stdin);
    assert!(told.contains("ledgers 100 to 103 imported: 4") && told.contains("interrupted"), "{told}");
    assert!(!told.contains("cut off"), "{told}");
    assert_eq!(stored(&data_dir), (100, 103));
}

#[test]
fn a_failure_of_the_source_is_reported_once() {
    let Some(_) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let args = ["serve", "--listen", "127.0.0.1:0", "--source", "pipe", "--pipe-cmd", "echo hello", "--data-dir"];
    let told = run_command(4, &mut command(&[&args[..], &[path_text(home.path())]].concat()));
    assert_eq!(told.matches("ended without writing to its descriptor 3").count(), 1, "{told}");
}

#[test]
fn a_missing_server_is_reported_once() {
    let port = own_port();
    let url = format!("ws://127.0.0.1:{port}");
    let told = run(4, &["follow", &url, "--retry-for", "1s"]);
    assert_eq!(told.matches("connecting again").count(), 1, "{told}");
    assert_eq!(told.matches("Connection refused").count(), 2, "the last line names it too: {told}");
}

#[test]
fn ledger_tls_that_does_not_fit_names_its_cause() {
    let Some(_) = support::data() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let at = |name: &str| home.path().join(name).display().to_string();
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_string()]).expect("a name");
    // As "openssl req -x509" makes one.
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    fs::write(at("cert.pem"), parameters.self_signed(&key).expect("signed").pem()).expect("written");
    fs::write(at("key.pem"), key.serialize_pem()).expect("written");
    let port = own_port();
    let (listen, data_dir) = (format!("127.0.0.1:{port}"), at("data"));
    let (cert, key) = (at("cert.pem"), at("key.pem"));
    let mut serve = command(&["serve", "--listen", &listen, "--cert", &cert, "--key", &key, "--data-dir", &data_dir]);
    let mut server = Process::start(&mut serve);
    server.until("it listens", |_| std::net::TcpStream::connect(&listen).ok());
    let follow = |url: &str| {
        let args = ["follow", url, "--start", "1", "--end", "1", "--retry-for", "0s", "--ca", &cert];
        run(4, &args)
    };
    let plain = LedgerServer::start();
    let all = [
        follow(&format!("ws://localhost:{port}")),
        follow(&format!("wss://localhost:{port}")),
        follow(&plain.url().replace("ws:", "wss:")),
    ];
    for (told, what) in all.iter().zip(["write wss://", "CA:FALSE", "write ws://"]) {
        assert!(told.contains(what), "{told}");
    }
}

#[test]
fn a_newer_protocol_is_warned_of_once() {
    let Some(data) = support::data() else { return };
    let stream = fs::read(data.join("reported/ledger/p28-signed.xdr")).expect("read");
    let server = LedgerServer::start();
    let mut hash = Sha256::digest([]);
    for (sequence, mut meta) in (100..).zip(records(&stream)) {
        let header = newer::locate(&meta).expect("a header");
        let header_at = header.hash_at + 32;
        meta[header_at..header_at + 4].copy_from_slice(&999_u32.to_be_bytes());
        meta[header_at + 4..header_at + 36].copy_from_slice(&hash);
        hash = Sha256::digest(&meta[header_at..header.end]);
        meta[header.hash_at..header_at].copy_from_slice(&hash);
        // A version of the meta that does not exist yet.
        meta[..4].copy_from_slice(&77_u32.to_be_bytes());
        server.publisher().ledger(sequence, &meta);
    }
    let args = ["follow", &server.url(), "--start", "100", "--end", "104", "--check-xdr"];
    let told = run(0, &args);
    assert_eq!(told.matches("a newer protocol than this build knows").count(), 1, "{told}");
    assert_eq!(told.lines().filter(|line| line.starts_with("ledger 1")).count(), 5, "{told}");
}

#[test]
fn the_rows_of_a_measurement_replace_no_file_of_another_program() {
    let home = tempfile::tempdir().expect("a directory");
    let bench = |code: i32, more: &[&str]| {
        let args = [&["bench", "--count", "3", "--synthetic-size", "5000", "--csv", "rows.csv"], more].concat();
        run_command(code, command(&args).current_dir(home.path()))
    };
    let rows = home.path().join("rows.csv");
    // Another harness writes the same columns.
    let same_columns = format!("{}\n7,5000,1,0,0,,,,0\n", sluice::internal::ledger::bench::csv::HEADER);
    for foreign in ["date,amount\n2026-01-01,7\n", &same_columns] {
        fs::write(&rows, foreign).expect("written");
        assert!(bench(2, &[]).contains("rows.csv: exists"));
        assert_eq!(fs::read_to_string(&rows).expect("there"), foreign);
    }
    bench(0, &["--force"]);
    bench(0, &[]);
    assert_eq!(fs::read_to_string(&rows).expect("there").lines().count(), 4);
}

#[test]
fn ledgers_come_in_each_format_that_captures_come_in() {
    let Some(data) = crate::support::data() else { return };
    let folder = tempfile::tempdir().expect("a directory");
    let history = data.join("stellar").join(crate::ledger::history::site::HISTORY);
    let plain = fs::read(&history).expect("real data");
    let (mut xz, mut bzip2) = (Vec::new(), Vec::new());
    std::io::copy(&mut liblzma::read::XzEncoder::new(&plain[..], 1), &mut xz).expect("compressed");
    std::io::copy(&mut bzip2::read::BzEncoder::new(&plain[..], bzip2::Compression::fast()), &mut bzip2)
        .expect("compressed");
    for (name, bytes) in [("day.xdr.xz", &xz[..]), ("day.xdr.bz2", &bzip2), ("cut.xdr.xz", &xz[..xz.len() - 9])] {
        let (file, data_dir) = (folder.path().join(name), folder.path().join(format!("{name}-data")));
        fs::write(&file, bytes).expect("written");
        let code = if name.starts_with("cut") { 3 } else { 0 };
        crate::support::ledger::command::import_of(crate::ledger::history::site::NETWORK, code, &file, &data_dir, &[]);
        assert_eq!(crate::support::ledger::command::stored(&data_dir), (2, 29), "{name}");
    }
}
