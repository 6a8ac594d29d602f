//! Capture files as a source of frames: pcap, pcapng and ERF, also compressed, from a path or standard input.
//!
//! The first bytes decide the format, not the name. Joined files are read one after the other. Damage is reported with its offset in the
//! uncompressed stream. All complete packets before and after it are read.

pub mod cursor;

use std::fs::File;
use std::io::{self, Read};

use sluice_base::units::CaptureClock;
use sluice_base::wire::erf as erf_record;
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::packet::trailer::{TrailerFaults, TrailerFormat};
use sluice_base::wire::pcap::{self, FileKind, PCAP_HEADER_BYTES};

use super::classic::Classic;
use super::erf::Erf;
use super::errors::DamageLog;
pub use super::errors::{DAMAGE_MAX, Damage, SourceError};
use super::input::Input;
use super::joined::{self, Located, Next};
use super::pcapng::Section;
use super::{erf, formats, pcap_header, pcapng};

/// One captured frame. It is valid until the next call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FilePacket<'a> {
    /// The captured bytes.
    pub data: &'a [u8],
    /// Bytes that the frame had on the wire.
    pub original_bytes: u32,
    /// Capture time, UTC ns; 0 if `stamped` is false.
    pub capture_ns: i64,
    /// The clock of this time.
    pub clock: CaptureClock,
    /// Whether the file has a capture time for it. A pcapng simple packet has none.
    pub stamped: bool,
    /// The section's number for the interface; 0 in pcap.
    pub interface: u32,
    /// Number of the pcapng section, from 0.
    pub section: u32,
    /// The frame's link layer.
    pub link: LinkType,
    /// Number of the packet in the file, from 0.
    pub index: u64,
}

/// A capture file being read.
pub struct FileSource {
    input: Input,
    format: Format,
    damage: DamageLog,
    packets: u64,
    /// The place of the last packet in the buffer, and its length.
    last: (usize, usize),
    ended: bool,
    trailer: Option<TrailerFormat>,
    faults: TrailerFaults,
}

enum Format {
    Pcap(Classic),
    Pcapng(Section),
    Erf(Erf),
}

impl Format {
    /// The packet at the start of `rest`, and the length of its record, if it needs nothing but its header.
    #[inline(always)]
    fn ordinary(&self, rest: &[u8]) -> Option<(Located, usize)> {
        match self {
            Format::Pcap(classic) => classic.ordinary(rest),
            Format::Pcapng(section) => section.ordinary(rest),
            Format::Erf(_) => None,
        }
    }

    #[inline(always)]
    fn count_ordinary(&mut self, records: u64, last_ns: Option<i64>) {
        if let Format::Pcap(classic) = self {
            classic.count(records, last_ns);
        }
    }
}

impl FileSource {
    /// Opens a file, or standard input for `-`.
    ///
    /// Errors: [`SourceError::Open`]; [`SourceError::Empty`]; [`SourceError::Format`] if it is not a capture file.
    pub fn open(path: &str) -> Result<FileSource, SourceError> {
        if path == "-" {
            return FileSource::from_reader("standard input", Box::new(io::stdin()), None);
        }
        let open = |source| SourceError::Open { name: path.to_string(), source };
        let file = File::open(path).map_err(open)?;
        let metadata = file.metadata().map_err(open)?;
        if metadata.is_dir() {
            return Err(open(io::Error::from(io::ErrorKind::IsADirectory)));
        }
        FileSource::from_reader(path, Box::new(file), metadata.is_file().then_some(metadata.len()))
    }

    /// Reads from a stream. Messages show `name`. `total_bytes` is the compressed length, if it is known.
    ///
    /// Errors: as [`FileSource::open`].
    pub fn from_reader(
        name: &str,
        reader: Box<dyn Read + Send>,
        total_bytes: Option<u64>,
    ) -> Result<FileSource, SourceError> {
        let mut input = Input::new(name, reader, total_bytes)?;
        let is_empty = input.fill(PCAP_HEADER_BYTES)? == 0 && input.broken.is_none();
        let what = match open_format(&mut input, 0)? {
            Ok(format) => {
                return Ok(FileSource {
                    input,
                    format,
                    damage: DamageLog::default(),
                    packets: 0,
                    last: (0, 0),
                    ended: false,
                    trailer: None,
                    faults: TrailerFaults::default(),
                });
            }
            Err(what) => what,
        };
        let packings = input.packings();
        let what = if packings.is_empty() { what } else { format!("compressed with {packings}; in it: {what}") };
        let name = name.to_string();
        Err(if is_empty { SourceError::Empty { name, what } } else { SourceError::Format { name, what } })
    }

