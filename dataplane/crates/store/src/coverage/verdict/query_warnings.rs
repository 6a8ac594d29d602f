//! Turns the verdict for a reader's selection into the causes that make its answer partial, and into warnings.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use sluice_base::units::{counted, message_range, quoted};
use sluice_runtime::values::day::instant;

use super::store_facts::{answer_with_notes, complete_from, kept_from, pruned_text, silences};
use crate::StoreError;
use crate::cause::{Cause, State};
use crate::coverage::judge::{NO_CAPTURE, Question};
use crate::coverage::manifest::file_notes::FileNotes;
use crate::coverage::manifest::restored_times::RestoredTimes;
use crate::coverage::report::{Channel, Report, Span};
use crate::coverage::time_range::{ALL_TIMES, TimeRange};
use crate::segments::scan::{Damage, DamageKind, LostSequences, whole_file};

const HOW_TO_RESTORE: &str = ": `sluice store restore` fetches the rest";

/// The verdict for the selection of a reader.
#[derive(Clone, Debug, Default)]
pub struct Warnings {
    /// The losses and the unproved times, by time, except `of_files`.
    pub losses: Vec<Span>,
    /// The numbers that streams lack before their first selected record. No gap record of the selected time need name them.
    pub missing_starts: Vec<LostSequences>,
    /// Damaged files and unfinished imports. A reader meets these itself, and knows more about them.
    of_files: Vec<Span>,
    /// One line for each cause of silence.
    silences: Vec<String>,
    /// Lines about the store as a whole, such as its retention.
    of_store: Vec<String>,
    /// The store is a temporary one of captures, which another program has written.
    is_of_captures: bool,
    /// As in the report.
    pub(crate) late_fills: u64,
}

/// One cause that makes an answer partial.
#[derive(Clone, Debug)]
pub struct Shortfall {
    pub damage: Damage,
    /// From this capture time on, a record can follow a missing message.
    pub due_ns: i64,
    /// A reader usually finds this damage in the files too.
    pub is_seen_by_reader: bool,
}

impl Warnings {
    /// One line for each cause. `next_step` tells the user how to see the single losses.
    pub fn lines(&self, next_step: &str) -> Vec<String> {
        let causes = by_cause(&self.losses).map(|losses| cause_line(&losses, self.is_of_captures));
        let causes = causes.chain(self.silences.iter().cloned());
        self.of_store.iter().cloned().chain(causes.map(|line| format!("{line}; next: {next_step}"))).collect()
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.losses.iter().chain(&self.of_files).any(|loss| loss.cause.is_incomplete())
    }

    /// The causes that make the verdict "Incomplete", the earliest last.
    pub(crate) fn shortfalls(&self, store: &Path, next_step: &str) -> Vec<Shortfall> {
        let causes = by_cause(&self.losses).chain(by_cause(&self.of_files));
        let incomplete = causes.filter(|losses| losses[0].cause.is_incomplete());
        let mut all = Vec::from_iter(incomplete.map(|losses| self.shortfall(&losses, store, next_step)));
        all.sort_by_key(|shortfall| std::cmp::Reverse(shortfall.due_ns));
        all
    }

    /// `losses` have one cause.
    pub fn shortfall(&self, losses: &[&Span], store: &Path, next_step: &str) -> Shortfall {
        let cause = losses[0].cause;
        let what = format!("{}; next: {next_step}", cause_line(losses, self.is_of_captures));
        let kind = if is_of_files(cause) { DamageKind::Missing(cause) } else { DamageKind::Verdict(cause) };
        let lost = losses.iter().filter_map(|loss| sequences(loss)).collect();

        let due_ns = |loss: &&Span| match cause {
            _ if is_of_files(cause) => i64::MAX,
            Cause::EndMissing => loss.from_ns.saturating_add(1),
            _ => loss.from_ns.saturating_add(1).min(loss.to_ns),
        };
        Shortfall {
            damage: Damage { kind, lost, ..whole_file(store, 0, what) },
            due_ns: losses.iter().map(due_ns).min().unwrap_or(i64::MAX),
            is_seen_by_reader: is_of_files(cause) || cause == Cause::LostOnThisHost,
        }
    }

    /// Adds the lines about uneven retention, other stores, and the channels that were silent in `times`.
    pub(crate) fn with_doubts(self, store: &Path, times: (i64, i64), stream: Option<&str>) -> Warnings {
        let pruned = (times.0 == ALL_TIMES.0).then(|| pruned_after(store, times.0)).flatten();
        let of_store = pruned.into_iter().chain(self.of_store).chain(crate::parts::other_stores(store)).collect();
        Warnings { silences: silences(store, times, stream), of_store, ..self }
    }

    /// Adds the losses that an earlier verdict for the same selection has had.
    pub(crate) fn keep_losses_of(&mut self, earlier: Warnings) {
        let name = |loss: &Span| (loss.cause, loss.stream.clone(), loss.first);
        let known = HashSet::<_>::from_iter(self.losses.iter().map(name));
        self.losses.extend(earlier.losses.into_iter().filter(|loss| !known.contains(&name(loss))));
        self.losses.sort_by_key(Span::times);
    }
}

fn by_cause(losses: &[Span]) -> impl Iterator<Item = Vec<&Span>> {
    let mut by_cause = BTreeMap::<Cause, Vec<&Span>>::new();
    losses.iter().for_each(|loss| by_cause.entry(loss.cause).or_default().push(loss));
    by_cause.into_values()
}

