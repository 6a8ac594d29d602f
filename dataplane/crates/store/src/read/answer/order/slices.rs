//! Late messages in memory. A *slice* has some messages of one stream and one block, whose numbers rise.

use std::collections::{BTreeMap, HashMap, VecDeque};

use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::tri::RangeClass;

use super::runs::Place;
use crate::FoundRecord;

/// Memory of the slices that wait for their turn. Sessions whose late messages share a block then read it once.
const CACHED_BYTES_MAX: usize = 32 << 20;
/// Besides that, each part may keep so many blocks: its streams do not all leave a block at the same moment.
const BLOCKS_PER_PART: usize = 2;
/// The memory of a cached block without its slices.
const BLOCK_BYTES: usize = 1 << 10;

pub(super) struct Message {
    pub place: Place,
    /// Without its body. The stream has the number that the merge's caller gave it.
    pub record: FoundRecord<'static>,
    /// In the bytes of its slice.
    body_at: u32,
    packet: Option<Packet>,
}

/// The messages of a packet share one envelope.
#[derive(Clone, Copy)]
struct Packet {
    first: u64,
    envelope_at: u32,
}

#[derive(Default)]
pub(super) struct Slice {
    pub messages: Vec<Message>,
    bytes: Vec<u8>,
}

impl Message {
    /// Whether a record has the next number, and came at the same moment on the same side.
    #[inline]
    pub fn is_continued_by(&self, next: &FoundRecord<'_>) -> bool {
        let (own, next) = (&self.record.header, &next.header);
        (own.sequence.wrapping_add(1), own.capture_ns, own.side) == (next.sequence, next.capture_ns, next.side)
    }
}

impl Slice {
    #[inline]
    pub fn push(&mut self, place: Place, found: &FoundRecord<'_>, envelope: Option<&Envelope<'_>>) {
        let last_packet = self.messages.last().filter(|last| last.is_continued_by(found)).and_then(|last| last.packet);
        let packet = envelope.map(|envelope| {
            last_packet.filter(|packet| packet.first == envelope.first).unwrap_or_else(|| {
                let packet = Packet { first: envelope.first, envelope_at: self.bytes.len() as u32 };
                envelope.encode(envelope.first, &mut self.bytes);
                packet
            })
        });

        let FoundRecord { stream, arrival, header, body, stamp_source, clock_epoch } = *found;
        let record = FoundRecord { stream, arrival, header, body: &[], stamp_source, clock_epoch };
        self.messages.push(Message { place, record, body_at: self.bytes.len() as u32, packet });
        self.bytes.extend_from_slice(body);
    }

    /// One of its messages, with the body.
    #[inline]
    pub fn record(&self, index: usize) -> FoundRecord<'_> {
        let Message { record, body_at, .. } = self.messages[index];
        FoundRecord { body: &self.bytes[body_at as usize..][..record.header.body_bytes as usize], ..record }
    }

    #[inline]
    pub fn envelope(&self, index: usize) -> Option<Envelope<'_>> {
        let Packet { first, envelope_at } = self.messages[index].packet?;
        Some(Envelope::decode(first, &self.bytes[envelope_at as usize..])?.0)
    }

    pub fn used_bytes(&self) -> usize {
        size_of::<Slice>() + size_of_val(&self.messages[..]) + self.bytes.len()
    }
}

/// The records of one class in a block, or in a complete segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Location {
    pub part: usize,
    pub segment: usize,
    pub block: Option<u32>,
    pub class: RangeClass,
}

/// A stream, and the number of one of its slices in a block.
pub(super) type SliceName = (usize, usize);

/// The slices of the blocks that were read last. A slice leaves when its turn comes.
#[derive(Default)]
pub(super) struct SliceCache {
    blocks: HashMap<Location, BTreeMap<SliceName, Slice>>,
    oldest_first: VecDeque<Location>,
    bytes: usize,
    largest_block_bytes: usize,
}

fn bytes_of(slices: &BTreeMap<SliceName, Slice>) -> usize {
    BLOCK_BYTES + slices.values().map(Slice::used_bytes).sum::<usize>()
}

impl SliceCache {
    pub fn has(&self, location: Location) -> bool {
        self.blocks.contains_key(&location)
    }

    /// The store has so many `parts`.
    pub fn add(&mut self, location: Location, slices: BTreeMap<SliceName, Slice>, parts: usize) {
        self.bytes += bytes_of(&slices);
        self.largest_block_bytes = self.largest_block_bytes.max(bytes_of(&slices));

        let bytes_max = CACHED_BYTES_MAX.max(parts * BLOCKS_PER_PART * self.largest_block_bytes);
        while self.bytes > bytes_max
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.bytes -= bytes_of(&self.blocks.remove(&oldest).expect("each listed block is cached"));
        }

        self.oldest_first.push_back(location);
        self.blocks.insert(location, slices);
    }

    /// The number and the lowest place of each slice that a stream has in a cached block.
    pub fn beginnings(&self, location: Location, stream: usize) -> impl Iterator<Item = (usize, Place)> {
        let slices = self.blocks[&location].range((stream, 0)..=(stream, usize::MAX));
        slices.map(|(&(_, number), slice)| (number, slice.messages[0].place))
    }

    pub fn take(&mut self, location: Location, name: SliceName) -> Option<Slice> {
        self.blocks.get_mut(&location)?.remove(&name).inspect(|slice| self.bytes -= slice.used_bytes())
    }

    /// Keeps a slice whose further messages must wait, if its block is still there.
    pub fn put_back(&mut self, location: Location, name: SliceName, slice: Slice) {
        if let Some(slices) = self.blocks.get_mut(&location) {
            self.bytes += slice.used_bytes();
            self.bytes -= slices.insert(name, slice).map_or(0, |again| again.used_bytes());
        }
    }
}
