//! The comparisons of bench/peers.md, made of records.

use std::collections::BTreeSet;

use serde_json::Value;

use super::cells::{Cell, Control};
use crate::bench::figures::number;

/// Longest line of a text.
const WIDTH: usize = 130;

/// The tables of a record, in the order of the page: first those with a tap device, then the others.
pub const TAP_TABLES: [&str; 6] = ["sustained", "live", "paced", "keys", "compilers", "delay"];
const OTHER_TABLES: [&str; 3] = ["ring", "mirror", "ledger"];
pub const DELAYS: [&str; 4] = ["p50_us", "p90_us", "p99_us", "p999_us"];

const HEAD: &str = "The comparisons are from `cargo xtask bench peers`. Each table comes from the newest record that has it. \
    A trial with more than 0.5 % stolen time, or with load from other programs, does not count. Cells show median (lowest … highest). \
    \"sluice again\" is the same program a second time: smaller differences than between these two mean nothing.";

/// One run of the command.
pub struct Record {
    facts: Value,
    /// Its file in bench/results.
    pub name: String,
    cells: Vec<Cell>,
    controls: Vec<Control>,
}

impl Record {
    pub fn of(facts: Value, name: String) -> Result<Record, String> {
        Ok(Record { cells: list(&facts, "cells")?, controls: list(&facts, "controls")?, facts, name })
    }

    pub fn word(&self, name: &str) -> &str {
        self.facts[name].as_str().unwrap_or("?")
    }

    /// A fact that the script of a table has noted.
    pub fn note<'a>(&'a self, table: &'a str, name: &str) -> Option<&'a Value> {
        notes(table, self).find_map(|about| about.get(name))
    }

    /// The pages of the frames behind the stand-in card. A record without this note gave huge pages only to DPDK.
    pub fn huge_pages(&self) -> String {
        match self.note("sustained", "shmem_enabled").and_then(Value::as_str) {
            Some(setting) => format!(
                "Both programs had huge pages: DPDK from a reserved pool, and sluice through the host's \
                `shmem_enabled = {setting}`, as `sluice-tune` sets it."
            ),
            None => "Only DPDK had huge pages for its frames.".into(),
        }
    }

    /// A link to the record. `root` is the path from the page to the repository.
    pub fn link(&self, root: &str) -> String {
        format!("[{0}]({root}/bench/results/{0})", self.name)
    }

    pub fn table(&self, name: &str) -> Vec<&Cell> {
        self.cells.iter().filter(|cell| cell.table == name).collect()
    }

    /// The section of a table, with the day, the commit and the host of this record.
    fn section(&self, name: &str) -> String {
        let cells = self.table(name);
        let controls: Vec<&Control> = self.controls.iter().filter(|control| control.table == name).collect();
        let text = match name {
            "sustained" => sustained(&cells, &controls),
            "live" => live(&cells, &controls),
            "paced" => paced(&cells),
            "keys" => keys(&cells),
            "compilers" => compilers(&cells),
            "delay" => delay(&cells),
            "ring" => rings(&cells, &controls),
            "mirror" => mirrors(&cells),
            _ => ledgers(&cells),
        };
        // Rings and mirrors are built from the source tree, and do not use the program.
        let program = self.facts["program"].as_str().filter(|_| name != "ring" && name != "mirror");
        let commit = || format!("commit {}", self.word("commit").get(..8).unwrap_or("?"));
        let origin = format!(
            "Measured on {} with {}: {}. {}, {} CPUs, kernel {}. **{}.** The load before the start was {:.2}, and {:.2} % of the CPU \
             time was stolen.",
            self.word("when").get(..10).unwrap_or("?"),
            program.map_or_else(commit, String::from),
            self.link(".."),
            self.word("cpu"),
            self.facts["cpus"],
            self.word("kernel"),
            self.word("label"),
            self.facts["load_before"].as_f64().unwrap_or(f64::NAN),
            self.facts["steal_percent"].as_f64().unwrap_or(f64::NAN),
        );
        let ports = match name {
            "sustained" => format!(" Each side had its own port, except with the floor. {}", self.huge_pages()),
            _ if TAP_TABLES.contains(&name) => " Each side had its own port.".into(),
            _ => String::new(),
        };
        format!("{}\n\n{}", text.trim_end(), wrapped(&(origin + &ports)))
    }
}

