//! Recovers files after a crash: seals incomplete segments, and renames files that contain no record.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::units::quoted_path;
use sluice_base::wire::tri::{BlockError, MAGIC, SECTOR_BYTES, pad};

use crate::StoreError;
use crate::segments::file_list::{EMPTY_SUFFIX, SegmentFile};
use crate::segments::scan::{Damage, ScanMode, read_footer, read_info, read_info_and_format, scan};
use crate::segments::seal::seal;
use crate::segments::written::{end_of_data, forget_zeros};

/// Bytes that are read at once from a file without a readable header.
const LOOK_BYTES: usize = 1024 * 1024;

/// Seals a segment that a crash left: reads every block, writes a footer for the complete ones, and gives the file its final name. Deletes
/// a file without a record. If every block is damaged, the file is sealed too, so that its bytes stay until retention deletes them. Returns
/// the path, the number of records and the damage.
///
/// # Errors
/// [`StoreError::Kept`] when the first block cannot be read (damaged, or of another version), but something follows it. The file stays as
/// it is.
pub fn recover(path: &Path) -> Result<(PathBuf, u64, Vec<Damage>), StoreError> {
    let file = file::open_existing(path).map_err(|source| StoreError::io("open", path, source))?;
    let scanned = match scan(&file, path, ScanMode::Full, false) {
        Ok(scanned) => scanned,
        Err(StoreError::Format { source, .. }) => {
            // The process ended while it made the file: it has no header, and nothing follows.
            if !matches!(source, BlockError::Version(_)) && !holds_bytes(&file, path)? {
                return delete_empty(path);
            }
            return Err(StoreError::Kept { path: path.into(), source });
        }
        Err(error) => return Err(error),
    };
    if scanned.index.blocks.is_empty() && scanned.damage.is_empty() {
        return delete_empty(path);
    }
    let text = path.as_os_str().to_str().ok_or_else(|| {
        StoreError::io("rename", path, io::Error::new(io::ErrorKind::InvalidInput, "its name is not UTF-8"))
    })?;
    let sealed = PathBuf::from(text.trim_suffix(".partial"));
    if sealed != path && sealed.exists() {
        return Err(StoreError::Unsupported(format!(
            "{text} is an earlier state of a sealed segment, as rsync without --delete leaves it: \
             delete the .partial file if `sluice store verify {}` passes",
            quoted_path(&sealed)
        )));
    }

    let torn = scanned.damage.iter().map(|damage| damage.offset + damage.bytes).max().unwrap_or(0);
    // The footer must not overwrite a damaged block: a user may still want its bytes.
    let end = scanned.end.max(pad(torn as usize) as u64);
    let (_, format) = read_info_and_format(&file, path)?;
    let footer = scanned.index.encode_footer(format, &scanned.info, end);
    seal(&file, path, &sealed, &footer, end)?;
    Ok((sealed, scanned.index.records(), scanned.damage))
}

fn delete_empty(path: &Path) -> Result<(PathBuf, u64, Vec<Damage>), StoreError> {
    fs::remove_file(path).map_err(|source| StoreError::io("delete", path, source))?;
    Ok((path.into(), 0, Vec::new()))
}

/// Whether the file has content behind the first sector. Preallocated space without content reads as zeros.
pub(crate) fn holds_bytes(file: &File, path: &Path) -> Result<bool, StoreError> {
    let io = |source| StoreError::io("read", path, source);
    forget_zeros(file);
    let end = end_of_data(file).map_err(io)?;

    let mut window = vec![0; LOOK_BYTES];
    let mut at = SECTOR_BYTES as u64;
    while let Some(data) = file::next_data(file, at).map_err(io)?.filter(|data| *data < end) {
        at = at.max(data);
        let have = file::read_at(file, &mut window, at).map_err(io)?;
        if window[..have].iter().any(|&byte| byte != 0) {
            return Ok(true);
        }
        if have == 0 {
            break;
        }
        at += have as u64;
    }
    Ok(false)
}

/// Whether a file contains no record: it is empty, contains only zeros, is cut inside its header, or has only a header. A power cut
/// leaves such files when the file system wrote the name but not the data.
pub(crate) fn holds_nothing(file: &File, path: &Path) -> Result<bool, StoreError> {
    let mut head = [0; SECTOR_BYTES];
    let have = file::read_at(file, &mut head, 0).map_err(|source| StoreError::io("read", path, source))?;
    let head = &head[..have];
    let begins = head.iter().all(|&byte| byte == 0) || head.starts_with(&MAGIC) || MAGIC.starts_with(head);
    // The header of a later version may mean something else.
    let other = matches!(read_info(file, path), Err(StoreError::Format { source: BlockError::Version(_), .. }));
    Ok(begins && !other && !holds_bytes(file, path)?)
}

/// Whether a file contains a readable block of records. A file of a later version counts: only that version can read it.
///
/// # Errors
/// When the file cannot be opened or read.
pub(crate) fn holds_records(path: &Path) -> Result<bool, StoreError> {
    let file = File::open(path).map_err(|source| StoreError::io("open", path, source))?;
    let found = read_info(&file, path).and_then(|info| match read_footer(&file, path, &info)? {
        Some(index) => Ok(!index.blocks.is_empty()),
        None => scan(&file, path, ScanMode::Index, false).map(|scan| !scan.index.blocks.is_empty()),
    });
    match found {
        Err(StoreError::Format { source, .. }) => Ok(matches!(source, BlockError::Version(_))),
        found => found,
    }
}

/// Renames sealed files without records, so that no command reads them again. Their names still show the loss. Returns a log line for each.
pub(crate) fn set_aside(files: &mut Vec<SegmentFile>, unreadable: &[PathBuf]) -> Result<Vec<String>, StoreError> {
    let mut messages = Vec::new();
    for path in unreadable {
        let Ok(file) = File::open(path) else { continue };
        if !holds_nothing(&file, path)? {
            continue;
        }
        let mut name = path.as_os_str().to_os_string();
        name.push(EMPTY_SUFFIX);
        fs::rename(path, &name).map_err(|source| StoreError::io("rename", path, source))?;
        files.retain(|file| file.path != *path);
        messages.push(format!(
            "{} is empty (a power failure can leave such files): renamed it to {}",
            path.display(),
            Path::new(&name).display()
        ));
    }
    Ok(messages)
}
