//! Creates the lines of `sluice top` from a status and its rates. It does not use a terminal, so tests can read the lines.

use std::cmp::Reverse;

use serde_json::Value;
use sluice_base::units::size_text;
use sluice_runtime::metrics::fields::{addresses, is_replaced, items, lost_on_every_side, number, word};
pub use sluice_runtime::metrics::number_text::grouped;
use sluice_runtime::metrics::number_text::{bucketed, lasting, scaled};
use sluice_runtime::metrics::overview::text as overview;
use sluice_runtime::metrics::rates::{Rates, stream_id};
use sluice_runtime::metrics::text;
use unicode_width::UnicodeWidthStr;

pub use super::line::{StyledLine, Tone};
use super::table::{Column, fit, table, wrap};
pub use crate::appliance::output::clean;

/// The worst streams are at the top. With more of them, a terminal of 24 lines would not show the causes of the losses.
const STREAMS_FIRST: usize = 8;
/// Most rows of one table. Its worst rows come first.
const ROWS_MAX: usize = 1_000;
/// The longest place in the manual fits in so many columns.
const ADVICE_COLUMNS_MIN: usize = 44;
/// The longest IPv4 address with a port.
const GROUP_COLUMNS: usize = 21;
/// The end of a stream's name still shows its session and its run.
const STREAM_COLUMNS_MIN: usize = 14;

fn plain(text: impl Into<String>) -> (String, Tone) {
    (text.into(), Tone::Plain)
}

/// A count that has this style if it is above 0.
fn loss(count: u64, tone: Tone) -> (String, Tone) {
    (grouped(count), if count > 0 { tone } else { Tone::Plain })
}

fn tone_of(level: &Value) -> Tone {
    match level.as_str() {
        Some("good") => Tone::Good,
        Some("warn") => Tone::Warn,
        _ => Tone::Bad,
    }
}

fn short(count: f64) -> String {
    scaled(count, 1000.0, ["", "k", "M", "G", "T"])
}

/// The complete view. The first line is the head, which does not scroll.
pub struct View<'a> {
    status: &'a Value,
    rates: &'a Rates,
    columns: usize,
    lines: Vec<StyledLine>,
}

pub fn head(status: &Value) -> StyledLine {
    let (health, about) = (&status["health"], &status["appliance"]);
    let host = status["process"]["host"].as_str().map_or(String::new(), |host| format!(" on {}", clean(host)));
    let mut line = vec![(format!("sluice{host}"), Tone::Head)];
    // A healthy process can lose messages, so only the verdict may say that all is well.
    match (health["healthy"].as_bool(), health["ready"].as_bool()) {
        (Some(false), _) => line.push(("  UNHEALTHY".into(), Tone::Bad)),
        (Some(true), Some(false)) => line.push(("  not ready".into(), Tone::Warn)),
        _ => {}
    }
    line.push((format!("  up {}", lasting(number(&about["uptime_seconds"]))), Tone::Dim));
    line
}

/// Every line below the head, for a terminal of `columns`.
pub fn lines(status: &Value, rates: &Rates, columns: usize) -> Vec<StyledLine> {
    let mut view = View { status, rates, columns, lines: Vec::new() };
    let streams = worst_first(status);
    let (worst, others) = streams.split_at(streams.len().min(STREAMS_FIRST));
    view.verdict();
    view.streams("STREAM", worst);
    if !others.is_empty() {
        view.text(&format!("and {} more at the end", others.len()), Tone::Dim);
    }
    view.parts();
    view.gaps();
    view.groups();
    view.flow();
    view.process();
    view.streams("MORE STREAMS", others);
    view.lines
}

/// Each stream with its feed, the current ones first.
///
/// The next order is by the messages lost on every side, then by a silent group, then by those missing on one side.
fn worst_first(status: &Value) -> Vec<(&Value, &Value)> {
    let feeds = items(&status["capture"]["feeds"]).iter();
    let mut all: Vec<_> =
        feeds.flat_map(|feed| items(&feed["report"]["streams"]).iter().map(move |stream| (feed, stream))).collect();
    all.sort_by_cached_key(|(feed, stream)| {
        let missing: u64 = items(&stream["sides"]).iter().map(|side| number(&side["lost"])).sum();
        (
            is_replaced(stream),
            Reverse((number(&stream["gap"]), silent_group(feed, stream).is_some(), missing)),
            stream["closed"] == true,
        )
    });
    all
}

