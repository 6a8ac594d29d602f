//! pcapng and pcap. A raw record becomes its original frame. Messages become the datagram that brought them.
//! If that is not possible, each message becomes a frame with a rebuilt header.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sluice_base::units::{SIDES_MAX, Side, counted};
use sluice_base::wire::framing::envelope::{Delimiter, Envelope};
use sluice_base::wire::framing::iextp;
use sluice_base::wire::packet::{LinkType, UdpHeader};
use sluice_base::wire::pcap::{InterfaceName, PcapWriter, PcapngWriter};
use sluice_base::wire::tri::{RecordHeader, RecordKind};

use super::datagram::{Datagram, begins};
use super::end_packets::EndPackets;
use super::{Exported, ExportedMessages, is_packet, session_of};
use crate::headers::rebuilt::{Message, frame_of, invented_group, payload_of};
use crate::read::query::FoundRecord;
use crate::segments::scan::whole_file;
use crate::streams::groups::SideGroups;
use crate::streams::keys::protocol_of;
use crate::streams::undescribed::{is_undescribed, undescribed_text};
use crate::{RING_PREFIX, StoreError};

/// Assumed length of a missing message in the stream offsets of generated frames: the usual length of IEX messages. A reader accepts it as
/// the size of a gap. So the number of lost bytes that a gap report shows for an export is only an estimate.
const MISSING_BYTES: u64 = 34;

enum Format<W: Write> {
    /// The writer, and the number of sides that have an interface. The interface has the number of the side.
    Pcapng(PcapngWriter<W>, u8),
    Pcap(PcapWriter<W>),
}

pub(super) struct Capture<W: Write> {
    format: Format<W>,
    path: PathBuf,
    datagram: Datagram,
    messages: ExportedMessages,
    /// That of a rebuilt packet.
    payload: Vec<u8>,
    frame: Vec<u8>,
    /// By stream.
    reached: Vec<Reached>,
    /// By the stream's place in the reader.
    groups: Vec<SideGroups>,
    /// For each stream, the first sequence of the last packet that the export has.
    last_packets: Vec<Option<u64>>,
    pub(super) end_packets: EndPackets,
    /// By the name of a protocol without a description: the packets that only the description could build.
    unbuilt: BTreeMap<String, u64>,
}

/// The stream offsets for rebuilt headers of IEX-TP. The store has no offsets of single messages. But after a gap, a reader needs packets whose
/// offsets follow each other.
#[derive(Clone, Copy)]
struct Reached {
    /// The next sequence.
    sequence: u64,
    /// Its offset.
    offset: u64,
}

impl Reached {
    /// The offset of a message with a block of this length.
    fn offset(&mut self, sequence: u64, bytes: u64) -> u64 {
        let missing = |messages: u64| messages.saturating_mul(MISSING_BYTES);
        let Some(messages) = sequence.checked_sub(self.sequence) else {
            // A late message belongs before messages that are already written.
            return self.offset.saturating_sub(missing(self.sequence - sequence));
        };
        let offset = self.offset.saturating_add(missing(messages));
        *self = Reached { sequence: sequence.saturating_add(1), offset: offset.saturating_add(bytes) };
        offset
    }
}

impl<W: Write> Capture<W> {
    pub(super) fn pcapng(writer: W, path: &Path, groups: Vec<SideGroups>) -> Result<Capture<W>, StoreError> {
        let writer = PcapngWriter::new(writer, &[]).map_err(|source| StoreError::io("write", path, source))?;
        Ok(Capture::new(Format::Pcapng(writer, 0), path, groups))
    }

    pub(super) fn pcap(writer: W, path: &Path, groups: Vec<SideGroups>) -> Result<Capture<W>, StoreError> {
        let writer =
            PcapWriter::new(writer, LinkType::Ethernet).map_err(|source| StoreError::io("write", path, source))?;
        Ok(Capture::new(Format::Pcap(writer), path, groups))
    }

    fn new(format: Format<W>, path: &Path, groups: Vec<SideGroups>) -> Capture<W> {
        Capture {
            format,
            path: path.into(),
            datagram: Datagram::default(),
            messages: ExportedMessages::default(),
            payload: Vec::new(),
            frame: Vec::new(),
            reached: vec![Reached { sequence: 1, offset: 0 }; groups.len()],
            last_packets: vec![None; groups.len()],
            groups,
            end_packets: EndPackets::default(),
            unbuilt: BTreeMap::new(),
        }
    }

