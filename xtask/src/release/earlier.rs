//! Earlier releases: their sources from git, and the input for their examples.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::checks::tally::Tally;
use crate::shell;

/// The commits of the releases.
pub const FIRST: &str = "39fc011";
pub const SECOND: &str = "ab1974bc";
pub const RELEASES: [&str; 8] = [FIRST, SECOND, "4b3a5073", "f6515726", "0e89cce2", "059f6fac", "a4590974", "b0170c71"];

/// Number of messages in a [`Feed`]. A third of them come before the market opens.
pub const MESSAGES: usize = 12_000;
/// Time for a step that takes milliseconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// Unpacks a commit into the folder `root`.
pub fn unpack(commit: &str, root: &Path) -> Result<(), String> {
    require(commit)?;
    shell::empty_folder(root)?;
    let archive = root.with_extension("tar");
    shell::output(shell::command("git").args(["archive", commit, "--output"]).arg(&archive))?;
    // With the commit's old file times, cargo would take an earlier build of another release for current.
    shell::output(
        shell::command("tar")
            .args(["--extract", "--no-same-owner", "--touch", "--file"])
            .arg(&archive)
            .current_dir(root),
    )?;
    Ok(())
}

/// Fails if git does not have a release.
pub fn require(commit: &str) -> Result<(), String> {
    let missing = || format!("the release {commit} is not in git: this needs a clone with its history");
    is_in_git(commit).then_some(()).ok_or_else(missing)
}

fn is_in_git(commit: &str) -> bool {
    shell::succeeds(shell::command("git").args(["cat-file", "-e", &format!("{commit}^{{commit}}")]))
}

/// Runs `test` with the sources of the second release, and counts it. Without the history it counts as skipped, and fails in CI.
pub fn test(tally: &mut Tally, name: &str, test: impl FnOnce(&Path) -> Result<(), String>) -> Result<(), String> {
    if !is_in_git(SECOND) && !shell::is_ci() {
        tally.skip(name, &format!("the release {SECOND} is not in git"));
        return Ok(());
    }
    // Each test has its own copy, because tests can run at the same time.
    let root = shell::target_folder().join("released").join(name.replace(' ', "-"));
    unpack(SECOND, &root)?;
    test(&root).map_err(|error| format!("{name} of {SECOND}: {error}"))?;
    tally.passed += 1;
    Ok(())
}

/// A page for programmers in the sources of an earlier release. Its manual had other folders than today's.
pub fn page(release: &Path, name: &str) -> PathBuf {
    release.join("docs").join("operating").join(name)
}

/// The code blocks of a page in one language.
pub fn blocks(page: &Path, language: &str) -> Result<Vec<String>, String> {
    let (text, fence) = (shell::read(page)?, format!("```{language}\n"));
    Ok(text.split(&fence).skip(1).filter_map(|rest| rest.split("```").next()).map(String::from).collect())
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
        let feed = Feed { folder, ring: format!("/dev/shm/sluice-earlier-{}-{number}", std::process::id()) };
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
        example.replace("/dev/shm/deep", &self.ring).replace("/var/lib/sluice/deep", "store")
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
        _ = std::fs::remove_file(&self.ring);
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
