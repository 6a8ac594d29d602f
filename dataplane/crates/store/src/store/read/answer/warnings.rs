//! Finds the losses of the feed that meet the selection of an answer.

use std::collections::HashMap;

use super::channels::NO_TIMES;
use super::{Answer, Selection};
use crate::store::coverage::ranges::meet;
use crate::store::coverage::{self, ALL_TIMES, FileNotes, Question, Span, Warnings};
use crate::store::{QueryResult, StoreError, StreamInfo, is_unplaced, without_run};
use crate::wire::framing::marks::Marks;

impl Answer {
    /// Lines for the user about the losses of the feed in the selection, and about times that no sequence number proves.
    /// They do not make the answer incomplete. Each cause has one line, with its only loss or with the total of several.
    /// A selection that begins inside a packet of OPRA gets a line too, which names the record with that packet's bytes.
    ///
    /// The first call after a selection reads the store's coverage. [`Selection`] has an example.
    pub fn warnings(&self) -> Vec<String> {
        let command = coverage::verdict_command(self.notes.capture().unwrap_or(&self.path));
        let mut lines = self.judged().lines(self.next_step.unwrap_or(&command));
        lines.extend(self.record_before.map(|record| {
            format!(
                "the selection begins inside a packet, with empty records: the record with sequence {record} has all \
                 messages of that packet"
            )
        }));
        lines.extend(self.other_run_warning());
        lines.extend(self.raw_frames_warning());
        lines
    }

    /// Replaces the command at the end of each warning, for a user on another host.
    #[doc(hidden)]
    pub fn set_next_step(&mut self, next_step: &'static str) {
        self.next_step = Some(next_step);
    }

    /// All losses behind [`Answer::warnings`].
    #[doc(hidden)]
    pub fn losses(&self) -> &[Span] {
        &self.judged().losses
    }

    /// The notes from [`Answer::open_with_notes`], for another answer about the same store.
    #[doc(hidden)]
    pub fn notes(&self) -> &FileNotes {
        &self.notes
    }

    /// The marks of each stream whose writer has kept them.
    #[doc(hidden)]
    pub fn marks(&self) -> Result<HashMap<String, Marks>, StoreError> {
        let mut marks = self.notes.marks();
        marks.extend(coverage::marks(&self.path)?);
        Ok(marks)
    }

    fn judged(&self) -> &Warnings {
        self.warnings.get_or_init(|| self.judge().unwrap_or_default())
    }

    fn judge(&self) -> Option<Warnings> {
        let selection = self.selection.as_ref()?;
        let stream = self.stream().map(|stream| &self.streams[stream]);
        let key = stream.map(|stream| stream.key.as_str());
        let has_messages = !selection.unplaced && !key.is_some_and(is_unplaced);
        if let Some(sequences) = selection.sequence {
            return has_messages.then(|| self.judge_sequences(sequences))?;
        }
        let times = match selection.arrival {
            Some((first, last)) => {
                let from =
                    |first| self.first_time(&Selection { arrival: Some((first, u64::MAX)), ..selection.clone() });
                (from(first)?, from(last).unwrap_or(i64::MAX))
            }
            None => selection.time.unwrap_or(ALL_TIMES),
        };
        let question = Question {
            day: selection.day,
            hours: selection.hours.clone(),
            // A day is asked as a whole, so its readers also name a missing beginning or end.
            is_between_packets: selection.day.is_none(),
            ..Question::of_reader(times)
        };
        let is_selected = |key: &str| {
            (stream.is_some() || self.has_selected(key))
                && self.stream_times.as_ref().is_none_or(|times| times.of(key) != NO_TIMES)
        };
        let concerns = |loss: &Span| has_messages && loss.stream.as_deref().is_none_or(is_selected);
        Some(coverage::warnings_of(&self.path, &self.notes, &question, key, concerns))
    }

    fn judge_sequences(&self, (first, last): (u64, u64)) -> Option<Warnings> {
        let (stream, last_stream) = (&self.streams[*self.selected.first()?], &self.streams[*self.selected.last()?]);
        let highest_of = |stream: &StreamInfo| stream.sequences.map_or(0, |(_, highest)| highest);
        let (lowest, highest) = (stream.sequences.map_or(u64::MAX, |(lowest, _)| lowest), highest_of(last_stream));

        // The usual small query needs no coverage: the store has each asked number.
        let messages: u64 = self.selected.iter().map(|&run| self.streams[run].data_records).sum();
        if lowest <= first && last <= highest && messages.checked_sub(1) == highest.checked_sub(lowest) {
            return None;
        }

        let time = |stream: &StreamInfo, sequence: u64| {
            let sequence = Some((sequence.min(highest_of(stream)), u64::MAX));
            self.first_time(&Selection { sequence, ..Selection::of_stream(&stream.key) })
        };
        let from_ns = time(stream, first).unwrap_or(i64::MIN);
        let to_ns = time(last_stream, last).unwrap_or(i64::MAX);
        let is_selected = |loss: &Span| {
            let key = loss.stream.as_deref().unwrap_or(&stream.key);
            match loss.first.zip(loss.last) {
                Some(lost) => {
                    // Numbers between two runs have the key of the earlier one.
                    let is_before =
                        lost.1.checked_add(1) == Some(lowest) && without_run(key) == without_run(&stream.key);
                    (self.has_selected(key) || is_before) && meet(lost, (first, last))
                }
                None if !self.has_selected(key) => false,
                None if loss.from_ns >= to_ns => last > highest && loss.stream.is_some(),
                None if loss.to_ns <= from_ns => first < lowest && loss.stream.is_some(),
                None => true,
            }
        };
        // Only a time with a beginning asks for the numbers before a store's first packet.
        let times = if first < lowest && lowest > 1 { (self.times()?.0, i64::MAX) } else { ALL_TIMES };
        Some(coverage::losses_among(&self.path, &self.notes, &Question::of_reader(times), None, is_selected))
    }

    /// The capture time of the first record of another selection.
    fn first_time(&self, selection: &Selection) -> Option<i64> {
        let mut answer = Answer { catalog: self.catalog.clone(), ..Answer::without_records(&self.path) };
        answer.select(selection).ok()?;
        loop {
            if let QueryResult::Record(found) = answer.step().ok()?? {
                return Some(found.header.capture_ns);
            }
        }
    }
}
