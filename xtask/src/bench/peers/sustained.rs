//! The figures from behind the stand-in card: the README's table, the cases of docs/benchmarks.md, and a constant of `--explain`.

use super::feeds::{FEEDS, Feed, TABLE};
use super::page::{Record, rows, wrapped};
use super::summary::{RATE, Table};

const LATE: &str = "sluice, late";

/// The tool of a cell, and its words in a table.
type Row = (&'static str, &'static str);

const CASES: &[Row] = &[
    ("sluice", "clean lines"),
    ("sluice, one_cpu", "clean lines, and the core's CPU also writes the files"),
    ("sluice, zstd", "clean lines, with `zstd = 1` on the card's CPU"),
    (LATE, "*late line:* A lacks one packet in 1,000, and B is 2,000 packets late"),
    ("sluice, lossy", "A lacks 2 %, and B is 200 packets late"),
    ("sluice, channels", "late line, 48 channels"),
    ("sluice, publish", "clean lines, with `publish`"),
    ("sluice, late_publish", "late line, with `publish`"),
    ("sluice, dead", "B is down, and A lacks one packet in 1,000"),
    ("sluice, dying", "B is silent but does not count as down yet, and A lacks one packet in 1,000"),
    ("floor", "the floor, clean lines"),
    ("DPDK", "DPDK, clean lines"),
];

fn millions(table: &Table<'_>, tool: &str) -> Option<String> {
    Some(format!("{:.1} million", table.median(tool, RATE)? / 1e6))
}

/// The frames and the messages a second, and the ratio to DPDK with the same feed.
fn rates(table: &Table<'_>, feed: &Feed, tool: &str) -> Option<Vec<String>> {
    let rate = table.median(tool, RATE)?;
    let messages = format!("{:.1} million", feed.message_rate(table, tool)? / 1e6);
    let ratio = table.median(&feed.tool("DPDK"), RATE).map_or("–".into(), |dpdk| format!("{:.1} ×", rate / dpdk));
    Some(vec![millions(table, tool)?, messages, ratio])
}

pub fn readme(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let line = |feed: &Feed| Some([vec![feed.name.into()], rates(&table, feed, &feed.tool("sluice"))?].concat());
    let heads = ["one core, without loss", "frames a second, lines A + B", "merged messages a second", "÷ DPDK"];

    let cpu = table.record.word("cpu").split(',').next().unwrap_or_default();
    let method = format!(
        "In a virtual machine ({cpu}), a second CPU stands in for the card and its driver, and writes sluice's files to \
        memory, while DPDK's capture writes both lines on its own CPU."
    );
    format!("\n{}{}\n\n", rows(&heads, FEEDS.iter().filter_map(line)), wrapped(&method))
}

/// Each feed with sluice, with `publish` and with DPDK, for docs/benchmarks.md.
pub fn feeds(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let line = |feed: &Feed, tool: &str, program: &str| {
        let time = |figure| Some(format!("{:.0} ns", table.median(tool, figure)?));
        let [busier, _] = loads(&table, tool)?;
        let costs = vec![time("core_ns")?, time("process_ns")?, format!("{}: {:.0} %", busier.cpu, busier.percent)];
        Some([vec![feed.name.into(), program.into()], rates(&table, feed, tool)?, costs].concat())
    };

    let mut lines = Vec::new();
    for feed in &FEEDS {
        lines.extend(line(feed, &feed.tool("sluice"), "sluice"));
        lines.extend(line(feed, &feed.publishing_tool(), "sluice with `publish`"));
        lines.extend(line(feed, &feed.tool("DPDK"), "DPDK"));
    }

    let heads = [
        "feed",
        "program",
        "frames a second",
        "messages a second",
        "÷ DPDK",
        "the core's time for a frame",
        "with writing the files",
        "the busier CPU",
    ];
    format!("\n{}{}\n\n", rows(&heads, lines.into_iter()), table.origin())
}

/// The cases of IEX TOPS, for docs/benchmarks.md.
pub fn cases(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let line = |&(tool, words): &Row| {
        let median = |figure| table.median(tool, figure);
        let time = format!("{:.0} ns ({:.2} ×)", median("core_ns")?, median("cost_ratio")?);
        let [busier, other] = loads(&table, tool)?;
        let limit = format!("{}: {:.0} % busy, {} {:.0} %", busier.cpu, busier.percent, other.cpu, other.percent);
        Some(vec![words.into(), millions(&table, tool)?, time, limit])
    };
    let heads = ["case", "frames a second", "the core's time for a frame", "the CPU that was the limit"];
    format!("\n{}{}\n\n", rows(&heads, CASES.iter().filter_map(line)), table.origin())
}

/// The end of the file with the costs of `--explain`.
pub fn constant(records: &[Record]) -> Result<String, String> {
    let factor = Table::newest(records, TABLE).and_then(|table| table.median(LATE, "cost_ratio"));
    let factor = factor.ok_or("no record has a late line: run \"cargo xtask bench peers --only sustained\"")?;
    Ok(format!(
        "/// The core's time with a late, lossy line ÷ its time with clean lines, from the record of the sustained rate.\n\
         pub const LATE_LINE_FACTOR: f64 = {factor:.2};\n"
    ))
}

struct Load {
    cpu: &'static str,
    percent: f64,
}

/// The loads of both CPUs. The busier one comes first, because it limits the rate.
fn loads(table: &Table<'_>, tool: &str) -> Option<[Load; 2]> {
    let core = Load { cpu: "the core's", percent: table.median(tool, "program_cpu_percent")? };
    let card = Load { cpu: "the card's", percent: table.median(tool, "card_cpu_percent")? };
    Some(if core.percent >= card.percent { [core, card] } else { [card, core] })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rate_has_its_ratio_to_dpdk_and_the_cpu_that_limits_it() {
        let cell = |tool: &str, rate: f64, card_percent: f64| {
            let figures = json!({RATE: ([rate; 3]), "core_ns": ([100; 3]), "process_ns": ([140; 3]), "cost_ratio": ([1; 3]),
                                 "program_cpu_percent": ([90; 3]), "card_cpu_percent": ([card_percent; 3])});
            json!({"table": TABLE, "case": "tops", "tool": tool, "command": "", "trials": 1, "valid": 1, "figures": figures})
        };
        let cells = [
            cell("sluice", 7e6, 99.0),
            cell("DPDK", 2e6, 20.0),
            cell("sluice, opra", 2e6, 50.0),
            cell("DPDK, opra", 1e6, 20.0),
        ];
        let facts = json!({"cells": cells, "controls": []});
        let records = [Record::of(facts, "a.json".into()).expect("a record")];
        let text = readme(&records) + &feeds(&records) + &cases(&records);
        for part in [
            "| IEX TOPS | 7.0 million | 6.1 million | 3.5 × |\n| OPRA | 2.0 million | 7.0 million | 2.0 × |\n\n",
            "| OPRA | sluice | 2.0 million | 7.0 million | 2.0 × | 100 ns | 140 ns | the core's: 90 % |",
            "| clean lines | 7.0 million | 100 ns (1.00 ×) | the card's: 99 % busy, the core's 90 % |",
            "| 2.0 million | 100 ns (1.00 ×) | the core's: 90 % busy, the card's 20 % |",
        ] {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
        assert!(!text.contains("the floor"), "{text}");
    }
}
