//! `cargo xtask bench peers`: compares sluice with programs of Debian and crates of the registry, in one session, in shuffled order.
//!
//! Captures use a veth pair (`bench/peers/capture.py`), and rings two processes (`bench/peers`, a workspace of its own). Ledgers use
//! two namespaces (`bench/peers/ledger.py`). These programs print a line for each trial. This command makes a record
//! of them. Each table of the page comes from the newest record that has it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{figures, host};
use crate::shell;

mod cells;
mod page;

#[derive(clap::Args)]
pub struct Args {
    /// Run only these parts, with commas between them: raw (captures of all programs), stages (sluice with more and more work),
    /// rings, ledgers. The page keeps the other tables.
    #[arg(long, value_parser = PARTS, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of trials for each cell of the tables; ledgers get half as many. The page shows the number.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Measure this program in captures and ledgers, and do not build one.
    #[arg(long, value_name = "PROGRAM")]
    sluice: Option<PathBuf>,
    /// Captures: leave out the table of other conditions, such as compilers on the same CPUs.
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
    /// Write the page from the records in bench/results again, and measure nothing.
    #[arg(long)]
    render: bool,
}

const PARTS: [&str; 4] = ["raw", "stages", "rings", "ledgers"];
/// The name of each record has this after its day and commit.
const RECORD_MARK: &str = "-peers";
/// Time limit for the build of Aeron.
const AERON_PATIENCE: Duration = Duration::from_secs(600);
/// Time limit for all trials of one program.
const PATIENCE: Duration = Duration::from_secs(3_600);

pub fn run(args: Args) -> Result<(), String> {
    if args.render {
        return publish();
    }
    let wanted = |part: &str| args.only.is_empty() || args.only.iter().any(|only| only == part);
    let mut record = host::facts();
    let (mut trials, mut about) = (Vec::new(), Vec::new());
    let captures = wanted("raw") || wanted("stages");
    if (captures || wanted("ledgers")) && !shell::is_root() {
        return Err("captures and ledgers need root (namespaces, XDP): run as root, or use --only rings".into());
    }
    let sluice = if captures || wanted("ledgers") { program(&args, &mut record)? } else { PathBuf::new() };
    let rings = if wanted("rings") { Some(build_rings(!args.without_aeron, &mut about)?) } else { None };
    let measure = || {
        if captures {
            let tables = PARTS[..2].iter().filter(|part| wanted(part)).copied().collect::<Vec<_>>().join(",");
            read_trials(&mut capture_command(&args, &sluice, &tables), "raw", &mut trials, &mut about)?;
        }
        if wanted("ledgers") {
            read_trials(&mut ledger_command(&args, &sluice), "ledger", &mut trials, &mut about)?;
        }
        rings
            .map_or(Ok(()), |program| read_trials(&mut rings_command(&args, &program), "ring", &mut trials, &mut about))
    };
    let ((), idleness) = host::measured(!args.short, measure)?;
    record["load_before"] = json!(idleness.load_before);
    record["steal_percent"] = json!(idleness.steal_percent);
    record["label"] = json!("A virtual machine with virtual interfaces (veth), no network card");
    record["about"] = json!(about);
    record["cells"] = json!(cells::cells(&trials));
    record["controls"] = json!(cells::controls(&trials));
    if args.short {
        println!("{}", page::page(&[page::Record::of(record, "no record".into())?]));
        return Ok(());
    }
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

fn capture_command(args: &Args, sluice: &Path, tables: &str) -> Command {
    let mut python = shell::command("python3");
    python.args(["bench/peers/capture.py", "--veth", "--tables", tables, "--sluice"]).arg(sluice);
    python.arg("--out").arg(shell::target_folder().join("bench-peers"));
    match args.short {
        true => python.args(["--rates", "10k,20k", "--seconds", "0.2", "--rounds", "2", "--refutations", "1"]),
        false => python.args(["--rounds", &args.rounds.to_string()]),
    };
    if args.without_conditions {
        python.args(["--refutations", "0"]);
    }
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

/// Builds the ring benchmark, with Aeron if its build works in time.
fn build_rings(aeron: bool, about: &mut Vec<Value>) -> Result<PathBuf, String> {
    let target = shell::target_folder().join("bench-peers-rings");
    let cargo = |features: &[&str]| {
        let mut cargo = shell::cargo(&["build", "--quiet", "--release", "--manifest-path", "bench/peers/Cargo.toml"]);
        cargo.args(features).env("CARGO_TARGET_DIR", &target);
        cargo
    };
    let program = target.join("release/sluice-bench-peers");
    if aeron {
        match within(&mut cargo(&["--features", "aeron"]), AERON_PATIENCE) {
            Ok(()) => return Ok(program),
            Err(why) => {
                eprintln!("peers: without Aeron: {why}");
                about.push(json!({"table": "ring", "lacking": {"aeron": why}}));
            }
        }
    } else {
        about.push(json!({"table": "ring", "lacking": {"aeron": "not requested"}}));
    }
    shell::run(&mut cargo(&[]))?;
    Ok(program)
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
                value["table"] = json!(table);
                about.push(value);
            }
            _ => {}
        }
        if started.elapsed() > PATIENCE {
            let _ = child.kill();
        }
    }
    let status = child.wait().map_err(|error| format!("\"{line}\": {error}"))?;
    about.push(json!({"command": without_folders(&line), "seconds": started.elapsed().as_secs()}));
    status.success().then_some(()).ok_or_else(|| format!("\"{line}\" failed ({status})"))
}

fn brief(trial: &Value) -> String {
    let word = |name: &str| trial[name].as_str().unwrap_or_default().to_string();
    let figure = |name: &str| trial[name].as_f64().map(|value| format!(" {name} {}", figures::number(value)));
    let found: String =
        ["rate", "lost_ppm", "cpu_us_per_frame", "p50_ns", "p99_ns", "records_per_second", "delay_p50_ms"]
            .iter()
            .filter_map(|name| figure(name))
            .collect();
    let invalid = if trial["valid"] == true { String::new() } else { format!("; INVALID: {}", word("why")) };
    format!("{} {} {}:{found}{invalid}", word("table"), word("case"), word("tool"))
}

/// A command line without the folders of one run.
fn without_folders(command: &str) -> String {
    let name = |word: &str| word.rsplit('/').next().unwrap_or(word).to_string();
    let words = command.split(' ').map(|word| if word.starts_with('/') { name(word) } else { word.into() });
    words.collect::<Vec<_>>().join(" ")
}

/// Writes the page of all records.
fn publish() -> Result<(), String> {
    let folder = shell::root().join("bench/results");
    let mut records = Vec::new();
    for name in shell::file_names(&folder)?.iter().filter(|name| name.contains(RECORD_MARK)) {
        let record = serde_json::from_str(&shell::read(&folder.join(name))?).map_err(|error| error.to_string());
        let source = format!("[{name}](../../bench/results/{name})");
        let record = record.and_then(|record| page::Record::of(record, source));
        records.push(record.map_err(|error| format!("bench/results/{name}: {error}"))?);
    }
    let text = page::page(&records);
    shell::write(&shell::root().join("docs/benchmarks/peers.md"), &text)?;
    println!("{text}\nthe tables are in docs/benchmarks/peers.md");
    Ok(())
}
