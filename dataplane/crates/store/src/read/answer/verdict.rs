//! Asks for the verdict of an answer's selection. The answer is partial exactly if that is "Incomplete".

use std::collections::HashMap;

use sluice_base::wire::framing::marks::Marks;

use super::channels::{NO_TIMES, is_meant};
use super::{Answer, Selection};
use crate::coverage::ranges::meet;
use crate::coverage::{self, ALL_TIMES, Cause, Channel, FileNotes, Question, Shortfall, Span, Warnings};
use crate::segments::scan::{Damage, LostSequences};
use crate::{QueryResult, StoreError, StreamInfo, is_unplaced, without_run};

/// This range of sequences or arrival indexes names no start.
const ALL_NUMBERS: (u64, u64) = (0, u64::MAX);

impl Answer {
    /// Lines for the user: the causes of a partial answer, and the doubts that leave it whole, such as times that no sequence
    /// number proves. Each cause has one line, with its only loss or with the total of several.
    /// A selection that begins inside a packet of OPRA gets a line too, which names the record with that packet's bytes.
    pub fn warnings(&self) -> Vec<String> {
        let mut lines = self.judged().lines(&self.next_step());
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

    /// Replaces the command at the end of each warning, for a user on another host. Call it before the first step.
    #[doc(hidden)]
    pub fn set_next_step(&mut self, next_step: &'static str) {
        self.next_step = Some(next_step);
    }

    fn next_step(&self) -> String {
        let command = || coverage::verdict_command(self.notes.capture().unwrap_or(&self.path));
        self.next_step.map_or_else(command, String::from)
    }

    /// All losses behind [`Answer::warnings`].
    #[doc(hidden)]
    pub fn losses(&self) -> &[Span] {
        &self.judged().losses
    }

    /// The numbers that the streams of the selection lack before their first selected record.
    #[doc(hidden)]
    pub fn missing_starts(&self) -> &[LostSequences] {
        &self.judged().missing_starts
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

    /// The causes that make the answer partial and were not returned yet, the earliest last.
    pub(super) fn shortfalls(&self) -> Vec<Shortfall> {
        let judge = || self.judged().shortfalls(self.notes.capture().unwrap_or(&self.path), &self.next_step());
        let mut all = self.shortfalls.clone().unwrap_or_else(judge);
        all.retain(|shortfall| !(shortfall.is_seen_by_reader && self.meets_damage));
        all
    }

    /// The next cause that makes the answer partial, if it can concern a record of this capture time or an earlier one.
    #[cold]
    #[doc(hidden)]
    pub fn take_shortfall(&mut self, capture_ns: i64) -> Option<Box<Damage>> {
        let mut left = self.shortfalls();
        let due = left.pop_if(|shortfall| shortfall.due_ns <= capture_ns);
        self.due_ns = left.last().map_or(i64::MAX, |shortfall| shortfall.due_ns);
        self.shortfalls = Some(left);
        due.map(|shortfall| Box::new(shortfall.damage))
    }

    /// Whether the verdict of the selection is "Incomplete".
    #[doc(hidden)]
    pub fn is_incomplete(&self) -> bool {
        self.judged().is_incomplete()
    }

    /// Whether a writer may have stored something for the verdict that the readers lack: the selection's end, or a late fill.
    pub(super) fn is_behind_verdict(&self) -> bool {
        let live = || self.readers().filter(|reader| reader.is_live());
        if live().next().is_none() {
            return false;
        }

        let to_ns = self.selected_times().map(|(_, to_ns)| to_ns).filter(|&to_ns| to_ns != ALL_TIMES.1);
        let lacks_time = to_ns.is_some() && live().any(|reader| reader.times().map(|times| times.1) <= to_ns);
        let last = self.selection.as_ref().and_then(|selection| selection.sequence).map(|(_, last)| last);
        let highest = self.selected.last().and_then(|&stream| self.streams[stream].sequences).map(|(_, last)| last);
        let lacks_number = last.is_some_and(|last| last != u64::MAX && Some(last) > highest);

        let fills: u64 = self.streams.iter().map(|stream| stream.late_fills).sum();
        self.judged().late_fills > fills || lacks_time || lacks_number
    }

    fn judged(&self) -> &Warnings {
        self.warnings.get_or_init(|| self.judge())
    }

    pub(super) fn judge(&self) -> Warnings {
        let Some(selection) = &self.selection else { return Warnings::default() };
        let has_messages = !selection.unplaced && !selection.stream.as_deref().is_some_and(is_unplaced);
        let judged = match (selection.sequence, selection.arrival) {
            (Some(sequences), _) => has_messages.then(|| self.judge_sequences(sequences)).flatten(),
            (_, Some(arrivals)) => self.judge_arrivals(selection, arrivals, has_messages),
            _ => {
                let question = match selection.day {
                    Some(day) => Question { day: Some(day), times: selection.time, ..Question::default() },
                    None => Question::of_reader(selection.time.unwrap_or(ALL_TIMES)),
                };
                let question = Question { hours: selection.hours.clone(), ..question };
                Some(self.judge_time(&question, selection.time.unwrap_or(ALL_TIMES), has_messages))
            }
        };

        let mut warnings = judged.unwrap_or_default();
        warnings.losses.retain(|loss| {
            self.notes.judged_until_ns.is_none_or(|until_ns| loss.from_ns < until_ns || loss.cause == Cause::LateStart)
        });
        warnings
    }

    /// The losses of `times` in the verdict for a question.
    fn judge_time(&self, question: &Question, times: (i64, i64), has_messages: bool) -> Warnings {
        let key = self.stream().map(|stream| self.streams[stream].key.as_str());
        let has_key = |key: &str| {
            let has_time = self.stream_times.as_ref().is_none_or(|times| times.of(key) != NO_TIMES);
            // Raw frames lack what their channel lacks.
            self.has_selected(key) && (has_time || self.filters_frames())
        };
        let has_channel = |channel: &Channel| match self.group {
            Some(group) => coverage::addresses(&channel.groups).any(|own| is_meant(own, group)),
            None => {
                self.selected.is_empty() || channel.spans.iter().any(|span| span.stream.as_deref().is_some_and(has_key))
            }
        };

        // A reader knows better than the verdict which streams a damaged file has had.
        let is_named = !self.selected.is_empty() || self.group.is_some();
        let concerns = |loss: &Span| match loss.stream.as_deref() {
            _ if !has_messages => loss.cause == Cause::Pruned,
            Some(key) => has_key(key) && !self.leaves_out_frames(key),
            None => !(is_named && loss.cause == Cause::Damaged),
        };
        let only_run = key.filter(|_| question.day.is_none() && question.asked() == ALL_TIMES.into());
        let has_ended = only_run.is_some_and(|key| self.has_end_mark(key));
        let is_selected = |loss: &Span| {
            let is_read = question.day.is_some() || meet((loss.from_ns, loss.to_ns), times);
            is_read && concerns(loss) && !(has_ended && is_between_sessions(loss))
        };
        let losses = coverage::losses_among(&self.path, &self.notes, question, &has_channel, &is_selected);
        losses.with_doubts(&self.path, times, key)
    }

    /// Arrival indexes continue an answer without a selection. So they have its losses, and those of retention since then.
    fn judge_arrivals(&self, selection: &Selection, (first, last): (u64, u64), has_messages: bool) -> Option<Warnings> {
        let from = |first| self.first_record(&Selection { arrival: Some((first, u64::MAX)), ..selection.clone() });
        let (arrival, from_ns) = from(first)?;
        let to_ns = from(last).map_or(ALL_TIMES.1, |(_, to_ns)| to_ns);

        let mut warnings = self.judge_time(&Question::of_reader(ALL_TIMES), (from_ns, to_ns), has_messages);
        let is_before_store =
            (first, last) != ALL_NUMBERS && first < arrival && self.first_record(&Selection::default()) == from(first);
        warnings.losses.extend(is_before_store.then(|| coverage::pruned_span(&self.path)).flatten());
        Some(warnings)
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

        let is_open = (first, last) == ALL_NUMBERS;
        let asks_start = !is_open && first.max(1) < lowest;
        let asks_end = last != u64::MAX && last > highest && !self.has_end_mark(&last_stream.key);
        let time = |stream: &StreamInfo, sequence: u64| {
            let sequence = Some((sequence.min(highest_of(stream)), u64::MAX));
            self.first_record(&Selection { sequence, ..Selection::of_stream(&stream.key) }).map(|(_, ns)| ns)
        };
        let from_ns = time(stream, first).unwrap_or(i64::MIN);
        let to_ns = time(last_stream, last).unwrap_or(i64::MAX);
        let is_selected = |loss: &Span| {
            let key = loss.stream.as_deref().unwrap_or(&stream.key);
            match loss.first.zip(loss.last) {
                Some(_) if loss.cause == Cause::LateStart && is_open => false,
                Some(lost) => {
                    // Numbers between two runs have the key of the earlier one.
                    let is_before =
                        lost.1.checked_add(1) == Some(lowest) && without_run(key) == without_run(&stream.key);
                    (self.has_selected(key) || is_before) && meet(lost, (first, last))
                }
                // Inside a run, the numbers show each loss.
                None if loss.stream.is_none() && loss.cause.is_incomplete() => false,
                None if !self.has_selected(key) => false,
                None if loss.from_ns >= to_ns => asks_end && loss.stream.is_some(),
                None if loss.to_ns <= from_ns => asks_start && loss.stream.is_some(),
                None => true,
            }
        };

        // Only a time with a beginning asks for the numbers before a store's first packet.
        let times = if asks_start { (ALL_TIMES.0 + 1, ALL_TIMES.1) } else { ALL_TIMES };
        let question = Question { ends_with_data: !asks_end, ..Question::between_packets(times) };
        let mut warnings = coverage::losses_among(&self.path, &self.notes, &question, &|_| true, &is_selected);

        let is_explained = warnings.losses.iter().any(|loss| loss.first.is_some_and(|own| own < lowest));
        if asks_start && !is_explained && self.other_run_warning().is_none() {
            let numbers = (first, last.min(lowest - 1));
            warnings
                .losses
                .extend(coverage::pruned_span(&self.path).map(|span| span.with_numbers(&stream.key, numbers)));
        }
        Some(warnings)
    }

    fn has_end_mark(&self, key: &str) -> bool {
        self.marks().is_ok_and(|marks| marks.get(key).is_some_and(|marks| marks.end.is_some()))
    }

    /// The arrival index and the capture time of the first record of another selection.
    fn first_record(&self, selection: &Selection) -> Option<(u64, i64)> {
        let mut answer = Answer { catalog: self.catalog.clone(), ..Answer::without_records(&self.path) };
        answer.select(selection).ok()?;
        loop {
            if let QueryResult::Record(found) = answer.step().ok()?? {
                return Some((found.arrival, found.header.capture_ns));
            }
        }
    }
}

/// Whether it is a time without a capture that names no messages.
fn is_between_sessions(loss: &Span) -> bool {
    loss.cause == Cause::NotRunning && loss.messages.is_none()
}