fn silent_group<'a>(feed: &Value, stream: &'a Value) -> Option<&'a str> {
    let silent = || items(&feed["groups"]).iter().filter(|group| group["state"] == "silent");
    addresses(stream).find(|address| stream["closed"] != true && silent().any(|group| group["address"] == *address))
}

impl<'a> View<'a> {
    fn feeds(&self) -> &'a [Value] {
        items(&self.status["capture"]["feeds"])
    }

    /// The name of a feed. It is empty for the only feed, so its column is left out.
    fn feed_name(&self, of: &Value) -> (String, Tone) {
        plain(if self.feeds().len() > 1 { word(&of["feed"]) } else { "" })
    }

    fn text(&mut self, text: &str, tone: Tone) {
        self.lines.extend(wrap(text, self.columns).into_iter().map(|line| vec![(line, tone)]));
    }

    fn table(&mut self, columns: &[Column], mut rows: impl Iterator<Item = StyledLine>) {
        let shown: Vec<StyledLine> = rows.by_ref().take(ROWS_MAX).collect();
        if !shown.is_empty() {
            self.lines.push(Vec::new());
            self.lines.extend(table(columns, &shown, self.columns));
        }
        if let more @ 1.. = rows.count() {
            self.text(&format!("and {more} more (stat --json lists all)"), Tone::Dim);
        }
    }

    fn verdict(&mut self) {
        let overview = &self.status["overview"];
        if let Some(verdict) = overview["verdict"].as_str() {
            self.text(verdict, tone_of(&overview["level"]));
        }
    }

    fn streams(&mut self, title: &str, streams: &[(&Value, &Value)]) {
        let sides = self.feeds().iter().map(|feed| items(&feed["sides"]).len()).max().unwrap_or(0);
        let mut columns = vec![
            Column::text("FEED", 4, 8),
            Column::text(title, 0, STREAM_COLUMNS_MIN),
            Column::text("GROUP", 0, GROUP_COLUMNS),
            Column::number("LOST", 0),
            Column::number("GAPS", 5),
        ];
        columns.extend(('A'..='Z').take(sides).map(|side| Column::number(&format!("MISSING {side}"), 2)));
        columns.extend([Column::number("MSG/S", 1), Column::number("MESSAGES", 3), Column::number("A LEADS", 6)]);
        let row = |&(feed, stream): &(&Value, &Value)| {
            let group = silent_group(feed, stream).map(|group| (group.to_string(), Tone::Warn));
            let gaps = grouped(items(&stream["gaps"]).len() as u64);
            let mut row = vec![
                self.feed_name(feed),
                (
                    word(&stream["stream"]).into(),
                    if stream["closed"] == true || is_replaced(stream) { Tone::Dim } else { Tone::Plain },
                ),
                group.unwrap_or_else(|| plain(addresses(stream).next().unwrap_or(""))),
                loss(lost_on_every_side(stream), Tone::Bad),
                plain(gaps + if stream["truncated"] == true { "+" } else { "" }),
            ];
            row.extend((0..sides).map(|side| match side < items(&feed["sides"]).len() && sides > 1 {
                true => loss(number(&stream["sides"][side]["lost"]), Tone::Warn),
                false => plain(""),
            }));
            let lead = &stream["lead_a_over_b"];
            row.extend([
                plain(self.rates.per_second(&stream_id(feed, stream)).map_or("…".into(), short)),
                plain(grouped(number(&stream["unique"]) + number(&stream["late_fill"]))),
                plain(lead["p50_ns"].as_i64().filter(|_| number(&lead["samples"]) > 0).map_or(String::new(), bucketed)),
            ]);
            row
        };
        let rows: Vec<StyledLine> = streams.iter().map(row).collect();
        self.table(&columns, rows.into_iter());
    }

    /// The rows of all answers and the other health reasons, the worst first. A problem has its cause and its next step.
    fn parts(&mut self) {
        let overview = &self.status["overview"];
        let of_answers = items(&overview["answers"]).iter().flat_map(|answer| items(&answer["rows"]));
        let mut rows: Vec<&Value> = of_answers.chain(items(&overview["notes"])).collect();
        rows.sort_by_key(|row| (row["level"] != "bad", row["level"] != "warn"));
        let subject = |row: &Value| clean(word(&row["subject"]));
        let Some(widest) = rows.iter().map(|row| subject(row).width()).max() else { return };
        let left = widest.min(self.columns / 3);
        let room = self.columns.saturating_sub(left + 2);
        let indent = if room < ADVICE_COLUMNS_MIN { 2 } else { left + 2 };
        let advice_room = self.columns.saturating_sub(indent);
        self.lines.extend([Vec::new(), vec![(fit("PART", left, false) + "  STATE", Tone::Head)]]);
        for row in rows.into_iter().take(ROWS_MAX) {
            let tone = if row["level"] == "good" { Tone::Plain } else { tone_of(&row["level"]) };
            let (names, states) = (wrap(&subject(row), left), wrap(&overview::state(row), room));
            for at in 0..names.len().max(states.len()) {
                let name = fit(names.get(at).map_or("", String::as_str), left, false) + "  ";
                self.lines.push(vec![plain(name), (states.get(at).cloned().unwrap_or_default(), tone)]);
            }
            let advice = overview::advice(row).flat_map(|text| wrap(&text, advice_room));
            self.lines.extend(advice.map(|line| vec![plain(" ".repeat(indent) + &line)]));
        }
    }

    fn gaps(&mut self) {
        let columns = [
            Column::text("GAP (UTC)", 0, 12),
            Column::text("STREAM", 2, STREAM_COLUMNS_MIN),
            Column::text("GROUP", 0, GROUP_COLUMNS),
            Column::number("SEQUENCES", 1),
            Column::number("LOST", 0),
        ];
        let row = |gap: &Value| {
            let (time, group) = (word(&gap["time"]).get(11..23).unwrap_or("–"), addresses(gap).next().unwrap_or(""));
            let (sequences, lost) = (format!("{}..{}", gap["first"], gap["last"]), grouped(number(&gap["messages"])));
            vec![plain(time), plain(word(&gap["stream"])), plain(group), plain(sequences), plain(lost)]
        };
        let gaps = items(&self.status["overview"]["gaps"]);
        self.table(&columns, gaps.iter().map(row));
        if let Some(older) = overview::older_gaps(&self.status["overview"], gaps.len()) {
            self.text(&older, Tone::Dim);
        }
    }

    fn groups(&mut self) {
        let columns = [
            Column::text("FEED", 4, 8),
            Column::text("GROUP", 0, GROUP_COLUMNS),
            Column::text("SIDE", 0, 4),
            Column::text("STATE", 0, 7),
            Column::number("PACKETS", 3),
            Column::number("MISSING", 1),
            Column::number("LAST PACKET", 2),
        ];
        let row = |feed: &Value, group: &Value| {
            let last = group["age_seconds"].as_f64().map(|seconds| format!("{} ago", lasting(seconds as u64)));
            vec![
                self.feed_name(feed),
                plain(word(&group["address"])),
                plain(word(&group["side"])),
                (word(&group["state"]).into(), if group["state"] == "silent" { Tone::Warn } else { Tone::Plain }),
                plain(grouped(number(&group["packets"]))),
                loss(number(&group["lost"]), Tone::Warn),
                plain(last.unwrap_or("none".into())),
            ]
        };
        let mut rows = Vec::new();
        for feed in self.feeds() {
            rows.extend(items(&feed["groups"]).iter().map(|group| row(feed, group)));
        }
        self.table(&columns, rows.into_iter());
    }

    fn flow(&mut self) {
        let rates = self.rates;
        let row = |node: &Value| {
            let id = word(&node["id"]);
            let counted = rates.count(id)?;
            let (rate, total) = match counted.unit {
                "B" => (rates.per_second(id).map(|rate| size_text(rate as u64)), size_text(counted.count)),
                unit => (rates.per_second(id).map(short), format!("{} {unit}", grouped(counted.count))),
            };
            let rate = rate.map_or("…".into(), |rate| rate + "/s");
            Some(vec![plain(word(&node["kind"])), plain(word(&node["name"])), plain(rate), plain(total)])
        };
        let columns = [
            Column::text("FLOW", 0, 8),
            Column::text("NAME", 0, 16),
            Column::number("RATE", 0),
            Column::number("TOTAL", 1),
        ];
        self.table(&columns, items(&self.status["appliance"]["nodes"]).iter().filter_map(row));
    }

    fn process(&mut self) {
        let Some(process) = text::process(self.status) else { return };
        self.lines.push(Vec::new());
        self.text(&process, Tone::Dim);
        if let Some((clock, good)) = text::clock(self.status) {
            self.text(&clock, if good { Tone::Dim } else { Tone::Warn });
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(lines: &[StyledLine]) -> Vec<String> {
        lines.iter().map(|line| line.iter().map(|(text, _)| text.as_str()).collect()).collect()
    }

    /// 20 streams, with names that would change a terminal. Stream 13 has lost most, 17 has a silent group, and 5 a weak side.
    fn status(messages: u64) -> Value {
        let stream = |at: u64| {
            json!({
                "stream": format!("iex\u{1b}[31mtp/0x8004/{at}/0x4b210000/r0"), "unique": messages,
                "gap": if at == 13 { 1_080 } else { 0 }, "groups": [format!("233.215.21.{at}:10378"), null],
                "sides": [{"lost": 0}, {"lost": if at == 5 { 7 } else { 0 }}],
            })
        };
        let loss = json!({
            "level": "bad", "subject": "feed deep", "state": "1,080 messages lost on every side", "detail": "",
            "cause": "the network", "next_step": "call the network team",
        });
        json!({
            "appliance": {"pid": 7, "uptime_seconds": 75}, "process": {"host": "capture-1"},
            "health": {"healthy": false, "ready": true},
            "overview": {
                "level": "bad", "verdict": "Losing data: feed deep: 1,080 messages lost on every side.",
                "answers": [{"rows": [loss]}], "notes": [{"level": "warn", "subject": "health", "state": "x".repeat(120)}],
            },
            "capture": {"feeds": [{
                "feed": "deep", "sides": ["A", "B"], "report": {"streams": (0..20).map(stream).collect::<Value>()},
                "groups": [{"address": "233.215.21.17:10378", "side": "A", "state": "silent"}],
            }]},
        })
    }

    #[test]
    fn the_first_screen_has_the_worst_streams_and_the_next_step() {
        let mut rates = Rates::default();
        rates.push(0, &status(1_000_000));
        rates.push(1_000_000_000, &status(1_002_500));
        for columns in [50, 80, 100] {
            let lines = text(&lines(&status(1_002_500), &rates, columns));
            let all = lines.join("\n");
            assert!(lines.iter().all(|line| line.width() <= columns) && !all.contains('\u{1b}'), "{all}");
            let rows: Vec<&String> = lines.iter().filter(|line| line.contains("/r0")).collect();
            assert_eq!(rows.len(), 20, "{all}");
            for (row, part) in [(0, ".13:10378  1,080"), (0, "2.5 k"), (1, ".17:10378"), (2, ".5:10378")] {
                assert!(rows[row].contains(part), "{part}:\n{all}");
            }
            assert!(lines[..22].join("\n").contains("next: call the network team"), "{all}");
        }
        assert_eq!(text(&[head(&status(0))]), ["sluice on capture-1  UNHEALTHY  up 75 s"]);
    }

    #[test]
    fn an_empty_status_is_shown_as_well() {
        assert!(lines(&json!({}), &Rates::default(), 80).is_empty());
    }
}
