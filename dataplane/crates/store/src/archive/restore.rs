//! Copies a time of an archive into a local store.
//!
//! The first write marks the copy as not ended, and the last one removes that mark. So a kill leaves nothing that looks complete.

use std::fs;
use std::path::Path;

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file::LOCK_NAME;
use sluice_base::sys::modes;
use sluice_base::wire::url_secrets::without_secrets;
use sluice_runtime::config::capture::hours;

use super::fetch::download::{self, Download, TEMPORARY_SUFFIX};
use super::fetch::listing::{ListedPart, Listing};
use super::fetch::remote::{Remote, side_by_side};
use crate::coverage::manifest::restored_times::RestoredTimes;
use crate::coverage::manifest::{file, spans};
use crate::coverage::ranges::meet;
use crate::coverage::time_range::ALL_TIMES;
use crate::parts::later_format::refuse_later_format;
use crate::segments::file_list::RESTORED_NAME;
use crate::segments::lock::lock_any_directory;
use crate::streams::{channels, groups};
use crate::{StoreError, parts};

/// The result of a restore. It includes the times that the copy had before.
#[derive(Debug, Default)]
pub struct Restored {
    /// False: the archive has nothing of the time, and no copy was made.
    pub has_copy: bool,
    pub fetched_segments: u64,
    pub fetched_bytes: u64,
    /// The segments that the copy had already.
    pub kept_segments: u64,
    /// A line for each lost manifest, and for each segment that came with damage.
    pub damage: Vec<String>,
    pub warnings: Vec<String>,
}

/// Adds a time to the copy in `store`, or makes the copy. `progress` gets the bytes so far, and their total.
pub fn restore(
    url: &str,
    store: &Path,
    asked: Option<(i64, i64)>,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<Restored, StoreError> {
    let remote = Remote::open(url)?;
    let times_before = times_in(store)?;
    let times = with_time(&times_before, asked.unwrap_or(ALL_TIMES));
    let Listing { parts: mut all, part_count, missing, lost_manifests, warnings, .. } = Listing::of(&remote, &times)?;
    all.iter_mut().try_for_each(|part| add_unknown(&remote, part, &times))?;
    if missing.is_empty() && all.iter().all(|part| part.choice.numbers.is_empty()) {
        return Ok(Restored { warnings: [warnings, lost_manifests].concat(), ..Restored::default() });
    }

    refuse_later_format(store)?;
    modes::create_folder(store).map_err(|source| StoreError::io("create", store, source))?;
    let _lock = lock_any_directory(store)?;
    if times_in(store)? != times_before {
        return Err(StoreError::Locked(store.into()));
    }
    all.iter().try_for_each(|part| refuse_other_store(&remote, part, store))?;
    for part in &all {
        begin(
            part,
            &store.join(&part.folder),
            &RestoredTimes { is_ended: false, ..part.restored(&remote, &times_before) },
        )?;
        if part.folder.is_empty() && part_count > 0 {
            write(store, parts::COUNT_NAME, format!("{part_count}\n").as_bytes())?;
        }
    }
    if let Some(bytes) = remote.get(channels::FILE_NAME)? {
        write(store, channels::FILE_NAME, &bytes)?;
    }

    let mut downloads = Vec::new();
    for part in &all {
        downloads.extend(part.choice.objects.iter().map(|object| Download::new(part.key_of(object), store, *object)));
    }
    let waiting = Vec::from_iter(downloads.iter().filter(|download| !download.is_done()));
    let damage = [lost_manifests, download::fetch(&remote, &waiting, progress)?].concat();
    // The top folder comes last.
    for part in all.iter().rev() {
        write_restored_times(&store.join(&part.folder), &part.restored(&remote, &times))?;
    }
    Ok(Restored {
        has_copy: true,
        fetched_segments: waiting.len() as u64,
        fetched_bytes: waiting.iter().map(|download| download.object.bytes).sum(),
        kept_segments: (downloads.len() - waiting.len()) as u64,
        damage,
        warnings,
    })
}

fn names_in(directory: &Path) -> impl Iterator<Item = String> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name().to_string_lossy().into())
}

