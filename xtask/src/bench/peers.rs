//! `cargo xtask bench peers`: compares sluice with programs of Debian and crates of the registry, in one session, in shuffled order.
//!
//! Captures use two tap devices (`bench/peers/live.py`), and rings two processes (`bench/peers`, a workspace of its own). Mirrors and
//! ledgers use two namespaces (`bench/peers/mirrors.py` and `ledger.py`). These programs print a line for each trial. This command makes a record
//! of them. Each table of the page comes from the newest record that has it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{figures, host, live};
use crate::shell;

mod cells;
mod chart;
mod costs;
mod feeds;
mod page;
mod runs;
mod summary;
mod sustained;

#[derive(clap::Args)]
pub struct Args {
    /// Run only these parts, with commas between them: sustained (one core behind a stand-in card, beside DPDK; the worse of two runs),
    /// live (highest rate and receive cost of all capture programs), paced (the
    /// same at a low rate), keys (sluice with other keys), compilers (loss on a busy host), delay (from the wire to a reader), rings,
    /// mirrors, ledgers. The page keeps the other tables.
    #[arg(long, value_parser = PARTS, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of trials for each cell of the tables; ledgers get half as many. The page shows the number.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Measure this program in captures and ledgers, and do not build one.
    #[arg(long, value_name = "PROGRAM")]
    sluice: Option<PathBuf>,
    /// Captures: one more program for the same turns. COMMAND is the path of another sluice, or a command with {interface} and
    /// {store} (see bench/README.md). Its figures are printed, and not recorded.
    #[arg(long, value_name = "NAME=COMMAND")]
    also: Vec<String>,
    /// Leave out the part compilers.
    #[arg(long)]
    without_conditions: bool,
    /// Run two short trials of each cell and record nothing, to test this command.
    #[arg(long)]
    short: bool,
    /// Do not build Aeron. Its C source needs cmake and libclang.
    #[arg(long)]
    without_aeron: bool,
    /// The folder with `corestreamd` and `benchrunner` of remote-core-poc. Without it only sluice streams ledgers.
    #[arg(long, value_name = "DIR")]
    ledger_peer: Option<PathBuf>,
    /// Write the pages, the chart and the costs of `--explain` from the records in bench/results again, and measure nothing.
    #[arg(long)]
    render: bool,
}

const PARTS: [&str; 9] = ["sustained", "live", "paced", "keys", "compilers", "delay", "rings", "mirrors", "ledgers"];
/// The name of each record has this after its day and commit.
const RECORD_MARK: &str = "-peers";
/// Time limit for the build of Aeron.
const AERON_PATIENCE: Duration = Duration::from_secs(600);
/// Time limit for all trials of one program.
const PATIENCE: Duration = Duration::from_secs(3_600);

impl Args {
    fn wants(&self, part: &str) -> bool {
        let is_selected = self.only.is_empty() || self.only.iter().any(|only| only == part);
        is_selected && !(self.without_conditions && part == "compilers")
    }

    /// Whether `--also` has added this tool.
    fn has_added(&self, tool: &str) -> bool {
        self.also.iter().any(|also| also.split('=').next() == Some(tool))
    }
}

