//! `cargo xtask bench figures`: measures every figure that has a target, and shows both.
//!
//! It writes a record only if the host was idle.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::build::{self, Tree};
use super::host::{self, Idleness};
use super::{criterion, live, stats};
use crate::release::python;
use crate::shell;

mod targets;

/// Runs of a program that reports one value in each run.
const REPEATS: usize = 7;
/// Runs of the queries. Each run makes a store of 10 GB.
const QUERY_REPEATS: usize = 3;
/// Runs of the night's work. Each takes a minute.
const NIGHT_REPEATS: usize = 3;
/// Passes over the day's file in one replay, which takes about a second.
const REPLAY_LOOPS: &str = "100";

/// Name of a part, its benchmark file, and the function that measures it.
type Part = (&'static str, Option<&'static str>, fn(&mut Run) -> Result<(), String>);

/// The part that needs the Python package.
const READERS: &str = "ring-readers";

/// The parts that start the program without a benchmark file.
const OF_THE_PROGRAM: [&str; 7] = ["replay", "xdp", "live", "store", "tables", "night", "ledger-pipe"];

const PARTS: &[Part] = &[
    ("packet", Some("packet"), |run| run.criterion("packet", &["wire/udp_fast", "wire/udp_general"])),
    ("arbiter", Some("arbiter"), |run| run.criterion("arbiter", &["arbiter/"])),
    ("pipeline", Some("pipeline"), |run| run.criterion("pipeline", &["pipeline/", "store_worker/"])),
    ("two-cores", Some("pipeline"), |run| run.program("pipeline", &["two-cores"], 1)),
    ("replay", None, Run::replay),
    ("xdp", None, |run| run.live("xdp")),
    ("disk", Some("disk"), |run| run.program("disk", &[], 1)),
    ("query", Some("query"), |run| run.program("query", &[], QUERY_REPEATS)),
    ("live", None, |run| run.live("tops,burst")),
    ("store", None, |run| run.figures_of(&mut live::script("programs/store.py", &run.sluice))),
    ("tables", None, Run::tables),
    ("night", None, Run::night),
    ("ring-idle", Some("ring-idle"), |run| run.program("ring-idle", &[], 1)),
    (READERS, Some(READERS), Run::readers),
    ("ledger-pipe", None, Run::ledger_pipe),
    ("ledger-targets", Some("ledger"), |run| run.program("ledger", &["targets"], 1)),
    ("ledger-windows", Some("ledger"), |run| run.program("ledger", &["windows"], 1)),
    ("ledger-crowd", Some("ledger"), |run| run.program("ledger", &["crowd"], 1)),
    ("ledger-replay", Some("ledger"), |run| run.program("ledger", &["replay"], 1)),
    ("ledger-stretch", Some("ledger"), |run| run.program("ledger", &["stretch"], 1)),
];

#[derive(Default)]
struct Run {
    /// Samples by the name of the figure.
    samples: BTreeMap<String, Vec<f64>>,
    commands: Vec<String>,
    not_measured: Vec<String>,
    /// An interpreter with the Python package.
    python: Option<PathBuf>,
    /// The measured `sluice`. Empty if no part needs it.
    sluice: PathBuf,
}

/// The parts in a list with commas. A word is the name of a part, or else a piece of several names.
fn parts(list: &str) -> Result<Vec<&'static Part>, String> {
    let mut parts = Vec::new();
    for word in list.split(',') {
        super::refuse_removed(word)?;
        let (exact, before) = (PARTS.iter().any(|part| part.0 == word), parts.len());
        parts.extend(PARTS.iter().filter(|part| if exact { part.0 == word } else { part.0.contains(word) }));
        if parts.len() == before {
            let names: Vec<&str> = PARTS.iter().map(|part| part.0).collect();
            return Err(format!("no part is named \"{word}\": {}", names.join(", ")));
        }
    }
    Ok(parts)
}

