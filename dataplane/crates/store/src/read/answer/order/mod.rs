//! Gives the messages of an answer in the order of their numbers. `merge` decides that order for each reader.

mod late;
mod marks;
mod merge;
mod runs;
mod scope;
mod slices;
mod watch;

use std::collections::HashSet;
use std::path::PathBuf;

use sluice_base::wire::tri::RecordHeader;

pub use self::merge::{Merge, Turn, Usual};
pub use self::scope::{PartScope, Parts, Progress, Scope};
pub use self::watch::LateWatch;
use super::{Answer, Chosen, Part, Tally};
use crate::read::query::batch::Located;
use crate::segments::scan::Damage;
use crate::{Batch, FoundRecord, Reader, StoreError};

/// The merge of an answer.
pub(super) struct Order {
    pub merge: Merge,
    has_begun: bool,
    /// The last late record.
    late: Option<Located>,
    /// File and offset of the damage that the caller has got.
    reported: HashSet<(PathBuf, u64)>,
}

impl Parts for Vec<Part> {
    fn readers(&mut self) -> Vec<&mut Reader> {
        self.iter_mut().map(|part| &mut part.reader).collect()
    }
}

impl Answer {
    /// Gives the same results in another order: each stream by its numbers, and the runs of a session one after the other.
    /// Call it before the first step. It lasts until the next selection.
    ///
    /// A late message keeps its capture time. It stands among other sessions by that time, as far as its number allows.
    /// Event records do not change. The fills of a gap come before its record.
    #[doc(hidden)]
    pub fn order_by_numbers(&mut self) -> Result<(), StoreError> {
        self.order(false)
    }

    /// As [`Answer::order_by_numbers`], with the events of each run in their places, as in a ring. A gap has only the unfilled numbers.
    /// The answer ends with damage unless each selected message has come.
    #[doc(hidden)]
    pub fn order_for_ring(&mut self) -> Result<(), StoreError> {
        self.tally = Some(Tally::of(self));
        self.order(true)
    }

    fn order(&mut self, is_for_ring: bool) -> Result<(), StoreError> {
        let Some(selection) = self.selection.as_ref().filter(|selection| !selection.raw) else { return Ok(()) };
        let (first, _) = selection.sequence.unwrap_or_default();
        let streams = Vec::from_iter(self.streams.iter().enumerate().map(|(stream, info)| {
            let is_named = self.selected.is_empty() || self.selected.contains(&stream);
            let is_selected = is_named && (selection.runs.is_empty() || selection.runs.contains(&info.key));
            let progress = match info.sequences {
                _ if !is_selected => Progress::Unwanted,
                Some((lowest, _)) if lowest < first => Progress::Open(first),
                _ => Progress::From(first),
            };
            (info.key.as_str(), progress)
        }));

        let of_part = |part: &Part| PartScope {
            selects: part.search.iter().flat_map(|search| search.selects()).copied().collect(),
            arrival: 0,
        };
        let scope = Scope { parts: self.parts.iter().map(of_part).collect(), since_ns: i64::MIN, is_for_ring };
        let merge = Merge::new(&mut self.parts, &streams, scope)?;
        self.order = (!merge.is_empty())
            .then(|| Box::new(Order { merge, has_begun: false, late: None, reported: HashSet::new() }));
        Ok(())
    }

    /// Whether the rest of a late packet comes next.
    #[inline(always)]
    pub(super) fn is_in_late_packet(&self) -> bool {
        self.order.as_ref().is_some_and(|order| order.merge.has_chosen())
    }

    /// Chooses the next result, if the usual reading cannot simply go on.
    pub(super) fn choose_in_order(&mut self) -> Result<Option<Chosen>, StoreError> {
        let Some(order) = &mut self.order else { return Ok(self.last_damage().map(Chosen::Damage)) };
        if !std::mem::replace(&mut order.has_begun, true) {
            // Until the first step, only the usual reading shows whether the answer has any record.
            self.parts.iter_mut().flat_map(|part| &mut part.search).for_each(|search| search.skips_fills = true);
        }

        while !self.is_in_late_packet() {
            let earliest = self.earliest()?;
            let time_ns = earliest.map_or(i64::MAX - 1, |part| self.parts[part].next_ns().unwrap_or(i64::MIN));
            if time_ns >= self.due_ns
                && let Some(damage) = self.take_shortfall(time_ns)
            {
                return Ok(Some(Chosen::Damage(damage)));
            }

            let order = self.order.as_mut().expect("the answer has a merge");
            let Some(part) = earliest else {
                if order.merge.choose_at_end(&mut self.parts)? {
                    break;
                }
                return Ok(self.unreported_damage().or_else(|| self.last_damage()).map(Chosen::Damage));
            };
            match order.choose(part, &mut self.parts)? {
                Turn::Usual => {
                    let reached_ns = order.merge.time_ns();
                    return Ok(Some(self.choose_usual(part, 1, reached_ns)));
                }
                Turn::Late => break,
                Turn::Passed | Turn::Hold => {}
            }
        }
        Ok(Some(Chosen::Late))
    }

    /// The record that the merge has chosen.
    pub(super) fn take_late(&mut self) -> Batch<'_> {
        let Order { merge, late, .. } = &mut **self.order.as_mut().expect("the answer has a merge");
        let reached_ns = merge.time_ns();
        let (found, envelope) = merge.take();
        if let Some(tally) = &mut self.tally {
            tally.note(found.stream, &found.header);
        }

        let header = RecordHeader { body_bytes: found.body.len() as u32, ..found.header };
        let record = late.insert(Located::new(found.stream, found.arrival, header, 0));
        let mut batch = Batch::new(std::slice::from_ref(record), found.body, envelope);
        batch.stamp_source = found.stamp_source;
        batch.clock_epoch = found.clock_epoch;
        batch.reached_ns = reached_ns;
        batch
    }

    /// Damage that only the merge has met, such as a segment that was deleted between the two readings.
    fn unreported_damage(&mut self) -> Option<Box<Damage>> {
        let Order { merge, reported, .. } = &mut **self.order.as_mut()?;
        let mut all = std::iter::from_fn(|| merge.damage());
        let damage = all.find(|damage| reported.insert((damage.file.clone(), damage.offset)))?;

        self.tally = None;
        self.meets_damage = true;
        Some(Box::new(damage))
    }
}

impl Order {
    /// Decides about the next result of a part. The part loses a record that does not come from there.
    fn choose(&mut self, part: usize, parts: &mut Vec<Part>) -> Result<Turn, StoreError> {
        let Part { search, places, .. } = &parts[part];
        let search = search.as_ref().expect("the part has a result");
        let Some(record) = search.records().first() else {
            self.reported.extend(search.next_damage().map(|damage| (damage.file.clone(), damage.offset)));
            return Ok(Turn::Usual);
        };

        let (stream, header) = (places[record.stream as usize], record.header);
        let last = header.sequence_last(search.body(record));
        let usual = Usual { stream, header, last, stored_at: Some((part, record.arrival)) };
        let turn = self.merge.choose(&usual, parts)?;

        if turn == Turn::Usual {
            self.merge.pass(&usual);
        } else if turn != Turn::Late
            && let Ok(passed) = parts[part].take(1)
            && turn == Turn::Hold
        {
            self.merge.hold(&FoundRecord { stream, ..passed.found(&passed.records[0]) });
        }
        Ok(turn)
    }
}
