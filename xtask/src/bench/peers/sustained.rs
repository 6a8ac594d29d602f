//! The figures from behind the stand-in card: the README's table, parts of docs/benchmarks.md and docs/sizes.md, and a constant of `--explain`.

use serde_json::Value;

use super::feeds::{ALL, FEEDS, MESSAGE_RATE, TABLE};
use super::page::{Record, grouped, rows, wrapped};
use super::summary::{RATE, Table};

const LATE: &str = "sluice, late";
const OPRA_LATE: &str = "sluice, opra_late";
const SITE: &str = "sluice, site";
const DPDK_HEAD: &str = "DPDK's pcapng capture";
const RATIO_HEAD: &str = "DPDK ÷ sluice (range)";

/// Messages in OPRA's busiest second and in an average one of its planned day, as in the table of docs/sizes.md.
const OPRA_BUSIEST_RATE: f64 = 64e6;
const OPRA_DAY_RATE: f64 = 13e6;

/// The tool of a cell, and its words in a table.
type Row = (&'static str, &'static str);

/// These are compared with DPDK too, but the costs of `--explain` are not fitted to them.
const MORE_FEEDS: &[Row] = &[("sluice, opra_small", "OPRA, small packets"), (OPRA_LATE, "OPRA, late side")];

const CASES: &[Row] = &[
    ("sluice", "clean sides"),
    ("sluice, zstd", "clean sides, with `zstd = 1`"),
    ("sluice, publish", "clean sides, with `publish`"),
    (LATE, "late side"),
    ("sluice, channels", "late side, 48 channels"),
    ("sluice, lossy", "A lacks 2 %, and B is 200 packets late"),
    ("sluice, dead", "B is down, and A lacks one packet in 1,000"),
    ("sluice, dying", "the same, in the 3 s until B counts as down"),
];

fn millions(table: &Table<'_>, tool: &str, figure: &str) -> String {
    table.median(tool, figure).map_or("–".into(), |rate| format!("{:.1} million", rate / 1e6))
}

fn shown(ns: Option<f64>) -> String {
    ns.map_or("–".into(), |ns| format!("{} ns", grouped(ns.round() as u64)))
}

fn time(table: &Table<'_>, tool: &str, figure: &str) -> String {
    shown(table.median(tool, figure))
}

/// The least time of DPDK with the frames of a tool. Some of its trials take three times as long by chance.
fn dpdk_ns(table: &Table<'_>, tool: &str) -> Option<f64> {
    let [_, least_ns, _] = table.values(&tool.replace("sluice", "DPDK"), ALL)?;
    Some(least_ns)
}

/// That time ÷ the median time of sluice, and ÷ its longest and its shortest.
fn dpdk_ratio(table: &Table<'_>, tool: &str) -> String {
    let Some((dpdk_ns, times)) = dpdk_ns(table, tool).zip(table.values(tool, ALL)) else { return "–".into() };
    let [median, highest, lowest] = times.map(|ns| dpdk_ns / ns);
    format!("{median:.1} ({lowest:.1} to {highest:.1})")
}

fn file_system<'a>(table: &Table<'a>) -> &'a str {
    table.record.note(TABLE, "disk").and_then(Value::as_str).unwrap_or("?")
}

pub fn readme(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let heads = ["feed", "merged messages a second on one core", "CPU time, DPDK ÷ sluice (range)"];
    let lines = FEEDS.iter().map(|feed| {
        let tool = feed.disk_tool("sluice");
        vec![feed.name.to_string(), millions(&table, &tool, MESSAGE_RATE), dpdk_ratio(&table, &tool)]
    });

    let cpu = table.record.word("cpu").split(',').next().unwrap_or_default();
    let method = format!(
        "The rate counts only the core's time in a burst. The ratio compares whole programs that write to a disk ({}), with the \
        kernel's threads: above 1, sluice needs less. It takes DPDK's best trial and sluice's median. sluice merges sides A and B, while \
        {DPDK_HEAD} writes both unchecked. In this virtual machine ({cpu}), a thread stands in for the card and its driver.",
        file_system(&table)
    );
    format!("\n{}{}\n\n", rows(&heads, lines), wrapped(&method))
}

/// The conditions of the comparison, and its record.
fn origin(table: &Table<'_>) -> String {
    let mut conditions = format!("The disk had {}. {}", file_system(table), table.record.huge_pages());
    let ratios = table.record.note(TABLE, "mean_ratios").and_then(|ratios| ratios[0].as_f64().zip(ratios[1].as_f64()));
    if let Some((worse, better)) = ratios {
        conditions +=
            &format!(" This is the worse of two runs, whose mean ratios on the disk were {worse:.2} and {better:.2}.");
    }
    format!("{}\n{}", wrapped(&conditions), table.origin())
}

