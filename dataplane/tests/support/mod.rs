//! Code that all test programs share: the place of the data, and skipped tests.
#![allow(dead_code)]

pub mod answers;
pub mod archive;
pub mod command;
mod data_folder;
pub mod feed;
pub mod frames;
pub mod hosts;
pub mod ledger;
pub mod memory_queue;
pub mod metrics_page;
pub mod mold;
pub mod netns;
pub mod pipeline;
pub mod process;
pub mod promtool;
pub mod ring;
pub mod skipped;
pub mod status_keys;
pub mod store;
pub mod wait;

use std::path::PathBuf;

pub use process::Process;
pub use skipped::skip;

/// The section `[control]` of a test's configuration, with these further lines.
///
/// The product ends a core that stalls for 10 s, and a stop that takes as long. An overloaded host can cause both, so these limits
/// become an hour. Only a test of one of them gives its key.
pub fn control(lines: &str) -> String {
    let mut section = String::from("[control]\n");
    for key in ["drain", "stall"] {
        if !lines.lines().any(|line| line.starts_with(key)) {
            section += &format!("{key} = \"1h\"\n");
        }
    }
    section + lines + "\n"
}

/// The folder with real data. `None` if it is missing: the caller returns, and the test counts as skipped.
///
/// A user's CI has no data, like every other clone. So missing data fails a test only if CI has named it with `SLUICE_DATA`.
pub fn data() -> Option<PathBuf> {
    let path = data_folder::path();
    if path.join("MANIFEST.tsv").is_file() {
        return Some(path);
    }
    let is_named = std::env::var_os("SLUICE_DATA").is_some();
    skip(&format!("{} at {} (set SLUICE_DATA)", skipped::NO_DATA, path.display()), is_named);
    None
}

/// Whether this process can act as another user. In a container, root can lack the capabilities for that.
pub fn may_change_user() -> bool {
    let mut trial = std::process::Command::new("setpriv");
    trial.args(["--reuid=65534", "--regid=65534", "--clear-groups", "true"]);
    nix::unistd::geteuid().is_root() && trial.output().is_ok_and(|output| output.status.success())
}

/// The folder for rings and other files in memory. A container's /dev/shm has 64 MiB, too little for several tests at once.
pub fn memory_folder() -> PathBuf {
    const ENOUGH: u64 = 1 << 30;
    match nix::sys::statvfs::statvfs("/dev/shm") {
        Ok(memory) if memory.blocks() * memory.fragment_size() >= ENOUGH => "/dev/shm".into(),
        _ => std::env::temp_dir(),
    }
}

/// Runs the body of this test in a process of its own, whose standard error becomes output of the test.
///
/// For code that writes to descriptor 2 itself, or leaves threads running.
pub fn in_own_process(body: impl FnOnce()) {
    const IS_CHILD: &str = "SLUICE_TEST_OWN_PROCESS";
    if std::env::var_os(IS_CHILD).is_some() {
        return body();
    }
    let mut child = std::process::Command::new(std::env::current_exe().expect("a test program"));
    child.args([
        "--exact",
        std::thread::current().name().expect("a test's thread"),
        "--include-ignored",
        "--nocapture",
    ]);
    let output = Process::run(child.env(IS_CHILD, "1"));
    assert!(output.status.success(), "the test's process: {}", output.status);
    assert!(command::text(&output.stdout).contains(" 1 passed;"), "the test's process found no test");
}

/// Repeats a read that a signal has ended. With a time-out, the kernel never restarts it (signal(7)), and each child that ends sends one.
pub fn uninterrupted<T>(mut read: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
