//! The losses before the first message of a stream, and after its last one. No two ranges enclose them.
//!
//! So the table `ranges` gets an empty range on their other side. The view `gaps` then has the part that no box has.

use std::collections::HashMap;

use sluice_store::StreamInfo;
use sluice_store::coverage::{Cause, Span};

use super::slice::Unbroken;

/// By the key of their stream, in the order of their sequences.
pub(super) struct Edges<'a>(HashMap<&'a str, Vec<&'a Span>>);

impl<'a> Edges<'a> {
    pub fn new(losses: &'a [Span], streams: &[StreamInfo]) -> Edges<'a> {
        let highest: HashMap<&str, u64> =
            streams.iter().filter_map(|stream| Some((stream.key.as_str(), stream.sequences?.1))).collect();
        let mut edges = HashMap::<&str, Vec<&Span>>::new();
        for loss in losses {
            if let (Some(key), Some(first), Some(_)) = (loss.stream.as_deref(), loss.first, loss.last)
                && highest.get(key).is_some_and(|highest| first == 1 || first > *highest)
            {
                edges.entry(key).or_default().push(loss);
            }
        }
        edges.values_mut().for_each(|losses| losses.sort_by_key(|loss| loss.first));
        Edges(edges)
    }

    /// The rows for a range, each with the cause of the loss before it. `cause` is that of the segment's own records.
    pub fn rows(&self, key: &str, range: Unbroken, mut cause: Option<Cause>) -> Vec<(Unbroken, Option<Cause>)> {
        let mut rows = Vec::new();
        let mut next = range.last.checked_add(1);
        for loss in self.0.get(key).into_iter().flatten() {
            let Some(after) = loss.last.and_then(|last| last.checked_add(1)) else { continue };
            // The times of an empty range are reversed like its numbers, so they do not widen its run.
            if after == range.first {
                rows.push((Unbroken { first: 1, last: 0, last_ns: loss.from_ns.min(range.first_ns), ..range }, None));
                cause = Some(loss.cause);
            } else if loss.first == next {
                let first_ns = loss.to_ns.max(range.last_ns);
                rows.push((Unbroken { first: after, last: after - 1, first_ns, ..range }, Some(loss.cause)));
                next = Some(after);
            }
        }
        rows.push((range, cause));
        rows.sort_by_key(|(row, _)| row.first);
        rows
    }
}
