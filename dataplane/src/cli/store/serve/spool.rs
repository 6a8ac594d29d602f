//! Keeps complete answers in temporary files, for clients that need the length of an answer, or read it in ranges.
//!
//! A store grows between two requests. So the ranges of a client come from the file whose length it was given.

use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;

/// Most files.
pub(super) const FILES_MAX: usize = 16;
/// A file is deleted this long after its last use.
const UNUSED_NS_MAX: i64 = 60 * NANOS_PER_SECOND;

/// The host of a client, and its parameters.
pub(super) type Key = (IpAddr, String);

/// The bytes of one file. They count as long as it exists.
pub(super) struct Content {
    pub(super) file: File,
    pub(super) bytes: u64,
    room: Arc<AtomicU64>,
}

impl Drop for Content {
    fn drop(&mut self) {
        self.room.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

/// A complete answer.
pub(super) struct Spooled {
    pub(super) content: Content,
    /// The value of `ETag`.
    pub(super) version: String,
    /// The other fields that describe it.
    pub(super) fields: String,
}

pub(super) struct Spool {
    /// The bytes that are left.
    room: Arc<AtomicU64>,
    /// With the time of their last use, oldest first.
    files: Mutex<Vec<(Key, Arc<Spooled>, i64)>>,
}

impl Spool {
    pub(super) fn new(bytes_max: u64) -> Arc<Spool> {
        Arc::new(Spool { room: Arc::new(bytes_max.into()), files: Mutex::default() })
    }

    fn files(&self) -> MutexGuard<'_, Vec<(Key, Arc<Spooled>, i64)>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last answer for this key.
    pub(super) fn find(&self, key: &Key) -> Option<Arc<Spooled>> {
        let mut files = self.files();
        let place = files.iter().position(|(known, ..)| known == key)?;
        let (key, spooled, _) = files.remove(place);
        files.push((key, Arc::clone(&spooled), clock::monotonic_ns()));
        Some(spooled)
    }

    /// Keeps an answer, in place of an earlier one for this key.
    pub(super) fn keep(&self, key: Key, spooled: Spooled) -> Arc<Spooled> {
        let (mut files, spooled) = (self.files(), Arc::new(spooled));
        files.retain(|(known, ..)| *known != key);
        if files.len() == FILES_MAX {
            files.remove(0);
        }
        files.push((key, Arc::clone(&spooled), clock::monotonic_ns()));
        spooled
    }

    pub(super) fn forget_old(&self) {
        let now = clock::monotonic_ns();
        self.files().retain(|(.., used)| now - used < UNUSED_NS_MAX);
    }

    /// Begins a file.
    pub(super) fn begin(self: &Arc<Spool>) -> io::Result<Spooling> {
        let content =
            Content { file: file::create_nameless(&std::env::temp_dir())?, bytes: 0, room: Arc::clone(&self.room) };
        Ok(Spooling { spool: Arc::clone(self), content })
    }

    /// Takes room. Deletes the oldest files for it.
    fn take_room(&self, bytes: u64) -> bool {
        while self.room.try_update(Ordering::Relaxed, Ordering::Relaxed, |room| room.checked_sub(bytes)).is_err() {
            let mut files = self.files();
            if files.is_empty() {
                return false;
            }
            files.remove(0);
        }
        true
    }
}

/// A file that is being written.
pub(super) struct Spooling {
    spool: Arc<Spool>,
    pub(super) content: Content,
}

impl Write for Spooling {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.spool.take_room(bytes.len() as u64) {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the answer is larger than --spool"));
        }
        self.content.bytes += bytes.len() as u64;
        self.content.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