/// The newest record that has a table.
pub fn newest<'a>(records: &'a [Record], table: &str) -> Option<&'a Record> {
    records.iter().filter(|record| !record.table(table).is_empty()).max_by_key(|record| record.word("when"))
}

/// The page. Each table comes from the newest record that has it.
pub fn page(records: &[Record]) -> String {
    let names = TAP_TABLES.into_iter().chain(OTHER_TABLES);
    let tables: Vec<(&str, &Record)> = names.filter_map(|name| Some((name, newest(records, name)?))).collect();
    let sections = tables.iter().map(|(name, record)| record.section(name));
    let parts: Vec<String> = [wrapped(HEAD)].into_iter().chain(sections).chain([commands(&tables)]).collect();
    parts.join("\n\n")
}

fn list<T: serde::de::DeserializeOwned>(record: &Value, name: &str) -> Result<Vec<T>, String> {
    serde_json::from_value(record[name].clone()).map_err(|error| format!("the record's \"{name}\": {error}"))
}

/// A text, and a table with a row for each tool. A column has its head and its figure. `{rate}` in the text is the cells' rate.
fn by_tool(text: &str, cells: &[&Cell], columns: &[(&str, &str)]) -> String {
    let rate = grouped(cells.first().and_then(|cell| cell.rate).unwrap_or_default());
    let (heads, figures): (Vec<&str>, Vec<&str>) = columns.iter().copied().unzip();
    let lines = cells.iter().map(|cell| [vec![cell.tool.clone()], values(cell, &figures)].concat());
    wrapped(&text.replace("{rate}", &rate)) + "\n\n" + &rows(&[&["tool"], &heads[..], &["valid"]].concat(), lines)
}

const LOST: (&str, &str) = ("lost, ppm", "lost_ppm");
const SENT: (&str, &str) = ("million frames/s", "frames_per_second");
const KERNEL: (&str, &str) = ("first CPU, ns", "kernel_ns");
const PROCESS: (&str, &str) = ("process, ns", "process_ns");
const CORE: (&str, &str) = ("of this, the core, ns", "core_ns");
const COST: (&str, &str) = ("receive cost, ns", "receive_ns");
const COST_RATIO: (&str, &str) = ("cost ÷ tcpdump's", "cost_ratio");

fn sustained(cells: &[&Cell], controls: &[&Control]) -> String {
    let text = "## Capture at a sustained rate\n\nA stand-in card gives each program backlogs of frames: \
        those of IEX TOPS, unless the row names another feed. \
        [Benchmarks](../docs/benchmarks.md#the-sustained-rate-of-a-core) has the method, and [the list of cases](README.md#the-stand-in-card) \
        explains their names. Times are for one frame, and rates for a second of the core's time. \
        Ratios are those within a round. A trial that has lost a message is not valid.";
    let columns = [
        SENT,
        ("million messages/s", "messages_per_second"),
        ("with the kernel's work for a disk, ns", "all_ns"),
        PROCESS,
        CORE,
        ("core ÷ that of \"sluice\"", "cost_ratio"),
        ("DPDK's time ÷ this", "dpdk_ratio"),
    ];
    by_tool(text, cells, &columns) + &control_lines(controls, |_| "rate".into())
}

fn live(cells: &[&Cell], controls: &[&Control]) -> String {
    let text = "## Capture at the highest rate\n\nEach program takes real TOPS frames at its highest rate without loss. Times are for \
        one frame. [Benchmarks](../docs/benchmarks.md#capture) has the method. \"drop\" is an XDP program that drops each frame. \"floor\" \
        only copies frames from AF_XDP to a file. \"The core\" is the process without the writing of files. Ratios are those within a round.";
    let columns = [SENT, ("rate ÷ tcpdump's", "rate_ratio"), KERNEL, PROCESS, CORE, COST, COST_RATIO];
    let what = |control: &Control| if control.figure == COST.1 { "receive cost" } else { "rate" }.to_string();
    by_tool(text, cells, &columns) + &control_lines(controls, what)
}

