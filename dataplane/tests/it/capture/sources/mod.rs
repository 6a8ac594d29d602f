//! Capture files as a source: formats, compression, sections, damage.

mod classic;
mod pcapng;
mod streams;

use std::io;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use rand::{RngExt, SeedableRng};
use sluice::internal::capture::source::file::{Damage, FileSource, SourceError};
use sluice::internal::wire::packet::{LinkType, UdpHeader, VLAN_NONE};
use sluice::internal::wire::pcap::ByteOrder;

/// A packet that outlives its source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packet {
    pub data: Vec<u8>,
    pub original_bytes: u32,
    pub capture_ns: i64,
    pub stamped: bool,
    pub interface: u32,
    pub section: u32,
    pub link: LinkType,
}

/// Everything that a source gives.
pub fn read_all(source: &mut FileSource) -> (Vec<Packet>, Vec<Damage>) {
    let mut packets = Vec::new();
    while let Some(packet) = source.next().expect("no read error") {
        assert_eq!(packet.index, packets.len() as u64);
        packets.push(Packet {
            data: packet.data.to_vec(),
            original_bytes: packet.original_bytes,
            capture_ns: packet.capture_ns,
            stamped: packet.stamped,
            interface: packet.interface,
            section: packet.section,
            link: packet.link,
        });
    }
    assert!(source.next().expect("no read error").is_none(), "the end stays the end");
    (packets, source.damage().to_vec())
}

/// The capture files below `folder`, sorted; goldens left out.
pub fn capture_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a data folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("UTF-8").to_string();
        if path.is_dir() {
            files.extend(capture_files(&path));
        } else if !name.ends_with(".tsv") && !name.ends_with(".csv.gz") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// An Ethernet frame to 233.215.21.4:10378 around a UDP payload.
pub fn frame_of(payload: &[u8]) -> Vec<u8> {
    let header: UdpHeader = UdpHeader {
        src_mac: [2, 0, 0, 0, 0, 1],
        vlan: VLAN_NONE,
        src: Ipv4Addr::new(10, 0, 0, 1),
        dst: Ipv4Addr::new(233, 215, 21, 4),
        src_port: 40_000,
        dst_port: 10_378,
        identification: 7,
    };
    let mut frame = Vec::new();
    header.write_frame(payload, &mut frame);
    frame
}

/// Reads bytes as a capture file.
pub fn read_bytes(bytes: &[u8]) -> Result<(Vec<Packet>, Vec<Damage>), SourceError> {
    let reader = Box::new(io::Cursor::new(bytes.to_vec()));
    Ok(read_all(&mut FileSource::from_reader("test", reader, None)?))
}

fn whole(bytes: &[u8]) -> Vec<Packet> {
    let (packets, damage) = read_bytes(bytes).expect("a capture");
    assert_eq!(damage, []);
    packets
}

fn order_u16(order: ByteOrder, value: u16) -> [u8; 2] {
    if order == ByteOrder::Little { value.to_le_bytes() } else { value.to_be_bytes() }
}

fn order_u32(order: ByteOrder, value: u32) -> [u8; 4] {
    if order == ByteOrder::Little { value.to_le_bytes() } else { value.to_be_bytes() }
}

/// A pcapng file under construction, in the order of its current section.
pub struct Ng {
    pub order: ByteOrder,
    pub bytes: Vec<u8>,
}

impl Ng {
    pub fn new(order: ByteOrder) -> Ng {
        let mut ng = Ng { order, bytes: Vec::new() };
        ng.section(order);
        ng
    }

    fn block(&mut self, kind: u32, body: &[u8]) -> usize {
        let at = self.bytes.len();
        let length = order_u32(self.order, 12 + body.len().next_multiple_of(4) as u32);
        self.bytes.extend_from_slice(&order_u32(self.order, kind));
        self.bytes.extend_from_slice(&length);
        self.bytes.extend_from_slice(body);
        self.bytes.resize(at + 8 + body.len().next_multiple_of(4), 0);
        self.bytes.extend_from_slice(&length);
        at
    }

    fn section(&mut self, order: ByteOrder) -> usize {
        self.order = order;
        let mut body = order_u32(order, 0x1a2b_3c4d).to_vec();
        body.extend_from_slice(&order_u16(order, 1));
        body.extend_from_slice(&[0; 2]);
        body.extend_from_slice(&[0xff; 8]);
        self.block(0x0a0d_0d0a, &body)
    }

    pub fn interface(&mut self, link: u16, snap_bytes: u32, options: &[(u16, &[u8])]) -> usize {
        let mut body = order_u16(self.order, link).to_vec();
        body.extend_from_slice(&[0; 2]);
        body.extend_from_slice(&order_u32(self.order, snap_bytes));
        for (code, value) in options {
            body.extend_from_slice(&order_u16(self.order, *code));
            body.extend_from_slice(&order_u16(self.order, value.len() as u16));
            body.extend_from_slice(value);
            body.resize(body.len().next_multiple_of(4), 0);
        }
        self.block(1, &body)
    }

    pub fn packet(&mut self, interface: u32, ticks: u64, data: &[u8]) -> usize {
        let mut body = Vec::new();
        for field in [interface, (ticks >> 32) as u32, ticks as u32, data.len() as u32, data.len() as u32 + 4] {
            body.extend_from_slice(&order_u32(self.order, field));
        }
        body.extend_from_slice(data);
        self.block(6, &body)
    }
}

pub const ORDERS: [ByteOrder; 2] = [ByteOrder::Little, ByteOrder::Big];

/// A file of ten packets of 60 bytes each, their number in each byte; gives the places of the packet blocks too.
fn ten_packets(order: ByteOrder) -> (Vec<u8>, Vec<usize>) {
    let mut ng = Ng::new(order);
    ng.interface(1, 0, &[(9, &[9])]);
    let places = (0..10u8).map(|number| ng.packet(0, u64::from(number), &[number; 60])).collect();
    (ng.bytes, places)
}

/// A classic pcap file: magic as written, then (seconds, fraction, data) records.
pub fn classic(order: ByteOrder, magic: u32, version: (u16, u16), records: &[(u32, u32, &[u8])]) -> Vec<u8> {
    let mut bytes = order_u32(order, magic).to_vec();
    bytes.extend_from_slice(&order_u16(order, version.0));
    bytes.extend_from_slice(&order_u16(order, version.1));
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend_from_slice(&order_u32(order, 65_535));
    bytes.extend_from_slice(&order_u32(order, 1));
    for (seconds, fraction, data) in records {
        for field in [*seconds, *fraction, data.len() as u32, data.len() as u32] {
            bytes.extend_from_slice(&order_u32(order, field));
        }
        bytes.extend_from_slice(data);
    }
    bytes
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

pub fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::stream::encode_all(bytes, 1).expect("memory")
}

/// Gives its bytes in pieces of one to seven, as a pipe may.
pub struct Dribble(pub io::Cursor<Vec<u8>>, pub usize);

impl Read for Dribble {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1 = self.1 % 7 + 1;
        let piece = buffer.len().min(self.1);
        self.0.read(&mut buffer[..piece])
    }
}
