//! How long does the disk last?

use serde_json::Value;
use sluice_base::units::size_text;

use super::{Advice, Answer, Level, Row};
use crate::metrics::fields::{items, number, word};
use crate::metrics::number_text::lasting;
use crate::metrics::text;

/// A mean over a shorter time is mostly the start.
const MEASURED_SECONDS_MIN: u64 = 10;
/// A disk that is full sooner needs an operator today, or now.
const WARN_SECONDS: f64 = 86_400.0;
const BAD_SECONDS: f64 = 3_600.0;
/// Longer times are shown as "more than a year".
const YEAR_SECONDS: f64 = 365.0 * 86_400.0;

pub(super) fn answer(status: &Value) -> Option<Answer> {
    let mut rows: Vec<Row> = items(&status["stores"]).iter().map(|of| store(status, of)).collect();
    rows.extend(ledgers(status));
    let if_good = match &rows[..] {
        [] => return None,
        [only] => format!("{}: {}.", only.subject, only.state),
        _ => "No disk is known to be full within a day.".into(),
    };
    Some(Answer::of("disk", "How long does the disk last?", rows, if_good))
}

/// The mean of the written bytes a second since the start.
fn rate(status: &Value, writer: &Value) -> Option<f64> {
    let (seconds, written) = (number(&status["appliance"]["uptime_seconds"]), number(&writer["written_bytes"]));
    (seconds >= MEASURED_SECONDS_MIN && written > 0).then(|| written as f64 / seconds as f64)
}

fn about(seconds: f64) -> String {
    if seconds > YEAR_SECONDS { "more than a year".into() } else { format!("about {}", lasting(seconds as u64)) }
}

fn store(status: &Value, store: &Value) -> Row {
    let size = |key: &str| number(&store[key]) as f64;
    let mut feeds = items(&status["capture"]["feeds"]).iter().filter(|feed| feed["store"] == store["store"]);
    // Files are read at full speed until their end, so their rate says nothing about the future.
    let is_live = feeds.any(|feed| feed["from_files"] != true);
    let rate = rate(status, store).filter(|_| is_live);
    let (level, state) = match rate {
        _ if store["full"] == true => (Level::Bad, "the disk is full".into()),
        _ if size("total_bytes") > 0.0 && size("free_bytes") == 0.0 => {
            (Level::Bad, "the disk has no free space".into())
        }
        _ if store["short"] == true => (Level::Bad, "free_min deletes new segments".into()),
        Some(rate) => {
            let sizes = [size("kept_bytes"), size("free_bytes")];
            forecast(&store["bounds"], store["bounds"]["bytes_max"].as_f64(), sizes, rate)
        }
        None if is_live => (Level::Good, "no estimate yet".into()),
        None => (Level::Good, "no estimate without a live feed".into()),
    };
    let mut detail =
        format!("{} of {} free", size_text(size("free_bytes") as u64), size_text(size("total_bytes") as u64));
    if let Some(rate) = rate {
        detail += &format!(", writes {}/s", size_text(rate as u64));
    }
    detail += &format!("; {}", word(&store["path"]));
    let advice = Advice("", "free some space, or set retain and free_min", "disk-full");
    Row::new(level, format!("store {}", word(&store["store"])), state, detail).advised(advice)
}

/// What ends the growth of stored data at `rate` bytes a second: a limit of retention, or the disk.
fn forecast(bounds: &Value, bytes_max: Option<f64>, [kept, free]: [f64; 2], rate: f64) -> (Level, String) {
    let reserve = bounds["free_bytes_min"].as_f64();
    let room = kept + free - reserve.unwrap_or(0.0);
    let by_age = bounds["age_seconds_max"].as_f64().map(|seconds| seconds * rate);
    let limit = bytes_max.into_iter().chain(by_age).fold(f64::INFINITY, f64::min);
    if limit <= room {
        return (Level::Good, format!("does not fill the disk; keeps {}", about(limit / rate)));
    }
    if reserve.is_some() {
        return (Level::Good, format!("stops at free_min; keeps {}", about(room.max(0.0) / rate)));
    }
    let level = match free / rate {
        ..BAD_SECONDS => Level::Bad,
        ..WARN_SECONDS => Level::Warn,
        _ => return (Level::Good, format!("has space for {}", about(free / rate))),
    };
    (level, format!("the disk is full in {}", about(free / rate)))
}

/// The archive's limit can be a number of ledgers. Their size is the mean of those written since the start.
fn ledgers(status: &Value) -> Option<Row> {
    let ledger = &status["ledger"];
    let (bounds, free, rate) = (&ledger["bounds"], ledger["free_bytes"].as_f64(), rate(status, ledger));
    let mut detail = text::ledger_bounds(ledger)?;
    if let Some(rate) = rate {
        detail.insert_str(0, &format!("writes {}/s; ", size_text(rate as u64)));
    }
    if let Some(free) = free {
        detail.insert_str(0, &format!("{} free; ", size_text(free as u64)));
    }
    let count = |key: &str| number(&ledger[key]) as f64;
    let (level, state) = match (rate, free) {
        _ if count("no_space") > 0.0 => (Level::Warn, "the disk has been full".into()),
        (Some(rate), Some(free)) => {
            let each = count("written_bytes") / count("written").max(1.0);
            let kept = each * (count("latest") - count("oldest") + 1.0 - count("missing_ledgers"));
            let by_count = bounds["ledgers_max"].as_f64().map(|count| each * count);
            let most = by_count.into_iter().chain(bounds["bytes_max"].as_f64()).reduce(f64::min);
            forecast(bounds, most, [kept, free], rate)
        }
        _ => (Level::Good, "no estimate yet".into()),
    };
    let advice = Advice("", "free some space, or lower retention", "disk-full");
    Some(Row::new(level, "ledger archive", state, detail).advised(advice))
}
