//! The turns of retention in the thread for files.

use std::path::Path;

use sluice_base::sys::clock;

use super::{FilesReport, RETENTION_NS, TURN_NS, Worker};
use crate::retention::RetentionRun;

/// How often retention tries again while a segment waits for its delivery. Directories that share a limit also check so often,
/// because a segment of any of them can exceed the limit.
const BLOCKED_NS: i64 = 100_000_000;

impl Worker {
    /// Does one turn of deletions, then one of reading the directory. Returns true when a segment was deleted.
    pub(super) fn retain(&mut self) -> bool {
        let now = clock::monotonic_ns();
        self.retention_at = now + RETENTION_NS;
        if self.settings.single.is_some() {
            return false;
        }
        self.check_open();
        self.retention_task.set(**self.retention.look());
        let open: Vec<&Path> = self.open.iter().map(|segment| segment.path.as_path()).collect();
        // Open segments grow on file systems without preallocation.
        open.iter().for_each(|path| self.inventory.update_file(path, now, false));
        let mut sweep = RetentionRun::default();
        let (clocks, over) = ((clock::utc_ns(), now), || clock::monotonic_ns() - now >= TURN_NS);
        let turn =
            self.retention_task.turn(&mut self.inventory, &self.settings.directory, &open, clocks, &mut sweep, over);
        let is_shared = self.retention_task.share.is_some() && self.retention.look().is_bounded();
        if is_shared || self.retention_task.guard.as_ref().is_some_and(|guard| guard.blocked.is_some()) {
            self.retention_at = now + BLOCKED_NS;
        }
        let more = match turn {
            Ok(false) => self.inventory.check(clock::monotonic_ns(), clock::monotonic_ns, TURN_NS),
            more => more,
        };
        match more {
            Ok(more) => {
                self.trouble = None;
                if more {
                    self.retention_at = now;
                }
            }
            Err(error) => {
                let what = Some(error.to_string());
                if self.trouble != what {
                    self.tell(FilesReport::Trouble(error.to_string()));
                }
                self.trouble = what;
            }
        }
        if let Some(doubt) = sweep.doubt {
            self.tell(FilesReport::Trouble(doubt));
        }
        let removed = !sweep.removed.is_empty();
        self.room.count(&sweep.removed);
        self.measure_room();
        if removed {
            self.tell(FilesReport::Removed(sweep.removed));
        }
        removed
    }

    pub(super) fn measure_room(&self) {
        if self.settings.single.is_none() {
            self.room.measure(&self.settings.directory, &self.inventory);
            self.retention_task.show(&self.inventory, &self.coverage);
        }
    }
}
