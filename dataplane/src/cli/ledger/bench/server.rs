//! The server of a loopback run: in this process, or in its own process behind a link.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::net::namespace::Namespace;
use sluice_base::sys::process::signal::{Signal, Signals};
use sluice_base::sys::process::spawn;
use sluice_base::sys::{clock, random};
use sluice_ledger::counters::FanoutCounter;
use sluice_ledger::source::Source;
use sluice_ledger::source::captive::{self, CaptiveSettings};
use sluice_ledger::source::pipe::{self, PipeSettings};
use sluice_runtime::config;

use super::clock as offset;
use super::link::Link;
use super::settings::Settings;
use crate::cli::ledger::server::Running;
use crate::cli::{Exit, Failure, Outcome};

/// Longest time for a server to start or to end.
const PATIENCE_NS: i64 = 30_000_000_000;
/// How often its state is checked meanwhile.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// A given directory, or a temporary one that is deleted at the end.
pub struct Folder {
    path: PathBuf,
    ours: bool,
}

impl Folder {
    /// `named`, or else a new temporary directory.
    pub fn new(named: Option<&Path>) -> Result<Folder, Failure> {
        if let Some(path) = named {
            return Ok(Folder { path: path.into(), ours: false });
        }
        let random =
            u64::from_le_bytes(random::bytes().map_err(|error| Failure::host(format!("random bytes: {error}")))?);
        let path = std::env::temp_dir().join(format!("sluice-bench-{random:016x}"));
        std::fs::create_dir(&path).map_err(|error| Failure::host(format!("{}: {error}", path.display())))?;
        Ok(Folder { path, ours: true })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.ours
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!("{}: {error}: delete it yourself", self.path.display());
        }
    }
}

/// Reads the CPU time of the server.
#[derive(Clone, Copy, Default)]
pub struct CpuMeter {
    process: Option<u32>,
}

impl CpuMeter {
    /// CPU time of a server with its own process, ns.
    pub fn server_ns(&self) -> Option<i64> {
        self.process.and_then(clock::process_cpu_of)
    }
}

pub enum Server {
    /// In this process.
    Inside(Box<LocalServer>),
    /// In its own process, behind a link.
    Linked(LinkedServer),
}

impl Server {
    /// Starts the server that the flags describe.
    pub fn start(settings: &Settings) -> Result<Server, Failure> {
        match &settings.args.link {
            Some(rate) => LinkedServer::start(rate).map(Server::Linked),
            None => {
                let inside = LocalServer::start(settings, ([127, 0, 0, 1], 0).into())?;
                Ok(Server::Inside(Box::new(inside)))
            }
        }
    }

    /// The server's address.
    pub fn url(&self) -> String {
        let address = match self {
            Server::Inside(inside) => inside.running.address(),
            Server::Linked(linked) => linked.link.address(),
        };
        format!("ws://{address}")
    }

    /// The meter for its CPU time.
    pub fn meter(&self) -> CpuMeter {
        match self {
            Server::Inside(_) => CpuMeter::default(),
            Server::Linked(linked) => CpuMeter { process: Some(linked.child.id()) },
        }
    }

    /// The network namespace of the clients, if they have their own.
    pub fn client_host(&self) -> Option<Arc<Namespace>> {
        match self {
            Server::Inside(_) => None,
            Server::Linked(linked) => Some(linked.link.client()),
        }
    }

    /// Whether this many ledgers are stored. In this process also: whether all of them are on the disk.
    fn is_filled(&self, count: u32) -> bool {
        let count = u64::from(count);
        match self {
            Server::Inside(inside) => {
                inside.get(FanoutCounter::Latest) >= count && inside.get(FanoutCounter::MemoryBytes) == 0
            }
            Server::Linked(linked) => {
                let url = self.url();
                let health = linked.link.client().run(|| offset::health(&url)).ok().flatten();
                health.is_some_and(|health| health["latest"].as_u64() >= Some(count))
            }
        }
    }

    /// Waits until `count` ledgers are stored. Returns whether a signal came first.
    pub fn await_filled(&self, count: u32, signals: &Signals) -> Result<bool, Failure> {
        loop {
            if let Some(what) = self.fault() {
                return Err(Failure::host(what));
            }
            if self.is_filled(count) {
                return Ok(false);
            }
            match signals.wait(CHECK_EVERY) {
                Ok(Some(Signal::Stop)) => return Ok(true),
                Ok(_) => {}
                Err(error) => return Err(Failure::host(format!("waiting for signals: {error}"))),
            }
        }
    }

    /// The error that stopped the server.
    pub fn fault(&self) -> Option<String> {
        match self {
            Server::Inside(inside) => inside.fault(),
            Server::Linked(linked) => linked.fault(),
        }
    }

    /// Stops the server and deletes its files. Returns how many chunks it sent raw because the encoders were behind.
    pub fn stop(self) -> Result<u64, Failure> {
        match self {
            Server::Inside(inside) => inside.stop(),
            Server::Linked(linked) => linked.stop(),
        }
    }
}

/// The server's process, behind a link.
pub struct LinkedServer {
    child: Child,
    /// The server's process ends when this pipe closes, so it never outlives this process.
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
    link: Link,
}

