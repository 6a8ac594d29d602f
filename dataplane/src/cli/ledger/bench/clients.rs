//! The clients of a run. Each has a thread that follows the stream. The CSV has the ledgers of the first one.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use sluice_base::sys::clock;
use sluice_base::sys::net::namespace::Namespace;
use sluice_base::sys::process::cpu;
use sluice_base::sys::process::signal::{Signal, Signals};
use sluice_ledger::bench::payload::{self, Mismatch, Synthetic};
use sluice_ledger::bench::sample::{Sample, Sampler};
use sluice_ledger::bench::summary::{Clock, Cpu, Measured, Mode};
use sluice_ledger::client::assemble::{AssemblyError, StreamError};
use sluice_ledger::client::follow::{Cancel, FollowError, FollowSettings, Follower};
use sluice_ledger::client::token as bearer;
use sluice_ledger::client::{ClientError, files};
use sluice_ledger::source::generator::PayloadKind;
use sluice_runtime::config::LedgerSpin;

use super::clock as offset;
use super::server::{CpuMeter, Server};
use super::settings::Settings;
use crate::cli::{Exit, Failure};

/// How often the control thread checks for the end and shows the progress.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for the clients after a signal.
const CANCEL_MAX: Duration = Duration::from_millis(600);
/// Reserved samples, so that no vector grows during a run of usual length.
const SAMPLES_RESERVED: usize = 16_384;
/// For ledgers of an unknown size, each client provides this much memory, and all together at most that much.
const LARGE_LEDGER_BYTES: usize = 16 << 20;
const CROWD_BYTES_MAX: usize = 1 << 30;

#[derive(Default)]
struct Client {
    samples: Vec<Sample>,
    verified: u64,
    /// CPU time of the client's thread between the first and the last ledger.
    cpu_ns: i64,
    /// The CPU times after the first and after the last ledger.
    marks: Option<(CpuTimes, CpuTimes)>,
    failed: Option<ClientFailure>,
}

/// CPU time so far.
#[derive(Clone, Copy)]
struct CpuTimes {
    own_ns: i64,
    server_ns: Option<i64>,
    machine_ns: Option<i64>,
}

/// Why a client ended early.
#[derive(Debug, thiserror::Error)]
enum ClientFailure {
    #[error(transparent)]
    Follow(#[from] FollowError),
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error(transparent)]
    Dump(#[from] files::DumpError),
    #[error("{0}")]
    Host(String),
}

impl ClientFailure {
    fn is_checksum(&self) -> bool {
        let ClientFailure::Follow(FollowError::Stream { source: ClientError::Stream(error), .. }) = self else {
            return false;
        };
        matches!(error, StreamError::Protocol(AssemblyError::Checksum { .. }))
    }

