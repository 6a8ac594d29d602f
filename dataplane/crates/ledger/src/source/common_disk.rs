//! Deletes old ledgers for a node that has ended on the server's full disk. The node writes more, so it fails first. All calls block.
//!
//! Never does: delete the newer half of the ledgers that were stored at the first such failure.
//! The archive also refuses a deletion if the last one gained nothing.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;

use crate::archive::history::History;
use crate::archive::room::Refusal;
use crate::node::log_parser::{Cause, Failure};
use crate::node::{NodeHealth, marks};
use crate::ranges::Ranges;

/// A disk with less room is full. Each failure frees this much, because a restart of the server can leave a tiny segment.
const FULL_BYTES: u64 = 1 << 20;
/// A disk is nearly full below this part of its size. A node can delete its unfinished files before it ends.
const NEARLY_FULL_PART: u64 = 20;

pub(crate) struct CommonDisk {
    history: History,
    health: NodeHealth,
    /// Where the node writes. Empty: that is unknown, as for a pipe's command.
    node_paths: Vec<PathBuf>,
}

impl CommonDisk {
    /// The floor of an earlier process holds from now on.
    pub fn new(history: History, health: NodeHealth, node_paths: Vec<PathBuf>) -> io::Result<CommonDisk> {
        let disk = CommonDisk { history, health, node_paths };
        disk.history.room().set_floor(disk.saved_floor(&disk.history.ranges())?.unwrap_or(0));
        Ok(disk)
    }

    /// Makes room if the node's failure asks for it. The log and the health get the reason if nothing is deleted.
    pub fn after_end(&self) {
        let Some(failure) = self.health.failure().filter(|failure| self.is_full(failure.cause)) else { return };
        let mut text = failure.text;
        if let Err(why) = self.make_room() {
            let what = format!("the disk is full, but no more ledgers are deleted: {why}");
            sluice_base::log::error!("{what}");
            text = format!("{text}; {what}");
        }
        self.health.fail(Failure { cause: Cause::FullDisk, text });
    }

    fn is_full(&self, cause: Cause) -> bool {
        let Ok(space) = file::space(self.health.directory()) else { return false };
        let own = device(self.health.directory());
        let is_common = self.node_paths.iter().any(|path| device(path) == own);
        let free_min = match cause {
            Cause::FullDisk if is_common => FULL_BYTES.max(space.total_bytes / NEARLY_FULL_PART),
            Cause::FullDisk if self.node_paths.is_empty() => FULL_BYTES,
            // SQLite can also report "disk I/O error", and a download fails without a reason.
            Cause::Ended | Cause::Archive if is_common => FULL_BYTES,
            _ => 0,
        };
        space.available_bytes < free_min
    }

    /// A floor outside the stored ledgers is of an earlier time, or of another history.
    fn saved_floor(&self, stored: &Ranges) -> io::Result<Option<u32>> {
        let Some((oldest, latest)) = stored.bounds() else { return Ok(None) };
        Ok(marks::load_floor(self.health.directory(), oldest)?.filter(|&floor| floor <= latest))
    }

    fn floor(&self) -> io::Result<Option<u32>> {
        let stored = self.history.ranges();
        if let Some(floor) = self.saved_floor(&stored)? {
            return Ok(Some(floor));
        }
        let floor = stored.sequences().nth((stored.count() / 2) as usize);
        marks::save_floor(self.health.directory(), floor)?;
        Ok(floor)
    }

    fn make_room(&self) -> Result<(), String> {
        let floor = self.floor().map_err(|error| format!("the limit for deletions cannot be saved: {error}"))?;
        let floor = floor.ok_or("no ledger is stored")?;
        self.history.room().set_floor(floor);
        let mut freed_bytes = 0;
        while freed_bytes < FULL_BYTES {
            match self.history.delete_oldest_segment() {
                Ok(bytes) => freed_bytes += bytes,
                Err(_) if freed_bytes > 0 => break,
                Err(Refusal::Other(why)) => return Err(why.into()),
                Err(Refusal::Floor) => {
                    return Err(format!(
                        "half of the ledgers at the first failure must stay, from ledger {floor} on; free some space, or delete {} to allow another half",
                        marks::floor_path(self.health.directory(), floor).display()
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The file system of a path that may not exist yet.
fn device(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|path| path.metadata().ok()).map(|found| found.dev())
}
