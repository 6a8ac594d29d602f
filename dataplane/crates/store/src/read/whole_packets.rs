//! Finds the record that has the bytes of a selected message.
//!
//! The messages in a packet of OPRA, or in a compressed one, have no visible bounds. One record has them all, and empty records take the
//! packet's other numbers. So a selection that begins inside such a packet lacks the bytes of its first messages.

use sluice_base::wire::framing::envelope::Delimiter;
use sluice_base::wire::framing::segment::Protocol;

use crate::streams::keys::parse_key;
use crate::{QueryResult, RING_PREFIX, Reader, RecordKind, Select, StoreError};

/// How far the search goes back if a store has no packet headers. OPRA and HKEX count a packet's messages in one byte.
const MESSAGES_BEFORE_MAX: u64 = 254;

/// The sequence of the record with the bytes of the message `selected`, unless that is its own record.
pub(super) fn record_before(reader: &mut Reader, stream: usize, selected: u64) -> Result<Option<u64>, StoreError> {
    let Some(key) = reader.streams().get(stream).map(|stream| &stream.key) else { return Ok(None) };
    if selected == 0 || !can_have_empty_records(key) {
        return Ok(None);
    }

    let is_known_protocol = parse_key(key).is_some();
    let mut query = reader.query(Select::Sequence { stream, first: selected, last: selected });
    let packet_first = loop {
        let Some((result, envelope)) = query.step_with_envelope(true)? else { return Ok(None) };
        match (result, envelope) {
            (QueryResult::Record(found), _) if found.header.kind != RecordKind::Message || !found.body.is_empty() => {}
            (_, Some(envelope)) if envelope.delimiter == Delimiter::Whole && envelope.first < selected => {
                break Some(envelope.first);
            }
            (QueryResult::Record(_), None) if is_known_protocol => break None,
            _ => {}
        }
    };

    // If another line brought the packet's first messages, its first new number has the bytes.
    let first = packet_first.unwrap_or(selected.saturating_sub(MESSAGES_BEFORE_MAX));
    let mut query = reader.query(Select::Sequence { stream, first, last: selected - 1 });
    let mut nearest = packet_first;
    while let Some(result) = query.step()? {
        if let QueryResult::Record(found) = result
            && found.header.kind == RecordKind::Message
            && !found.body.is_empty()
        {
            nearest = nearest.max(Some(found.header.sequence));
        }
    }
    Ok(nearest)
}

/// As [`record_before`], for the first selected message. The records of a packet arrive together, so no later one lacks its bytes.
///
/// A segment can end inside a packet. So each selection of a single segment or of a pruned store can begin with empty records.
pub(super) fn record_before_first(reader: &mut Reader, select: Select) -> Result<Option<u64>, StoreError> {
    if !reader.streams().iter().any(|stream| can_have_empty_records(&stream.key)) {
        return Ok(None);
    }

    let mut query = reader.query(select);
    let (stream, sequence) = loop {
        match query.step()? {
            Some(QueryResult::Damage(_)) => {}
            Some(QueryResult::Record(found)) if !found.header.kind.is_data() => {}
            Some(QueryResult::Record(found)) if found.body.is_empty() => break (found.stream, found.header.sequence),
            _ => return Ok(None),
        }
    };
    record_before(reader, stream, sequence)
}

/// The description of a user's own protocol can be unknown here.
fn can_have_empty_records(key: &str) -> bool {
    !key.starts_with(RING_PREFIX) && parse_key(key).is_none_or(|(session, _)| has_empty_records(session.protocol))
}

fn has_empty_records(protocol: Protocol) -> bool {
    let Protocol::Described(plan) = protocol else { return false };
    let plan = plan.get();
    plan.count.is_some() && (plan.messages().is_none() || plan.compressed.is_some())
}
