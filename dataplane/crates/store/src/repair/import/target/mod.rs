//! The store that gets an import, with or without parts and a running writer.
//!
//! A stopped store without parts gets its missing records at once, unless a repair brings a morning. Otherwise they wait in a temporary file.
//! Only the end of the source shows which run a lost morning belongs to, and whether a session is over.

mod routes;
mod run_numbers;
mod running_store;
pub mod shares;
mod transfer;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use sluice_base::sys::{clock, file, modes};
use sluice_feed::arbiter::StoredRuns;

use self::routes::Routes;
use self::running_store::Admission;
use self::transfer::Transfer;
use super::{Importer, Snapshot};
use crate::coverage::manifest::file::ManifestState;
use crate::coverage::{self, FileNotes, Import};
use crate::repair::inbox::{self, Repair, act_as_writer_of};
use crate::segments::known_runs::KnownFiles;
use crate::segments::lock::lock_directory;
use crate::segments::scan::ScanMode;
use crate::write::resume;
use crate::{Codec, Reader, SegmentSummary, StoreError, SyncPolicy, SyncSettings, SyncStore, parts};

/// The directory of the temporary file, inside the store. The next repair deletes what a kill has left.
const FOLDER_NAME: &str = ".sluice.missing";
const FILE_NAME: &str = "records.tri";
/// Blocks of 1 MiB for that file, and for each part.
const BLOCKS: usize = 8;

/// How a stopped store takes messages below the beginning of a stored run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mornings {
    /// As a run of their own. The records then need not wait for the end of the source.
    OwnRun,
    /// As late fills of that run, as a running store always does.
    Fills,
}

/// All that an import writes with.
pub struct Opened {
    pub target: Target,
    /// The store itself, or the temporary file.
    pub writer: SyncStore,
    /// The runs that the arbiter continues.
    pub stored_runs: StoredRuns,
    pub importer: Option<Box<Importer>>,
}

/// A store that no other import can change.
pub struct Target {
    /// Dropped before the lock of the repair.
    waiting: Option<Waiting>,
    repair: Option<Repair>,
}

/// The parts that an import compares and writes.
struct Place {
    store: PathBuf,
    parts: Vec<PathBuf>,
    folder: TemporaryFolder,
    /// Of the file in it.
    codec: Codec,
    /// Keeps a capture from starting in a stopped store.
    lock: Option<file::Lock>,
}

/// A store whose records wait in the temporary file.
struct Waiting {
    place: Place,
    settings: SyncSettings,
    routes: Routes,
    /// The time before its segments were read.
    opened_ns: i64,
    mornings: Mornings,
}

/// The result of [`Target::deliver`].
pub struct Delivered {
    pub messages: u64,
    /// Lines for the user, and whether each points to a fault.
    pub lines: Vec<(String, bool)>,
}

/// It is deleted with all its files.
struct TemporaryFolder(PathBuf);

impl TemporaryFolder {
    fn create(path: PathBuf) -> Result<TemporaryFolder, StoreError> {
        modes::create_new_folder(&path).map_err(|source| StoreError::io("create", &path, source))?;
        Ok(TemporaryFolder(path))
    }

    fn create_in(store: &Path) -> Result<TemporaryFolder, StoreError> {
        TemporaryFolder::create(store.join(FOLDER_NAME))
    }

