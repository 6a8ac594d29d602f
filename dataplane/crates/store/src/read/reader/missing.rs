//! Makes holes of what the store lacks, so that each query meets them.

use std::collections::{BTreeMap, BTreeSet};

use sluice_base::wire::tri::{RangeClass, SegmentIndex};

use super::Reader;
use crate::coverage::Cause;
use crate::coverage::manifest::part::{Part, name_of};
use crate::coverage::manifest::segment_facts::{follows, pieces};
use crate::coverage::ranges::{count, meet};
use crate::coverage::verdict::duplicates::Duplicates;
use crate::coverage::verdict::lost_segments::add_lost_streams;
use crate::coverage::verdict::missing::{Certainty, MissingRecords, RecordRange};
use crate::segments::copies::Overlaps;
use crate::segments::file_list::{EMPTY_SUFFIX, SegmentFile};
use crate::segments::holes::{Extent, Hole};
use crate::segments::missing::MissingFinder;
use crate::segments::scan::{Damage, DamageKind, LostSequences, whole_file};
use crate::segments::segment::Segment;
use crate::segments::summary::SegmentSummary;
use crate::{RAW_PREFIX, StoreError, UNPLACED_PREFIX};

const ONLY_FRAMES: &str = "only raw frames or unplaced packets are lost here, and no message";

/// The records of the segments that were read so far.
#[derive(Default)]
pub(super) struct Present {
    ranges: Vec<RecordRange>,
    filling: BTreeSet<u64>,
}

impl Present {
    /// Takes the next segment, and gives it to `finder` too.
    pub(super) fn add(&mut self, segment: &Segment, finder: &mut MissingFinder) {
        let (number, summary) = (segment.info.number, &segment.summary);
        let has_fills = summary.streams.iter().any(|stream| stream.class(RangeClass::Late).records > 0);
        self.filling.extend(has_fills.then_some(number));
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
    pub(super) fn add_missing_records(
        &mut self,
        files: &[SegmentFile],
        present: Present,
        overlaps: &Overlaps,
    ) -> Result<(), StoreError> {
        let skipped = self.holes.extract_if(.., |hole| hole.damage.is_empty());
        let skipped: BTreeMap<u64, Extent> = skipped.map(|hole| (hole.extent.arrivals.1, hole.extent)).collect();
        let part = Part::new(&self.path, self.live, self.manifest.clone(), files);
        let readable = BTreeSet::from_iter(present.ranges.iter().map(|range| range.at.0));
        self.duplicates = Duplicates::of(&part, &readable, overlaps.may_have_refills(!present.filling.is_empty()))?;

        let mut all_missing = part.missing_records(present.ranges, &present.filling)?;
        self.lost_streams.clear();
        if all_missing.iter().any(MissingRecords::is_of_files) {
            add_lost_streams(&part, |_| false, &mut self.lost_streams)?;
        }

        let refilled = Vec::from_iter(all_missing.extract_if(.., |missing| missing.cause == Cause::Complete));
        let of_frames = Vec::from_iter(refilled.iter().flat_map(|missing| frame_holes(missing, &part, &skipped)));
        let jumps = Vec::from_iter(refilled.into_iter().filter(MissingRecords::is_of_files));
        self.forget_refilled(&jumps, &all_missing);

        let mut healed = BTreeSet::from_iter(jumps.iter().map(|missing| missing.at.0));
        all_missing.iter().filter(|missing| missing.is_of_files()).for_each(|missing| _ = healed.remove(&missing.at.0));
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
        self.holes.extend(of_frames);
        Ok(())
    }

    /// Drops the holes of damaged files whose messages are all stored again. `store verify` still names such a file.
    fn forget_refilled(&mut self, refilled: &[MissingRecords], others: &[MissingRecords]) {
        let is_refilled = |hole: &mut Hole| {
            // The hole of the oldest file begins at 0, because only the manifest knows where retention has ended.
            let is_same = |missing: &MissingRecords| missing.arrivals.1 == hole.extent.arrivals.1;
            let is_of_own_file = |damage: &Damage| name_of(&damage.file).is_some();
            refilled.iter().any(is_same) && !others.iter().any(is_same) && hole.damage.iter().all(is_of_own_file)
        };

        // A writer has renamed these files, and only their names had shown the loss.
        for damage in self.holes.extract_if(.., is_refilled).flat_map(|hole| hole.damage) {
            self.damage
                .retain(|known| known.file != damage.file || !known.file.to_string_lossy().ends_with(EMPTY_SUFFIX));
        }
    }

    /// False if a hole had only frames that a query of all streams leaves out.
    pub(crate) fn returns_records_of(&self, hole: &Hole) -> bool {
        !hole.damage.iter().all(|damage| damage.kind == DamageKind::OnlyFrames)
            || hole.extent.sequences.iter().any(|lost| self.selects_key(&lost.stream))
    }
}

/// The holes that stay where the messages are stored again: one of raw frames, and one of unplaced packets.
fn frame_holes(missing: &MissingRecords, part: &Part, skipped: &BTreeMap<u64, Extent>) -> Vec<Hole> {
    let named = missing.damage(part).lost;
    // The facts of a segment do not name its unplaced packets, but their streams skip numbers.
    let skipped =
        skipped.get(&missing.arrivals.1).filter(|_| missing.is_of_files()).map_or(&[][..], |own| &own.sequences);

    let hole = |prefix: &str| {
        let among = |all: &[LostSequences]| {
            Vec::from_iter(all.iter().filter(|lost| lost.stream.starts_with(prefix) && lost.last.is_some()).cloned())
        };
        let sequences = [among(&named), among(skipped)].into_iter().find(|lost| !lost.is_empty())?;
        let records =
            sequences.iter().filter_map(|lost| Some(count((lost.first, lost.last?)))).reduce(u64::saturating_add);

        let what = format!("{}: {}; {ONLY_FRAMES}", Cause::LostOnThisHost.text(), missing.detail);
        let damage = Damage {
            kind: DamageKind::OnlyFrames,
            records,
            lost: sequences.clone(),
            ..whole_file(&part.path, 0, what)
        };
        let extent = Extent { arrivals: missing.arrivals, times: missing.times, sequences, has_others: false };
        Some(Hole { at: missing.at, extent, damage: vec![damage] })
    };
    [RAW_PREFIX, UNPLACED_PREFIX].into_iter().filter_map(hole).collect()
}
