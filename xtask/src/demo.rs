//! `cargo xtask demo`: shows sluice at work on this host. sluice merges two copies of a generated data feed, each with losses, to
//! one complete stream, and stores it. The demo compares the result with the sent messages.
//!
//! With root, the copies go over a virtual network to `sluice run config/demo.toml`. Without root or virtual networks, sluice
//! reads them from files.

mod all;
mod live;
mod result;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::setup::Group;
use crate::shell;
use live::{Namespace, Running};

/// Number of messages in the generated session.
const MESSAGES: &str = "200k";
/// Packets a second while the exchange trades, in the session's own time. This is low, because the demo plays the session faster.
const SESSION_RATE: &str = "1500";
/// Speed of playing, as a multiple of the session's own time.
const SPEED: &str = "12";
/// The pause of side B, in the session's own time. When played, it is longer than the side timeout.
const SILENCE: &str = "20s..90s";
/// Longest pause of the whole session, in its own time.
const SILENCE_MAX: &str = "200ms";
/// The default address of the status page.
const PAGE: &str = "127.0.0.1:9480";
/// Time limit for the start and for the end of sluice.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
pub struct Args {
    /// Play this capture (pcap or pcapng, also compressed), and generate no session.
    #[arg(long, value_name = "FILE")]
    pcap: Option<PathBuf>,
    /// The protocol of the feed: a name from `sluice feed protocols` [default: IEX DEEP; with --pcap the one in the capture].
    #[arg(long, value_name = "NAME", conflicts_with = "all")]
    protocol: Option<String>,
    /// Speed of playing, as a multiple of the capture's own time [default: 12; with --pcap 1].
    #[arg(long, value_name = "X")]
    speed: Option<f64>,
    /// Seed for the session, the losses and the delays.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Read the copies from files, and make no virtual network.
    #[arg(long)]
    files: bool,
    /// Run all jobs in one process: capture, store, ring, ring serve and ledgers. A second virtual host has a mirror and a ledger
    /// client. Needs root.
    #[arg(long, conflicts_with_all = ["pcap", "files"])]
    all: bool,
    /// Use this program, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub fn run(args: Args) -> Result<(), String> {
    if args.all && !shell::is_root() {
        return Err("--all makes two virtual hosts and captures between them: run it as root".into());
    }
    let network = shell::is_root() && !args.files;
    // A plain container refuses namespaces, and so needs no packages for them.
    if network && Namespace::make_with("echo ready").is_ok() {
        crate::setup::ensure(&[Group::Network])?;
    }
    let (sluice, is_optimised) = match &args.binary {
        Some(file) => {
            (std::fs::canonicalize(file).map_err(|error| format!("--binary {}: {error}", file.display()))?, true)
        }
        None => build()?,
    };
    let folder = shell::target_folder().join("demo");
    shell::empty_folder(&folder)?;
    let mut demo = Demo { sluice, is_optimised, folder, protocol: args.protocol.clone(), started: Instant::now() };
    let source = match &args.pcap {
        Some(file) => std::fs::canonicalize(file).map_err(|error| format!("--pcap {}: {error}", file.display()))?,
        None => demo.generate(args.seed)?,
    };
    let own = args.pcap.is_none();
    demo.split(&source, args.seed, own)?;
    if demo.protocol.is_none() {
        let found = demo.json("truth.json")?["streams"][0]["protocol"].as_str().map(String::from);
        demo.protocol = found.filter(|found| found != "iex-tp");
    }
    let speed = args.speed.map_or_else(|| if own { SPEED.into() } else { "1".into() }, |x| x.to_string());
    if args.all {
        return demo.all(&speed, SILENCE_MAX);
    }
    match if network { demo.network()? } else { None } {
        Some(space) => demo.live(space, &speed, own)?,
        None => demo.run_files()?,
    }
    demo.judge(own)
}

