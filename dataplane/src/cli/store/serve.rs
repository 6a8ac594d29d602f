//! `sluice store serve`: answers queries and exports over HTTP.

use std::io::{self, ErrorKind, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use connection::Connection;

use crate::cli::{Exit, Failure, Outcome, take_signals};
use crate::config::{self, AccessFlags, Config, Control, Core, KeyNames, Ledger, LedgerServe, Listen};
use crate::ledger::reload::Reload;
use crate::store::Reader;
use crate::sys::clock;
use crate::sys::net::tcp;
use crate::sys::process::signal::Signal;
use crate::sys::process::{cpu, host};
use crate::values::path_argument;

mod answer;
mod connection;

/// How often it checks for signals and clients.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Connections besides those with records: the search page, and clients that are asked to try again. Further clients are disconnected
/// without an answer.
const REFUSED_MAX: usize = 64;

/// Arguments of `sluice store serve`.
///
/// `GET /records` takes the arguments of `store query` and `store export` as its query, for example
/// `/records?format=jsonl&time=2024-03-15`. An answer that was cut off is continued with `arrival=N..`, where N is one more than the last
/// `arrival` received. `GET /` is a search page for a browser.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// The address for clients. For other hosts it needs --cert, --key and --tokens, or --insecure.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8463")]
    pub listen: Listen,
    /// TLS and tokens.
    #[command(flatten)]
    pub access: AccessFlags,
    /// The most answers at a time. Further clients are asked to try again.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub clients: u16,
}

/// Reads the certificate and the tokens, by the rules of `ledger serve`.
fn access(args: &Args) -> Result<Reload, Failure> {
    let serve = LedgerServe { listen: args.listen, ..LedgerServe::clone(&args.access.0) };
    let loaded = Reload::load(&serve);
    let (cores, ledger) = (vec![Core::new(serve.core.clone(), 0)], Ledger { serve: Some(serve) });
    let names = KeyNames::Flags(&[]);
    let config = Config { cores, ledger, control: Control::none(), names, ..Config::default() };
    let findings: Vec<String> = config::check(&config).iter().map(|finding| finding.text(names)).collect();
    if !findings.is_empty() {
        return Err(Failure::usage(findings.join("\nsluice: ")));
    }
    loaded.map_err(|errors| {
        let lines: Vec<String> = errors.iter().map(|error| format!("--{}: {error}", error.key())).collect();
        Failure::usage(lines.join("\nsluice: "))
    })
}

fn bind(listen: Listen) -> Result<TcpListener, Failure> {
    let mut refused = None;
    for address in listen.candidates() {
        match TcpListener::bind(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => refused = refused.or(Some(format!("--listen {listen}: {error}; {}", tcp::unbound(&error)))),
        }
    }
    Err(Failure::host(refused.unwrap_or_default()))
}

/// Counts a connection or an answer as long as it lasts.
struct Place(Arc<AtomicUsize>);

impl Place {
    /// `None`: there are `most` already.
    fn take(places: &Arc<AtomicUsize>, most: usize) -> Option<Place> {
        let (before, place) = (places.fetch_add(1, Ordering::Relaxed), Place(Arc::clone(places)));
        (before < most).then_some(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Shared by all answers.
struct Served {
    store: PathBuf,
    access: Reload,
    own_names: Vec<String>,
    /// Answers with records, now and at most. The search page takes no place.
    answers: Arc<AtomicUsize>,
    answers_max: usize,
}

/// Runs the command until a signal ends it.
pub fn run(args: Args) -> Outcome {
    let access = access(&args)?;
    // Fail now if the store cannot be read, not for each client.
    Reader::open(&args.path).map_err(super::failure)?;
    let listener = bind(args.listen)?;
    let failed = |error: io::Error| Failure::host(format!("--listen: {error}"));
    listener.set_nonblocking(true).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let signals = take_signals()?;
    // A capture that writes the store has priority.
    cpu::lower_priority();
    access.warn();
    let scheme = if args.access.0.cert.is_some() { "https" } else { "http" };
    println!("serving {} at {scheme}://{address}/records", args.path.display());
    io::stdout().flush().map_err(|error| Failure::host(format!("stdout: {error}")))?;
    let served = Arc::new(Served {
        store: args.path.clone(),
        access: access.clone(),
        own_names: vec![host::name()],
        answers: Arc::default(),
        answers_max: args.clients.into(),
    });
    let connections = Arc::default();
    loop {
        match signals.wait(LOOK_EVERY) {
            Ok(Some(Signal::Stop)) => return Ok(Exit::Done),
            Ok(Some(Signal::Reload)) => access.reload(),
            Ok(None) => {}
            Err(error) => return Err(Failure::host(format!("waiting for signals: {error}"))),
        }
        loop {
            let stream = match listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The client has already left, or there is no free descriptor: the next loop iteration tries again.
                Err(_) => break clock::sleep(LOOK_EVERY),
            };
            let Some(place) = Place::take(&connections, served.answers_max + REFUSED_MAX) else { continue };
            let served = Arc::clone(&served);
            let answering = move || {
                let _place = place;
                let Ok(connection) = Connection::accept(stream, &served.access) else { return };
                served.answer(connection);
            };
            // If no thread can start, the client is disconnected.
            let _ = std::thread::Builder::new().name("sluice-answer".into()).spawn(answering);
        }
    }
}

impl Served {
    fn store(&self) -> &Path {
        &self.store
    }
}
