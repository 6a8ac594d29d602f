//! What a reader must tell about its selected time, in addition to the damage of each part.

use std::collections::BTreeMap;
use std::path::Path;

use super::store_facts::{complete_from, losses, pruned_text, silences};
use crate::store::StoreError;
use crate::store::coverage::judge::Question;
use crate::store::coverage::manifest::file_notes::FileNotes;
use crate::store::coverage::manifest::restored_times::RestoredTimes;
use crate::store::coverage::report::{Cause, Span};
use crate::store::coverage::time_range::{ALL_TIMES, TimeRange};
use crate::store::segments::holes::whole_file;
use crate::store::segments::scan::Damage;
use crate::units::counted;
use crate::values::day::instant;

/// Most losses that get a line of their own.
const LOSSES_NAMED: usize = 10;

/// What can be missing in a result that counts as complete.
#[derive(Clone, Debug, Default)]
pub struct Warnings {
    /// For the user. Their number is limited.
    pub lines: Vec<String>,
    /// All losses and unproved times, by time.
    pub losses: Vec<Span>,
}

/// The damage of a start in a time that only some parts still have, or that was not restored. `i64::MIN` is no start.
pub fn pruned_start(store: &Path, start_ns: i64) -> Option<Damage> {
    let pruned = (start_ns != i64::MIN).then(|| pruned_after(store, start_ns))?;
    pruned.map(|what| whole_file(store, 0, what)).or_else(|| not_restored(store, (start_ns, start_ns)))
}

/// The damage of a selected time that a restored copy does not have.
pub(crate) fn not_restored(store: &Path, times: (i64, i64)) -> Option<Damage> {
    let absent = RestoredTimes::read(store)?.absent(times.into()).pop()?;
    Some(whole_file(store, 0, format!("{}: `sluice store restore` fetches the rest", absent.detail)))
}

/// The warnings about a time, with the losses that `is_selected` accepts. With a stream's key, they name no other channel.
pub fn warnings(
    store: &Path,
    notes: &FileNotes,
    times: (i64, i64),
    stream: Option<&str>,
    is_selected: impl Fn(&Span) -> bool,
) -> Warnings {
    warnings_of(store, notes, &Question::of_reader(times), stream, is_selected)
}

/// As [`warnings`]. A question for a trading day must also have the times of that day.
pub(crate) fn warnings_of(
    store: &Path,
    notes: &FileNotes,
    question: &Question,
    stream: Option<&str>,
    is_selected: impl Fn(&Span) -> bool,
) -> Warnings {
    let times: (i64, i64) = question.asked().into();
    let Warnings { lines, losses } = losses_among(store, notes, question, stream, is_selected);
    let pruned = (!TimeRange::from(times).has_start()).then(|| pruned_after(store, times.0)).flatten();
    let lines = pruned.into_iter().chain(lines).chain(silences(store, times, stream));
    Warnings { lines: lines.chain(crate::store::parts::other_stores(store)).collect(), losses }
}

/// As [`warnings`], without retention and silent channels.
pub(crate) fn losses_among(
    store: &Path,
    notes: &FileNotes,
    question: &Question,
    stream: Option<&str>,
    is_selected: impl Fn(&Span) -> bool,
) -> Warnings {
    let is_open = question.asked().is_open();
    let restored = RestoredTimes::read(store).filter(|restored| is_open && restored.times != [ALL_TIMES]);
    let mut lines = Vec::from_iter(restored.map(|restored| restored.text()));
    let mut losses = match losses(store, notes, question, stream) {
        Ok(losses) => losses,
        // A reader can wait for its store.
        Err(StoreError::NoStore(_)) => Vec::new(),
        Err(error) => {
            lines.extend((!error.is_not_found()).then(|| format!("losses are unknown: {error}")));
            Vec::new()
        }
    };
    // A reader returns these as damage.
    losses.retain(|loss| !matches!(loss.cause, Cause::Damaged | Cause::ImportNotEnded | Cause::Pruned));
    losses.retain(is_selected);
    if losses.len() > LOSSES_NAMED {
        lines.extend(total_lines(&losses));
    }
    lines.extend(losses.iter().take(LOSSES_NAMED).map(loss_line));
    Warnings { lines, losses }
}

fn loss_line(loss: &Span) -> String {
    let what = match (loss.stream.as_deref().map(str::escape_debug), loss.first.zip(loss.last)) {
        (Some(key), Some((first, last))) => format!("messages {first} to {last} of {key}, "),
        (Some(key), None) => format!("{key}, "),
        (None, _) => String::new(),
    };
    let detail = if loss.detail.is_empty() { String::new() } else { format!(": {}", loss.detail) };
    format!("{}: {what}from {} to {}{detail}", loss.cause.text(), instant(loss.from_ns), instant(loss.to_ns))
}

/// One line for each cause.
fn total_lines(losses: &[Span]) -> impl Iterator<Item = String> {
    let mut by_cause = BTreeMap::<Cause, Vec<&Span>>::new();
    losses.iter().for_each(|loss| by_cause.entry(loss.cause).or_default().push(loss));
    by_cause.into_iter().map(|(cause, losses)| {
        let times = losses.iter().map(|loss| loss.times()).reduce(TimeRange::hull).expect("a cause has a loss");
        let messages = losses.iter().filter_map(|loss| loss.messages).reduce(u64::saturating_add);
        format!(
            "{}: {}{} in all, from {} to {}: `sluice store coverage --json` lists each",
            cause.text(),
            counted(losses.len() as u64, "span"),
            messages.map_or(String::new(), |messages| format!(" with {}", counted(messages, "message"))),
            instant(times.from_ns),
            instant(times.to_ns)
        )
    })
}

fn pruned_after(store: &Path, start_ns: i64) -> Option<String> {
    let from = complete_from(store).filter(|&from| start_ns < from)?;
    Some(format!("pruned in some parts only: {}", pruned_text(from)))
}

impl Cause {
    /// Whether a query's damage names this cause. The released type has no field for it.
    pub fn explains(self, damage: &Damage) -> bool {
        damage.what.starts_with(self.text())
    }
}
