//! A reader's entry in the reader registry of a ring.

use std::sync::atomic::Ordering;

use sluice_base::sync::reader_registry::lock_mark;
use sluice_base::sys::shared_memory::{HeldLocks, Mapping, RingFile, WordAt};
use sluice_base::wire::ring::REGISTRY_ENTRY_BYTES;

use super::mapping::{MappedRing, Registry, entry_offset, is_dead};

/// How often a reader searches the registry while entries are changing hands. That takes microseconds.
const PASSES_MAX: usize = 8;

/// The entry of one reader.
#[derive(Debug)]
pub(super) struct Registration {
    index: usize,
    pid: u32,
    /// The entry's cursor, in shared memory.
    pub cursor: WordAt,
    /// 0 in a forked child.
    is_ours: WordAt,
    lock: Option<EntryLock>,
}

/// The lock on the bytes of an entry.
#[derive(Debug)]
enum EntryLock {
    /// A forked child does not inherit it.
    Own(#[expect(dead_code, reason = "dropping it frees the lock")] HeldLocks),
    /// The reader's file has it, because the kernel refused the other way.
    OfFile,
}

impl EntryLock {
    fn take(file: &RingFile, index: usize) -> Option<EntryLock> {
        let lock = |file: &RingFile| file.lock_bytes(entry_offset(index), REGISTRY_ENTRY_BYTES as u64);
        match file.reopen().filter(lock).and_then(|own| own.into_locks().ok()) {
            Some(held) => Some(EntryLock::Own(held)),
            None => lock(file).then_some(EntryLock::OfFile),
        }
    }

    fn release(self, file: Option<&RingFile>, index: usize) {
        if let (EntryLock::OfFile, Some(file)) = (self, file) {
            file.unlock_bytes(entry_offset(index), REGISTRY_ENTRY_BYTES as u64);
        }
    }
}

/// The result of trying one entry.
enum Attempt {
    Registered(Registration),
    /// It belongs to another reader.
    Taken,
    /// It is changing hands.
    Busy,
}

impl Registration {
    /// Takes the first free entry; `None` if there is none.
    pub fn new(view: &MappedRing, name: &str, cursor: u64) -> Option<Registration> {
        let registry = view.registry.as_ref()?;
        let is_ours = Mapping::wiped_by_fork().ok()?.word(0);
        is_ours.store(1, Ordering::Relaxed);
        let mut busy = true;
        for _ in 0..PASSES_MAX {
            if !std::mem::take(&mut busy) {
                break;
            }
            for index in 0..registry.count {
                match Registration::take(view, registry, index, name, cursor, &is_ours) {
                    Attempt::Registered(registration) => return Some(registration),
                    Attempt::Taken => {}
                    Attempt::Busy => busy = true,
                }
            }
            std::thread::yield_now();
        }
        None
    }

    /// Takes an entry that is free, or whose reader has ended.
    fn take(
        view: &MappedRing,
        registry: &Registry,
        index: usize,
        name: &str,
        cursor: u64,
        is_ours: &WordAt,
    ) -> Attempt {
        let (file, pid, bytes) = (view.file.as_ref(), std::process::id(), REGISTRY_ENTRY_BYTES as u64);
        let entry = registry.entry(index);
        let owner = entry.owner();
        if owner != 0 && !is_dead(file, registry, index) {
            return Attempt::Taken;
        }
        // The lock comes first: as long as its reader runs, an entry that is marked as locked is locked.
        let lock = file.and_then(|file| EntryLock::take(file, index));
        let locked = lock.is_some();
        if !locked && file.is_some_and(|file| file.bytes_are_locked(entry_offset(index), bytes).is_some()) {
            return Attempt::Busy;
        }
        let mark = if locked { lock_mark(pid) } else { 0 };
        if entry.claim(owner, pid, mark, cursor, name) && entry.owner() == pid {
            let (cursor, is_ours) = (registry.cursor(index), is_ours.clone());
            return Attempt::Registered(Registration { index, pid, cursor, is_ours, lock });
        }
        if let Some(lock) = lock {
            lock.release(file, index);
        }
        Attempt::Busy
    }

    /// Whether the entry belongs to the parent of this process.
    #[inline(always)]
    pub fn is_inherited(&self) -> bool {
        self.is_ours.load(Ordering::Relaxed) == 0
    }

    /// Frees the entry, except in a forked child.
    pub fn release(self, view: &MappedRing) {
        if self.is_inherited() || self.pid != std::process::id() {
            return;
        }
        if let Some(registry) = &view.registry {
            registry.entry(self.index).release(self.pid);
        }
        if let Some(lock) = self.lock {
            lock.release(view.file.as_ref(), self.index);
        }
    }
}
