//! Finds the messages that an archive has twice, so that queries return them once.
//!
//! A host can lose a segment after its upload. A repair then stores its messages again, and these are uploaded too.
//! A store has them twice if such a segment is put back. Nothing has tested that file, so there the copies are only reported.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;

use crate::store::StoreError;
use crate::store::coverage::manifest::fact::{Fact, Kind};
use crate::store::coverage::manifest::part::{Part, Source, info_of, open_listed};
use crate::store::coverage::ranges::{around, meet};
use crate::store::coverage::verdict::missing::is_other_run;
use crate::store::segments::copies::Overlaps;
use crate::store::segments::holes::{Extent, Hole};
use crate::store::segments::scan::{Damage, DamageKind, LostSequences, read_footer, read_info, whole_file};
use crate::store::segments::segment::read_summary;
use crate::store::streams::number_set::NumberSet;
use crate::units::NANOS_PER_SECOND;
use crate::wire::tri::{RangeClass, SegmentIndex, StampSource};

/// A repair keeps the time of its source, which can have got a packet so much later than this host.
const SOURCE_LATER_NS: i64 = NANOS_PER_SECOND;

/// The earlier segment must go, because the repair's segment is part of the store's proof. As a source it then gives back the rest.
/// Without its name, the time of an oldest segment would count as pruned, and no repair fills that.
const REMEDY: &str = "move the file out of the store, leave an empty file of its name, and give the moved one to `sluice store repair` as the source";

/// The second copies in one part, by the last arrival index of their range of records.
#[derive(Clone, Default)]
pub(crate) struct Duplicates(BTreeMap<u64, Duplicate>);

#[derive(Clone, Default)]
struct Duplicate {
    arrival_first: u64,
    /// The earliest capture time of these copies.
    from_ns: Option<i64>,
    /// Whether only a repair can have written them. Late fills among ordinary messages of their stream can be a program's retransmissions.
    is_surely_repair: bool,
    /// By the key of their stream.
    numbers: HashMap<String, NumberSet>,
}

/// The messages of a stream in the facts so far.
struct SeenMessages {
    numbers: NumberSet,
    /// Around their numbers and their times.
    extent: Fact<'static>,
}

impl Duplicates {
    pub(crate) fn of(part: &Part) -> Result<Duplicates, StoreError> {
        match is_of_archive(part) {
            true => Duplicates::find(part, |number| part.has_number(number)),
            false => Ok(Duplicates::default()),
        }
    }

    /// Looks only at the segments whose numbers `counts` accepts.
    fn find(part: &Part, counts: impl Fn(u64) -> bool) -> Result<Duplicates, StoreError> {
        let mut duplicates = Duplicates::default();
        let mut streams = HashMap::new();
        let take = |source, facts: &[Fact<'_>]| {
            if let Source::Segment { number, .. } = source
                && counts(number)
            {
                let is_of_files = LazyCell::new(|| clock_of(part, number) == Some(StampSource::File));
                let footer = LazyCell::new(|| footer_of(part, number));
                let is_imported =
                    |fact: &Fact<'_>| *is_of_files || footer.as_ref().is_some_and(|index| is_of_repair(index, fact));
                duplicates.add_segment(facts, is_imported, &mut streams);
            }
        };

        // A backup that is copied over a store brings older spans, which lack the segments of the later repairs.
        let is_store = !is_of_archive(part);
        part.each(|number| is_store && counts(number), take)?;
        Ok(duplicates)
    }

