//! Reads the ring that an earlier process left at a path: its source and its records.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use sluice_base::sys::shared_memory::RingFile;
use sluice_base::units::quoted_path;
use sluice_base::wire::ring::{HEADER_BYTES, Header, offset};

use super::raw::{RawRead, RawReader};

/// A ring file without a writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ExistingRing {
    /// The incarnation of its source; 0 if unknown.
    pub incarnation: u64,
    /// Whether a mirror wrote it, not a producer on this host.
    pub is_copy: bool,
    /// The number of its source ([`source_number`]); 0 if unknown.
    pub source: u32,
    /// The first and the last record in it; `None` if it is empty.
    pub records: Option<(u64, u64)>,
}

impl ExistingRing {
    /// Reads the ring at `path`; `None` if there is no ring, or if another process writes it.
    pub fn at(path: &Path) -> Option<ExistingRing> {
        let mut bytes = [0; HEADER_BYTES];
        let mut file = File::open(path).ok()?;
        file.read_exact(&mut bytes).ok()?;
        let header = Header::parse(&bytes, file.metadata().ok()?.len()).ok()?;
        if !RingFile::open(path, false).ok()?.creator_is_gone() {
            return None;
        }
        let source = u32::from_le_bytes(*bytes[offset::SOURCE..].first_chunk()?);
        let last = header.write_seq;
        let records = (last > 0).then(|| oldest(path)).flatten().filter(|first| *first <= last);
        Some(ExistingRing {
            incarnation: header.incarnation,
            is_copy: header.geometry.is_sparse(),
            source,
            records: records.map(|first| (first, last)),
        })
    }

    /// Why a mirror of `source` may not replace the ring; `None` if it may.
    pub fn refusal(&self, path: &Path, source: u32) -> Option<String> {
        let (first, last) = self.records?;
        let whose = match self.is_copy {
            false => "of a producer on this host",
            true if self.source != 0 && self.source != source => "copied from another source",
            true => return None,
        };
        let word = quoted_path(path);
        let path = path.display();
        Some(format!(
            "ring {path} has records {first} to {last} {whose}, which sluice does not replace: name another file, or delete this one with \"rm {word}\""
        ))
    }
}

/// The oldest record in a ring file.
fn oldest(path: &Path) -> Option<u64> {
    let reader = RawReader::open(path, false).ok()?;
    let (mut next, mut record) = (reader.oldest(), Vec::new());
    while next <= reader.head() {
        record.clear();
        next = match reader.read(next, &mut record) {
            RawRead::Record => return Some(next),
            RawRead::Lapped { oldest } => oldest.max(next + 1),
            RawRead::Absent { next: there } => there.max(next + 1),
            RawRead::NotYet => return None,
        };
    }
    None
}

/// The number of a source's name in a ring's header; never 0.
pub(super) fn source_number(name: &str) -> u32 {
    let hash = blake3::hash(name.as_bytes());
    u32::from_le_bytes(*hash.as_bytes().first_chunk().expect("32 bytes")).max(1)
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ring::{Geometry, RingLayoutRequest, Stride};

    use super::*;
    use crate::raw::{RawSettings, RawWriter};

    #[test]
    fn records_of_another_source_are_not_replaced() {
        let shape = RingLayoutRequest {
            capacity: 8,
            record_bytes: 16,
            record_align: 8,
            schema_sig: 0,
            lossless: false,
            readers_max: 0,
            sparse: false,
            stride: Stride::Exact,
            arena_bytes: None,
        };
        let geometry = Geometry::of(&shape).expect("sound");
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("copy");
        assert_eq!(ExistingRing::at(&path), None);
        let settings = RawSettings { keep: true, ..RawSettings::default() };
        let mut ring = RawWriter::create(&path, &geometry, 5, 77, &settings).expect("makes it");
        ring.set_source(source_number("one:1"));
        ring.publish();
        assert_eq!(ExistingRing::at(&path), None, "it is being written");
        drop(ring);
        let empty = ExistingRing::at(&path).expect("there");
        assert_eq!((empty.records, empty.incarnation, empty.is_copy), (None, 77, true));
        assert_eq!(empty.refusal(&path, source_number("two:1")), None);
        let mut ring = RawWriter::adopt(&path, &geometry, &settings).expect("free").expect("the same");
        for _ in 0..10 {
            ring.write(&[1; 16], &[]).expect("no blob");
        }
        ring.publish();
        drop(ring);
        let left = ExistingRing::at(&path).expect("there");
        assert_eq!(left.records, Some((7, 14)));
        assert_eq!(left.refusal(&path, source_number("one:1")), None);
        let refusal = left.refusal(&path, source_number("two:1")).expect("another's");
        assert!(
            refusal.contains("has records 7 to 14 copied from another source") && refusal.contains("rm "),
            "{refusal}"
        );
    }
}
