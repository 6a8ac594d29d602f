//! A stream of a store or a ring: cuts its records into messages.

use sluice_base::wire::framing::field::Field;
use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::{Framing, Messages, Protocol};
use sluice_base::wire::tri::RecordHeader;
use sluice_store::{NO_TIME, RecordKind, is_unplaced, parse_key, split_run};

use super::cells::Rows;
use super::columns::{OTHER, OWN, UNPLACED};
use super::layout::Layout;
use super::message::{Message, Unread};
use super::schema::Template;

/// What a record of the stream holds.
#[derive(Clone, Copy, Debug)]
enum Holds {
    /// One message.
    Message,
    /// The messages of a packet, or one message that may be a compressed packet.
    Packet(&'static Plan, Framing),
    /// The messages of a packet. Only the schema shows where each one ends.
    Uncut,
    /// The frame of a packet without a number: a snapshot, or definitions that are repeated.
    Unnumbered(&'static Plan, Framing),
    /// A frame, or the bytes of a protocol that this process does not know.
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Stream {
    /// Its key without the run.
    pub name: String,
    pub run: u32,
    /// The places of its schemas in the layout.
    pub families: Vec<usize>,
    /// For each of the layout's header fields: its position in this stream's headers.
    pub header_fields: Vec<Option<Field>>,
    holds: Holds,
    /// Bytes of a message before the header of its schema.
    offset: usize,
    /// Its name shows when the numbers begin again.
    pub has_session: bool,
    pub is_unplaced: bool,
}

/// A message of a record, or bytes that could not be read.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    /// Added to the record's sequence: a compressed packet is one record.
    pub later: u64,
    /// Its position among the messages with the same sequence.
    pub place: u32,
    pub bytes: &'a [u8],
    pub message: Result<Message<'a>, Unread>,
    /// Its end is unknown, so its bytes can have further messages.
    pub hides_others: bool,
}

impl Stream {
    pub fn new(key: &str) -> Stream {
        let session = parse_key(key).map(|(session, _)| session);
        let plan = session.and_then(|session| match session.protocol {
            Protocol::Described(plan) => Some(plan.get()),
            _ => None,
        });
        let holds = match (session.map(|session| session.protocol), plan.map(|plan| (plan, plan.messages()))) {
            (None, _) => Holds::Unknown,
            (Some(Protocol::T7Fast), _) | (_, Some((_, None))) => Holds::Uncut,
            (_, Some((plan, Some(framing)))) if plan.count.is_none() || plan.compressed.is_some() => {
                Holds::Packet(plan, framing)
            }
            _ => Holds::Message,
        };
        let (name, run) = name_and_run(key);
        // Some captures of MoldUDP64 have no name for their session.
        let is_named = |id: &[u8]| id.iter().any(|byte| !matches!(byte, 0 | b' '));
        Stream {
            name: name.into(),
            run,
            families: Vec::new(),
            header_fields: Vec::new(),
            holds,
            offset: plan.map_or(0, |plan| plan.form().schema_offset.into()),
            has_session: session.is_some_and(|session| is_named(&session.session.0)),
            is_unplaced: is_unplaced(key),
        }
    }

    /// Reads its frames as packets of this protocol that have no number.
    pub fn read_unnumbered(&mut self, plan: &'static Plan) {
        if let Some(framing) = plan.messages() {
            (self.holds, self.offset) = (Holds::Unnumbered(plan, framing), plan.form().schema_offset.into());
        }
    }

    pub fn with_families(&self, families: Vec<usize>) -> Stream {
        Stream { families, ..self.clone() }
    }

    /// Whether a record of messages is exactly one message that can be decoded.
    #[inline(always)]
    pub fn is_message(&self, layout: &Layout, body: &[u8]) -> bool {
        matches!(self.holds, Holds::Message) && self.read(layout, body, true).is_ok()
    }

    /// The template of a record of one message, and the bytes behind its header, if its type alone shows them. Nothing is checked.
    #[inline(always)]
    pub fn by_type<'a>(&self, layout: &'a Layout, body: &'a [u8]) -> Option<(&'a Template, &'a [u8])> {
        let (Holds::Message, &[family]) = (&self.holds, &self.families[..]) else { return None };
        let family = &layout.families[family];
        if family.header.schema.is_some() || family.header.version.is_some() {
            return None;
        }
        let message = body.get(self.offset..)?;
        let template = family.template(family.header.template.read(message)?, None)?;
        Some((template, message.get(family.header.bytes..)?))
    }

    /// Calls `each` with the messages of a record. Each byte of the record is in one of them, except lengths and padding.
    #[inline(always)]
    pub fn parts(&self, layout: &Layout, kind: RecordKind, body: &[u8], mut each: impl FnMut(Part<'_>)) {
        let part = |message| Part { later: 0, place: 0, bytes: body, message, hides_others: false };
        match self.holds {
            Holds::Message if kind == RecordKind::Message => {
                each(part(self.read(layout, body, true).map(|read| read.0)))
            }
            Holds::Unnumbered(plan, framing) if kind == RecordKind::Raw => {
                each(part(Err(Unread::Raw)));
                self.unnumbered(layout, plan, framing, body, &mut each)
            }
            _ if kind == RecordKind::Raw => each(part(Err(Unread::Raw))),
            _ if kind != RecordKind::Message => {}
            Holds::Message | Holds::Unnumbered(..) | Holds::Unknown => each(part(Err(Unread::NoSchema))),
            // The first record of a packet with several numbers has all its bytes.
            Holds::Packet(..) | Holds::Uncut if body.is_empty() => {}
            Holds::Packet(plan, framing) => self.packet(layout, plan, framing, body, &mut each),
            Holds::Uncut => self.uncut(layout, body, &mut each),
        }
    }

    fn packet(&self, layout: &Layout, plan: &Plan, framing: Framing, body: &[u8], each: &mut dyn FnMut(Part<'_>)) {
        // A store does not have the header that marks a compressed packet.
        let is_plain = || {
            let mut messages = Messages::new(body, framing);
            messages.by_ref().count() > 0 && is_padding(messages.rest())
        };
        let mut unpacked = Vec::new();
        let is_packed = plan.compressed.is_some() && !is_plain() && plan.unpack(body, &mut unpacked).is_some();
        let has_numbers = plan.count.is_some();
        let mut part = |index: u32, bytes: &[u8], is_message: bool| {
            let message = if is_message { self.read(layout, bytes, true) } else { Err(Unread::Bad(None)) };
            let (later, place) = if has_numbers { (index.into(), 0) } else { (0, index) };
            each(Part { later, place, bytes, message: message.map(|read| read.0), hides_others: false });
        };
        if has_numbers && !is_packed {
            return part(0, body, true);
        }
        let (mut messages, mut count) = (Messages::new(if is_packed { &unpacked } else { body }, framing), 0);
        for message in messages.by_ref() {
            part(count, message, true);
            count += 1;
        }
        if count == 0 || !is_padding(messages.rest()) {
            part(count, messages.rest(), false);
        }
    }

    fn uncut(&self, layout: &Layout, mut rest: &[u8], each: &mut dyn FnMut(Part<'_>)) {
        for place in 0.. {
            let (read, own) = (self.read(layout, rest, false), rest.get(self.offset..).unwrap_or_default());
            let mut headers = self.families.iter().map(|place| &layout.families[*place].header);
            // A message can have more groups than its schema knows, so its own counts come first.
            let outlined = headers.clone().find_map(|header| header.outline?.length(header.bytes, own));
            let length = match read {
                Ok((_, length)) => Some(outlined.unwrap_or(0).max(length)),
                Err(unread) => outlined.filter(|_| unread != Unread::NoSchema),
            };
            let (bytes, after) = rest.split_at(length.map_or(rest.len(), |length| self.offset + length));
            let is_last = headers.any(|header| {
                let block = header.block_length.and_then(|length| length.read(own));
                block.is_some_and(|block| own.len().checked_sub(header.bytes) == Some(block as usize))
            });
            let hides_others = length.is_none() && !is_last && (place > 0 || !matches!(read, Err(Unread::NoSchema)));
            each(Part { later: 0, place, bytes, message: read.map(|read| read.0), hides_others });
            if is_padding(after) {
                return;
            }
            rest = after;
        }
    }

    /// Only the messages that can be decoded. The table `unplaced` has the whole frame.
    fn unnumbered(&self, layout: &Layout, plan: &Plan, framing: Framing, frame: &[u8], each: &mut dyn FnMut(Part<'_>)) {
        for (place, bytes) in (0..).zip(Messages::new(plan.after_header(udp_payload(frame)), framing)) {
            if let Ok((message, _)) = self.read(layout, bytes, true) {
                each(Part { later: 0, place, bytes, message: Ok(message), hides_others: false });
            }
        }
    }

    #[inline(always)]
    fn read<'a>(&self, layout: &'a Layout, bytes: &'a [u8], is_cut: bool) -> Result<(Message<'a>, usize), Unread> {
        let mut unread = Unread::NoSchema;
        for family in self.families.iter().map(|place| &layout.families[*place]) {
            match Message::read(family, bytes.get(self.offset..).unwrap_or_default(), is_cut) {
                Ok(read) => return Ok(read),
                Err(Unread::NoSchema) => {}
                Err(bad @ Unread::Bad(Some(_))) => return Err(bad),
                Err(other) => unread = other,
            }
        }
        Err(unread)
    }

    /// The table of a part.
    #[inline(always)]
    pub fn table(&self, part: &Part<'_>) -> usize {
        match &part.message {
            Ok(message) => message.template.table,
            Err(_) if self.is_unplaced => UNPLACED,
            Err(_) => OTHER,
        }
    }

    /// Adds the columns after the own ones, for bytes that could not be read.
    pub fn append_unread(&self, unread: Unread, bytes: &[u8], wire_bytes: u32, rows: &mut Rows) {
        let reason = self.name.rsplit('/').next().filter(|_| self.is_unplaced);
        rows.cells[OWN].push_bytes(reason.unwrap_or(Unread::LABELS[unread.place()]).as_bytes());
        rows.cells[OWN + 1].push_bytes(bytes);
        if self.is_unplaced {
            rows.cells[OWN + 2].push_number(wire_bytes.into());
        }
    }
}

/// A key without its run, and the run. Each box counts its own runs.
pub(super) fn name_and_run(key: &str) -> (&str, u32) {
    split_run(key).unwrap_or((key, 0))
}

/// The send time of a record, if it has one.
#[inline(always)]
pub(super) fn send_time(header: &RecordHeader) -> Option<i64> {
    const { assert!(NO_TIME < 0) };
    (header.send_ns > 0).then_some(header.send_ns)
}

#[inline(always)]
pub(super) fn hash_of(bytes: &[u8]) -> i32 {
    xxhash_rust::xxh3::xxh3_64(bytes) as i32
}

/// Empty in a build that reads no frames.
fn udp_payload(frame: &[u8]) -> &[u8] {
    #[cfg(feature = "capture")]
    if let Ok(view) = sluice_base::wire::packet::udp(frame, sluice_base::wire::packet::LinkType::Ethernet) {
        return view.payload;
    }
    &frame[..0]
}

fn is_padding(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