fn paced(cells: &[&Cell]) -> String {
    let text =
        "## Capture at a low rate\n\nThe same frames at {rate}/s. Here the wake-ups of a program take a larger share.";
    by_tool(text, cells, &[LOST, KERNEL, PROCESS, COST, COST_RATIO])
}

fn keys(cells: &[&Cell]) -> String {
    let text = "## Settings of sluice\n\nThe same frames at {rate}/s. `perf` counts the system calls of all threads.";
    by_tool(text, cells, &[LOST, PROCESS, CORE, ("system calls for 1,000 frames", "calls_per_1000_frames")])
}

fn compilers(cells: &[&Cell]) -> String {
    let text = "## Capture on a busy host\n\nThe same frames at {rate}/s, with two compilers on the same two CPUs. Each trial counts, \
        also with a slow sender or stolen time.";
    by_tool(text, cells, &[LOST, SENT, PROCESS])
}

fn delay(cells: &[&Cell]) -> String {
    let text = "## From the wire to a reader\n\nThe delay from the sender's write until a reader has the packet's last message. \
        [Benchmarks](../docs/benchmarks.md#from-the-wire-to-a-reader) explains what two CPUs distort.";
    let line = |cell: &&Cell| {
        [vec![grouped(cell.rate.unwrap_or_default()), cell.tool.clone()], values(cell, &DELAYS)].concat()
    };
    let heads = ["frames/s", "reader", "p50, µs", "p90, µs", "p99, µs", "p99.9, µs", "valid"];
    wrapped(text) + "\n\n" + &rows(&heads, cells.iter().map(line))
}

fn rings(cells: &[&Cell], controls: &[&Control]) -> String {
    let figures = ["p50_ns", "p99_ns", "p999_ns", "longest_ns", "records_per_second"];
    let what = |figure: &str| if figure == "p50_ns" { "p50" } else { "million/s" };
    wrapped(
        "## Rings\n\nRecords of 64 bytes from one CPU to the other. Both spin. The times in ns are for one way, at 100,000 evenly spaced \
         records a second. Million/s is the highest rate without loss. The CPUs are swapped every other round. Aeron and iceoryx2 wait \
         for free space in their own way.",
    ) + "\n\n"
        + &rows(
            &["between", "ring", "p50, ns", "p99, ns", "p99.9, ns", "longest, ns", "million/s", "valid trials"],
            cells.iter().map(|cell| [vec![cell.case.clone(), cell.tool.clone()], values(cell, &figures)].concat()),
        )
        + &control_lines(controls, |control| format!("{}, {}", control.case, what(&control.figure)))
}

fn mirrors(cells: &[&Cell]) -> String {
    let text = "## Mirrors\n\nEach record has 40 bytes and a real message of IEX TOPS, and crosses a veth pair. With \"offload\", veth passes \
        a segmented send whole, which favours sluice. With \"packets\" it cuts each send into packets, also for the delays. \
        [The instructions](README.md#mirrors) have the method.";
    let (paced, fastest): (Vec<&Cell>, Vec<&Cell>) = cells.iter().partition(|cell| cell.rate.is_some());

    let rate = |cell: &Cell| {
        [vec![cell.case.clone(), cell.tool.clone()], values(cell, &["records_per_second", "tcp_percent"])].concat()
    };
    let delay = |cell: &Cell| {
        let figures = values(cell, &["p50_us", "p99_us", "p999_us"]);
        [vec![grouped(cell.rate.unwrap_or_default()), cell.tool.clone()], figures].concat()
    };
    wrapped(text)
        + "\n\n"
        + &rows(
            &["link", "tool", "million records/s", "repair and fall-back by TCP, %", "valid"],
            fastest.into_iter().map(rate),
        )
        + &rows(&["records/s", "tool", "p50, µs", "p99, µs", "p99.9, µs", "valid"], paced.into_iter().map(delay))
}

