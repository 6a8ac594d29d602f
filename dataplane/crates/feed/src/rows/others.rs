//! The rows of messages of which only type and length are known.

use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::{Framing, Messages, Protocol, Segment};
use sluice_base::wire::framing::sola;

use super::text::push_pair;
use super::{RowWriter, numbered};

#[derive(Debug, Default)]
pub(super) struct Unread {
    /// Packets that could not be unpacked or cut into messages.
    pub(super) uncut: u64,
    /// The type of the current message, as text.
    kind: Vec<u8>,
    /// The messages of the current packet, if it is compressed.
    unpacked: Vec<u8>,
}

impl RowWriter {
    /// Notes the named fields of a header, for the rows of its packet.
    pub(super) fn set_header(&mut self, plan: &Plan, head: &[u8]) {
        self.of_header.clear();
        for (name, value) in plan.header_fields.iter().filter_map(|(name, field)| Some((name, field.find(head)?))) {
            self.of_header.extend_from_slice(b"header_");
            self.of_header.extend_from_slice(name.as_bytes());
            push_pair(&mut self.of_header, b"=", value);
            self.of_header.push(b';');
        }
    }
}

impl Unread {
    /// Appends the rows of a segment that was read from `payload`. Returns their number.
    pub(super) fn rows(
        &mut self,
        segment: &Segment<'_>,
        payload: &[u8],
        rows: &mut RowWriter,
        out: &mut Vec<u8>,
    ) -> u64 {
        let protocol = segment.session.protocol;
        let plan = match protocol {
            Protocol::Described(plan) => Some(plan.get()),
            _ => None,
        };
        let mut written = 0;
        let mut row = |sequence: u64, body: &[u8], is_message: bool| {
            self.kind.clear();
            let typed = is_message
                && match plan {
                    Some(plan) => plan.message_type(body, &mut self.kind),
                    None => protocol == Protocol::Sola && sola::message_type(body, &mut self.kind),
                };
            rows.unread(sequence, typed.then_some(&self.kind[..]), body, out);
            written += 1;
        };
        let whole = matches!(segment.framing, Framing::Whole(_));
        let (Some(plan), Some(framing)) = (plan, plan.and_then(Plan::messages).filter(|_| whole)) else {
            // A packet that is stored whole has one body for all its numbers.
            let bodies = if whole { 1 } else { segment.count as usize };
            numbered(segment).take(bodies).for_each(|(sequence, body)| row(sequence, body, true));
            return written;
        };
        // Without a count, the messages of a packet share its number.
        let step = u64::from(plan.count.is_some());
        let mut rest = segment.block;
        let block = if plan.is_compressed(payload) {
            let count = plan.unpack(segment.block, &mut self.unpacked);
            count.filter(|count| step == 0 || *count == segment.count).map(|_| &self.unpacked[..])
        } else {
            Some(segment.block)
        };
        if let Some(block) = block {
            let mut messages = Messages::new(block, framing);
            for (index, body) in (0..).zip(messages.by_ref()) {
                row(segment.first.wrapping_add(index * step), body, true);
            }
            rest = messages.rest();
        }
        // Zeros after the last message are padding.
        if block.is_none() || rest.iter().any(|byte| *byte != 0) {
            row(segment.first, rest, false);
            self.uncut += 1;
        }
        written
    }
}
