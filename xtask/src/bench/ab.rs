//! `cargo xtask bench ab OLD NEW`: compares two commits, or two programs that are built already. Runs them in turns.
//!
//! The order is A B, B A, A B, …, so a slow change of the host affects both. Each pair gives one ratio, and the verdict uses only
//! the ratios.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::build::{self, Tree};
use super::host::Idleness;
use super::stats::{self, Comparison};
use super::{criterion, figures, host};
use crate::release::python;
use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// The old commit, in any form that git knows. Or the path of a program that is built already.
    old: String,
    /// The new commit or program. If it is the same as OLD, the command must show no difference: this tests the method.
    new: String,
    /// A benchmark file, or a script in bench/programs. A script and `ring-idle` measure `sluice` itself. `live` means `capture`.
    #[arg(long, default_value = "packet")]
    part: String,
    /// Run only the measurements with this in their name (criterion). Other benchmarks get it as an argument.
    #[arg(long)]
    only: Option<String>,
    /// Runs of each commit. With more figures a verdict needs more runs: the output shows how many.
    #[arg(long, default_value_t = 10)]
    runs: usize,
    /// Keep the built dependencies and programs in target/bench-ab, so that the next comparison is faster.
    #[arg(long)]
    keep: bool,
    /// Write the result to bench/results. The host must be idle. All of `--part capture` also gives the costs of `--explain`.
    #[arg(long)]
    record: bool,
}

/// The part that also measures the Python package.
const JOBS: &str = "jobs";

/// Short times for criterion, because there are many runs.
const CRITERION: [&str; 7] = ["--warm-up-time", "0.5", "--measurement-time", "1", "--sample-size", "20", "--noplot"];

pub fn run(mut args: Args) -> Result<(), String> {
    if args.part == "live" {
        args.part = "capture".into();
    }
    super::refuse_removed(&args.part)?;
    let folder = shell::target_folder().join("bench-ab");
    let sides = [Side::new(&folder, "old", &args.old)?, Side::new(&folder, "new", &args.new)?];
    let result = compare(&args, &sides, &folder);
    drop(sides);
    if !args.keep {
        let _ = std::fs::remove_dir_all(&folder);
    }
    result
}

fn compare(args: &Args, sides: &[Side; 2], folder: &Path) -> Result<(), String> {
    let programs = [sides[0].program(&args.part)?, sides[1].program(&args.part)?];
    let (runs, idleness) = host::measured(true, || {
        let mut runs = [Vec::new(), Vec::new()];
        for run in 0..args.runs {
            let order = if run % 2 == 0 { [0, 1] } else { [1, 0] };
            for at in order {
                eprint!("\rrun {} of {}: {}  ", run + 1, args.runs, ["OLD", "NEW"][at]);
                std::io::stderr().flush().ok();
                runs[at].push(programs[at].measure(folder, args.only.as_deref())?);
            }
        }
        eprintln!();
        Ok(runs)
    })?;
    let rows = rows(&runs[0], &runs[1])?;
    print!("{}", table(&rows, args.runs));
    println!("OLD {}, NEW {}", programs[0].name, programs[1].name);
    if sides[0].source() == sides[1].source() {
        println!("both are the same: a shown difference is an error of the method");
    }
    idleness.print();
    if !idleness.is_enough() {
        println!("do not trust the verdicts of this run");
        return if args.record { Err("nothing was recorded: measure again on an idle host".into()) } else { Ok(()) };
    }
    if args.record {
        let only = args.only.iter().flat_map(|only| only.split(|letter: char| !letter.is_ascii_alphanumeric()));
        let words = ["ab", &args.part].into_iter().chain(only).filter(|word| !word.is_empty());
        let part: String = words.flat_map(|word| ["-", word]).collect();
        let path = host::write_record(&record(args, &programs, &rows, &idleness), "figures", &part)?;
        println!("recorded in {}", path.display());
        super::peers::publish()?;
    }
    Ok(())
}

/// The figures of one run: name, value and unit.
type Figures = BTreeMap<String, (f64, String)>;

/// One figure that both sides have.
struct Row {
    name: String,
    unit: String,
    /// The medians of OLD and of NEW.
    medians: [f64; 2],
    /// The median of NEW ÷ OLD, in the figure's unit.
    ratio: f64,
    found: Comparison,
}

/// NEW ÷ OLD for each pair of runs. A loss is usually 0: it must count also if only one side has lost something.
fn ratios(name: &str, old: &[Figures], new: &[Figures]) -> Vec<f64> {
    let ratio = |old: f64, new: f64| if old == new { 1.0 } else { new / old };
    let pair = |(old, new): (&Figures, &Figures)| Some(ratio(old.get(name)?.0, new.get(name)?.0));
    old.iter().zip(new).filter_map(pair).filter(|ratio| *ratio >= 0.0).collect()
}