    fn exit(&self) -> Exit {
        match self {
            ClientFailure::Follow(FollowError::Url(_) | FollowError::Tls { .. } | FollowError::Authorization) => {
                Exit::Usage
            }
            ClientFailure::Follow(FollowError::Stream { source: ClientError::Refused { status, .. }, .. })
                if *status < 500 =>
            {
                Exit::Usage
            }
            ClientFailure::Follow(FollowError::Stream { .. } | FollowError::OtherHistory { .. })
            | ClientFailure::Mismatch(_) => Exit::Difference,
            ClientFailure::Follow(_) | ClientFailure::Dump(_) | ClientFailure::Host(_) => Exit::Host,
        }
    }
}

/// Runs the clients, and in mode `loopback` the server.
pub fn run(settings: &Settings) -> Result<(Measured, Option<Failure>), Failure> {
    // Before the signals are taken, because a server that does not answer delays this.
    let clock = match settings.mode {
        Mode::Loopback => Clock::Same,
        _ => offset::offset(&settings.args.url),
    };
    let signals = Signals::take().map_err(|error| Failure::host(format!("signalfd: {error}")))?;
    let server = match settings.mode {
        Mode::Loopback => Some(Server::start(settings)?),
        _ => None,
    };
    let url = server.as_ref().map_or_else(|| settings.args.url.clone(), Server::url);
    let mut interrupted = match &server {
        Some(server) if settings.args.replay => server.await_filled(settings.count.unwrap_or(0), &signals)?,
        _ => false,
    };
    let crowd = ClientThreads::start(settings, &url, server.as_ref())?;
    if interrupted {
        crowd.cancel();
    }
    let bar = progress(settings.count);
    let (mut fault, mut interrupted_for) = (None, Duration::ZERO);
    while !crowd.has_ended() {
        interrupted_for += if interrupted { CHECK_EVERY } else { Duration::ZERO };
        // Nothing cancels a connection attempt. Without a server of its own, the command has nothing to clean up.
        if server.is_none() && interrupted_for > CANCEL_MAX {
            let message = format!("ledger bench: interrupted while connecting to {url}");
            return Err(Failure { message, exit: Exit::Damage });
        }
        match signals.wait(CHECK_EVERY) {
            Ok(Some(Signal::Stop)) => {
                interrupted = true;
                crowd.cancel();
            }
            Ok(_) => {}
            Err(error) => return Err(Failure::host(format!("waiting for signals: {error}"))),
        }
        if let Some(what) = server.as_ref().and_then(Server::fault)
            && fault.is_none()
        {
            fault = Some(what);
            crowd.cancel();
        }
        bar.set_position(u64::from(crowd.arrived.load(Ordering::Relaxed)));
    }
    bar.finish_and_clear();
    // After a failure the other clients would wait for ever.
    crowd.cancel();
    let clients = crowd.join();
    let (raw_fallbacks, stopped) = match server.map(Server::stop) {
        Some(Ok(raw_fallbacks)) => (Some(raw_fallbacks), Ok(())),
        Some(Err(late)) => (None, Err(late)),
        None if interrupted => (None, Ok(())),
        None => (offset::health(&url).and_then(|health| health["raw_fallbacks"].as_u64()), Ok(())),
    };
    let (mut measured, mut failed) = gather(settings, clients, interrupted);
    (measured.clock, measured.raw_fallbacks) = (Some(clock), raw_fallbacks);
    if let Some(what) = fault {
        measured.ended_by = Some(what.clone());
        failed = Some(Failure::host(what));
    }
    if let Err(late) = stopped {
        failed.get_or_insert(late);
    }
    Ok((measured, failed))
}

/// Joins the measurements of all clients.
fn gather(settings: &Settings, mut clients: Vec<Client>, interrupted: bool) -> (Measured, Option<Failure>) {
    let checksum_failures = clients.iter().filter_map(|client| client.failed.as_ref()).filter(|why| why.is_checksum());
    let checksum_failures = checksum_failures.count() as u64;
    let own = |why: &ClientFailure| matches!(why, ClientFailure::Follow(FollowError::Cancelled));
    let broken = clients.iter_mut().filter_map(|client| client.failed.take()).find(|why| !own(why));
    let client_ns: i64 = clients.iter().map(|client| client.cpu_ns).sum();
    let first = clients.remove(0);
    let cpu = first.marks.filter(|_| settings.args.cpu || settings.args.json).map(|(begin, end)| {
        let process_ns = end.own_ns - begin.own_ns;
        let server_ns = match (begin.server_ns, end.server_ns) {
            // The server is another process.
            (Some(begin), Some(end)) => Some(end - begin),
            _ if settings.mode == Mode::Loopback => Some((process_ns - client_ns).max(0)),
            _ => None,
        };
        let machine_ns = end.machine_ns.zip(begin.machine_ns).map(|(end, begin)| end - begin);
        Cpu { ledgers: (first.samples.len() as u64).saturating_sub(1), server_ns, client_ns, machine_ns }
    });
    let failed = broken.map(|why| Failure { message: why.to_string(), exit: why.exit() });
    let ended_by = match (&failed, interrupted) {
        (Some(failure), _) => Some(failure.message.clone()),
        (None, true) => Some("interrupted".into()),
        (None, false) => None,
    };
    let measured = Measured {
        mode: settings.mode,
        samples: first.samples,
        others: clients.into_iter().map(|client| client.samples).collect(),
        window_ns: settings.window.map(|window| window.nanos()),
        checksum_failures,
        verified: settings.args.verify.then_some(first.verified),
        raw_fallbacks: None,
        cpu: cpu.filter(|cpu| cpu.ledgers > 0),
        clock: None,
        ended_by,
    };
    (measured, failed)
}

/// A progress bar, only on a terminal.
fn progress(count: Option<u32>) -> ProgressBar {
    let bar = count.map_or_else(ProgressBar::new_spinner, |count| ProgressBar::new(u64::from(count)));
    if !std::io::stderr().is_terminal() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos} ledgers, {elapsed}") {
        bar.set_style(style);
    }
    bar
}

