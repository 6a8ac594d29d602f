//! Makes holes of what the store lacks, so that each query meets them.

use std::collections::{BTreeMap, BTreeSet};

use super::Reader;
use crate::store::StoreError;
use crate::store::coverage::Cause;
use crate::store::coverage::manifest::part::Part;
use crate::store::coverage::manifest::segment_facts::{follows, pieces};
use crate::store::coverage::ranges::meet;
use crate::store::coverage::verdict::missing::{Certainty, RecordRange};
use crate::store::read::reader::duplicates::Duplicates;
use crate::store::segments::file_list::SegmentFile;
use crate::store::segments::holes::{Extent, Hole};
use crate::store::segments::missing::MissingFinder;
use crate::store::segments::segment::Segment;
use crate::store::segments::summary::SegmentSummary;
use crate::wire::tri::{RangeClass, SegmentIndex, StampSource};

/// The records of the segments that were read so far.
#[derive(Default)]
pub(super) struct Present {
    ranges: Vec<RecordRange>,
    filling: BTreeSet<u64>,
    imported: BTreeSet<u64>,
}

impl Present {
    /// Takes the next segment, and gives it to `finder` too.
    pub(super) fn add(&mut self, segment: &Segment, finder: &mut MissingFinder) {
        let (number, summary) = (segment.info.number, &segment.summary);
        let has_fills = summary.streams.iter().any(|stream| stream.class(RangeClass::Late).records > 0);
        self.filling.extend(has_fills.then_some(number));
        self.imported.extend((segment.info.stamp_source == StampSource::File).then_some(number));
        let mut add = |offset, piece: &SegmentSummary| {
            finder.add(number, piece);
            let range = |times| RecordRange {
                at: (number, offset),
                arrivals: piece.arrivals,
                times,
                is_sealed: segment.sealed,
            };
            self.ranges.extend(piece.times().map(range));
        };
        if !has_jump(summary) {
            return add(0, summary);
        }
        let mut piece = SegmentIndex { streams: segment.index.streams.clone(), ..SegmentIndex::default() };
        for (blocks, ranges) in pieces(&segment.index, follows) {
            (piece.blocks, piece.ranges) = (blocks.to_vec(), ranges.to_vec());
            add(blocks[0].offset, &SegmentSummary::of(&piece));
        }
    }
}

fn has_jump(summary: &SegmentSummary) -> bool {
    summary.blocks > 0 && summary.arrivals.1.saturating_sub(summary.arrivals.0) >= summary.arrival_count()
}

/// The places in a growing segment where its writer has dropped records. A block that is still being written leaves room instead.
pub(super) fn drops_in(segment: &Segment) -> usize {
    let blocks = if has_jump(&segment.summary) { &segment.index.blocks[..] } else { &[] };
    let neighbours = blocks.iter().zip(blocks.iter().skip(1));
    neighbours.filter(|(a, b)| !follows(a, b) && a.offset + a.padded_bytes() == b.offset).count()
}

impl Reader {
    /// Adds the missing records to the holes. If a damaged or missing file already shows some, its hole only gets the names of their messages.
    pub(super) fn add_missing_records(&mut self, files: &[SegmentFile], present: Present) -> Result<(), StoreError> {
        let skipped = self.holes.extract_if(.., |hole| hole.damage.is_empty());
        let skipped: BTreeMap<u64, Extent> = skipped.map(|hole| (hole.extent.arrivals.1, hole.extent)).collect();
        let part = Part::new(&self.path, self.live, self.manifest.clone(), files);
        let has_repair = !present.filling.is_empty() || !present.imported.is_empty();
        self.duplicates = if has_repair { Duplicates::of(&part, &present.imported)? } else { Duplicates::default() };
        let (mut all_missing, mut healed) = (part.missing_records(present.ranges, &present.filling)?, BTreeSet::new());
        healed
            .extend(all_missing.extract_if(.., |missing| missing.cause == Cause::Complete).map(|missing| missing.at.0));
        let left_out = self.missing.iter().filter(|missing| part.leaves_out((missing.first, missing.last)));
        healed.extend(left_out.map(|missing| missing.last.saturating_add(1)));
        self.missing.retain(|missing| !healed.contains(&missing.last.saturating_add(1)));
        self.holes.retain(|hole| !healed.contains(&hole.at.0) || hole.damage.iter().any(|it| it.file != self.path));
        let coming = all_missing.extract_if(.., |missing| missing.certainty == Certainty::Coming).last();
        self.coming = coming.map(|missing| (missing.times, missing.damage(&part)));
        let of_files = self.holes.len();
        for missing in all_missing {
            let mut damage = missing.damage(&part);
            let shows = |hole: &&mut Hole| {
                meet(hole.extent.arrivals, missing.arrivals)
                    && hole.damage.iter().any(|damage| damage.records != Some(0))
            };
            if let Some(hole) = self.holes[..of_files].iter_mut().filter(|_| missing.is_of_files()).find(shows) {
                hole.extent.sequences.extend(damage.lost.iter().cloned());
                if missing.certainty == Certainty::Named {
                    hole.damage[0].lost = damage.lost;
                }
                continue;
            }
            let mut extent = Extent {
                arrivals: missing.arrivals,
                times: missing.times,
                sequences: damage.lost.clone(),
                has_others: missing.certainty != Certainty::Named,
            };
            match (missing.certainty, skipped.get(&missing.arrivals.1)) {
                (Certainty::Named, _) => {}
                (Certainty::Skipped, Some(skipped)) => {
                    extent.sequences.extend(skipped.sequences.iter().cloned());
                    extent.has_others = false;
                    if damage.lost.is_empty() {
                        damage.lost.extend(skipped.sequences.iter().filter(|lost| lost.last.is_some()).cloned());
                        damage.lost.sort_by(|a, b| a.stream.cmp(&b.stream));
                    }
                }
                _ => extent.sequences.clear(),
            }
            self.damage.push(damage.clone());
            self.holes.push(Hole { at: missing.at, extent, damage: vec![damage] });
        }
        Ok(())
    }
}
