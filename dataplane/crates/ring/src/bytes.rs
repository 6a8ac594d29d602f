//! Writes and reads records as bytes, for callers that do not have their type: programs in other languages, and recordings.

use std::path::Path;
use std::time::Duration;

use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::wire::ring::{DESCRIPTOR_BYTES, Descriptor, Geometry, LayoutError, signature_of};

use super::blob::BlobProducer;
use super::consumer::{ConsumerSettings, ExpectedRing, Reader, Received, RingChange, SlotState, StartAt};
use super::error::RingError;
use super::producer::{Core, RingSettings};
use super::raw::{RawReader, append_record};
use super::wait::{Wait, Waiting};
use super::writer::Writer;

/// The type of the records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordType<'a> {
    /// The size.
    pub bytes: usize,
    /// The alignment, at most 8.
    pub align: usize,
    /// The name as a Rust reader has it. `None`: readers check only the size.
    pub name: Option<&'a str>,
}

/// The layout of the records of an existing ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordLayout {
    /// Bytes of a record, with its padding.
    pub bytes: usize,
    /// Whether the records carry blobs.
    pub blobs: bool,
    /// The signature of the record type; 0 if readers check only the size.
    pub signature: u64,
}

impl RecordLayout {
    /// The layout of a ring's records.
    pub fn of(geometry: &Geometry) -> RecordLayout {
        let descriptor = if geometry.has_arena() { DESCRIPTOR_BYTES } else { 0 };
        RecordLayout {
            bytes: geometry.payload_bytes().saturating_sub(descriptor),
            blobs: geometry.has_arena(),
            signature: geometry.schema_sig,
        }
    }
}

/// Writes records as bytes. A ring has one producer.
#[derive(Debug)]
pub struct BytesProducer {
    ring: Ring,
    record_bytes: usize,
}

#[derive(Debug)]
enum Ring {
    Records(Core),
    Blobs(BlobProducer<()>),
}

impl BytesProducer {
    /// Creates a ring at `path`. With `arena_bytes` (a power of two) its records carry blobs.
    ///
    /// # Errors
    /// As [`super::RingProducer::create`].
    pub fn create(
        path: &Path,
        settings: &RingSettings,
        record: &RecordType<'_>,
        arena_bytes: Option<u64>,
    ) -> Result<BytesProducer, RingError> {
        let signature = record.name.map_or(0, |name| signature_of(name, record.bytes, record.align));
        BytesProducer::with_signature(path, settings, (record.bytes, record.align), signature, arena_bytes)
    }

    /// Creates a ring at `path` for records as another ring has them. `arena_bytes` (a power of two) counts only if they carry blobs.
    ///
    /// # Errors
    /// As [`super::RingProducer::create`].
    pub fn create_like(
        path: &Path,
        settings: &RingSettings,
        records: &RecordLayout,
        arena_bytes: u64,
    ) -> Result<BytesProducer, RingError> {
        let arena_bytes = records.blobs.then_some(arena_bytes);
        BytesProducer::with_signature(path, settings, (records.bytes, 8), records.signature, arena_bytes)
    }

    fn with_signature(
        path: &Path,
        settings: &RingSettings,
        (bytes, align): (usize, usize),
        signature: u64,
        arena_bytes: Option<u64>,
    ) -> Result<BytesProducer, RingError> {
        // The layout has 32-bit sizes. A larger size would overflow there.
        if u32::try_from(bytes).is_err() {
            let source = LayoutError::TooLarge { capacity: settings.capacity, element_bytes: bytes as u64 };
            return Err(RingError::Layout { path: path.into(), source });
        }
        let shape = settings.shape_of(bytes, align, signature, arena_bytes)?;
        let core = settings.create(path, &shape)?;
        let ring = if arena_bytes.is_some() { Ring::Blobs(BlobProducer::of(core)) } else { Ring::Records(core) };
        Ok(BytesProducer { ring, record_bytes: bytes })
    }

    /// Bytes of a record.
    pub fn record_bytes(&self) -> usize {
        self.record_bytes
    }

    /// Whether [`BytesProducer::write_next`] would return at once, with a blob of this length. Only a lossless ring can lack room.
    ///
    /// A caller that waits by itself must publish first, because its readers cannot continue otherwise.
    pub fn has_room(&mut self, blob_bytes: usize) -> bool {
        match &mut self.ring {
            Ring::Records(core) => core.is_free() || core.refresh() || (core.prune() > 0 && core.refresh()),
            Ring::Blobs(producer) => {
                producer.has_room(blob_bytes) || (producer.prune_readers() > 0 && producer.has_room(blob_bytes))
            }
        }
    }

