//! The last release: its files from git, its program, and the input for its examples.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::checks::tally::Tally;
use crate::{shell, tools};

/// The commit of version 0.8.0.
pub const COMMIT: &str = "46c544ff";

/// Number of messages in a [`Feed`]. A third of them come before the market opens.
pub const MESSAGES: usize = 12_000;
/// Time for a step that takes milliseconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// Fails if git does not have the release.
fn require() -> Result<(), String> {
    match shell::succeeds(shell::command("git").args(["cat-file", "-e", &format!("{COMMIT}^{{commit}}")])) {
        true => Ok(()),
        false => Err(format!("the release {COMMIT} is not in git: this needs a clone with its history")),
    }
}

/// The text of a file of the release.
pub fn read(file: &str) -> Result<String, String> {
    require()?;
    shell::output(shell::command("git").args(["show", &format!("{COMMIT}:{file}")]))
}

/// The code blocks of a page of the release in one language.
pub fn blocks(page: &str, language: &str) -> Result<Vec<String>, String> {
    let (text, fence) = (read(page)?, format!("```{language}\n"));
    Ok(text.split(&fence).skip(1).filter_map(|rest| rest.split("```").next()).map(String::from).collect())
}

/// Unpacks these paths of the release into the folder `root`.
pub fn unpack(paths: &[&str], root: &Path) -> Result<(), String> {
    require()?;
    shell::empty_folder(root)?;
    let archive = root.with_extension("tar");
    shell::output(shell::command("git").args(["archive", "--output"]).arg(&archive).arg(COMMIT).args(paths))?;
    shell::quiet(shell::command("tar").args(["--extract", "--no-same-owner", "--file"]).arg(&archive).current_dir(root))
}

/// Builds the program of the release once, and returns its path.
pub fn program() -> Result<PathBuf, String> {
    let folder = shell::target_folder().join("released/program");
    let program = folder.join("sluice");
    tools::make_once(&folder, "", || {
        let sources = folder.join("sources");
        unpack(&["."], &sources)?;

        // Not in today's target folder: cargo gives our crates the same file names in both.
        let mut cargo = shell::cargo(&["build", "--locked", "-p", "sluice", "--bin", "sluice"]);
        cargo.current_dir(&sources).env("CARGO_TARGET_DIR", sources.join("target")).env("CARGO_INCREMENTAL", "0");
        std::fs::copy(shell::built(&mut cargo)?, &program)
            .map_err(|error| format!("{}: {error}", program.display()))?;
        shell::remove_folder(&sources)
    })?;
    Ok(program)
}

/// Runs a test of the release's examples, and counts it. Without the history it counts as skipped, and fails in CI.
pub fn test(tally: &mut Tally, name: &str, test: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    if let Err(reason) = require()
        && !shell::is_ci()
    {
        tally.skip(name, &reason);
        return Ok(());
    }

    test().map_err(|error| format!("{name} of {COMMIT}: {error}"))?;
    tally.passed += 1;
    Ok(())
}

/// A feed as today's program writes it: two captures, a store, and a ring whose producer has ended.
pub struct Feed {
    /// It has `a.pcap`, `b.pcap`, which is 30 µs later, and `store`.
    pub folder: PathBuf,
    pub ring: String,
}

impl Feed {
    pub fn record(folder: PathBuf) -> Result<Feed, String> {
        shell::empty_folder(&folder)?;
        static FEEDS: AtomicUsize = AtomicUsize::new(0);
        let number = FEEDS.fetch_add(1, Ordering::Relaxed);
        let feed = Feed { folder, ring: format!("/dev/shm/sluice-released-{}-{number}", std::process::id()) };
        let program = crate::docs::binary()?;
        let sluice = |line: &str| {
            let mut command = shell::command(&program);
            command.current_dir(&feed.folder).args(line.split(' '));
            command
        };
        shell::output(&mut sluice(&format!("feed generate --protocol deep --messages {MESSAGES} --out all.pcapng")))?;
        shell::output(&mut sluice("feed split all.pcapng --out-dir . --delay-b 30us"))?;
        shell::output(&mut sluice("feed arbitrate a.pcap b.pcap --out store"))?;
        // The player deletes its ring at the end, so the ring gets a second name. The player waits for one reader.
        let played = format!("{}-played", feed.ring);
        let mut play = sluice(&format!("ring play store {played} --readers 1 --rate 1m --arena 4MiB"));
        let mut player = Running(play.stdout(Stdio::null()).spawn().map_err(|error| format!("ring play: {error}"))?);
        let begun = Instant::now();
        while !shell::succeeds(&mut sluice(&format!("ring stat {played}"))) && begun.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(10));
        }
        std::fs::hard_link(&played, &feed.ring).map_err(|error| format!("{played}: {error}"))?;
        shell::output(&mut sluice(&format!("ring tail {played} --from oldest --idle 60s")))?;
        let status = player.0.wait().map_err(|error| format!("ring play: {error}"))?;
        status.success().then_some(feed).ok_or(format!("ring play failed ({status})"))
    }

    /// An example of the manual, with the paths of this feed.
    pub fn in_example(&self, example: &str) -> String {
        let example = example.replace("/dev/shm/deep", &self.ring).replace("/dev/shm/ticks", &self.own_ring());
        // The generated feed lacks the manual's symbol, and an unknown symbol is an error.
        example.replace("/var/lib/sluice/deep", "store").replace("\"AWP\"", "\"AQH\"")
    }

    /// The path of a ring that an example writes itself.
    fn own_ring(&self) -> String {
        format!("{}-ticks", self.ring)
    }

    /// Runs a program in the folder, and returns its output. An example that does not end is a failure.
    pub fn run(&self, program: &Path, words: &[&str], variable: (&str, &Path)) -> Result<String, String> {
        let mut command = shell::command("timeout");
        command.arg(PATIENCE.as_secs().to_string()).arg(program).args(words);
        shell::output(command.current_dir(&self.folder).env(variable.0, variable.1))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        crate::shell::remove_ring(&self.ring);
        crate::shell::remove_ring(&self.own_ring());
    }
}

/// A process that ends with this value.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
