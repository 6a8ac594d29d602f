//! Fetches segments in pieces, side by side. A segment gets its name only when it is complete and synced.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use sluice_base::sys::durable::{AtomicFile, Durability, with_suffix};
use sluice_base::units::counted;
use sluice_base::wire::tri::{SegmentIndex, TRAILER_BYTES, Trailer};

use super::remote::{Remote, side_by_side};
use super::segment_choice::Object;
use crate::StoreError;
use crate::coverage::manifest::notes::lock;
use crate::coverage::manifest::segment_facts::tag_of;
use crate::segments::file_list::read_metadata;
use crate::segments::scan::{ScanMode, read_footer, scan};
use crate::segments::summary::SegmentSummary;

/// Each request holds so much in memory, and a failed one repeats so much.
const PIECE_BYTES: u64 = 8 << 20;
/// The most that one restore fetches. It has a list of all pieces in memory.
const TOTAL_BYTES_MAX: u64 = 64 << 40;
/// No reader takes a file with this suffix for a segment.
pub(crate) const TEMPORARY_SUFFIX: &str = ".restoring";

pub(crate) struct Download {
    key: String,
    path: PathBuf,
    pub object: Object,
    /// The file while it grows, and the bytes that it has.
    growing: Mutex<(Option<AtomicFile>, u64)>,
}

impl Download {
    pub(crate) fn new(key: String, store: &Path, object: Object) -> Download {
        Download { path: store.join(&key), key, object, growing: Mutex::default() }
    }

    /// Whether an earlier restore has fetched it without damage.
    pub(crate) fn is_done(&self) -> bool {
        let Some(local) = read_metadata(&self.path) else { return false };
        let sealed = self.object.subject.map(|subject| (subject.file_bytes, subject.modified_ns));
        sealed == Some((local.bytes, local.modified_ns))
            || File::open(&self.path).is_ok_and(|file| matches!(self.damage_in(&file), Ok(None)))
    }

    /// Tests each checksum.
    fn damage_in(&self, file: &File) -> Result<Option<String>, StoreError> {
        let scanned = match scan(file, &self.path, ScanMode::Full, false) {
            Err(StoreError::Format { source, .. }) => return Ok(Some(source.to_string())),
            scanned => scanned?,
        };
        if (scanned.info.number, tag_of(&scanned.info.uuid)) != self.object.name {
            return Ok(Some("it has the content of another segment".into()));
        }
        let Some(footer) = read_footer(file, &self.path, &scanned.info)? else {
            return Ok(Some("its end is cut or damaged".into()));
        };
        let is_whole = |offset: u64| scanned.index.blocks.binary_search_by_key(&offset, |block| block.offset).is_ok();
        let damaged = footer.blocks.iter().find(|block| !is_whole(block.offset));
        Ok(damaged.map(|block| format!("the block at byte {} is damaged", block.offset)))
    }

    /// Writes a piece. The last one completes the file, and returns its damage.
    fn add(&self, offset: u64, bytes: &[u8]) -> Result<Option<String>, StoreError> {
        let failed = |source| StoreError::io("write", &self.path, source);
        let (slot, written) = &mut *lock(&self.growing);
        let create = || AtomicFile::create(&with_suffix(&self.path, TEMPORARY_SUFFIX));
        let mut new = slot.take().map_or_else(create, Ok).map_err(failed)?;
        new.file().write_all_at(bytes, offset).map_err(failed)?;
        *written += bytes.len() as u64;
        if *written < self.object.bytes {
            *slot = Some(new);
            return Ok(None);
        }
        assert_eq!(*written, self.object.bytes, "each piece comes once");
        let damage = self.damage_in(new.file())?;
        if let Some(subject) = self.object.subject.filter(|_| damage.is_none()) {
            // With the date of its seal, readers and the next restore need not open it. Without it, they are only slower.
            let _ = new.file().set_modified(UNIX_EPOCH + Duration::from_nanos(subject.modified_ns.unsigned_abs()));
        }
        // A damaged segment stays too, because its other blocks are readable.
        new.commit(&self.path, Durability::Data).map_err(failed)?;
        Ok(damage)
    }
}

/// Returns a line for each damaged segment. `progress` gets the bytes so far, and their total.
///
/// A thaw takes hours. So a cold segment does not stop the others, and the error names all of them.
pub(crate) fn fetch(
    remote: &Remote,
    downloads: &[&Download],
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<Vec<String>, StoreError> {
    let total = downloads.iter().map(|download| download.object.bytes).fold(0, u64::saturating_add);
    if total > TOTAL_BYTES_MAX {
        let limit = TOTAL_BYTES_MAX >> 40;
        return Err(StoreError::Unsupported(format!("one restore fetches at most {limit} TiB: give a shorter time")));
    }
    let mut pieces = Vec::new();
    for &download in downloads {
        pieces.extend((0..download.object.bytes.max(1)).step_by(PIECE_BYTES as usize).map(|offset| (download, offset)));
    }
    let done = Mutex::new(0);
    let cold = Mutex::new(BTreeSet::new());
    progress(0, total);
    let damage = side_by_side(&pieces, &|&(download, offset)| {
        if lock(&cold).contains(&download.key) {
            return Ok(None);
        }
        let range = offset..download.object.bytes.min(offset + PIECE_BYTES);
        let Some(bytes) = remote.get_range(&download.key, range)? else {
            lock(&cold).insert(download.key.clone());
            return Ok(None);
        };

        let damage = download.add(offset, &bytes)?;
        let mut done = lock(&done);
        *done += bytes.len() as u64;
        progress(*done, total);
        Ok(damage.map(|what| format!("{}: {what}", remote.name_of(&download.key))))
    })?;

    let cold = lock(&cold);
    if !cold.is_empty() {
        return Err(cold_error(remote, &cold));
    }
    Ok(damage.into_iter().flatten().collect())
}

/// Each URL has a line of its own, for a script.
fn cold_error(remote: &Remote, keys: &BTreeSet<String>) -> StoreError {
    let segments = counted(keys.len() as u64, "segment");
    let lines = String::from_iter(keys.iter().map(|key| format!("\n{}", remote.name_of(key))));
    let what = format!("cold storage has {segments} of this time: thaw each one, and repeat the command:{lines}");
    StoreError::io("read", Path::new(&remote.name), std::io::Error::other(what))
}

/// The capture times of a segment, from its footer. `None` if that is damaged, in cold storage, or larger than a piece.
pub(crate) fn times_of(remote: &Remote, key: &str, bytes: u64) -> Result<Option<(i64, i64)>, StoreError> {
    let tail = remote.get_range(key, bytes.saturating_sub(TRAILER_BYTES as u64)..bytes)?;
    let Some(trailer) = tail.and_then(|tail| Trailer::parse(&tail).ok()) else { return Ok(None) };
    let end = trailer.footer_offset.saturating_add(trailer.footer_bytes.into());
    if end > bytes || u64::from(trailer.footer_bytes) > PIECE_BYTES {
        return Ok(None);
    }
    let Some(footer) = remote.get_range(key, trailer.footer_offset..end)? else { return Ok(None) };
    Ok(SegmentIndex::parse_footer(&footer).ok().and_then(|(_, index)| SegmentSummary::of(&index).times()))
}
