//! Sealed segments leave the host: `on_seal` and `upload` of a store, in runs over a capture file.

mod bucket;
mod days;
mod manifest;
mod modes;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::sys::clock;
use sluice::internal::sys::process::cpu;

use crate::support::command::{command_in, sluice_in, text};
use crate::support::wait::until;
use crate::support::{Process, control};

/// Enough for several segments of 512 KiB.
const MESSAGES: &str = "25000";

/// Standard output and standard error of a command that must end with `code`.
#[track_caller]
fn ended(mut command: Command, code: i32) -> (String, String) {
    let output = Process::run(&mut command);
    let told = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{command:?}: {told}");
    (text(&output.stdout), told)
}

#[track_caller]
fn done(command: Command) {
    ended(command, 0);
}

/// The store's last status and the log of a run that must end with `code`.
#[track_caller]
fn run(folder: &Path, code: i32) -> (Value, String) {
    let (status, told) = ended(command_in(folder, &["run", "run.toml", "--json"]), code);
    (serde_json::from_str::<Value>(&status).expect("JSON")["stores"][0].take(), told)
}

/// A folder with a capture file, and a configuration whose store has these lines.
fn folder(store: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    done(command_in(
        folder.path(),
        &["feed", "generate", "--protocol", "deep", "--messages", MESSAGES, "--out", "a.pcapng"],
    ));
    configure(folder.path(), store);
    folder
}

fn configure(folder: &Path, store: &str) {
    let cpu = cpu::allowed()[0];
    let control = control("listen = '127.0.0.1:0'");
    let text = format!(
        "{control}[[core]]\nname = \"c\"\ncpu = {cpu}\n\
         [[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nstore = \"main\"\n\
         [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"a.pcapng\"\ncore = \"c\"\n\
         [[store]]\nname = \"main\"\npath = \"store\"\ncore = \"c\"\nsegment = \"512KiB\"\nblock = \"128KiB\"\n\
         blocks_in_flight = 8\n{store}\n"
    );
    fs::write(folder.join("run.toml"), text).expect("writable");
}

/// Name and bytes of each sealed segment.
fn segments(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let sealed = entries.filter(|path| path.extension().is_some_and(|extension| extension == "tri"));
    sealed
        .map(|path| (path.file_name().expect("a name").to_string_lossy().into(), fs::read(path).expect("there")))
        .collect()
}

#[test]
fn a_command_gets_each_segment_once_also_the_last_one() {
    let script = "echo \\\"$1\\\" >> handed && cp \\\"$1\\\" copies";
    let folder = folder(&format!("on_seal = [\"/bin/sh\", \"-c\", \"{script}\", \"sh\"]"));
    let folder = folder.path();
    fs::create_dir(folder.join("copies")).expect("writable");
    for run in 1..=2 {
        done(command_in(folder, &["run", "run.toml"]));
        let stored = segments(&folder.join("store"));
        assert!(stored.len() > run, "several segments: {}", stored.len());
        assert!(segments(&folder.join("copies")) == stored, "run {run}: the copies are not the segments");
        let handed = fs::read_to_string(folder.join("handed")).expect("written");
        let names: Vec<String> = handed.lines().map(|path| path.rsplit('/').next().unwrap_or(path).into()).collect();
        assert!(names.iter().eq(stored.keys()), "run {run}: once each, and in order: {names:?}");
    }
}

