//! The overview of a status as lines, for `stat` and `top`.

use serde_json::Value;

use super::amount;
use crate::metrics::fields::{addresses, items, number, word};
use crate::metrics::number_text::{grouped, lasting};

/// Most rows of one answer. The worst come first.
const ROWS_MAX: usize = 16;
/// With more gaps, a small terminal would not show the other answers.
const GAPS_MAX: usize = 3;
/// Most lines for the groups of a feed. The status has the worst first.
const GROUPS_MAX: usize = 64;

pub struct Line<'a> {
    pub indent: usize,
    /// `good`, `warn` or `bad`; `None` for a line without a judgement.
    pub level: Option<&'a str>,
    pub text: String,
}

pub fn verdict(status: &Value) -> Line<'_> {
    let overview = &status["overview"];
    Line { indent: 0, level: overview["level"].as_str(), text: word(&overview["verdict"]).into() }
}

/// Each question with its rows, or with its answer if it has none. The last gaps follow the losses.
pub fn answers(status: &Value) -> Vec<Line<'_>> {
    let (overview, mut lines) = (&status["overview"], Vec::new());
    for answer in items(&overview["answers"]) {
        let (question, rows) = (word(&answer["question"]), items(&answer["rows"]));
        let text = if rows.is_empty() { format!("{question} {}", word(&answer["answer"])) } else { question.into() };
        lines.push(Line { indent: 0, level: answer["level"].as_str(), text });
        self::rows(overview, answer, &mut lines);
    }
    lines
}

/// Only the losses, also those of earlier days. Empty if there are none.
pub(crate) fn losses(status: &Value) -> Vec<Line<'_>> {
    let overview = &status["overview"];
    let mut lines = Vec::new();
    for answer in items(&overview["answers"]).iter().filter(|answer| !items(&answer["rows"]).is_empty()) {
        let text = match word(&answer["topic"]) {
            super::losses::TOPIC => "Data was lost:",
            super::losses::EARLIER => "Data was lost on earlier days:",
            _ => continue,
        };
        lines.push(Line { indent: 0, level: answer["level"].as_str(), text: text.into() });
        rows(overview, answer, &mut lines);
    }
    lines
}

fn rows<'a>(overview: &Value, answer: &'a Value, lines: &mut Vec<Line<'a>>) {
    let rows = items(&answer["rows"]);
    for row in rows.iter().take(ROWS_MAX) {
        let level = row["level"].as_str().filter(|level| *level != "good");
        let mark = if level.is_some() { "! " } else { "" };
        lines.push(Line { indent: 2, level, text: format!("{mark}{}: {}", word(&row["subject"]), state(row)) });
        lines.extend(advice(row).map(|text| Line { indent: 4, level: None, text }));
    }
    if rows.len() > ROWS_MAX {
        let text = format!("and {} more (stat --json lists all)", rows.len() - ROWS_MAX);
        lines.push(Line { indent: 2, level: None, text });
    }
    if answer["topic"] == super::losses::TOPIC {
        gaps(overview, lines);
    }
}

/// The state of a row, with its detail.
pub fn state(row: &Value) -> String {
    match word(&row["detail"]) {
        "" => word(&row["state"]).into(),
        detail => format!("{} ({detail})", word(&row["state"])),
    }
}

/// The cause and the next step of a row, where it has them.
pub fn advice(row: &Value) -> impl Iterator<Item = String> {
    let manual = row["manual"].as_str().map_or(String::new(), |place| format!(" ({place})"));
    let cause = row["cause"].as_str().map(|cause| format!("cause: {cause}"));
    cause.into_iter().chain(row["next_step"].as_str().map(|step| format!("next: {step}{manual}")))
}

/// The table of a feed's groups.
pub(crate) fn groups(all: &[&Value]) -> Vec<Line<'static>> {
    let shown = &all[..all.len().min(GROUPS_MAX)];
    let Some(width) = shown.iter().map(|group| word(&group["address"]).len()).max() else { return Vec::new() };
    let line = |address: &str, side: &str, state: &str, packets: &str, lost: &str, last: &str| {
        let text = format!("{address:<width$} {side:<4} {state:<7} {packets:>14} {lost:>11} {last:>12}");
        Line { indent: 2, level: (state == "silent").then_some("warn"), text }
    };
    let mut lines = vec![line("group", "side", "state", "packets", "missing", "last packet")];
    for group in shown {
        let [address, side, state] = ["address", "side", "state"].map(|key| word(&group[key]));
        let [packets, lost] = ["packets", "lost"].map(|key| grouped(number(&group[key])));
        let last = group["age_seconds"].as_f64().map(|seconds| format!("{} ago", lasting(seconds as u64)));
        lines.push(line(address, side, state, &packets, &lost, last.as_deref().unwrap_or("none")));
    }
    if let more @ 1.. = all.len() - shown.len() {
        lines.push(Line { indent: 2, level: None, text: format!("and {more} more (stat --json lists all)") });
    }
    lines
}

/// The line below the newest gaps, if there are more than `shown`.
pub fn older_gaps(overview: &Value, shown: usize) -> Option<String> {
    let hidden = items(&overview["gaps"]).iter().skip(shown).map(|gap| number(&gap["messages"]));
    let messages = hidden.fold(number(&overview["older_gap_messages"]), u64::saturating_add);
    (messages > 0).then(|| format!("and older gaps with {}", amount(messages, "message")))
}

fn gaps(overview: &Value, lines: &mut Vec<Line<'_>>) {
    let gaps = items(&overview["gaps"]);
    for gap in gaps.iter().take(GAPS_MAX) {
        let (time, stream, messages) = (word(&gap["time"]), word(&gap["stream"]), number(&gap["messages"]));
        let mut text =
            format!("gap at {time}: {stream} {}..{}, {}", gap["first"], gap["last"], amount(messages, "message"));
        text.extend(addresses(gap).flat_map(|group| [", ", group]));
        lines.push(Line { indent: 2, level: None, text });
    }
    if let Some(older) = older_gaps(overview, GAPS_MAX) {
        lines.push(Line { indent: 2, level: None, text: format!("{older} (--json lists them)") });
    }
    if let Some(way) = gaps.first().and_then(|gap| gap["search"].as_str().or(gap["command"].as_str())) {
        lines.push(Line { indent: 2, level: None, text: format!("the newest gap in the store: {way}") });
    }
}
