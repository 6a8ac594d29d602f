//! The verdict and the answers to an operator's questions, computed from the list of losses and the other parts of a status.
//!
//! `/status` has them as `overview`. The status page, `stat` and `top` only show them, so all three say the same.

mod access;
mod before_start;
mod day;
mod disk;
mod followers;
mod gaps;
mod groups;
mod losses;
mod sides;
#[cfg(test)]
mod tests;
pub mod text;

use serde::Serialize;
use serde_json::{Value, json};
use sluice_base::units::NANOS_PER_SECOND;

use super::fields::{items, number, word};
use super::health_sign::HealthReason;
use super::loss::Dated;
use super::number_text::{grouped, lasting};
use super::rates;
use crate::values::day::instant;

/// A loss counts as present for this long. A health reason ends after the same time.
const RECENT_NS: i64 = 60 * NANOS_PER_SECOND;

/// A mirror copies records without reading them, so it does not see the gaps of their feed.
const SOURCE_LOSSES: &str = "A mirror's source reports its own losses.";

/// How urgent a statement is, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Good,
    Warn,
    Bad,
}

/// One side, reader, store or other part in an answer.
#[derive(Clone, Debug, Serialize)]
struct Row {
    level: Level,
    subject: String,
    state: String,
    detail: String,
    /// Each loss has a cause. Each row that is not good has a next step, and a place in the manual.
    cause: Option<String>,
    next_step: Option<String>,
    manual: Option<String>,
}

/// The cause of a problem, the next step, and the anchor in the manual's page on troubleshooting.
#[derive(Clone, Copy)]
struct Advice<'a>(&'a str, &'a str, &'static str);

impl Row {
    fn new(level: Level, subject: impl Into<String>, state: impl Into<String>, detail: impl Into<String>) -> Row {
        let (subject, state, detail) = (subject.into(), state.into(), detail.into());
        Row { level, subject, state, detail, cause: None, next_step: None, manual: None }
    }

    /// Adds the advice, unless the row is good. Empty parts are left out.
    fn advised(self, Advice(cause, next_step, anchor): Advice<'_>) -> Row {
        let part = |text: &str| (self.level > Level::Good && !text.is_empty()).then(|| text.to_string());
        let manual = part(anchor).map(|anchor| format!("docs/troubleshoot.md#{anchor}"));
        Row { cause: part(cause), next_step: part(next_step), manual, ..self }
    }
}

#[derive(Debug, Serialize)]
struct Answer {
    topic: &'static str,
    question: &'static str,
    level: Level,
    answer: String,
    /// The answer as a verdict, which is read without the question.
    #[serde(skip)]
    verdict: String,
    /// The worst first.
    rows: Vec<Row>,
}

impl Answer {
    /// An answer that names its worst row, or is `if_good`.
    fn of(topic: &'static str, question: &'static str, mut rows: Vec<Row>, if_good: String) -> Answer {
        rows.sort_by_key(|row| std::cmp::Reverse(row.level));
        let level = rows.first().map_or(Level::Good, |row| row.level);
        let answer = match rows.iter().filter(|row| row.level > Level::Good).count() {
            0 => if_good,
            1 => format!("{}: {}.", rows[0].subject, rows[0].state),
            count => format!("{}: {} (and {} more).", rows[0].subject, rows[0].state, count - 1),
        };
        Answer { topic, question, level, verdict: answer.clone(), answer, rows }
    }
}

/// The overview of a status at the time `now_ns` (UTC).
pub(crate) fn of(status: &Value, losses: &[Dated], now_ns: i64) -> Value {
    let day = day::answer(status);
    let mut lost = losses::answer(losses, &before_start::rows(status, now_ns), now_ns);
    if lost.level == Level::Good {
        qualify(&mut lost, status, day.as_ref());
    }

    let answers = [
        Some(lost),
        sides::answer(status),
        groups::answer(status),
        followers::answer(status, losses, now_ns),
        disk::answer(status),
        access::answer(status),
        day,
        losses::earlier(losses, now_ns),
    ];
    let answers: Vec<Answer> = answers.into_iter().flatten().collect();
    let reasons: Vec<Row> = items(&status["health"]["reasons"]).iter().map(reason).collect();
    let (level, verdict) = verdict(&answers, &reasons, followers::has_mirrors(status));
    let count =
        |(id, counted): (String, rates::Counted)| json!({"id": id, "count": counted.count, "unit": counted.unit});
    let clock = super::text::clock(status).map(|(line, _)| line);
    let gaps = gaps::last_gaps(status);
    json!({
        "level": level, "notes": notes(status, &verdict), "verdict": verdict, "answers": answers,
        "older_gap_messages": gaps::older_messages(status, &gaps), "gaps": gaps,
        "counts": rates::counted(status).into_iter().map(count).collect::<Value>(),
        "process": super::text::process(status).into_iter().chain(clock).collect::<Value>(),
    })
}

