//! Real packets with new numbers, so that the day never ends.

use std::net::Ipv4Addr;
use std::sync::Arc;

use sluice::internal::capture::source::file::FileSource;
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::packet::{UdpHeader, VLAN_NONE, fast};

use super::{SEND_STEP_NS, data_folder};

/// Number of generated templates, if the real day is missing.
const TEMPLATES_MADE: usize = 8_192;
/// The addresses of the feed's sides. Each group has its own port.
pub const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(233, 215, 21, 4), Ipv4Addr::new(233, 215, 21, 132)];
pub const PORT: u16 = 10_378;
/// First byte of the send time in an IEX-TP header.
const SEND_AT: usize = 32;
/// First byte of the channel there.
const CHANNEL_AT: usize = 4;

/// The layout of a packet.
pub struct Template {
    pub frame: Vec<u8>,
    pub count: u64,
    block_bytes: u64,
}

pub fn templates() -> Vec<Template> {
    let path = data_folder::path().join("iex/20180127_IEXTP1_TOPS1.6.pcap.gz");
    let mut templates = Vec::new();
    if let Ok(mut source) = FileSource::open(path.to_str().expect("UTF-8")) {
        while let Some(packet) = source.next().expect("readable") {
            let view = fast(packet.data).expect("UDP");
            templates.push(template(view.payload));
        }
    } else {
        templates.extend((0..TEMPLATES_MADE).map(|at| template(&made(1 + (at % 10 > 2) as u16))));
    }
    templates
}

fn made(count: u16) -> Vec<u8> {
    let mut block = Vec::new();
    for _ in 0..count {
        iextp::write_message(&[b'Q'; 42], &mut block);
    }
    let header = iextp::Header {
        version: iextp::VERSION,
        protocol_id: iextp::TOPS_1_6,
        payload_length: block.len() as u16,
        count,
        ..Default::default()
    };
    [&header.encode()[..], &block].concat()
}

fn template(payload: &[u8]) -> Template {
    let header: UdpHeader = UdpHeader {
        src_mac: [2, 0, 0, 0, 0, 1],
        vlan: VLAN_NONE,
        src: Ipv4Addr::new(10, 0, 0, 1),
        dst: ADDRESSES[0],
        src_port: 40_000,
        dst_port: PORT,
        identification: 0,
    };
    let segment = iextp::parse(payload).expect("a segment");
    let mut frame = Vec::new();
    header.write_frame(payload, &mut frame);
    Template { frame, count: u64::from(segment.count), block_bytes: segment.block.len() as u64 }
}

/// The packets of one queue. Its groups take turns, and each packet comes on every side.
pub struct Traffic {
    templates: Arc<[Template]>,
    sides: usize,
    /// Each group's number, and its next sequence and offset.
    groups: Vec<(u16, u64, u64)>,
    /// Frames so far.
    written: usize,
    pub messages: u64,
}

impl Traffic {
    pub fn new(templates: &Arc<[Template]>, sides: usize, groups: impl Iterator<Item = u16>) -> Traffic {
        let groups = groups.map(|group| (group, 1, 0)).collect();
        Traffic { templates: templates.clone(), sides, groups, written: 0, messages: 0 }
    }

    /// Writes the next frame. Returns its length and its capture time.
    pub fn write(&mut self, bytes: &mut [u8]) -> (usize, i64) {
        let (side, packet, groups) = (self.written % self.sides, self.written / self.sides, self.groups.len());
        let (template, (group, first, offset)) =
            (&self.templates[packet % self.templates.len()], &mut self.groups[packet % groups]);
        let send_ns = 1_700_000_000_000_000_000 + packet as i64 * SEND_STEP_NS;
        let bytes = &mut bytes[..template.frame.len()];
        bytes.copy_from_slice(&template.frame);
        bytes[30..34].copy_from_slice(&ADDRESSES[side].octets());
        bytes[36..38].copy_from_slice(&(PORT + *group).to_be_bytes());
        bytes[42 + CHANNEL_AT..][..4].copy_from_slice(&u32::from(*group).to_le_bytes());
        iextp::rewrite(&mut bytes[42..], *first, *offset);
        bytes[42 + SEND_AT..][..8].copy_from_slice(&send_ns.to_le_bytes());
        if side + 1 == self.sides {
            (*first, *offset) = (*first + template.count, *offset + template.block_bytes);
            self.messages += template.count;
        }
        self.written += 1;
        (bytes.len(), send_ns + 500)
    }
}