#[test]
#[ignore = "slow"]
fn segments_that_a_command_refuses_outlive_retention_and_prune() {
    let folder = folder("on_seal = [\"/bin/cp\", \"-t\", \"copies\"]\nretain = \"1MiB\"");
    let (folder, store) = (folder.path(), folder.path().join("store"));
    let (status, told) = run(folder, 3);
    let stored = segments(&store);
    let (first, count) = (stored.keys().next().expect("a segment"), stored.len());
    assert!(count > 2 && first.starts_with("0000000001-"), "{:?}", stored.keys());
    assert!(told.contains(&format!("on_seal (/bin/cp) is still missing {count} segments from {first}")), "{told}");
    let destination = &status["destinations"][0];
    assert_eq!((&destination["waiting_segments"], &status["missed_segments"]), (&count.into(), &0.into()));
    assert_eq!((&destination["failing"], &destination["first_waiting"]), (&true.into(), &first.as_str().into()));

    let prune = |more: &[&str], code| {
        ended(command_in(folder, &[&["store", "prune", "store", "--max-bytes", "1MiB"], more].concat()), code)
    };
    for flags in [&[][..], &["--force"], &["--dry-run"]] {
        let (listed, told) = prune(flags, 3);
        assert!(
            listed.contains(&format!("stays: store/{first}")) && told.contains("for on_seal (/bin/cp); --undelivered"),
            "{listed}{told}"
        );
    }
    let report: Value = serde_json::from_str(&prune(&["--json"], 3).0).expect("JSON");
    assert_eq!((&report["unmet"], &report["held"][0]["waits_for"][0]), (&"bytes".into(), &"on_seal".into()));
    assert!(prune(&["--undelivered", "--dry-run"], 0).0.contains("not delivered to on_seal"));
    assert!(segments(&store) == stored);

    fs::create_dir(folder.join("copies")).expect("writable");
    let (status, _) = run(folder, 0);
    let copies = segments(&folder.join("copies"));
    assert!(stored.iter().all(|(name, bytes)| copies.get(name) == Some(bytes)));
    assert!(status["kept_bytes"].as_u64() <= Some(1 << 20), "the limit holds at the end: {status}");
}

#[test]
fn prune_deletes_waiting_segments_only_on_request() {
    let folder = folder("");
    let (folder, store) = (folder.path(), folder.path().join("store"));
    run(folder, 0);
    let names: Vec<String> = segments(&store).into_keys().collect();
    let prune = |more: &[&str], code| {
        ended(command_in(folder, &[&["store", "prune", "store", "--max-bytes", "1B", "--force"], more].concat()), code)
    };
    // The list of a release, with a hole: a delivered segment behind a waiting one stays too.
    fs::write(store.join("segments.handed-over"), format!("{}\n{}\n", names[0], names[2])).expect("writable");
    prune(&[], 3);
    assert!(segments(&store).keys().eq(&names[1..]));
    fs::write(store.join("segments.delivered"), "junk").expect("writable");
    assert!(prune(&[], 3).1.contains("segments.delivered is damaged"));
    prune(&["--undelivered"], 0);
    assert!(segments(&store).is_empty());
}

#[test]
#[ignore = "slow"]
fn upload_and_on_seal_do_not_wait_for_each_other() {
    let folder = folder("upload = \"first\"\non_seal = [\"/bin/cp\", \"-t\", \"copies\"]");
    let folder = folder.path();
    let of = |name: &str| segments(&folder.join(name));
    let (_, told) = run(folder, 3);
    assert!(
        of("first") == of("store")
            && told.contains("on_seal (/bin/cp) is still missing")
            && !told.contains("first) is still"),
        "{told}"
    );
    fs::create_dir(folder.join("copies")).expect("writable");
    configure(folder, "upload = \"second\"\non_seal = [\"/bin/cp\", \"-t\", \"copies\"]");
    run(folder, 0);
    assert!(of("second") == of("store") && of("copies") == of("store"));
    // Without a destination nothing waits.
    configure(folder, "");
    run(folder, 0);
    done(command_in(folder, &["store", "prune", "store", "--max-bytes", "1B", "--force"]));
}

/// A command that hangs in a process of its own, and writes that process's number into `pid`.
const HANGS: &str = "on_seal = [\"/bin/sh\", \"-c\", \"sleep 600 & echo $! > pid; wait\"]";

fn hanging_process(folder: &Path) -> u32 {
    until("the command runs", || fs::read_to_string(folder.join("pid")).ok()?.trim().parse().ok())
}

