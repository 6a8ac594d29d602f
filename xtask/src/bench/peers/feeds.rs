//! The feeds of the sustained benchmark, and the costs of `--explain` that are fitted to their times.

use super::page::Record;
use super::summary::{RATE, Table};

pub const TABLE: &str = "sustained";
pub const MESSAGE_RATE: &str = "messages_per_second";
/// The CPU time of a program. On a disk it includes the kernel's threads, and the time until the files are durable.
pub const ALL: &str = "all_ns";
pub const CONSTANTS: &str = "dataplane/crates/capture/src/packet_cost/measured.rs";

const SIDES: f64 = 2.0;
/// The recorded packets are random, so their averages can differ from [`FEEDS`] by this share.
const PACKET_ERROR_MAX: f64 = 0.05;
/// Messages and bytes grow together, so the fit needs many steps to separate their costs.
const FIT_STEPS: usize = 20_000;

/// A feed of bench/peers/tap/sustained.py.
pub struct Feed {
    pub name: &'static str,
    protocol: &'static str,
    /// The name of its case. IEX TOPS has none.
    case: Option<&'static str>,
    messages: f64,
    frame_bytes: f64,
    /// A datagram contains several packets, or the other side has other packet borders.
    has_pieces: bool,
}

#[rustfmt::skip]
pub const FEEDS: [Feed; 5] = [
    Feed { name: "IEX TOPS", protocol: "iex-tp", case: None, messages: 1.73, frame_bytes: 149.0, has_pieces: false },
    Feed { name: "Nasdaq ITCH", protocol: "moldudp64", case: Some("itch"), messages: 20.0, frame_bytes: 704.0, has_pieces: false },
    Feed { name: "OPRA", protocol: "opra", case: Some("opra"), messages: 7.0, frame_bytes: 385.0, has_pieces: false },
    Feed { name: "Cboe PITCH", protocol: "cboe-pitch", case: Some("cboe"), messages: 8.0, frame_bytes: 202.0, has_pieces: true },
    Feed { name: "MIAX", protocol: "miax-mach", case: Some("miax"), messages: 3.0, frame_bytes: 126.0, has_pieces: true },
];

/// One value each for the packet, a message, a byte, and storing in pieces.
type Terms = [f64; 4];

impl Feed {
    /// The tool of the cell in which `program` takes this feed.
    pub fn tool(&self, program: &str) -> String {
        self.case.map_or(program.into(), |case| format!("{program}, {case}"))
    }

    /// The same with its files on a disk.
    pub fn disk_tool(&self, program: &str) -> String {
        format!("{program}, {}_disk", self.case.unwrap_or("tops"))
    }

    fn publishing_tool(&self) -> String {
        self.case.map_or("sluice, publish".into(), |case| format!("sluice, {case}_publish"))
    }

    fn amounts(&self) -> Terms {
        [1.0, self.messages, self.frame_bytes, f64::from(self.has_pieces)]
    }

    /// The largest relative difference between the recorded packet and this one.
    fn packet_error(&self, table: &Table<'_>) -> Option<f64> {
        let median = |figure| table.median(&self.tool("sluice"), figure);
        let messages = SIDES * median(MESSAGE_RATE)? / median(RATE)?;
        Some((messages / self.messages - 1.0).abs().max((median("frame_bytes")? / self.frame_bytes - 1.0).abs()))
    }
}

/// A recorded time, of which other costs already explain `known_ns`.
struct Sample {
    amounts: Terms,
    known_ns: f64,
    recorded_ns: f64,
}

fn total_ns(costs: Terms, amounts: Terms) -> f64 {
    costs.iter().zip(amounts).map(|(cost, amount)| cost * amount).sum()
}

/// The costs that bring the ratios of recorded to estimated times nearest to 1 (the Itakura-Saito distance).
///
/// Each step only multiplies a cost, so none becomes negative. The fit uses at most one term for each sample.
fn fit(samples: &[Sample]) -> Terms {
    let is_used = |term: usize| term < samples.len() && samples.iter().any(|sample| sample.amounts[term] > 0.0);
    let mut costs: Terms = std::array::from_fn(|term| f64::from(is_used(term)));

    for _ in 0..FIT_STEPS {
        for term in (0..costs.len()).filter(|term| is_used(*term)) {
            let mut ratios = 0.0;
            let mut weights = 0.0;
            for sample in samples {
                let estimated_ns = sample.known_ns + total_ns(costs, sample.amounts);
                let weight = sample.amounts[term] / estimated_ns;
                ratios += weight * sample.recorded_ns / estimated_ns;
                weights += weight;
            }
            costs[term] *= ratios / weights;
        }
    }
    costs
}

/// Fits the core's times in the cell `tool` of each feed, as far as the costs `known` do not explain them.
fn fitted(table: &Table<'_>, known: Terms, tool: impl Fn(&Feed) -> String) -> Terms {
    let sample = |feed: &Feed| {
        let amounts = feed.amounts();
        Some(Sample { amounts, known_ns: total_ns(known, amounts), recorded_ns: table.median(&tool(feed), "core_ns")? })
    };
    fit(&Vec::from_iter(FEEDS.iter().filter_map(sample)))
}