impl LinkedServer {
    fn start(rate: &str) -> Result<LinkedServer, Failure> {
        let link = Link::new(rate)?;
        let mut command = spawn::command("/proc/self/exe");
        command.args(std::env::args_os().skip(1)).arg("--as-server").arg(link.address().to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child =
            link.spawn(command).map_err(|error| Failure::host(format!("--link: the server's process: {error}")))?;
        let stdin = child.stdin.take();
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let mut linked = LinkedServer { child, stdin, stdout, link };
        // It prints a line when it listens. Without the line, its standard error has the reason.
        if linked.line().is_some() {
            return Ok(linked);
        }
        let status = linked.end()?;
        Err(Failure::host(format!("--link: the server's process ended: {status}")))
    }

    /// The next line of its output; `None` at the end.
    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.stdout.read_line(&mut line).ok().filter(|&bytes| bytes > 0).map(|_| line)
    }

    fn fault(&self) -> Option<String> {
        // A process that has ended stays a zombie until this process waits for it.
        let state = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap_or_default();
        let state = state.rsplit_once(')').and_then(|(_, rest)| rest.trim_start().chars().next());
        (!matches!(state, Some('R' | 'S' | 'D' | 'T' | 't'))).then(|| "the server's process has ended".into())
    }

    fn stop(mut self) -> Result<u64, Failure> {
        let status = self.end()?;
        // Its last line is still in the pipe.
        let raw_fallbacks = self.line().and_then(|line| line.trim().parse().ok());
        match (status.success(), raw_fallbacks) {
            (true, Some(raw_fallbacks)) => Ok(raw_fallbacks),
            _ => Err(Failure::host(format!("the server's process: {status}"))),
        }
    }

    fn end(&mut self) -> Result<std::process::ExitStatus, Failure> {
        drop(self.stdin.take());
        let end = clock::monotonic_ns() + PATIENCE_NS;
        let failed = |error| Failure::host(format!("waiting for the server's process: {error}"));
        while clock::monotonic_ns() < end {
            if let Some(status) = self.child.try_wait().map_err(failed)? {
                return Ok(status);
            }
            clock::sleep(CHECK_EVERY);
        }
        self.child.kill().map_err(failed)?;
        self.child.wait().map_err(failed)
    }
}

impl Drop for LinkedServer {
    fn drop(&mut self) {
        // If it has ended already, there is nothing to do.
        if !matches!(self.child.try_wait(), Ok(Some(_))) {
            drop(self.stdin.take());
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// The server in this process.
pub struct LocalServer {
    running: Running,
    /// Its files. They are deleted after the cores have ended.
    folder: Folder,
}

impl LocalServer {
    fn start(settings: &Settings, listen: SocketAddr) -> Result<LocalServer, Failure> {
        let folder = Folder::new(None)?;
        let config = settings.config(listen, folder.path().into());
        let findings: Vec<String> =
            config::check(&config).iter().map(|finding| format!("{}: {}", finding.key, finding.what)).collect();
        if !findings.is_empty() {
            return Err(Failure::usage(findings.join("; ")));
        }
        Ok(LocalServer { running: Running::start(&config, true)?, folder })
    }

    fn get(&self, counter: FanoutCounter) -> u64 {
        self.running.status().fanout.get(counter)
    }

    fn fault(&self) -> Option<String> {
        let failed = || self.running.ended()?.err().map(|why| format!("the source failed: {why}"));
        self.running.fault().or_else(failed)
    }

    /// As [`Server::stop`].
    fn stop(self) -> Result<u64, Failure> {
        let LocalServer { running, folder } = self;
        let status = running.status().clone();
        running.stop()?;
        drop(folder);
        Ok(status.fanout.get(FanoutCounter::RawFallbacks))
    }
}

/// Runs the server's process until standard input ends. It prints its address, and at the end its counter.
pub fn child(settings: &Settings, address: SocketAddr) -> Outcome {
    // Only the parent process handles an interrupt from the terminal.
    let _signals = Signals::take().map_err(|error| Failure::host(format!("signalfd: {error}")))?;
    let server = LocalServer::start(settings, address)?;
    let mut output = std::io::stdout();
    // If its output is closed, standard input has ended too.
    let _ = writeln!(output, "{}", server.running.address());
    let mut nothing = [0; 64];
    while std::io::stdin().read(&mut nothing).is_ok_and(|bytes| bytes > 0) {}
    let fault = server.fault();
    let raw_fallbacks = server.stop()?;
    let _ = writeln!(output, "{raw_fallbacks}");
    fault.map_or(Ok(Exit::Done), |what| Err(Failure::host(what)))
}

/// The source of a local run. `storage` is the directory of stellar-core's files.
pub fn source(settings: &Settings, storage: &Path) -> Result<Box<dyn Source>, Failure> {
    let args = &settings.args;
    let (pipe_bytes, cpus) = (args.pipe_size.0 as usize, Vec::new());
    let passphrase = args.network_passphrase.clone();
    if let Some(command) = args.pipe_cmd.clone() {
        return Ok(pipe::open(&PipeSettings { command, pipe_bytes, passphrase, cpus }));
    }
    let core = CaptiveSettings {
        binary: args.core_binary.clone(),
        config: args.core_config.clone(),
        archives: args.history_archive_urls.clone(),
        storage: storage.into(),
        start: args.start,
        passphrase,
        pipe_bytes,
        cpus,
    };
    captive::open(&core).map_err(|error| Failure::usage(error.to_string()))
}
