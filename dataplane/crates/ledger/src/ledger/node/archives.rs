//! Asks a node's history archives for their latest checkpoint, with the node's own commands.
//!
//! The node logs the same error for a checkpoint that comes in five minutes, and for one that comes in years.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::sys::process::group::CommandGroup;
use crate::sys::{clock, file};
use crate::units::NANOS_PER_SECOND;

/// The file with `currentLedger` (`HistoryArchiveState::wellKnownRemoteName`).
const STATE: &str = ".well-known/stellar-history.json";
/// That file lists the hashes of some dozen buckets.
const STATE_BYTES_MAX: u64 = 1 << 20;
/// Archives that are asked, all at once. One answer is enough.
const ASKED_MAX: usize = 8;
const ANSWER_NS_MAX: i64 = 10 * NANOS_PER_SECOND;
const CHECK: Duration = Duration::from_millis(20);
/// Two checkpoints: the open one, and one that is being published.
const AHEAD_LEDGERS_MAX: u32 = 128;

/// The archives of a captive node.
pub(crate) struct Archives {
    /// `{0}` is the archive's file, and `{1}` the local one.
    pub commands: Vec<String>,
    /// The node's working directory.
    pub storage: PathBuf,
}

impl Archives {
    /// Why the node waits in vain for a checkpoint. `None`: an archive has it, or will have it soon. Blocks.
    pub(super) fn lack(&self, checkpoint: u32) -> Option<String> {
        let needs = format!("the node needs ledger {checkpoint} from an archive");
        match self.latest() {
            Some(latest) if checkpoint.saturating_sub(latest) <= AHEAD_LEDGERS_MAX => None,
            Some(latest) => Some(format!("{needs}, but the archives end at ledger {latest}")),
            None => Some(format!("{needs}, but no archive answers")),
        }
    }

    fn latest(&self) -> Option<u32> {
        let names: Vec<String> = (0..ASKED_MAX).map(|archive| format!("captive-core.archive-{archive}")).collect();
        let mut running: Vec<_> =
            self.commands.iter().zip(&names).filter_map(|(get, name)| self.ask(get, name)).collect();
        let end_ns = clock::monotonic_ns() + ANSWER_NS_MAX;
        while running.iter_mut().any(|command| command.exit().is_none()) && clock::monotonic_ns() < end_ns {
            clock::sleep(CHECK);
        }
        drop(running);
        names.iter().filter_map(|name| take_answer(&self.storage.join(name))).max()
    }

    /// The node splits a command at its spaces, and uses no shell (`ProcessManagerImpl.cpp`).
    fn ask(&self, command: &str, name: &str) -> Option<CommandGroup> {
        let command = command.replace("{0}", STATE).replace("{1}", name);
        let in_storage = r#"exec >/dev/null 2>&1; cd "$0" && exec "$@""#;
        let mut words = vec![OsStr::new("-c"), OsStr::new(in_storage), self.storage.as_os_str()];
        words.extend(command.split_whitespace().map(OsStr::new));
        CommandGroup::start(OsStr::new("/bin/sh"), &words).ok()
    }
}

fn take_answer(path: &Path) -> Option<u32> {
    let bytes = file::read_small(path, STATE_BYTES_MAX);
    let _ = std::fs::remove_file(path);
    let state: serde_json::Value = serde_json::from_slice(&bytes.ok()?).ok()?;
    state["currentLedger"].as_u64()?.try_into().ok()
}
