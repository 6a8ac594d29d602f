//! pcapng and pcap. A raw record becomes its original frame. A merged message becomes a frame of its own, with the header of the feed, so
//! that other programs can read it.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::{Rows, is_packet, session_of, unpacked};
use crate::disk::output::Packing;
use crate::store::query::FoundRecord;
use crate::store::streams::groups::SideGroups;
use crate::store::{RING_PREFIX, StoreError};
use crate::units::{SIDES_MAX, Side};
use crate::wire::framing::iextp;
use crate::wire::framing::segment::{Protocol, SessionId, SessionKey};
use crate::wire::framing::write::{Packet, write};
use crate::wire::packet::{LinkType, UdpHeader, VLAN_NONE};
use crate::wire::pcap::{InterfaceName, PcapWriter, PcapngWriter};
use crate::wire::tri::{NO_TIME, RecordKind};

/// UDP port of generated frames if the store has none. No service uses it, and the decoders accept any port.
const PORT: u16 = 10_378;

/// Assumed length of a missing message in the stream offsets of generated frames: the usual length of IEX messages. A reader accepts it as
/// the size of a gap. So the number of lost bytes that a gap report shows for an export is only an estimate.
const MISSING_BYTES: u64 = 34;

enum Format<W: Write> {
    /// The writer, and the number of sides that have an interface. The interface has the number of the side.
    Pcapng(PcapngWriter<W>, u8),
    Pcap(PcapWriter<W>),
}

pub(super) struct CaptureRows<W: Write> {
    format: Format<W>,
    path: PathBuf,
    payload: Vec<u8>,
    frame: Vec<u8>,
    /// By stream.
    reached: HashMap<String, Reached>,
    /// By the stream's place in the reader.
    groups: Vec<SideGroups>,
}

/// The generated stream offsets of a stream. The store has no offsets of single messages. But after a gap, a reader needs packets whose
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

impl<W: Write> CaptureRows<W> {
    pub(super) fn pcapng(writer: W, path: &Path, groups: Vec<SideGroups>) -> Result<CaptureRows<W>, StoreError> {
        let writer = PcapngWriter::new(writer, &[]).map_err(|source| StoreError::io("write", path, source))?;
        Ok(CaptureRows::new(Format::Pcapng(writer, 0), path, groups))
    }

    pub(super) fn pcap(writer: W, path: &Path, groups: Vec<SideGroups>) -> Result<CaptureRows<W>, StoreError> {
        let writer =
            PcapWriter::new(writer, LinkType::Ethernet).map_err(|source| StoreError::io("write", path, source))?;
        Ok(CaptureRows::new(Format::Pcap(writer), path, groups))
    }

    fn new(format: Format<W>, path: &Path, groups: Vec<SideGroups>) -> CaptureRows<W> {
        CaptureRows {
            format,
            path: path.into(),
            payload: Vec::new(),
            frame: Vec::new(),
            reached: HashMap::new(),
            groups,
        }
    }

    /// The stream offset of a message: see [`Reached`].
    fn offset(&mut self, key: &str, found: &FoundRecord<'_>) -> u64 {
        let (sequence, bytes) = (found.header.sequence, 2 + found.body.len() as u64);
        if let Some(reached) = self.reached.get_mut(key) {
            return reached.offset(sequence, bytes);
        }
        let mut reached = Reached { sequence: 1, offset: 0 };
        let offset = reached.offset(sequence, bytes);
        self.reached.insert(key.into(), reached);
        offset
    }
}