    /// Takes the capture times that a tap or a switch wrote into the frames. Other frames keep the time of the file.
    pub fn set_trailer(&mut self, trailer: Option<TrailerFormat>) {
        self.trailer = trailer;
    }

    /// Number of frames without a usable time of the device. They have the time of the file.
    pub fn trailer_faults(&self) -> TrailerFaults {
        self.faults
    }

    /// Lets a second thread read and decompress the rest of a large file. A pipe gets none: a packet must not wait for the next ones.
    pub fn read_ahead(&mut self) {
        self.input.wants_thread = self.input.is_file();
    }

    /// The short path of [`FileSource::next`]. Nearly every packet is in the buffer already, and needs nothing but its header. For all
    /// others this returns `None`, and changes nothing.
    #[inline(always)]
    pub fn next_ordinary(&mut self) -> Option<FilePacket<'_>> {
        if self.trailer.is_some() {
            return None;
        }
        self.locate_ordinary().map(|packet| self.deliver(&packet))
    }

    /// The bytes of the packet that came last.
    #[inline(always)]
    pub fn last_frame(&self) -> &[u8] {
        self.input.bytes(self.last.0, self.last.1)
    }

    /// A cursor at `last`, the packet that came last. `None` unless that is a whole Ethernet frame with the time of the file.
    pub fn cursor<'a>(&'a self, last: &FilePacket<'a>) -> Option<cursor::Cursor<'a>> {
        let is_whole = last.link == LinkType::Ethernet && last.data.len() == last.original_bytes as usize;
        (is_whole && last.stamped && self.trailer.is_none() && !self.ended)
            .then(|| cursor::Cursor::new(last.data, last.capture_ns, (&self.format, last.interface), self.input.rest()))
    }

    /// Goes to a cursor that has advanced: its packet is the next one.
    pub fn skip(&mut self, skipped: cursor::Skipped) {
        self.input.consume(skipped.bytes);
        self.packets += skipped.packets - 1;
        self.format.count_ordinary(skipped.packets - 1, Some(skipped.last_ns));
    }

    /// The next packet, `None` at the end.
    ///
    /// Errors: [`SourceError::Read`]. Damage is no error: see [`FileSource::damage`].
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<FilePacket<'_>>, SourceError> {
        if self.ended {
            return Ok(None);
        }
        let Some(mut packet) = self.locate()? else {
            self.ended = true;
            if let Some(what) = self.input.broken.take() {
                let offset = self.input.end_offset();
                self.damage.report(offset, what);
            }
            return Ok(None);
        };
        if erf::is_erf(packet.link) {
            let record = self.input.bytes(packet.at, packet.bytes);
            erf::unwrap(&mut packet, record);
        }
        let mut clock = CaptureClock::Recorder;
        if let (Some(trailer), Some(near_ns)) = (self.trailer, packet.capture_ns) {
            match trailer.time(self.input.bytes(packet.at, packet.bytes), packet.link, near_ns) {
                Ok(time_ns) => (packet.capture_ns, clock) = (Some(time_ns), CaptureClock::Device),
                Err(fault) => self.faults.add(fault),
            }
        }
        Ok(Some(FilePacket { clock, ..self.deliver(&packet) }))
    }

    /// The damage found so far, at most [`DAMAGE_MAX`] places.
    pub fn damage(&self) -> &[Damage] {
        &self.damage.list
    }

    /// All places of damage, also those beyond [`DAMAGE_MAX`].
    pub fn damage_count(&self) -> u64 {
        self.damage.count
    }

    /// Packets read so far.
    pub fn packets(&self) -> u64 {
        self.packets
    }

    /// The path, or `standard input`.
    pub fn name(&self) -> &str {
        &self.input.name
    }

    /// Compressed bytes read so far, and the total if it is known.
    pub fn progress(&self) -> (u64, Option<u64>) {
        self.input.progress()
    }

    /// Counts a packet, and gives it the time of the file.
    #[inline(always)]
    fn deliver(&mut self, packet: &Located) -> FilePacket<'_> {
        self.packets += 1;
        self.last = (packet.at, packet.bytes);
        FilePacket {
            data: self.input.bytes(packet.at, packet.bytes),
            original_bytes: packet.original_bytes,
            capture_ns: packet.capture_ns.unwrap_or(0),
            clock: CaptureClock::Recorder,
            stamped: packet.capture_ns.is_some(),
            interface: packet.interface,
            section: packet.section,
            link: packet.link,
            index: self.packets - 1,
        }
    }

    #[inline(always)]
    fn locate_ordinary(&mut self) -> Option<Located> {
        self.input.prefetch(self.last.1);
        let (packet, record_bytes) = self.format.ordinary(self.input.rest()).filter(|_| !self.ended)?;
        self.format.count_ordinary(1, packet.capture_ns);
        Some(Located { at: self.input.consume(record_bytes) + packet.at, ..packet })
    }

    /// The place of the next packet in the buffer.
    fn locate(&mut self) -> Result<Option<Located>, SourceError> {
        if let Some(located) = self.locate_ordinary() {
            return Ok(Some(located));
        }
        loop {
            let next = match &mut self.format {
                Format::Pcap(classic) => classic.next(&mut self.input, &mut self.damage)?,
                Format::Pcapng(section) => pcapng::next(section, &mut self.input, &mut self.damage)?,
                Format::Erf(state) => erf::next(state, &mut self.input, &mut self.damage)?,
            };
            match next {
                Next::Packet(located) => return Ok(Some(located)),
                Next::End => return Ok(None),
                Next::Again => {}
                Next::Another => {
                    let offset = self.input.offset();
                    let begun = match &self.format {
                        Format::Pcap(classic) => classic.section + 1,
                        Format::Pcapng(section) => section.begun,
                        Format::Erf(state) => state.section + 1,
                    };
                    match open_format(&mut self.input, begun)? {
                        Ok(format) => self.format = format,
                        Err(what) => {
                            self.damage.report(offset, format!("a joined file that cannot be read: {what}"));
                            return Ok(None);
                        }
                    }
                }
            }
        }
    }
}

