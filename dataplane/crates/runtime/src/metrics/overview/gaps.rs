//! The last gaps, and the way to their records.

use serde_json::{Value, json};
use sluice_base::units::quoted;

use crate::metrics::fields::{items, number, word};
use crate::values::day::instant;

/// The gaps in the overview. So many fit on the first screen.
const GAPS_MAX: usize = 6;
/// A search for a gap also shows so many messages before and after it.
const CONTEXT_MESSAGES: u64 = 5;

/// The last gaps of all feeds that are still open, the newest first.
pub(super) fn last_gaps(status: &Value) -> Vec<Value> {
    let feeds = items(&status["capture"]["feeds"]).iter();
    let mut gaps: Vec<(&Value, &Value)> =
        feeds.flat_map(|feed| items(&feed["last_gaps"]).iter().map(move |gap| (feed, gap))).collect();
    gaps.sort_by_key(|(_, gap)| std::cmp::Reverse(gap["time_ns"].as_i64()));
    gaps.into_iter().filter_map(|(feed, gap)| open_gap(status, feed, gap)).take(GAPS_MAX).collect()
}

/// The messages of the open gaps that `listed` lacks.
pub(super) fn older_messages(status: &Value, listed: &[Value]) -> u64 {
    let streams = items(&status["capture"]["feeds"]).iter().flat_map(|feed| items(&feed["report"]["streams"]));
    let open = streams.map(|stream| number(&stream["gap"])).fold(0, u64::saturating_add);
    listed.iter().fold(open, |older, gap| older.saturating_sub(number(&gap["messages"])))
}

/// A gap and the way to its records. `None` if late packets have filled it.
fn open_gap(status: &Value, feed: &Value, gap: &Value) -> Option<Value> {
    let (key, first, last) = (word(&gap["stream"]), number(&gap["first"]), number(&gap["last"]));
    let stream = items(&feed["report"]["streams"]).iter().find(|stream| stream["stream"] == key);
    let overlap = |open: &Value| (number(&open[1]).min(last) + 1).saturating_sub(number(&open[0]).max(first));
    let messages = match stream.filter(|stream| stream["truncated"] != true) {
        Some(stream) => items(&stream["gaps"]).iter().map(overlap).sum(),
        None => last.saturating_sub(first) + 1,
    };
    let sequences = format!("{}..{}", first.saturating_sub(CONTEXT_MESSAGES), last.saturating_add(CONTEXT_MESSAGES));
    let store = items(&status["stores"]).iter().find(|store| store["store"] == feed["store"]);
    let server = store.and_then(|store| store["search"].as_str()).map(|url| url.trim_end_matches('/'));
    let search = server.map(|server| format!("{server}/?stream={}&sequence={sequences}", url_encoded(key)));
    let command = store.map(|store| {
        format!(
            "sluice store query {} --stream {} --sequence {sequences} --partial",
            quoted(word(&store["path"])),
            quoted(key)
        )
    });
    (messages > 0).then(|| {
        json!({
            "feed": feed["feed"], "stream": key, "first": first, "last": last, "messages": messages,
            "time": instant(gap["time_ns"].as_i64().unwrap_or(0)), "search": search, "command": command,
            "groups": stream.map_or(&[][..], |stream| items(&stream["groups"])),
        })
    })
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/._-".contains(&byte)
}

fn url_encoded(text: &str) -> String {
    text.bytes().map(|byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") }).collect()
}
