//! The flags that select records, and the message when none is found.

use std::path::Path;

use sluice_runtime::values::{TimeRange, range, time_range};
use sluice_store::coverage::FileNotes;
use sluice_store::{Answer, Selection, StoreError, is_unplaced, some_keys};

use super::{failure, time_text};
use crate::cli::question::DayArgs;
use crate::cli::{Exit, Failure};

/// Records by stream, sequence or time.
#[derive(clap::Args, Debug)]
pub struct Records {
    /// Select one stream by its name, or by a part of the name that no other stream shares. A multicast group, such as 239.1.1.1:30001,
    /// selects all runs of its channel. The port can be left out if only one channel has the address.
    #[arg(long)]
    pub stream: Option<String>,
    /// Select these sequence numbers, including both ends.
    ///
    /// `A..B`, `A..` or one number. Needs --stream, unless the store contains only one stream.
    #[arg(long, value_name = "A..B", conflicts_with_all = ["time", "day"], value_parser = range, allow_hyphen_values = true)]
    pub sequence: Option<(u64, u64)>,
    /// Select these capture times, including both ends, such as "2026-07-15 09:30 America/New_York..10:00".
    ///
    /// `A..B`, `A..`, `..B`, or one time. Write a time as RFC 3339, as a date and a time in UTC, or as seconds, ms, us or ns since
    /// 1970. A date, a month or a year alone means that whole period. If B has no date, it takes the date of A. For local time, add the
    /// name of a zone.
    #[arg(long, value_name = "A..B", value_parser = time_range, allow_hyphen_values = true)]
    pub time: Option<TimeRange>,
    #[command(flatten)]
    pub(crate) day: DayArgs,
    /// Select records by their position in the store (the column `arrival`), including both ends: `A..B`, `A..` or one number.
    ///
    /// To continue an output that was cut off, begin with its last `arrival` plus one.
    #[arg(long, value_name = "A..B", conflicts_with_all = ["stream", "sequence", "time", "day"], value_parser = range)]
    pub arrival: Option<(u64, u64)>,
    /// Select the unplaced packets instead of the messages.
    ///
    /// These are whole frames that the capture could neither store as messages nor prove to be copies.
    #[arg(long)]
    pub unplaced: bool,
    /// Select the original frames of all sides instead of the messages. With --stream GROUP, only those of that channel.
    ///
    /// A capture keeps them with `record = "both"` in its `[[feed]]`.
    #[arg(long, conflicts_with_all = ["unplaced", "sequence"])]
    pub(crate) raw: bool,
}

impl Records {
    pub(super) fn selection(&self) -> Selection {
        let mut selection = Selection::default();
        selection.stream = self.stream.clone();
        selection.sequence = self.sequence;
        selection.time = self.time.map(|time| (time.first, time.last));
        selection.day = self.day.day;
        selection.hours = self.day.hours.clone();
        selection.arrival = self.arrival;
        selection.unplaced = self.unplaced;
        selection.raw = self.raw;
        selection
    }

    /// Opens the selected records of a store.
    pub(crate) fn open(&self, store: &Path, notes: &FileNotes) -> Result<Answer, StoreError> {
        Answer::open_with_notes(store, notes, &self.selection())
    }

    /// The failure if an answer has no record. It names the range that the store has.
    pub(crate) fn nothing_in(&self, answer: &Answer) -> Failure {
        let (streams, stream, times) = (answer.streams(), answer.stream(), answer.times());
        let unplaced = streams.iter().filter(|stream| is_unplaced(&stream.key)).count();
        let name = stream.map(|stream| &streams[stream].key).or(self.stream.as_ref());
        let whose = name.map_or(String::new(), |name| format!(" of {name}"));
        let message = match (self.time, stream.map(|stream| &streams[stream])) {
            _ if self.unplaced && unplaced == 0 => "the store has no unplaced packet".into(),
            _ if self.raw => format!(
                "the selection has no raw frame{whose}. Only record = \"both\" or \"raw\" keeps them: {}",
                held(times)
            ),
            _ if self.day.day.is_some() => format!("no record{whose} belongs to this trading day: {}", held(times)),
            (Some(TimeRange { first, last }), _) => {
                format!("no record{whose} was captured {}: {}", between(first, last), held(times))
            }
            (None, Some(stream)) => {
                let held = match stream.sequences {
                    Some((first, last)) => format!("the stream has {first} to {last}"),
                    None => "the stream has no data".into(),
                };
                match self.sequence {
                    Some((first, last)) => {
                        format!("no record of {} has a sequence number in {}: {held}", stream.key, asked(first, last))
                    }
                    None => format!("no record of {}: {held}", stream.key),
                }
            }
            (None, None) if unplaced > 0 && !self.unplaced && self.arrival.is_none() => {
                "the store has only unplaced packets: add --unplaced".into()
            }
            (None, None) => held(times),
        };
        Failure { message, exit: Exit::NothingFound }
    }
}

/// The failure of a selection, with the flag that helps.
pub(crate) fn refused(error: StoreError) -> Failure {
    match &error {
        StoreError::Stream { wanted, candidates } if wanted.is_empty() && candidates.len() > 1 => {
            let (count, keys) = (candidates.len(), some_keys(candidates));
            Failure::usage(format!("the store has {count} streams: add --stream with one of: {keys}"))
        }
        _ => failure(error),
    }
}

fn held(times: Option<(i64, i64)>) -> String {
    match times {
        Some((first, last)) => format!("the store has {} to {}", time_text(first), time_text(last)),
        None => "the store has no record".into(),
    }
}

fn asked(first: u64, last: u64) -> String {
    match last {
        u64::MAX => format!("{first}.."),
        last if first == last => first.to_string(),
        last => format!("{first}..{last}"),
    }
}

fn between(from: i64, to: i64) -> String {
    match (from, to) {
        (i64::MIN, i64::MAX) => "at any time".into(),
        (i64::MIN, to) => format!("up to {}", time_text(to)),
        (from, i64::MAX) => format!("from {} on", time_text(from)),
        (from, to) => format!("from {} to {}", time_text(from), time_text(to)),
    }
}
