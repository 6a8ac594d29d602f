//! Checks the promise of an export and of a replay: each selected message comes once, in the order of its number.
//!
//! The check compares what was given with the totals of the segments. It does not use the code that finds late messages, so a
//! fault there is reported. Never does: read a file; report anything after damage, which has made the answer incomplete already.

use std::path::PathBuf;

use sluice_base::wire::tri::{RangeClass, RecordHeader, RecordKind};

use super::{Answer, Part};
use crate::segments::scan::{Damage, whole_file};
use crate::streams::keys::is_of_feed;
use crate::{ClassTotals, Segment, Selection};

/// The messages that a reader has given of each stream of an answer.
pub(super) struct Tally {
    store: PathBuf,
    streams: Vec<Count>,
}

#[derive(Default)]
struct Count {
    key: String,
    /// The selection has at least so many messages.
    stored: u64,
    given: u64,
    /// The sequence of the last given message.
    last: u64,
    /// The first message that came too late, or a second time.
    misplaced: Option<u64>,
}

impl Tally {
    /// Begins to count the messages of an answer's selection.
    pub fn of(answer: &Answer) -> Tally {
        let new = |key: &String| Count { key: key.clone(), ..Count::default() };
        let mut streams = Vec::from_iter(answer.streams.iter().map(|stream| new(&stream.key)));

        for Part { reader, places, .. } in answer.parts.iter().filter(|part| !part.reader.hides_copies()) {
            // A writer can still be busy with the blocks of an unsealed segment.
            for segment in reader.segments().iter().filter(|segment| segment.sealed) {
                for (id, totals) in (0..).zip(&segment.summary.streams) {
                    let Some(stream) = segment.stream_of(id).map(|stream| places[stream]) else { continue };
                    let classes = [RangeClass::Data, RangeClass::Late].map(|class| totals.class(class));
                    let whole = classes.into_iter().filter(|class| answer.selects_all(&totals.key, segment, class));
                    streams[stream].stored += whole.map(|class| class.records).sum::<u64>();
                }
            }
        }
        Tally { store: answer.path.clone(), streams }
    }

    /// The reader gives this record.
    #[inline(always)]
    pub fn note(&mut self, stream: usize, header: &RecordHeader) {
        if header.kind != RecordKind::Message {
            return;
        }
        let count = &mut self.streams[stream];
        if header.sequence <= count.last && count.given > 0 {
            count.misplaced.get_or_insert(header.sequence);
        }
        count.last = header.sequence;
        count.given += 1;
    }

    /// At the end of the answer: the first stream for which the promise does not hold.
    pub fn fault(self) -> Option<Damage> {
        let what = self.streams.iter().filter(|count| is_of_feed(&count.key)).find_map(Count::fault)?;
        Some(whole_file(
            &self.store,
            0,
            format!("{what}: run \"sluice store verify\". A query gives all records in the order of arrival"),
        ))
    }
}

impl Count {
    fn fault(&self) -> Option<String> {
        let Count { key, stored, given, misplaced, .. } = self;
        match misplaced {
            Some(sequence) => Some(format!("message {sequence} of {key} has come twice, or after a higher number")),
            None => (given < stored).then(|| format!("only {given} of {stored} stored messages of {key} have come")),
        }
    }
}

impl Answer {
    /// Whether the selection has all of these records of a stream.
    fn selects_all(&self, key: &str, segment: &Segment, records: &ClassTotals) -> bool {
        let Some(Selection { sequence, arrival: None, unplaced: false, raw: false, runs, .. }) = &self.selection else {
            return false;
        };

        let (from_ns, to_ns) = self.selected_times_of(key);
        let (earliest_ns, latest_ns) = segment.summary.time_span;
        let has_times = from_ns <= earliest_ns && latest_ns <= to_ns;
        let has_numbers = sequence.is_none_or(|(first, last)| first <= records.min && records.max <= last);
        has_times && has_numbers && self.has_selected(key) && (runs.is_empty() || runs.contains(key))
    }
}