/// Without a counted loss, the answer is a plain "No" only if the rest of the status agrees.
fn qualify(lost: &mut Answer, status: &Value, day: Option<&Answer>) {
    if let Some(unknown) = before_start::unknown(status) {
        lost.level = Level::Warn;
        lost.verdict.clone_from(&unknown);
        lost.answer = unknown;
    } else if followers::has_archive_losses(status) {
        lost.answer = "An archive has lost segments: see the uploads. The capture has counted no loss today.".into();
    } else if day.is_some_and(|day| day.level > Level::Good) {
        lost.answer = "No loss was counted today, but see the last trading day.".into();
    } else if followers::has_mirrors(status) {
        lost.answer = format!("Not on this host. {SOURCE_LOSSES}");
    }
}

/// The health reasons that neither the verdict nor the row of an answer shows.
fn notes(status: &Value, verdict: &str) -> Vec<Row> {
    use HealthReason::{FramesLost, GroupSilent, MessagesLost, MirrorGaps, StoreLosing, Unplaced};
    let in_rows = [FramesLost, GroupSilent, MessagesLost, MirrorGaps, StoreLosing, Unplaced].map(HealthReason::label);
    let is_new = |of: &&Value| !in_rows.contains(&word(&of["reason"])) && !verdict.contains(word(&of["what"]));
    let note = |of: &Value| {
        let seconds = of["for_seconds"].as_f64().unwrap_or(0.0) as u64;
        Row::new(reason(of).level, "health", word(&of["what"]), format!("for {}", lasting(seconds)))
    };
    items(&status["health"]["reasons"]).iter().filter(is_new).map(note).collect()
}

fn reason(reason: &Value) -> Row {
    let level = if reason["level"] == "unhealthy" { Level::Bad } else { Level::Warn };
    Row::new(level, word(&reason["reason"]), word(&reason["what"]), "")
}

/// A loss, a silent group, an incomplete day and the worst other statement, the worst first.
/// The first three can last all day, so they must hide nothing.
fn verdict(answers: &[Answer], reasons: &[Row], has_mirrors: bool) -> (Level, String) {
    let statement = |answer: &Answer| (answer.level, answer.verdict.clone());
    let worst_first = |(level, _): &(Level, String)| std::cmp::Reverse(*level);
    let topics = [losses::TOPIC, groups::TOPIC, day::TOPIC];
    let [loss, silent, day] = topics.map(|topic| answers.iter().find(|answer| answer.topic == topic).map(statement));
    let silent = silent.filter(|(level, _)| *level > Level::Good);
    let reasons =
        reasons.iter().filter(|reason| silent.is_none() || reason.subject != HealthReason::GroupSilent.label());
    let others = answers.iter().filter(|answer| !topics.contains(&answer.topic)).map(statement);

    // The result of a reload can last for days too, so any other warning comes before it.
    let of_reload = [HealthReason::ReloadRefused, HealthReason::ReloadIncomplete].map(HealthReason::label);
    let (reloads, reasons): (Vec<&Row>, Vec<&Row>) = reasons.partition(|reason| of_reload.contains(&&*reason.subject));
    let sentence = |reason: &Row| (reason.level, format!("{}.", reason.state));
    let others = reasons.into_iter().map(sentence).chain(others).chain(reloads.into_iter().map(sentence));
    let other = others.min_by_key(worst_first);

    // During a loss, the worst health reason usually repeats it.
    let other = other.filter(|_| !matches!(loss, Some((Level::Bad, _))));
    let mut said: Vec<_> =
        [loss, silent, other, day].into_iter().flatten().filter(|(level, _)| *level > Level::Good).collect();
    said.sort_by_key(worst_first);
    match said.first() {
        None => {
            let today = if answers.iter().any(|answer| answer.topic == losses::EARLIER) { " today" } else { "" };
            let text = match has_mirrors {
                true => format!("Nothing is lost on this host{today}, and nothing is wrong. {SOURCE_LOSSES}"),
                false => format!("Nothing is lost{today}, and nothing is wrong."),
            };
            (Level::Good, text)
        }
        Some((level, _)) => (*level, said.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join(" ")),
    }
}

/// For example `1,200 records`.
pub(super) fn amount(count: u64, unit: &str) -> String {
    format!("{} {unit}{}", grouped(count), if count == 1 { "" } else { "s" })
}

fn sum(of: &Value, keys: &[&str]) -> u64 {
    keys.iter().map(|key| number(&of[*key])).sum()
}

/// Bad if a loss is recent, or so new that no check has seen it yet.
fn loss_level(last_ns: Option<i64>, now_ns: i64) -> Level {
    if last_ns.is_none_or(|last_ns| now_ns.saturating_sub(last_ns) < RECENT_NS) { Level::Bad } else { Level::Warn }
}

/// A time in UTC to the second. It has a date only if that is not today.
fn moment(utc_ns: i64, now_ns: i64) -> String {
    let (text, now) = (instant(utc_ns), instant(now_ns));
    let (day, time) = (&text[..10], &text[11..19]);
    if now.starts_with(day) { format!("{time} UTC") } else { format!("{day} {time} UTC") }
}

/// For example `since 13:30:05 UTC, last 4 s ago`.
fn period(first_ns: i64, last_ns: i64, now_ns: i64) -> String {
    let seconds = (now_ns.saturating_sub(last_ns) / NANOS_PER_SECOND).max(0) as u64;
    format!("since {}, last {} ago", moment(first_ns, now_ns), lasting(seconds))
}