    /// Takes the next record. `keys` are those of the streams.
    pub(super) fn put(
        &mut self,
        keys: &[String],
        found: &FoundRecord<'_>,
        envelope: Option<&Envelope<'_>>,
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        let (header, key) = (&found.header, &keys[found.stream]);
        if is_packet(header.kind) {
            self.write_end_packets(header.capture_ns, keys, exported)?;
            if !self.end_packets.note(found, envelope.map(|envelope| envelope.head).unwrap_or_default()) {
                self.counts_as_unbuilt(key);
            }
        }
        match (header.kind, envelope) {
            (kind, _) if !is_packet(kind) || (kind == RecordKind::Raw && key.starts_with(RING_PREFIX)) => {
                exported.skipped += 1
            }
            // The first record of its packet has its bytes.
            (_, Some(envelope)) if envelope.delimiter == Delimiter::Whole && !begins(found, envelope) => {
                match self.last_packets[found.stream] == Some(envelope.first) {
                    true => self.messages.joined[header.side.index()] += 1,
                    false => self.messages.without_packet += 1,
                }
            }
            (_, Some(envelope)) => {
                self.last_packets[found.stream] = Some(envelope.first);
                if !self.datagram.continues_with(found, envelope) {
                    self.end_datagram(keys, exported)?;
                }
                if self.datagram.add(found, envelope) {
                    self.end_datagram(keys, exported)?;
                }
            }
            (RecordKind::Raw, None) => {
                self.end_datagram(keys, exported)?;
                found.body.clone_into(&mut self.frame);
                self.write_frame(header, header.wire_bytes, exported)?;
            }
            (_, None) => {
                self.end_datagram(keys, exported)?;
                self.rebuild((found.stream, key), header, (found.body, None), exported)?;
            }
        }
        Ok(())
    }

    /// As [`Capture::put`] with each record. It writes a stored datagram in one piece, if the batch has all of it.
    pub(super) fn put_batch(
        &mut self,
        keys: &[String],
        mut batch: crate::Batch<'_>,
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        let mut index = 0;
        while let Some(first) = batch.records.get(index) {
            if let Some(datagram) = batch.datagram(index)
                && !self.end_packets.awaits(first.stream as usize, first.header.sequence, datagram.count)
                && let Some(payload) =
                    datagram.payload().filter(|payload| payload.len() <= UdpHeader::PAYLOAD_BYTES_MAX)
            {
                self.put_datagram(keys, first, (datagram.count, datagram.layout.delimiter(), payload), exported)?;
                index += usize::from(datagram.count);
            } else {
                self.put(keys, &batch.found(first), batch.envelope(first).as_ref(), exported)?;
                index += 1;
            }
        }
        Ok(())
    }

    fn put_datagram(
        &mut self,
        keys: &[String],
        first: &crate::Located,
        (messages, delimiter, payload): (u8, Delimiter, &[u8]),
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        let (stream, first) = (first.stream as usize, &first.header);
        self.write_end_packets(first.capture_ns, keys, exported)?;
        self.end_datagram(keys, exported)?;

        // A later message of the stream can need a rebuilt header.
        self.last_packets[stream] = Some(first.sequence);
        if delimiter == Delimiter::IexTp
            && let Some(header) = iextp::Header::read(payload)
        {
            let offset = header.offset.saturating_add(header.payload_length.into());
            self.reached[stream] = Reached { sequence: first.sequence.saturating_add(messages.into()), offset };
        }

        self.messages.joined[first.side.index()] += u64::from(messages) - 1;
        self.write_payload((stream, &keys[stream]), first, payload, exported)
    }

    /// Counts a packet that is left out, if its stream has no description.
    fn counts_as_unbuilt(&mut self, key: &str) -> bool {
        let is_unbuilt = is_undescribed(key);
        if is_unbuilt {
            *self.unbuilt.entry(protocol_of(key).into()).or_default() += 1;
        }
        is_unbuilt
    }

    #[inline]
    fn write_end_packets(
        &mut self,
        before_ns: i64,
        keys: &[String],
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        while let Some(end) = self.end_packets.take_before(before_ns) {
            self.end_datagram(keys, exported)?;
            self.messages.end_packets[end.header.side.index()] += 1;
            self.write_payload((end.stream, &keys[end.stream]), &end.header, &end.payload, exported)?;
        }
        Ok(())
    }