/// Each feed with sluice and with DPDK, for docs/benchmarks.md.
pub fn feeds(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let on_disk = FEEDS.iter().map(|feed| (feed.disk_tool("sluice"), feed.name, "disk"));
    let in_memory = FEEDS.iter().map(|feed| (feed.tool("sluice"), feed.name, "memory"));
    let more = MORE_FEEDS.iter().map(|&(tool, name)| (tool.to_string(), name, "memory"));

    let heads = ["feed", "files", "sluice's core", "sluice", DPDK_HEAD, RATIO_HEAD];
    let lines = on_disk.chain(in_memory).chain(more).map(|(tool, name, files)| {
        vec![
            name.to_string(),
            files.to_string(),
            time(&table, &tool, "core_ns"),
            time(&table, &tool, ALL),
            shown(dpdk_ns(&table, &tool)),
            dpdk_ratio(&table, &tool),
        ]
    });
    format!("\n{}{}\n\n", rows(&heads, lines), origin(&table))
}

/// The cases of IEX TOPS, for docs/benchmarks.md.
pub fn cases(records: &[Record]) -> String {
    let Some(table) = Table::newest(records, TABLE) else { return String::new() };
    let compared_time = |tool: &str, figure: &str| {
        let factor = table.median(tool, figure)? / table.median("sluice", figure)?;
        Some(format!("{} ({factor:.2} ×)", time(&table, tool, figure)))
    };
    let line = |&(tool, words): &Row| {
        let times = [compared_time(tool, "core_ns")?, compared_time(tool, "process_ns")?];
        Some([[words.to_string(), millions(&table, tool, RATE)], times].concat())
    };

    let heads = ["case", "frames a second", "the core's time for a frame", "the whole program's"];
    format!("\n{}{}", rows(&heads, CASES.iter().filter_map(line)), two_feeds(&table).unwrap_or_default())
}

fn two_feeds(table: &Table<'_>) -> Option<String> {
    let factor = table.median("sluice, cboe_two_feeds", "process_ns")? / table.median("sluice, cboe", "process_ns")?;
    Some(format!(
        "With Cboe's channels in two feeds on one core, the whole program takes {factor:.1} times as long as with one.\n\n"
    ))
}

/// The case with all of a site's work, for docs/benchmarks.md.
pub fn site(records: &[Record]) -> String {
    let text = Table::newest(records, TABLE).and_then(|table| site_text(&table));
    format!("\n{}\n\n", text.unwrap_or_else(|| "The newest record lacks this case.".into()))
}

fn site_text(table: &Table<'_>) -> Option<String> {
    let line = |(tool, name): Row, all_ns| {
        let bytes = table.median(tool, "message_bytes")?;
        Some(vec![name.to_string(), time(table, tool, "core_ns"), shown(all_ns), format!("{bytes:.1}")])
    };
    let heads = ["program", "the receiving core's time for a frame", "all CPU time", "stored bytes for a message"];
    let peer = ("DPDK, site", "DPDK's pcapng capture, then `zstd -1`");
    let lines =
        [line((SITE, "sluice"), table.median(SITE, ALL)), line(peer, dpdk_ns(table, SITE))].into_iter().flatten();

    let factor = table.median(SITE, ALL)? / table.median("sluice, opra_disk", ALL)?;
    let ratio = dpdk_ratio(table, SITE);
    let summary = format!("sluice takes {factor:.1} times as long as with plain OPRA. DPDK ÷ sluice is {ratio}.");
    Some(rows(&heads, lines) + &wrapped(&summary))
}

/// The site's time in the arithmetic of docs/sizes.md. It is empty if the record lacks that case.
pub fn sizes(records: &[Record]) -> String {
    let text = Table::newest(records, TABLE).and_then(|table| {
        let process_ns = table.median(SITE, "process_ns")?;
        let message_ns = process_ns * table.median(SITE, RATE)? / table.median(SITE, MESSAGE_RATE)?;
        let [day_cpus, busiest_cpus] = [OPRA_DAY_RATE, OPRA_BUSIEST_RATE].map(|rate| (rate * message_ns / 1e9).ceil());

        Some(format!(
            "With [all of a site's work](benchmarks.md#what-a-site-pays), a packet took {} on its core, and {} in the whole \
            program. That is {message_ns:.0} ns a message: without the driver, {day_cpus} CPUs for the day's average, and \
            {busiest_cpus} for the busiest second.",
            time(&table, SITE, "core_ns"),
            time(&table, SITE, "process_ns")
        ))
    });
    text.map_or(String::new(), |text| format!("\n{}\n\n", wrapped(&text)))
}

