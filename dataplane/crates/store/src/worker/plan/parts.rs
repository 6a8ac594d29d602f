//! Opens a store with all its parts. They share the limits of retention, and the runs that the arbiters continue.
//!
//! A start with other `cores` leaves parts without a writer. They still get repair, deliveries and retention.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::{file, modes};
use sluice_feed::arbiter::StoredRuns;
use sluice_runtime::config::Store;

use super::{Importer, Opened, Snapshot, StampSource, StoreParts, open, with_writer};
use crate::archive::delivery::Destination;
use crate::parts::later_format::refuse_later_format_at_start;
use crate::parts::{COUNT_NAME, number_of};
pub use crate::retention::disk::Disks;
use crate::retention::shared::Share;
use crate::segments::file_list;
use crate::segments::lock::lock_directory;
use crate::worker::status::StoreView;
use crate::worker::store_worker::StoreWorker;
use crate::{StoreError, parts_of};

/// The writer of a store or of a part, and the runs of each of its feeds that continues them.
pub(crate) type Writer = (StoreParts, Vec<Option<StoredRuns>>);

/// The sections of the store's parts that exist on the disk. The first one is the store's own directory.
pub fn existing(store: &Store) -> Result<Vec<Store>, StoreError> {
    let (paths, _) = parts_of(&store.path)?;
    let parts = paths.iter().filter(|path| **path != store.path).filter_map(|path| number_of(path));
    Ok(std::iter::once(store.clone()).chain(parts.map(|part| store.part(part))).collect())
}

/// Makes a worker for each of the `writers`, in their order, and a view for each part.
///
/// `disks` is `None` if the process has only this store.
pub fn open_store(
    store: &Store,
    writers: Vec<Writer>,
    disks: Option<&mut Disks>,
    destinations: impl Fn(&Store) -> Result<Vec<Destination>, StoreError>,
) -> Result<(Vec<StoreWorker>, Vec<Arc<StoreView>>), StoreError> {
    refuse_later_format_at_start(&store.path)?;

    let is_written = |part: &Store| writers.iter().any(|(parts, _)| parts.settings.path == part.path);
    let mut resting: Vec<Store> = existing(store)?.into_iter().filter(|part| !is_written(part)).collect();
    modes::create_top_folder(&store.path).map_err(|source| StoreError::io("create", &store.path, source))?;
    // The store's own directory is always locked first, so that two processes never share the parts.
    let mut lock = None;
    if !is_written(store) && file_list::list(&store.path)?.is_empty() {
        lock = Some(lock_directory(&store.path)?);
        resting.remove(0);
    }
    let count = writers.len() + resting.len();
    let is_shared = count > 1 || disks.is_some();
    let mut shares = Share::of(count, writers.len() as u64).into_iter().filter(|_| is_shared);
    let mut own_disks = Disks::default();
    let disks = disks.unwrap_or(&mut own_disks);
    let stored: Vec<StoredRuns> = writers.iter().flat_map(|(_, stored)| stored).flatten().cloned().collect();
    let (mut runs, parts) = (BTreeMap::new(), writers.len());
    let of_files = writers.iter().filter(|(parts, _)| parts.stamp_source == StampSource::File);
    let mut snapshot: Vec<Snapshot> = of_files.map(|_| Snapshot::default()).collect();
    let mut open_part = |part: &Store, writer: Option<&StoreParts>| -> Result<Opened, StoreError> {
        let mut share = shares.next();
        if let Some(share) = &mut share {
            share.disk = Some(disks.join(&part.path, part.free_min.0 > 0)?);
        }
        let runs = (!stored.is_empty()).then_some(&mut runs);
        open(part, writer, destinations(part)?, share, runs, &mut snapshot)
    };
    let (mut workers, mut views) = (Vec::new(), Vec::new());
    let own = resting.first().filter(|part| part.path == store.path).map(|part| open_part(part, None)).transpose()?;
    for (parts, stored) in writers {
        let opened = open_part(&parts.settings, Some(&parts))?;
        let (worker, view) = with_writer(parts, opened)?;
        workers.push(worker.with_stored_runs(stored));
        views.push(view);
    }
    let rest = resting.iter().filter(|part| part.path != store.path).map(|part| open_part(part, None));
    for (part, opened) in resting.iter().zip(own.map(Ok).into_iter().chain(rest)) {
        let opened = opened?;
        let view = opened.view(part, &[], 0).0;
        views.push(StoreView { _resting: Some(Mutex::new(opened.files)), ..view });
    }
    workers.iter_mut().zip(snapshot).for_each(|(worker, snapshot)| worker.compare_with(Importer::new(snapshot)));
    if parts > 1 {
        note_count(&store.path, parts)?;
    }
    workers.iter_mut().try_for_each(StoreWorker::open_inbox)?;
    stored.iter().for_each(|stored| _ = stored.get_or_init(|| runs.clone()));
    let (whole, lock) = (Arc::new((store.name.clone(), store.path.display().to_string())), lock.map(Arc::new));
    let views = views.into_iter().map(|view| StoreView { whole: whole.clone(), _lock: lock.clone(), ..view });
    Ok((workers, views.map(Arc::new).collect()))
}

/// Writes the number of parts, unless the file has a higher one. With it, readers see that the last part is missing.
fn note_count(store: &Path, parts: usize) -> Result<(), StoreError> {
    let path = store.join(COUNT_NAME);
    let noted = file::read_small(&path, 32).ok().and_then(|text| str::from_utf8(&text).ok()?.trim().parse().ok());
    if noted.is_some_and(|noted: usize| noted >= parts) {
        return Ok(());
    }
    // The directories of the parts must be durable before the number is.
    file::sync_directory(store)
        .and_then(|()| durable::write(&path, ".partial", format!("{parts}\n").as_bytes(), Durability::Data))
        .map_err(|source| StoreError::io("write", &path, source))
}
