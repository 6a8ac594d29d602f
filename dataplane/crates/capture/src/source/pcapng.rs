//! Reads the blocks of a pcapng section.

use sluice_base::wire::pcap::{
    self, BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, BLOCK_ENHANCED_PACKET, BLOCK_INTERFACE, BLOCK_PACKET, BLOCK_SECTION,
    BLOCK_SIMPLE_PACKET, ByteOrder, Interface, PACKET_BYTES_MAX, PCAP_HEADER_BYTES,
};

use super::erf::is_erf;
use super::errors::{DamageLog, SourceError};
use super::input::Input;
use super::joined::{self, Located, Next};

/// Most interfaces of a section. A file can have 2³²; 65,536 is the limit of the old packet block.
const INTERFACES_MAX: usize = 65_536;

/// The state of the current section.
pub(super) struct Section {
    order: ByteOrder,
    /// Number of sections so far, with this one.
    pub(super) begun: u32,
    /// `None`: a damaged interface. It keeps its number, so that later interfaces have the right one.
    pub(super) interfaces: Vec<Option<Interface>>,
    /// Some blocks of this section were damaged and skipped.
    skipped: bool,
    /// An interface came after a skipped block. So the numbers of interfaces are unknown until the next section.
    doubtful: bool,
}

/// The result of the search for the next block.
enum Found {
    /// A complete block of this kind and length is in the buffer.
    Block { kind: u32, bytes: usize },
    /// The end of the stream, after a complete block.
    End,
    /// There is no complete block here.
    Broken { what: String },
}

impl Section {
    pub(super) fn new(order: ByteOrder, begun: u32) -> Section {
        Section { order, begun, interfaces: Vec::new(), skipped: false, doubtful: false }
    }

    /// The short path of [`next`], for the usual byte order: an enhanced packet block is in the buffer, and shows no damage. Returns
    /// the packet's place in `rest`, and the length of its block.
    #[inline(always)]
    pub(super) fn ordinary(&self, rest: &[u8]) -> Option<(Located, usize)> {
        const HEAD_BYTES: usize = 28;
        let head = rest.first_chunk::<HEAD_BYTES>()?.as_chunks::<4>().0;
        let field = |number: usize| u32::from_le_bytes(head[number]);
        let (kind, length, number, captured, original_bytes) = (field(0), field(1), field(2), field(5), field(6));
        let is_usual = self.order == ByteOrder::Little && !self.doubtful && kind == BLOCK_ENHANCED_PACKET;
        let fits = captured <= PACKET_BYTES_MAX && HEAD_BYTES + captured as usize + 4 <= length as usize;
        if !(is_usual && fits && block_length_ok(length) && *rest.get(..length as usize)?.last_chunk()? == head[1]) {
            return None;
        }
        let interface = self.interfaces.get(number as usize)?.as_ref().filter(|interface| !is_erf(interface.link))?;
        let capture_ns = interface.unit.nanoseconds(u64::from(field(3)) << 32 | u64::from(field(4)))?;
        let packet = Located {
            at: HEAD_BYTES,
            bytes: captured as usize,
            original_bytes,
            capture_ns: Some(capture_ns),
            interface: number,
            section: self.begun.saturating_sub(1),
            link: interface.link,
        };
        Some((packet, length as usize))
    }

    /// Reads one complete block. The `at` of a packet counts from the block's first byte.
    fn block(&mut self, kind: u32, block: &[u8]) -> Result<Option<Located>, String> {
        let body = &block[8..block.len() - 4];
        match kind {
            BLOCK_SECTION => self.begin(block),
            BLOCK_INTERFACE => self.declare(body),
            BLOCK_PACKET | BLOCK_SIMPLE_PACKET | BLOCK_ENHANCED_PACKET => self.packet(kind, body).map(Some),
            _ => Ok(None),
        }
    }

