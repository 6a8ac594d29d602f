//! Keeps a salvage from bringing back messages that a repair has replaced.
//!
//! A segment without its header or footer can have counted as lost, although its blocks are sound. The original still has them.

use std::collections::HashMap;
use std::path::Path;

use super::remains::Block;
use crate::store::coverage::manifest::fact::{Fact, Kind};
use crate::store::coverage::manifest::part::{Part, Source};
use crate::store::coverage::ranges::meet;
use crate::store::coverage::verdict::missing::near;
use crate::store::{RecordKind, StoreError};
use crate::wire::tri::for_each_indexed;

/// The messages of the later segments, by stream key.
#[derive(Default)]
pub(super) struct Refilled(HashMap<String, Vec<Fact<'static>>>);

impl Refilled {
    pub fn read(part: &Path, damaged_number: u64) -> Result<Refilled, StoreError> {
        let mut refilled = Refilled::default();
        let is_later = |number| number > damaged_number;
        Part::open(part)?.each(is_later, |source, facts| {
            if matches!(source, Source::Segment { number, .. } if is_later(number)) {
                for fact in facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Filled)) {
                    refilled.0.entry(fact.key.to_string()).or_default().push(fact.owned());
                }
            }
        })?;
        Ok(refilled)
    }

    /// Takes each chunk out of the copy that has one of these messages.
    pub fn leave_out(&self, block: &mut Block) {
        // A new run can have taken the key of a lost one, so the time counts too.
        let times = near((block.header.time_min, block.header.time_max));
        let of_stream = |(_, key): &(u32, String)| {
            let facts = self.0.get(key).into_iter().flatten();
            Vec::from_iter(
                facts.filter(|fact| fact.kind == Kind::Filled || meet(fact.times, times)).map(|fact| fact.numbers),
            )
        };
        let by_stream = Vec::from_iter(block.index.streams.iter().map(of_stream));

        for range in &block.index.ranges {
            let chunk = usize::from(range.chunk);
            let has_any = |numbers| by_stream[usize::from(range.local)].iter().any(|&later| meet(later, numbers));
            if !block.kept[chunk] || !has_any((range.min, range.max)) {
                continue;
            }

            // The range can also reach around a gap that was filled.
            let mut is_refilled = false;
            _ = for_each_indexed(block.chunk(chunk), |record| {
                let is_own = record.header.local == range.local && record.header.kind == RecordKind::Message;
                is_refilled |= is_own && has_any((record.header.sequence, record.sequence_last));
            });
            block.kept[chunk] = !is_refilled;
        }
    }
}
