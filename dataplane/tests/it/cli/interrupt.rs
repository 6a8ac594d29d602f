//! Ctrl-C ends a command that waits: for the writer of a pipe, for the reader of its output, or for its next packet.

use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::command::{SLUICE, sluice_in};
use crate::support::wait::until;

#[test]
fn a_waiting_command_ends_and_does_not_report_success() {
    let folder = tempfile::tempdir().expect("a folder");
    let generate = ["feed", "generate", "--protocol", "deep", "--messages", "5k", "--out", "day.pcapng"];
    assert!(sluice_in(folder.path(), &generate).status.success());
    nix::unistd::mkfifo(&folder.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    let commands = [
        "feed gaps pipe",
        "feed decode pipe",
        "feed arbitrate pipe day.pcapng --out store",
        "ledger import pipe --data-dir ledgers --network-passphrase test",
        // Its output is full after the first rows.
        "feed decode day.pcapng",
        "feed replay day.pcapng --rate 0.1",
    ];
    let start = |line: &str| {
        let mut command = Command::new(SLUICE);
        command.args(line.split(' ')).current_dir(folder.path()).stdout(Stdio::piped()).stderr(Stdio::null());
        command.spawn().expect("starts")
    };
    let mut children = commands.map(start);
    for (line, child) in commands.iter().zip(&children) {
        // It has this thread as soon as it takes the signal itself.
        until(line, || {
            let mut threads = std::fs::read_dir(format!("/proc/{}/task", child.id())).ok()?.flatten();
            threads
                .find(|thread| std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"sluice-output\n"))
        });
    }
    // Not needed for the result: most runs then find each command in its wait.
    std::thread::sleep(Duration::from_millis(200));
    children.iter().for_each(|child| kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).expect("it runs"));
    for (line, child) in commands.iter().zip(&mut children) {
        let status = until(line, || child.try_wait().expect("our own process"));
        assert!(matches!(status.code(), Some(3 | 6)), "{line}: {status}");
    }
}
