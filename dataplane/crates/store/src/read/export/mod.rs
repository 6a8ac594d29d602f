//! Exports the records of a query as pcapng, pcap, CSV, Parquet or Arrow. Reads each file back and counts its records.
//!
//! Never does: keep a file that is not complete.

use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::Path;

use sluice_base::units::{SIDES_MAX, Side};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::tri::{NO_TIME, RecordHeader, RecordKind};
use sluice_runtime::disk::output::Packing;

pub use self::all_records::ExportError;
use self::batched::Batched;
use crate::read::query::{FoundRecord, QueryResult};
use crate::read::stream_groups;
use crate::segments::scan::Damage;
use crate::streams::groups::SideGroups;
use crate::{StoreError, StreamInfo, parse_key};

mod all_records;
#[cfg(feature = "parquet")]
mod arrow_rows;
mod batched;
#[cfg(feature = "parquet")]
mod columns;
mod csv_rows;
mod datagram;
mod end_packets;
/// The CSV line of a record, also for other commands.
pub mod csv {
    pub use super::csv_rows::hex;
    pub use super::csv_rows::{head, row, rows};
}
#[cfg(feature = "parquet")]
mod parquet_rows;
pub mod pcap;

/// The formats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// pcapng, ns, one interface per side.
    Pcapng,
    /// pcap, ns; all sides in one.
    Pcap,
    /// CSV, one row a record.
    Csv,
    /// Parquet, one row a record.
    Parquet,
    /// An Arrow IPC stream, with the columns of Parquet.
    Arrow,
    /// An Arrow IPC file, with the columns of Parquet.
    ArrowFile,
}

impl Format {
    /// Whether it has packets, and so needs the envelopes of the messages.
    pub fn is_capture(self) -> bool {
        matches!(self, Format::Pcapng | Format::Pcap)
    }

    /// Whether programs read its files from their end, so that a compressed one is of no use.
    pub fn is_read_from_end(self) -> bool {
        matches!(self, Format::Parquet | Format::ArrowFile)
    }
}

/// The result of an export, with the number of records that were read back.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Exported {
    /// Records written: messages and raw frames for captures, all records for tables.
    pub records: u64,
    /// Of these, records of each side, in the order of the sides.
    pub sides: Vec<u64>,
    /// Records that the format cannot store (gaps, begins, ends in a capture).
    pub skipped: u64,
    /// Records that were read back.
    pub read_back: u64,
    /// Parts of the store that could not be read.
    pub damage: Vec<Damage>,
}

/// The messages in an exported capture.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExportedMessages {
    /// Frames that were made from stored messages. The other frames were stored whole.
    pub frames_rebuilt: u64,
    /// For each side, those in the frame of an earlier message.
    joined: [u64; SIDES_MAX],
    /// For each side, the end packets. They are frames, but no records.
    end_packets: [u64; SIDES_MAX],
    /// With a rebuilt header, because the store has none.
    pub without_header: u64,
    /// With a rebuilt header, because other messages of their datagram are not in the export.
    pub apart: u64,
    /// Empty records that are left out, because the record with the bytes of their packet is not in the export.
    pub without_packet: u64,
}

impl ExportedMessages {
    /// Makes the counted frames of a capture its records. Call it after the file was read back.
    pub fn count_records(&self, exported: &mut Exported) {
        let joined: u64 = self.joined.iter().sum();
        exported.read_back += if exported.read_back > 0 { joined } else { 0 };
        exported.records += joined;
        exported.sides.iter_mut().zip(self.joined).for_each(|(records, joined)| *records += joined);
        for (records, end_packets) in exported.sides.iter_mut().zip(self.end_packets) {
            *records -= end_packets;
            exported.records -= end_packets;
            exported.read_back = exported.read_back.saturating_sub(end_packets);
        }
    }
}

enum Writer {
    Rows(Box<dyn Rows>),
    Capture(Box<pcap::Capture<Batched<Box<dyn Write + Send>>>>),
}