struct ClientThreads {
    threads: Vec<JoinHandle<Client>>,
    cancels: Vec<Cancel>,
    /// Ledgers of the first client.
    arrived: Arc<AtomicU32>,
    /// A client has failed. `Relaxed` is enough: joining the threads orders the rest.
    failed: Arc<AtomicBool>,
}

impl ClientThreads {
    fn start(settings: &Settings, url: &str, server: Option<&Server>) -> Result<ClientThreads, Failure> {
        let arrived = Arc::new(AtomicU32::new(0));
        let follow = follow_settings(settings)?;
        let mut crowd = ClientThreads { threads: Vec::new(), cancels: Vec::new(), arrived, failed: Arc::default() };
        for index in 0..settings.args.subscribers {
            let follower = Follower::new(url, settings.range, follow.clone());
            let mut follower = follower.map_err(|error| Failure::usage(error.to_string()))?;
            if index > 0 {
                follower.expect_bytes(ready_bytes(settings));
            }
            crowd.cancels.push(follower.canceller());
            let seat = ClientThread {
                first: index == 0,
                cpu: settings.client_cpu,
                count: settings.count,
                arrived: crowd.arrived.clone(),
                failed: crowd.failed.clone(),
                verifier: (settings.args.verify && index == 0).then(|| Verifier::new(settings)).transpose()?,
                meter: server.map(Server::meter).unwrap_or_default(),
                machine: settings.args.cpu,
                host: server.and_then(Server::client_host),
            };
            let thread = std::thread::Builder::new().name(format!("client-{index}"));
            let thread = thread.spawn(move || seat.run(follower));
            crowd.threads.push(thread.map_err(|error| Failure::host(format!("client {index}: no thread: {error}")))?);
        }
        Ok(crowd)
    }

    fn cancel(&self) {
        self.cancels.iter().for_each(Cancel::cancel);
    }

    /// After a failure of one client the others have nothing to wait for.
    fn has_ended(&self) -> bool {
        self.failed.load(Ordering::Relaxed) || self.threads.iter().all(JoinHandle::is_finished)
    }

    fn join(self) -> Vec<Client> {
        let panicked =
            |_| Client { failed: Some(ClientFailure::Host("a client panicked".into())), ..Client::default() };
        self.threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect()
    }
}

/// The memory that each further client provides before its first ledger. Else that ledger would measure their page faults.
fn ready_bytes(settings: &Settings) -> usize {
    let args = &settings.args;
    let is_generated = settings.mode == Mode::Loopback && args.file_dir.is_none() && args.pipe_cmd.is_none();
    match is_generated {
        true => args.synthetic_size.0 as usize,
        false => LARGE_LEDGER_BYTES.min(CROWD_BYTES_MAX / args.subscribers as usize),
    }
}

fn follow_settings(settings: &Settings) -> Result<FollowSettings, Failure> {
    let token = settings.args.token_file.as_deref().map(bearer::read).transpose();
    // A lost connection ends the measurement. Many clients do not have one CPU each to spin on.
    let spin = settings.args.spin == LedgerSpin::Open && settings.args.subscribers == 1;
    Ok(FollowSettings {
        retry_for: Some(Duration::ZERO),
        authorization: token.map_err(|error| Failure::usage(error.to_string()))?,
        authorities: settings.args.ca.clone(),
        flows: usize::from(settings.args.flows),
        spin,
        ..FollowSettings::default()
    })
}

