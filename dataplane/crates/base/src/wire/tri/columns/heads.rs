//! Writes the headers of records as their differences from the earlier ones of the block.

use super::numbers::{put, put_signed, take, take_byte, take_signed};
use crate::wire::framing::plan::layout::Layout;
use crate::wire::tri::datagram::{self, Datagram};
use crate::wire::tri::{BLOCK_STREAMS_MAX, FLAGS_MASK, NO_TIME, RECORD_HEADER_BYTES, RecordHeader};

// The bits of a head's first byte.
const SIDE_BITS: u8 = 3;
const HAS_STREAM: u8 = 4;
const HAS_STYLE: u8 = 8;
const HAS_JUMP: u8 = 16;
const HAS_INDEX: u8 = 32;
const CAPTURE_IN_MICROS: u8 = 64;
const SEND_IN_MICROS: u8 = 128;

/// Many clocks count whole microseconds or milliseconds. In nanoseconds, their steps would have ten bits that look random.
const MICRO_NS: i64 = 1_000;

const _: () = assert!(crate::units::SIDES_MAX <= SIDE_BITS as usize + 1);

/// The header of a datagram record, or the common one of `count` other records.
#[derive(Clone, Copy, Default)]
pub(super) struct Head {
    pub kind: u8,
    pub count: u8,
    pub sequence: u64,
    pub send_ns: i64,
    /// Only a datagram has these two.
    pub index: u8,
    pub layout: Layout,
    side: u8,
    local: u16,
    flags: u16,
    capture_ns: i64,
}

/// The part of a head that rarely changes within a stream.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Style {
    kind: u8,
    flags: u16,
    has_send_time: bool,
    layout: Layout,
}

/// What the last head of a stream predicts.
#[derive(Clone, Copy, Default)]
struct StreamHistory {
    style: Style,
    next: u64,
    send_ns: i64,
    /// Capture time − send time.
    delay_ns: i64,
}

/// What the heads so far predict. Writer and reader keep it in step.
#[derive(Default)]
pub(super) struct History {
    streams: Vec<StreamHistory>,
    local: u16,
    capture_ns: i64,
}

impl Head {
    /// The head of no record yet, for records like this one.
    #[inline(always)]
    pub fn of_plain(header: &[u8; RECORD_HEADER_BYTES]) -> Option<Head> {
        // A cut frame has a length in place of its send time, which the parser takes away.
        let send_ns = i64::from_le_bytes(*header.last_chunk()?);
        Some(Head { send_ns, ..Head::of(&RecordHeader::parse(header)?) })
    }

    #[inline(always)]
    pub fn of_datagram(first: &RecordHeader, &Datagram { layout, count, index, .. }: &Datagram<'_>) -> Head {
        Head { kind: datagram::KIND, layout, count, index, ..Head::of(first) }
    }

    #[inline(always)]
    fn of(&RecordHeader { kind, side, flags, local, sequence, capture_ns, send_ns, .. }: &RecordHeader) -> Head {
        Head { kind: kind as u8, side: side.0, flags, local, sequence, capture_ns, send_ns, ..Head::default() }
    }

    /// The header of its record `number`, from 0.
    #[inline(always)]
    pub fn record_header(&self, number: u8, body_bytes: usize, last_word: u64) -> [u8; RECORD_HEADER_BYTES] {
        let first_word = RecordHeader::first_word(body_bytes as u32, self.kind, self.local, self.flags, self.side);
        let sequence = self.sequence.wrapping_add(number.into());
        RecordHeader::from_words([first_word, sequence, self.capture_ns as u64, last_word])
    }
}

impl Style {
    fn write(self, heads: &mut Vec<u8>) {
        heads.push(self.kind);
        put(heads, u64::from(self.flags) << 1 | u64::from(self.has_send_time));
        put(heads, self.layout.0 >> 16);
    }

    fn read(heads: &mut &[u8]) -> Option<Style> {
        let kind = take_byte(heads)?;
        let flags = take(heads).filter(|flags| flags >> 1 <= FLAGS_MASK.into())?;
        let layout = Layout(take(heads)?.checked_mul(1 << 16)?);
        Some(Style { kind, flags: (flags >> 1) as u16, has_send_time: flags & 1 == 1, layout })
    }
}

