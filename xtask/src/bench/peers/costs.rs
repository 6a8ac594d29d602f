//! The costs of one sluice: tables for bench/figures.md, and the constants of `--explain`.
//!
//! They come from the side NEW of `bench ab`. All figures of a table are from one record, so they can be compared.

use serde::Deserialize;
use serde_json::Value;

use super::page::{rows, wrapped};

/// The name of each record has this after its day and commit.
pub const RECORD_MARK: &str = "-ab-";
pub const CONSTANTS: &str = "dataplane/src/appliance/explain/cost.rs";

/// The name of a figure, its constant in the program, and its work.
type Row = (&'static str, Option<&'static str>, &'static str);

const LIVE: &[Row] = &[
    (XDP, Some("XDP"), "the XDP program"),
    (TOGETHER, Some("TOGETHER"), "one core with queues, arbiter and store"),
    ("capture/publish/full_ring", Some("WITH_PUBLISH"), "one core, with `publish`"),
    ("capture/raw/full_ring", Some("WITH_RAW"), "one core, with `record = \"both\"`"),
    ("capture/loss_on_a/full_ring", None, "one core, 2 % loss on side A"),
    ("capture/groups/full_ring", None, "one core, 48 groups, side B 200 packets late"),
    ("capture/mold/full_ring", None, "one core, MoldUDP64 with a VLAN tag"),
    ("capture/cme/full_ring", None, "one core, CME MDP 3"),
    ("capture/queues_apart/other_core", Some("QUEUE"), "two cores: the one with the queues"),
    ("capture/queues_apart/main_core", Some("ARBITER"), "two cores: the one with arbiter and store"),
    ("capture/store_apart/other_core", Some("STORE"), "a store's own core"),
    ("capture/zstd_apart/other_core", Some("ZSTD"), "a store's own core and its compressor, with `zstd = 1`"),
    (
        "capture/zstd_raw_apart/other_core",
        Some("ZSTD_WITH_RAW"),
        "a store's own core and its compressor, with `zstd = 1` and `record = \"both\"`",
    ),
];
const PORTS: &[Row] = &[
    ("capture/burst/rate", None, "a burst that waits in the rings: frames that one core takes, by the clock"),
    ("capture/later_copy/share", None, "the later copy is stored: one core reads both ports"),
    ("capture/later_copy_two_queue_cores/share", None, "the later copy is stored: another core reads the early port"),
];
const XDP: &str = "capture/xdp/program";
const TOGETHER: &str = "capture/tops/full_ring";
/// The host of the arithmetic.
const CORES: f64 = 16.0;

/// One run of `bench ab`.
#[derive(Deserialize)]
pub struct Record {
    /// Its file in bench/results.
    #[serde(skip)]
    name: String,
    when: String,
    cpu: String,
    ab: Sides,
    figures: Vec<Figure>,
}

#[derive(Deserialize)]
struct Sides {
    new: String,
    runs: usize,
}

#[derive(Deserialize)]
struct Figure {
    name: String,
    unit: String,
    new: f64,
}

impl Record {
    pub fn of(value: Value, name: String) -> Result<Record, String> {
        Ok(Record { name, ..serde_json::from_value(value).map_err(|error| error.to_string())? })
    }

    fn figure(&self, name: &str) -> Option<&Figure> {
        self.figures.iter().find(|figure| figure.name == name)
    }
}

/// A record that has the figure of each row.
pub struct Costs<'a>(&'a Record);

impl<'a> Costs<'a> {
    pub fn newest(records: &'a [Record]) -> Result<Costs<'a>, String> {
        let has_all = |record: &&Record| LIVE.iter().chain(PORTS).all(|(name, ..)| record.figure(name).is_some());
        let newest = records.iter().filter(has_all).max_by_key(|record| &record.when).map(Costs);
        let command = "cargo xtask bench ab OLD NEW --part capture --record";
        newest.ok_or_else(|| format!("no record has all costs: run \"{command}\""))
    }

    fn figure(&self, name: &str) -> &Figure {
        self.0.figure(name).expect("the record has each row")
    }

    fn ns(&self, name: &str) -> u32 {
        self.figure(name).new.round() as u32
    }

    fn table(&self, heads: [&str; 2], own: &[Row]) -> String {
        let line = |(name, _, work): &Row| {
            let Figure { unit, new, .. } = self.figure(name);
            let value = if unit == "ns" { self.ns(name).to_string() } else { format!("{new:.1}") };
            vec![work.to_string(), format!("{value} {unit}")]
        };
        rows(&heads, own.iter().map(line))
    }

    /// The generated part of the page.
    pub fn page(&self) -> String {
        let Record { name, cpu, ab: Sides { new, runs }, .. } = self.0;
        let [core, xdp] = [TOGETHER, XDP].map(|name| self.ns(name));
        let text = format!(
            "Medians of {runs} runs with {new} on {cpu}: [{name}](../bench/results/{name}).\n\n\
             **This is arithmetic, not a measurement:** {CORES} cores take {CORES} ÷ ({core} + {xdp}) ns = {:.0} million \
             packets a second. It counts both sides, and assumes equally busy cores that do not slow each other. It leaves out \
             the driver, the kernel's copy and the disk.",
            CORES * 1e3 / f64::from(core + xdp)
        );
        let times = self.table(["work", "CPU time for a packet of one side"], LIVE);
        format!("\n{times}{}{}\n\n", self.table(["two ports", "result"], PORTS), wrapped(&text))
    }

    /// The text of [`CONSTANTS`].
    pub fn constants(&self) -> String {
        let constant = |&(name, constant, work): &Row| {
            Some(format!("/// The time of {work}.\npub const {}: u32 = {};\n", constant?, self.ns(name)))
        };
        format!(
            "//! CPU time in ns for a packet of one side, with two sides on two ports.\n//!\n\
             //! Generated by \"cargo xtask bench peers --render\" from bench/results/{}.\n\n{}",
            self.0.name,
            LIVE.iter().filter_map(constant).collect::<String>()
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn page_and_constants_come_from_the_newest_complete_record() {
        let record = |when: &str, left_out: usize, new: f64| {
            let figure = |(name, ..): &Row| json!({"name": name, "unit": "ns", "old": 777, "new": new});
            let figures: Vec<Value> = LIVE.iter().chain(PORTS).skip(left_out).map(figure).collect();
            let ab = json!({"old": "a", "new": "b", "runs": 9});
            Record::of(json!({"when": when, "cpu": "c", "ab": ab, "figures": figures}), when.into()).expect("a record")
        };
        let records = [record("3", 1, 10.0), record("2", 0, 79.5), record("1", 0, 20.0)];
        let costs = Costs::newest(&records).expect("a complete record");
        let text = costs.page() + &costs.constants();
        for part in ["program | 80 ns |", "results/2)", "(80 + 80) ns = 100 million", "const TOGETHER: u32 = 80;"] {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
        assert!(!text.contains("777"), "{text}");
        assert!(Costs::newest(&records[..1]).is_err());
    }
}