fn ledgers(cells: &[&Cell]) -> String {
    let figures = [
        "delay_p50_ms",
        "delay_p99_ms",
        "first_delay_ms",
        "last_byte_p50_ms",
        "last_byte_p99_ms",
        "write_p50_ms",
        "cpu_ms_per_ledger",
        "wire_percent",
    ];
    wrapped(
        "## Ledgers\n\nA ledger of 14.5 MiB is written in 7.5 ms, every 600 ms. The link has 5 Gbit/s. Server, client and writer share the \
         CPUs, with default settings. \"Delay\" is the time from the first byte to the verified ledger, minus 7.5 ms. \"Pipe\": another \
         process writes ledgers that are made of real ones. \"Today\": it writes a pubnet ledger of 1 MB at once. \
         CPU time is that of server and client. Each trial starts both \
         programs. The p99 from the last byte is that of all ledgers of all trials.",
    ) + "\n\n"
        + &rows(
            &[
                "source",
                "tool",
                "delay p50, ms",
                "slowest of a trial, ms",
                "first of a trial, ms",
                "from the last byte, p50, ms",
                "… p99, ms",
                "the node's write, ms",
                "CPU time, ms a ledger",
                "bytes sent, %",
                "valid",
            ],
            cells.iter().map(|cell| [vec![cell.case.clone(), cell.tool.clone()], values(cell, &figures)].concat()),
        )
}

/// What was left out, the versions of the tools, and how they were started.
fn commands(tables: &[(&str, &Record)]) -> String {
    let mut text = String::from("## Versions and commands\n\n");
    let about = || tables.iter().flat_map(|(name, record)| notes(name, record));
    let lacking = about().flat_map(|about| about["lacking"].as_object()).flatten();
    for (tool, reason) in
        lacking.map(|(tool, reason)| (tool, reason.as_str().unwrap_or_default())).collect::<BTreeSet<_>>()
    {
        text += &item(&format!("Not measured: {tool} ({reason})"));
    }
    let with_versions = about().filter(|about| about["table"] == "live" || about["table"] == "sustained");
    for versions in with_versions.filter_map(|about| about["versions"].as_object()) {
        let all = versions.iter().map(|(tool, version)| format!("{tool} ({})", version.as_str().unwrap_or_default()));
        text += &item(&format!("Versions: {}", all.collect::<Vec<_>>().join(", ")));
    }
    let commands: BTreeSet<&str> = tables
        .iter()
        .flat_map(|(name, record)| record.table(name))
        .filter(|cell| cell.table == "live" || cell.table == "ledger")
        .map(|cell| &*cell.command)
        .filter(|line| !line.is_empty())
        .collect();
    if !commands.is_empty() {
        text += &format!("\n```\n{}\n```\n", commands.into_iter().collect::<Vec<_>>().join("\n"));
    }
    text
}

/// The notes of a record about one table. Notes of earlier records name no table.
fn notes<'a>(name: &'a str, record: &'a Record) -> impl Iterator<Item = &'a Value> {
    let all = record.facts["about"].as_array().into_iter().flatten();
    all.filter(move |about| about["table"].as_str().is_none_or(|table| table == name))
}

/// "12.3 (11.0 … 14.2)" for each figure, and "9 of 10" valid trials.
fn values(cell: &Cell, figures: &[&str]) -> Vec<String> {
    let value = |figure: &&str| {
        let scale = if figure.ends_with("_per_second") { 1e-6 } else { 1.0 };
        let Some(found) = cell.figures.get(*figure) else { return "–".to_string() };
        let [median, lowest, highest] = found.map(|value| number(value * scale));
        format!("{median} ({lowest} … {highest})")
    };
    figures.iter().map(value).chain([format!("{} of {}", cell.valid, cell.trials)]).collect()
}

fn control_lines(controls: &[&Control], name: impl Fn(&Control) -> String) -> String {
    let line = |(at, control): (usize, &&Control)| {
        let begin = if at == 0 { "\"sluice again\" compared with \"sluice\"," } else { "…" };
        let [middle, low, high] = control.percent;
        let interval = format!("{middle:+.1} % ({low:+.1} … {high:+.1}, {} pairs)", control.pairs);
        format!("{begin} {}: {}, {interval}.  \n", name(control), control.verdict)
    };
    controls.iter().enumerate().map(line).collect::<String>() + "\n"
}

