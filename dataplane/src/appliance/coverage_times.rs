//! The times of a verdict as text.

use std::time::{Duration, UNIX_EPOCH};

pub(super) fn is_known(ns: i64) -> bool {
    (0..i64::MAX).contains(&ns)
}

/// Two times as `--time` takes them. An unknown end is left out.
pub(crate) fn range_text((from, to): (i64, i64)) -> String {
    let text = |ns: i64| {
        let time = is_known(ns).then(|| UNIX_EPOCH + Duration::from_nanos(ns as u64));
        time.map_or(String::new(), |time| humantime::format_rfc3339_millis(time).to_string().replace('Z', ""))
    };
    let (from, to) = (text(from), text(to));
    match to.split_once('T') {
        Some((day, time)) if from.starts_with(day) => format!("{from}..{time}"),
        None if from.is_empty() => "at any time".into(),
        _ => format!("{from}..{to}"),
    }
}
