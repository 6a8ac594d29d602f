//! The figures from behind the stand-in card: the README's table, the cases of docs/benchmarks.md, and a constant of `--explain`.

use super::feeds::{FEEDS, FORMAT_1, MESSAGE_RATE, TABLE};
use super::page::{Record, grouped, rows, wrapped};
use super::summary::{RATE, Table};

const LATE: &str = "sluice, late";
const OPRA_LATE: &str = "sluice, opra_late";
const DPDK_HEAD: &str = "DPDK's pcapng capture";

/// The tool of a cell, and its words in a table.
type Row = (&'static str, &'static str);

/// These are compared with DPDK too, but the costs of `--explain` are not fitted to them.
const MORE_FEEDS: &[Row] = &[("sluice, opra_small", "OPRA, small packets"), (OPRA_LATE, "OPRA, late line")];

const CASES: &[Row] = &[
    ("sluice", "clean lines"),
    ("sluice, zstd", "clean lines, with `zstd = 1`"),
    ("sluice, publish", "clean lines, with `publish`"),
    (LATE, "late line"),
    ("sluice, channels", "late line, 48 channels"),
    ("sluice, lossy", "A lacks 2 %, and B is 200 packets late"),
    ("sluice, dead", "B is down, and A lacks one packet in 1,000"),
    ("sluice, dying", "the same, in the 3 s until B counts as down"),
];

/// The tool and the name of each feed that DPDK gets too.
fn compared() -> impl Iterator<Item = (String, &'static str)> {
    let more = MORE_FEEDS.iter().map(|&(tool, name)| (tool.to_string(), name));
    FEEDS.into_iter().map(|feed| (feed.tool("sluice"), feed.name)).chain(more)
}

fn millions(table: &Table<'_>, tool: &str, figure: &str) -> String {
    table.median(tool, figure).map_or("–".into(), |rate| format!("{:.1} million", rate / 1e6))
}

fn time(table: &Table<'_>, tool: &str, figure: &str) -> String {
    table.median(tool, figure).map_or("–".into(), |ns| format!("{} ns", grouped(ns.round() as u64)))
}

fn dpdk_time(table: &Table<'_>, tool: &str) -> String {
    time(table, &tool.replace("sluice", "DPDK"), "process_ns")
}

/// The CPU time of DPDK's capture ÷ that of sluice, with the range of the rounds.
fn dpdk_ratio(table: &Table<'_>, tool: &str) -> String {
    let Some([median, lowest, highest]) = table.values(tool, "dpdk_ratio") else { return "–".into() };
    format!("{median:.1} ({lowest:.1} to {highest:.1})")
}

fn store_format(table: &Table<'_>) -> f64 {
    table.median("sluice", "store_format").unwrap_or(1.0)
}

pub fn readme(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let heads = ["feed", "merged messages a second on one core", "sluice", DPDK_HEAD, "DPDK ÷ sluice (range)"];
    let lines = compared().map(|(tool, name)| {
        vec![
            name.to_string(),
            millions(&table, &tool, MESSAGE_RATE),
            time(&table, &tool, "process_ns"),
            dpdk_time(&table, &tool),
            dpdk_ratio(&table, &tool),
        ]
    });

    let cpu = table.record.word("cpu").split(',').next().unwrap_or_default();
    let method = format!(
        "The times are each whole program's CPU time for a frame, including its writes to files in memory. The ratio is \
        the median over pairs of neighbouring starts, so it can differ from the quotient of the times. sluice merges \
        lines A and B into store format {}, while DPDK's capture writes both unchecked. The rate counts only the core's \
        time in a burst. In this virtual machine ({cpu}), a thread stands in for the card and its driver.",
        store_format(&table)
    );
    format!("\n{}{}\n\n", rows(&heads, lines), wrapped(&method))
}

/// Each feed in both store formats and with DPDK, for docs/benchmarks.md.
pub fn feeds(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let sluice = format!("sluice, format {}", store_format(&table));
    let heads =
        ["feed", "sluice's core", sluice.as_str(), DPDK_HEAD, "DPDK ÷ sluice (range)", "the same with format 1"];
    let lines = compared().map(|(tool, name)| {
        vec![
            name.to_string(),
            time(&table, &tool, "core_ns"),
            time(&table, &tool, "process_ns"),
            dpdk_time(&table, &tool),
            dpdk_ratio(&table, &tool),
            dpdk_ratio(&table, &format!("{tool}{FORMAT_1}")),
        ]
    });
    format!("\n{}{}\n\n", rows(&heads, lines), table.origin())
}

/// The cases of IEX TOPS, for docs/benchmarks.md.
pub fn cases(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let line = |&(tool, words): &Row| {
        let core = format!("{} ({:.2} ×)", time(&table, tool, "core_ns"), table.median(tool, "cost_ratio")?);
        Some(vec![words.to_string(), millions(&table, tool, RATE), core])
    };
    let heads = ["case", "frames a second", "the core's time for a frame"];
    format!("\n{}", rows(&heads, CASES.iter().filter_map(line)))
}

/// The end of the file with the costs of `--explain`.
pub fn constant(records: &[Record]) -> Result<String, String> {
    let factor = Table::newest(records, TABLE).and_then(|table| {
        let opra = table.median(OPRA_LATE, "core_ns")? / table.median("sluice, opra", "core_ns")?;
        Some(table.median(LATE, "cost_ratio")?.max(opra))
    });
    let factor = factor.ok_or("no record has a late line: run \"cargo xtask bench peers --only sustained\"")?;
    Ok(format!(
        "/// The core's time with a late, lossy line ÷ its time with clean lines: the worse of IEX TOPS and OPRA.\n\
         pub const LATE_LINE_FACTOR: f64 = {factor:.2};\n"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_feed_has_the_times_of_both_whole_programs_and_the_range_of_their_ratio() {
        let cell = |tool: &str, process_ns: f64, ratio: [f64; 3]| {
            let figures = json!({RATE: ([1e7; 3]), MESSAGE_RATE: ([9e6; 3]), "core_ns": ([100; 3]), "cost_ratio": ([1; 3]),
                                 "process_ns": ([process_ns; 3]), "dpdk_ratio": ratio, "store_format": ([2; 3])});
            json!({"table": TABLE, "case": "tops", "tool": tool, "command": "", "trials": 1, "valid": 1, "figures": figures})
        };
        let cells = [
            cell("sluice", 140.0, [1.0; 3]),
            cell("sluice, opra_late", 600.0, [2.0, 1.5, 2.4]),
            cell("sluice, opra_late, format 1", 1_500.0, [0.8, 0.7, 1.1]),
            cell("DPDK, opra_late", 1_200.0, [1.0; 3]),
        ];
        let facts = json!({"cells": cells, "controls": []});
        let records = [Record::of(facts, "a.json".into()).expect("a record")];
        let text = readme(&records) + &feeds(&records) + &cases(&records);
        for part in [
            "| sluice, format 2 | DPDK's pcapng capture |",
            "| OPRA, late line | 9.0 million | 600 ns | 1,200 ns | 2.0 (1.5 to 2.4) |",
            "| OPRA, late line | 100 ns | 600 ns | 1,200 ns | 2.0 (1.5 to 2.4) | 0.8 (0.7 to 1.1) |",
            "| MIAX | – | – | – | – |",
            "| clean lines | 10.0 million | 100 ns (1.00 ×) |",
        ] {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
        assert!(!text.contains("48 channels"), "{text}");
    }
}
