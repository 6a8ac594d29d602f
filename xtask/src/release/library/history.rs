//! Programs in C that begin in the past of a feed and continue live. A process plays a store into a small ring, and all programs read
//! both at the same time.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use super::Bench;
use crate::release::last::Running;
use crate::shell;

/// Number of messages in the feed.
const MESSAGES: u64 = 40_000;
/// The capture is restarted after this message, and misses so many. `check_history.c` has the same numbers.
const RESTART: (u64, u64) = (20_000, 200);
/// Messages a second. The ring has those of the last 0.8 s.
const RATE: &str = "5k";
/// Number of records in the ring.
const CAPACITY: u64 = 4_096;
/// Time for a step that takes seconds.
const PATIENCE: Duration = Duration::from_secs(60);

impl Bench {
    /// Runs the test and the example of each build.
    pub(super) fn history(&self, tests: &[PathBuf], examples: &[PathBuf]) -> Result<(), String> {
        let program = crate::docs::binary()?;
        let store = self.folder.join("history").display().to_string();
        self.restarted_feed(&program, &store)?;
        let (ring, capacity) = (format!("{}-history", self.ring), CAPACITY.to_string());
        let play = ["ring", "play", &store, &ring, "--rate", RATE, "--capacity", &capacity];
        let player = shell::command(&program).args(play).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        let _player = Running(player.map_err(|error| format!("{}: {error}", program.display()))?);
        // The ring has lost the first records.
        wait_for_head(&program, &ring, 2 * CAPACITY)?;
        let read = |program: &PathBuf, count: &[&str]| {
            let cursor = format!("{}.cursor", program.display());
            self.start(program, &[&[ring.as_str(), &store, &cursor], count].concat())
        };
        let expected = (MESSAGES + RESTART.1).to_string();
        let (test, example) = (|test| read(test, &[&expected]), |example| read(example, &[]));
        std::thread::scope(|scope| {
            let tests: Vec<_> = tests.iter().map(|program| scope.spawn(|| test(program))).collect();
            let examples: Vec<_> = examples.iter().map(|program| scope.spawn(|| example(program))).collect();
            let ended = |thread: std::thread::ScopedJoinHandle<_>| thread.join().unwrap_or(Err("panic".into()));
            let tests: Vec<Option<String>> = tests.into_iter().map(ended).collect::<Result<_, String>>()?;
            let examples: Vec<Option<String>> = examples.into_iter().map(ended).collect::<Result<_, String>>()?;
            match examples.iter().flatten().find(|text| text.lines().count() as u64 != MESSAGES) {
                Some(text) => Err(format!("read_history printed {} messages of {MESSAGES}", text.lines().count())),
                None if tests.iter().flatten().all(String::is_empty) => Ok(()),
                None => Err(format!("check_history: {tests:?}")),
            }
        })
    }

    /// Stores a feed in two parts, with some messages missing between them.
    fn restarted_feed(&self, program: &Path, store: &str) -> Result<(), String> {
        let (whole, (last, missed)) = (format!("{store}-whole"), RESTART);
        self.feed(program, (MESSAGES + missed) as usize, Path::new(&whole))?;
        for (part, sequences) in [("before", format!("1..{last}")), ("after", format!("{}..", last + missed + 1))] {
            let part = format!("{store}-{part}.pcap");
            shell::output(shell::command(program).args([
                "store",
                "export",
                &whole,
                "--sequence",
                &sequences,
                "--out",
                &part,
            ]))?;
            shell::output(shell::command(program).args(["feed", "arbitrate", &part, &part, "--out", store]))?;
        }
        Ok(())
    }
}

/// Waits until the ring has a record with this sequence.
fn wait_for_head(program: &Path, ring: &str, sequence: u64) -> Result<(), String> {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        let mut stat = shell::command(program);
        let output = stat.args(["ring", "stat", ring, "--json"]).output().map_err(|error| error.to_string())?;
        let status: Option<serde_json::Value> = serde_json::from_slice(&output.stdout).ok();
        if status.is_some_and(|status| status["head"].as_u64().is_some_and(|head| head >= sequence)) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(format!("the ring {ring} has no record {sequence}"))
}
