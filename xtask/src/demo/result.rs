//! Compares the result of the demo with the sent messages. Prints a few lines, and writes all tables to a file.

use std::path::Path;

use serde_json::Value;

use super::Demo;
use crate::shell;

/// The file with all tables.
const TABLES: &str = "tables.txt";
/// How often the speed test reads the session, so that it takes long enough to measure.
const LOOPS: &str = "10";

impl Demo {
    /// Compares, writes the tables and prints the result.
    pub fn judge(&self, own: bool) -> Result<(), String> {
        let (status, truth) = (self.json("report.json")?, self.json("truth.json")?);
        let tables = self.printed(&["stat", "--from", "report.json", "--details"])?;
        self.verdict(&status, &truth, tables, compare(&status, &truth), own, &[])
    }

    /// Adds the differences in the counters and in the store to `faults`. Then prints the result or the differences. `more`
    /// contains additional lines for the result.
    pub fn verdict(
        &self,
        status: &Value,
        truth: &Value,
        mut tables: String,
        mut faults: Vec<String>,
        own: bool,
        more: &[String],
    ) -> Result<(), String> {
        let difference = status["capture"]["residue"].as_u64();
        if difference != Some(0) {
            faults.push(format!("the counters do not match: the difference is {difference:?}"));
        }
        self.store(status, &mut tables, &mut faults)?;
        shell::write(&self.folder.join(TABLES), &tables)?;
        let all_tables = shown(&self.folder.join(TABLES));
        if !faults.is_empty() {
            return Err(format!("the demo found differences:\n  {}\nAll tables: {all_tables}", faults.join("\n  ")));
        }
        let totals = Totals::of(status, truth);
        println!("\n{}", totals.table());
        println!("Stored: {} messages, each exactly once. All counters match what was sent.", grouped(totals.stored));
        more.iter().for_each(|line| println!("{line}"));
        if own && self.is_optimised {
            println!("Speed: one CPU core of this host merges {} packets a second.", self.speed()?);
        }
        println!("All counters: {all_tables}");
        let (sluice, store) = (program(&self.sluice), shown(&self.folder.join("store")));
        // Other protocols have no such table without their schema.
        let trades = self.printed(&["store", "query", "store", "--table", "trade", "--limit", "3", "--partial"]).ok();
        let (table, rows) = match trades.filter(|rows| rows.lines().count() > 1) {
            Some(rows) => (" --table trade", rows),
            None => ("", self.printed(&["store", "query", "store", "--limit", "3", "--partial"])?),
        };
        println!("\n$ {sluice} store query {store}{table} --limit 3 --partial\n{}", rows.trim_end());
        println!("\nTo see the status page, start this, and open http://{}/ in a browser:", super::PAGE);
        println!("  {sluice} run {}", shown(&self.page_config()?));
        Ok(())
    }

    /// Packets a second through the decoder and the arbiter, from memory.
    fn speed(&self) -> Result<String, String> {
        let protocol = self.protocol.as_deref().unwrap_or("iex-tp");
        let args =
            ["feed", "replay", "session.pcapng", "--arbiter", "--json", "--loops", LOOPS, "--protocol", protocol];
        let printed = self.printed(&args)?;
        let replay: Value = serde_json::from_str(&printed).map_err(|error| format!("feed replay: {error}"))?;
        let rate = replay["cores"][0]["packets_per_second"].as_f64().ok_or("feed replay: no rate")?;
        Ok(format!("{:.1} million", rate / 1e6))
    }

    /// Reads the store again. It must have all written messages, complete, and find them by sequence and by time.
    fn store(&self, status: &Value, tables: &mut String, faults: &mut Vec<String>) -> Result<(), String> {
        let stored = status["stores"][0]["stored"].as_u64().unwrap_or(0);
        match self.printed(&["store", "verify", "store"]) {
            Ok(printed) => tables.push_str(&format!("\nstore verify: {printed}")),
            Err(reason) => faults.push(reason),
        }
        let info = self.printed(&["store", "info", "store", "--json"])?;
        let info: Value = serde_json::from_str(&info).map_err(|error| format!("store info: {error}"))?;
        let streams = info["streams"].as_array().map_or(&[][..], Vec::as_slice);
        let read: u64 = streams.iter().filter_map(|stream| stream["data_records"].as_u64()).sum();
        tables.push_str(&format!("store: {read} messages read again, {stored} written\n"));
        if read != stored {
            faults.push(format!("{stored} messages were written to the store, but {read} can be read"));
        }
        let Some(stream) = info["streams"][0]["key"].as_str() else { return Ok(()) };
        let [first, last] =
            ["first_sequence", "last_sequence"].map(|key| info["streams"][0][key].as_u64().unwrap_or(1));
        let middle = first.midpoint(last);
        let sequences = format!("{middle}..{}", middle + 99);
        tables.push_str(&self.query(&["--stream", stream, "--sequence", &sequences])?);
        let at = self.captured_at(stream, middle)?;
        tables.push_str(&self.query(&["--time", &format!("{at}..{}", at + 10_000_000)])?);
        Ok(())
    }

