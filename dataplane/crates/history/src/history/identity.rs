//! Checks that a ring, a store and a saved position belong to the same feed.
//!
//! None of them has the feed's name. So one message of the ring, or the last one of the position, is compared with the store. A store
//! that ends before this message, or begins after it, is never refused for that alone: it can be the store of another day.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::{RecordKind, Select, StoreError, some_keys};
use xxhash_rust::xxh3::xxh3_64;

use super::stored::StoredRecords;
use super::{DISORDER_NS, is_late};

/// Two hosts that capture the same feed give a message times that differ by less than this.
const CLOCKS_APART_NS: i64 = 60 * NANOS_PER_SECOND;

/// A message or a gap of a feed.
#[derive(Debug)]
pub(super) struct Sample {
    pub key: String,
    pub sequence: u64,
    pub capture_ns: i64,
    /// The [`digest`] of a message. Positions of earlier releases have none.
    pub digest: Option<u32>,
}

/// The result of a comparison.
#[derive(Debug)]
pub(super) enum Fit {
    /// The store has the stream, and nothing contradicts the sample.
    Same,
    /// The store does not have the stream, and need not have it.
    Unknown,
    /// The store should have the stream. The text describes the store.
    Absent(String),
    /// The store has other messages under the same key. The text describes the store.
    Other(String),
}

/// A short checksum of a message's body. Cursor files have it, so it must not change.
pub(super) fn digest(body: &[u8]) -> u32 {
    xxh3_64(body) as u32
}

/// The common prefix of the keys of a feed's streams: `moldudp64`, `iex-tp/0x8004`.
pub(super) fn protocol_of(key: &str) -> &str {
    let parts = if key.starts_with("iex-tp/") { 2 } else { 1 };
    key.match_indices('/').nth(parts - 1).map_or(key, |(end, _)| &key[..end])
}

/// Some keys for a message.
pub(super) fn listed<'a>(keys: impl Iterator<Item = &'a str>) -> String {
    let keys: Vec<String> = keys.map(str::to_owned).collect();
    if keys.is_empty() { "no stream".into() } else { some_keys(&keys) }
}

/// Compares a store with a sample of a feed.
pub(super) fn compare(store: &mut StoredRecords, sample: &Sample) -> Result<Fit, StoreError> {
    let Some((stream, info)) = store.stream(&sample.key) else { return Ok(without_stream(store, sample)) };
    let Some((_, last)) = info.sequences else { return Ok(Fit::Same) };
    // A lower sequence cannot be much later, so the store's last message also shows another numbering.
    let sequence = sample.sequence.min(last);
    let mut is_other = false;
    // In a store of an earlier release, two feeds can have the same key. One equal message is enough.
    let equal = store.find(Select::Sequence { stream, first: sequence, last: sequence }, |found| {
        (found.header.kind == RecordKind::Message).then_some(())?;
        let is_later = found.header.capture_ns > sample.capture_ns.saturating_add(CLOCKS_APART_NS);
        is_other = match sample.digest.filter(|_| sequence == sample.sequence) {
            Some(known) => known != digest(found.body),
            None => is_later && !is_late(&found.header),
        };
        (!is_other).then_some(())
    })?;
    Ok(match equal.is_none() && is_other {
        true => Fit::Other(format!("has another message {sequence} in {}", sample.key)),
        false => Fit::Same,
    })
}

fn without_stream(store: &StoredRecords, sample: &Sample) -> Fit {
    let reader = store.reader();
    let Some((earliest, latest)) = reader.times().filter(|_| store.keys().next().is_some()) else {
        return Fit::Unknown;
    };
    if store.keys().all(|key| protocol_of(key) != protocol_of(&sample.key)) {
        return Fit::Absent(format!("has only {}", listed(store.keys())));
    }
    // Near a deleted beginning or a growing end, the times prove nothing.
    let earliest = earliest.saturating_add(if store.first() > 0 { DISORDER_NS } else { 0 });
    let latest = latest.saturating_sub(if store.is_closed() { 0 } else { DISORDER_NS });
    let is_whole = reader.damage().is_empty() && reader.missing().is_empty();
    match is_whole && (earliest..=latest).contains(&sample.capture_ns) {
        true => Fit::Absent(format!("covers the same time, but has only {}", listed(store.keys()))),
        false => Fit::Unknown,
    }
}