pub fn run(args: Args) -> Result<(), String> {
    if args.render {
        return publish();
    }
    let wanted = |part: &str| args.wants(part);
    let mut record = host::facts();
    let (mut trials, mut about) = (Vec::new(), Vec::new());
    let tap_parts: Vec<&str> =
        page::TAP_TABLES.into_iter().filter(|part| *part != feeds::TABLE && wanted(part)).collect();
    let captures = wanted(feeds::TABLE) || !tap_parts.is_empty();
    if (captures || wanted("mirrors") || wanted("ledgers")) && !shell::is_root() {
        return Err(
            "captures, mirrors and ledgers need root (namespaces, XDP): run as root, or use --only rings".into()
        );
    }
    let sluice = if captures || wanted("ledgers") { program(&args, &mut record)? } else { PathBuf::new() };
    let mut build =
        |part, package, table| wanted(part).then(|| build(package, table, !args.without_aeron, &mut about)).transpose();
    let rings = build("rings", "sluice-bench-peers", "ring")?;
    let mirrors = build("mirrors", "sluice-bench-mirrors", "mirror")?;
    let measure = || {
        if wanted(feeds::TABLE) {
            let worse = runs::worse(sustained_run(&args, &sluice)?, sustained_run(&args, &sluice)?);
            trials.extend(worse.trials);
            about.extend(worse.about);
        }
        if !tap_parts.is_empty() {
            read_trials(&mut capture_command(&args, &sluice, &tap_parts), "live", &mut trials, &mut about)?;
        }
        if wanted("ledgers") {
            read_trials(&mut ledger_command(&args, &sluice), "ledger", &mut trials, &mut about)?;
        }
        if let Some(built) = mirrors {
            read_trials(&mut mirrors_command(&args, &built), "mirror", &mut trials, &mut about)?;
        }
        rings.map_or(Ok(()), |built| {
            read_trials(&mut rings_command(&args, &built.program), "ring", &mut trials, &mut about)
        })
    };
    let ((), idleness) = host::measured(!args.short, measure)?;
    record["load_before"] = json!(idleness.load_before);
    record["steal_percent"] = json!(idleness.steal_percent);
    record["label"] = json!("A virtual machine with virtual interfaces, no network card");
    record["ports"] = json!(2);
    record["about"] = json!(about);
    let mut cells = cells::cells(&trials);
    record["cells"] = json!(cells);
    record["controls"] = json!(cells::controls(&trials));
    println!("{}", page::page(&[page::Record::of(record.clone(), "this run".into())?]));
    if args.short {
        return Ok(());
    }
    if 2 * trials.iter().filter(|trial| trial["valid"] == true).count() < trials.len() {
        return Err("nothing was recorded, because most trials were not valid: measure again on an idle host".into());
    }
    cells.retain(|cell| !args.has_added(&cell.tool));
    record["cells"] = json!(cells);
    let parts: String = args.only.iter().flat_map(|part| ["-", part]).collect();
    println!("recorded in {}", host::write_record(&record, "cells", &format!("{RECORD_MARK}{parts}"))?.display());
    publish()
}

/// The program to measure. The record gets its version, because a given one may be of another commit.
fn program(args: &Args, record: &mut Value) -> Result<PathBuf, String> {
    let program = match &args.sluice {
        Some(given) => std::path::absolute(given).map_err(|error| format!("{}: {error}", given.display()))?,
        None => {
            shell::run(&mut shell::cargo(&["build", "--quiet", "--release", "-p", "sluice"]))?;
            shell::target_folder().join("release/sluice")
        }
    };
    record["program"] = json!(shell::output(shell::command(&program).arg("--version"))?.trim());
    Ok(program)
}

fn sustained_run(args: &Args, sluice: &Path) -> Result<runs::Run, String> {
    let mut run = runs::Run::default();
    read_trials(&mut capture_command(args, sluice, &[feeds::TABLE]), feeds::TABLE, &mut run.trials, &mut run.about)?;
    Ok(run)
}

fn capture_command(args: &Args, sluice: &Path, parts: &[&str]) -> Command {
    let mut python = live::script("peers/live.py", sluice);
    python.args(parts);
    match args.short {
        true => python.args(["--packets", "1000", "--rounds", "2"]),
        false => python.args(["--rounds", &args.rounds.to_string()]),
    };
    python.args(args.also.iter().flat_map(|also| ["--also", also]));
    python
}

fn ledger_command(args: &Args, sluice: &Path) -> Command {
    let mut python = shell::command("python3");
    python.args(["bench/peers/ledger.py", "--sluice"]).arg(sluice);
    if let Some(folder) = &args.ledger_peer {
        python.arg("--peer").arg(folder);
    }
    // A trial takes long, and has many ledgers.
    let (rounds, ledgers) = if args.short { (1, "3") } else { (args.rounds.div_ceil(2), "20") };
    python.args(["--rounds", &rounds.to_string(), "--ledgers", ledgers]);
    python
}

fn rings_command(args: &Args, program: &Path) -> Command {
    let mut rings = shell::command(program);
    match args.short {
        true => rings.args(["2", "short"]),
        false => rings.arg(args.rounds.to_string()),
    };
    rings
}