/// The benchmark of this name, if the user has named a folder with built ones.
fn ready_bench(file: &str) -> Option<PathBuf> {
    std::path::absolute(PathBuf::from(std::env::var_os("SLUICE_BENCHMARKS")?).join(file)).ok()
}

/// Measures all parts, or those in the list `only`.
pub fn run(only: Option<&str>) -> Result<(), String> {
    let parts = parts(only.unwrap_or_default())?;
    let tree = Tree::working();
    let mut needs_program = parts.iter().any(|part| OF_THE_PROGRAM.contains(&part.0));
    for file in parts.iter().filter_map(|part| part.1) {
        let bench = tree.bench(file)?;
        if ready_bench(file).is_none() {
            tree.build_bench(&bench)?;
        }
        needs_program |= bench.needs_program();
    }
    let sluice = if needs_program { super::program(&tree)? } else { PathBuf::new() };
    let needs_python = parts.iter().any(|part| part.0 == READERS);
    let python = needs_python.then(python::release).transpose()?;
    let (run, idleness) = host::measured(true, || {
        let mut run = Run { python, sluice, ..Run::default() };
        for (name, _, part) in &parts {
            eprintln!("figures: {name}");
            if let Err(error) = part(&mut run) {
                eprintln!("figures: {name}: {error}");
                run.not_measured.push(format!("{name}: {error}"));
            }
        }
        Ok(run)
    })?;
    print!("{}", run.table());
    run.not_measured.iter().for_each(|part| println!("not measured: {part}"));
    idleness.print();
    if idleness.is_enough() {
        let words = only.into_iter().flat_map(|only| only.split(','));
        let part: String = words.flat_map(|word| ["-", word.trim_matches('-')]).collect();
        let path = host::write_record(&run.record(&idleness), "figures", &part)?;
        println!("recorded in {}", path.display());
    }
    Ok(())
}

impl Run {
    /// The command of a benchmark. Further arguments go to the benchmark.
    fn bench(&self, file: &str) -> Result<Command, String> {
        let tree = Tree::working();
        let mut command = tree.cargo_bench(&tree.bench(file)?);
        command.arg("--");
        if let Some(path) = ready_bench(file) {
            // As cargo starts it.
            command = Command::new(path);
            command.current_dir(tree.root.join("dataplane")).arg("--bench");
        }
        command.env(build::PROGRAM, &self.sluice);
        Ok(command)
    }

    fn add(&mut self, name: impl Into<String>, samples: impl IntoIterator<Item = f64>) {
        self.samples.entry(name.into()).or_default().extend(samples);
    }

    fn command(&mut self, command: &mut Command) -> Result<String, String> {
        let shown = shell::shown(command).replace(&shell::data_folder().display().to_string(), "$SLUICE_DATA");
        let mut shown = shown.replace(&shell::target_folder().display().to_string(), "target");
        if self.sluice.is_file() {
            shown = shown.replace(&self.sluice.display().to_string(), &format!("${}", build::PROGRAM));
        }
        if !self.commands.contains(&shown) {
            self.commands.push(shown);
        }
        shell::output(command)
    }

    /// Runs a criterion file, and takes the measurements whose names begin with one of `wanted`.
    fn criterion(&mut self, file: &str, wanted: &[&str]) -> Result<(), String> {
        let filter: Vec<String> = wanted.iter().map(|name| format!("^{name}")).collect();
        self.command(self.bench(file)?.arg(filter.join("|")))?;
        for found in criterion::measurements(&shell::target_folder().join("criterion")) {
            if wanted.iter().any(|name| found.name.starts_with(name)) {
                self.add(&found.name, found.by_throughput());
            }
        }
        Ok(())
    }

    /// Runs a program in `bench/` that prints its figures.
    fn program(&mut self, name: &str, args: &[&str], repeats: usize) -> Result<(), String> {
        for _ in 0..repeats {
            self.figures_of(self.bench(name)?.args(args))?;
        }
        Ok(())
    }

    fn readers(&mut self) -> Result<(), String> {
        let mut cargo = self.bench(READERS)?;
        cargo.envs(self.python.iter().map(|python| ("SLUICE_PYTHON", python)));
        self.figures_of(&mut cargo)
    }

