//! Reads the messages of one answer from a store, where late fills lie after their neighbours.

use std::collections::BTreeMap;

use sluice_base::wire::framing::moldudp64::{HEADER_BYTES, Header, write_message};
use sluice_store::{QueryResult, RecordKind, Select, StoreError, WholeStore};

use super::Source;

/// Bytes of an answer: one packet that fits a network without jumbo frames, also through a tunnel.
const ANSWER_BYTES_MAX: usize = 1_400;
/// Bytes of an answer with one long message: the limit of UDP over IPv4.
const MESSAGE_BYTES_MAX: usize = 65_507 - HEADER_BYTES - 2;
/// The most messages of an answer: each takes two bytes for its length.
const MESSAGES_MAX: u64 = (ANSWER_BYTES_MAX - HEADER_BYTES) as u64 / 2;

/// Calls `each` with number and body of the messages `first..=last` of the streams, in any order, until it returns false.
pub(super) fn each_message(
    store: &mut Source,
    streams: &[usize],
    (first, last): (u64, u64),
    mut each: impl FnMut(u64, &[u8]) -> bool,
) -> Result<(), StoreError> {
    let Source { parts: WholeStore { readers, streams: all, .. }, doubled, damage: met, .. } = store;
    let keys = || streams.iter().map(|&stream| &all[stream].key);
    met.extend(doubled.iter().filter(|(key, _)| keys().any(|own| own == key)).map(|(_, damage)| damage.clone()));
    let parts = readers.len();
    for (key, part) in keys().flat_map(|key| (0..parts).map(move |part| (key, part))) {
        let Some(stream) = readers[part].stream_with_key(key) else { continue };
        readers[part].keeps_runs_apart = true;
        let mut query = readers[part].query(Select::Sequence { stream, first, last });
        while let Some(step) = query.step()? {
            let found = match step {
                QueryResult::Record(found) => found,
                QueryResult::Damage(damage) => {
                    met.extend((damage.records != Some(0)).then_some(*damage));
                    continue;
                }
            };
            let can_be_sent = found.header.kind == RecordKind::Message && found.body.len() <= MESSAGE_BYTES_MAX;
            if can_be_sent && !each(found.header.sequence, found.body) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// The lowest number in the range that one of the streams has.
pub(super) fn lowest(store: &mut Source, streams: &[usize], range: (u64, u64)) -> Result<Option<u64>, StoreError> {
    let mut lowest: Option<u64> = None;
    each_message(store, streams, range, |sequence, _| {
        lowest = Some(lowest.map_or(sequence, |lowest| lowest.min(sequence)));
        true
    })?;
    Ok(lowest)
}

/// Writes message `first` and those that follow it without a gap to `packet`, as many as fit. Returns their number.
pub(super) fn write(
    store: &mut Source,
    streams: &[usize],
    session: [u8; 10],
    (first, last): (u64, u64),
    packet: &mut Vec<u8>,
) -> Result<u16, StoreError> {
    let last = last.min(first.saturating_add(MESSAGES_MAX - 1));
    packet.clear();
    packet.resize(HEADER_BYTES, 0);
    let mut count = 0_u16;
    // Messages that came before their turn, by their place in the answer.
    let mut early: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
    let mut append = |body: &[u8], count: &mut u16| {
        let fits = *count == 0 || packet.len() + 2 + body.len() <= ANSWER_BYTES_MAX;
        if fits {
            write_message(body, packet);
            *count += 1;
        }
        fits && u64::from(*count) <= last - first
    };
    each_message(store, streams, (first, last), |sequence, body| {
        let place = sequence - first;
        if place > u64::from(count) {
            early.insert(place, body.to_vec());
        }
        let mut has_room = place != u64::from(count) || append(body, &mut count);
        while has_room && let Some(body) = early.remove(&u64::from(count)) {
            has_room = append(&body, &mut count);
        }
        has_room
    })?;
    packet[..HEADER_BYTES].copy_from_slice(&Header { session, sequence: first, count }.encode());
    Ok(count)
}