    /// Writes the next record of a batch. [`BytesProducer::publish`] publishes the batch. A lossless producer waits for its slowest
    /// reader if necessary. `flags` and `blob` count only in a ring of blobs.
    ///
    /// # Errors
    /// The blob is longer than the arena, or the ring has no arena. Nothing is written then.
    ///
    /// # Panics
    /// If the length of `record` is wrong.
    pub fn write_next(&mut self, record: &[u8], flags: u32, blob: &[u8]) -> Result<(), RingError> {
        assert_eq!(record.len(), self.record_bytes, "a record has the size that the ring was made for");
        match &mut self.ring {
            Ring::Records(_) if !blob.is_empty() => Err(RingError::BlobTooLong { bytes: blob.len(), max: 0 }),
            Ring::Records(core) => {
                if !core.is_free() {
                    core.wait_for_readers();
                }
                let writer = &mut core.writer;
                slots::write(writer.slot(writer.next), writer.next, record);
                writer.next += 1;
                Ok(())
            }
            Ring::Blobs(producer) => producer.write(record, flags, blob.len(), |words| slots::copy_in(words, blob)),
        }
    }

    /// Publishes the records that were written, and wakes sleeping readers. Returns the last sequence.
    pub fn publish(&mut self) -> u64 {
        match &mut self.ring {
            Ring::Records(core) => {
                core.writer.publish();
                core.writer.next - 1
            }
            Ring::Blobs(producer) => producer.publish(),
        }
    }

    /// The running readers that a lossless producer waits for; 0 for other rings. Without one, it overwrites its records.
    /// So wait for this number before the first record.
    pub fn readers(&mut self) -> usize {
        match &mut self.ring {
            Ring::Records(core) => core.readers(),
            Ring::Blobs(producer) => producer.readers(),
        }
    }

    fn writer(&self) -> &Writer {
        match &self.ring {
            Ring::Records(core) => &core.writer,
            Ring::Blobs(producer) => producer.writer(),
        }
    }

    /// Updates the heartbeat, if the settings ask for it. An idle producer must call it at least every 50 ms.
    pub fn beat(&self) {
        self.writer().beat_if_asked();
    }

    /// How often the producer has made its file again, because it was deleted or replaced.
    pub fn restored_files(&self) -> u64 {
        self.writer().restored_files()
    }

    /// Whether a process serves the ring to mirrors.
    pub fn is_served(&self) -> bool {
        self.writer().is_served()
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.writer().geometry
    }
}

/// Reads the records of any ring as bytes.
#[derive(Debug)]
pub struct BytesConsumer {
    reader: Reader,
    keeps_descriptors: bool,
}

