//! What the rig of the tests does after a failure. No other test that passes would notice a fault in that.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};

use crate::support::Process;
use crate::support::wait::{until_ok, wait};

fn shell(script: &str) -> Process {
    Process::start(Command::new("sh").args(["-c", script]).stdin(Stdio::piped()))
}

#[test]
fn the_report_of_a_hanging_program_has_its_log_and_the_threads_of_its_children() {
    let mut hanging = shell("echo first words >&2; cat; true");

    until_ok("the report", || {
        let report = hanging.report();
        let parts = ["still runs", "\"sh\": state S, wchan ", "\"cat\": state S, wchan ", "bytes):\n  first words\n"];
        if parts.iter().all(|part| report.contains(part)) { Ok(()) } else { Err(report) }
    });
}

#[test]
fn a_wait_fails_as_soon_as_the_program_has_ended() {
    let mut ending = shell("exit 7");

    let failure = catch_unwind(AssertUnwindSafe(|| ending.logs("ready"))).expect_err("the wait fails");
    let message = failure.downcast_ref::<String>().expect("a message");
    assert!(message.ends_with("has ended before that (exit status: 7)"), "{message}");
}

#[test]
fn no_program_of_a_script_outlives_its_test() {
    let mut script = shell("sleep 1000 & echo $!; wait");
    let sleeper = script.until("the process id", |script| script.printed().trim().parse::<u32>().ok());

    drop(script);
    // A process that has ended has no command line, even before it is reaped (proc_pid_cmdline(5)).
    wait("the sleeper ends", || std::fs::read(format!("/proc/{sleeper}/cmdline")).unwrap_or_default().is_empty());
}
