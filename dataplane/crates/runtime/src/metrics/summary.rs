//! The short text of `stat` and of a stop: the answer, the totals of each job, and each line that shows trouble.
//!
//! Never does: grow with the number of healthy queues, groups or streams. [`super::tables`] lists those.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::Value;
use sluice_base::units::size_text;

use super::fields::{items, lost_on_every_side, number, word};
use super::health_sign::{HealthReason, weak_percent};
use super::number_text::{grouped, lasting};
use super::overview::amount;
use super::overview::text::{self as overview, Line};
use super::rates::emitted;
use super::{tables, text as lines};

/// The verdict, the health, and the answers to an operator's questions.
pub fn answers(status: &Value) -> Vec<String> {
    let verdict = overview::verdict(status);
    let host = status["process"]["host"].as_str().map_or(String::new(), |host| format!(" on {host}"));
    let mut health = format!("The process{host} is {}", tables::health_state(&status["health"]));
    if verdict.level != Some("good") && status["health"]["healthy"] == true {
        health += ": the problem above does not fail its health check.";
    }
    let mut all = vec![verdict.text, health];
    all.extend(items(&status["health"]["reasons"]).iter().map(reason));
    all.push(String::new());
    all.extend(overview::answers(status).into_iter().map(indented));
    all.push(String::new());
    all
}

/// The lines for a running process.
pub fn running(status: &Value) -> Vec<String> {
    let mut all = answers(status);
    // Messages on their way also make a difference. The health check waits until none arrives.
    let is_unbalanced =
        items(&status["health"]["reasons"]).iter().any(|reason| reason["reason"] == HealthReason::Residue.label());
    all.extend(totals(status, is_unbalanced).lines().map(String::from));
    all.extend(lines::clock(status).map(|(line, _)| line));
    all
}

/// The lines for the last status of a process.
///
/// The stop itself ends sides and connections, so the answers about them are left out. The health reasons are from before the stop.
pub fn stopped(status: &Value) -> Vec<String> {
    let is_unbalanced = number(&status["capture"]["residue"]) != 0;
    let mut all: Vec<String> = overview::losses(status).into_iter().map(indented).collect();
    all.extend(unfinished(status));
    if is_unbalanced {
        all.push("The counters do not match, so messages may be missing: see the message balance below.".into());
    }
    if all.is_empty() {
        // Only the verdict of a store can prove that nothing is missing.
        all.push("The process counted no loss.".into());
    }
    let reasons = items(&status["health"]["reasons"]).iter();
    let mut reasons = reasons.filter(|reason| reason["reason"] != HealthReason::Draining.label()).peekable();
    all.extend(reasons.peek().map(|_| "Health before the stop:".into()));
    all.extend(reasons.map(reason));
    all.push(String::new());
    all.extend(totals(status, is_unbalanced).lines().map(String::from));
    // After a stop on a full disk, this text may be the only record of these ranges.
    for store in items(&status["stores"]).iter().filter(|store| !items(&store["losses"]).is_empty()) {
        let mut ranges = format!("store {} could not store these sequence numbers:\n", word(&store["store"]));
        tables::store_losses(store, &mut ranges);
        all.extend(ranges.lines().map(String::from));
    }
    let has_stepped = number(&status["process"]["clock"]["steps"]) > 0;
    let is_live = !items(&status["capture"]["interfaces"]).is_empty();
    all.extend(lines::clock(status).filter(|(_, is_good)| has_stepped || is_live && !is_good).map(|(line, _)| line));
    all
}

fn indented(line: Line<'_>) -> String {
    format!("{}{}", " ".repeat(line.indent), line.text)
}

/// The duration comes before the text, because many texts end with advice.
fn reason(reason: &Value) -> String {
    let duration = lasting(reason["for_seconds"].as_f64().unwrap_or(0.0) as u64);
    let count = reason["count"].as_u64().map_or(String::new(), |count| format!(", count {}", grouped(count)));
    format!("  {} (for {duration}{count}): {}", word(&reason["reason"]), word(&reason["what"]))
}

/// The work that was not finished at the stop, or had not begun. No list of losses contains it.
fn unfinished(status: &Value) -> Vec<String> {
    let mut all = Vec::new();
    for queue in items(&status["capture"]["queues"]) {
        let source = word(&queue["source"]);
        if source.starts_with("files of ") && queue["ended"] == false {
            all.push(format!("The {source} were not read to their end."));
        }
    }
    for feed in items(&status["capture"]["feeds"]) {
        if feed["segments"] == 0 && number(&feed["handed_raw"]) == 0 {
            all.push(format!("No packet of feed {} has arrived.", word(&feed["feed"])));
        }
    }
    for store in items(&status["stores"]) {
        let name = word(&store["store"]);
        if let records @ 1.. = number(&store["in_flight"]) {
            all.push(format!("Store {name} had not yet written {}.", amount(records, "record")));
        }
        for to in items(&store["destinations"]).iter().filter(|to| is_waiting(to)) {
            all.push(format!("Store {name} still has data that waits for {}.", word(&to["destination"])));
        }
    }
    all
}