struct ClientThread {
    first: bool,
    cpu: Option<usize>,
    count: Option<u32>,
    arrived: Arc<AtomicU32>,
    failed: Arc<AtomicBool>,
    verifier: Option<Verifier>,
    meter: CpuMeter,
    machine: bool,
    host: Option<Arc<Namespace>>,
}

impl ClientThread {
    fn run(self, follower: Follower) -> Client {
        let failed = self.failed.clone();
        let client = self.sit(follower);
        failed.fetch_or(client.failed.is_some(), Ordering::Relaxed);
        client
    }

    fn sit(mut self, mut follower: Follower) -> Client {
        let mut client = Client::default();
        client.samples.reserve(SAMPLES_RESERVED);
        if let Some(host) = &self.host
            && let Err(error) = host.enter()
        {
            client.failed = Some(ClientFailure::Host(format!("entering the link's namespace: {error}")));
            return client;
        }
        if let Some(cpu) = self.cpu
            && !cpu::pin(cpu)
        {
            client.failed = Some(ClientFailure::Host(format!("cannot pin to cpu {cpu}")));
            return client;
        }
        if let Err(why) = self.follow(&mut follower, &mut client) {
            client.failed = Some(why);
        }
        client
    }

    fn follow(&mut self, follower: &mut Follower, client: &mut Client) -> Result<(), ClientFailure> {
        let mut sampler = Sampler::new(clock::monotonic_ns());
        let mut cpu_begin_ns = 0;
        while let Some(received) = follower.next()? {
            let ledger = &received.ledger;
            client.samples.push(sampler.streamed(ledger, received.received_ns, clock::monotonic_ns()));
            if let Some(verifier) = &mut self.verifier {
                verifier.verify(ledger.sequence, ledger.bytes)?;
                client.verified += 1;
            }
            let cpu_ns = clock::thread_cpu_ns();
            if client.samples.len() == 1 {
                cpu_begin_ns = cpu_ns;
            }
            client.cpu_ns = cpu_ns - cpu_begin_ns;
            if self.first {
                let mark = self.mark();
                client.marks = Some((client.marks.map_or(mark, |(begin, _)| begin), mark));
                self.arrived.store(client.samples.len() as u32, Ordering::Relaxed);
            }
            if self.count.is_some_and(|count| client.samples.len() >= count as usize) {
                follower.stop();
            }
        }
        Ok(())
    }

    fn mark(&self) -> CpuTimes {
        CpuTimes {
            own_ns: clock::process_cpu_ns(),
            server_ns: self.meter.server_ns(),
            machine_ns: self.machine.then(cpu::busy_ns).flatten(),
        }
    }
}

/// The ledgers to compare with.
enum Verifier {
    Synthetic(Synthetic),
    Dump { directory: std::path::PathBuf, first: u32, ledgers: u32 },
}

impl Verifier {
    fn new(settings: &Settings) -> Result<Verifier, Failure> {
        if let Some(directory) = &settings.args.file_dir {
            let bounds = files::bounds(directory).map_err(|error| Failure::usage(format!("--file-dir {error}")))?;
            return Ok(Verifier::Dump {
                directory: directory.clone(),
                first: bounds.0,
                ledgers: bounds.1 - bounds.0 + 1,
            });
        }
        let shape = if settings.is_compressible() { PayloadKind::Compressible } else { PayloadKind::Noise };
        let bytes = (settings.mode == Mode::Loopback).then_some(settings.args.synthetic_size.0 as usize);
        Ok(Verifier::Synthetic(Synthetic::new(shape, bytes)))
    }

    fn verify(&mut self, sequence: u32, found: &[u8]) -> Result<(), ClientFailure> {
        match self {
            Verifier::Synthetic(synthetic) => synthetic.verify(sequence, found)?,
            Verifier::Dump { directory, first, ledgers } => {
                let sent = files::read(directory, *first + (sequence - 1) % *ledgers)?;
                payload::compare(sequence, found, &sent)?;
            }
        }
        Ok(())
    }
}