    fn begin(&mut self, block: &[u8]) -> Result<Option<Located>, String> {
        let order = pcap::section_order(block).unwrap_or(self.order);
        let body = &block[8..block.len() - 4];
        *self = Section::new(order, self.begun + 1);
        let Some(major) = order.u16(body, 4) else { return Err("an incomplete section header".to_string()) };
        if major != 1 {
            self.doubtful = true;
            return Err(format!(
                "a section of pcapng version {major}: sluice reads only version 1 and leaves out the section"
            ));
        }
        match pcap::options(order, body.get(16..).unwrap_or(&[])).find_map(Result::err) {
            Some(what) => Err(format!("{what}, in a section header (nothing is left out)")),
            None => Ok(None),
        }
    }

    fn declare(&mut self, body: &[u8]) -> Result<Option<Located>, String> {
        if self.interfaces.len() == INTERFACES_MAX {
            self.doubtful = true;
            return Err(format!("more than {INTERFACES_MAX} interfaces in a section: its packets are left out"));
        }
        let number = self.interfaces.len();
        if self.skipped && !self.doubtful {
            self.doubtful = true;
            return Err(
                "an interface after a damaged part: its number is uncertain, so the other packets of the section are left out"
                    .to_string(),
            );
        }
        let interface = Interface::read(self.order, body);
        let what = interface.as_ref().err().map(|what| format!("{what}: packets of interface {number} are left out"));
        self.interfaces.push(interface.ok());
        what.map_or(Ok(None), Err)
    }

    fn packet(&mut self, kind: u32, body: &[u8]) -> Result<Located, String> {
        if self.doubtful {
            return Err("a packet with an uncertain interface: left out".to_string());
        }
        let snap_bytes = self.interfaces.first().and_then(Option::as_ref).map_or(0, |interface| interface.snap_bytes);
        let packet = pcap::ng_packet(self.order, kind, body, snap_bytes)?;
        let number = packet.interface;
        let interface = match self.interfaces.get(number as usize) {
            Some(Some(interface)) => interface,
            Some(None) => return Err(format!("a packet of interface {number}, whose description is damaged")),
            None => {
                let count = self.interfaces.len();
                return Err(format!("a packet of interface {number}, but the section declares {count}"));
            }
        };
        let capture_ns = packet.ticks.map(|ticks| {
            interface
                .unit
                .nanoseconds(ticks)
                .ok_or_else(|| format!("a timestamp of {ticks} ticks is after the year 2262"))
        });
        Ok(Located {
            at: 8 + (packet.data.as_ptr() as usize - body.as_ptr() as usize),
            bytes: packet.data.len(),
            original_bytes: packet.original_bytes,
            capture_ns: capture_ns.transpose()?,
            interface: number,
            section: self.begun.saturating_sub(1),
            link: interface.link,
        })
    }
}

/// The next packet of this section, or of the next ones.
pub(super) fn next(section: &mut Section, input: &mut Input, damage: &mut DamageLog) -> Result<Next, SourceError> {
    loop {
        let offset = input.offset();
        match find_block(input, section.order)? {
            Found::End => return Ok(Next::End),
            Found::Broken { what } => {
                // A damaged section is no other file: each turn must make progress.
                input.fill(PCAP_HEADER_BYTES)?;
                if joined::pcap_begins(input.rest()) || input.unpack_rest()? {
                    return Ok(Next::Another);
                }
                if input.rest().iter().take(BLOCK_BYTES_MIN as usize).all(|byte| *byte == 0) {
                    if let Next::End = joined::zeros(input, offset, damage)? {
                        return Ok(Next::End);
                    }
                } else {
                    damage.report(offset, what);
                    input.consume(input.rest().len().min(1));
                }
                if !resynchronise(section, input, offset, damage)? {
                    return Ok(Next::End);
                }
                if joined::pcap_begins(input.rest()) {
                    return Ok(Next::Another);
                }
            }
            Found::Block { kind, bytes } => {
                let at = input.consume(bytes);
                match section.block(kind, input.bytes(at, bytes)) {
                    Ok(None) => {}
                    Ok(Some(located)) => return Ok(Next::Packet(Located { at: at + located.at, ..located })),
                    Err(what) => damage.report(offset, what),
                }
            }
        }
    }
}

