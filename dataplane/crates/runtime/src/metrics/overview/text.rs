//! The overview of a status as lines, for `stat` and `top`. A process of an earlier release has none.

use serde_json::Value;

use super::amount;
use crate::metrics::fields::{items, number, word};

/// Most rows of one answer. The worst come first.
const ROWS_MAX: usize = 16;
/// With more gaps, a small terminal would not show the other answers.
const GAPS_MAX: usize = 3;

#[doc(hidden)]
pub struct Line<'a> {
    pub indent: usize,
    /// `good`, `warn` or `bad`; `None` for a line without a judgement.
    pub level: Option<&'a str>,
    pub text: String,
}

#[doc(hidden)]
pub fn verdict(status: &Value) -> Option<Line<'_>> {
    let overview = &status["overview"];
    Some(Line { indent: 0, level: overview["level"].as_str(), text: overview["verdict"].as_str()?.into() })
}

/// Each question with its answer and its rows. The last gaps follow the losses.
#[doc(hidden)]
pub fn answers(status: &Value) -> Vec<Line<'_>> {
    let (overview, mut lines) = (&status["overview"], Vec::new());
    for answer in items(&overview["answers"]) {
        let text = format!("{} {}", word(&answer["question"]), word(&answer["answer"]));
        lines.push(Line { indent: 0, level: answer["level"].as_str(), text });
        let rows = items(&answer["rows"]);
        for row in rows.iter().take(ROWS_MAX) {
            let level = row["level"].as_str().filter(|level| *level != "good");
            let [subject, state, detail] = ["subject", "state", "detail"].map(|key| word(&row[key]));
            let mark = if level.is_some() { "! " } else { "" };
            lines.push(Line { indent: 2, level, text: format!("{mark}{subject}: {state} ({detail})") });
        }
        if rows.len() > ROWS_MAX {
            let text = format!("and {} more (stat --json lists all)", rows.len() - ROWS_MAX);
            lines.push(Line { indent: 2, level: None, text });
        }
        if answer["topic"] == super::losses::TOPIC {
            gaps(items(&overview["gaps"]), &mut lines);
        }
    }
    lines
}

fn gaps(gaps: &[Value], lines: &mut Vec<Line<'_>>) {
    for gap in gaps.iter().take(GAPS_MAX) {
        let (time, stream, messages) = (word(&gap["time"]), word(&gap["stream"]), number(&gap["messages"]));
        let text =
            format!("gap at {time}: {stream} {}..{}, {}", gap["first"], gap["last"], amount(messages, "message"));
        lines.push(Line { indent: 2, level: None, text });
    }
    if let Some(way) = gaps.first().and_then(|gap| gap["search"].as_str().or(gap["command"].as_str())) {
        lines.push(Line { indent: 2, level: None, text: format!("the newest gap in the store: {way}") });
    }
}
