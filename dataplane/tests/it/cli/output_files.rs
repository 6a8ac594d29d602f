//! Output files: no command replaces a file of another program, and a file with its final name is complete.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::Signal;

use crate::support::command::{SLUICE, command_in, sluice_in};
use crate::support::wait::wait;
use crate::support::{Process, data};

fn told(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[track_caller]
fn done(directory: &Path, args: &[&str]) {
    let output = sluice_in(directory, args);
    assert_eq!(output.status.code(), Some(0), "{args:?}: {}", told(&output));
}

/// The command refuses before it writes: exit code 2, each part in the message, and every file as before.
#[track_caller]
fn refused(directory: &Path, args: &[&str], parts: &[&str]) {
    let before = files(directory);
    let output = sluice_in(directory, args);
    assert_eq!(output.status.code(), Some(2), "{args:?}: {}", told(&output));
    for part in parts {
        assert!(told(&output).contains(part), "{args:?}: {}", told(&output));
    }
    assert!(files(directory) == before, "{args:?} changed a file");
}

/// All files below a directory, with their content.
fn files(directory: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory").flatten() {
        match entry.path().is_dir() {
            true => all.extend(files(&entry.path())),
            false => all.push((entry.path(), fs::read(entry.path()).unwrap_or_default())),
        }
    }
    all.sort();
    all
}

const GENERATE: [&str; 5] = ["feed", "generate", "--protocol=deep", "--messages=200", "--out"];

#[test]
fn an_output_never_replaces_its_input_through_any_path() {
    let Some(data) = data() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    fs::create_dir(at.join("d")).expect("made");
    fs::copy(data.join("reported/captures/day.pcap"), at.join("d/a.pcap")).expect("copied");
    let split = ["feed", "split", "--loss-a", "0.2", "--out-dir", "d"];
    let with = |file: &'static str| [&split[..], &[file]].concat();
    refused(at, &with("d/a.pcap"), &["d/a.pcap", "is the input", "--force"]);
    symlink(at.join("d"), at.join("link")).expect("linked");
    refused(at, &with("link/a.pcap"), &["is the input"]);
    fs::hard_link(at.join("d/a.pcap"), at.join("other-name.pcap")).expect("linked");
    refused(at, &with("other-name.pcap"), &["is the input"]);
    let stdin = fs::File::open(at.join("d/a.pcap")).expect("opens");
    let output = Process::run(command_in(at, &with("-")).stdin(stdin));
    assert!(told(&output).contains("is the input"), "{}", told(&output));
    // With --force it is read to its end first.
    done(at, &[&with("d/a.pcap")[..], &["--force"]].concat());
    let kept = |name: &str| fs::metadata(at.join(name)).expect("there").len();
    assert!(kept("d/a.pcap") < kept("d/b.pcap") && kept("other-name.pcap") == 35_446);
}

#[test]
fn only_earlier_outputs_of_the_same_command_are_replaced() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let generate = |out: &'static str| [&GENERATE[..], &[out]].concat();
    done(at, &generate("s.pcapng"));
    let first = fs::read(at.join("s.pcapng")).expect("written");
    done(at, &[&generate("s.pcapng")[..], &["--seed", "2"]].concat());
    assert_ne!(fs::read(at.join("s.pcapng")).expect("written"), first);
    let split = ["feed", "split", "s.pcapng", "--out-dir", "."];
    done(at, &split);
    done(at, &split);
    // Another command's output, a changed one, a file of the user's.
    refused(at, &generate("a.pcap"), &["a.pcap: exists, and is not an earlier output of \"feed generate\"", "--force"]);
    fs::OpenOptions::new().append(true).open(at.join("b.pcap")).expect("opens").write_all(b"x").expect("written");
    refused(at, &split, &["b.pcap: exists"]);
    fs::write(at.join("notes.pcapng"), "mine").expect("written");
    refused(at, &generate("notes.pcapng"), &["notes.pcapng: exists"]);
    refused(at, &generate("."), &["is a directory"]);
    done(at, &[&generate("notes.pcapng")[..], &["--force"]].concat());
}

