//! `sluice feed answer`: sends lost messages again from a store.

use std::collections::HashSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::net::datagrams::AnsweringSocket;
use sluice_base::sys::net::tcp;
use sluice_base::sys::process::signal::Signal;
use sluice_base::units::counted;
use sluice_history::history::answer::{Answer, RequestServer};
use sluice_runtime::values::{self, path_argument};
use sluice_store::StoreError;
use sluice_store::scan::Damage;

use crate::cli::insecure_flag::InsecureFlag;
use crate::cli::{Exit, Failure, Outcome, take_signals};
use crate::offline::shown::failure;

/// How often it checks for signals.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Most damaged parts that get a line.
const DAMAGE_LOGGED_MAX: usize = 100;

/// Arguments of `sluice feed answer`.
///
/// Set this server as `[feed.recover] server` on another capture host. That host then requests the messages that all its sides have
/// lost. Two hosts can do this for each other, so each fills the gaps of the other's store.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The store of a MoldUDP64 feed. It can be written at the same time. The command waits for a store that does not exist yet.
    #[arg(value_parser = path_argument())]
    pub store: PathBuf,
    /// The address for requests (UDP). For other hosts it needs --insecure.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:17000", value_parser = values::listen)]
    pub listen: std::net::SocketAddr,
    #[command(flatten)]
    insecure: InsecureFlag,
    /// Answer only from streams whose name contains this text, or of this multicast group. Needed when several channels share a
    /// session.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub stream: String,
    /// Exit with code 0 even if requests asked for damaged or missing parts of the store.
    #[arg(long)]
    pub partial: bool,
}

/// Requests by their result.
#[derive(Default)]
struct Counts {
    requests: u64,
    messages: u64,
    nothing: u64,
    ambiguous: u64,
    invalid: u64,
    /// Requests that met damage, with or without an answer.
    damaged: u64,
    /// The damage that has a line in the log.
    logged: HashSet<String>,
}

impl Counts {
    /// Counts a request that met damage, and logs each damaged part once.
    fn note(&mut self, damage: &[Damage]) {
        self.damaged += u64::from(!damage.is_empty());
        for text in damage.iter().map(Damage::to_string) {
            if self.logged.len() < DAMAGE_LOGGED_MAX && !self.logged.contains(&text) {
                eprintln!("sluice: requested messages cannot be read: {text}");
                self.logged.insert(text);
            }
        }
    }
}

/// Whether the store has no segment, or does not exist. Its capture makes it at its start.
fn is_absent(error: &StoreError) -> bool {
    match error {
        StoreError::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
        error => matches!(error, StoreError::NoStore(_)),
    }
}

/// Answers a request. Waits for a store that does not exist yet, or was removed.
fn answer(
    args: &Args,
    server: &mut Option<RequestServer>,
    request: &[u8],
    packet: &mut Vec<u8>,
) -> Result<Answer, Failure> {
    let answered = match &mut *server {
        Some(server) => server.answer(request, packet),
        none => RequestServer::open(&args.store, &args.stream).and_then(|new| none.insert(new).answer(request, packet)),
    };
    match answered {
        Err(error) if is_absent(&error) => {
            if server.take().is_some() {
                eprintln!("sluice: {error}: until the store is back, requests get no answer");
            }
            Ok(Answer::Nothing)
        }
        answered => answered.map_err(failure),
    }
}

/// Opens the store. `None`: its capture has not made it yet.
fn open(args: &Args) -> Result<Option<RequestServer>, Failure> {
    // Without the directory above it, the path is more probably a mistake.
    let has_parent = || args.store.parent().is_some_and(|parent| parent.as_os_str().is_empty() || parent.is_dir());
    match RequestServer::open(&args.store, &args.stream) {
        Ok(server) => Ok(Some(server)),
        Err(StoreError::NoStore(_)) => Ok(None),
        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound && has_parent() => Ok(None),
        Err(error) => Err(failure(error)),
    }
}

/// Runs the command until a signal ends it.
pub fn run(args: Args) -> Outcome {
    args.insecure.check(args.listen)?;
    let mut server = open(&args)?;
    let failed =
        |error: io::Error| Failure::host(format!("--listen {}: {error}; {}", args.listen, tcp::unbound(&error)));
    let mut socket = AnsweringSocket::bind(args.listen, LOOK_EVERY).map_err(failed)?;
    let address = socket.address().map_err(failed)?;
    let signals = take_signals()?;
    if !server.as_ref().is_some_and(RequestServer::has_streams) {
        let named =
            if args.stream.is_empty() { String::new() } else { format!(" whose name contains {:?}", args.stream) };
        let store = args.store.display();
        eprintln!("sluice: {store} has no MoldUDP64 stream{named} yet: until then, requests get no answer");
    }
    println!("answering requests from {} at {address}", args.store.display());
    io::stdout().flush().map_err(|error| Failure::host(format!("stdout: {error}")))?;
    let mut counts = Counts::default();
    // One byte more than a request, to find datagrams that are too long.
    let (mut request, mut packet) = ([0; 21], Vec::new());
    loop {
        match signals.wait(Duration::ZERO) {
            Ok(Some(Signal::Stop)) => break,
            Ok(_) => {}
            Err(error) => return Err(Failure::host(format!("waiting for signals: {error}"))),
        }
        let look_ns = clock::monotonic_ns() + LOOK_EVERY.as_nanos() as i64;
        while clock::monotonic_ns() < look_ns {
            let Some((bytes, client)) = socket.receive(&mut request) else { break };
            counts.requests += 1;
            let answer = answer(&args, &mut server, &request[..bytes], &mut packet)?;
            counts.note(server.as_ref().map_or(&[], RequestServer::damage));
            match answer {
                Answer::Messages(count) => {
                    counts.messages += u64::from(count);
                    // The client requests lost answers again.
                    let _ = socket.answer(&client, &packet);
                }
                Answer::Nothing => counts.nothing += 1,
                Answer::Ambiguous => {
                    if counts.ambiguous == 0 {
                        eprintln!(
                            "sluice: several streams of this session have different messages with the requested sequence numbers: choose one with --stream"
                        );
                    }
                    counts.ambiguous += 1;
                }
                Answer::Invalid => counts.invalid += 1,
            }
        }
    }
    let Counts { requests, messages, nothing, ambiguous, invalid, damaged, .. } = counts;
    println!(
        "{}, {} sent; without an answer: {nothing} not in the store, {ambiguous} ambiguous, {invalid} invalid",
        counted(requests, "request"),
        counted(messages, "message"),
    );
    if damaged == 0 {
        return Ok(Exit::Done);
    }
    let requests = counted(damaged, "request");
    eprintln!("sluice: {requests} met damaged or missing parts of the store: \"sluice store verify\" names them");
    Ok(if args.partial { Exit::Done } else { Exit::Damage })
}
