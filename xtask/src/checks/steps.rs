//! Named steps: runs those that the user has asked for, measures their time, and prints the results.
//!
//! After a failed step the run continues, so one run shows all failures. A step that did not run fails the run too.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Instant, SystemTime};

use serde::{Deserialize, Serialize};

use super::tally::Tally;
use crate::machine::{self, cpu_times};
use crate::shell;

/// A name, and the check. Each step builds what it needs, so it can run alone.
pub type Step = (&'static str, fn(&mut Tally) -> Result<(), String>);

/// Arguments of the commands that have steps.
#[derive(clap::Args, Default)]
#[group(skip)]
pub struct Args {
    /// Run only these steps. A wrong name shows the list.
    #[arg(value_name = "STEP")]
    steps: Vec<String>,
    /// Run the steps that this log of `.ci/run` waits for, and write their results into it.
    #[arg(long, value_name = "FILE", conflicts_with = "steps", hide = true)]
    log: Option<PathBuf>,
}

/// The state of a run.
#[derive(Serialize, Deserialize)]
pub struct Log {
    /// The steps that have not ended.
    waiting: Vec<String>,
    pub ended: Vec<Ended>,
    pub tally: Tally,
    started: SystemTime,
    /// In ticks of 10 ms.
    stolen_before: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Ended {
    pub name: String,
    pub seconds: f64,
    pub cpu_seconds: f64,
    fault: Option<String>,
}

/// One run of a command. Several threads can run its steps.
pub struct Steps {
    log: Mutex<Log>,
    /// The copy of the log that the commands of `.ci/run` share.
    file: Option<PathBuf>,
}

pub fn names(lists: &[&[Step]]) -> Vec<&'static str> {
    lists.concat().into_iter().map(|(name, _)| name).collect()
}

/// Runs two lists of steps at the same time. Their lines of output mix.
pub fn both(first: impl FnOnce(), second: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        scope.spawn(second);
        first();
    });
}

impl Steps {
    /// `names` are all steps of the command.
    pub fn begin(args: &Args, names: &[&str]) -> Result<Steps, String> {
        if let Some(file) = &args.log {
            return Steps::logged(Log::read(file)?, file);
        }
        let asked: Vec<&str> = args.steps.iter().map(String::as_str).collect();
        if let Some(unknown) = asked.iter().find(|name| !names.contains(name)) {
            return Err(format!("no step is named \"{unknown}\". The steps are: {}", names.join(" ")));
        }
        Ok(Steps { log: Mutex::new(Log::new(if asked.is_empty() { names } else { &asked })), file: None })
    }

    pub fn logged(log: Log, file: &Path) -> Result<Steps, String> {
        log.write(file)?;
        Ok(Steps { log: Mutex::new(log), file: Some(file.into()) })
    }

    pub fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().expect("no step runs under this lock")
    }

    pub fn waits_for(&self, name: &str) -> bool {
        self.log().waiting.iter().any(|waiting| waiting == name)
    }

    pub fn is_done(&self) -> bool {
        self.log().waiting.is_empty()
    }

    pub fn has_failed(&self) -> bool {
        self.log().tally.failed > 0
    }

    pub fn run(&self, list: &[Step]) {
        list.iter().for_each(|(name, body)| self.step(name, body));
    }

    /// Runs one step, if the user has asked for it.
    pub fn step(&self, name: &str, body: impl FnOnce(&mut Tally) -> Result<(), String>) {
        if !self.waits_for(name) {
            return;
        }
        println!("── {name}");
        let started = Instant::now();
        let cpu_before = machine::children_cpu_seconds();
        let mut tally = Tally::default();
        let fault = body(&mut tally).err();
        let cpu_seconds = machine::children_cpu_seconds() - cpu_before;
        let seconds = started.elapsed().as_secs_f64();
        match &fault {
            None => println!("   {name}: ok, {seconds:.1} s"),
            Some(reason) => {
                println!("   {name}: FAILED, {seconds:.1} s: {reason}");
                // Formatting, lints and builds have no tests, so count the step itself.
                tally.failed = tally.failed.max(1);
            }
        }
        let mut log = self.log();
        log.waiting.retain(|waiting| waiting != name);
        log.ended.push(Ended { name: name.into(), seconds, cpu_seconds, fault });
        log.tally.add(tally);
        // After an error the step still waits in the file, which fails the run.
        if let Some(Err(error)) = self.file.as_ref().map(|file| log.write(file)) {
            eprintln!("{error}");
        }
    }

    /// Prints the results, or leaves that to `.ci/run`. `command` takes the names of steps.
    pub fn end(self, command: &str) -> Result<(), String> {
        let log = self.log();
        match &self.file {
            Some(file) => log.write(file),
            None => log.report(command),
        }
    }
}

