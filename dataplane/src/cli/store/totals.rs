//! What a store has beside its messages, and what it lacks: for `info` and `verify`.

use std::collections::BTreeMap;

use sluice_base::units::counted;
use sluice_store::{StreamInfo, is_unplaced};

/// The number of unplaced packets, by reason.
pub(super) fn unplaced(streams: &[StreamInfo]) -> BTreeMap<&str, u64> {
    let mut reasons = BTreeMap::new();
    for stream in streams.iter().filter(|stream| is_unplaced(&stream.key)) {
        *reasons.entry(stream.key.rsplit('/').next().unwrap_or_default()).or_default() += stream.data_records;
    }
    reasons
}

/// Prints the line about unplaced packets, if there are any.
pub(super) fn print_unplaced(streams: &[StreamInfo]) {
    let reasons = unplaced(streams);
    if !reasons.is_empty() {
        let parts: Vec<String> = reasons.iter().map(|(reason, packets)| format!("{packets} {reason}")).collect();
        let packets = counted(reasons.values().sum(), "unplaced packet");
        println!("  {packets} ({}): select them with --unplaced", parts.join(", "));
    }
}

/// The sequences between the lowest and the highest one of a stream that have no record.
pub(super) fn absent(stream: &StreamInfo) -> u64 {
    let sequences = stream.sequences.filter(|_| !is_unplaced(&stream.key));
    sequences
        .map_or(0, |(first, last)| last.saturating_sub(first).saturating_add(1).saturating_sub(stream.data_records))
}
