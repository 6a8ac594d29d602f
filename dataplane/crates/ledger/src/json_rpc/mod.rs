//! JSON-RPC for Stellar's own programs: the four methods of stellar-rpc that stored ledgers can answer.
//!
//! Each client has a thread with the lowest priority, which reads the segment files. So no client can delay the stream.
//! See docs/decisions.md#json-rpc-and-events.

use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, thread};

use sluice_base::sys::clock;
use sluice_base::sys::net::tcp;
use sluice_base::sys::process::{background, cpu};
use sluice_base::wire::http::Refusal;
use sluice_runtime::access::Access;
use sluice_runtime::access::blocking::{BlockingConnection, Service, accept_clients};
use sluice_runtime::access::clients::{Connections, OTHERS_MAX};
use sluice_runtime::access::tls::TlsServer;
use sluice_runtime::config::{Config, LedgerSource};
use sluice_runtime::metrics::counter_table::{self, Field};
use sluice_runtime::metrics::refusal_log::RefusalLog;
use sluice_runtime::metrics::table::Sample;

use self::answer::Answer;
use self::balancer::SourceCheck;
use self::budget::Budget;
use self::cache::LedgerCache;
use self::calls::Calls;
use self::drain::Drain;
use self::methods::Methods;
use self::requests::{Asked, Request, Requests};
use super::archive::Archive;
use super::counters::RpcView;
use super::reload::Reload;

mod answer;
mod balancer;
mod budget;
mod cache;
mod calls;
mod drain;
mod methods;
mod requests;

/// The stack of a client's thread. The JSON form of a ledger is written by recursion.
const STACK_BYTES: usize = 8 << 20;
/// The buffers of a connection: the largest request twice, and a chunk of the answer with and without TLS.
const BUFFERS_BYTES: usize = 2 << 20;
/// A request of this size waits for its turn without one of the connections' places. One call has about 150 bytes.
const SHORT_REQUEST_BYTES: usize = 16 << 10;

/// The most memory of the connections of JSON-RPC, without the ledgers of their answers.
pub fn rpc_connections_bytes(clients_max: u32) -> u64 {
    (u64::from(clients_max) + OTHERS_MAX as u64) * (STACK_BYTES + BUFFERS_BYTES) as u64
}

/// Many threads add to these numbers. They order nothing, so all accesses are relaxed.
#[derive(Default)]
pub(super) struct Counters {
    calls: AtomicU64,
    errors: AtomicU64,
    refused: AtomicU64,
    ledgers: AtomicU64,
    bytes: AtomicU64,
}

impl Counters {
    pub(super) const FIELDS: &[Field<Counters>] = &[
        Field::counter("calls", |all: &Counters| get(&all.calls)).metric(
            "sluice_ledger_rpc_calls",
            &[],
            "JSON-RPC calls that were answered",
        ),
        Field::counter("errors", |all: &Counters| get(&all.errors)).metric(
            "sluice_ledger_rpc_errors",
            &[],
            "JSON-RPC calls that were answered with an error",
        ),
        Field::counter("refused", |all: &Counters| get(&all.refused)).metric(
            "sluice_ledger_rpc_refused_requests",
            &[],
            "JSON-RPC requests that were refused for their form, their token or a limit",
        ),
        Field::counter("ledgers", |all: &Counters| get(&all.ledgers)).metric(
            "sluice_ledger_rpc_sent_ledgers",
            &[],
            "Ledgers in JSON-RPC answers",
        ),
        Field::counter("bytes", |all: &Counters| get(&all.bytes)).metric(
            "sluice_ledger_rpc_sent_bytes",
            &[],
            "Bytes of these ledgers as XDR",
        ),
    ];
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

/// A running server. It accepts clients until it is stopped or dropped.
pub(crate) struct RpcServer {
    address: SocketAddr,
    listener: Arc<TcpListener>,
    served: Arc<Served>,
}

/// What all clients share.
struct Served {
    methods: Methods,
    access: Access,
    budget: Budget,
    refusals: RefusalLog,
}

impl RpcServer {
    /// Starts the server of `[rpc]`, if there is one. Its threads run on the caller's CPUs.
    pub(super) fn start(
        config: &Config,
        archive: &Archive,
        passphrase: Option<String>,
        reload: &Reload,
    ) -> Result<Option<RpcServer>, String> {
        let Some(listen) = config.rpc.listen else { return Ok(None) };
        let name = config.names.key_of("rpc: listen");
        let unbound = |error: io::Error| format!("{name} {listen}: {error}; {}", tcp::unbound(&error));
        let bound = tcp::patiently(|| TcpListener::bind(&listen.candidates()[..]));
        let listener = Arc::new(bound.and_then(tcp::with_long_queue).map_err(unbound)?);
        let address = listener.local_addr().map_err(unbound)?;
        let clients_max = config.rpc.clients_max as usize;
        let latency_max = config.rpc.latency_max(!config.serves_only_stored_ledgers());
        let source = config.ledger.serve.as_ref().map(|serve| serve.source);
        let is_live = matches!(source, Some(LedgerSource::Captive | LedgerSource::Pipe | LedgerSource::Follow));
        let methods = Methods {
            cache: LedgerCache::new(archive.history().clone()),
            passphrase,
            bounds: reload.bounds.clone(),
            latency_max,
            source_check: is_live.then(|| SourceCheck::new(archive.history().latest(), latency_max)),
            counters: Counters::default(),
            drain: Drain::default(),
        };
        let (access, budget) = (reload.access(), Budget::new(clients_max, config.rpc.memory_max.0));
        let served = Arc::new(Served { methods, access, budget, refusals: RefusalLog::default() });
        let server = RpcServer { address, listener: listener.clone(), served: served.clone() };
        let cpus = cpu::allowed();
        let accepting = background::spawn("sluice-rpc", move || {
            // The threads of the clients inherit both.
            let _ = cpu::allow(&cpus);
            cpu::lower_priority();
            accept_clients(&listener, &Connections::new(clients_max, 0), &served);
        });
        accepting.map_err(|error| format!("{name}: cannot start a thread: {error}"))?;
        let scheme = if server.served.access.tls.is_some() { "https" } else { "http" };
        sluice_base::log::info!(url = format!("{scheme}://{address}/"), "serving JSON-RPC");
        Ok(Some(server))
    }
}

impl RpcView for RpcServer {
    fn samples(&self, out: &mut Vec<Sample>) {
        counter_table::samples(Counters::FIELDS, &self.served.methods.counters, &[], out);
    }

