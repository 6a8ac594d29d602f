//! A relay for tests: the product's worker on its own thread; its items go to a [`LedgerServer`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use sluice::internal::ledger::client::assemble::Limits;
use sluice::internal::ledger::client::socket::tls::ClientTls;
use sluice::internal::ledger::client::url::Url;
use sluice::internal::ledger::counters::RelayCounter;
use sluice::internal::ledger::encode::item::SourceEvent;
use sluice::internal::ledger::pool::Pool;
use sluice::internal::ledger::source::relay_worker::{RelayParts, RelayWorker};
use sluice::internal::metrics::counter::{CounterReader, counters};
use sluice::internal::runtime::link::{Doorbell, LinkReceiver, link};
use sluice::internal::runtime::worker::{TAG_BITS, Turn, Worker};
use sluice::internal::sys::clock;
use sluice::internal::sys::io_uring::CoreRing;

use crate::support::ledger::server::LedgerServer;
use crate::support::wait::{BOUND, wait};

/// Settings of a relay in a test.
#[derive(Clone, Default)]
pub struct Told {
    pub start: u32,
    pub latest: Option<u32>,
    pub flows: usize,
    pub authorization: Option<String>,
    pub tls: Option<ClientTls>,
}

/// A relay with its server; both end when dropped.
pub struct Relay {
    pub server: LedgerServer,
    pub counters: CounterReader<RelayCounter>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    /// A relay of `upstream`.
    pub fn start(upstream: &str, told: &Told) -> Relay {
        let ring = CoreRing::new(64).expect("a ring");
        let server = LedgerServer::start();
        let url = Url::parse(upstream).expect("a URL");
        // So few that the link is full now and then.
        let (order, items) = link(8, &Doorbell::new().expect("an eventfd"));
        let (writer, reader) = counters();
        let parts = RelayParts {
            name: "relay".into(),
            urls: vec![url],
            fill: None,
            reset: false,
            tls: told.tls.clone(),
            authorization: told.authorization.clone(),
            limits: Limits::default(),
            flows: told.flows.max(1),
            start: told.start,
            latest: told.latest,
            run: server.publisher().run.clone(),
            dial_timeout: BOUND,
            dead_after: Duration::from_secs(30),
            spin: false,
            order,
            pool: Pool::new(16 << 10, 64),
            counters: writer,
        };
        let worker = RelayWorker::new(parts).expect("a relay");
        let stop = Arc::new(AtomicBool::new(false));
        let publisher = server.shared();
        let thread = std::thread::spawn({
            let stop = stop.clone();
            move || drive(worker, ring, items, &stop, |item| publisher.lock().expect("well").item(item))
        });
        Relay { server, counters: reader, stop, thread: Some(thread) }
    }

    /// Waits until the relay has said `what`, or panics after a bound.
    pub fn wait_for(&self, what: &str) {
        wait(&format!("the relay says {what:?}"), || {
            self.server.publisher().said.iter().any(|said| said.contains(what))
        });
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let ended = thread.join();
            assert!(std::thread::panicking() || ended.is_ok(), "the relay's thread ends");
        }
    }
}

/// Drives a worker as a core does.
fn drive(
    mut worker: RelayWorker,
    mut ring: CoreRing,
    mut items: LinkReceiver<SourceEvent>,
    stop: &AtomicBool,
    mut give: impl FnMut(SourceEvent),
) {
    ring.enable(&[], 0).expect("enables");
    let (mut fault, mut stopped) = (None, false);
    worker.start(&mut Turn::new(clock::monotonic_ns(), &mut ring, 0, &mut fault)).expect("starts");
    while !(stopped && worker.drained()) {
        let now = clock::monotonic_ns();
        let mut work = worker.turn(&mut Turn::new(now, &mut ring, 0, &mut fault));
        if !stopped && stop.load(Ordering::Relaxed) {
            stopped = true;
            worker.stop(&mut Turn::new(now, &mut ring, 0, &mut fault));
        }
        ring.submit().expect("submits");
        while let Some(completion) = ring.next_completion() {
            let tag = completion.user_data & ((1 << TAG_BITS) - 1);
            worker.complete(&mut Turn::new(now, &mut ring, 0, &mut fault), tag, completion.result);
            work += 1;
        }
        while let Some(item) = items.pop() {
            give(item);
            work += 1;
        }
        assert_eq!(fault, None);
        if work == 0 {
            ring.submit_and_wait(Some(Duration::from_millis(1))).expect("waits");
        }
    }
    worker.finish();
}
