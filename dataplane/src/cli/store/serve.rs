//! `sluice store serve`: answers queries and exports over HTTP.

use std::io::{self, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::net::tcp;
use sluice_base::sys::process::signal::Signal;
use sluice_base::sys::process::{cpu, host};
use sluice_history::tables::Schemas;
use sluice_runtime::access::Access;
use sluice_runtime::access::blocking::{BlockingConnection, Service, accept_clients};
use sluice_runtime::access::clients::{Connections, Permits};
use sluice_runtime::access::tls::TlsServer;
use sluice_runtime::config::capture::hours::SiteHours;
use sluice_runtime::config::{AccessFlags, Bytes, KeyNames, Listen};
use sluice_runtime::metrics::refusal_log::RefusalLog;
use sluice_runtime::values::path_argument;
use sluice_store::read::catalog::Catalog;
use sluice_store::{Answer, StoreError};

use self::connection::Connection;
use self::spool::Spool;
use super::source::{Decoding, Definitions};
use crate::cli::{Exit, Failure, Outcome, take_signals};

mod answer;
mod asked;
mod connection;
mod ranges;
mod records;
mod spool;

/// Arguments of `sluice store serve`.
///
/// `GET /records` takes the arguments of `store query` and `store export` as its query, for example
/// `/records?format=jsonl&time=2024-03-15`. An answer that was cut off is continued with `arrival=N..`, where N is one more than the last
/// `arrival` received. With `gaps=1` it has only the records of gaps. `GET /streams` lists the streams, times and tables, and counts the `refused_tokens`. `GET /coverage?time=A..B` answers as
/// `store coverage --json`, and adds the `marks` of its streams, which `store repair` on another host needs. `GET /` is a search page for a browser.
///
/// An answer that lacks records gets status 500, or is cut off. With `partial=1` it has what there is.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    #[command(flatten)]
    pub(crate) decoding: Decoding,
    #[command(flatten)]
    pub(crate) definitions: Definitions,
    /// The address for clients. For other hosts it needs --cert, --key and --tokens, or --insecure.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8463")]
    pub listen: Listen,
    /// TLS and tokens.
    #[command(flatten)]
    pub access: AccessFlags,
    /// How many requests are answered at the same time. Further clients wait, or are asked to try again.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub clients: u16,
    /// The most bytes in temporary files, for clients that ask for the length or for ranges of an answer.
    ///
    /// Polars and DuckDB do this. The files are in the directory of TMPDIR.
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    pub(crate) spool: Bytes,
    /// Take the trading hours for the parameter `day` from the [feed.hours] of this file, and not from the store.
    #[arg(long, value_name = "SITE.toml", value_parser = crate::cli::question::site_hours)]
    pub(crate) hours: Option<SiteHours>,
}

/// Reads the certificate and the tokens, by the rules of `ledger serve`.
fn access(args: &Args) -> Result<Access, Failure> {
    let (keys, names) = (args.access.0.access_keys(), KeyNames::Flags(&[]));
    let findings: Vec<String> = keys.check("serve", args.listen, names).iter().map(|found| found.text(names)).collect();
    if !findings.is_empty() {
        return Err(Failure::usage(findings.join("\nsluice: ")));
    }
    Access::load(&keys).map_err(|errors| {
        let lines: Vec<String> = errors.iter().map(|error| format!("--{}: {error}", error.key())).collect();
        Failure::usage(lines.join("\nsluice: "))
    })
}

fn bind(listen: Listen) -> Result<TcpListener, Failure> {
    let mut refused = None;
    for address in listen.candidates() {
        match TcpListener::bind(address).and_then(tcp::with_long_queue) {
            Ok(listener) => return Ok(listener),
            Err(error) => refused = refused.or(Some(format!("--listen {listen}: {error}; {}", tcp::unbound(&error)))),
        }
    }
    Err(Failure::host(refused.unwrap_or_default()))
}

/// Shared by all answers.
struct Served {
    store: PathBuf,
    catalog: Catalog,
    schemas: Schemas,
    hours: Option<SiteHours>,
    access: Access,
    refusals: RefusalLog,
    own_names: Vec<String>,
    /// For answers that read the store. The search page takes no permit.
    permits: Permits,
    spool: Arc<Spool>,
}

/// Whether the store may exist soon: its writer has not begun.
fn is_not_yet(error: &StoreError) -> bool {
    matches!(error, StoreError::NoStore(_)) || error.is_not_found()
}

/// Runs the command until a signal ends it.
pub fn run(args: Args) -> Outcome {
    let (access, schemas) = (access(&args)?, args.definitions.added_to(args.decoding.schemas()?)?);
    // Fail now if the store cannot be read, not for each client.
    match Answer::as_stored(&args.path, &Default::default()) {
        Err(error) if is_not_yet(&error) => eprintln!("sluice: {error}: waiting for the first segment"),
        opened => drop(opened.map_err(super::failure)?),
    }
    let listener = bind(args.listen)?;
    let failed = |error: io::Error| Failure::host(format!("--listen: {error}"));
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
        catalog: Catalog::new(&args.path),
        hours: args.hours.clone(),
        schemas,
        access: access.clone(),
        refusals: RefusalLog::default(),
        own_names: vec![host::name()],
        permits: Permits::new(args.clients.into()),
        spool: Spool::new(args.spool.0),
    });
    let (connections, shared) = (Connections::new(args.clients.into(), spool::FILES_MAX), Arc::clone(&served));
    let accepting = std::thread::Builder::new().name("sluice-accept".into());
    accepting.spawn(move || accept_clients(&listener, &connections, &shared)).map_err(failed)?;
    loop {
        match signals.wait(Duration::from_secs(1)) {
            Ok(Some(Signal::Stop)) => return Ok(Exit::Done),
            Ok(Some(Signal::Reload)) => access.reload(),
            Ok(None) => {
                served.spool.forget_old();
                served.catalog.forget_old();
            }
            Err(error) => return Err(Failure::host(format!("waiting for signals: {error}"))),
        }
    }
}

impl Service for Served {
    const CLIENT: &'static str = "client";

    fn thread() -> std::thread::Builder {
        std::thread::Builder::new().name("sluice-answer".into())
    }

    fn tls(&self) -> Option<&TlsServer> {
        self.access.tls.as_ref()
    }

    fn serve(&self, connection: BlockingConnection) -> io::Result<()> {
        self.answer(Connection::new(connection));
        Ok(())
    }
}
