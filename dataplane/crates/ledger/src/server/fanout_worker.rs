//! The fan-out worker: takes the ledgers in the source's order, and sends each message to every subscriber.
//!
//! `buffer` has the ledgers, `subscriber` decides what one client gets, and `connections` sends it. This file
//! connects them with the links and the core's loop.

use std::net::SocketAddr;
use std::os::fd::{AsFd, RawFd};
use std::path::Path;
use std::sync::Arc;

use sluice_base::sys::net::tcp;
use sluice_base::sys::{clock, random};
use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::ledger::End;
use sluice_runtime::runtime::link::LinkReceiver;
use sluice_runtime::runtime::worker::{Turn, Worker};

use super::connections::{ARCHIVE, Connections, Context};
pub use super::connections::{ConnectionSettings, SubscriberLimits, TokenCheck};
use super::intake::Intake;
use crate::archive::history::History;
use crate::archive::{ARCHIVE_TAGS, Archive, ArchivePort};
use crate::backlog::{WriteProgress, full_bytes};
use crate::buffer::LedgerBuffer;
use crate::counters::{FanoutCounter, FanoutMetricsWriter, RpcView};
use crate::encode::item::SourceEvent;
use crate::encode::load::SubscriberLoad;
use crate::encode::message::Encoded;
use crate::ranges::Ranges;

mod items;

/// How long writes to the disk wait for live messages. The source writes a ledger in less time, and the pause between ledgers is much
/// longer.
const WRITE_DELAY_NS_MAX: i64 = 50 * NANOS_PER_MILLI;
/// How long writes wait after the last send: the kernel has the bytes, but the network card does not yet. The largest
/// send buffer by default, 4 MiB, takes 7 ms at 5 Gbit/s. A write of 14.5 MiB uses some CPU for as long.
const WRITE_GRACE_NS: i64 = 10 * NANOS_PER_MILLI;
/// After this time without a message the core may sleep although a ledger is open. The source has the same limit.
const STALL_NS: i64 = 100 * NANOS_PER_MILLI;
/// How often the counters are updated.
const SHOW_NS: i64 = 20 * NANOS_PER_MILLI;
/// Settings of a fan-out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FanoutSettings {
    /// Settings of the connections.
    pub audience: ConnectionSettings,
    /// Most bytes of memory for completed ledgers that are not written yet.
    pub backlog_bytes: u64,
    /// How long subscribers may take to finish when the worker stops, or when the source has ended.
    pub drain_ns: i64,
    /// The core does not sleep while a ledger is open and there is a subscriber.
    pub spin: bool,
}

/// The parts of a fan-out worker.
pub struct FanoutParts {
    /// The name in logs and metrics.
    pub name: String,
    /// Where it listens. Port 0 takes any free one, and the view shows which.
    pub listen: SocketAddr,
    /// The source's items, in order.
    pub order: LinkReceiver<SourceEvent>,
    /// Each encoder's messages, by its number.
    pub encoders: Vec<LinkReceiver<Encoded>>,
    /// The settings.
    pub settings: FanoutSettings,
    /// The run, if there is no archive.
    pub run: String,
    /// The run is that of the upstream server, which has not answered yet. No client learns a run before: it would take another name
    /// for another history.
    pub awaits_run: bool,
    /// `None`: ledgers stay in memory, as far as `backlog_bytes` allows.
    pub archive: Option<Archive>,
    /// Checks a token; `None`: clients need none.
    pub tokens: Option<TokenCheck>,
    /// The certificate; `None`: connections are not encrypted.
    #[cfg(feature = "ledger-tls")]
    pub tls: Option<sluice_runtime::access::tls::TlsServer>,
    /// The subscribers' load, for the encoders.
    pub load: Arc<SubscriberLoad>,
    /// Writes the counters.
    pub books: FanoutMetricsWriter,
}