/// One row for each figure that both sides have. The accepted error is for all rows together.
fn rows(old: &[Figures], new: &[Figures]) -> Result<Vec<Row>, String> {
    let names: BTreeSet<(&String, &String)> = old.iter().flatten().map(|(name, (_, unit))| (name, unit)).collect();
    let both = names.into_iter().map(|(name, unit)| (name, unit, ratios(name, old, new)));
    let both: Vec<_> = both.filter(|(_, _, ratios)| !ratios.is_empty()).collect();
    if both.is_empty() {
        return Err("OLD and NEW have no common figure: check --only, and whether both have this benchmark".into());
    }
    let error = stats::ERROR_MAX / both.len() as f64;
    let row = |(name, unit, ratios): (&String, &String, Vec<f64>)| {
        let middle =
            |runs: &[Figures]| stats::median(&runs.iter().filter_map(|run| Some(run.get(name)?.0)).collect::<Vec<_>>());
        // For a rate, more is better.
        let speeds: Vec<f64> =
            ratios.iter().map(|ratio| if unit.ends_with("/s") { *ratio } else { 1.0 / ratio }).collect();
        let (medians, found) = ([middle(old), middle(new)], stats::compare(&speeds, error));
        Row { name: name.clone(), unit: unit.clone(), medians, ratio: stats::median(&ratios), found }
    };
    Ok(both.into_iter().map(row).collect())
}

fn table(rows: &[Row], runs: usize) -> String {
    let mut text = format!("{:<52} {:>10} {:>10} {:<10} {:>9}  verdict\n", "figure", "OLD", "NEW", "unit", "NEW / OLD");
    for Row { name, unit, medians, ratio, found } in rows {
        let [old, new] = medians.map(figures::number);
        text += &format!("{name:<52} {old:>10} {new:>10} {unit:<10} {ratio:>9.3}  {}\n", found.said());
    }
    text += &format!(
        "medians of {runs} runs; ratios of neighbouring runs; at most {:.0} % of such tables with {} verdicts have a wrong one\n",
        stats::ERROR_MAX * 100.0,
        rows.len()
    );
    text
}

fn record(args: &Args, programs: &[Program; 2], rows: &[Row], idleness: &Idleness) -> Value {
    let figure = |row: &Row| {
        json!({
            "name": row.name, "unit": row.unit, "old": row.medians[0], "new": row.medians[1], "ratio": row.ratio,
            "verdict": row.found.said(),
        })
    };
    let mut record = host::facts();
    record["load_before"] = json!(idleness.load_before);
    record["steal_percent"] = json!(idleness.steal_percent);
    record["ab"] = json!({
        "old": programs[0].name, "new": programs[1].name, "part": args.part, "only": args.only, "runs": args.runs,
    });
    record["figures"] = rows.iter().map(figure).collect();
    record
}

/// OLD or NEW.
enum Side {
    Commit(Worktree),
    Built(PathBuf),
}

impl Side {
    /// `given` is the path of a file, or else a commit.
    fn new(folder: &Path, name: &str, given: &str) -> Result<Side, String> {
        match std::fs::canonicalize(given) {
            Ok(path) if path.is_file() => Ok(Side::Built(path)),
            _ => Ok(Side::Commit(Worktree::new(folder, name, commit(given)?))),
        }
    }

    fn source(&self) -> &Path {
        match self {
            Side::Commit(worktree) => Path::new(&worktree.commit),
            Side::Built(path) => path,
        }
    }

    /// Builds the program that `part` measures. If that is `sluice`, the working tree drives it: both sides do the same work.
    fn program(&self, part: &str) -> Result<Program, String> {
        let working = Tree::working();
        let tree = match self {
            Side::Commit(worktree) => worktree.checkout()?,
            Side::Built(_) => &working,
        };
        let script = working.root.join(format!("bench/programs/{part}.py"));
        if script.is_file() {
            let program = self.sluice(Kind::Script(script))?;
            if part == JOBS {
                self.add_python(&program.path.with_added_extension("python"))?;
            }
            return Ok(program);
        }
        let bench = tree.bench(part)?;
        if bench.measures_only_program() {
            return self.sluice(Kind::Driver(working.build_bench(&working.bench(part)?)?));
        }
        let (name, path, sluice) = match self {
            Side::Commit(worktree) => {
                let path = worktree.save(&tree.build_bench(&bench)?, part)?;
                (worktree.commit.clone(), path, bench.needs_program().then(|| worktree.sluice()).transpose()?)
            }
            Side::Built(path) => (path.file_name().unwrap_or_default().to_string_lossy().into(), path.clone(), None),
        };
        let kind = if bench.uses_criterion() { Kind::Criterion } else { Kind::Reporting { sluice } };
        Ok(Program { name, path, tree: tree.root.clone(), kind })
    }