fn is_waiting(destination: &Value) -> bool {
    number(&destination["waiting_segments"]) > 0 || destination["error"].is_string()
}

fn totals(status: &Value, is_unbalanced: bool) -> String {
    let capture = &status["capture"];
    let mut text = String::new();
    tables::host_losses(status, &mut text);
    sources(capture, &mut text);
    for of in items(&capture["feeds"]) {
        feed(status, of, &mut text);
    }
    for of in items(&status["stores"]) {
        store(of, &mut text);
    }
    tables::rings(&status["ring"], &mut text);
    tables::ledger_totals(&status["ledger"], &mut text);
    tables::damage(capture, &mut text);
    if is_unbalanced {
        tables::conservation(capture, |identity| identity["residue"] != 0, &mut text);
    }
    text
}

/// The unusual frames of each interface or set of files, as sums over its queues.
fn sources(capture: &Value, text: &mut String) {
    let mut sums: BTreeMap<&str, Value> = BTreeMap::new();
    for queue in items(&capture["queues"]) {
        add_counts(sums.entry(word(&queue["source"])).or_default(), queue);
    }
    for xdp in items(&capture["xdp"]) {
        add_counts(&mut sums.entry(word(&xdp["interface"])).or_default()["xdp"], &xdp["frames"]);
    }
    for (source, sum) in sums {
        let mut notes = String::new();
        tables::unusual_frames(&sum, &mut notes);
        for reason in ["no_socket", "truncated"] {
            if let frames @ 1.. = number(&sum["xdp"][reason]) {
                let _ = writeln!(notes, "  the XDP program did not capture {} ({reason})", amount(frames, "frame"));
            }
        }
        if !notes.is_empty() {
            let _ = write!(text, "{source}: {} received\n{notes}", amount(number(&sum["received"]), "frame"));
        }
    }
}

/// Adds each count in `part` to the count at the same place in `sum`.
fn add_counts(sum: &mut Value, part: &Value) {
    if !sum.is_object() {
        *sum = serde_json::Map::new().into();
    }
    for (key, value) in part.as_object().into_iter().flatten() {
        match value {
            Value::Object(_) => add_counts(&mut sum[key], value),
            _ => sum[key] = number(&sum[key]).saturating_add(number(value)).into(),
        }
    }
}

fn feed(status: &Value, feed: &Value, text: &mut String) {
    let streams = items(&feed["report"]["streams"]);
    let sum = |key: &str| streams.iter().map(|stream| number(&stream[key])).sum::<u64>();
    let mut parts = vec![match feed["report"].is_null() {
        true => "its core has not reported its counters".into(),
        false => format!("{} merged", amount(emitted(feed), "message")),
    }];
    let counts = [
        (streams.iter().map(lost_on_every_side).sum(), "lost on every side"),
        (sum("not_running"), "not captured while sluice was stopped"),
        (sum("late"), "too late to be merged"),
        (number(&feed["report"]["unattributed"]["offered"]), "in no stream"),
    ];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    parts.extend(counts.map(|(count, what)| format!("{} {what}", grouped(count))));
    let _ = write!(text, "feed {}: {}", word(&feed["feed"]), parts.join(", "));
    for (at, side) in items(&feed["sides"]).iter().enumerate() {
        if let lost @ 1.. = streams.iter().map(|stream| number(&stream["sides"][at]["lost"])).sum::<u64>() {
            let _ = write!(text, "; side {} missed {}", word(side), grouped(lost));
        }
    }
    text.push('\n');
    let groups = items(&feed["groups"]).iter().filter(|group| has_trouble(feed, group));
    tables::feed_notes(status, feed, groups, text);
}

/// Whether a group is silent, or adds to the losses of a weak side. A healthy side also misses a packet now and then.
fn has_trouble(feed: &Value, group: &Value) -> bool {
    let is_weak = |at: usize| {
        let minute = &feed["last_minute"][at];
        weak_percent(number(&minute["lost"]), number(&minute["messages"])).is_some()
    };
    let side = items(&feed["sides"]).iter().position(|side| *side == group["side"]);
    group["state"] == "silent" || number(&group["lost"]) > 0 && side.is_some_and(is_weak)
}

fn store(store: &Value, text: &mut String) {
    let _ = write!(text, "store {}: {} stored", word(&store["store"]), amount(number(&store["stored"]), "record"));
    if let lost @ 1.. = number(&store["lost"]) {
        let _ = write!(text, ", {} lost", grouped(lost));
    }
    let _ = writeln!(text, ", {} written", size_text(number(&store["written_bytes"])));
    let has_losses = |to: &Value| number(&to["missed_segments"]) > 0 || number(&to["lost_segments"]) > 0;
    for to in items(&store["destinations"]).iter().filter(|to| is_waiting(to) || has_losses(to)) {
        let _ = writeln!(text, "  {}", lines::destination(to));
    }
}
