//! `cargo xtask ci`: the beginning and the end of `.ci/run`. The commands between them share one log of the steps.

use std::path::{Path, PathBuf};

use super::steps::{Log, Steps};
use super::{lint, test, times, verify};
use crate::{setup, shell};

const TIMES: &str = "out/ci-times.md";

#[derive(clap::Subcommand)]
pub enum Task {
    /// Write the log, run the quick checks, and install the packages.
    #[command(about = "Run the checks of CI.", override_usage = ".ci/run [--fresh] [STEP]...")]
    Begin {
        #[arg(hide = true)]
        log: PathBuf,
        /// Empty the cache first, so that all dependencies are built and all tools are installed again.
        // The script does that, because this program is in the cache too. It then calls this command again, without the flag.
        #[arg(long)]
        fresh: bool,
        /// The default is all steps.
        #[arg(value_name = "STEP", value_parser = names())]
        steps: Vec<String>,
    },
    /// Print the results of all steps.
    End { log: PathBuf },
}

/// The tests that lack the real data in the first two steps run in the third. So these steps run together.
const TOGETHER: [&str; 3] = ["it", "sim", test::DATA];

pub fn run(task: Task) -> Result<(), String> {
    match task {
        Task::Begin { log, steps, fresh: true } => Steps::logged(Log::new(&select(&steps)), &log).map(drop),
        Task::Begin { log, steps, fresh: false } => begin(&log, &steps),
        Task::End { log } => end(&Log::read(&log)?),
    }
}

fn end(log: &Log) -> Result<(), String> {
    // The repeat of a failed step must not replace the times of all steps.
    if log.ended.len() == names().len() {
        match shell::write(&shell::root().join(TIMES), &times::page(log)) {
            Ok(()) => println!("\nThe times of the steps and of the slowest tests are in {TIMES}."),
            Err(reason) => println!("\nThe times are not saved: {reason}"),
        }
    }
    // The sum must be the last line, so no error message follows it.
    log.report(".ci/run").or_else(|_| std::process::exit(1))
}

fn begin(log: &Path, asked: &[String]) -> Result<(), String> {
    let steps = Steps::logged(Log::new(&select(asked)), log)?;
    setup::components()?;
    steps.run(&lint::QUICK);
    if steps.has_failed() {
        return Err("the other steps do not run after a failure of format or tidy".into());
    }
    // Now, so that no test is skipped for a package that a later command installs.
    if steps.is_done() { Ok(()) } else { setup::ensure(setup::VERIFY) }
}

fn names() -> Vec<&'static str> {
    [lint::QUICK.map(|(name, _)| name).to_vec(), test::names(), vec![test::DATA], verify::names()].concat()
}

fn select(asked: &[String]) -> Vec<&'static str> {
    let is_asked = |name: &str| asked.is_empty() || asked.iter().any(|asked| asked == name);
    let has_tests = TOGETHER.into_iter().any(is_asked);
    names().into_iter().filter(|name| is_asked(name) || (has_tests && TOGETHER.contains(name))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_step_has_a_name_of_its_own() {
        assert_eq!(BTreeSet::from_iter(names()).len(), names().len());
    }

    /// Runs the functions of the cache, and then the program of a clone. Returns its output, and whether cargo compiled it.
    fn run_in_cache(clone: &Path, before: &str, after: &str) -> (String, bool) {
        let script = format!("set -euo pipefail; . \"$0\"; {before}; open_cache; enter_copy; {after}; cargo run");
        let mut bash = std::process::Command::new("bash");
        bash.args(["-c", &script]).arg(shell::root().join(".ci/cache.sh"));
        let output = bash.current_dir(clone).env("XDG_CACHE_HOME", clone.with_file_name("cache")).output().unwrap();
        assert!(output.status.success(), "{output:?}");

        (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr).contains("Compiling"))
    }

    #[test]
    #[ignore = "slow"]
    fn each_clone_gets_its_own_program_and_an_equal_one_compiles_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let [old, new, equal] = [("old one", "old"), ("new", "new"), ("equal", "new")].map(|(name, word)| {
            let clone = parent.path().join(name);
            shell::write(&clone.join("Cargo.toml"), "[package]\nname = 'word'\nedition = '2024'\n").unwrap();
            shell::write(&clone.join("src/main.rs"), &format!("fn main() {{ print!({word:?}) }}")).unwrap();
            shell::write(&clone.join(name).join("file"), "").unwrap();
            shell::quiet(shell::command("git").arg("init").arg(&clone)).unwrap();
            clone
        });
        let compiled = |word: &str| (word.to_string(), true);

        assert_eq!(run_in_cache(&new, ":", ":"), compiled("new"));
        assert_eq!(run_in_cache(&equal, ":", "test -e equal/file -a ! -e new"), ("new".into(), false));
        assert_eq!(run_in_cache(&old, "git add .; rm 'old one/file'", "git status >&2"), compiled("old"));
        assert_eq!(run_in_cache(&old, ":", "empty_cache"), compiled("old"));
        assert_eq!(run_in_cache(&old, "CACHE_GIB_MAX=0", ":"), compiled("old"));
    }

    #[test]
    fn the_tests_with_data_run_with_the_steps_that_list_them() {
        assert_eq!(select(&[]), names());
        assert_eq!(select(&["net".into(), "format".into()]), ["format", "net"]);
        assert_eq!(select(&["data".into()]), ["it", "sim", "data"]);
    }
}
