//! The reference page of the built-in protocols: their markets, their tables and their tests.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::config::Feed;
use sluice_runtime::config::capture::checked::Checked;
use sluice_runtime::config::capture::protocols::{
    ABOUT, ASSUMED_HEARTBEATS, About, SILENT_HEARTBEATS, slow_heartbeat_ns,
};

const SBE: &str = "with the venue's SBE schema";

/// The protocols whose messages become typed tables.
const DECODED: [(&str, &str); 10] = [
    ("iex-tp", "built in, with `trades` and `book`"),
    ("moldudp64", "built in for Nasdaq ITCH 5.0, with `trades` and `book`"),
    ("cme-mdp3", "with the venue's SBE schema, with `trades` and `book`"),
    ("b3-umdf", SBE),
    ("coinbase-derivatives", SBE),
    ("deribit", SBE),
    ("memoir", SBE),
    ("optiq", SBE),
    ("cboe-pitch", "`trades` and `book` of the US equities; each field with your own layout"),
    ("nyse-pillar", "`trades` and `book` of the Integrated Feed; each field with your own layout"),
];

pub(super) fn markdown() -> String {
    format!(
        include_str!("protocols_page.txt"),
        count = ABOUT.len(),
        protocols = ABOUT.iter().map(row).collect::<String>(),
        end_marks = ABOUT.iter().filter_map(end_mark).collect::<String>(),
        heartbeats = ABOUT.iter().filter_map(heartbeat).collect::<String>(),
        datasets = ABOUT.iter().filter(|about| !about.datasets.is_empty()).map(datasets).collect::<String>(),
    )
}

fn row(about: &About) -> String {
    let decoded = DECODED.iter().find(|(name, _)| *name == about.name).map_or("no", |(_, how)| how);
    let checked = Checked::of(about.name);
    let tests: Vec<&str> =
        checked.specification.as_deref().into_iter().chain(checked.packets.then_some("real packets")).collect();
    let tests = if tests.is_empty() { "neither".to_string() } else { tests.join("; ") };
    format!("| `{}` | {} | {decoded} | {tests} |\n", about.name, about.markets)
}

fn end_mark(about: &About) -> Option<String> {
    Some(format!("| `{}` | {} |\n", about.name, Checked::of(about.name).end_mark.as_ref()?))
}

fn heartbeat(about: &About) -> Option<String> {
    let seconds = slow_heartbeat_ns(about.name)? / NANOS_PER_SECOND;
    let assumed = if ASSUMED_HEARTBEATS.contains(&about.name) { " (assumed)" } else { "" };
    let group = SILENT_HEARTBEATS * seconds;
    let line = seconds + Feed::SIDE_TIMEOUT_LIVE.nanos() / NANOS_PER_SECOND;
    Some(format!("| `{}` | {seconds} s{assumed} | {group} s | {line} s |\n", about.name))
}

fn datasets(about: &About) -> String {
    format!("| `{}` | `{}` |\n", about.name, about.datasets.join("`, `"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_described_end_mark_has_its_source() {
        for form in sluice_runtime::config::capture::protocols::built_in().iter().filter(|form| form.name != "iex-tp") {
            let has_mark = form.end.is_some() || form.end_message.is_some();
            assert_eq!(Checked::of(&form.name).end_mark.is_some(), has_mark, "{}", form.name);
        }
    }

    #[test]
    fn each_decoded_protocol_exists() {
        for (name, _) in DECODED {
            assert!(ABOUT.iter().any(|about| about.name == name), "{name}");
        }
        assert!(markdown().lines().any(|line| line.starts_with("| `moldudp64` |") && line.contains("Nasdaq ITCH")));
    }
}
