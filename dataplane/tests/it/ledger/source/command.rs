//! Ledgers from the pipe of a command or of a captive core.

use sluice::internal::ledger::source::captive;
use sluice::internal::ledger::source::captive::CaptiveSettings;

use super::*;
use crate::support::in_own_process;

fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(')').next().is_some_and(|rest| !rest.is_empty() && !rest.trim_start().starts_with(['Z', 'X']))
}

/// The number that a command has written into a file.
fn written_pid(path: &Path) -> u32 {
    let mut pid = None;
    wait("a process writes its number", || {
        pid = std::fs::read_to_string(path).ok().and_then(|text| text.strip_suffix('\n')?.parse().ok());
        pid.is_some()
    });
    pid.expect("found")
}

#[test]
#[ignore = "slow"]
fn a_commands_ledgers_come_as_they_were_written_and_its_exit_is_judged() {
    let directory = tempfile::tempdir().expect("a directory");
    let metas = [meta(70, 0), meta(71, 3_000_000), meta(72, 5_000), meta(73, 60)];
    let stream = framed(&metas);
    let path = file_of(directory.path(), "stream", &stream);
    let (whole, setup) = (quoted(&path), Setup::default());
    for (command, outcome, text) in [
        (format!("cat {whole} >&3"), Outcome::Ended, None),
        (format!("cat {whole} >&3; exit 7"), Outcome::Failed, Some("ended with exit code 7")),
        (format!("cat {whole} >&3; kill -s KILL $$"), Outcome::Failed, Some("was ended by signal 9")),
        (format!("cat {whole} >&3; exec 3>&-; sleep 0.2"), Outcome::Ended, None),
        // One byte at a time would be 3 million reads; mark, header and body are cut anywhere.
        (format!("dd if={whole} bs=7001 2>/dev/null >&3"), Outcome::Ended, None),
        // A process of the group continues after the first one's exit.
        (format!("(sleep 0.2; cat {whole} >&3) & exit 0"), Outcome::Ended, None),
    ] {
        let (ledgers, ended, reason) = Running::start(piped(&command), &setup).all();
        let sequences: Vec<u32> = ledgers.iter().map(|played| played.begin.sequence).collect();
        assert_eq!((&sequences[..], ended), (&[70, 71, 72, 73][..], outcome), "{command}: {reason:?}");
        assert!(ledgers.iter().zip(&metas).all(|(played, meta)| played.bytes == *meta), "{command}");
        assert!(text.is_none_or(|text| reason.as_deref().is_some_and(|reason| reason.contains(text))), "{reason:?}");
    }
    for (bytes, text) in [
        (&stream[..stream.len() - 1], "unexpected end of the stream"),
        (&stream[..2], "unexpected end of the stream"),
        (&b"GET / HTTP/1.1"[..], "does not have its top bit"),
        (&[0x80, 0, 0, 40, 9, 9, 9, 9][..], "version 151587081 is unknown"),
    ] {
        let path = file_of(directory.path(), "damaged", bytes);
        let (ledgers, ended, reason) = Running::start(piped(&format!("cat {} >&3", quoted(&path))), &setup).all();
        let reason = reason.expect("a reason");
        assert_eq!((ledgers.len(), ended), (if bytes.len() > 100 { 3 } else { 0 }, Outcome::Failed), "{reason}");
        assert!(reason.contains(text), "{reason}");
    }
    let (_, ended, reason) = Running::start(piped("no-such-command-anywhere 2>/dev/null"), &setup).all();
    assert!(ended == Outcome::Failed && reason.as_deref().is_some_and(|reason| reason.contains("exit code 127")));
}

#[test]
fn chunks_leave_while_the_command_still_writes_its_ledger() {
    let directory = tempfile::tempdir().expect("a directory");
    let stream = framed(&[meta(9, 600_000)]);
    let (first, rest) = stream.split_at(400_000);
    let (first, rest) = (file_of(directory.path(), "first", first), file_of(directory.path(), "rest", rest));
    let go = directory.path().join("go");
    let command = format!(
        "cat {} >&3; while [ ! -e {} ]; do sleep 0.02; done; cat {} >&3",
        quoted(&first),
        quoted(&go),
        quoted(&rest)
    );
    let running = Running::start(piped(&command), &Setup::default());
    wait("the first chunk leaves", || running.counters.get(SourceCounter::Chunks) == 1);
    assert_eq!(running.counters.get(SourceCounter::Open), 1);
    std::fs::write(&go, b"").expect("written");
    let played = running.ledger();
    assert_eq!(played.begin.sequence, 9);
    assert!(played.bytes == meta(9, 600_000));
}

#[test]
#[ignore = "slow"]
fn a_stop_ends_the_process_group_although_another_process_holds_the_pipe() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    let stream = file_of(directory.path(), "stream", &framed(&[meta(5, 100)]));
    // One that left the group, one that ignores SIGTERM, and the shell.
    let command = format!(
        "setsid sh -c 'echo $$ > {escaped}; exec sleep 1000' & (trap '' TERM; sh -c 'echo $PPID' > {stubborn}; \
         while :; do sleep 1; done) & echo $$ > {shell}; cat {stream} >&3; wait",
        escaped = path("escaped").display(),
        stubborn = path("stubborn").display(),
        shell = path("shell").display(),
        stream = quoted(&stream),
    );
    let mut running = Running::start(piped(&command), &Setup::default());
    running.ledger();
    let [escaped, stubborn, shell] = ["escaped", "stubborn", "shell"].map(|name| written_pid(&path(name)));
    assert!([escaped, stubborn, shell].iter().all(|pid| is_running(*pid)));
    // None of them ends by itself within the limit of a stop.
    running.stop();
    wait("the group's end", || !is_running(stubborn) && !is_running(shell));
    assert!(is_running(escaped), "who left the group is not ours");
    let ended = std::process::Command::new("kill").arg(escaped.to_string()).status();
    assert!(ended.is_ok_and(|status| status.success()), "no process of the test is left");
}