/// The end of the file with the costs of `--explain`.
pub fn constant(records: &[Record]) -> Result<String, String> {
    let factor = Table::newest(records, TABLE).and_then(|table| {
        let opra = table.median(OPRA_LATE, "core_ns")? / table.median("sluice, opra", "core_ns")?;
        Some(table.median(LATE, "cost_ratio")?.max(opra))
    });
    let factor = factor.ok_or("no record has a late side: run \"cargo xtask bench peers --only sustained\"")?;
    Ok(format!(
        "/// The core's time with a late, lossy side ÷ its time with clean sides: the worse of IEX TOPS and OPRA.\n\
         pub const LATE_LINE_FACTOR: f64 = {factor:.2};\n"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The times are the median, the lowest and the highest.
    fn cell(tool: &str, all_ns: [f64; 3]) -> Value {
        let figures = json!({RATE: ([1e7; 3]), MESSAGE_RATE: ([4e7; 3]), "core_ns": ([100; 3]), "message_bytes": ([20; 3]),
                             "process_ns": all_ns, ALL: all_ns});
        json!({"table": TABLE, "case": "tops", "tool": tool, "command": "", "trials": 1, "valid": 1, "figures": figures})
    }

    /// All generated parts, on one line.
    fn text_of(cells: &[Value], about: Value) -> String {
        let facts = json!({"cells": cells, "controls": [], "about": [about]});
        let records = [Record::of(facts, "a.json".into()).expect("a record")];
        [readme, feeds, cases, site, sizes].map(|part| part(&records)).concat().replace('\n', " ")
    }

    #[test]
    fn a_feed_has_the_times_of_both_whole_programs_and_the_range_of_their_ratio() {
        let cells = [
            cell("sluice", [140.0; 3]),
            cell("sluice, zstd", [350.0; 3]),
            cell("sluice, opra", [800.0; 3]),
            cell("sluice, opra_disk", [600.0, 500.0, 800.0]),
            cell("sluice, cboe", [600.0; 3]),
            cell("sluice, cboe_two_feeds", [900.0; 3]),
            cell("DPDK, opra", [960.0; 3]),
            cell("DPDK, opra_disk", [3_000.0, 1_200.0, 3_600.0]),
        ];

        let text = text_of(&cells, json!({}));
        for part in [
            "| sluice | DPDK's pcapng capture |",
            "| OPRA | 40.0 million | 2.0 (1.5 to 2.4) |",
            "| OPRA | disk | 100 ns | 600 ns | 1,200 ns | 2.0 (1.5 to 2.4) |",
            "| OPRA | memory | 100 ns | 800 ns | 960 ns | 1.2 (1.2 to 1.2) |",
            "| MIAX | disk | – | – | – | – |",
            "| clean sides, with `zstd = 1` | 10.0 million | 100 ns (1.00 ×) | 350 ns (2.50 ×) |",
            "takes 1.5 times as long as with one.",
            "Only DPDK had huge pages",
            "The newest record lacks this case.",
        ] {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
        assert!(!text.contains("48 channels") && !text.contains("busiest second"), "{text}");
    }

    #[test]
    fn the_site_has_its_peer_the_hosts_setting_and_a_number_of_cpus() {
        let cells = [
            cell("sluice, opra_disk", [500.0; 3]),
            cell(SITE, [2_000.0, 1_875.0, 2_140.0]),
            cell("DPDK, site", [4_000.0, 3_000.0, 5_000.0]),
        ];
        let about = json!({"table": TABLE, "shmem_enabled": "within_size", "disk": "ext4", "mean_ratios": [1.5, 1.75]});

        let text = text_of(&cells, about);
        for part in [
            "`shmem_enabled = within_size`",
            "The disk had ext4.",
            "mean ratios on the disk were 1.50 and 1.75.",
            "| sluice | 100 ns | 2,000 ns | 20.0 |",
            "then `zstd -1` | 100 ns | 3,000 ns | 20.0 |",
            "4.0 times as long as with plain OPRA. DPDK ÷ sluice is 1.5 (1.4 to 1.6).",
            "500 ns a message: without the driver, 7 CPUs for the day's average, and 32 for the busiest second.",
        ] {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
    }
}
