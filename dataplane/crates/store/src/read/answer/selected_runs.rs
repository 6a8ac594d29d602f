//! Finds the runs that a user means with one stream.
//!
//! After a long stop or a repair, several runs can hold what the venue has sent as one. A name that fits all of them selects them.

use sluice_base::units::message_range;

use super::{Answer, Selection};
use crate::coverage::ranges::meet;
use crate::read::numberings::{Numberings, RunExtent};
use crate::{StoreError, selects, without_run};

impl Answer {
    /// The selected streams, in the order of their numbers. It is empty if the selection names no stream.
    pub(super) fn find_selected(&self, selection: &Selection) -> Result<Vec<usize>, StoreError> {
        let error = match selection.stream_among(&self.streams) {
            Ok(stream) => return Ok(Vec::from_iter(stream)),
            Err(error) => error,
        };
        let StoreError::Stream { wanted, candidates } = &error else { return Err(error) };
        let Some(key) = candidates.first().filter(|key| selects(key, wanted)) else { return Err(error) };
        if candidates.iter().any(|other| without_run(other) != without_run(key)) {
            return Err(error);
        }

        let numberings = Numberings::of_session(&self.path, without_run(key))?;
        let mut runs = numberings.runs().first().map_or(&[][..], |run| numberings.around(&run.key));
        if runs.is_empty() || runs.len() < numberings.runs().len() || runs.iter().any(|run| !selects(&run.key, wanted))
        {
            return Err(error);
        }

        // The numbers between two runs can be a gap of either.
        if let Some((first, last)) = selection.sequence {
            let begin = runs.partition_point(|run| run.lowest <= first).saturating_sub(1);
            let end = runs.partition_point(|run| run.highest < last).clamp(begin, runs.len() - 1);
            runs = &runs[begin..=end];
        }
        let index_of = |run: &RunExtent| self.streams.iter().position(|stream| *stream.key == *run.key);
        let selected = Vec::from_iter(runs.iter().filter_map(index_of));
        if selected.is_empty() { Err(error) } else { Ok(selected) }
    }

    /// A warning if the user has named one run, and another run of its numbering has some of the asked numbers.
    pub(super) fn other_run_warning(&self) -> Option<String> {
        let asked = self.selection.as_ref()?.sequence?;
        let own = &self.streams[self.stream()?];
        let (session, held) = (without_run(&own.key), own.sequences?);

        // The totals clear the usual query, which then reads nothing more.
        let has_others = |numbers| meet(numbers, asked) && !meet(numbers, held);
        let mut of_session = self.streams.iter().filter(|stream| without_run(&stream.key) == session);
        of_session.find(|stream| stream.sequences.is_some_and(has_others))?;

        let numberings = Numberings::of_session(&self.path, session).ok()?;
        let mut others = numberings.around(&own.key).iter();
        let other = others.find(|run| has_others((run.lowest, run.highest)))?;
        let range = message_range(other.lowest.max(asked.0), other.highest.min(asked.1));
        Some(format!("{} has {range} of the same numbering: ask that stream too", other.key))
    }
}