impl BytesConsumer {
    /// Attaches to the ring at `path`. A reader that follows accepts only rings with the same records.
    ///
    /// # Errors
    /// As [`super::RingConsumer::open`].
    pub fn open(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<BytesConsumer, RingError> {
        let RecordLayout { bytes, blobs, signature } = RecordLayout::of(RawReader::open(path, false)?.geometry());
        let expected = ExpectedRing {
            record_bytes: bytes,
            blobs,
            schema_sig: signature,
            type_name: "the record of the ring before",
        };
        Ok(BytesConsumer { reader: Reader::open(path, start, settings, Some(expected))?, keeps_descriptors: false })
    }

    /// As [`BytesConsumer::open`], but it follows to any ring, and a record is the whole payload of its slot.
    ///
    /// # Errors
    /// No such file, or an unknown format.
    pub fn open_any(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<BytesConsumer, RingError> {
        Ok(BytesConsumer { reader: Reader::open(path, start, settings, None)?, keeps_descriptors: true })
    }

    /// Waits for the next record, at most `timeout`. Its bytes replace the content of `out`, then those of its blob. Returns the
    /// application's flags of the blob; 0 without one.
    ///
    /// # Errors
    /// As [`super::RingConsumer::recv`].
    pub fn recv(&mut self, wait: Wait, timeout: Duration, out: &mut Vec<u8>) -> Result<Received<u32>, RingError> {
        let mut waiting = Waiting::new(wait, timeout);
        loop {
            if let Some(restart) = self.reader.take_restart() {
                return Ok(restart);
            }
            if let Some((sequence, record)) = self.try_recv(out) {
                return Ok(Received::Record { sequence, record });
            }
            if let Some(end) = self.reader.idle(&mut waiting)? {
                return Ok(end);
            }
        }
    }

    fn try_recv(&mut self, out: &mut Vec<u8>) -> Option<(u64, u32)> {
        loop {
            let sequence = self.reader.cursor;
            out.clear();
            let state = match append_record(&self.reader.view, sequence, out) {
                SlotRead::Record(true) => {
                    self.reader.pass();
                    self.reader.tell();
                    return Some((sequence, self.without_descriptor(out)));
                }
                SlotRead::Record(false) => {
                    self.reader.pass_lost();
                    continue;
                }
                SlotRead::Older => SlotState::Older,
                SlotRead::Busy => SlotState::Busy,
                SlotRead::Newer(seen) => SlotState::Newer(seen),
            };
            if !self.reader.missed(state) {
                return None;
            }
        }
    }

    /// Removes the descriptor of the blob, and returns its flags.
    fn without_descriptor(&self, out: &mut Vec<u8>) -> u32 {
        if !self.reader.view.geometry.has_arena() || self.keeps_descriptors {
            return 0;
        }
        let end = self.reader.view.geometry.payload_bytes();
        let flags = Descriptor::of_payload(&out[..end]).map_or(0, |descriptor| descriptor.flags);
        out.drain(end - DESCRIPTOR_BYTES..end);
        flags
    }

    /// Records that this reader missed, and those of them that a mirror never had.
    pub fn losses(&self) -> (u64, u64) {
        (self.reader.lapped, self.reader.skipped)
    }

    /// Published records that this reader has not read yet.
    pub fn lag(&self) -> u64 {
        self.reader.lag()
    }

    /// Whether the reader continues with the producer's next ring.
    pub fn follows(&self) -> bool {
        self.reader.follows()
    }

    /// How the reader has come to this ring; `None` in its first one.
    pub fn change(&self) -> Option<RingChange> {
        self.reader.change
    }

    /// The further loss of a reader that ends here: 1 in a copy whose mirror has stopped before the end of its ring.
    pub fn unproved_ends(&self) -> u64 {
        self.reader.has_unproved_end().into()
    }

    /// The layout of the ring.
    pub fn geometry(&self) -> &Geometry {
        &self.reader.view.geometry
    }

    /// The ring's incarnation; 0 if its producer writes none.
    pub fn incarnation(&self) -> u64 {
        self.reader.view.incarnation
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BlobConsumer, ConsumerSettings, RingConsumer, StartAt};

    fn path(name: &str) -> std::path::PathBuf {
        format!("/dev/shm/sluice-test-bytes-{name}-{}", std::process::id()).into()
    }

    #[test]
    fn typed_readers_read_what_bytes_were() {
        let settings = RingSettings { capacity: 8, ..RingSettings::default() };
        let (fixed, blobs) = (path("fixed"), path("blobs"));
        let record = RecordType { bytes: 12, align: 4, name: Some("[u32; 3]") };
        let mut producer = BytesProducer::create(&fixed, &settings, &record, None).expect("made");
        let open = ConsumerSettings::default();
        let mut reader = RingConsumer::<[u32; 3]>::open(&fixed, StartAt::Oldest, &open).expect("the same type");
        assert!(RingConsumer::<[f32; 3]>::open(&fixed, StartAt::Oldest, &open).is_err());
        for number in 1..=2_u8 {
            producer.write_next(&[number; 12], 0, &[]).expect("no blob");
        }
        assert_eq!(reader.lag(), 0);
        assert_eq!(producer.publish(), 2);
        assert_eq!([reader.try_recv(), reader.try_recv()], [Some([0x0101_0101; 3]), Some([0x0202_0202; 3])]);
        assert!(producer.write_next(&[0; 12], 0, &[1]).is_err());
        for bytes in [u32::MAX as usize, usize::MAX] {
            let record = RecordType { bytes, align: 8, name: None };
            assert!(BytesProducer::create(&blobs, &settings, &record, None).is_err(), "{bytes}");
        }
        let record = RecordType { bytes: 8, align: 8, name: None };
        let mut producer = BytesProducer::create(&blobs, &settings, &record, Some(256)).expect("made");
        let mut reader = BlobConsumer::<u64>::open(&blobs, StartAt::Oldest, &open).expect("unchecked");
        producer.write_next(&7_u64.to_le_bytes(), 5, b"body").expect("short");
        assert!(producer.write_next(&[0; 8], 0, &[0; 257]).is_err());
        producer.publish();
        let mut body = Vec::new();
        let read = reader.try_recv(&mut body).expect("published");
        assert_eq!((read.meta, read.flags, body.as_slice()), (7, 5, &b"body"[..]));
    }
}