fn is_of_files(cause: Cause) -> bool {
    matches!(cause, Cause::Damaged | Cause::ImportNotEnded)
}

fn sequences(loss: &Span) -> Option<LostSequences> {
    Some(LostSequences { stream: loss.stream.clone()?, first: loss.first?, last: loss.last })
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
    Some(whole_file(store, 0, absent.detail + HOW_TO_RESTORE))
}

/// The loss of all that retention has deleted, for a selection by numbers.
pub(crate) fn pruned_span(store: &Path) -> Option<Span> {
    let from_ns = kept_from(store).ok()??;
    Some(Span::during(Cause::Pruned, (from_ns, from_ns), pruned_text(from_ns)))
}

/// The verdict for a question, with the losses of `times` that `is_selected` accepts. With a stream's key, it names no other stream.
pub fn warnings(
    store: &Path,
    question: &Question,
    times: (i64, i64),
    stream: Option<&str>,
    is_selected: impl Fn(&Span) -> bool,
) -> Warnings {
    let is_own = |span: &Span| stream.zip(span.stream.as_deref()).is_none_or(|(asked, own)| asked == own);
    let has_channel =
        |channel: &Channel| stream.is_none() || channel.spans.iter().any(|span| span.stream.as_deref() == stream);
    let is_selected = |span: &Span| is_own(span) && span.times().touches(times.into()) && is_selected(span);
    losses_among(store, &FileNotes::default(), question, &has_channel, &is_selected).with_doubts(store, times, stream)
}

/// The spans of a verdict that are not complete, as far as the two functions accept them.
pub(crate) fn losses_among(
    store: &Path,
    notes: &FileNotes,
    question: &Question,
    has_channel: &dyn Fn(&Channel) -> bool,
    is_selected: &dyn Fn(&Span) -> bool,
) -> Warnings {
    let asked = question.asked();
    let restored = RestoredTimes::read(store);
    let is_copy = restored.is_some();
    let restored = restored.filter(|restored| asked.is_open() && restored.times != [ALL_TIMES]);
    let mut of_store = Vec::from_iter(restored.map(|restored| restored.text()));
    let mut report = answer_with_notes(store, notes, question).unwrap_or_else(|error| {
        // A reader can wait for its store.
        let is_absent = matches!(error, StoreError::NoStore(_)) || error.is_not_found();
        of_store.extend((!is_absent).then(|| format!("losses are unknown: {error}")));
        Report::default()
    });
    of_store.append(&mut report.protocol_warnings);

    let not_restored = report.spans.iter_mut().filter(|span| is_copy && span.cause == Cause::Pruned);
    not_restored.for_each(|span| span.detail += HOW_TO_RESTORE);

    report.channels.retain(has_channel);
    let is_pruned = report.spans.iter().any(|span| span.cause == Cause::Pruned && is_selected(span));
    let starts = report.channels.iter().flat_map(|channel| missing_starts(channel, asked.from_ns, is_pruned));
    let missing_starts = starts.filter(is_selected).filter_map(|loss| sequences(&loss)).collect();

    let mut losses = report.spans;
    let proved_ns = report.proved_ns.filter(|_| !is_pruned);
    losses.extend(proved_ns.into_iter().flat_map(|proved| cut_edges(asked, proved.into())));
    losses.extend(report.channels.into_iter().flat_map(|channel| channel.spans));
    losses.retain(|span| span.cause.state() != State::Complete && is_selected(span));
    losses.sort_by_key(Span::times);
    let of_files = losses.extract_if(.., |loss| is_of_files(loss.cause)).collect();
    let is_of_captures = notes.capture().is_some();
    Warnings {
        losses,
        missing_starts,
        of_files,
        silences: Vec::new(),
        of_store,
        is_of_captures,
        late_fills: report.late_fills,
    }
}

/// The verdict tolerates a file that was cut at an edge of the asked time, but it proves nothing beyond that file's packets.
fn cut_edges(asked: TimeRange, proved: TimeRange) -> impl Iterator<Item = Span> {
    let start = asked.start().map(|from_ns| TimeRange::new(from_ns, proved.from_ns));
    let end = asked.end().map(|to_ns| TimeRange::new(proved.to_ns, to_ns));
    let span = |edge: TimeRange| Span::during(Cause::NotProved, edge.into(), "the capture is cut at this edge".into());
    start.into_iter().chain(end).filter(|edge| edge.has_length()).map(span)
}

/// The late starts of a channel, the gap in which the asked time begins, and the numbers that retention has taken from that time.
fn missing_starts(channel: &Channel, from_ns: i64, is_pruned: bool) -> Vec<Span> {
    let is_gap = |span: &Span| matches!(span.cause, Cause::LostOnAllSides | Cause::NotRunning);
    let is_start = |span: &&Span| span.cause == Cause::LateStart || (is_gap(span) && span.from_ns < from_ns);
    let mut starts = Vec::from_iter(channel.spans.iter().filter(is_start).cloned());

    let oldest = channel.spans.iter().filter(|span| span.first.is_some()).min_by_key(|span| (span.from_ns, span.first));
    if let Some(oldest @ Span { stream: Some(key), first: Some(first @ 2..), .. }) = oldest
        && is_pruned
        && oldest.from_ns > from_ns
    {
        starts.push(
            Span::during(Cause::Pruned, (from_ns, oldest.from_ns), String::new()).with_numbers(key, (1, first - 1)),
        );
    }
    starts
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
            DamageKind::Verdict(_) | DamageKind::StoredTwice | DamageKind::Other => false,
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