    /// The capture time of a message in the store.
    fn captured_at(&self, stream: &str, sequence: u64) -> Result<i64, String> {
        // If the message was lost on both sides, takes the next one.
        let from = format!("{sequence}..");
        let args = ["store", "query", "store", "--format", "jsonl", "--limit", "1", "--stream", stream, "--sequence"];
        let line = self.printed(&[&args[..], &[&from, "--partial"]].concat())?;
        let record: Value = serde_json::from_str(line.trim()).map_err(|error| format!("store query: {error}"))?;
        record["capture_ns"].as_i64().ok_or_else(|| "store query: a record without capture_ns".into())
    }

    fn query(&self, select: &[&str]) -> Result<String, String> {
        let mut command = self.sluice(&["store", "query", "store", "--stats", "--limit", "100", "--partial"]);
        let output = command.args(select).output().map_err(|error| error.to_string())?;
        let printed = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            return Err(format!("store query {}: {printed}", select.join(" ")));
        }
        let rows = String::from_utf8_lossy(&output.stdout).lines().count().saturating_sub(1);
        Ok(format!("store query {}: {rows} records; {}\n", select.join(" "), printed.trim()))
    }
}

/// Message counts of the feed.
#[derive(Debug, PartialEq, Eq)]
struct Totals {
    sent: u64,
    stored: u64,
    /// For copy A and copy B: (lost, recovered from the other copy).
    copies: [(u64, u64); 2],
}

impl Totals {
    fn of(status: &Value, truth: &Value) -> Totals {
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let sent: u64 = list(&truth["streams"]).iter().map(|stream| number(&stream["messages"])).sum();
        let streams = list(&status["capture"]["feeds"][0]["report"]["streams"]);
        let stored: u64 = streams.iter().map(|one| number(&one["unique"]) + number(&one["late_fill"])).sum();
        let gaps: u64 = streams.iter().map(|one| number(&one["gap"])).sum();
        // Messages lost on both sides before the first or after the last received one. No receiver can notice them.
        let unseen = sent.saturating_sub(stored + gaps);
        let copies = [0, 1].map(|side| {
            let of = |what: &str| streams.iter().map(|stream| number(&stream["sides"][side][what])).sum::<u64>();
            (of("lost") + unseen, of("recovered"))
        });
        Totals { sent, stored, copies }
    }

    fn table(&self) -> String {
        let [a, b] = self.copies;
        let row = |what: &str, a: u64, b: u64| format!("{what:<32}{:>12}{:>12}\n", grouped(a), grouped(b));
        format!("{:<32}{:>12}{:>12}\n", "One data feed, sent twice:", "copy A", "copy B")
            + &row("  messages sent", self.sent, self.sent)
            + &row("  lost on the way, on purpose", a.0, b.0)
            + &row("  recovered from the other copy", a.1, b.1)
            + &row("  lost on both copies", a.0 - a.1.min(a.0), b.0 - b.1.min(b.0))
    }
}

/// A number with separators.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A path as the user can type it in the current folder.
pub fn shown(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    let short = path.trim_prefix(here).to_string_lossy().into_owned();
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-+".contains(letter);
    match short.chars().all(plain) {
        true => short,
        false => format!("'{}'", short.replace('\'', "'\\''")),
    }
}

