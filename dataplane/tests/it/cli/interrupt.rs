//! Ctrl-C ends a command that waits: for the writer of a pipe, for the reader of its output, or for its next packet.

use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::support::Process;
use crate::support::command::{command_in, sluice_in};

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
        Process::start_to(&mut command_in(folder.path(), &Vec::from_iter(line.split(' '))), Stdio::piped())
    };
    let mut children = commands.map(start);
    for (line, child) in commands.iter().zip(&mut children) {
        // It has this thread as soon as it takes the signal itself.
        child.until(line, |child| {
            let mut threads = std::fs::read_dir(format!("/proc/{}/task", child.id())).ok()?.flatten();
            threads
                .find(|thread| std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"sluice-output\n"))
        });
    }
    // Not needed for the result: most runs then find each command in its wait.
    std::thread::sleep(Duration::from_millis(200));
    children.iter().for_each(|child| child.signal(Signal::SIGINT));
    for (line, child) in commands.iter().zip(&mut children) {
        let status = child.wait();
        assert!(matches!(status.code(), Some(3 | 6)), "{line}: {status}");
    }
}
