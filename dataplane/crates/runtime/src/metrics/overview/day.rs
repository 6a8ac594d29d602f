//! Is the last trading day complete in each store?

use serde::Deserialize;
use serde_json::Value;
use sluice_base::units::quoted;

use super::{Advice, Answer, Level, Row};
use crate::metrics::fields::items;
use crate::metrics::last_day::{LastDay, Verdict};

pub(super) const TOPIC: &str = "day";

pub(super) fn answer(status: &Value) -> Option<Answer> {
    let days = Vec::from_iter(items(&status["last_days"]).iter().flat_map(LastDay::deserialize));
    if days.is_empty() {
        return None;
    }

    let is_proved = days.iter().all(|day| matches!(day.verdict, Verdict::Complete | Verdict::Closed));
    let if_good = if is_proved { "Yes." } else { "There is no verdict." };
    Some(Answer::of(TOPIC, "Is the last trading day complete?", days.iter().map(row).collect(), if_good.into()))
}

fn row(last: &LastDay) -> Row {
    let date = last.day.as_deref().unwrap_or("last");
    let causes = last.causes.join("; ");
    let calm = |state: &str, detail: &str| Row::new(Level::Good, format!("store {}", last.store), state, detail);
    let warning = |state: &str, next_step: &str| {
        Row { level: Level::Warn, ..calm(state, "") }.advised(Advice(&causes, next_step, "incomplete-day"))
    };

    let path = quoted(&last.path);
    let repair = format!("unless the nightly job does it, run \"sluice store repair {path} SOURCE --day {date}\"");
    match last.verdict {
        Verdict::Complete => calm(&format!("{date} is complete"), ""),
        Verdict::Closed => calm(&format!("{date} was no trading day"), ""),
        Verdict::NotOver if !causes.is_empty() => calm(&format!("{date} is not over, but lacks messages"), &causes),
        Verdict::NotOver => calm(&format!("{date} is not over"), "the feed's end mark can still arrive"),
        Verdict::BeforeStore => calm(&format!("{date} was not captured"), "the store began after its close"),
        Verdict::Pruned => calm(&format!("{date} is pruned"), "check the archive, or raise the limits of retention"),
        Verdict::NoHours => calm("no verdict", "to get one, add [feed.hours] to each of its feeds"),
        Verdict::Pending => calm("not checked yet", ""),
        Verdict::Incomplete => warning(&format!("trading day {date} is incomplete"), &repair),
        Verdict::NotProved => warning(&format!("trading day {date} is not proved complete"), &repair),
        Verdict::Unknown => {
            warning("the last trading day cannot be checked", &format!("run \"sluice {path} --day last\""))
        }
    }
}