/// The fan-out worker.
pub struct FanoutWorker {
    parts: FanoutParts,
    ledgers: LedgerBuffer,
    intake: Intake,
    archive: Option<Archive>,
    /// When the last pause between live messages was, or was overdue.
    pause_ns: i64,
    /// Since when some ledger has always been unwritten.
    unwritten_ns: Option<i64>,
    progress: WriteProgress,
    draining: bool,
    connections: Option<Connections>,
    rpc: Option<Arc<dyn RpcView>>,
    /// The encoder that has the next message.
    awaited: Option<usize>,
    /// When the source's last item came.
    published_ns: i64,
    /// When a live message was last being sent.
    live_ns: i64,
    /// The archive's writes wait for live messages.
    put_off: bool,
    /// A ledger is complete, and its subscribers are not measured yet.
    survey: bool,
    /// A ledger began, and BEGIN is not sent yet.
    begun: bool,
    /// END of a ledger whose BEGIN must be sent first.
    held: Option<End>,
    failure: Option<String>,
    show_at: i64,
    /// When the worker was stopped, or the source ended.
    stopping: Option<i64>,
    finished: Option<i64>,
    /// END gets its timestamp here and not from the source.
    stamps_drained: bool,
    now: i64,
}

impl FanoutWorker {
    /// A worker that is not started.
    pub fn new(mut parts: FanoutParts) -> FanoutWorker {
        let archive = parts.archive.take();
        let mut ledgers = LedgerBuffer::of(archive.iter().flat_map(Archive::stored));
        if let Some(archive) = &archive {
            parts.run = archive.run().to_string();
        }
        let in_memory = || History::new(Path::new(""), Ranges::default(), None);
        let history = archive.as_ref().map_or_else(in_memory, |archive| archive.history().clone());
        let _ = parts.books.history.set(Box::new(history.clone()));
        FanoutWorker {
            parts,
            intake: Intake::new(history, &mut ledgers),
            ledgers,
            archive,
            pause_ns: 0,
            unwritten_ns: None,
            progress: WriteProgress::default(),
            published_ns: i64::MIN / 2,
            live_ns: i64::MIN / 2,
            put_off: false,
            survey: false,
            draining: false,
            connections: None,
            rpc: None,
            awaited: None,
            begun: false,
            held: None,
            failure: None,
            show_at: 0,
            stopping: None,
            finished: None,
            stamps_drained: false,
            now: 0,
        }
    }

    /// Sets END's timestamp when all chunks have come from the encoders, as remote-core-poc does. For comparisons with it.
    pub fn stamping_drained(mut self) -> FanoutWorker {
        self.stamps_drained = true;
        self
    }

    /// Its stop also stops this server, and waits for its answers.
    pub(crate) fn with_rpc(mut self, rpc: Option<Arc<dyn RpcView>>) -> FanoutWorker {
        self.rpc = rpc;
        self
    }

    /// Measures the subscribers, once for each ledger after its END: it costs a system call for each.
    fn survey(&mut self) {
        let Some(connections) = &mut self.connections else { return };
        let (live, slowest) = connections.live(&self.ledgers);
        let lag = connections.lag(&self.ledgers);
        self.parts.load.set_live_subscribers(live);
        self.parts.load.set_slowest(slowest);
        (connections.counters.live, connections.counters.slowest) = (live as u64, slowest.unwrap_or(0));
        let counters = &mut connections.counters;
        [counters.median_lag, counters.p99_lag, counters.slowest_lag] = lag;
    }