#[test]
fn a_command_that_is_gone_is_not_waited_for_although_its_pipe_is_held_open() {
    let directory = tempfile::tempdir().expect("a directory");
    let escaped = directory.path().join("escaped");
    let stream = file_of(directory.path(), "stream", &framed(&[meta(5, 100)]));
    let command = format!(
        "setsid sh -c 'echo $$ > {}; exec sleep 1000' & cat {} >&3; while [ ! -s {} ]; do sleep 0.02; done; exit 3",
        escaped.display(),
        quoted(&stream),
        escaped.display()
    );
    let (ledgers, ended, reason) = Running::start(piped(&command), &Setup::default()).all();
    let killed = std::process::Command::new("kill").arg(written_pid(&escaped).to_string()).status();
    assert!(killed.is_ok_and(|status| status.success()));
    assert_eq!((ledgers.len(), ended), (1, Outcome::Failed));
    assert!(reason.as_deref().is_some_and(|reason| reason.contains("exit code 3")), "{reason:?}");
}

/// A stand-in for stellar-core: logs its calls, and writes ledgers 98 to 103 when it runs.
fn core_stub(directory: &Path, info: &str, run: &str) -> CaptiveSettings {
    let log = directory.join("calls");
    let script = format!(
        "#!/bin/sh\necho \"$@\" >> {log}\ncase $1 in\noffline-info) {info};;\nrun) pwd >> {log}; {run};;\nesac\n",
        log = quoted(&log)
    );
    let binary = file_of(directory, "stub-core", script.as_bytes());
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(&binary, std::fs::Permissions::from_mode(0o755)).expect("executable");
    let config = file_of(directory, "core.cfg", b"NETWORK_PASSPHRASE = \"Made Up\"\n");
    CaptiveSettings {
        binary: Some(binary),
        config: Some(config),
        archives: vec!["https://history.example.org/a".into()],
        storage: directory.join("storage"),
        start: 100,
        passphrase: None,
        pipe_bytes: 1 << 20,
        cpus: Vec::new(),
    }
}

#[test]
fn a_captive_core_is_brought_to_its_first_ledger_and_run() {
    in_own_process(|| {
        let directory = tempfile::tempdir().expect("a directory");
        let metas: Vec<Vec<u8>> = (98..104).map(|sequence| meta(sequence, 400_000)).collect();
        let stream = file_of(directory.path(), "stream", &framed(&metas));
        let run = format!("cat {} >&3", quoted(&stream));
        let settings = core_stub(directory.path(), "exit 1", &run);
        let calls = || std::fs::read_to_string(directory.path().join("calls")).expect("it was called");
        let (ledgers, ended, reason) =
            Running::start(captive::open(&settings).expect("complete"), &Setup::default()).all();
        assert_eq!((ended, reason), (Outcome::Ended, None));
        let sequences: Vec<u32> = ledgers.iter().map(|played| played.begin.sequence).collect();
        assert_eq!(sequences, [100, 101, 102, 103], "what comes before the start is passed over");
        assert!(ledgers.iter().zip(&metas[2..]).all(|(played, meta)| played.bytes == *meta));
        let storage = settings.storage.canonicalize().expect("made");
        let conf = format!("--conf {}", storage.join("captive-core.cfg").display());
        let expected = [
            "version".into(),
            format!("offline-info {conf} --console"),
            format!("new-db {conf} --console"),
            format!("catchup 99/0 {conf} --console"),
            format!("run {conf} --console --metadata-output-stream fd:3"),
            storage.display().to_string(),
        ];
        assert_eq!(calls().lines().collect::<Vec<_>>(), expected);

        // A database that reaches to before the start is gone on with; one that is beyond it is not.
        for (num, calls_made) in [(99, 4), (97, 4), (100, 6), (1, 6)] {
            std::fs::remove_file(directory.path().join("calls")).expect("there");
            let info = format!("echo '{{\"info\": {{ \"ledger\" : {{ \"num\" : {num}, \"hash\" : \"x\" }} }} }}'");
            let info = info.replace(" : {", " : {\n");
            let settings = core_stub(directory.path(), &info, &run);
            let (ledgers, ..) = Running::start(captive::open(&settings).expect("complete"), &Setup::default()).all();
            assert_eq!((ledgers.len(), calls().lines().count()), (4, calls_made), "at {num}: {}", calls());
        }
    });
}

#[test]
fn a_captive_core_that_fails_or_begins_too_late_fails_the_run() {
    in_own_process(|| {
        let directory = tempfile::tempdir().expect("a directory");
        let stream = file_of(directory.path(), "stream", &framed(&[meta(101, 10)]));
        for (info, run, text) in [
            ("exit 1", format!("cat {} >&3", quoted(&stream)), "began with ledger 101: start_ledger = 100 is past"),
            (
                "echo No DB schema version found; exit 1",
                "echo no such ledger >&2; exit 4".into(),
                "ended with exit code 4",
            ),
        ] {
            let settings = core_stub(directory.path(), info, &run);
            let (ledgers, ended, reason) =
                Running::start(captive::open(&settings).expect("complete"), &Setup::default()).all();
            let reason = reason.expect("a reason");
            assert_eq!((ledgers.len(), ended), (0, Outcome::Failed), "{reason}");
            assert!(reason.contains(text) && reason.contains("stub-core"), "{reason}");
        }
    });
}