#[test]
fn outputs_without_a_mark_are_recognised_by_their_content() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    done(at, &[&GENERATE[..], &["s.pcapng"]].concat());
    done(at, &[&GENERATE[..], &["s.pcapng.gz", "--sides", "2"]].concat());
    done(at, &["feed", "split", "s.pcapng", "--out-dir", ".", "--loss-a", "0.1"]);
    // A copy has no mark, as what an earlier release wrote.
    fs::create_dir(at.join("copy")).expect("made");
    for name in ["s.pcapng", "s.pcapng.gz", "a.pcap", "b.pcap", "truth.json"] {
        let content = fs::read(at.join(name)).expect("there");
        fs::write(at.join("copy").join(name), content).expect("copied");
    }
    done(at, &[&GENERATE[..], &["copy/s.pcapng"]].concat());
    done(at, &[&GENERATE[..], &["copy/s.pcapng.gz"]].concat());
    done(at, &["feed", "split", "s.pcapng", "--out-dir", "copy"]);
    // A side in another form, or with other packets than the truth beside it says, is another capture.
    let content = fs::read(at.join("s.pcapng")).expect("there");
    fs::write(at.join("copy/b.pcap"), content).expect("copied");
    refused(at, &["feed", "split", "s.pcapng", "--out-dir", "copy"], &["copy/b.pcap: exists"]);
    let content = fs::read(at.join("a.pcap")).expect("there");
    fs::write(at.join("copy/b.pcap"), content).expect("copied");
    refused(at, &["feed", "split", "s.pcapng", "--out-dir", "copy"], &["copy/b.pcap: exists"]);
}

#[test]
fn without_delay_and_jitter_frames_and_timestamps_are_copied() {
    let Some(data) = data() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let source = data.join("reported/captures/wild-stamp.pcap");
    done(directory.path(), &["feed", "split", source.to_str().expect("text"), "--out-dir", "."]);
    let records = |path: &Path| fs::read(path).expect("a capture")[24..].to_vec();
    assert_eq!(records(&directory.path().join("a.pcap")), records(&source));
    assert_eq!(records(&directory.path().join("b.pcap")), records(&source));
}

#[test]
fn the_ending_of_a_name_is_what_the_file_is() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    for (name, magic) in [
        ("s.pcapng.zst", &[0x28, 0xb5, 0x2f, 0xfd][..]),
        ("s.PCAPNG.GZ", &[0x1f, 0x8b]),
        ("s.pcapng", &[0x0a, 0x0d, 0x0d, 0x0a]),
        ("s", &[0x0a, 0x0d, 0x0d, 0x0a]),
        ("s.pcap", &[0x4d, 0x3c, 0xb2, 0xa1]),
        ("s.pcap.zst", &[0x28, 0xb5, 0x2f, 0xfd]),
    ] {
        done(at, &[&GENERATE[..], &[name]].concat());
        assert!(fs::read(at.join(name)).expect("written").starts_with(magic), "{name}");
        let gaps = sluice_in(at, &["feed", "gaps", name, "--json"]);
        let report: serde_json::Value = serde_json::from_slice(&gaps.stdout).expect("a report");
        assert_eq!((gaps.status.code(), &report["streams"][0]["messages"]), (Some(0), &200.into()), "{name}");
    }
    refused(at, &[&GENERATE[..], &["s.pcapng.xz"]].concat(), &["but not .xz", "later with xz"]);
    refused(at, &[&GENERATE[..], &["s.csv"]].concat(), &["name it .pcapng or .pcap"]);
    refused(at, &[&GENERATE[..], &["s2.pcap", "--sides", "2"]].concat(), &["name it .pcapng"]);
}

#[test]
fn an_interrupted_command_leaves_no_file_under_the_final_name() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let start = |args: &[&str]| Process::start(command_in(at, args).stdin(Stdio::piped()));
    let generating = start(&["feed", "generate", "--protocol=deep", "--messages=2000m", "--out", "s.pcapng"]);
    wait("the first bytes", || fs::metadata(at.join("s.pcapng.partial")).is_ok_and(|file| file.len() > 0));
    let output = generating.stop(Signal::SIGINT);
    assert_eq!(output.status.code(), Some(3), "{}", told(&output));
    assert!(told(&output).contains("interrupted: removed the incomplete s.pcapng.partial"), "{}", told(&output));
    assert_eq!(files(at), []);

    // A command that waits for its input.
    done(at, &[&GENERATE[..], &["s.pcapng"]].concat());
    let mut splitting = start(&["feed", "split", "-", "--out-dir", "."]);
    let mut stdin = splitting.input();
    stdin.write_all(&fs::read(at.join("s.pcapng")).expect("written")).expect("taken");
    wait("its output", || at.join("truth.json.partial").exists());
    let output = splitting.stop(Signal::SIGINT);
    drop(stdin);
    assert_eq!(output.status.code(), Some(3), "{}", told(&output));
    let left: Vec<_> = files(at).into_iter().map(|(path, _)| path).collect();
    assert_eq!(left, [at.join("s.pcapng")]);
}