fn costs_source([packet, message, byte, pieces]: Terms) -> String {
    format!("Costs {{ packet_ns: {packet:.1}, message_ns: {message:.1}, byte_ns: {byte:.2}, pieces_ns: {pieces:.1} }}")
}

fn feed_source(table: &Table<'_>, feed: &Feed) -> Option<String> {
    let Feed { name, protocol, messages, frame_bytes, has_pieces, .. } = feed;
    let core_ns = table.median(&feed.tool("sluice"), "core_ns")?.round();
    let with_publish_ns = table.median(&feed.publishing_tool(), "core_ns").map(f64::round);
    Some(format!(
        "    MeasuredFeed {{
        protocol: {protocol:?},
        packet: AssumedPacket {{ feed: {name:?}, messages: {messages:?}, frame_bytes: {frame_bytes:?}, has_pieces: {has_pieces} }},
        #[cfg(test)]
        core_ns: {core_ns:?},
        #[cfg(test)]
        with_publish_ns: {with_publish_ns:?},
    }},\n"
    ))
}

/// The text of [`CONSTANTS`].
pub fn constants(records: &[Record]) -> Result<String, String> {
    let again = "run \"cargo xtask bench peers --only sustained\" on an idle host";
    let table = Table::newest(records, TABLE).ok_or_else(|| format!("no record has a sustained rate: {again}"))?;
    for feed in &FEEDS {
        let tools = ["sluice", "DPDK"].map(|program| [feed.tool(program), feed.disk_tool(program)]);
        let tools = [tools.as_flattened(), &[feed.publishing_tool()]].concat();
        if let Some(tool) = tools.iter().find(|tool| table.has_only_invalid_trials(tool)) {
            return Err(format!("{} has no valid trial of \"{tool}\": delete it, and {again}", table.record.name));
        }
        if feed.packet_error(&table).is_some_and(|error| error > PACKET_ERROR_MAX) {
            return Err(format!("the recorded packets of {} differ from FEEDS in {}", feed.name, file!()));
        }
    }

    let capture = fitted(&table, Terms::default(), |feed| feed.tool("sluice"));
    let publish = fitted(&table, capture, Feed::publishing_tool);
    Ok(format!(
        "//! The feeds of the sustained benchmark, and the costs that fit their times.\n//!\n\
         //! Generated by \"cargo xtask bench peers --render\" from bench/results/{}.\n\n\
         use super::{{AssumedPacket, Costs, MeasuredFeed}};\n\n\
         pub(super) const CPU: &str = {:?};\n\
         pub(super) const CAPTURE: Costs = {};\n\
         pub(super) const PUBLISH: Costs = {};\n\n\
         #[rustfmt::skip]\npub(super) const FEEDS: &[MeasuredFeed] = &[\n{}];\n",
        table.record.name,
        table.record.word("cpu"),
        costs_source(capture),
        costs_source(publish),
        FEEDS.iter().filter_map(|feed| feed_source(&table, feed)).collect::<String>()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn cell(tool: &str, valid: usize, figures: Value) -> Value {
        json!({"table": TABLE, "case": "tops", "tool": tool, "command": "", "trials": 1, "valid": valid, "figures": figures})
    }

    fn constants_of(cells: &[Value]) -> Result<String, String> {
        constants(&[Record::of(json!({"cells": cells, "controls": []}), "a.json".into()).expect("a record")])
    }

    #[test]
    fn the_fit_finds_the_costs_behind_the_times_and_none_is_negative() {
        let costs = [80.0, 12.0, 0.25, 150.0];
        let mut cells = Vec::new();
        for feed in &FEEDS {
            let ns = total_ns(costs, feed.amounts());
            cells.push(cell(&feed.tool("sluice"), 1, json!({"core_ns": ([ns; 3])})));
            cells.push(cell(&feed.publishing_tool(), 1, json!({"core_ns": ([0.9 * ns; 3])})));
        }

        let text = constants_of(&cells).expect("constants");
        assert!(text.contains(&format!("CAPTURE: Costs = {};", costs_source(costs))), "{text}");
        assert!(text.contains(&format!("PUBLISH: Costs = {};", costs_source(Terms::default()))), "{text}");
    }

    #[test]
    fn a_feed_without_a_valid_trial_or_with_other_packets_is_an_error() {
        let invalid = cell("sluice, opra", 0, json!({}));
        assert!(constants_of(&[invalid]).is_err_and(|error| error.contains("no valid trial")));

        let figures = json!({RATE: ([2; 3]), MESSAGE_RATE: ([9; 3]), "frame_bytes": ([385; 3])});
        assert!(constants_of(&[cell("sluice, opra", 1, figures)]).is_err_and(|error| error.contains("OPRA differ")));
    }
}