/// Detects the format of the file that begins here. `begun` files or sections came before it.
///
/// Errors: a text with the real format of the file, and what to do.
fn open_format(input: &mut Input, begun: u32) -> Result<Result<Format, String>, SourceError> {
    let have = input.fill(PCAP_HEADER_BYTES)?;
    let Some(magic) = input.rest().first_chunk::<4>().copied() else {
        return Ok(Err(match input.broken.take() {
            Some(what) => what,
            None if have == 0 => "the file is empty".to_string(),
            None => format!("not a capture file: only {}", sluice_base::units::counted(have as u64, "byte")),
        }));
    };
    match pcap::file_kind(magic) {
        FileKind::Pcap { .. } => return Ok(Classic::open(input, begun)?.map(Format::Pcap)),
        FileKind::Variant(_) if input.rest().first_chunk().is_some_and(pcap_header::is_read) => {
            return Ok(Classic::open(input, begun)?.map(Format::Pcap));
        }
        FileKind::Variant(whose) => {
            return Ok(Err(format!("no common program can read {whose}: write pcap or pcapng instead")));
        }
        FileKind::Pcapng => {
            return Ok(match pcap::section_order(input.rest()) {
                // The section header is read as the first block.
                Some(order) => Ok(Format::Pcapng(Section::new(order, begun))),
                None => Err("a pcapng section header without a byte-order magic".to_string()),
            });
        }
        FileKind::Unknown => {}
    }
    // ERF has no magic number, so its records are checked.
    let mut wanted = formats::BYTES;
    loop {
        let have = input.fill(wanted)?;
        match erf_record::begins(input.rest(), have < wanted, joined::known) {
            Some(true) => return Ok(Ok(Format::Erf(Erf::new(begun)))),
            None if wanted < ERF_BYTES_MAX => wanted *= 4,
            _ => break,
        }
    }
    let first = input.rest();
    Ok(Err(formats::name(&first[..first.len().min(formats::BYTES)], &input.name)))
}

/// Three ERF records of the largest size.
const ERF_BYTES_MAX: usize = 3 * 65_536;