#[test]
fn the_partial_file_of_a_killed_command_is_replaced_but_not_that_of_a_running_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let writing =
        Process::sluice_in(at, &["feed", "generate", "--protocol=deep", "--messages=2000m", "--out", "s.pcapng"]);
    wait("the first bytes", || fs::metadata(at.join("s.pcapng.partial")).is_ok_and(|file| file.len() > 0));
    let output = sluice_in(at, &[&GENERATE[..], &["s.pcapng"]].concat());
    assert!(told(&output).contains("another command is writing it"), "{}", told(&output));
    writing.kill();
    assert!(at.join("s.pcapng.partial").exists());
    done(at, &[&GENERATE[..], &["s.pcapng"]].concat());
    assert_eq!(files(at).len(), 1);
    // A file of the user's under that name.
    fs::write(at.join("t.pcapng.partial"), "mine").expect("written");
    refused(at, &[&GENERATE[..], &["t.pcapng"]].concat(), &["t.pcapng.partial: exists"]);
}

#[test]
fn a_failed_write_is_reported_and_leaves_no_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let full = sluice_in(at, &[&GENERATE[..], &["/dev/full"]].concat());
    assert_eq!(full.status.code(), Some(4), "{}", told(&full));
    assert!(told(&full).contains("/dev/full: No space left on device"), "{}", told(&full));
    // A limit of 8 KiB for files, whose signal is ignored, is an error of each write beyond it.
    let limited =
        format!("trap '' XFSZ; ulimit -f 8; exec {SLUICE} feed generate --protocol deep --messages 20k --out s.pcapng");
    let output = Process::run(Command::new("sh").args(["-c", &limited]).current_dir(at).stdin(Stdio::null()));
    assert_eq!(output.status.code(), Some(4), "{}", told(&output));
    assert!(told(&output).contains("s.pcapng: "), "{}", told(&output));
    assert_eq!(files(at), []);
    let nowhere = sluice_in(at, &[&GENERATE[..], &["none/s.pcapng"]].concat());
    assert!(told(&nowhere).contains("create its directory first"), "{}", told(&nowhere));
}

#[test]
fn streams_links_and_devices_are_written_as_they_are() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    done(at, &[&GENERATE[..], &["s.pcapng"]].concat());
    let wanted = fs::read(at.join("s.pcapng")).expect("written");
    for out in ["-", "/dev/stdout", "/dev/fd/1"] {
        let output = sluice_in(at, &[&GENERATE[..], &[out]].concat());
        assert_eq!(output.stdout, wanted, "{out}");
        // Redirected into a file it stays that file.
        let into = fs::File::create(at.join("redirected")).expect("made");
        assert!(Process::start_to(command_in(at, &GENERATE).arg(out), into).wait().success());
        assert_eq!(fs::read(at.join("redirected")).expect("written"), wanted, "{out}");
        fs::remove_file(at.join("redirected")).expect("removed");
    }
    done(at, &[&GENERATE[..], &["/dev/null"]].concat());
    // A link stays one, and what it leads to is written, be it there or not.
    symlink("real.pcapng", at.join("latest.pcapng")).expect("linked");
    for _ in 0..2 {
        done(at, &[&GENERATE[..], &["latest.pcapng"]].concat());
        assert!(at.join("latest.pcapng").is_symlink());
        assert_eq!(fs::read(at.join("real.pcapng")).expect("written"), wanted);
    }
    // Another name of an earlier output keeps what it has.
    fs::hard_link(at.join("real.pcapng"), at.join("kept.pcapng")).expect("linked");
    done(at, &[&GENERATE[..], &["real.pcapng", "--seed", "9"]].concat());
    assert_eq!(fs::read(at.join("kept.pcapng")).expect("there"), wanted);
    assert_ne!(fs::read(at.join("real.pcapng")).expect("there"), wanted);
}
