//! The keys of a status, for the check that no text reads a key which does not exist.

use std::collections::BTreeSet;

use serde_json::Value;

/// Keys that the texts read, and that only a fault or a capture on a network gives. Other tests find them in a real status.
pub const OF_HOST_LOSS: &[&str] =
    &["interface", "chunk_bytes", "multi_buffer", "zero_copy", "links", "missed", "cause", "remedy"];
pub const OF_RECOVERY: &[&str] = &["recover", "requests", "unanswered", "not_asked", "unrequested", "round_trip_ns"];
pub const OF_GROUPS: &[&str] = &["age_seconds", "channel_silent", "packets", "seconds"];
pub const OF_NIC_CLOCKS: &[&str] = &["nic_clocks", "distance_ns"];
pub const OF_RESTART: &[&str] = &["from_ns", "to_ns"];
pub const OF_SLOW_CLIENTS: &[&str] = &["since_ns", "ended_ns", "vanished"];
pub const OF_FINDINGS: &[&str] = &["line", "fault", "unknown_loss", "first_ns", "last_ns"];

/// Adds the keys of all objects in `value`.
pub fn collect(value: &Value, keys: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(item, keys)),
        Value::Object(fields) => {
            keys.extend(fields.keys().cloned());
            fields.values().for_each(|field| collect(field, keys));
        }
        _ => {}
    }
}

#[track_caller]
pub fn assert_has(status: &Value, wanted: &[&str]) {
    let mut keys = BTreeSet::new();
    collect(status, &mut keys);
    let missing: Vec<_> = wanted.iter().filter(|key| !keys.contains(**key)).collect();
    assert!(missing.is_empty(), "the texts read {missing:?}, but the status has no such keys");
}
