//! The file of a writer: keeps it at its path, and removes it at the end. Only the process that has the file's lock does either.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use sluice_base::sys::clock::monotonic_coarse_ms;
use sluice_base::sys::futex;
use sluice_base::sys::process::background;
use sluice_base::sys::shared_memory::{Mapping, PathState, RingFile, ShmError, WordAt};
use sluice_base::wire::ring::{Geometry, offset};

use super::RingFileOptions;
use super::restore::{Counts, Files, Shared, is_served};
use crate::mapping::Registry;

/// Time between two attempts of a forked child to get the file's lock. Readers check the lock as often.
const SUCCEED_EVERY_MS: i64 = 100;

#[derive(Debug)]
pub(super) struct Keeper {
    keep: bool,
    counts: Arc<Counts>,
    /// Only the writer locks it. It can do so in a heartbeat, which needs no exclusive access.
    owner: Mutex<Owner>,
    /// Whether [`Owner::registries`] has any.
    has_registries: AtomicBool,
}

#[derive(Debug)]
struct Owner {
    pid: u32,
    file: Arc<RingFile>,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// Of the files that a lossless writer has left.
    registries: Vec<Registry>,
    succeed_at_ms: i64,
}

impl Keeper {
    /// Starts the checks of the path. The writer must call [`Keeper::attend`] whenever the returned word is 0.
    pub fn start(
        file: RingFile,
        place: &RingFileOptions<'_>,
        mapping: &Mapping,
        geometry: Geometry,
    ) -> Result<(Keeper, WordAt), ShmError> {
        let failed = |source| ShmError::Io { doing: "start its thread", path: place.path.into(), source };
        let (file, counts) = (Arc::new(file), Arc::<Counts>::default());
        let calm = Mapping::wiped_by_fork().map_err(failed)?.word(0);
        let shared = Shared {
            name: place.path.into(),
            options: place.map_options(),
            geometry,
            mapping: mapping.clone(),
            calm: calm.clone(),
            counts: counts.clone(),
            stop: AtomicBool::new(false),
            files: Files::of(file.clone()),
        };
        let owner = Mutex::new(Owner::start(file, shared).map_err(failed)?);
        Ok((Keeper { keep: place.keep, counts, owner, has_registries: AtomicBool::new(false) }, calm))
    }

    fn owner(&self) -> MutexGuard<'_, Owner> {
        self.owner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file that the writer writes.
    pub fn file(&self) -> Arc<RingFile> {
        self.owner().file.clone()
    }

    /// How often the file was made again.
    pub fn restored(&self) -> u64 {
        self.counts.restored.load(Ordering::Relaxed)
    }

    /// Whether a process serves the ring to mirrors.
    pub fn is_served(&self) -> bool {
        self.counts.is_served.load(Ordering::Relaxed)
    }

    /// The registries of the files that the writer has left since the last call.
    pub fn take_registries(&self) -> Vec<Registry> {
        if !self.has_registries.load(Ordering::Relaxed) {
            return Vec::new();
        }
        self.has_registries.store(false, Ordering::Relaxed);
        std::mem::take(&mut self.owner().registries)
    }

    /// A new file waits for the writer, or the writer is in a forked child. `next` is its next sequence.
    #[cold]
    pub fn attend(&self, next: u64) {
        let (mut owner, now_ms) = (self.owner(), monotonic_coarse_ms());
        if now_ms < owner.succeed_at_ms {
            return;
        }
        if owner.pid != std::process::id() {
            owner.succeed_at_ms = now_ms + SUCCEED_EVERY_MS;
            return owner.succeed_parent();
        }
        owner.move_writer(next);
        self.has_registries.store(!owner.registries.is_empty(), Ordering::Relaxed);
    }

    /// Ends the thread, removes the file unless it must stay, and frees its lock. In a forked child it changes nothing.
    pub fn close(&mut self, next: u64) {
        let owner = self.owner.get_mut().unwrap_or_else(PoisonError::into_inner);
        if owner.pid != std::process::id() {
            return owner.forget_thread();
        }
        owner.shared.stop.store(true, Ordering::Release);
        if let Some(thread) = owner.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
        owner.move_writer(next);
        owner.shared.finish(next);
        if owner.file.path_now() != PathState::Replaced {
            owner.shared.leave_note(&owner.file, is_served(&owner.file));
        }
        if !self.keep {
            // While the lock is held, the path cannot be another writer's file.
            owner.file.unlink();
        }
        owner.file.release();
        #[cfg(feature = "mirror")]
        super::report::counts::closed(&owner.shared.name);
    }
}

impl Owner {
    fn start(file: Arc<RingFile>, shared: Shared) -> std::io::Result<Owner> {
        let shared = Arc::new(shared);
        shared.calm.store(1, Ordering::SeqCst);
        let watched = shared.clone();
        let thread = Some(background::spawn("sluice-ring", move || watched.watch())?);
        Ok(Owner { pid: std::process::id(), file, shared, thread, registries: Vec::new(), succeed_at_ms: i64::MIN })
    }

    fn move_writer(&mut self, next: u64) {
        if let Some((file, registry)) = self.shared.move_writer(next) {
            self.file = file;
            self.registries.extend(registry.filter(|_| self.shared.geometry.is_lossless()));
        }
    }

    /// A child has no copy of the thread, so it can neither join nor detach it (fork(2)).
    fn forget_thread(&mut self) {
        std::mem::forget(self.thread.take());
    }

    /// A child that writes becomes the producer when its parent has ended, as after daemon(3).
    fn succeed_parent(&mut self) {
        futex::register_barrier();
        let Some(file) = self.file.succeed_creator().map(Arc::new) else { return };
        // The parent's thread may have held a lock of the old state during the fork.
        let Shared { name, options, geometry, mapping, calm, counts, .. } = &*self.shared;
        let shared = Shared {
            name: name.clone(),
            options: *options,
            geometry: *geometry,
            mapping: mapping.clone(),
            calm: calm.clone(),
            counts: counts.clone(),
            stop: AtomicBool::new(false),
            files: Files::of(file.clone()),
        };
        let Ok(owner) = Owner::start(file, shared) else { return calm.store(0, Ordering::SeqCst) };
        let life = mapping.word(offset::PRODUCER_PID);
        life.store(life.load(Ordering::Relaxed) >> 32 << 32 | u64::from(owner.pid), Ordering::Release);
        self.forget_thread();
        *self = owner;
    }
}