fn mirrors_command(args: &Args, built: &Built) -> Command {
    let mut python = live::script("peers/mirrors.py", &built.program);
    match args.short {
        true => python.args(["--milliseconds", "50", "--rounds", "2"]),
        false => python.args(["--rounds", &args.rounds.to_string()]),
    };
    if !built.has_aeron {
        python.args(["--without", "Aeron"]);
    }
    python
}

struct Built {
    program: PathBuf,
    has_aeron: bool,
}

/// Builds the program of a table, with Aeron if its build works in time.
fn build(package: &str, table: &str, aeron: bool, about: &mut Vec<Value>) -> Result<Built, String> {
    let target = shell::target_folder().join("bench-peers-rings");
    let cargo = |features: &[&str]| {
        let mut cargo = shell::cargo(&["build", "--quiet", "--release", "--manifest-path", "bench/peers/Cargo.toml"]);
        cargo.args(["-p", package]).args(features).env("CARGO_TARGET_DIR", &target);
        cargo
    };
    let program = target.join("release").join(package);
    if aeron {
        match within(&mut cargo(&["--features", "aeron"]), AERON_PATIENCE) {
            Ok(()) => return Ok(Built { program, has_aeron: true }),
            Err(why) => {
                eprintln!("peers: without Aeron: {why}");
                about.push(json!({"table": table, "lacking": {"aeron": why}}));
            }
        }
    } else {
        about.push(json!({"table": table, "lacking": {"aeron": "not requested"}}));
    }
    shell::run(&mut cargo(&[]))?;
    Ok(Built { program, has_aeron: false })
}

/// Runs a command and kills it after `patience`.
fn within(command: &mut Command, patience: Duration) -> Result<(), String> {
    let line = shell::shown(command);
    eprintln!("$ {line}");
    let mut child = command.spawn().map_err(|error| format!("cannot start \"{line}\": {error}"))?;
    let started = Instant::now();
    loop {
        match child.try_wait().map_err(|error| format!("\"{line}\": {error}"))? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("its build failed ({status})")),
            None if started.elapsed() > patience => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("its build took longer than {} s", patience.as_secs()));
            }
            None => std::thread::sleep(Duration::from_millis(200)),
        }
    }
}

/// Reads the `trial` and `about` lines of a program.
fn read_trials(
    command: &mut Command,
    table: &str,
    trials: &mut Vec<Value>,
    about: &mut Vec<Value>,
) -> Result<(), String> {
    let line = shell::shown(command);
    eprintln!("$ {line}");
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| format!("cannot start \"{line}\": {error}"))?;
    let started = Instant::now();
    for text in BufReader::new(child.stdout.take().expect("stdout is piped")).lines() {
        let text = text.map_err(|error| format!("\"{line}\": {error}"))?;
        let Some((kind, value)) = text.split_once(' ') else { continue };
        let Ok(mut value) = serde_json::from_str::<Value>(value) else { continue };
        match kind {
            "trial" => {
                // The record needs the command, but not the folders of this run.
                if let Some(command) = value["command"].as_str().map(without_folders) {
                    value["command"] = json!(command);
                }
                eprintln!("  {}", brief(&value));
                trials.push(value);
            }
            "about" => {
                if value["table"].is_null() {
                    value["table"] = json!(table);
                }
                about.push(value);
            }
            _ => {}
        }
        if started.elapsed() > PATIENCE {
            let _ = child.kill();
        }
    }
    let status = child.wait().map_err(|error| format!("\"{line}\": {error}"))?;
    let recorded = line.split(" --also ").next().unwrap_or_default();
    about.push(json!({"command": without_folders(recorded), "seconds": started.elapsed().as_secs()}));
    status.success().ok_or_else(|| format!("\"{line}\" failed ({status})"))
}

