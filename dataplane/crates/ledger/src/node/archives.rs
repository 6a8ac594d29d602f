//! Asks a node's history archives for their latest checkpoint or for a header, with the node's own commands.
//!
//! The node logs the same error for a checkpoint that comes in five minutes, and for one that comes in years.
//! It also logs the same errors after a wrong ledger of its own, and after a reset of the network.

use std::ffi::OsStr;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use sluice_base::sys::process::group::CommandGroup;
use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;

use crate::meta_stream::chain::{Evidence, Link, OtherHistory, Suspect};
use crate::meta_stream::packed;

/// The file with `currentLedger` (`HistoryArchiveState::wellKnownRemoteName`).
const STATE: &str = ".well-known/stellar-history.json";
/// That file lists the hashes of some dozen buckets. A checkpoint has 64 headers of some hundred bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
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
    /// A power of two.
    pub checkpoint_ledgers: u32,
}

impl Archives {
    /// Why the node waits in vain for a checkpoint. `None`: an archive has it, or will have it soon. Blocks.
    pub(super) fn lack(&self, checkpoint: u32) -> Option<String> {
        let needs = format!("the node needs ledger {checkpoint} from a history archive");
        match self.latest() {
            Some(latest) if checkpoint.saturating_sub(latest) <= AHEAD_LEDGERS_MAX => None,
            Some(latest) => Some(format!("{needs}, but the history archives end at ledger {latest}")),
            None => Some(format!("{needs}, but no history archive answers")),
        }
    }

    /// Compares the last stored ledger with the network's. `None`: no archive has another header for it. Blocks.
    pub(crate) fn contradict(&self, last: &Link) -> Option<(OtherHistory, Option<Suspect>)> {
        // The layout is on the page "History" of the documents in stellar-core.
        let hex = format!("{:08x}", last.sequence | (self.checkpoint_ledgers - 1));
        let files = self.fetch(&format!("ledger/{}/{}/{}/ledger-{hex}.xdr.gz", &hex[..2], &hex[2..4], &hex[4..6]));
        let others = files.iter().filter_map(|file| header_in(file, last.sequence)?.after(last).err());
        // A stale archive of an earlier history must not hide a common parent.
        let other = others.max_by_key(|other| other.suspect(last.sequence).is_some())?;
        Some((other, other.suspect(last.sequence).map(|suspect| Suspect { evidence: Evidence::Proved, ..suspect })))
    }

    fn latest(&self) -> Option<u32> {
        self.fetch(STATE).iter().filter_map(|state| current_ledger(state)).max()
    }

    /// The copy of a file from each archive that answers.
    fn fetch(&self, remote: &str) -> Vec<Vec<u8>> {
        let names: Vec<String> = (0..ASKED_MAX).map(|archive| format!("captive-core.archive-{archive}")).collect();
        let mut running: Vec<_> =
            self.commands.iter().zip(&names).filter_map(|(get, name)| self.ask(get, remote, name)).collect();
        let end_ns = clock::monotonic_ns() + ANSWER_NS_MAX;
        while running.iter_mut().any(|command| command.exit().is_none()) && clock::monotonic_ns() < end_ns {
            clock::sleep(CHECK);
        }
        drop(running);
        let take = |path: PathBuf| {
            let bytes = file::read_small(&path, FILE_BYTES_MAX);
            let _ = std::fs::remove_file(path);
            bytes.ok()
        };
        names.iter().map(|name| self.storage.join(name)).filter_map(take).collect()
    }

    /// The node splits a command at its spaces, and uses no shell (`ProcessManagerImpl.cpp`).
    fn ask(&self, command: &str, remote: &str, name: &str) -> Option<CommandGroup> {
        let command = command.replace("{0}", remote).replace("{1}", name);
        let in_storage = r#"exec >/dev/null 2>&1; cd "$0" && exec "$@""#;
        let mut words = vec![OsStr::new("-c"), OsStr::new(in_storage), self.storage.as_os_str()];
        words.extend(command.split_whitespace().map(OsStr::new));
        CommandGroup::start(OsStr::new("/bin/sh"), &words).ok()
    }
}

fn current_ledger(state: &[u8]) -> Option<u32> {
    let state: serde_json::Value = serde_json::from_slice(state).ok()?;
    state["currentLedger"].as_u64()?.try_into().ok()
}

/// Searches a compressed file of `LedgerHeaderHistoryEntry` records, each after its length (RFC 5531, section 11).
fn header_in(file: &[u8], sequence: u32) -> Option<Link> {
    let mut records = Vec::new();
    packed::unpacked(file).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut records).ok()?;
    let mut rest = records.as_slice();
    loop {
        let (mark, after) = rest.split_first_chunk()?;
        let (entry, after) = after.split_at_checked((u32::from_be_bytes(*mark) & !(1 << 31)) as usize)?;
        // A meta of version 0 begins with its version and such an entry (Stellar-ledger.x).
        if let Some(link) = Link::of(sequence, &[&[0; 4], entry].concat()) {
            return Some(link);
        }
        rest = after;
    }
}