fn until_gone(process: u32) {
    let stat = || fs::read_to_string(format!("/proc/{process}/stat")).ok();
    until("the command has ended", || stat().is_none_or(|stat| stat.contains(") Z")).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_command_that_hangs_ends_with_sluice_or_at_its_limit() {
    let folder = folder(HANGS);
    let folder = folder.path();
    for (signal, code) in [(Signal::SIGINT, Some(3)), (Signal::SIGKILL, None)] {
        let mut running = Process::start(&mut command_in(folder, &["run", "run.toml"]));
        let process = hanging_process(folder);
        running.logs("delivering the last segments");
        running.signal(signal);
        assert_eq!(running.wait().code(), code);
        let log = running.log();
        assert!(code.is_none() || log.contains("is still missing") && !log.contains("data in memory"));
        until_gone(process);
        fs::remove_file(folder.join("pid")).expect("there");
    }
    configure(folder, &format!("{HANGS}\non_seal_timeout = \"100ms\""));
    assert!(run(folder, 3).1.contains("was killed after 100ms (on_seal_timeout)"));
}

#[test]
fn a_command_has_no_blocked_signal() {
    let folder = folder(r#"on_seal = ["/bin/grep", "-q", "^SigBlk:.0*$", "/proc/self/status"]"#);
    run(folder.path(), 0);
}

#[test]
fn a_command_inherits_no_descriptor_and_is_the_first_victim_of_the_oom_killer() {
    let script = "[ ! -e /proc/$$/fd/9 ] && grep -qx 1000 /proc/self/oom_score_adj";
    let folder = folder(&format!(r#"on_seal = ["/bin/sh", "-c", "{script}"]"#));

    // The shell leaves descriptor 9 open across an exec, as libxdp does with its sockets.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "exec \"$0\" run run.toml 9</dev/null"]).arg(command_in(folder.path(), &[]).get_program());
    shell.current_dir(folder.path());
    done(shell);
}

#[test]
#[ignore = "half a minute: cargo xtask deep delivery"]
fn a_command_that_hangs_ends_a_run_over_files_after_30_s() {
    let folder = folder(HANGS);
    assert!(run(folder.path(), 3).1.contains("because sluice stops"));
    until_gone(hanging_process(folder.path()));
}

#[test]
fn a_destination_that_cannot_work_is_refused() {
    let folder = folder("");
    let folder = folder.path();
    symlink("store", folder.join("link")).expect("linked");
    symlink(".", folder.join("here")).expect("linked");
    fs::write(folder.join("script"), "#!/bin/sh\r\nexit 0\r\n").expect("writable");
    fs::set_permissions(folder.join("script"), fs::Permissions::from_mode(0o755)).expect("set");
    let program = |name: &str| format!("on_seal = [{:?}]", folder.join(name));
    let inside = "leads into the directory of store \"main\"";
    for (lines, code, expected) in [
        ("upload = \"ftp://x/y\"".to_string(), 2, "upload: is not a valid destination"),
        ("upload = \"\"".into(), 2, "upload: is empty"),
        ("upload = \"./store/\"".into(), 2, "which is in the directory of store \"main\""),
        ("upload = \"link/below\"".into(), 2, inside),
        (format!("upload = \"file://{}/here/store\"", folder.display()), 2, inside),
        ("upload = \"a.pcapng/below\"".into(), 4, "is not a directory"),
        ("upload = \"/proc/copies\"".into(), 4, "upload: /proc: "),
        ("on_seal = [\"archive\"]".into(), 2, "must begin with the program's absolute path"),
        (program("nothing"), 4, "which does not exist"),
        (program("here"), 4, "which is not a file"),
        (program("a.pcapng"), 4, "may not run"),
        (program("script"), 4, "whose interpreter \"/bin/sh\\r\" does not exist"),
    ] {
        configure(folder, &lines);
        assert!(ended(command_in(folder, &["run", "run.toml"]), code).1.contains(expected), "{lines}");
        assert!(!folder.join("store").exists(), "{lines}");
        let output = sluice_in(folder, &["check", "--here", "run.toml"]);
        let told = text(&[output.stdout, output.stderr].concat());
        assert!(!output.status.success() && told.contains(expected), "{lines}: {told}");
    }
    let report = text(&sluice_in(folder, &["doctor", "run.toml"]).stdout);
    assert!(report.contains("whose interpreter"), "{report}");
}

#[test]
#[ignore = "slow"]
fn a_destination_that_has_worked_does_not_stop_a_start() {
    let folder = folder("upload = \"mount/copies\"");
    let folder = folder.path();
    run(folder, 0);
    fs::remove_dir_all(folder.join("mount")).expect("there");
    symlink("nowhere", folder.join("mount")).expect("linked");
    // A repeated file would make no new segment.
    fs::remove_file(folder.join("a.pcapng")).expect("there");
    let next_day = format!("feed generate --protocol deep --messages {MESSAGES} --session 2 --out a.pcapng");
    done(command_in(folder, &next_day.split(' ').collect::<Vec<_>>()));
    let before = segments(&folder.join("store")).len();
    let (status, told) = run(folder, 3);
    assert!(told.contains("until then its segments wait"), "{told}");
    assert_eq!(status["waiting_segments"], segments(&folder.join("store")).len() - before);
}