    fn tables(&mut self) -> Result<(), String> {
        let mut python = live::script("programs/tables.py", &self.sluice);
        self.figures_of(python.args(["convert", "--runs", &REPEATS.to_string()]))
    }

    fn night(&mut self) -> Result<(), String> {
        let mut python = live::script("programs/night.py", &self.sluice);
        (0..NIGHT_REPEATS).try_for_each(|_| self.figures_of(&mut python))
    }

    /// Captures TOPS over two tap devices.
    fn live(&mut self, cases: &str) -> Result<(), String> {
        if !shell::is_root() {
            return Err("needs root".into());
        }
        let mut python = live::script("programs/capture.py", &self.sluice);
        python.arg(cases);
        (0..REPEATS).try_for_each(|_| self.figures_of(&mut python))
    }

    /// 305 ledgers, so that the p99 is not the slowest one.
    fn ledger_pipe(&mut self) -> Result<(), String> {
        let mut python = shell::command("python3");
        python.args(["bench/peers/ledger.py", "--cases=pipe,today", "--rounds=5", "--ledgers=60", "--interval=200ms"]);
        self.figures_of(python.arg("--sluice").arg(&self.sluice))?;
        let is_valid = self.samples.keys().any(|name| name.starts_with("ledger-pipe/"));
        if is_valid { Ok(()) } else { Err("no trial was valid".into()) }
    }

    fn figures_of(&mut self, command: &mut Command) -> Result<(), String> {
        for line in self.command(command)?.lines() {
            match line.strip_prefix("figure ") {
                Some(figure) => self.reported(figure)?,
                None => eprintln!("  {line}"),
            }
        }
        Ok(())
    }

    fn reported(&mut self, text: &str) -> Result<(), String> {
        let figure: Value = serde_json::from_str(text).map_err(|error| format!("\"{text}\": {error}"))?;
        let samples = figure["samples"].as_array().into_iter().flatten().filter_map(Value::as_f64);
        self.add(figure["name"].as_str().unwrap_or("?"), samples);
        Ok(())
    }

    fn replay(&mut self) -> Result<(), String> {
        let day = shell::data_folder().join("iex/20180127_IEXTP1_TOPS1.6.pcap.gz");
        if !day.is_file() {
            return Err(format!("{} is not there: set SLUICE_DATA", day.display()));
        }
        for _ in 0..REPEATS {
            for cores in ["1", "2"] {
                let mut command = shell::command(&self.sluice);
                command.args(["feed", "replay", "--json", "--loops", REPLAY_LOOPS, "--cores", cores]).arg(&day);
                let text = self.command(&mut command)?;
                let report: Value = serde_json::from_str(&text).map_err(|error| format!("feed replay: {error}"))?;
                self.replayed(&report, cores == "1");
            }
        }
        Ok(())
    }

    fn replayed(&mut self, report: &Value, one: bool) {
        let cores = report["cores"].as_array().map_or(&[][..], Vec::as_slice);
        let rate: f64 = cores.iter().filter_map(|core| core["packets_per_second"].as_f64()).sum();
        self.add(if one { "replay/one_core" } else { "replay/two_cores" }, [rate / 1e6]);
        let [core] = cores else { return };
        let stage = |name: &str| core["stage_ns_per_packet"][name]["mean"].as_f64().unwrap_or(f64::NAN);
        let number = |name: &str| core[name].as_f64().unwrap_or(f64::NAN);
        let parse_gap = stage("parse") + stage("gap");
        let decoded = parse_gap + stage("decode");
        self.add("replay/parse_gap", [parse_gap]);
        self.add("replay/decoded_packet", [decoded]);
        self.add("replay/decoded_message", [decoded * number("packets") / number("messages")]);
    }