    fn add_segment(
        &mut self,
        facts: &[Fact<'_>],
        is_imported: impl Fn(&Fact<'_>) -> bool,
        streams: &mut HashMap<String, SeenMessages>,
    ) {
        let stored = facts.iter().filter(|fact| fact.kind == Kind::Stored);
        let ordinary_streams = LazyCell::new(|| stored.map(|fact| &*fact.key).collect::<HashSet<_>>());

        let mut arrivals = (0, 0);
        for fact in facts {
            if fact.kind == Kind::Records {
                arrivals = fact.numbers;
            }
            let Some(earlier) = streams.get(&*fact.key).filter(|_| has_messages(fact)) else { continue };
            let mut new = NumberSet::default();
            earlier.numbers.absent(fact.numbers).into_iter().for_each(|numbers| new.add(numbers));
            // The host counts a lost segment as repaired by the same signs.
            let may_be_repair = !is_other_run(&earlier.extent, fact);
            for numbers in new.absent(fact.numbers) {
                if fact.kind == Kind::Filled || (may_be_repair && is_imported(fact)) {
                    let duplicate = self.0.entry(arrivals.1).or_default();
                    duplicate.arrival_first = arrivals.0;
                    duplicate.from_ns = Some(duplicate.from_ns.map_or(fact.times.0, |ns| ns.min(fact.times.0)));
                    duplicate.is_surely_repair |= fact.kind == Kind::Stored || !ordinary_streams.contains(&*fact.key);
                    duplicate.numbers.entry(fact.key.to_string()).or_default().add(numbers);
                } else {
                    // A new run has taken the key of a lost one.
                    streams.remove(&*fact.key);
                }
            }
        }
        for fact in facts.iter().filter(|fact| has_messages(fact)) {
            let first = || SeenMessages { numbers: NumberSet::default(), extent: fact.owned() };
            let earlier = streams.entry(fact.key.to_string()).or_insert_with(first);
            earlier.numbers.add(fact.numbers);
            earlier.extent.numbers = around(earlier.extent.numbers, fact.numbers);
            earlier.extent.times = around(earlier.extent.times, fact.times);
        }
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an earlier segment has this message too.
    #[cold]
    pub(crate) fn has(&self, arrival: u64, key: &str, number: u64) -> bool {
        let duplicate = self.0.range(arrival..).next().filter(|(_, duplicate)| duplicate.arrival_first <= arrival);
        duplicate.and_then(|(_, duplicate)| duplicate.numbers.get(key)).is_some_and(|numbers| numbers.has(number))
    }
}

/// Reports each segment of a store whose messages a repair has stored again. `readable` has the numbers of the segments with records.
pub(crate) fn returned_segments(part: &Part, readable: &BTreeSet<u64>) -> Result<Vec<Hole>, StoreError> {
    if is_of_archive(part) {
        return Ok(Vec::new());
    }
    let Duplicates(duplicates) = Duplicates::find(part, |number| readable.contains(&number))?;
    if duplicates.is_empty() {
        return Ok(Vec::new());
    }

    // The first copies are in the segments before the second ones.
    let mut holes = Vec::new();
    let take = |source, facts: &[Fact<'_>]| {
        let Source::Segment { number, .. } = source else { return };
        let Some((_, file)) = part.files.range((number, 0)..=(number, u32::MAX)).next() else { return };
        let Some(records) = facts.iter().rfind(|fact| fact.kind == Kind::Records) else { return };

        let later = duplicates.range((Bound::Excluded(records.numbers.1), Bound::Unbounded));
        let is_captured = clock_of(part, number).is_some_and(|clock| clock != StampSource::File);
        let extents = later.filter_map(|(&arrival_last, duplicate)| duplicate.extent(arrival_last, facts, is_captured));
        if let Some(extent) = extents.reduce(joined).filter(|_| readable.contains(&number)) {
            let what = format!("a repair has stored messages of this segment again, so they can come twice: {REMEDY}");
            let damage = Damage { kind: DamageKind::StoredTwice, ..whole_file(&file.path, 0, what) };
            holes.push(Hole { at: (number, 0), extent, damage: vec![damage] });
        }
    };
    part.each(|number| readable.contains(&number), take)?;
    Ok(holes)
}

/// Reports the segments that repeat messages in a folder with segments of two stores, such as two backups that were both repaired.
pub(crate) fn segments_of_another_store(part: &Part) -> Vec<Hole> {
    let mut overlaps = Overlaps::default();
    for (&(number, _), file) in &part.files {
        // The verdict reports an unreadable file anyway.
        if let Ok(summary) = read_summary(file) {
            overlaps.add(number, &file.path, &summary);
        }
    }
    overlaps.finish()
}

impl Duplicate {
    /// Where a query meets those of these messages that the facts of an earlier segment name too.
    fn extent(&self, arrival_last: u64, earlier: &[Fact<'_>], is_captured: bool) -> Option<Extent> {
        // A program that writes retransmissions has written the earlier segment too, and as a file.
        let source_later_ns = if is_captured || self.is_surely_repair { SOURCE_LATER_NS } else { 0 };

        let is_doubled = |fact: &&Fact<'_>| {
            let Some(numbers) = self.numbers.get(&*fact.key).filter(|_| has_messages(fact)) else { return false };
            let only_once = numbers.absent(fact.numbers);

            // A program may write a later retransmission as a late fill. A repair keeps the time, and takes whole ranges if it can.
            let latest_ns = fact.times.1.saturating_add(source_later_ns);
            let has_same_time = self.from_ns.is_some_and(|from_ns| from_ns <= latest_ns);
            only_once.is_empty() || (has_same_time && only_once != [fact.numbers])
        };
        let extent = |fact: &Fact<'_>| {
            let (first, last) = fact.numbers;
            let sequences = vec![LostSequences { stream: fact.key.to_string(), first, last: Some(last) }];
            Extent { arrivals: (self.arrival_first, arrival_last), times: fact.times, sequences, has_others: false }
        };
        earlier.iter().filter(is_doubled).map(extent).reduce(joined)
    }
}

fn joined(mut extent: Extent, other: Extent) -> Extent {
    extent.arrivals = around(extent.arrivals, other.arrivals);
    extent.times = around(extent.times, other.times);
    extent.sequences.extend(other.sequences);
    extent
}

fn has_messages(fact: &Fact<'_>) -> bool {
    matches!(fact.kind, Kind::Stored | Kind::Filled)
}

fn is_of_archive(part: &Part) -> bool {
    part.restored.is_some() || part.found.whole().is_some_and(|manifest| manifest.archive.is_some())
}

/// With the times of a device, only the header shows that a segment is from files. `None` if retention has just taken it, for example.
fn clock_of(part: &Part, number: u64) -> Option<StampSource> {
    let (_, file) = part.files.range((number, 0)..).next()?;
    info_of(&file.path).map(|info| info.stamp_source)
}

fn footer_of(part: &Part, number: u64) -> Option<SegmentIndex> {
    let path = &part.files.range((number, 0)..).next()?.1.path;
    let file = open_listed(path).ok()?;
    read_footer(&file, path, &read_info(&file, path).ok()?).ok()?
}

/// Whether a repair has put these messages into a live segment. A run's lost end comes in this way, and not as late fills.
fn is_of_repair(index: &SegmentIndex, fact: &Fact<'_>) -> bool {
    let data = index
        .ranges
        .iter()
        .filter(|range| range.class == RangeClass::Data && meet((range.min, range.max), fact.numbers));
    let mut own = data.filter(|range| index.streams[range.stream as usize] == fact.key);
    own.all(|range| index.blocks[range.block as usize].stamp_source == StampSource::File)
}