    /// Deletes what a kill has left. The caller has the lock of the repair.
    fn remove_in(store: &Path) {
        drop(TemporaryFolder(store.join(FOLDER_NAME)));
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Deletes the temporary files of a killed repair, unless another one is running.
pub fn remove_leftovers(store: &Path) {
    if store.join(FOLDER_NAME).exists()
        && let Ok(_repair) = Repair::begin(store)
    {
        TemporaryFolder::remove_in(store);
    }
}

/// Whether an error names a file in which records wait before the store gets any of them.
pub fn is_about_waiting_file(error: &StoreError) -> bool {
    let (StoreError::Io { path, .. } | StoreError::Format { path, .. }) = error else { return false };
    path.ends_with(inbox::NEW_NAME) || path.ancestors().skip(1).any(|folder| folder.ends_with(FOLDER_NAME))
}

/// The store of which a directory is one part.
pub fn store_around(path: &Path) -> Option<PathBuf> {
    // A part can be a link to another disk, and a link can lead to a part.
    [std::path::absolute(path), fs::canonicalize(path)].into_iter().flatten().find_map(|part| {
        let store = parts::number_of(&part).and(part.parent())?;
        store.join(parts::COUNT_NAME).is_file().then(|| store.into())
    })
}

impl Target {
    pub fn open(path: &Path, settings: SyncSettings, mornings: Mornings) -> Result<Opened, StoreError> {
        Target::open_with(path, settings, mornings, settings.codec)
    }

    /// For one batch of a repair, which stores no pruned time again. Its temporary file has a limit, and so need not be compressed.
    pub fn open_for_batch(path: &Path, settings: SyncSettings, mornings: Mornings) -> Result<Opened, StoreError> {
        let mut opened = Target::open_with(path, settings, mornings, Codec::None)?;
        if let Some(importer) = &mut opened.importer {
            importer.snapshot.kept_from_ns = coverage::kept_from(path)?;
        }
        Ok(opened)
    }

    /// `codec` is that of the temporary file.
    fn open_with(path: &Path, settings: SyncSettings, mornings: Mornings, codec: Codec) -> Result<Opened, StoreError> {
        let repair = path.is_dir().then(|| Repair::begin(path)).transpose()?;
        TemporaryFolder::remove_in(path);
        let is_running = repair.as_ref().is_some_and(|repair| !repair.served().is_empty());
        let mut opened = match repair {
            Some(repair) if is_running || parts::has_parts(path) || mornings == Mornings::Fills => {
                let _owner = act_as_writer_of(path);
                let lock = (!is_running).then(|| lock_directory(path)).transpose()?;
                let place = Place {
                    store: path.into(),
                    parts: whole_parts(path)?,
                    folder: TemporaryFolder::create_in(path)?,
                    codec,
                    lock,
                };
                Target::open_waiting(place, settings, repair, mornings)?
            }
            repair => Target::open_directly(path, settings, repair)?,
        };
        // Retention in a store of files goes by the order of the imports, so it says nothing about a time.
        if let Some(importer) = opened.importer.as_mut().filter(|own| is_running || own.snapshot.has_live_segment()) {
            importer.snapshot.kept_from_ns = coverage::kept_from(path)?;
        }
        Ok(opened)
    }

    fn open_directly(store: &Path, settings: SyncSettings, repair: Option<Repair>) -> Result<Opened, StoreError> {
        let _owner = act_as_writer_of(store);
        let stored_runs = StoredRuns::default();
        let mut snapshot = Snapshot::default();
        let writer = SyncStore::create_after(store, settings, |files| {
            stored_runs.get_or_init(|| resume::read(store, files, true));
            snapshot.add(store, files);
        })?;
        Ok(Opened { target: Target { waiting: None, repair }, writer, stored_runs, importer: Importer::new(snapshot) })
    }

    /// The caller acts as the store's writer.
    fn open_waiting(
        place: Place,
        settings: SyncSettings,
        repair: Repair,
        mornings: Mornings,
    ) -> Result<Opened, StoreError> {
        let opened_ns = clock::utc_ns();
        let mut snapshot = Snapshot::default();
        let mut runs = BTreeMap::new();
        let mut routes = Routes::default();
        for part in &place.parts {
            let files = files_without_lock(part)?;
            resume::add_newest(&mut runs, resume::read(part, &files, true));
            snapshot.add(part, &files);
            let is_writable = is_writable(&place.store, part, &files, &repair);
            routes.add(part.clone(), files, is_writable);
        }

        let temporary =
            SyncSettings { sync: SyncPolicy::Never, codec: place.codec, blocks_in_flight: BLOCKS, ..settings };
        let writer = SyncStore::create(&place.folder.0.join(FILE_NAME), temporary)?;
        let waiting = Waiting { place, settings, routes, opened_ns, mornings };
        Ok(Opened {
            writer,
            target: Target { waiting: Some(waiting), repair: Some(repair) },
            stored_runs: StoredRuns::new(runs.into()),
            importer: Some(Box::new(Importer { snapshot, ..Importer::default() })),
        })
    }

    /// Whether the records need [`Target::deliver`] to reach the store.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Moves the closed temporary file into the parts. `is_covered` accepts the unfinished imports that this one has repeated.
    pub fn deliver(
        mut self,
        importer: &mut Importer,
        notes: &FileNotes,
        is_covered: &dyn Fn(&Import) -> bool,
    ) -> Result<Delivered, StoreError> {
        let (Some(waiting), Some(repair)) = (&mut self.waiting, &self.repair) else {
            unreachable!("the caller has asked whether records wait")
        };
        let mut lines = Vec::new();
        let mut ended = Vec::new();
        for (part, path) in waiting.routes.writable() {
            let mut imports = ManifestState::read(path)?.imports();
            imports.retain(is_covered);
            lines.extend(importer.keep_reached(&mut imports, path).into_iter().map(|line| (line, false)));
            ended.extend(imports.into_iter().map(|import| (part, import)));
        }

        let admission = match (repair.served(), waiting.mornings) {
            ([], Mornings::OwnRun) => Admission::default(),
            ([], Mornings::Fills) => Admission::of_stopped_store(importer)?,
            _ => Admission::decide(importer, &waiting.place.store, waiting.opened_ns)?,
        };
        let file = waiting.place.folder.0.join(FILE_NAME);
        let mut transfer = Transfer::new(waiting, repair, admission, notes);
        if file.exists() {
            transfer.records(&file)?;
        }
        transfer.notes(notes)?;
        transfer.end_laps()?;
        ended.iter().try_for_each(|(part, import)| transfer.end_import(*part, import))?;
        lines.extend(transfer.lines());
        Ok(Delivered { messages: transfer.close()?, lines })
    }
}

/// The paths that can be parts. Fails if one is missing.
fn whole_parts(store: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let (paths, missing) = parts::list(store)?;
    match missing.first() {
        Some(damage) => Err(StoreError::Unsupported(format!("{damage}: a repair could store its messages twice"))),
        None => Ok(paths),
    }
}

fn is_writable(store: &Path, part: &PathBuf, files: &KnownFiles, repair: &Repair) -> bool {
    match repair.served() {
        [] => part != store || !files.others.is_empty(),
        served => served.contains(part),
    }
}

/// The files of a part as a reader sees them, all in `others`. A writer can seal and delete segments meanwhile.
fn files_without_lock(directory: &Path) -> Result<KnownFiles, StoreError> {
    let reader = match Reader::open_part(directory, ScanMode::Index, None) {
        Err(StoreError::NoStore(_)) => return Ok(KnownFiles::default()),
        reader => reader?,
    };
    let mut known = KnownFiles { is_live: reader.is_live(), ..KnownFiles::default() };
    for segment in reader.segments().iter().filter(|segment| segment.summary.blocks > 0) {
        known.runs.add(&segment.summary);
        // The last block of a live segment can be from a repair.
        let summary = SegmentSummary { stamp_source: segment.info.stamp_source, ..segment.summary.clone() };
        known.others.push((segment.path.clone(), summary));
    }
    Ok(known)
}