    fn status(&self) -> serde_json::Value {
        let mut status = counter_table::to_json(Counters::FIELDS, &self.served.methods.counters);
        status["address"] = self.address.to_string().into();
        status
    }

    fn stop(&self) {
        self.served.methods.drain.stop();
        // On Linux a shutdown ends the `accept` of another thread.
        tcp::shutdown(self.listener.as_fd(), Shutdown::Both);
    }

    fn is_idle(&self) -> bool {
        self.served.methods.drain.is_idle()
    }

    fn answers(&self) -> usize {
        self.served.methods.drain.answers()
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Service for Served {
    const CLIENT: &'static str = "JSON-RPC client";
    /// About a tenth of what a client needs to follow ledgers of 1 MB, one every 5 s.
    const BYTES_PER_SECOND_MIN: u32 = 32 << 10;

    fn thread() -> thread::Builder {
        thread::Builder::new().name("sluice-rpc".into()).stack_size(STACK_BYTES)
    }

    fn tls(&self) -> Option<&TlsServer> {
        self.access.tls.as_ref()
    }

    fn is_stopped(&self) -> bool {
        self.methods.drain.is_stopped()
    }

    fn serve(&self, mut connection: BlockingConnection) -> io::Result<()> {
        let peer = connection.admitted.stream().peer_addr()?.ip();
        let mut requests = Requests::new(self.access.tokens.clone());
        let drain = &self.methods.drain;
        drain.expect_request();

        while let Some(request) = requests.next(&mut connection)? {
            let _running = drain.begin_answer();
            let answered = match request {
                Ok(request) => self.answer(request, &mut connection)?,
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = &answered {
                add(&self.methods.counters.refused, 1);
                if refusal.status == 401 {
                    self.refusals.note("token", peer, clock::monotonic_ns());
                }
                answer::refuse(&mut connection, refusal)?;
            }
            if !matches!(answered, Ok(true)) {
                return connection.end();
            }
            drain.expect_request();
        }
        connection.end()
    }
}

impl Served {
    /// Answers one request. Returns whether the connection stays open, or why the request is refused.
    fn answer(&self, mut request: Request, connection: &mut BlockingConnection) -> io::Result<Result<bool, Refusal>> {
        // Go does not repeat a POST whose idle connection was closed. So `Keep-Alive` is promised only if it can be kept.
        request.form.stays_open &= connection.admitted.may_stay() && !self.is_stopped();

        let reservation = self.budget.reservation();
        match request.asked {
            Asked::Health { has_body } => {
                let (status, json) = match self.methods.balancer_health() {
                    Ok(health) => (200, health),
                    Err(fault) => (503, serde_json::json!(fault)),
                };
                return answer::health(connection, status, &format!("{json}\n"), has_body).map(|()| Ok(false));
            }
            Asked::Options => Answer::new(connection, request.form, reservation).permit()?,
            Asked::Calls(body) => {
                let _aside = (body.len() <= SHORT_REQUEST_BYTES).then(|| connection.admitted.set_aside());
                let mut answer = Answer::new(connection, request.form, reservation);
                Calls::parse(&body).answer(&self.methods, &mut answer)?;
                if let Some(refusal) = answer.refusal.take() {
                    return Ok(Err(refusal));
                }
                answer.finish()?;
            }
        }
        Ok(Ok(request.form.stays_open))
    }
}