impl<W: Write> Rows for CaptureRows<W> {
    fn put(&mut self, key: &str, found: &FoundRecord<'_>) -> Result<bool, StoreError> {
        let (header, mut frame) = (&found.header, found.body);
        let is_of_ring = header.kind == RecordKind::Raw && key.starts_with(RING_PREFIX);
        if !is_packet(header.kind) || is_of_ring {
            return Ok(false);
        }
        if header.kind == RecordKind::Message {
            let offset = self.offset(key, found);
            if !message_payload(&mut self.payload, key, found, offset) {
                return Ok(false);
            }
            self.frame.clear();
            // A side without a group, such as a request server, gets the group of another side.
            let groups = self.groups[found.stream];
            let stored = groups.0[header.side.index()].or_else(|| groups.sides().next().map(|(_, group)| group));
            let group = stored.unwrap_or_else(|| invented_group(header.side, session_of(key)));
            frame_of(header.side, group).write_frame(&self.payload, &mut self.frame);
            frame = &self.frame;
        }
        // A generated frame is complete. A cut frame keeps its original length.
        let bytes = if header.kind == RecordKind::Raw { header.wire_bytes } else { frame.len() as u32 };
        let written = match &mut self.format {
            Format::Pcapng(writer, sides) => add_sides(writer, sides, header.side)
                .and_then(|()| writer.packet(header.side.0.into(), header.capture_ns, bytes, frame)),
            Format::Pcap(writer) => writer.packet(header.capture_ns, bytes, frame),
        };
        written.map_err(|source| StoreError::io("write", &self.path, source))?;
        Ok(true)
    }

    fn finish(self: Box<Self>) -> Result<(), StoreError> {
        let finished = match self.format {
            Format::Pcapng(writer, _) => writer.finish().map(drop),
            Format::Pcap(writer) => writer.finish().map(drop),
        };
        finished.map_err(|source| StoreError::io("write", &self.path, source))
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

/// For a stream without stored groups: a group of the organisation-local scope (RFC 2365). The last byte is the side.
fn invented_group(side: Side, session: Option<SessionKey>) -> SocketAddr {
    // If only the group names the stream, each stream has a group of its own, for both sides.
    let group = session.filter(|session| session.protocol.by_group()).map(|session| session.group().to_be_bytes());
    let group = group.map_or([192, 0, 1 + side.0], |[high, low]| [193 + high.min(60), low, 1]);
    SocketAddr::new(Ipv4Addr::new(239, group[0], group[1], group[2]).into(), PORT)
}

/// The store has no source addresses. These are private ones; the last byte is the side.
fn frame_of(side: Side, group: SocketAddr) -> UdpHeader<IpAddr> {
    let last = 1 + side.0;
    UdpHeader {
        src_mac: [0x02, 0, 0, 0, 0, last],
        vlan: VLAN_NONE,
        src: match group {
            SocketAddr::V4(_) => Ipv4Addr::new(10, 0, 0, last).into(),
            SocketAddr::V6(_) => Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last.into()).into(),
        },
        dst: group.ip(),
        src_port: group.port(),
        dst_port: group.port(),
        identification: 0,
    }
}

/// The header of the feed for one message, and the message. Returns false if it is too long for a datagram.
#[doc(hidden)]
pub fn message_payload(out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>, offset: u64) -> bool {
    let unknown = SessionId([b' '; 10]);
    let unknown = SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session: unknown };
    let session = session_of(key).unwrap_or(unknown);
    if found.body.len() > UdpHeader::PAYLOAD_BYTES_MAX - iextp::HEADER_BYTES - 2 {
        return false;
    }
    out.clear();
    if session.protocol != Protocol::IexTp {
        let send_ns = (found.header.send_ns != NO_TIME).then_some(found.header.send_ns);
        let packet = Packet { first: found.header.sequence, count: 1, send_ns, messages: &[found.body] };
        return write(&session, &packet, out);
    }
    let header = iextp::Header {
        version: iextp::VERSION,
        reserved: 0,
        protocol_id: session.protocol_id,
        channel: session.channel,
        session: session.session.as_u32(),
        payload_length: (2 + found.body.len()) as u16,
        count: 1,
        offset,
        first: found.header.sequence,
        send_ns: if found.header.send_ns == NO_TIME { 0 } else { found.header.send_ns },
    };
    out.extend_from_slice(&header.encode());
    iextp::write_message(found.body, out);
    true
}

/// Reads a pcapng export back: counts the packets, in total and for each interface. Fails at any damage.
pub fn count_pcapng(path: &Path) -> Result<(u64, Vec<u64>), StoreError> {
    pcapng_in(unpacked(path, Packing::None)?, path)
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

/// Reads a pcap export back.
pub fn count_pcap(path: &Path) -> Result<u64, StoreError> {
    pcap_in(unpacked(path, Packing::None)?, path)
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