/// The result of an earlier `cargo build --release`, or else a small build without optimisation. The flag tells the first.
fn build() -> Result<(PathBuf, bool), String> {
    let release = shell::target_folder().join("release/sluice");
    if release.exists() {
        println!("Using {}. After a change, build it again: cargo build --release", result::shown(&release));
        return Ok((release, true));
    }
    crate::setup::ensure(&[Group::Build])?;
    if !shell::target_folder().join("debug/sluice").exists() {
        println!("Building sluice without optimisation, once. This takes a few minutes.");
    }
    // In the profile of the tests, so that `cargo xtask test` reuses the dependencies. It builds our own crates again with more
    // features, so here they get the fastest build: no optimisation, and only the checks of a release.
    let mut cargo = shell::cargo(&["build", "-p", "sluice", "--no-default-features", "--features", "cli"]);
    cargo.args(["base", "feed", "store"].map(|name| format!("--config=profile.dev.package.sluice-{name}.opt-level=0")));
    for check in ["debug-assertions", "overflow-checks"] {
        // `*` means all packages outside the workspace.
        cargo.args([
            format!("--config=profile.dev.{check}=false"),
            format!("--config=profile.dev.package.'*'.{check}=true"),
        ]);
    }
    Ok((shell::built(cargo.env("CARGO_INCREMENTAL", "0"))?, false))
}

struct Demo {
    sluice: PathBuf,
    /// Only then its speed says something.
    is_optimised: bool,
    folder: PathBuf,
    /// The protocol of the feed, if it is not IEX-TP.
    protocol: Option<String>,
    started: Instant,
}

impl Demo {
    fn say(&self, what: &str) {
        println!("[{:4.1} s] {what}", self.started.elapsed().as_secs_f64());
    }