fn brief(trial: &Value) -> String {
    let word = |name: &str| trial[name].as_str().unwrap_or_default().to_string();
    let figure = |name: &str| trial[name].as_f64().map(|value| format!(" {name} {}", figures::number(value)));
    let found: String = [
        "frames_per_second",
        "lost_ppm",
        "receive_ns",
        "core_ns",
        "process_ns",
        "p50_us",
        "p50_ns",
        "p99_ns",
        "records_per_second",
        "delay_p50_ms",
    ]
    .iter()
    .filter_map(|name| figure(name))
    .collect();
    let invalid = if trial["valid"] == true { String::new() } else { format!("; INVALID: {}", word("why")) };
    format!("{} {} {}:{found}{invalid}", word("table"), word("case"), word("tool"))
}

/// A command line without the folders of one run.
fn without_folders(command: &str) -> String {
    let name = |word: &str| word.rsplit('/').next().unwrap_or(word).to_string();
    let words = command.split(' ').map(|word| match word.split_once("=/") {
        Some((key, path)) => format!("{key}={}", name(path)),
        None if word.starts_with('/') => name(word),
        None => word.into(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// The records with `mark` in their name.
fn records<T>(mark: &str, read: impl Fn(Value, String) -> Result<T, String>) -> Result<Vec<T>, String> {
    let folder = shell::root().join("bench/results");
    let record = |name: String| {
        let value = serde_json::from_str(&shell::read(&folder.join(&name))?).map_err(|error| error.to_string());
        value.and_then(|value| read(value, name.clone())).map_err(|error| format!("bench/results/{name}: {error}"))
    };
    shell::file_names(&folder)?.into_iter().filter(|name| name.contains(mark)).map(record).collect()
}

/// The files that show the records, and their texts.
fn rendered() -> Result<Vec<(&'static str, String)>, String> {
    let peers = records(RECORD_MARK, page::Record::of)?;
    let comparisons = records(costs::RECORD_MARK, costs::Record::of)?;
    let costs = costs::Costs::newest(&comparisons)?;
    let constants = costs.constants() + &sustained::constant(&peers)?;
    let mut files = vec![(costs::CONSTANTS, constants)];
    files.push((feeds::CONSTANTS, feeds::constants(&peers)?));
    files.extend(summary::chart(&peers).map(|chart| (summary::CHART, chart)));
    let pages = [
        ("README.md", vec![sustained::readme(&peers)]),
        (
            "docs/benchmarks.md",
            vec![
                sustained::feeds(&peers),
                sustained::cases(&peers),
                sustained::site(&peers),
                summary::costs(&peers),
                summary::delays(&peers),
            ],
        ),
        ("docs/sizes.md", vec![sustained::sizes(&peers)]),
        ("bench/peers.md", vec![format!("\n{}\n", page::page(&peers)), costs.page()]),
    ];
    for (name, parts) in pages {
        let text = summary::inserted(&shell::read(&shell::root().join(name))?, &parts);
        files.push((name, text.ok_or_else(|| format!("{name} lacks the comments around a generated part"))?));
    }
    Ok(files)
}

/// Writes the pages, the chart and the costs of `--explain` from the records.
pub fn publish() -> Result<(), String> {
    rendered()?.into_iter().try_for_each(|(name, text)| {
        println!("writing {name}");
        shell::write(&shell::root().join(name), &text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_show_the_newest_records() {
        for (name, text) in rendered().expect("records") {
            let is_current = shell::read(&shell::root().join(name)).is_ok_and(|found| found == text);
            assert!(is_current, "{name} is stale: run \"cargo xtask bench peers --render\"");
        }
    }

    #[test]
    fn flags_select_the_parts() {
        let wanted = |words: &[&str]| {
            let found = <Args as clap::Args>::augment_args(clap::Command::new("peers")).get_matches_from(words);
            let args = <Args as clap::FromArgMatches>::from_arg_matches(&found).expect("arguments");
            PARTS.into_iter().filter(|part| args.wants(part)).collect::<Vec<_>>()
        };
        assert_eq!(wanted(&["peers"]), PARTS);
        assert_eq!(wanted(&["peers", "--only", "keys,delay"]), ["keys", "delay"]);
        assert_eq!(wanted(&["peers", "--only", "live,compilers", "--without-conditions"]), ["live"]);
    }

    #[test]
    fn a_recorded_command_has_no_folders() {
        assert_eq!(without_folders("/a/b x/y --also old=/c/d -w /e/f"), "b x/y --also old=d -w f");
    }
}