    /// Closes subscribers that take too long after a stop or the source's end, and reports the end. Returns whether
    /// subscribers must be polled.
    fn wind_up(&mut self) -> bool {
        let Some(since) = self.stopping.or(self.finished) else { return false };
        let cut = self.now - since > self.parts.settings.drain_ns && !self.ledgers.is_cut();
        if cut {
            self.ledgers.cut();
        }
        let taken = self.parts.order.is_empty() && self.awaited.is_none() && self.held.is_none();
        let history = self.intake.history();
        // The stop came inside this ledger. Its subscribers need not wait for it.
        let is_torn =
            taken && self.stopping.is_some() && history.has_source_stopped() && self.ledgers.open_sequence().is_some();
        if is_torn {
            self.ledgers.abandon();
        }
        if taken
            && !history.has_added()
            && !std::mem::replace(&mut self.draining, true)
            && let Some(archive) = &mut self.archive
        {
            archive.drain();
        }
        if self.finished.is_some() && self.is_wound_up(since) {
            let _ = self.parts.books.end.set(self.failure.clone().map_or(Ok(()), Err));
        }
        cut || is_torn
    }

    /// Whether all subscribers are closed, or had the time for it.
    fn is_wound_up(&self, since: i64) -> bool {
        let settings = &self.parts.settings;
        let longest = settings.drain_ns + settings.audience.time.close_ns;
        let gone = self.connections.as_ref().is_none_or(Connections::is_empty);
        let written = self.draining && self.archive.as_ref().is_none_or(Archive::is_drained);
        // After the source's end a slow disk gets all the time that it needs. A stop has a limit.
        let since = if self.stopping.is_some() { since } else { since.max(self.progress.written_ns()) };
        gone && written || self.now - since > longest
    }

    /// Sends to the subscribers.
    fn serve(&mut self, turn: &mut Turn<'_>, changed: bool) -> usize {
        self.begun = false;
        let base = turn.user_data(0);
        let Some(connections) = &mut self.connections else { return 0 };
        let mut cx = Context { ring: turn.ring, base, ledgers: &mut self.ledgers, run: &self.parts.run, now: turn.now };
        let sends = connections.poll(&mut cx, changed);
        sends + usize::from(connections.has_ready())
    }

    /// Gives the archive its turn, and its reads to the subscribers. Writes wait while a live message is being sent, but not for a
    /// subscriber that does not read. A writer that is behind does not wait until it has caught up.
    fn serve_archive(&mut self, turn: &mut Turn<'_>, published: bool) -> usize {
        let (Some(archive), Some(connections)) = (&mut self.archive, &mut self.connections) else { return 0 };
        let (base, now) = (turn.user_data(0), turn.now);
        let tag = base | ARCHIVE;
        let mut port = ArchivePort { ring: turn.ring, hub: &mut self.ledgers, tag, now, utc_ns: clock::utc_ns() };
        let mut work = 0;
        let fresh = now - self.published_ns < WRITE_DELAY_NS_MAX;
        if connections.is_sending_live() {
            self.live_ns = now;
        }
        let is_live = published || (fresh && now - self.live_ns < WRITE_GRACE_NS);
        let is_pause = !is_live || now - self.pause_ns > WRITE_DELAY_NS_MAX;
        if is_pause {
            self.pause_ns = now;
        }
        let unwritten_bytes = port.hub.memory_bytes();
        self.unwritten_ns = (unwritten_bytes > 0).then(|| self.unwritten_ns.unwrap_or(now));
        let is_behind = unwritten_bytes > self.parts.settings.backlog_bytes / 2
            || self.unwritten_ns.is_some_and(|since| now - since > WRITE_DELAY_NS_MAX);
        self.put_off = !is_pause && !is_behind;
        work += if self.put_off { archive.turn_reads(&mut port) } else { archive.turn(&mut port) };
        while let Some((at, stored, frame)) = connections.next_wanted() {
            if let Some(read) = archive.read(&mut port, stored, frame, u64::from(at)) {
                connections.read(at as usize, read, port.hub, now);
            }
            work += 1;
        }
        while let Some((waiter, read)) = archive.next_read() {
            connections.read(waiter as usize, read, port.hub, now);
            work += 1;
        }
        work
    }

