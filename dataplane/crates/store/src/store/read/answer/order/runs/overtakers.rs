//! Finds the messages that a repair has stored behind later ones of other sessions, such as Monday's evening behind Tuesday.
//!
//! Two sessions have no common numbers, so only the capture times show this. A live capture's clock can be set back, so only
//! imported messages count.

use std::collections::HashMap;

use crate::store::read::numberings::RunExtent;
use crate::store::read::numberings::edges::{self, Edges, Stored};
use crate::store::{Reader, StoreError, split_run};
use crate::units::NANOS_PER_MILLI;
use crate::wire::tri::{RangeClass, StampSource};

/// Two imports that follow each other can overlap by the delay between the lines.
const OVERLAP_NS: i64 = 10 * NANOS_PER_MILLI;

/// For each part, the messages that are later than all those stored before them. Only these can be the first to overtake another.
pub(super) struct Overtakers(HashMap<usize, Vec<Stored>>);

fn is_of_feed(run: &RunExtent) -> bool {
    run.in_order.is_some() && split_run(&run.key).is_some()
}

impl Overtakers {
    fn new(messages: impl Iterator<Item = Stored>) -> Overtakers {
        let mut parts: HashMap<usize, Vec<Stored>> = HashMap::new();
        messages.for_each(|message| parts.entry(message.part).or_default().push(message));
        for messages in parts.values_mut() {
            messages.sort_unstable_by_key(|message| message.arrival);
            messages.dedup_by(|next, kept| next.capture_ns <= kept.capture_ns);
        }
        Overtakers(parts)
    }

    /// The first messages of the runs.
    pub fn beginnings(runs: &[RunExtent]) -> Overtakers {
        Overtakers::new(runs.iter().filter(|run| is_of_feed(run)).filter_map(|run| run.first))
    }

    /// The first one that is later than the end of a run, but stored before it.
    pub fn of_run(&self, run: &RunExtent) -> Option<Stored> {
        let (first, last) = run.first.zip(run.last).filter(|_| is_of_feed(run))?;
        // A run that ends before it begins has two clocks.
        self.of_message(last, 0).filter(|_| first.capture_ns <= last.capture_ns)
    }

    fn of_message(&self, message: Stored, margin_ns: i64) -> Option<Stored> {
        let all = self.0.get(&message.part).filter(|_| message.is_imported)?;
        let later =
            all.get(all.partition_point(|other| other.capture_ns <= message.capture_ns.saturating_add(margin_ns)))?;
        (later.arrival < message.arrival).then_some(*later)
    }
}

/// The runs that end with messages which were added behind later ones of other channels, each with the first such message.
///
/// No later run need have begun: a repair adds today's evening channel by channel, or only for the channel that has lost it.
pub(super) fn added_ends<'a>(
    parts: &mut [&mut Reader],
    runs: &'a [RunExtent],
) -> Result<HashMap<&'a str, Stored>, StoreError> {
    let imported = runs.iter().filter(|run| is_of_feed(run) && run.last.is_some_and(|last| last.is_imported));
    let imported: HashMap<&str, &RunExtent> = imported.map(|run| (&*run.key, run)).collect();

    // A repair begins the stream again, so its first message follows an event record. A store's first import is no repair.
    let (mut owners, mut starts) = (Vec::new(), Vec::new());
    let mut ends = Vec::from_iter(runs.iter().filter(|run| is_of_feed(run)).filter_map(|run| run.last));
    for (part, reader) in parts.iter().enumerate() {
        for (totals, Edges { lowest, .. }) in Edges::in_segments(part, reader, RangeClass::Data) {
            let file = &reader.segments()[lowest.segment];
            let is_first_import = file.summary.arrivals.0 == 0 && file.info.stamp_source == StampSource::File;
            if !is_first_import
                && totals.class(RangeClass::Mark).span().is_some_and(|(mark, _)| mark <= lowest.sequence)
                && let Some(run) = imported.get(&*totals.key).filter(|run| run.edges().highest.part == part)
            {
                owners.push(&*run.key);
                starts.push(lowest);
            }
        }

        ends.extend(reader.segments().iter().filter_map(|file| {
            Some(Stored {
                part,
                arrival: file.summary.arrivals.1,
                capture_ns: file.summary.times()?.1,
                is_imported: false,
            })
        }));
    }

    let ends = Overtakers::new(ends.into_iter());
    let mut added = HashMap::new();
    for (key, start) in owners.into_iter().zip(edges::read_all(parts, &starts)?) {
        if let Some(start) = start.filter(|start| ends.of_message(*start, OVERLAP_NS).is_some()) {
            added.entry(key).or_insert(start);
        }
    }
    Ok(added)
}