    /// A program that is built already must bring its own `interpreter`.
    fn add_python(&self, interpreter: &Path) -> Result<(), String> {
        match self {
            Side::Commit(worktree) => python::release_of(&worktree.tree.root, &worktree.target, interpreter)?,
            Side::Built(_) if interpreter.exists() => {}
            Side::Built(_) => println!("the jobs of Python are left out: {} does not exist", interpreter.display()),
        }
        Ok(())
    }

    fn sluice(&self, kind: Kind) -> Result<Program, String> {
        let (name, path) = match self {
            Side::Commit(worktree) => (worktree.commit.clone(), worktree.sluice()?),
            Side::Built(path) => {
                let version = shell::output(Command::new(path).arg("--version"))?;
                (version.lines().next().unwrap_or_default().to_string(), path.clone())
            }
        };
        Ok(Program { name, path, tree: shell::root(), kind })
    }
}

fn commit(name: &str) -> Result<String, String> {
    let mut git = shell::command("git");
    git.args(["rev-parse", "--verify", "--quiet", &format!("{name}^{{commit}}")]);
    let found = shell::output(&mut git)
        .map_err(|_| format!("\"{name}\" is not a file, and not a commit of this repository"))?;
    Ok(found.trim().to_string())
}

/// The git worktree of a commit. Dropping this removes it.
struct Worktree {
    commit: String,
    tree: Tree,
    /// Both sides build here, so they share their dependencies.
    target: PathBuf,
}

impl Worktree {
    fn new(folder: &Path, name: &str, commit: String) -> Worktree {
        let target = folder.join("target");
        // Some commits ask for line tables. With them, cargo would build each dependency again.
        let environment =
            vec![("CARGO_TARGET_DIR", target.clone().into()), ("CARGO_PROFILE_RELEASE_DEBUG", "false".into())];
        Worktree { commit, tree: Tree { root: folder.join(name), environment }, target }
    }

    /// Writes the sources. The other side must not build between this call and this side's builds.
    /// Cargo compares only file times, so it would use the other side's newer crates.
    fn checkout(&self) -> Result<&Tree, String> {
        // The rest of a killed run.
        remove_tree(&self.tree.root);
        build::copy_dependencies(&self.target)?;
        let mut git = shell::command("git");
        git.args(["worktree", "add", "--quiet", "--detach", "--force"]).arg(&self.tree.root).arg(&self.commit);
        shell::run(&mut git)?;
        Ok(&self.tree)
    }

    fn sluice(&self) -> Result<PathBuf, String> {
        self.save(&self.tree.build_program()?, "sluice")
    }

    /// Copies a built program, for example to `old.sluice`. The other side's build overwrites the original.
    fn save(&self, built: &Path, name: &str) -> Result<PathBuf, String> {
        let copy = self.tree.root.with_extension(name);
        std::fs::copy(built, &copy).map_err(|error| format!("{}: {error}", copy.display()))?;
        Ok(copy)
    }
}

impl Drop for Worktree {
    fn drop(&mut self) {
        remove_tree(&self.tree.root);
    }
}

fn remove_tree(tree: &Path) {
    if tree.exists() {
        shell::succeeds(shell::command("git").args(["worktree", "remove", "--force"]).arg(tree));
        let _ = std::fs::remove_dir_all(tree);
    }
    shell::succeeds(shell::command("git").args(["worktree", "prune"]));
}

struct Program {
    /// The commit, the version, or the name of the file.
    name: String,
    path: PathBuf,
    /// The source tree in which a benchmark runs.
    tree: PathBuf,
    kind: Kind,
}

/// Who measures.
enum Kind {
    Criterion,
    /// The benchmark prints its figures. Some benchmarks start the `sluice` of their commit.
    Reporting {
        sluice: Option<PathBuf>,
    },
    /// This benchmark starts the program, and prints the figures.
    Driver(PathBuf),
    /// This script starts the program, and prints the figures.
    Script(PathBuf),
}