/// The writer of a format with one row for each record.
trait Rows {
    /// Writes one record. Returns false if the format cannot store it.
    fn put(&mut self, key: &str, found: &FoundRecord<'_>) -> Result<bool, StoreError>;
    /// Writes the end of the file.
    fn finish(self: Box<Self>) -> Result<(), StoreError>;

    /// Writes and counts one record.
    #[inline(always)]
    fn put_counted(
        &mut self,
        keys: &[String],
        found: &FoundRecord<'_>,
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        match self.put(&keys[found.stream], found)? {
            true => exported.count(found.header.side),
            false => exported.skipped += 1,
        }
        Ok(())
    }

    /// Each format gets a loop of its own.
    fn put_batch(
        &mut self,
        keys: &[String],
        batch: &crate::Batch<'_>,
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        for found in batch.iter() {
            self.put_counted(keys, &found, exported)?;
        }
        Ok(())
    }
}

/// An export that is being written. Without [`Export::finish`], its output has no end.
pub struct Export {
    keys: Vec<String>,
    rows: Writer,
    exported: Exported,
    taken: Taken,
}

/// The records that an export has taken.
#[derive(Default)]
struct Taken(u64);

impl Taken {
    /// Records between two reports of progress.
    const STEP: u64 = 4096;

    #[inline(always)]
    fn add(&mut self, records: u64, mut progress: impl FnMut(u64)) {
        self.0 += records;
        if self.0 % Taken::STEP < records {
            progress(self.0);
        }
    }
}

impl Export {
    fn new(streams: &[StreamInfo], rows: Writer) -> Export {
        let keys = streams.iter().map(|stream| stream.key.clone()).collect();
        Export {
            keys,
            rows,
            taken: Taken::default(),
            exported: Exported { sides: vec![0; SIDES_MAX], ..Exported::default() },
        }
    }

    /// Begins to write the records of an answer. A capture gets them in the order of their numbers. Errors name `path`.
    pub fn of(
        answer: &mut crate::Answer,
        format: Format,
        writer: Box<dyn Write + Send>,
        path: &Path,
    ) -> Result<Export, StoreError> {
        let mut rows = rows(format, writer, path, || stream_groups::of_answer(answer))?;
        if let Writer::Capture(capture) = &mut rows {
            answer.order_by_numbers()?;
            answer.check_order();
            capture.end_packets = end_packets::EndPackets::of(answer);
        }
        Ok(Export::new(answer.streams(), rows))
    }

    /// Writes a record, or notes damage. Sometimes calls `progress` with the number of records written.
    pub fn put(
        &mut self,
        result: QueryResult<'_>,
        envelope: Option<&Envelope<'_>>,
        progress: impl FnMut(u64),
    ) -> Result<(), StoreError> {
        let exported = &mut self.exported;
        match (result, &mut self.rows) {
            (QueryResult::Damage(damage), _) => exported.damage.push(*damage),
            (QueryResult::Record(found), Writer::Capture(capture)) => {
                capture.put(&self.keys, &found, envelope, exported)?
            }
            (QueryResult::Record(found), Writer::Rows(rows)) => rows.put_counted(&self.keys, &found, exported)?,
        }
        self.taken.add(1, progress);
        Ok(())
    }

    /// Writes the end of the format. The result counts the frames of a capture: see [`ExportedMessages::count_records`].
    pub fn finish(mut self) -> Result<(Exported, Option<ExportedMessages>), StoreError> {
        let messages = match self.rows {
            Writer::Rows(rows) => rows.finish().map(|()| None)?,
            Writer::Capture(capture) => Some(capture.finish(&self.keys, &mut self.exported)?),
        };
        Ok((self.exported, messages))
    }
}

/// The column `send_unix_ns`. It is 0 without a send time, because pandas reads a column with empty cells as rounded floats.
pub fn send_unix_ns(header: &RecordHeader) -> i64 {
    if header.send_ns == NO_TIME { 0 } else { header.send_ns }
}

fn rows(
    format: Format,
    writer: Box<dyn Write + Send>,
    path: &Path,
    groups: impl FnOnce() -> Vec<SideGroups>,
) -> Result<Writer, StoreError> {
    Ok(Writer::Rows(match format {
        Format::Pcapng => {
            return Ok(Writer::Capture(Box::new(pcap::Capture::pcapng(Batched::new(writer), path, groups())?)));
        }
        Format::Pcap => {
            return Ok(Writer::Capture(Box::new(pcap::Capture::pcap(Batched::new(writer), path, groups())?)));
        }
        Format::Csv => Box::new(csv_rows::CsvRows::new(Batched::new(writer), path)?),
        #[cfg(feature = "parquet")]
        Format::Parquet => Box::new(parquet_rows::rows(writer, path)?),
        #[cfg(feature = "parquet")]
        Format::Arrow => Box::new(arrow_rows::stream(writer, path)?),
        #[cfg(feature = "parquet")]
        Format::ArrowFile => Box::new(arrow_rows::file(writer, path)?),
        #[cfg(not(feature = "parquet"))]
        Format::Parquet | Format::Arrow | Format::ArrowFile => {
            drop(writer);
            return Err(StoreError::Unsupported(format!(
                "{}: this build has no Parquet and no Arrow: build with --features parquet, or export CSV",
                path.display()
            )));
        }
    }))
}

impl Exported {
    fn count(&mut self, side: Side) {
        self.records += 1;
        self.sides[side.index()] += 1;
    }