/// Compares the gaps and message counts of each stream with the known losses.
pub fn compare(status: &Value, truth: &Value) -> Vec<String> {
    let mut faults = Vec::new();
    let empty = Vec::new();
    let streams = status["capture"]["feeds"][0]["report"]["streams"].as_array().unwrap_or(&empty);
    let expected = truth["streams"].as_array().unwrap_or(&empty);
    for stream in expected.iter().filter(|stream| stream["arrived"] == true) {
        let name = format!("session {} run {}", stream["session"], stream["run"]);
        let session = stream["session"].as_str().unwrap_or("?");
        let found = streams
            .iter()
            .find(|s| s["run"] == stream["run"] && s["stream"].as_str().is_some_and(|key| key.contains(session)));
        let Some(found) = found else {
            faults.push(format!("{name}: the arbiter does not have this stream"));
            continue;
        };
        // The arbiter cannot notice losses before its first and after its last message, so they are not gaps.
        let (base, frontier) = (found["base"].as_u64().unwrap_or(0), found["frontier"].as_u64().unwrap_or(0));
        let residual = clip(&ranges(&stream["residual"]), base, frontier);
        let gaps = ranges(&found["gaps"]);
        if residual != gaps {
            faults.push(format!("{name}: lost on both sides: {residual:?}, but the arbiter reports {gaps:?}"));
        }
        let lost: u64 = ranges(&stream["residual"]).iter().map(|(first, last)| last - first + 1).sum();
        let unique = found["unique"].as_u64().unwrap_or(0) + found["late_fill"].as_u64().unwrap_or(0);
        let messages = stream["messages"].as_u64().unwrap_or(0);
        if unique != messages - lost {
            faults.push(format!(
                "{name}: {messages} messages, {lost} of them lost on both sides, but the arbiter published {unique}"
            ));
        }
    }
    faults
}

fn ranges(value: &Value) -> Vec<(u64, u64)> {
    let pair = |range: &Value| Some((range[0].as_u64()?, range[1].as_u64()?));
    value.as_array().map_or_else(Vec::new, |ranges| ranges.iter().filter_map(pair).collect())
}

fn clip(ranges: &[(u64, u64)], base: u64, frontier: u64) -> Vec<(u64, u64)> {
    let clipped = ranges.iter().map(|&(first, last)| (first.max(base), last.min(frontier.saturating_sub(1))));
    clipped.filter(|(first, last)| first <= last).collect()
}

/// The same for a program. Without a folder, the shell would look for it in PATH.
fn program(path: &Path) -> String {
    let shown = shown(path);
    if shown.contains('/') { shown } else { format!("./{shown}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_difference_from_the_truth_is_found() {
        let truth =
            json!({"streams": [{"session": "0x1", "run": 0, "arrived": true, "messages": 10, "residual": [[3, 4]]}]});
        let status = |gaps: Value, unique: u64| {
            json!({"capture": {"feeds": [{"report": {"streams": [{"stream": "iex-tp/0x8004/1/0x1/r0", "run": 0, "base": 1,
                "frontier": 11, "gaps": gaps, "unique": unique, "late_fill": 0, "sides": []}]}}]}})
        };
        assert_eq!(compare(&status(json!([[3, 4]]), 8), &truth), Vec::<String>::new());
        assert_eq!(compare(&status(json!([[3, 5]]), 8), &truth).len(), 1);
        assert_eq!(compare(&status(json!([[3, 4]]), 9), &truth).len(), 1);
        assert_eq!(compare(&json!({}), &truth).len(), 1);
    }

    #[test]
    fn every_message_is_in_the_result() {
        // Message 1 was lost on both sides, so the arbiter begins at 2 and does not know of 1.
        let truth = json!({"streams": [{"messages": 1_200_000}]});
        let sides = json!([{"lost": 1_000, "recovered": 900}, {"lost": 100, "recovered": 0}]);
        let status = json!({"capture": {"feeds": [{"report": {"streams": [
            {"unique": 1_199_890, "late_fill": 9, "gap": 100, "sides": sides}]}}]}});
        let totals = Totals::of(&status, &truth);
        assert_eq!(totals, Totals { sent: 1_200_000, stored: 1_199_899, copies: [(1_001, 900), (101, 0)] });
        let table = totals.table();
        assert_eq!(table.lines().last(), Some("  lost on both copies                    101         101"), "{table}");
        assert!(table.contains("   1,200,000   1,200,000\n") && table.lines().all(|line| line.len() < 80), "{table}");
    }

    #[test]
    fn numbers_have_separators() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn a_path_can_be_typed() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(shown(&here.join("target/demo")), "target/demo");
        assert_eq!(program(&here.join("sluice")), "./sluice");
        assert_eq!(shown(Path::new("/a b/it's")), "'/a b/it'\\''s'");
    }
}
