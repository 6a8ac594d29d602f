//! Compares a message that a part has twice with its first copy. This decides for each reader whether the second one comes.
//!
//! Never does: hide a message without having read the same bytes in an earlier record.

use std::collections::{BTreeMap, HashMap};

use sluice_base::wire::tri::{BlockHeader, BlockIndex, FLAG_REPAIRED, RecordHeader, RecordKind, Records, StampSource};

use super::{Search, Select, is_wanted_by_any};
use crate::read::reader::Reader;
use crate::segments::scan::{Damage, DamageKind, whole_file};
use crate::{FoundRecord, QueryResult, StoreError};

/// The second copies in a chunk.
#[derive(Default)]
pub(super) struct Compared {
    /// The arrival indexes of those with the bytes of an earlier one, in order.
    pub equal: Vec<u64>,
    /// The first one with other bytes or in another run, or the damage that has kept one from its comparison.
    pub damage: Option<Damage>,
}

/// A message that can be a second copy.
struct Suspect<'a> {
    arrival: u64,
    stream: usize,
    header: RecordHeader,
    body: &'a [u8],
    apart_ns_max: u64,
    /// `None` until an earlier copy is found.
    is_equal: Option<bool>,
}

impl Suspect<'_> {
    /// Within one run, the bytes decide. Another run can repeat them, so there the times must agree too.
    fn equals(&self, earlier: &FoundRecord<'_>) -> bool {
        let is_sent_once = earlier.header.send_ns == self.header.send_ns
            && earlier.header.capture_ns.abs_diff(self.header.capture_ns) <= self.apart_ns_max;
        self.body == earlier.body && (self.stream == earlier.stream || is_sent_once)
    }
}

/// `chunk` has the records of a segment from the arrival index `arrival_first` on.
#[cold]
pub(super) fn compare(
    reader: &mut Reader,
    selects: &[Select],
    segment: usize,
    (block, index): &(BlockHeader, BlockIndex),
    (chunk, arrival_first): (&[u8], u64),
) -> Result<Compared, StoreError> {
    // By the stream and the number of their first copies.
    let mut suspects = BTreeMap::<(usize, u64), Vec<Suspect<'_>>>::new();
    let mut ranges = HashMap::new();
    for ((header, body), arrival) in Records::new(chunk).map_while(Result::ok).zip(arrival_first..) {
        let id = index.streams.get(usize::from(header.local)).map(|(id, _)| *id);
        let stream = id.and_then(|id| reader.segments()[segment].stream_of(id));
        let Some(stream) = stream.filter(|_| header.kind == RecordKind::Message) else { continue };

        // The runs of a live capture overlap only if its clock was set back.
        let is_imported = block.stamp_source == StampSource::File || header.flags & FLAG_REPAIRED != 0;
        let tries_other_runs =
            is_imported && !reader.keeps_runs_apart && is_wanted_by_any(reader, selects, stream, arrival, header, body);
        let is_compared = |original: &usize| *original == stream || tries_other_runs;
        let number = header.sequence;
        for (key, apart_ns_max) in reader.duplicates.originals(arrival, &reader.streams()[stream].key, number) {
            let Some(original) = reader.stream_with_key(key).filter(is_compared) else { continue };
            let suspect = Suspect { arrival, stream, header, body, apart_ns_max, is_equal: None };
            suspects.entry((original, number)).or_default().push(suspect);
            let (first, last) = ranges.entry(original).or_insert((number, number));
            (*first, *last) = (number.min(*first), number.max(*last));
        }
    }

    let mut selects =
        Vec::from_iter(ranges.into_iter().map(|(stream, (first, last))| Select::Sequence { stream, first, last }));
    let Some(select) = selects.pop() else { return Ok(Compared::default()) };
    let mut search = Search { shows_copies: true, ..Search::of_any(reader, select, selects) };
    let mut unreadable = None;
    reader.at_all_times(|reader| {
        while let Some(step) = search.next(reader)? {
            match step {
                Ok(batch) => {
                    for record in batch.iter().filter(|record| record.header.kind == RecordKind::Message) {
                        let same_number = suspects.get_mut(&(record.stream, record.header.sequence));
                        for later in same_number.into_iter().flatten().filter(|later| later.arrival > record.arrival) {
                            later.is_equal = later.is_equal.max(Some(later.equals(&record)));
                        }
                    }
                }
                // The caller may have got the first copy before retention took it.
                Err(damage) => unreadable = unreadable.take().or((!damage.file.exists()).then_some(*damage)),
            }
        }
        Ok::<(), StoreError>(())
    })?;

    let all = || suspects.iter().flat_map(|(name, own)| own.iter().map(move |suspect| (name, suspect)));
    let mut equal = Vec::from_iter(all().filter(|(_, own)| own.is_equal == Some(true)).map(|(_, own)| own.arrival));
    equal.sort_unstable();
    equal.dedup();

    let fault = all().find_map(|(&(original, number), own)| {
        let [key, original_key] = [own.stream, original].map(|stream| &reader.streams()[stream].key);
        match (own.is_equal?, own.stream == original) {
            (false, true) => Some(format!(
                "message {number} of {key} is stored twice, with different bytes: \"sluice store query --sequence {number}\" \
                 shows both. Move the segment with the wrong one out of the store"
            )),
            // Readers order a session by its runs, and begin a new book at a restart. Two runs of one time mislead both.
            (true, false) => Some(format!(
                "message {number} of {key} is stored twice, also in {original_key}, so the order of these runs is not proved: \
                 --stream {original_key} selects the first copies"
            )),
            _ => None,
        }
    });
    let path = &reader.segments()[segment].path;
    let fault = fault.map(|what| Damage { kind: DamageKind::StoredTwice, ..whole_file(path, 0, what) });
    let unreadable = unreadable.filter(|_| all().any(|(_, own)| own.is_equal.is_none()));
    Ok(Compared { equal, damage: fault.or(unreadable) })
}

impl Reader {
    /// Compares all second copies. Returns the first one of each segment that has other bytes, or is in another run.
    pub(crate) fn differing_copies(&mut self) -> Result<Vec<Damage>, StoreError> {
        let mut all: Vec<Damage> = Vec::new();
        for (first, last) in Vec::from_iter(self.duplicates.arrivals()) {
            let mut query = self.query(Select::Arrival { first, last });
            while let Some(result) = query.step()? {
                let QueryResult::Damage(damage) = result else { continue };
                all.extend(damage.is_of_second_copies().then_some(*damage));
            }
        }
        all.dedup_by(|a, b| a.file == b.file);
        Ok(all)
    }

    /// Whether queries can leave out second copies. The totals count them.
    pub(crate) fn hides_copies(&self) -> bool {
        !self.duplicates.is_empty()
    }
}
