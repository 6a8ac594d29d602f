//! What a reader must tell about its selected time, in addition to the damage of each part.

use std::collections::BTreeMap;
use std::path::Path;

use super::store_facts::{answer_with_notes, complete_from, losses, pruned_text, silences};
use crate::store::StoreError;
use crate::store::cause::Cause;
use crate::store::coverage::judge::{NO_CAPTURE, Question};
use crate::store::coverage::manifest::file_notes::FileNotes;
use crate::store::coverage::manifest::restored_times::RestoredTimes;
use crate::store::coverage::report::Span;
use crate::store::coverage::time_range::{ALL_TIMES, TimeRange};
use crate::store::segments::scan::{Damage, DamageKind, whole_file};
use crate::units::{counted, message_range, quoted};
use crate::values::day::instant;

/// What can be missing in a result that counts as complete.
#[derive(Clone, Debug, Default)]
pub struct Warnings {
    /// All losses and unproved times, by time.
    pub losses: Vec<Span>,
    /// One line for each cause of silence.
    silences: Vec<String>,
    /// Lines about the store as a whole, such as its retention.
    of_store: Vec<String>,
    /// The store is a temporary one of captures, which another program has written.
    is_of_captures: bool,
}

impl Warnings {
    /// One line for each cause. `next_step` tells the user how to see the single losses.
    pub fn lines(&self, next_step: &str) -> Vec<String> {
        let mut by_cause = BTreeMap::<Cause, Vec<&Span>>::new();
        self.losses.iter().for_each(|loss| by_cause.entry(loss.cause).or_default().push(loss));
        let causes = by_cause
            .values()
            .map(|losses| cause_line(losses, self.is_of_captures))
            .chain(self.silences.iter().cloned());
        self.of_store.iter().cloned().chain(causes.map(|line| format!("{line}; next: {next_step}"))).collect()
    }
}

/// The command that prints the verdict of a store or a capture.
pub fn verdict_command(path: &Path) -> String {
    let path = path.to_string_lossy().replace(char::is_control, "?");
    // A bare name, such as `store`, can also be the name of a command.
    let is_ambiguous = path.starts_with('-') || !path.contains(['/', '.']);
    format!("sluice {}{}", if is_ambiguous { "./" } else { "" }, quoted(&path))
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
    let Warnings { losses, of_store, is_of_captures, .. } = losses_among(store, notes, question, stream, is_selected);
    let pruned = (!TimeRange::from(times).has_start()).then(|| pruned_after(store, times.0)).flatten();
    let of_store = pruned.into_iter().chain(of_store).chain(crate::store::parts::other_stores(store)).collect();
    Warnings { losses, silences: silences(store, times, stream), of_store, is_of_captures }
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
    let mut of_store = Vec::from_iter(restored.map(|restored| restored.text()));
    let mut losses = match answer_with_notes(store, notes, question) {
        Ok(mut report) => {
            of_store.append(&mut report.protocol_warnings);
            losses(report, stream)
        }
        // A reader can wait for its store.
        Err(StoreError::NoStore(_)) => Vec::new(),
        Err(error) => {
            of_store.extend((!error.is_not_found()).then(|| format!("losses are unknown: {error}")));
            Vec::new()
        }
    };
    // A reader returns these as damage.
    losses.retain(|loss| !matches!(loss.cause, Cause::Damaged | Cause::ImportNotEnded | Cause::Pruned));
    losses.retain(is_selected);
    Warnings { losses, silences: Vec::new(), of_store, is_of_captures: notes.capture().is_some() }
}

/// The line for all losses of one cause. It has their detail only if they share it.
fn cause_line(losses: &[&Span], is_of_captures: bool) -> String {
    let Span { cause, detail, .. } = losses[0];
    let what = match losses {
        [loss] => single_loss(loss),
        _ => Some(total(losses)),
    };
    let what = what.map_or(String::new(), |what| format!("{what}, "));
    let times = losses.iter().map(|loss| loss.times()).fold(losses[0].times(), TimeRange::hull);
    let name = if is_of_captures && *cause == Cause::NotRunning { NO_CAPTURE } else { cause.text() };
    let is_shared = !detail.is_empty() && detail != name && losses.iter().all(|loss| loss.detail == *detail);
    let detail = if is_shared { format!(": {detail}") } else { String::new() };
    format!("{name}: {what}from {} to {}{detail}", instant(times.from_ns), instant(times.to_ns))
}

fn single_loss(loss: &Span) -> Option<String> {
    let stream = loss.stream.as_deref()?.escape_debug();
    Some(match loss.first.zip(loss.last) {
        Some((first, last)) => format!("{} of {stream}", message_range(first, last)),
        None => stream.to_string(),
    })
}

fn total(losses: &[&Span]) -> String {
    let ranges = counted(losses.len() as u64, "range");
    let bound = if losses.iter().all(|loss| loss.messages.is_some()) { "" } else { "at least " };
    match losses.iter().filter_map(|loss| loss.messages).reduce(u64::saturating_add) {
        Some(messages) => format!("{bound}{} in {ranges}", counted(messages, "message")),
        None => ranges,
    }
}

fn pruned_after(store: &Path, start_ns: i64) -> Option<String> {
    let from = complete_from(store).filter(|&from| start_ns < from)?;
    Some(format!("pruned in some parts only: {}", pruned_text(from)))
}

impl Cause {
    /// Whether a query's damage has this cause.
    pub fn explains(self, damage: &Damage) -> bool {
        match damage.kind {
            DamageKind::Missing(cause) => cause == self,
            DamageKind::OnlyFrames => self == Cause::LostOnThisHost,
            DamageKind::StoredTwice | DamageKind::Other => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_claims_only_what_holds_for_all_its_losses() {
        let loss = |cause, detail: &str| Span::during(cause, (1, 2), detail.into());
        let losses = vec![
            loss(Cause::NotRunning, "killed").with_numbers("s/r0", (3, 4)),
            loss(Cause::NotProved, "no end mark"),
            loss(Cause::NotRunning, ""),
            loss(Cause::NotProved, "no end mark"),
        ];
        let times = format!("from {} to {}", instant(1), instant(2));
        let expected = [
            format!("sluice was not running: at least 2 messages in 2 ranges, {times}; next: STEP"),
            format!("not proved: 2 ranges, {times}: no end mark; next: STEP"),
        ];
        assert_eq!(Warnings { losses, ..Warnings::default() }.lines("STEP"), expected);
    }

    #[test]
    fn the_next_step_can_be_pasted_into_a_shell() {
        for (path, word) in [("store", "./store"), ("a.pcap", "a.pcap"), ("-a.tri", "./-a.tri"), ("/a b", "'/a b'")] {
            assert_eq!(verdict_command(Path::new(path)), format!("sluice {word}"));
        }
    }
}
