//! Keeps a reader current with a directory that a server writes. Opening it again for each ledger would read the complete open segment.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Reader;
use crate::archive::directory::{DirectoryError, FileBytes, at, number_of};
use crate::archive::format;

/// The state of a segment's file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Seen {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

/// A directory's segments at the last check.
pub struct Watch {
    directory: PathBuf,
    seen: BTreeMap<u64, Seen>,
}

impl Watch {
    pub fn new(directory: &Path) -> Watch {
        Watch { directory: directory.into(), seen: BTreeMap::new() }
    }

    /// Gives the reader the directory's new ledgers. False: no file has changed.
    pub(crate) fn refresh(&mut self, reader: &mut Reader) -> Result<bool, DirectoryError> {
        let now = self.segments().map_err(at(&self.directory))?;
        if now == self.seen {
            return Ok(false);
        }
        let changed: Vec<u64> = now.keys().copied().filter(|number| now.get(number) != self.seen.get(number)).collect();
        let is_appended = match changed[..] {
            [number] if now.keys().eq(self.seen.keys()) => {
                let (before, now) = (self.seen[&number], now[&number]);
                let has_grown = before.inode == now.inode && before.bytes <= now.bytes;
                has_grown && append(reader, number, now.bytes).map_err(at(&self.directory))?
            }
            _ => false,
        };
        if !is_appended {
            *reader = Reader::on_demand(&self.directory)?;
        }
        self.seen = now;
        Ok(true)
    }

    fn segments(&self) -> io::Result<BTreeMap<u64, Seen>> {
        let mut segments = BTreeMap::new();
        for entry in std::fs::read_dir(&self.directory)? {
            let entry = entry?;
            // Retention may delete a file between the two calls.
            if let (Some(number), Ok(file)) = (entry.file_name().to_str().and_then(number_of), entry.metadata()) {
                let changed = (file.mtime(), file.mtime_nsec());
                segments.insert(number, Seen { inode: file.ino(), bytes: file.len(), changed });
            }
        }
        Ok(segments)
    }
}

/// Adds the records after the latest ledger. False: the segment has changed in another way.
fn append(reader: &mut Reader, number: u64, bytes: u64) -> io::Result<bool> {
    let Some(mut latest) = reader.records.last().filter(|latest| latest.stored.segment == number) else {
        return Ok(false);
    };
    let Some(open) = reader.segments.get_mut(&number) else { return Ok(false) };
    open.bytes = open.bytes.max(bytes);
    let Ok(file) = open.file() else { return Ok(false) };
    let file = FileBytes { file: &file, bytes: open.bytes };
    loop {
        // An incomplete record is tried again after the next change. A seal's table is no record.
        let Ok(Ok((record, checks))) = format::read_record(&file, number, latest.stored.offset + latest.bytes()) else {
            return Ok(true);
        };
        if Some(record.stored.sequence) != latest.stored.sequence.checked_add(1) {
            return Ok(false);
        }
        if !format::check_frames(&file, &record, &checks, &mut reader.frames)? {
            return Ok(true);
        }
        reader.records.insert(record);
        latest = record;
    }
}
