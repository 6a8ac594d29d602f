//! The table of docs/benchmarks.md that compares sluice with an earlier build. It comes from the records of `bench ab`.

use serde::Deserialize;
use serde_json::Value;

use super::page::{grouped, rows, wrapped};

/// The name of each record has this after its day and commit.
pub const RECORD_MARK: &str = "-ab-";

/// The name of each shown figure, and its work. A name begins with the `--part` that measures it.
const ROWS: [(&str, &str); 20] = [
    ("instructions/tops", "instructions of the live core: TOPS"),
    ("instructions/groups", "instructions: 48 groups, and a late side"),
    ("instructions/mold", "instructions: MoldUDP64 with a VLAN tag"),
    ("instructions/cme", "instructions: CME MDP 3"),
    ("instructions/publish", "instructions: TOPS with `publish`"),
    (CORE, "time of the live core: TOPS"),
    ("capture/groups/core", "time: 48 groups, and a late side"),
    ("capture/mold/core", "time: MoldUDP64 with a VLAN tag"),
    ("capture/cme/core", "time: CME MDP 3"),
    ("capture/publish/core", "time: TOPS with `publish`"),
    ("capture/loss_on_a/core", "time: TOPS with 2 % loss on side A"),
    ("capture/tops/full_ring", "time: TOPS from a full ring, without naps"),
    (XDP, "time of the XDP program"),
    ("capture/queue_alone/core", "between cores: a core with only the queue"),
    ("capture/arbiter_alone/core", "between cores: a core with only the arbiter"),
    ("capture/store_alone/core", "between cores: a core with only the store"),
    ("capture/arbiter_and_store/core", "between cores: a core with arbiter and store"),
    ("files/arbitrate/iex-tp", "`feed arbitrate` into a store, user time: IEX-TP"),
    ("files/arbitrate/moldudp64", "`feed arbitrate` into a store, user time: MoldUDP64"),
    ("files/replay/parse_gap", "`feed bench`: parse, and find gaps"),
];
const CORE: &str = "capture/tops/core";
const XDP: &str = "capture/tops/xdp";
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
    old: String,
    new: String,
    part: String,
    only: Option<String>,
    runs: usize,
}

#[derive(Deserialize)]
struct Figure {
    name: String,
    unit: String,
    old: f64,
    new: f64,
    /// An infinite ratio is recorded as null.
    ratio: Option<f64>,
}

impl Record {
    pub fn of(value: Value, name: String) -> Result<Record, String> {
        Ok(Record { name, ..serde_json::from_value(value).map_err(|error| error.to_string())? })
    }

    fn origin(&self) -> String {
        let Record { name, cpu, ab: Sides { old, new, part, only, runs }, .. } = self;
        let only = only.as_ref().map_or(String::new(), |only| format!(" --only {only}"));
        format!("- [`--part {part}{only} --runs {runs}`](../bench/results/{name}):\n  {new} against {old}, on {cpu}.\n")
    }
}

impl Figure {
    fn shown(&self, value: f64) -> String {
        let number = if value < 100.0 { format!("{value:.1}") } else { grouped(value.round() as u64) };
        if self.unit == "instructions" { number } else { format!("{number} {}", self.unit) }
    }
}

/// A figure of the newest record that has it.
fn newest<'a>(records: &'a [Record], name: &str) -> Option<(&'a Record, &'a Figure)> {
    let own = |record: &'a Record| Some((record, record.figures.iter().find(|figure| figure.name == name)?));
    records.iter().filter_map(own).max_by_key(|(record, _)| &record.when)
}

fn arithmetic(records: &[Record]) -> Option<String> {
    let [core, xdp] = [newest(records, CORE)?, newest(records, XDP)?].map(|(_, figure)| figure.new.round());
    let text = format!(
        "**This is arithmetic, not a measurement:** with TOPS, {CORES} cores take {CORES} ÷ ({core} + {xdp}) ns = {:.0} million \
         packets a second. It counts both sides, and assumes equally busy cores that do not slow each other. It leaves out \
         the driver, the kernel's copy and the disk.",
        CORES * 1e3 / (core + xdp)
    );
    Some(wrapped(&text) + "\n\n")
}

pub fn table(records: &[Record]) -> String {
    let (mut lines, mut origins) = (Vec::new(), Vec::new());
    for (name, work) in ROWS {
        let Some((record, figure)) = newest(records, name) else { continue };
        let ratio = figure.ratio.map_or("–".into(), |ratio| format!("{ratio:.2}"));
        lines.push(vec![work.into(), figure.shown(figure.new), figure.shown(figure.old), ratio]);
        if !origins.contains(&record.origin()) {
            origins.push(record.origin());
        }
    }
    let table = rows(&["for a packet of one side", "sluice", "earlier build", "ratio"], lines.into_iter());
    format!("\n{table}{}\n{}", origins.concat(), arithmetic(records).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_row_comes_from_the_newest_record() {
        let record = |when: &str, names: &[&str], new: f64| {
            let figure = |name| json!({"name": name, "unit": "ns", "old": 300.0, "new": new, "ratio": new / 300.0});
            let figures: Vec<Value> = names.iter().map(figure).collect();
            let ab = json!({"old": "a", "new": "b", "part": "capture", "runs": 9});
            Record::of(json!({"when": when, "cpu": "c", "ab": ab, "figures": figures}), when.into()).expect("a record")
        };
        let text = table(&[record("2", &[CORE], 120.0), record("1", &[CORE, XDP], 40.0)]);
        for part in
            ["TOPS | 120 ns | 300 ns | 0.40 |", "program | 40.0 ns |", "results/1)", "(120 + 40) ns = 100 million"]
        {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
    }
}
