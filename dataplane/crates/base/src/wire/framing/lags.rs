//! The stretches of a run that a slow side has brought alone. Their capture times are later than the other side's would have been.

use super::marks::{Lag, Point};
use crate::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// A side is slow if its copies come later than this. Two lines of one venue, and two timestamps of a busy host, differ by less.
pub const SLOW_NS: i64 = 10 * NANOS_PER_MILLI;
/// A slow side is behind by at most this, also if it has TAI. If two capture times differ by more, a clock was set.
pub const LAG_NS_MAX: i64 = 60 * NANOS_PER_SECOND;
/// A writer repeats a lag after this time, so that retention and restarts leave none without its beginning or its end.
pub const RENEW_NS: i64 = 60 * NANOS_PER_SECOND;
/// A lag without a noted end has ended if it is older. The two sides of a file can have clocks that are [`LAG_NS_MAX`] apart.
const LASTS_NS: u64 = (RENEW_NS + LAG_NS_MAX) as u64;

/// How late a message can have come. `lags` are those of its run, in order.
pub fn lag_ns(lags: &[Lag], sequence: u64, capture_ns: i64) -> i64 {
    let (before, after) = lags.split_at(lags.partition_point(|lag| lag.from.next <= sequence));
    let has_end = after.first().is_some_and(|next| next.millis == 0);
    let holds = |lag: &&Lag| has_end || lag.from.at_ns.abs_diff(capture_ns) <= LASTS_NS;
    before.last().filter(holds).map_or(0, |lag| lag.ns())
}

/// A single file has no manifest, so the record that ends a stream has its lags. These are the bytes of each.
const ENCODED_BYTES: usize = 18;
/// So many fit into the smallest block.
const ENCODED_MAX: usize = 4096;

/// The body of that record. Too many lags become one, which covers them all.
pub fn encode(lags: &[Lag]) -> Vec<u8> {
    let mut lags = lags.to_vec();
    lags.sort_unstable();
    if lags.len() > ENCODED_MAX {
        let Lag { from, .. } = lags[0];
        let millis = lags.iter().map(|lag| lag.millis).max().unwrap_or(0);
        lags = vec![Lag { from, millis }, Lag { from: Point { next: u64::MAX, ..from }, millis: 0 }];
    }

    let mut body = Vec::new();
    for Lag { from, millis } in lags {
        body.extend(from.next.to_le_bytes());
        body.extend(from.at_ns.to_le_bytes());
        body.extend(millis.to_le_bytes());
    }
    body
}

pub fn decode(body: &[u8]) -> impl Iterator<Item = Lag> {
    body.as_chunks::<ENCODED_BYTES>().0.iter().map(|bytes| {
        let (words, _) = bytes.as_chunks();
        let from = Point { next: u64::from_le_bytes(words[0]), at_ns: i64::from_le_bytes(words[1]) };
        Lag { from, millis: u16::from_le_bytes([bytes[16], bytes[17]]) }
    })
}