/// Searches after `broken_at` for the next block: it has a known kind, the same length at both ends, and another block or the end after it.
/// Returns `false` if there is none.
fn resynchronise(
    section: &mut Section,
    input: &mut Input,
    broken_at: u64,
    damage: &mut DamageLog,
) -> Result<bool, SourceError> {
    // The length of a block is a multiple of four. Only in a joined file can blocks have another alignment.
    loop {
        if input.fill(PCAP_HEADER_BYTES)? < BLOCK_BYTES_MIN as usize {
            return Ok(false);
        }
        if joined::pcap_begins(input.rest()) || plausible(input, section.order)? {
            break;
        }
        input.consume(1);
    }
    section.skipped = true;
    damage.add(broken_at, &format!("; reading continues at offset {}", input.offset()));
    Ok(true)
}

/// Checks the block that begins here.
fn find_block(input: &mut Input, order: ByteOrder) -> Result<Found, SourceError> {
    let have = input.fill(BLOCK_BYTES_MIN as usize)?;
    if have == 0 {
        return Ok(Found::End);
    }
    let broken = |what: String| Ok(Found::Broken { what });
    let rest = input.rest();
    let (Some(mut kind), Some(mut length)) = (order.u32(rest, 0), order.u32(rest, 4)) else {
        return broken(format!("the file ends inside a block header ({have} of 8 bytes)"));
    };
    let mut order = order;
    if kind == BLOCK_SECTION {
        let Some(section_order) = pcap::section_order(rest) else {
            return broken("a section header without a byte-order magic".to_string());
        };
        order = section_order;
        kind = BLOCK_SECTION;
        length = order.u32(rest, 4).unwrap_or(length);
    }
    if !block_length_ok(length) {
        return broken(format!(
            "a block of type 0x{kind:08x} with a length of {length} bytes, but only multiples of 4 from {BLOCK_BYTES_MIN} to {BLOCK_BYTES_MAX} are valid"
        ));
    }
    let bytes = length as usize;
    let have = input.fill(bytes)?;
    if have < bytes {
        return broken(format!("the file ends inside a block of type 0x{kind:08x} ({have} of {bytes} bytes)"));
    }
    match order.u32(input.rest(), bytes - 4) {
        Some(trailer) if trailer == length => Ok(Found::Block { kind, bytes }),
        trailer => broken(format!(
            "a block of type 0x{kind:08x} with two different lengths: {length} before its body, {} after it",
            trailer.unwrap_or(0)
        )),
    }
}

#[inline(always)]
fn block_length_ok(length: u32) -> bool {
    (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&length) && length.is_multiple_of(4)
}

/// Whether a complete block of a usual kind begins here, with another one or the end after it. Three lengths must match, so packet data is
/// hardly ever taken for a block.
fn plausible(input: &mut Input, order: ByteOrder) -> Result<bool, SourceError> {
    input.fill(BLOCK_BYTES_MIN as usize)?;
    // Interface, packets, names (4), statistics (5), secrets (10), custom (0x0bad).
    let kind = order.u32(input.rest(), 0);
    if !matches!(kind, Some(1..=6 | 10 | 0x0bad | 0x4000_0bad | BLOCK_SECTION)) {
        return Ok(false);
    }
    let Found::Block { bytes, .. } = find_block(input, order)? else { return Ok(false) };
    let have = input.fill(bytes + 8)?;
    if have == bytes {
        return Ok(true);
    }
    // A section of the other byte order may follow.
    let next = &input.rest()[bytes..];
    let lengths = [ByteOrder::Little, ByteOrder::Big].map(|order| order.u32(next, 4));
    Ok(lengths.into_iter().flatten().any(block_length_ok))
}
