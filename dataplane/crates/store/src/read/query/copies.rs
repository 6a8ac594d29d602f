//! Compares a message that a part has twice with its first copy. This decides for each reader whether the second one comes.
//!
//! Never does: hide a message without having read the same bytes in an earlier record.

use std::collections::{BTreeMap, HashMap};

use sluice_base::wire::tri::{BlockIndex, RecordKind, Records};

use super::{Search, Select};
use crate::read::reader::Reader;
use crate::segments::scan::{Damage, DamageKind, whole_file};
use crate::{QueryResult, StoreError};

/// The second copies in a chunk.
#[derive(Default)]
pub(super) struct Compared {
    /// The arrival indexes of those with the bytes of an earlier one, in order.
    pub equal: Vec<u64>,
    /// The first one with other bytes, or the damage that has kept one from its comparison.
    pub damage: Option<Damage>,
}

/// A message that can be a second copy.
struct Suspect<'a> {
    arrival: u64,
    body: &'a [u8],
    /// `None` until an earlier copy is found.
    is_equal: Option<bool>,
}

/// `chunk` has the records of a segment from the arrival index `arrival_first` on.
#[cold]
pub(super) fn compare(
    reader: &mut Reader,
    segment: usize,
    index: &BlockIndex,
    (chunk, arrival_first): (&[u8], u64),
) -> Result<Compared, StoreError> {
    let mut suspects = BTreeMap::<(usize, u64), Vec<Suspect<'_>>>::new();
    let mut ranges = HashMap::new();
    for ((header, body), arrival) in Records::new(chunk).map_while(Result::ok).zip(arrival_first..) {
        let id = index.streams.get(usize::from(header.local)).map(|(id, _)| *id);
        let Some(stream) = id.and_then(|id| reader.segments()[segment].stream_of(id)) else { continue };
        let (key, number) = (&reader.streams()[stream].key, header.sequence);
        if header.kind == RecordKind::Message && reader.duplicates.has(arrival, key, number) {
            suspects.entry((stream, number)).or_default().push(Suspect { arrival, body, is_equal: None });
            let (first, last) = ranges.entry(stream).or_insert((number, number));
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
                            later.is_equal = later.is_equal.max(Some(later.body == record.body));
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

    let differs = all().find(|(_, own)| own.is_equal == Some(false)).map(|(&(stream, number), _)| {
        let key = &reader.streams()[stream].key;
        let what = format!(
            "message {number} of {key} is stored twice, with different bytes: \"sluice store query --sequence {number}\" \
             shows both. Move the segment with the wrong one out of the store"
        );
        Damage { kind: DamageKind::StoredTwice, ..whole_file(&reader.segments()[segment].path, 0, what) }
    });
    let unreadable = unreadable.filter(|_| all().any(|(_, own)| own.is_equal.is_none()));
    Ok(Compared { equal, damage: differs.or(unreadable) })
}

impl Reader {
    /// Compares all second copies. Returns the first one of each segment that has other bytes.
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