impl History {
    /// `None` if no block can have the head's stream.
    #[inline(always)]
    pub fn write(&mut self, head: &Head, heads: &mut Vec<u8>, times: &mut Vec<u8>) -> Option<()> {
        let stream = self.stream(head.local)?;
        let style =
            Style { kind: head.kind, flags: head.flags, has_send_time: head.send_ns != NO_TIME, layout: head.layout };
        let mut tag = head.side;
        let tag_at = heads.len();
        heads.extend_from_slice(&[tag, head.count]);

        if head.local != self.local {
            tag |= HAS_STREAM;
            put(heads, head.local.into());
        }
        if style != stream.style {
            tag |= HAS_STYLE;
            style.write(heads);
        }
        if head.sequence != stream.next {
            tag |= HAS_JUMP;
            put_signed(heads, head.sequence.wrapping_sub(stream.next) as i64);
        }
        if head.index != 0 {
            tag |= HAS_INDEX;
            heads.push(head.index);
        }

        let step_ns = head.capture_ns.wrapping_sub(self.capture_ns);
        if step_ns % MICRO_NS == 0 {
            tag |= CAPTURE_IN_MICROS;
            put_signed(times, step_ns / MICRO_NS);
        } else {
            put_signed(times, step_ns);
        }

        let step_ns = head.send_ns.wrapping_sub(stream.send_ns);
        if style.has_send_time && step_ns % MICRO_NS == 0 {
            tag |= SEND_IN_MICROS;
            put_signed(times, step_ns / MICRO_NS);
        } else if style.has_send_time {
            put_signed(times, head.capture_ns.wrapping_sub(head.send_ns).wrapping_sub(stream.delay_ns));
        }

        heads[tag_at] = tag;
        self.note(head, style);
        Some(())
    }

    #[inline(always)]
    pub fn read(&mut self, heads: &mut &[u8], times: &mut &[u8]) -> Option<Head> {
        let tag = take_byte(heads)?;
        let has = |bit: u8| tag & bit != 0;
        let count = take_byte(heads).filter(|count| *count > 0)?;

        let local = if has(HAS_STREAM) { take(heads)?.try_into().ok()? } else { self.local };
        let stream = self.stream(local)?;
        let style = if has(HAS_STYLE) { Style::read(heads)? } else { stream.style };
        let sequence = stream.next.wrapping_add_signed(if has(HAS_JUMP) { take_signed(heads)? } else { 0 });
        let index = if has(HAS_INDEX) { take_byte(heads)? } else { 0 };

        let unit_ns = if has(CAPTURE_IN_MICROS) { MICRO_NS } else { 1 };
        let capture_ns = self.capture_ns.wrapping_add(take_signed(times)?.wrapping_mul(unit_ns));
        let send_ns = match style.has_send_time {
            false => NO_TIME,
            true if has(SEND_IN_MICROS) => stream.send_ns.wrapping_add(take_signed(times)?.wrapping_mul(MICRO_NS)),
            true => capture_ns.wrapping_sub(stream.delay_ns).wrapping_sub(take_signed(times)?),
        };

        let Style { kind, flags, layout, .. } = style;
        let head =
            Head { kind, count, sequence, send_ns, index, layout, side: tag & SIDE_BITS, local, flags, capture_ns };
        self.note(&head, style);
        Some(head)
    }

    #[inline(always)]
    fn stream(&mut self, local: u16) -> Option<StreamHistory> {
        let place = usize::from(local);
        if (self.streams.len()..BLOCK_STREAMS_MAX).contains(&place) {
            self.streams.resize(place + 1, StreamHistory::default());
        }
        self.streams.get(place).copied()
    }

    #[inline(always)]
    fn note(&mut self, head: &Head, style: Style) {
        self.local = head.local;
        self.capture_ns = head.capture_ns;

        let stream = &mut self.streams[usize::from(head.local)];
        stream.style = style;
        stream.next = head.sequence.wrapping_add(head.count.into());
        if style.has_send_time {
            stream.send_ns = head.send_ns;
            stream.delay_ns = head.capture_ns.wrapping_sub(head.send_ns);
        }
    }
}
