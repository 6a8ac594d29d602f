//! Writes the file for the inbox of one part.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{AtomicFile, Durability};
use sluice_base::sys::file;
use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::Marks;
use xxhash_rust::xxh3::Xxh3;

use super::format::{self, Head, NAME, NEW_NAME, Points, RECORDS_AT, Record, STREAMS_MAX, TABLE_BYTES_MAX, Table};
use crate::coverage::Import;
use crate::segments::owner;
use crate::streams::seen_ranges::numbers_of;
use crate::{RecordKind, RecordMeta, StoreError};

/// Bytes of one write.
const BUFFER_BYTES: usize = 256 << 10;

/// The records and marks that a part lacks. Its writer sees them only after [`Repair::deliver`](super::Repair::deliver).
pub struct InboxFile {
    part: PathBuf,
    file: AtomicFile,
    buffer: Vec<u8>,
    written_bytes: u64,
    checksum: Box<Xxh3>,
    table: Table,
    /// The places in the table's streams.
    by_key: HashMap<String, u32>,
    by_stream: HashMap<StreamId, u32>,
    envelope: Vec<u8>,
}

impl InboxFile {
    pub(super) fn create(part: &Path, first_segment: u64) -> Result<InboxFile, StoreError> {
        let path = part.join(NEW_NAME);
        let failed = |source| StoreError::io("create", &path, source);
        let mut file = AtomicFile::create(&path).map_err(failed)?;
        owner::give_to_writer_of(part, file.file());
        file.file().write_all(&[0; RECORDS_AT as usize]).map_err(failed)?;
        Ok(InboxFile {
            part: part.into(),
            file,
            buffer: Vec::new(),
            written_bytes: 0,
            checksum: Box::default(),
            table: Table { first_segment, ..Table::default() },
            by_key: HashMap::new(),
            by_stream: HashMap::new(),
            envelope: Vec::new(),
        })
    }

    /// Gives a key to the next records of a stream.
    pub fn stream_begin_key(&mut self, stream: StreamId, key: &str) {
        let place = self.by_key.entry(key.into()).or_insert_with(|| {
            self.table.streams.push((key.into(), 0));
            self.table.streams.len() as u32 - 1
        });
        self.by_stream.insert(stream, *place);
    }

    /// Sets the packet of the next messages.
    pub fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        self.envelope.clear();
        if let Some(envelope) = envelope {
            format::encode_envelope(envelope, &mut self.envelope);
        }
    }

    pub fn append(&mut self, meta: &RecordMeta, body: &[u8]) -> Result<(), StoreError> {
        if self.table.streams.len() > STREAMS_MAX {
            return Err(too_many_runs());
        }
        let place = *self.by_stream.get(&meta.stream).expect("the stream has a key");
        if let Some((_, last)) = numbers_of(meta, body) {
            let (_, below) = &mut self.table.streams[place as usize];
            *below = last.saturating_add(1).max(*below);
        }
        let envelope = if meta.kind == RecordKind::Message { &self.envelope[..] } else { &[] };
        Record { meta: RecordMeta { stream: StreamId(place), ..*meta }, body, envelope }.encode(&mut self.buffer);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer().map_err(|source| StoreError::io("write", &self.part.join(NEW_NAME), source))?;
        }
        Ok(())
    }

    /// Adds the heartbeats and the end mark of a stream.
    pub fn mark(&mut self, key: &str, marks: Marks) {
        self.table.marks.push((key.into(), Points::of(&marks)));
        if !marks.gap_edges.is_empty() {
            let edges = marks.gap_edges.iter().map(|point| (point.next, point.at_ns));
            self.table.gap_edges.push((key.into(), edges.collect()));
        }
        self.table.lags.extend(marks.lags.iter().map(|lag| (key.into(), lag.from.next, lag.from.at_ns, lag.millis)));
    }

    /// Tells that packets with a wrong checksum were kept between two capture times.
    pub fn kept_damaged(&mut self, packets: u64, times: (i64, i64)) {
        self.table.damaged.push((packets, times));
    }

    /// Ends the laps of a recorder within these times, once all records are durable.
    pub fn lap_repaired(&mut self, times: (i64, i64)) {
        self.table.repaired_laps.push(times);
    }

    /// Ends an earlier import, once all records are durable.
    pub fn import_ends(&mut self, import: &Import) {
        self.table.ended_imports.push(import.clone());
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.file().write_all(&self.buffer)?;
        self.checksum.update(&self.buffer);
        self.written_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Puts the file into the inbox. Returns its part, and the open file for the answer.
    pub(super) fn commit(mut self) -> Result<(PathBuf, File), StoreError> {
        let table = serde_json::to_vec(&self.table).expect("numbers and texts");
        let table_bytes = table.len() as u64;
        if table_bytes > TABLE_BYTES_MAX || self.table.streams.len() > STREAMS_MAX {
            return Err(too_many_runs());
        }
        let path = self.part.join(NAME);
        let failed = |source| StoreError::io("write", &path, source);
        self.buffer.extend(table);
        self.write_buffer().map_err(failed)?;
        let head =
            Head { records_bytes: self.written_bytes - table_bytes, table_bytes, checksum: self.checksum.digest() };
        file::write_all_at(self.file.file(), &head.encode(), 0).map_err(failed)?;
        Ok((self.part, self.file.commit(&path, Durability::Data).map_err(failed)?))
    }
}

fn too_many_runs() -> StoreError {
    StoreError::Unsupported(format!("a running store takes at most {STREAMS_MAX} runs in one repair: split the source"))
}
