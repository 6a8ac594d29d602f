//! Asks `check --here`, `doctor` and `run` about one situation, and compares their answers.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::Process;
use super::command::{SLUICE, json, text};

/// The right answer. Each text is a part of the line that `check` prints.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    Starts,
    /// `run` starts, the doctor fails, and `check` warns.
    Risky(&'static str),
    Refused(&'static str),
}

pub struct Answers {
    check: (Option<i32>, Value),
    doctor: (Option<i32>, Value),
    run: (Option<i32>, String),
}

impl Answers {
    /// `before` is the beginning of a shell command. It ends with a word that runs a program, such as `exec`.
    pub fn of(before: &str, config: &Path) -> Answers {
        let ask = |words: &[&str]| {
            let mut shell = Command::new("sh");
            shell.args(["-euc", &format!("{before} \"$@\""), "sh", SLUICE]).args(words).arg(config);
            Process::run(shell.current_dir(config.parent().expect("a folder")).stdin(Stdio::null()))
        };
        let (check, doctor) = (ask(&["check", "--here", "--json"]), ask(&["doctor", "--json"]));
        let run = ask(&["run", "--for", "200ms"]);
        Answers {
            check: (check.status.code(), json(&check)),
            doctor: (doctor.status.code(), json(&doctor)),
            run: (run.status.code(), text(&run.stderr)),
        }
    }

    #[track_caller]
    pub fn agree(&self, situation: &str, outcome: Outcome) {
        let findings = self.doctor.1["findings"].as_array().expect("findings").iter();
        let failed: Vec<&Value> = findings.filter(|finding| finding["level"] == "fail").collect();
        let stops = format!("{} {}", self.check.1["findings"], self.check.1["here"]);
        let warnings = self.check.1["warnings"].to_string();
        let all = format!("{situation}\ncheck: {stops}\nwarnings: {warnings}\ndoctor: {failed:?}\nrun: {}", self.run.1);
        assert_eq!(self.doctor.0, Some(i32::from(!failed.is_empty())), "{all}");
        assert!(!all.contains("chown root") && !all.contains("chown -R root"), "{all}");
        let stops_start = failed.iter().any(|finding| finding["id"] == "run.start");
        if let Outcome::Refused(part) = outcome {
            assert!(matches!(self.run.0, Some(2 | 4)), "run must refuse: {all}");
            assert!(self.check.0 == Some(2) && stops.contains(part) && stops_start, "both must fail: {all}");
            return;
        }
        assert_eq!((self.run.0, self.check.0, stops_start), (Some(0), Some(0), false), "{all}");
        // The host of the test can have failures of its own, such as a slow clock.
        for id in failed.iter().filter_map(|finding| finding["id"].as_str()) {
            let part = if id == "disk.space" { "the file system of" } else { id };
            assert!(warnings.contains(part), "check must warn of {id}: {all}");
        }
        if let Outcome::Risky(part) = outcome {
            assert!(!failed.is_empty() && warnings.contains(part), "{all}");
        }
    }
}