    /// Limits the unwritten ledgers: the source waits, or else the oldest ones are dropped.
    fn bound_backlog(&mut self) {
        let (backlog, most) = (self.intake.history().backlog(), self.parts.settings.backlog_bytes);
        if let Some(counters) = self.archive.as_ref().map(Archive::counters) {
            self.progress.update(counters.written, counters.no_space + counters.failed, self.now);
            backlog.set_full(self.ledgers.memory_bytes() > full_bytes(most) && !self.progress.is_failing());
        }
        // A waiting source adds only the ledgers that were on their way.
        if !backlog.holds_source() {
            self.ledgers.bound_memory(most);
        }
    }

    fn show(&mut self) {
        self.show_at = self.now + SHOW_NS;
        let Some(connections) = &mut self.connections else { return };
        let (bounds, counted, memory_bytes) =
            (self.ledgers.bounds(), self.ledgers.counters(), self.ledgers.memory_bytes());
        let counters = connections.count();
        (counters.oldest, counters.latest) = (u64::from(bounds.0), u64::from(bounds.1));
        counters.memory_bytes = memory_bytes;
        counters.live_abandons = counted.live_abandons;
        counters.raw_fallbacks = counted.raw_fallbacks;
        counters.unwritten_dropped = counted.unwritten_dropped;
        counters.resets = counted.resets;
        counters.restarts = counted.restarts;
        if let Some(archive) = &self.archive {
            let (written, read) = (archive.counters(), archive.read_counters());
            counters.durable = archive.durable().map_or(0, u64::from);
            (counters.written, counters.written_bytes) = (written.written, written.bytes);
            (counters.passed_over, counters.no_space) = (written.passed_over, written.no_space);
            (counters.disk_failed, counters.deleted_segments) = (written.failed, written.deleted);
            (counters.replay_reads, counters.replay_bytes) = (read.done, read.bytes);
            (counters.damaged_reads, counters.lost_ledgers) = (read.again, read.lost);
        }
        FanoutCounter::write(&mut self.parts.books.counters, counters);
    }

    fn listen(&self) -> Result<std::os::fd::OwnedFd, String> {
        let listen = self.parts.listen;
        tcp::patiently(|| tcp::listen(&listen))
            .map_err(|error| format!("listen = \"{listen}\": {error}; {}", tcp::unbound(&error)))
    }
}

impl Worker for FanoutWorker {
    fn name(&self) -> &str {
        &self.parts.name
    }

    fn stage(&self) -> u8 {
        2
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.now = turn.now;
        let listener = self.listen()?;
        let address = tcp::local_address(listener.as_fd()).map_err(|error| format!("listen: {error}"))?;
        let seed = random::bytes::<8>().map_err(|error| format!("random bytes: {error}"))?;
        let settings = self.parts.settings.audience;
        let tokens = self.parts.tokens.take();
        #[cfg(feature = "ledger-tls")]
        let tls = self.parts.tls.take();
        #[cfg(not(feature = "ledger-tls"))]
        let tls = None;
        let (seed, slow) = (u64::from_ne_bytes(seed), self.parts.books.slow.clone());
        self.connections = Some(Connections::new(settings, tokens, tls, listener, seed, slow));
        if let Some(connections) = self.connections.as_mut().filter(|_| self.parts.awaits_run) {
            connections
                .shut(Some("the upstream server has not answered yet, and no ledger is stored: try again later"));
        }
        let _ = self.parts.books.address.set(address);
        self.tell_run();
        self.turn(turn);
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        self.now = turn.now;
        let mut work = self.publish();
        if work > 0 {
            self.published_ns = turn.now;
        }
        work += self.take_added();
        let changed = self.wind_up() || work > 0;
        work += self.serve(turn, changed);
        if self.held.is_some() {
            work += self.publish();
            work += self.serve(turn, true);
        }
        if std::mem::take(&mut self.survey) {
            // Submits the sends first. The core reports an error.
            let _ = turn.ring.submit();
            self.survey();
            self.parts.books.arrivals.note(turn.now);
        }
        work += self.serve_archive(turn, changed);
        let base = turn.user_data(0);
        let Some(connections) = &mut self.connections else { return work };
        let mut cx = Context { ring: turn.ring, base, ledgers: &mut self.ledgers, run: &self.parts.run, now: turn.now };
        connections.check_times(&mut cx, || self.archive.as_ref().is_some_and(Archive::lacks_read_memory));
        self.bound_backlog();
        // Reading a header takes some 100 µs. It waits for a pause, but not for ever.
        if self.archive.is_none() || turn.now == self.pause_ns {
            self.intake.show(&mut self.ledgers);
        }
        if turn.now >= self.show_at {
            self.show();
        }
        work
    }

