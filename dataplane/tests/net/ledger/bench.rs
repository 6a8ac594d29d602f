//! `sluice ledger bench --link`: a run across two network namespaces. It leaves nothing, however it ends.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::netns::can;
use crate::support::wait::wait;
use crate::support::{Process, ledger};

fn command(folder: &Path, args: &str) -> Command {
    let mut command = ledger::command::command(&["bench", "--link"]);
    command.args(args.split_whitespace()).env("TMPDIR", folder);
    command
}

/// The server's process: the one child of a run.
fn server_of(run: &Process) -> Option<i32> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", run.id())).ok()?;
    let children = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("children")).ok());
    children.flat_map(|text| text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<i32>>()).next()
}

/// Whether a process has ended, also if its parent has not waited for it yet.
fn is_gone(process: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_none_or(|(_, rest)| rest.trim_start().starts_with('Z'))
}

/// A run leaves nothing in the namespace of the user who started it.
fn assert_nothing_left(folder: &Path) {
    for link in ["to-client", "to-server"] {
        assert!(!Path::new("/sys/class/net").join(link).exists(), "{link}");
    }
    let left: Vec<_> = std::fs::read_dir(folder).expect("readable").collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_run_over_a_slow_link_is_complete_and_leaves_no_files() {
    if !can() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    // 2 MiB at 400 Mbit/s are 42 ms on the wire: raw ledgers stick out of a window of 5 ms by all that.
    let shape = "--count 5 --synthetic-size 2MiB --emit-window 5ms --synthetic-interval 200ms --verify --cpu --json";
    let output = Process::run(&mut command(folder.path(), &format!("400mbit {shape}")));
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {told}", output.status);
    let json: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((&json["count"], &json["verified"], &json["replays"]), (&5.into(), &5.into(), &0.into()), "{json}");
    let delivery = json["delivery"]["p50"].as_i64().expect("stamped");
    assert!(delivery > 20_000_000, "the link is shaped: {delivery} ns");
    assert!(json["cpu_per_ledger"]["server_ns"].as_i64() > Some(0), "the other process has its own figures: {json}");
    assert_nothing_left(folder.path());
}

#[test]
fn a_run_across_a_link_that_is_interrupted_or_killed_leaves_nothing() {
    if !can() {
        return;
    }
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut run = Process::start(&mut command(folder.path(), "1gbit --count 100000 --emit-window 1ms"));
        let server = run.until("the server's process", server_of);
        run.takes_signals();
        // Not needed for the result: most runs then have some ledgers.
        std::thread::sleep(Duration::from_millis(500));
        let output = run.stop(signal);
        wait("the server's end", || is_gone(server));
        if signal == Signal::SIGINT {
            let summary = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && summary.contains("interrupted"), "{output:?}");
        }
        wait("the retained ledgers' end", || std::fs::read_dir(folder.path()).expect("readable").count() == 0);
        assert_nothing_left(folder.path());
    }
}