pub fn rows(heads: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let heads: Vec<String> = heads.iter().map(|head| head.to_string()).collect();
    line(&heads) + &line(&vec!["---".into(); heads.len()]) + &rows.map(|row| line(&row)).collect::<String>() + "\n"
}

/// 1,847,631 in place of 1847631.
pub fn grouped(number: u64) -> String {
    let mut text = number.to_string();
    let mut at = text.len();
    while at > 3 {
        at -= 3;
        text.insert(at, ',');
    }
    text
}

fn item(text: &str) -> String {
    format!("- {}\n", wrapped(text).replace('\n', "\n  "))
}

/// `text` with line breaks between words, so that no line is longer than `WIDTH`.
pub fn wrapped(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        let mut current = String::new();
        for word in line.split(' ') {
            if !current.is_empty() && current.chars().count() + 1 + word.chars().count() > WIDTH {
                lines.push(std::mem::take(&mut current));
            }
            current += if current.is_empty() { "" } else { " " };
            current += word;
        }
        lines.push(current);
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_page_shows_cells_controls_and_commands() {
        let cell = json!({"table": "live", "case": "tops", "tool": "tcpdump", "command": "tcpdump -w x", "trials": 10,
                          "valid": 9, "figures": {"frames_per_second": [7e6, 7e6, 7e6], "kernel_ns": [0.5, 0.4, 1234.5]}});
        let control = json!({"table": "live", "case": "tops", "figure": "receive_ns", "verdict": "equal",
                             "percent": [0.1, -1, 2], "pairs": 9});
        let about =
            json!([{"table": "live", "lacking": {"xdpdump": "not installed"}, "versions": {"tcpdump": "4.99"}}]);
        let record = json!({"cells": [cell], "controls": [control], "about": about});
        let page = page(&[Record::of(record, "here".into()).expect("a record")]);
        for part in [
            "| tcpdump | 7.00 (7.00 … 7.00) | – | 0.50 (0.40 … 1234) | – | – | – | – | 9 of 10 |",
            "receive cost: equal, +0.1 % (-1.0 … +2.0, 9 pairs).",
            "- Not measured: xdpdump (not installed)\n",
            "- Versions: tcpdump (4.99)\n\n```\ntcpdump -w x\n```\n",
        ] {
            assert!(page.contains(part), "{part:?} is not in {page}");
        }
        assert!(Record::of(json!({}), "here".into()).is_err());
    }

    #[test]
    fn each_table_comes_from_its_newest_record() {
        let record = |when: &str, commit: &str, tables: &[&str], about: Value| {
            let cell = |table: &&str| json!({"table": table, "case": "pipe", "tool": commit, "command": "", "trials": 1, "valid": 1, "figures": {}});
            let cells: Vec<Value> = tables.iter().map(cell).collect();
            let facts = json!({"when": when, "commit": commit, "cells": cells, "controls": [], "about": about});
            Record::of(facts, "here".into()).expect("a record")
        };
        let lacking =
            json!([{"table": "ledger", "lacking": {"peer": "no"}}, {"table": "ring", "lacking": {"aeron": "no"}}]);
        let page = page(&[
            record("2026-12-26T01:00:00Z", "bbbbbbbb", &["ledger"], json!([])),
            record("2026-12-25T09:00:00Z", "aaaaaaaa", &["ring", "ledger"], lacking),
        ]);
        let (rings, ledgers) = page.split_once("## Ledgers").expect("a table of ledgers");
        assert!(rings.contains("Measured on 2026-12-25 with commit aaaaaaaa") && !rings.contains("bbbb"), "{page}");
        assert!(ledgers.contains("Measured on 2026-12-26 with commit bbbbbbbb") && !ledgers.contains("aaaa"), "{page}");
        assert!(page.contains("Not measured: aeron") && !page.contains("Not measured: peer"), "{page}");
    }

    #[test]
    fn numbers_and_lines_are_easy_to_read() {
        assert_eq!([0, 999, 1_000, 1_847_631].map(grouped), ["0", "999", "1,000", "1,847,631"]);
        let text = wrapped(&"word ".repeat(60));
        assert_eq!(text.lines().map(str::len).collect::<Vec<_>>(), [129, 129, 40]);
    }
}