    fn complete(&mut self, turn: &mut Turn<'_>, tag: u64, result: i32) {
        let base = turn.user_data(0);
        if let Some(archive) = &mut self.archive
            && let Some(of_archive) = tag.checked_sub(ARCHIVE).filter(|&tag| tag < ARCHIVE_TAGS)
        {
            let (ledgers, now, utc_ns) = (&mut self.ledgers, turn.now, clock::utc_ns());
            let mut port = ArchivePort { ring: turn.ring, hub: ledgers, tag: base | ARCHIVE, now, utc_ns };
            return archive.complete(&mut port, of_archive, result);
        }
        let Some(connections) = &mut self.connections else { return };
        let mut cx = Context { ring: turn.ring, base, ledgers: &mut self.ledgers, run: &self.parts.run, now: turn.now };
        connections.complete(&mut cx, tag, result);
    }

    fn polls_before_sleep(&self) -> bool {
        self.parts.settings.spin
    }

    fn stays_awake(&self) -> bool {
        let subscribed = self.connections.as_ref().is_some_and(|connections| connections.subscribers() > 0);
        let coming = self.ledgers.open_sequence().is_some() && self.now - self.published_ns < STALL_NS;
        self.parts.settings.spin && subscribed && coming
    }

    fn deadline(&self) -> Option<i64> {
        let of_archive = self.archive.as_ref().and_then(Archive::deadline);
        // Writes that wait now get their turn then.
        let off_until = (self.published_ns + WRITE_DELAY_NS_MAX).min(self.live_ns + WRITE_GRACE_NS);
        let of_archive = of_archive.map(|at| if self.put_off { at.max(off_until) } else { at });
        let of_audience = self.connections.as_ref().and_then(Connections::deadline);
        [of_archive, of_audience].into_iter().flatten().min()
    }

    fn can_stop_early(&self) -> bool {
        true
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.stopping = Some(turn.now);
        self.ledgers.drain();
        if let Some(rpc) = &self.rpc {
            rpc.stop();
        }
        let base = turn.user_data(0);
        let Some(connections) = &mut self.connections else { return };
        let mut cx = Context { ring: turn.ring, base, ledgers: &mut self.ledgers, run: &self.parts.run, now: turn.now };
        connections.stop_accepting(&mut cx);
        connections.poll(&mut cx, true);
    }

    fn drained(&self) -> bool {
        let Some(since) = self.stopping else { return false };
        let has_answered = self.rpc.as_ref().is_none_or(|rpc| rpc.is_idle());
        self.is_wound_up(since) && (has_answered || self.now - since > self.parts.settings.drain_ns)
    }

    fn finish(&mut self) {
        if let Some(answers @ 1..) = self.rpc.take().map(|rpc| rpc.answers()) {
            sluice_base::log::warn!(answers, "the stop cuts JSON-RPC answers that were not read in time: raise drain");
        }
        if let Some(connections) = &mut self.connections {
            connections.end_all();
        }
        if let Some(archive) = &mut self.archive {
            archive.record_loss(&self.ledgers);
        }
        self.intake.show(&mut self.ledgers);
        self.show();
    }
}