/// The times that a copy has. Refuses a directory with other files.
fn times_in(store: &Path) -> Result<Vec<(i64, i64)>, StoreError> {
    let harmless = [LOCK_NAME, "lost+found", &format!("{RESTORED_NAME}{TEMPORARY_SUFFIX}")];
    match RestoredTimes::read(store) {
        Some(restored) => Ok(restored.times),
        None if !store.is_file() && names_in(store).all(|name| harmless.contains(&name.as_str())) => Ok(Vec::new()),
        None => Err(StoreError::Unsupported(format!(
            "{} is neither empty nor a restored copy: choose a new directory",
            store.display()
        ))),
    }
}

/// Adds a range to the restored ranges, and joins those that touch.
///
/// A restored range includes its last nanosecond. [`hours::joined`] expects the first nanosecond after a range, so the ends move by 1.
fn with_time(times: &[(i64, i64)], new: (i64, i64)) -> Vec<(i64, i64)> {
    let all = times.iter().chain([&new]).map(|&(first_ns, last_ns)| (first_ns, last_ns.saturating_add(1)));
    let last_ns = |end_ns| if end_ns == ALL_TIMES.1 { end_ns } else { end_ns - 1 };
    hours::joined(all).into_iter().map(|(first_ns, end_ns)| (first_ns, last_ns(end_ns))).collect()
}

/// Chooses among the segments without facts. Their neighbours come too, because these prove the edges of the time.
fn add_unknown(remote: &Remote, part: &mut ListedPart, times: &[(i64, i64)]) -> Result<(), StoreError> {
    let unknown = &part.choice.unknown;
    let has_time = side_by_side(unknown, &|object| {
        let own =
            if times == [ALL_TIMES] { None } else { download::times_of(remote, &part.key_of(object), object.bytes)? };
        Ok(times.iter().any(|&asked| meet(asked, own.unwrap_or(ALL_TIMES))))
    })?;
    // The number of the object before, if that one was chosen.
    let mut before = None;
    for (index, object) in unknown.iter().enumerate() {
        let is_chosen = has_time[index.saturating_sub(1)..unknown.len().min(index + 2)].contains(&true);
        let number = object.name.0;
        if is_chosen {
            // A segment that is missing between two chosen ones is damage.
            let first = before.filter(|&before| !part.choice.has_facts_between(before, number));
            part.choice.numbers.push((first.unwrap_or(number), number));
            part.choice.objects.push(*object);
        }
        before = is_chosen.then_some(number);
    }
    Ok(())
}

fn refuse_other_store(remote: &Remote, part: &ListedPart, store: &Path) -> Result<(), StoreError> {
    let Some(old) = RestoredTimes::read(&store.join(&part.folder)) else { return Ok(()) };
    let is_same = match &part.facts {
        Some(facts) if old.id != 0 => old.id == facts.manifest.id,
        _ => {
            old.id == 0
                && (without_secrets(&old.archive) == remote.name || (part.is_empty() && old.segments.is_empty()))
        }
    };
    if is_same {
        return Ok(());
    }
    Err(StoreError::Unsupported(format!(
        "{} is not a copy of the store in {}: choose a new directory",
        store.display(),
        remote.name
    )))
}

/// Writes the facts of a part, and deletes the pieces that a killed restore has left.
fn begin(part: &ListedPart, directory: &Path, restored: &RestoredTimes) -> Result<(), StoreError> {
    modes::create_folder(directory).map_err(|source| StoreError::io("create", directory, source))?;
    for path in names_in(directory).filter(|name| name.ends_with(TEMPORARY_SUFFIX)).map(|name| directory.join(name)) {
        fs::remove_file(&path).map_err(|source| StoreError::io("delete", &path, source))?;
    }
    write_restored_times(directory, restored)?;
    let Some(facts) = &part.facts else { return Ok(()) };
    write(directory, groups::FILE_NAME, facts.groups.as_bytes())?;
    write(directory, spans::NAME, &facts.spans)?;
    write(directory, file::NAME, &facts.manifest.file())
}

fn write_restored_times(directory: &Path, restored: &RestoredTimes) -> Result<(), StoreError> {
    write(directory, RESTORED_NAME, &serde_json::to_vec(restored).expect("numbers and texts"))
}

fn write(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
    let path = directory.join(name);
    durable::write(&path, TEMPORARY_SUFFIX, bytes, Durability::DataAndName)
        .map_err(|source| StoreError::io("write", &path, source))
}
