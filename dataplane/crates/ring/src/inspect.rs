//! The state of a ring: its header, its readers and its producer. Maps the ring read-only and changes nothing.

use std::path::Path;
use std::sync::atomic::Ordering;

use sluice_base::sync::reader_registry::NAME_BYTES;
use sluice_base::sys::clock::monotonic_ns;
use sluice_base::sys::shared_memory::process_exists;
use sluice_base::wire::ring::{HEADER_BYTES, Header, REGISTRY_ENTRY_BYTES, offset};

use super::error::RingError;
use super::mapping::{MappedRing, WritablePart};
use super::producer_liveness::{Producer, STALL_AFTER_NS};
use super::raw::RawReader;

/// The end of the registered name of a reader that takes overwritten records from a store.
pub(crate) const STORE_SUFFIX: &str = "+store";

/// The name under which a reader with a store registers.
pub fn name_with_store(name: &str) -> String {
    let mut name = name.to_string();
    while name.len() + STORE_SUFFIX.len() >= NAME_BYTES {
        name.pop();
    }
    name + STORE_SUFFIX
}

/// One entry of the reader registry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReaderStatus {
    /// The reader's process number.
    pub pid: u32,
    /// The reader's name.
    pub name: String,
    /// Whether a lossless producer waits for this reader.
    pub active: bool,
    /// The next sequence of the reader.
    pub cursor: u64,
    /// Whether a process has this number (in this PID namespace).
    pub exists: bool,
}

/// The state of a ring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspected {
    /// The ring's header.
    pub header: Header,
    /// Bytes of the file.
    pub file_bytes: u64,
    /// The last published sequence; 0 while there is none.
    pub head: u64,
    /// The oldest sequence that can still be read.
    pub oldest: u64,
    /// Sleeping readers.
    pub sleepers: u32,
    /// Time since the producer's last heartbeat, ms; `None` if it has none.
    pub heartbeat_age_ms: Option<u32>,
    /// The producer's state.
    pub producer: Producer,
    /// Registered readers.
    pub readers: Vec<ReaderStatus>,
}

impl Inspected {
    /// Whether a slot can lie across two cache lines although it would fit into one. Every read then loads two.
    pub fn slots_straddle_lines(&self) -> bool {
        let bytes = self.header.geometry.element_size;
        !bytes.is_multiple_of(64) && !64_u32.is_multiple_of(bytes)
    }
}

/// Reads the state of the ring at `path`.
///
/// # Errors
/// No such file, or an unknown format.
pub fn inspect(path: &Path) -> Result<Inspected, RingError> {
    // Touches only the pages that the answer needs.
    let (view, header, mapping) = MappedRing::open_mapped(path, WritablePart::ReadOnly, false)?;
    let sleepers = mapping.read_half(offset::WAITING).load(Ordering::Acquire);
    let (_, beat) = view.life();
    let now = monotonic_ns();
    let now_ms = (now / 1_000_000) as u32;
    let entries = 0..header.geometry.registry_count as usize;
    let file_bytes = view.file.as_ref().map_or(0, |file| file.bytes());
    let mut reader = RawReader::of(view);
    let heartbeat_age_ms = (beat != 0).then(|| now_ms.wrapping_sub(beat));
    Ok(Inspected {
        file_bytes,
        head: reader.head(),
        oldest: reader.geometry().oldest(reader.head()),
        sleepers,
        heartbeat_age_ms,
        producer: match reader.producer(now) {
            // A single check cannot see the heartbeat change, but its age shows a stall. This does not work across time namespaces.
            Producer::Alive if heartbeat_age_ms.is_some_and(is_old) => Producer::Stalled,
            found => found,
        },
        readers: entries.filter_map(|index| entry(&mapping, index)).collect(),
        header,
    })
}

/// The first record that a reader can get, and the number of such records. Sequences that a mirror never had do not count, nor do
/// records whose blob is overwritten. For such rings it reads every slot.
pub fn held_records(path: &Path) -> Result<(u64, u64), RingError> {
    let view = MappedRing::open(path, WritablePart::ReadOnly, false)?;
    let head = view.head();
    let oldest = view.geometry.oldest(head);
    // Reading a missing page would create it.
    let has_pages = view.file.as_ref().is_some_and(|file| file.has_all_pages());
    if !has_pages || !(view.geometry.is_sparse() || view.geometry.has_arena()) {
        return Ok((oldest, head + 1 - oldest));
    }
    let mut held = (oldest..=head).filter(|sequence| is_held(&view, *sequence));
    Ok(held.next().map_or((head + 1, 0), |first| (first, 1 + held.count() as u64)))
}

/// Whether the ring has the record, and its blob.
fn is_held(view: &MappedRing, sequence: u64) -> bool {
    use sluice_base::sync::slots::SlotRead;
    use sluice_base::wire::ring::Descriptor;

    let is_lapped =
        |blob: Descriptor| blob.len > 0 && view.arena.as_ref().is_some_and(|arena| arena.lapped(blob.offset));
    matches!(view.descriptor(sequence), SlotRead::Record(blob) if !is_lapped(blob))
}

/// The sequence below which a reader at `cursor` can read nothing any more. Blobs can be overwritten before their slots.
pub(crate) fn first_readable(path: &Path, ring: &Inspected, cursor: u64) -> u64 {
    let (mut low, mut high) = (cursor.max(ring.oldest), ring.head + 1);
    // A sparse ring also lacks records that it never had.
    if low >= high || !ring.header.geometry.has_arena() || ring.header.geometry.is_sparse() {
        return ring.oldest;
    }
    let Ok(view) = MappedRing::open(path, WritablePart::ReadOnly, false) else { return ring.oldest };
    if view.geometry != ring.header.geometry || view.head() < ring.head || is_held(&view, low) {
        return ring.oldest;
    }
    while low < high {
        let middle = low + (high - low) / 2;
        (low, high) = if is_held(&view, middle) { (low, middle) } else { (middle + 1, high) };
    }
    low
}

/// Whether a producer with a heartbeat of this age has stalled. More than half of the counter means that the heartbeat is in the
/// future.
fn is_old(age_ms: u32) -> bool {
    i64::from(age_ms) * 1_000_000 >= STALL_AFTER_NS && age_ms <= i32::MAX as u32
}

fn entry(mapping: &sluice_base::sys::shared_memory::Mapping, index: usize) -> Option<ReaderStatus> {
    let at = HEADER_BYTES + index * REGISTRY_ENTRY_BYTES;
    let word = |field: usize| mapping.read_word(at + field).load(Ordering::Acquire);
    let [pid, active] = [at, at + 4].map(|half| mapping.read_half(half).load(Ordering::Acquire));
    let name = [24, 32, 40, 48].map(word);
    let name: Vec<u8> = name.iter().flat_map(|word| word.to_le_bytes()).take_while(|byte| *byte != 0).collect();
    (pid != 0).then(|| ReaderStatus {
        pid,
        name: String::from_utf8_lossy(&name).into_owned(),
        active: active == 1,
        cursor: word(8),
        exists: process_exists(pid),
    })
}