    /// Writes the messages that wait for the rest of their datagram.
    pub(super) fn end_datagram(&mut self, keys: &[String], exported: &mut Exported) -> Result<(), StoreError> {
        if self.datagram.messages.is_empty() {
            return Ok(());
        }
        let mut datagram = std::mem::take(&mut self.datagram);
        self.note_offset(&datagram);
        if datagram.is_complete() && datagram.payload.len() <= UdpHeader::PAYLOAD_BYTES_MAX {
            let first = &datagram.messages[0];
            self.messages.joined[first.header.side.index()] += datagram.messages.len() as u64 - 1;
            self.write_payload((first.stream, &keys[first.stream]), &first.header, &datagram.payload, exported)?;
        } else {
            for message in &datagram.messages {
                let (body, envelope) = datagram.parts(message);
                self.rebuild(
                    (message.stream, &keys[message.stream]),
                    &message.header,
                    (body, Some(envelope.head)),
                    exported,
                )?;
            }
        }
        datagram.clear();
        self.datagram = datagram;
        Ok(())
    }

    /// Takes the stream offset from a stored header. It is exact for messages at the start or at the end of their packet.
    fn note_offset(&mut self, datagram: &Datagram) {
        let (first, count) = (&datagram.messages[0], datagram.messages.len());
        let (sequence, envelope) = (first.header.sequence, datagram.parts(first).1);
        let (Delimiter::IexTp, Some(header)) = (envelope.delimiter, iextp::Header::read(envelope.head)) else { return };
        let (length, index) = (u64::from(header.payload_length), u64::from(envelope.index(sequence)));
        let own: u64 = datagram.messages.iter().map(|message| 2 + u64::from(message.header.body_bytes)).sum();
        let (sequence, before) = match u64::from(header.count).saturating_sub(count as u64) {
            0 => (sequence.saturating_add(count as u64), length),
            others => (sequence, length.saturating_sub(own) * index / others),
        };
        self.reached[first.stream] = Reached { sequence, offset: header.offset.saturating_add(before) };
    }

    /// Writes a message as a packet of its own. `head` is the header of the packet that brought it.
    fn rebuild(
        &mut self,
        (stream, key): (usize, &str),
        header: &RecordHeader,
        (body, head): (&[u8], Option<&[u8]>),
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        let session = session_of(key);
        if session.is_none() && self.counts_as_unbuilt(key) {
            return Ok(());
        }

        let offset = self.reached[stream].offset(header.sequence, 2 + body.len() as u64);
        let RecordHeader { sequence, send_ns, .. } = *header;
        let message = Message { sequence, send_ns, head: head.unwrap_or_default(), body, offset };
        if !payload_of(&mut self.payload, session, &message) {
            exported.skipped += 1;
            return Ok(());
        }
        *(if head.is_some() { &mut self.messages.apart } else { &mut self.messages.without_header }) += 1;

        let payload = std::mem::take(&mut self.payload);
        let written = self.write_payload((stream, key), header, &payload, exported);
        self.payload = payload;
        written
    }

    fn write_payload(
        &mut self,
        (stream, key): (usize, &str),
        header: &RecordHeader,
        payload: &[u8],
        exported: &mut Exported,
    ) -> Result<(), StoreError> {
        self.frame.clear();
        self.messages.frames_rebuilt += 1;
        // A side without a group, such as a request server, gets the group of another side.
        let groups = self.groups[stream];
        let stored = groups.0[header.side.index()].or_else(|| groups.sides().next().map(|(_, group)| group));
        let group = stored.unwrap_or_else(|| invented_group(header.side, session_of(key)));
        frame_of(header.side, group).write_frame(payload, &mut self.frame);
        self.write_frame(header, self.frame.len() as u32, exported)
    }

    /// `bytes` is the length of the frame on the network.
    fn write_frame(&mut self, header: &RecordHeader, bytes: u32, exported: &mut Exported) -> Result<(), StoreError> {
        let written = match &mut self.format {
            Format::Pcapng(writer, sides) => add_sides(writer, sides, header.side)
                .and_then(|()| writer.packet(header.side.0.into(), header.capture_ns, bytes, &self.frame)),
            Format::Pcap(writer) => writer.packet(header.capture_ns, bytes, &self.frame),
        };
        exported.count(header.side);
        written.map_err(|source| StoreError::io("write", &self.path, source))
    }