impl Log {
    pub fn new(names: &[&str]) -> Log {
        Log {
            waiting: names.iter().map(|name| name.to_string()).collect(),
            ended: Vec::new(),
            tally: Tally::default(),
            started: SystemTime::now(),
            stolen_before: cpu_times().0,
        }
    }

    pub fn read(file: &Path) -> Result<Log, String> {
        serde_json::from_str(&shell::read(file)?).map_err(|error| format!("{}: {error}", file.display()))
    }

    fn write(&self, file: &Path) -> Result<(), String> {
        shell::write(file, &serde_json::to_string(self).map_err(|error| error.to_string())?)
    }

    /// The time since the run began.
    pub fn seconds(&self) -> f64 {
        self.started.elapsed().unwrap_or_default().as_secs_f64()
    }

    /// The steps that have failed, or did not run.
    fn to_repeat(&self) -> Vec<&str> {
        let failed = self.ended.iter().filter(|step| step.fault.is_some()).map(|step| &step.name);
        failed.chain(&self.waiting).map(String::as_str).collect()
    }

    /// Prints skipped tests, failures, times and the sum.
    pub fn report(&self, command: &str) -> Result<(), String> {
        println!();
        self.tally.skipped_lines().iter().for_each(|line| println!("{line}"));
        for Ended { name, fault, .. } in &self.ended {
            fault.iter().for_each(|reason| println!("FAILED {name}: {reason}"));
        }
        for Ended { name, seconds, fault, .. } in &self.ended {
            println!("{name:<14} {seconds:>7.1} s{}", if fault.is_some() { "  FAILED" } else { "" });
        }
        println!("{:<14} {:>7.1} s", "all", self.seconds());
        if !self.waiting.is_empty() {
            println!("steps that did not run: {}", self.waiting.len());
        }
        let repeat = self.to_repeat().join(" ");
        if !repeat.is_empty() {
            // Stolen CPU time can explain a missed time limit.
            let stolen = cpu_times().0.saturating_sub(self.stolen_before) as f64 / 100.0;
            println!("stolen CPU time during the run: {stolen:.1} s");
            println!("repeat with: {command} {repeat}");
        }
        let failed = self.tally.failed.max(u64::from(!repeat.is_empty()));
        println!("{} passed, {failed} failed, {} skipped", self.tally.passed, self.tally.skipped.len());
        if failed == 0 { Ok(()) } else { Err(format!("these steps did not pass: {repeat}")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: [Step; 3] = [
        ("format", |_| Err("not formatted".into())),
        ("unit", |tally| {
            tally.failed += 2;
            Err("2 failed".into())
        }),
        ("it", |tally| {
            tally.passed += 5;
            Ok(())
        }),
    ];

    #[test]
    fn a_failed_step_is_counted_and_the_next_one_runs() {
        let steps = Steps::begin(&Args::default(), &names(&[&STEPS])).unwrap();
        both(|| steps.run(&STEPS[..1]), || steps.run(&STEPS[1..]));
        let counts = |tally: &Tally| (tally.passed, tally.failed);
        assert_eq!(counts(&steps.log().tally), (5, 3));
        assert!(steps.end("test").is_err());
    }

    #[test]
    fn only_the_named_steps_run() {
        let args = Args { steps: vec!["it".into()], ..Args::default() };
        let steps = Steps::begin(&args, &names(&[&STEPS])).unwrap();
        steps.run(&STEPS);
        assert_eq!(steps.log().tally.passed, 5);
        assert_eq!(steps.end("test"), Ok(()));
        assert!(Steps::begin(&args, &["net"]).is_err());
    }

    #[test]
    fn a_command_that_dies_leaves_its_other_steps_to_repeat() {
        let file = tempfile::NamedTempFile::new().unwrap();
        Steps::logged(Log::new(&["unit", "it", "net"]), file.path()).unwrap().run(&STEPS);
        assert_eq!(Log::read(file.path()).unwrap().to_repeat(), ["unit", "net"]);
        assert!(Log::new(&["net"]).report(".ci/run").is_err());
    }
}