    fn table(&self) -> String {
        let mut text =
            format!("{:<58} {:>10} {:>12}  {:<22} {}\n", "figure", "target", "median", "10 % … 90 %", "unit");
        let mut line = |what: &str, target: &str, samples: &[f64], unit: &str| {
            let [low, median, high] = spread(samples).map(number);
            let spread = format!("{low} … {high}");
            text += &format!("{what:<58} {target:>10} {median:>12}  {spread:<22} {unit}\n");
        };
        let rows = targets::rows();
        for row in &rows {
            let Some(samples) = self.samples.get(&row.name) else { continue };
            let missed = if row.target.is_met(stats::median(samples)) { "" } else { "  MISSED" };
            line(&row.what, &row.target.shown(), samples, &format!("{}{missed}", row.unit));
        }
        text
    }

    fn record(&self, idleness: &Idleness) -> Value {
        let rows = targets::rows();
        let figures = self.samples.iter().map(|(name, samples)| {
            let [low, median, high] = spread(samples);
            let row = rows.iter().find(|row| row.name == *name);
            let mut figure = json!({
                "name": name, "what": row.map(|row| row.what.trim()), "unit": row.map(|row| row.unit),
                "target": row.map(|row| row.target.shown()), "met": row.map(|row| row.target.is_met(median)),
                "median": median, "p10": low, "p90": high, "count": samples.len(),
            });
            if let Some(figure) = figure.as_object_mut() {
                figure.retain(|_, value| !value.is_null() && value != "");
            }
            figure
        });
        let mut record = host::facts();
        record["load_before"] = json!(idleness.load_before);
        record["steal_percent"] = json!(idleness.steal_percent);
        record["commands"] = json!(self.commands);
        record["not_measured"] = json!(self.not_measured);
        record["figures"] = figures.collect::<Vec<_>>().into();
        record
    }
}

/// The values below which 10 %, 50 % and 90 % of the samples lie.
fn spread(samples: &[f64]) -> [f64; 3] {
    [stats::quantile(samples, 0.1), stats::median(samples), stats::quantile(samples, 0.9)]
}

/// A number with at least three digits.
pub fn number(value: f64) -> String {
    match value.abs() {
        large if large >= 1_000.0 => format!("{value:.0}"),
        middle if middle >= 100.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_percentiles_and_no_samples() {
        let mut run = Run::default();
        run.add("capture/xdp/program", (1..=100).rev().map(f64::from));
        let record = run.record(&Idleness { load_before: 0.1, steal_percent: 0.0 });
        let figure = &record["figures"][0];
        let expected = json!({"name": "capture/xdp/program", "what": "XDP program", "unit": "ns/frame", "target": "≤ 90",
                              "met": true, "median": 50.5, "p10": 10.0, "p90": 90.0, "count": 100});
        assert_eq!(*figure, expected);
        assert!(run.table().contains("50.50  10.00 … 90.00"), "{}", run.table());
    }

    #[test]
    fn parts_are_chosen_by_name_or_by_a_piece_of_it() {
        let names = |list| parts(list).map(|parts| parts.iter().map(|part| part.0).collect::<Vec<_>>());
        assert_eq!(names("replay,ring-").unwrap(), ["replay", "ring-idle", "ring-readers"]);
        assert_eq!(names("").unwrap().len(), PARTS.len());
        assert!(names("query,qery").unwrap_err().contains("\"qery\""));
        assert!(names("query,ring").unwrap_err().contains("bench peers --only rings"));
        assert!(names("ring-tcp").unwrap_err().contains("bench peers --only mirrors"));
    }

    #[test]
    fn a_replay_is_read() {
        let mut run = Run::default();
        let stages = json!({"parse": {"mean": 3.0}, "gap": {"mean": 4.0}, "decode": {"mean": 10.0}});
        let core = json!({"packets_per_second": 5e7, "packets": 10, "messages": 17, "stage_ns_per_packet": stages});
        run.replayed(&json!({"cores": [core]}), true);
        assert_eq!(run.samples["replay/parse_gap"], [7.0]);
        assert_eq!(run.samples["replay/decoded_message"], [10.0]);
        assert_eq!(run.samples["replay/one_core"], [50.0]);
    }
}