impl Program {
    fn measure(&self, folder: &Path, only: Option<&str>) -> Result<Figures, String> {
        let mut bench = Command::new(if let Kind::Driver(driver) = &self.kind { driver } else { &self.path });
        bench
            .current_dir(self.tree.join("dataplane"))
            .arg("--bench")
            .args(only)
            .env("SLUICE_DATA", shell::data_folder());
        match &self.kind {
            Kind::Criterion => {
                let found = folder.join("criterion");
                shell::remove_folder(&found)?;
                shell::output(bench.env("CRITERION_HOME", &found).args(CRITERION))?;
                Ok(times(&found))
            }
            Kind::Reporting { sluice } => {
                Ok(reported(&shell::output(bench.envs(sluice.iter().map(|path| (build::PROGRAM, path))))?))
            }
            Kind::Driver(_) => Ok(reported(&shell::output(bench.env(build::PROGRAM, &self.path))?)),
            Kind::Script(script) => {
                let mut python = shell::command("python3");
                python.arg("-B").arg(script).arg(&self.path).args(only).env("SLUICE_DATA", shell::data_folder());
                Ok(reported(&shell::output(&mut python)?))
            }
        }
    }
}

/// The median time of one iteration, from criterion.
fn times(folder: &Path) -> Figures {
    let measured = criterion::measurements(folder).into_iter();
    measured.map(|found| (found.name, (stats::median(&found.times), "ns".into()))).collect()
}

/// The `figure` lines that a program in `bench/` prints.
fn reported(text: &str) -> Figures {
    let figure = |line: &str| {
        let figure: Value = serde_json::from_str(line.strip_prefix("figure ")?).ok()?;
        let samples: Vec<f64> = figure["samples"].as_array()?.iter().filter_map(Value::as_f64).collect();
        Some((figure["name"].as_str()?.to_string(), (stats::median(&samples), figure["unit"].as_str()?.to_string())))
    };
    text.lines().filter_map(figure).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(time: f64, rate: f64) -> Figures {
        [("time".to_string(), (time, "ns".into())), ("rate".to_string(), (rate, "GB/s".into()))].into()
    }

    #[test]
    fn a_shorter_time_and_a_higher_rate_are_both_faster() {
        let (old, new) = ([run(10.0, 2.0), run(12.0, 2.0)], [run(5.0, 4.0), run(6.0, 4.0)]);
        let rows = rows(&old, &new).expect("figures");
        let found: Vec<_> = rows.iter().map(|row| (&*row.name, row.ratio, row.found.speed)).collect();
        assert_eq!(found, [("rate", 2.0, 2.0), ("time", 0.5, 2.0)]);
        assert!(table(&rows, 2).contains(" 0.500  no verdict"), "{}", table(&rows, 2));
    }

    #[test]
    fn one_commit_twice_shows_no_difference_and_a_slower_one_does() {
        let runs = |factor: f64| -> Vec<Figures> {
            (0..10).map(|at| run(factor * (100.0 + f64::from(at * 7 % 10)), 5.0)).collect()
        };
        let against = |factor: f64| table(&rows(&runs(1.0), &runs(factor)).expect("figures"), 10);
        assert_eq!(against(1.0).matches("no difference shown").count(), 2, "{}", against(1.0));
        assert!(against(1.2).contains("NEW slower by 16.7 % (16.7 … 16.7)"), "{}", against(1.2));
        assert!(rows(&runs(1.0), &[]).is_err());
    }

    #[test]
    fn a_figure_that_rises_from_zero_is_worse() {
        let against = |lost| table(&rows(&vec![run(0.0, 5.0); 10], &vec![run(lost, 5.0); 10]).expect("figures"), 10);
        assert_eq!(against(0.0).matches("no difference shown").count(), 2, "{}", against(0.0));
        assert!(against(3.0).contains("NEW slower"), "{}", against(3.0));
    }

    #[test]
    fn lines_of_a_program_are_read() {
        let text = "other\nfigure {\"name\":\"a\",\"unit\":\"GB/s\",\"samples\":[1,3,2]}\nfigure {\"name\":\"b\",\"unit\":\"ns\",\"samples\":[4]}";
        let found = reported(text);
        assert_eq!((&found["a"], &found["b"]), (&(2.0, "GB/s".into()), &(4.0, "ns".into())));
    }

    #[test]
    fn a_built_program_is_measured_by_a_script() {
        let folder = tempfile::tempdir().expect("a folder");
        let script = folder.path().join("part.py");
        let line = r#"print('figure {"name": "%s", "unit": "s", "samples": [2]}' % " ".join(sys.argv[1:]))"#;
        shell::write(&script, &format!("import sys\n{line}\n")).expect("written");
        let side = Side::new(folder.path(), "old", &script.to_string_lossy()).expect("a file");
        assert!(matches!(side, Side::Built(_)));
        let program =
            Program { name: String::new(), path: "old".into(), tree: shell::root(), kind: Kind::Script(script) };
        assert_eq!(program.measure(folder.path(), Some("gaps")).expect("figures")["old gaps"], (2.0, "s".into()));
    }
}
