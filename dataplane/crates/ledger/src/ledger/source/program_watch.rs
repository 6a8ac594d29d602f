//! Warns when the node's program is replaced. The old one runs on, and stops at the next protocol upgrade.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender};

use crate::sys::process::{privilege, signal};

/// Time between two checks. Each is one system call, on a thread that forwards no ledgers.
const CHECK: Duration = Duration::from_secs(1);

/// Watches a program's file until it is dropped.
pub(super) struct ProgramWatch {
    _running: Sender<Infallible>,
}

impl ProgramWatch {
    pub(super) fn start(program: PathBuf) -> std::io::Result<ProgramWatch> {
        let (running, dropped) = crossbeam_channel::bounded(0);
        let mut known = version_of(&program);
        let watch = move || {
            if let Err(error) = privilege::renounce() {
                return crate::log::warn!(%error, "the node's program is not watched: cannot give up capabilities");
            }
            while dropped.recv_timeout(CHECK) == Err(RecvTimeoutError::Timeout) {
                let found = version_of(&program);
                if std::mem::replace(&mut known, found) != found {
                    let (program, change) = (program.display(), if found.is_some() { "replaced" } else { "deleted" });
                    crate::log::warn!(%program, "the node's program was {change}: the old one runs until sluice is restarted");
                }
            }
        };
        let thread = std::thread::Builder::new().name("sluice-program".into());
        signal::shielded(|| thread.spawn(watch))?;
        Ok(ProgramWatch { _running: running })
    }
}

/// Changes with the file's content, and with the target of a symbolic link.
fn version_of(program: &Path) -> Option<(u64, u64, u64, i64, i64)> {
    let file = std::fs::metadata(program).ok()?;
    Some((file.dev(), file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}