    /// Counts the records in the file and compares the number with the records written.
    ///
    /// # Errors
    /// [`StoreError::Export`] when the counts differ; when it cannot be read.
    pub fn read_back(&mut self, format: Format, path: &Path, packing: Packing) -> Result<(), StoreError> {
        let (found, sides) = match format {
            Format::Pcapng => pcap::pcapng_in(unpacked(path, packing)?, path)?,
            Format::Pcap => (pcap::pcap_in(unpacked(path, packing)?, path)?, Vec::new()),
            Format::Csv => (csv_rows::count(unpacked(path, packing)?, path)?, Vec::new()),
            #[cfg(feature = "parquet")]
            Format::Parquet => (parquet_rows::count(path)?, Vec::new()),
            #[cfg(feature = "parquet")]
            Format::Arrow => (arrow_rows::count_stream(unpacked(path, packing)?, path)?, Vec::new()),
            #[cfg(feature = "parquet")]
            Format::ArrowFile => (arrow_rows::count_file(path)?, Vec::new()),
            #[cfg(not(feature = "parquet"))]
            Format::Parquet | Format::Arrow | Format::ArrowFile => (0, Vec::new()),
        };
        self.read_back = found;
        if found != self.records || format == Format::Pcapng && sides != self.sides {
            return Err(StoreError::Export { path: path.into(), written: self.records, found });
        }
        Ok(())
    }

    /// The same for the rows of a table. Their CSV has other columns, and one line for each row.
    pub fn read_back_rows(&mut self, format: Format, path: &Path, packing: Packing) -> Result<(), StoreError> {
        if format != Format::Csv {
            return self.read_back(format, path, packing);
        }
        let lines = std::io::BufRead::split(unpacked(path, packing)?, b'\n').skip(1).map(|line| line.map(|_| 1));
        self.read_back = lines.sum::<Result<u64, _>>().map_err(|source| StoreError::io("read back", path, source))?;
        match self.read_back == self.records {
            true => Ok(()),
            false => Err(StoreError::Export { path: path.into(), written: self.records, found: self.read_back }),
        }
    }
}

/// Opens a written file, and decompresses it.
fn unpacked(path: &Path, packing: Packing) -> Result<BufReader<Box<dyn Read>>, StoreError> {
    let io = |source| StoreError::io("read back", path, source);
    let file = File::open(path).map_err(io)?;
    let content: Box<dyn Read> = match packing {
        Packing::None => Box::new(file),
        Packing::Gzip => Box::new(flate2::read::MultiGzDecoder::new(BufReader::new(file))),
        Packing::Zstd => Box::new(zstd::Decoder::new(file).map_err(io)?),
    };
    Ok(BufReader::with_capacity(1 << 20, content))
}

/// Whether a record is a packet in a capture.
fn is_packet(kind: RecordKind) -> bool {
    kind.is_data()
}

/// The session behind a stream key, if the key is a session's.
fn session_of(key: &str) -> Option<sluice_base::wire::framing::segment::SessionKey> {
    parse_key(key).map(|(session, _)| session)
}