    fn sluice(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.sluice);
        command.current_dir(&self.folder).args(args).env("SLUICE_LOG", "warn");
        command
    }

    /// Runs sluice and returns its output, or its message after a failure.
    fn printed(&self, args: &[&str]) -> Result<String, String> {
        let output = self.sluice(args).output().map_err(|error| format!("{}: {error}", self.sluice.display()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(format!("sluice {}: {}", args.join(" "), last_line(&text(&output.stderr)))),
        }
    }

    fn generate(&self, seed: u64) -> Result<PathBuf, String> {
        self.say("Generating the data feed of an exchange: 200,000 messages");
        let seed = seed.to_string();
        let protocol = self.protocol.as_deref().unwrap_or("deep");
        let args = ["feed", "generate", "--protocol", protocol, "--messages", MESSAGES, "--restarts", "1", "--rate"];
        let more = [SESSION_RATE, "--seed", &seed, "--out", "session.pcapng"];
        self.printed(&[&args[..], &more].concat())?;
        Ok(self.folder.join("session.pcapng"))
    }

    fn split(&self, source: &Path, seed: u64, silence: bool) -> Result<(), String> {
        let pause = if silence { ", B also has a pause" } else { "" };
        self.say(&format!("Making copies A and B: both lose 2 % of the packets{pause}"));
        let (seed, source) = (seed.to_string(), source.to_string_lossy());
        let mut args = vec!["feed", "split", &source, "--out-dir", ".", "--loss-a", "0.02", "--loss-b", "0.02"];
        args.extend(["--delay-b", "300us", "--jitter-a", "200us", "--jitter-b", "200us", "--seed", &seed]);
        if silence {
            args.extend(["--silence-b", SILENCE]);
        }
        args.extend(self.protocol.as_deref().into_iter().flat_map(|name| ["--protocol", name]));
        self.printed(&args).map(drop)
    }

    /// Makes a virtual network, if this host allows it.
    fn network(&self) -> Result<Option<Namespace>, String> {
        self.say("Making a virtual network on this host");
        match Namespace::make() {
            Ok(space) => Ok(Some(space)),
            Err(reason) => {
                self.say(&format!("This host does not allow it: {reason}"));
                Ok(None)
            }
        }
    }

    /// With root: captures with AF_XDP on virtual interfaces in a network namespace.
    fn live(&self, space: Namespace, speed: &str, own: bool) -> Result<(), String> {
        let config = self.live_config(own)?;
        self.say("Starting sluice on it");
        let mut run = space.start(self, &["run", &config, "--report", "report.json"], "run.log")?;
        if let Err(error) = self.wait_ready(&space, &mut run) {
            run.end();
            return Err(self.failure(&error, "run.log"));
        }
        self.say(&match speed {
            "1" => "Sending both copies at their own speed".into(),
            _ => format!("Sending both copies, {speed} times faster than recorded"),
        });
        let interfaces = ["--interface", "tx-a", "--interface", "tx-b"];
        let mut args = vec!["feed", "play", "a.pcap", "b.pcap", "--speed", speed, "--silence-max", SILENCE_MAX];
        args.extend(interfaces);
        let mut player = space.start(self, &args, "play.log")?;
        let status = self.watch(&space, &mut player)?;
        if !status.success() {
            return Err(self.failure("\"sluice feed play\" failed", "play.log"));
        }
        // The arbiter waits at most for the time `hold` of the configuration.
        std::thread::sleep(Duration::from_secs(1));
        self.say("Stopping sluice and checking its store");
        run.terminate();
        let status = run.wait(PATIENCE)?;
        match status.success() {
            true => Ok(()),
            false => Err(self.failure(&format!("\"sluice run\" failed ({status})"), "run.log")),
        }
    }

    /// Waits until the player ends. On a terminal, shows how many messages sluice has stored.
    fn watch(&self, space: &Namespace, player: &mut Running) -> Result<std::process::ExitStatus, String> {
        let terminal = std::io::stdout().is_terminal();
        let mut shown = Instant::now();
        loop {
            if let Some(status) = player.child.try_wait().map_err(|error| error.to_string())? {
                if terminal {
                    print!("\r\x1b[K");
                }
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(50));
            if terminal && shown.elapsed() > Duration::from_secs(1) {
                shown = Instant::now();
                let status = space.command(self, &["stat", "--json"]).env("SLUICE_LOG", "error").output();
                let status = status.ok().and_then(|output| serde_json::from_slice::<Value>(&output.stdout).ok());
                if let Some(stored) =
                    status.as_ref().and_then(|status| status["capture"]["feeds"][0]["handed"].as_u64())
                {
                    print!("\r         {} messages stored so far", result::grouped(stored));
                    let _ = std::io::Write::flush(&mut std::io::stdout());
                }
            }
        }
    }

    /// An error with the last line of the log and the path of all of it.
    fn failure(&self, what: &str, log: &str) -> String {
        let path = result::shown(&self.folder.join(log));
        format!(
            "{what}: {}\nThe whole log: {path}. Without a virtual network: cargo xtask demo --files",
            last_line(&self.log(log))
        )
    }

    /// config/demo.toml with the protocol of the demo.
    fn config(&self) -> Result<toml::Table, String> {
        let path = shell::root().join("config/demo.toml");
        let text = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let mut config: toml::Table = text.parse().map_err(|error| format!("{}: {error}", path.display()))?;
        for feed in config.get_mut("feed").and_then(|feeds| feeds.as_array_mut()).into_iter().flatten() {
            if let (Some(feed), Some(protocol)) = (feed.as_table_mut(), &self.protocol) {
                feed.insert("protocol".into(), protocol.as_str().into());
            }
        }
        Ok(config)
    }

    /// config/demo.toml without changes for the generated session; for a capture, with its multicast groups.
    fn live_config(&self, own: bool) -> Result<String, String> {
        if own && self.protocol.is_none() {
            return Ok(shell::root().join("config/demo.toml").to_string_lossy().into_owned());
        }
        let mut config = self.config()?;
        let truth = self.json("truth.json")?;
        let groups = truth["destinations"].as_array().filter(|groups| !groups.is_empty());
        let groups = groups.ok_or("the capture contains no known feed")?;
        let groups: Vec<toml::Value> = groups.iter().filter_map(|group| Some(group.as_str()?.into())).collect();
        for feed in config.get_mut("feed").and_then(|feeds| feeds.as_array_mut()).into_iter().flatten() {
            for side in feed.get_mut("side").and_then(|sides| sides.as_array_mut()).into_iter().flatten() {
                if let Some(side) = side.as_table_mut() {
                    side.insert("groups".into(), groups.clone().into());
                }
            }
        }
        let text = toml::to_string(&config).map_err(|error| error.to_string())?;
        std::fs::write(self.folder.join("pcap.toml"), text).map_err(|error| format!("pcap.toml: {error}"))?;
        Ok("pcap.toml".into())
    }

    fn wait_ready(&self, space: &Namespace, run: &mut Running) -> Result<(), String> {
        let end = Instant::now() + PATIENCE;
        while Instant::now() < end {
            if let Ok(Some(status)) = run.child.try_wait() {
                return Err(format!("\"sluice run\" ended early ({status})"));
            }
            let mut stat = space.command(self, &["stat", "--ready"]);
            if shell::succeeds(&mut stat) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(format!("\"sluice run\" was not ready within {PATIENCE:?}"))
    }

    /// Without root: the same workers read the two captures as files.
    fn run_files(&self) -> Result<(), String> {
        self.say(match shell::is_root() {
            true => "Running sluice on both files, without a network",
            false => "Running sluice on both files; as root it uses a virtual network",
        });
        let config = self.file_config()?;
        std::fs::write(self.folder.join("files.toml"), config).map_err(|error| format!("files.toml: {error}"))?;
        self.printed(&["run", "files.toml", "--report", "report.json"]).map(drop)
    }

    /// Writes a configuration that reads both copies again, and then keeps running for its status page. Returns its path.
    fn page_config(&self) -> Result<PathBuf, String> {
        let mut config: toml::Table = self.file_config()?.parse().map_err(|error| format!("files.toml: {error}"))?;
        let inside = |name: &str| toml::Value::from(self.folder.join(name).to_string_lossy().into_owned());
        for side in config["feed"][0]["side"].as_array_mut().into_iter().flatten() {
            side["file"] = inside(side["file"].as_str().unwrap_or_default());
        }
        config["store"][0]["path"] = inside("page-store");
        config["control"]["listen"] = PAGE.into();
        // A process with only files ends after them.
        let mut ledgers = toml::toml! { core = "work" listen = "127.0.0.1:0" retention = 10 segment_bytes = "16MiB" };
        ledgers.insert("data_dir".into(), inside("page-ledgers"));
        config.insert("ledger".into(), toml::Table::from_iter([("serve".to_string(), ledgers.into())]).into());
        let path = self.folder.join("page.toml");
        shell::write(&path, &toml::to_string(&config).map_err(|error| error.to_string())?).map(|()| path)
    }

    /// config/demo.toml with files in place of interfaces, and with a control port that needs no privileges.
    fn file_config(&self) -> Result<String, String> {
        let mut config = self.config()?;
        config.remove("interface");
        // A container can have any CPUs.
        let cores = config.get_mut("core").and_then(|cores| cores.as_array_mut());
        for core in cores.into_iter().flatten().filter_map(|core| core.as_table_mut()) {
            core.remove("cpu");
        }
        let feeds =
            config.get_mut("feed").and_then(|feeds| feeds.as_array_mut()).ok_or("config/demo.toml has no feed")?;
        for feed in feeds.iter_mut().filter_map(|feed| feed.as_table_mut()) {
            let sides = feed.get_mut("side").and_then(|sides| sides.as_array_mut()).ok_or("a feed has no side")?;
            for (side, file) in sides.iter_mut().filter_map(|side| side.as_table_mut()).zip(["a.pcap", "b.pcap"]) {
                side.remove("interface");
                side.insert("source".into(), "file".into());
                side.insert("file".into(), file.into());
                side.insert("core".into(), "work".into());
                side.remove("groups");
            }
        }
        // Most hosts let a user lock 8 MiB, and the store locks its blocks.
        for store in config.get_mut("store").and_then(|stores| stores.as_array_mut()).into_iter().flatten() {
            if let Some(store) = store.as_table_mut() {
                store.insert("blocks_in_flight".into(), 4.into());
            }
        }
        config.insert("control".into(), toml::Table::from_iter([("listen".to_string(), "127.0.0.1:0".into())]).into());
        toml::to_string(&config).map_err(|error| error.to_string())
    }

    fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.join(name)).unwrap_or_default()
    }

    fn json(&self, name: &str) -> Result<Value, String> {
        let path = self.folder.join(name);
        let text = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
    }
}

/// The last line that is not empty. Programs write there why they failed.
fn last_line(text: &str) -> &str {
    text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("it printed nothing").trim()
}
