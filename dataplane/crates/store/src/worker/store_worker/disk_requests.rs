//! The writes and syncs of a store, for the core that carries them out.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use sluice_base::sys::file::AlignedBuffer;
use sluice_runtime::config::Store;
use sluice_runtime::runtime::worker::Turn;

/// Tags of completed requests: a write has the number of its block. A sync has this bit and the number of its segment.
pub(super) const SYNC_TAG: u64 = 1 << 40;

pub(super) enum Request {
    Write { file: Arc<File>, slot: usize, buffer_offset: usize, bytes: usize, file_offset: u64 },
    Sync { file: Arc<File>, segment: u64 },
}

impl Request {
    pub fn tag(&self) -> u64 {
        match *self {
            Request::Write { slot, .. } => slot as u64,
            Request::Sync { segment, .. } => SYNC_TAG | segment,
        }
    }

    /// The caller keeps the file open until the completion.
    pub fn submit(&self, turn: &mut Turn<'_>) {
        let user_data = turn.user_data(self.tag());
        match *self {
            Request::Write { ref file, slot, buffer_offset, bytes, file_offset } => {
                if let Err(error) =
                    turn.ring.write_fixed(file.as_fd(), slot, buffer_offset, bytes, file_offset, user_data)
                {
                    turn.fail(format!("io_uring write: {error}"));
                }
            }
            Request::Sync { ref file, .. } => {
                if let Err(error) = turn.ring.sync_data(file.as_fd(), user_data) {
                    turn.fail(format!("io_uring fdatasync: {error}"));
                }
            }
        }
    }
}

/// Lets this core write the blocks of a store.
pub(super) fn register_blocks<'a>(
    turn: &mut Turn<'_>,
    settings: &Store,
    blocks: impl Iterator<Item = &'a AlignedBuffer>,
) -> Result<(), String> {
    turn.ring.register_blocks(blocks).map_err(|error| {
        format!("registering {} blocks with io_uring: {error}; give each store its own core", settings.blocks_in_flight)
    })?;
    if !turn.ring.has_locked_blocks() {
        let store = settings.name.as_str();
        sluice_base::log::warn!(
            store,
            "its blocks are not locked, and each write costs more CPU time: raise RLIMIT_MEMLOCK"
        );
    }
    Ok(())
}
