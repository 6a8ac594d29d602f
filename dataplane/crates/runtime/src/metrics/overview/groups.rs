//! Is a group silent while others are live?

use serde_json::Value;

use super::{Advice, Answer, Level, Row, amount};
use crate::metrics::fields::{items, word};
use crate::metrics::health_sign::HealthReason;
use crate::metrics::number_text::{grouped, lasting};

pub(super) const TOPIC: &str = "groups";

/// Only silent groups have a row.
pub(super) fn answer(status: &Value) -> Option<Answer> {
    let (mut rows, mut count, mut live) = (Vec::new(), 0, 0);
    for feed in items(&status["capture"]["feeds"]) {
        let fails =
            |reason: &Value| reason["reason"] == HealthReason::GroupSilent.label() && reason["subject"] == feed["feed"];
        let level = if items(&status["health"]["reasons"]).iter().any(fails) { Level::Bad } else { Level::Warn };
        for group in items(&feed["groups"]) {
            (count, live) = (count + 1, live + u64::from(group["state"] == "live"));
            rows.extend((group["state"] == "silent").then(|| row(level, word(&feed["feed"]), group)));
        }
    }
    // A group counts as silent only beside live ones, so "No" would mislead while the whole feed is silent.
    let no = if live > 0 { "No. " } else { "" };
    let if_good = format!("{no}Live now: {} of {}.", grouped(live), amount(count, "group"));
    (count > 0).then(|| Answer::of(TOPIC, "Is a group silent?", rows, if_good))
}

fn row(level: Level, feed: &str, group: &Value) -> Row {
    let (state, next_step) = match group["age_seconds"].as_f64() {
        Some(seconds) => (format!("silent for {}", lasting(seconds as u64)), "check its join at the switch"),
        None => ("no packet since the start".into(), "check its address, its port and its join"),
    };
    let next_step = group["refused"].as_str().unwrap_or(next_step);
    let copies = match group["channel_silent"].as_bool() {
        Some(true) => "no side delivers this channel",
        Some(false) => "another side delivers this channel",
        None => "",
    };
    let subject = format!("{feed} group {} (side {})", word(&group["address"]), word(&group["side"]));
    Row::new(level, subject, state, copies).advised(Advice("", next_step, "silent-group"))
}