    /// Writes the end of the file.
    pub(super) fn finish(mut self, keys: &[String], exported: &mut Exported) -> Result<ExportedMessages, StoreError> {
        self.end_datagram(keys, exported)?;
        for (name, &packets) in &self.unbuilt {
            let what = format!("left out {}, because {}", counted(packets, "packet"), undescribed_text(name));
            exported.damage.push(whole_file(&self.path, 0, what));
        }

        if exported.records == 0 && exported.damage.is_empty() && self.messages.without_packet > 0 {
            return Err(StoreError::Unsupported(
                "the selection has only empty records from inside a packet: the bytes are in an earlier record, \
                 which is not selected or not in this store. \"store query\" names that record"
                    .into(),
            ));
        }
        self.write_end_packets(i64::MAX, keys, exported)?;
        let finished = match self.format {
            Format::Pcapng(writer, _) => writer.finish().map(drop),
            Format::Pcap(writer) => writer.finish().map(drop),
        };
        finished.map(|()| self.messages).map_err(|source| StoreError::io("write", &self.path, source))
    }
}

/// Writes an interface for each side up to this one, before the side's first packet.
fn add_sides<W: Write>(writer: &mut PcapngWriter<W>, sides: &mut u8, side: Side) -> io::Result<()> {
    while *sides <= side.0 {
        writer.interface(InterfaceName { name: &format!("side {}", Side(*sides)), link: LinkType::Ethernet })?;
        *sides += 1;
    }
    Ok(())
}

/// The header of the feed for one message, and the message. Returns false if it is too long for a datagram.
///
/// `head` is the stored header of its packet, or empty.
pub fn message_payload(
    out: &mut Vec<u8>,
    key: &str,
    record: &RecordHeader,
    (head, body): (&[u8], &[u8]),
    offset: u64,
) -> bool {
    payload_of(
        out,
        session_of(key),
        &Message { sequence: record.sequence, send_ns: record.send_ns, head, body, offset },
    )
}

pub(super) fn pcapng_in(mut reader: impl Read, path: &Path) -> Result<(u64, Vec<u64>), StoreError> {
    let io = |source| StoreError::io("read back", path, source);
    let (mut count, mut sides, mut body) = (0, vec![0; SIDES_MAX], Vec::new());
    let mut head = [0; 8];
    while fill(&mut reader, &mut head).map_err(io)? {
        let [kind, total] = [0, 4].map(|at| word(&head, at));
        if total < 12 || total % 4 != 0 {
            return Err(io(io::Error::new(io::ErrorKind::InvalidData, "a block with a wrong length")));
        }
        body.resize(total as usize - 8, 0);
        reader.read_exact(&mut body).map_err(io)?;
        if word(&body, body.len() - 4) != total {
            return Err(io(io::Error::new(io::ErrorKind::InvalidData, "a block whose lengths differ")));
        }
        if kind == 6 {
            count += 1;
            let side = word(&body, 0) as usize;
            *sides.get_mut(side).ok_or_else(|| io(io::ErrorKind::InvalidData.into()))? += 1;
        }
    }
    Ok((count, sides))
}

pub(super) fn pcap_in(mut reader: impl Read, path: &Path) -> Result<u64, StoreError> {
    let io = |source| StoreError::io("read back", path, source);
    let (mut head, mut body, mut count) = ([0; 24], Vec::new(), 0);
    reader.read_exact(&mut head).map_err(io)?;
    let mut record = [0; 16];
    while fill(&mut reader, &mut record).map_err(io)? {
        body.resize(word(&record, 8) as usize, 0);
        reader.read_exact(&mut body).map_err(io)?;
        count += 1;
    }
    Ok(count)
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Fills `bytes`. Returns false at the end of the file.
fn fill(reader: &mut impl Read, bytes: &mut [u8]) -> io::Result<bool> {
    let mut done = 0;
    while done < bytes.len() {
        match reader.read(&mut bytes[done..])? {
            0 if done == 0 => return Ok(false),
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => done += count,
        }
    }
    Ok(true)
}
