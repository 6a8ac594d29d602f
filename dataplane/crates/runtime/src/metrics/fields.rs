//! Reads fields of a status. A field that is missing or has another type is empty, and no error.

use serde_json::Value;
pub use sluice_base::units::counted;

/// A list's items; none where it is no list.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A text; a dash where there is none.
pub fn word(value: &Value) -> &str {
    value.as_str().unwrap_or("–")
}

/// A count; 0 where there is none.
pub fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// The messages in a stream's gaps, except those that were sent while sluice was stopped.
pub fn lost_on_every_side(stream: &Value) -> u64 {
    number(&stream["gap"]).saturating_sub(number(&stream["not_running"]))
}

/// Whether a later session or run has replaced a stream.
pub fn is_replaced(stream: &Value) -> bool {
    stream["current"] == false
}

/// The groups of a stream or a gap, in the order of the sides. Sides can share an address.
pub fn addresses(of: &Value) -> impl Iterator<Item = &str> {
    let all = items(&of["groups"]);
    all.iter()
        .enumerate()
        .filter(move |(at, group)| !all[..*at].contains(group))
        .filter_map(|(_, group)| group.as_str())
}
