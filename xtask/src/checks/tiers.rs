//! The two tiers of tests. A test names its tier in the reason of its `#[ignore]`, so plain `cargo test` shows it as ignored too.
//!
//! | mark | runs |
//! | --- | --- |
//! | none | always |
//! | `#[ignore = "needs …"]` | in both tiers. For a unit test that can call `skip`, which plain `cargo test` would show as passed |
//! | `#[ignore = "slow"]` | in the tier [`Tier::All`] |
//! | any other reason | only on request: child processes of other tests, and `cargo xtask deep` |
//!
//! Because of the last row, `--include-ignored` would be wrong. The test harness prints the reasons only when it runs. So a first run
//! takes the tests without a mark, and a second run takes the marked ones by their names.

use std::process::Command;

use super::tally::{Ignored, Tally};

const SLOW: &str = "slow";
const NEEDS: &str = "needs ";

/// With this variable, each simulation plays all its seeds (`dataplane/tests/sim/main.rs`).
pub const ALL_SEEDS: (&str, &str) = ("SLUICE_ALL_SEEDS", "1");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    /// Slow tests count as skipped, and each simulation plays a tenth of its seeds.
    Quick,
    All,
}

impl Tier {
    fn includes(self, test: &Ignored) -> bool {
        test.reason.starts_with(NEEDS) || (test.reason == SLOW && self == Tier::All)
    }

    /// Runs the tests of this tier. The command must end with flags for the test harness. `start` runs it once, and reads its output.
    pub fn run(self, tests: &mut Command, start: fn(&mut Command) -> Result<Tally, String>) -> Result<Tally, String> {
        if self == Tier::All {
            tests.envs([ALL_SEEDS]);
        }
        let mut tally = start(tests)?;
        let (included, left_out): (Vec<_>, Vec<_>) =
            tally.take_ignored()?.into_iter().partition(|test| self.includes(test));
        if !included.is_empty() {
            // With --exact, the parts of names that the command has already select nothing.
            let marked = start(tests.args(["--ignored", "--exact"]).args(included.iter().map(|test| &test.name)))?;
            if marked.success && marked.passed < included.len() as u64 {
                return Err(format!("only {} of {} marked tests ran", marked.passed, included.len()));
            }
            tally.success &= marked.success;
            tally.add(marked);
        }
        tally.subtract_skipped();
        for test in left_out.iter().filter(|test| test.reason == SLOW) {
            tally.skip(&test.name, "slow: \"cargo xtask test --all\" runs these too");
        }
        Ok(tally)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Real input for the tests below, which run this program again.
    mod sample {
        #[test]
        fn quick() {
            assert!(!std::env::args().any(|word| word == "--ignored"), "the second run repeats this test");
        }

        #[test]
        #[ignore = "slow"]
        fn marked() {
            assert_eq!(std::env::var_os("SAMPLE_FAILS"), None);
        }

        #[test]
        #[ignore = "the tests of the tiers check that it never runs"]
        fn marked_as_a_child() {
            panic!("no tier has this test");
        }
    }

    fn samples() -> Command {
        let mut tests = Command::new(std::env::current_exe().unwrap());
        tests.arg("tiers::tests::sample::");
        tests
    }

    /// Prints nothing, because the results of the samples would be counted with those of this program.
    fn start(tests: &mut Command) -> Result<Tally, String> {
        let output = tests.output().unwrap();
        let mut tally = Tally::default();
        String::from_utf8_lossy(&output.stdout).lines().for_each(|line| _ = tally.read(line));
        tally.success = output.status.success();
        Ok(tally)
    }

    #[test]
    fn a_slow_test_runs_or_counts_as_skipped() {
        let quick = Tier::Quick.run(&mut samples(), start).unwrap();
        assert_eq!((quick.success, quick.passed, quick.skipped.len()), (true, 1, 1));
        assert!(quick.skipped[0].starts_with("checks::tiers::tests::sample::marked: slow"));
        let all = Tier::All.run(&mut samples(), start).unwrap();
        assert_eq!((all.success, all.passed, all.skipped.len()), (true, 2, 0));
    }

    #[test]
    fn a_failed_slow_test_fails_the_run() {
        let all = Tier::All.run(samples().env("SAMPLE_FAILS", "1"), start).unwrap();
        assert_eq!((all.success, all.passed, all.failed), (false, 1, 1));
    }
}
