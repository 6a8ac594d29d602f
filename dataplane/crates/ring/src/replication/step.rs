//! A server and a mirror without a thread of their own: the caller steps them.
//!
//! A step is one limited turn and never waits. It handles at most 32 datagrams, then at most one frame of a stream. The
//! same thread makes all steps: the io_uring belongs to the thread of the first one.

use std::net::SocketAddr;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::io_uring::CoreRing;
use sluice_runtime::config;
use sluice_runtime::runtime::worker::{TAG_BITS, Turn, Worker};

pub use super::error::StepError;
use super::inline::InlineUdp;
use super::metrics::{MirrorView, ServeState, ServeView};
use super::mirror_worker::MirrorWorker;
use super::plan;
use super::serve_worker::ServeWorker;
use crate::mirror::receiver::{MirrorStatus, ReceiverCounters};
use crate::mirror::sender::{SenderCounters, SessionStatus};

/// Requests in the queue before the kernel is called.
const RING_ENTRIES: u32 = 256;
/// Completions in one step: each is a few kilobytes received, or the end of a send.
const COMPLETIONS_PER_STEP: usize = 32;

/// One worker with an io_uring of its own.
struct SteppedWorker<W> {
    // The io_uring is dropped first: it returns the worker's memory and sockets.
    ring: CoreRing,
    worker: W,
    fault: Option<(u16, String)>,
}

impl<W: Worker> SteppedWorker<W> {
    fn new(worker: W) -> Result<SteppedWorker<W>, StepError> {
        Ok(SteppedWorker { ring: CoreRing::new(RING_ENTRIES)?, worker, fault: None })
    }

    fn with<R>(&mut self, now: i64, call: impl FnOnce(&mut W, &mut Turn<'_>) -> R) -> R {
        let mut turn = Turn::new(now, &mut self.ring, 0, &mut self.fault);
        call(&mut self.worker, &mut turn)
    }

    fn begin(&mut self) -> Result<(), StepError> {
        if !self.ring.is_enabled() {
            self.ring.enable(&[], 0)?;
            let started = self.with(clock::monotonic_ns(), |worker, turn| worker.start(turn));
            started.map_err(StepError::Settings)?;
        }
        Ok(())
    }

    #[inline]
    fn step(&mut self) -> Result<usize, StepError> {
        self.begin()?;
        let now = clock::monotonic_ns();
        let moved = self.with(now, |worker, turn| worker.turn(turn));
        let moved = moved + self.completions(now)?;
        match self.fault.take() {
            Some((_, reason)) => Err(StepError::Fault(reason)),
            None => Ok(moved),
        }
    }

    fn completions(&mut self, now: i64) -> Result<usize, StepError> {
        self.ring.submit()?;
        let mut count = 0;
        while count < COMPLETIONS_PER_STEP
            && let Some(completion) = self.ring.next_completion()
        {
            let tag = completion.user_data & ((1 << TAG_BITS) - 1);
            self.with(now, |worker, turn| worker.complete(turn, tag, completion.result));
            count += 1;
        }
        Ok(count)
    }

    fn wait(&mut self, timeout: Duration) -> Result<(), StepError> {
        self.begin()?;
        let now = clock::monotonic_ns();
        self.with(now, |worker, turn| worker.before_sleep(turn));
        let moved = self.with(now, |worker, turn| worker.turn(turn));
        if moved == 0 {
            let due = self.worker.deadline().map_or(i64::MAX, |due| due.saturating_sub(clock::monotonic_ns()).max(0));
            self.ring.submit_and_wait(Some(timeout.min(Duration::from_nanos(due as u64))))?;
        }
        self.worker.after_sleep();
        self.completions(clock::monotonic_ns())?;
        Ok(())
    }
}

/// Serves one ring, stepped by the caller.
pub struct Server {
    driven: SteppedWorker<ServeWorker>,
    view: ServeView,
}

impl Server {
    /// Binds the sockets of `settings`; `core` and `name` have no effect here. The ring may be created later.
    ///
    /// # Errors
    /// An address beyond loopback without `key_file` or `insecure`, multicast without `insecure`, an address that cannot be
    /// bound, a wrong key file, io_uring switched off.
    pub fn new(settings: &config::Serve) -> Result<Server, StepError> {
        let names = config::KeyNames::Toml;
        if let Some(exposed) = settings.ports().iter().find_map(|port| port.check(names)) {
            return Err(StepError::Settings(exposed.text(names)));
        }

        let (mut worker, view) = plan::serve_worker(settings, false).map_err(StepError::Settings)?;
        worker.open_sockets().map_err(StepError::Settings)?;
        worker.bound_turns();
        Ok(Server { driven: SteppedWorker::new(worker)?, view })
    }

    /// The address for mirrors, with the port that was bound.
    pub fn address(&self) -> SocketAddr {
        *self.view.address.get().expect("bound by new")
    }

    /// One limited turn: at most 32 datagrams, then at most one frame to one mirror's stream. It also handles PUNCH,
    /// requests for repair and completed sends, at most 32 of each. Returns how much it moved, 0 for nothing. Never
    /// waits.
    ///
    /// # Errors
    /// The server cannot continue.
    #[inline]
    pub fn step(&mut self) -> Result<usize, StepError> {
        self.driven.step()
    }

    /// Sleeps until there is work, at most `timeout`; then call [`Server::step`].
    ///
    /// # Errors
    /// As [`Server::step`].
    pub fn wait(&mut self, timeout: Duration) -> Result<(), StepError> {
        self.driven.wait(timeout)
    }

    /// The datagram sender, for the producer's own thread (`RingProducer::with_sender`). This server continues with
    /// handshakes, repair, TCP streams and heartbeats. Call [`Server::step`] before, until the ring is attached.
    /// `None`: no ring yet, no UDP transport, or it was taken before.
    ///
    /// # Errors
    /// The ring cannot be opened a second time.
    pub fn inline(&mut self) -> Result<Option<InlineUdp>, StepError> {
        self.driven.worker.take_inline()
    }

    /// The worker's state.
    pub fn state(&self) -> &ServeState {
        self.driven.worker.state()
    }

    /// The counters.
    pub fn counters(&self) -> &SenderCounters {
        self.driven.worker.sender().counters()
    }

    /// The sessions.
    pub fn sessions(&self) -> impl Iterator<Item = SessionStatus> + '_ {
        self.driven.worker.sender().sessions()
    }
}

/// Mirrors one ring, stepped by the caller.
pub struct Mirror {
    driven: SteppedWorker<MirrorWorker>,
    view: MirrorView,
}

impl Mirror {
    /// A mirror with `settings`; `core` and `name` have no effect here. It connects in its steps.
    ///
    /// # Errors
    /// A wrong key file, io_uring switched off.
    pub fn new(settings: &config::Mirror) -> Result<Mirror, StepError> {
        let (worker, view) = plan::mirror_worker(settings, false, false).map_err(StepError::Settings)?;
        Ok(Mirror { driven: SteppedWorker::new(worker)?, view })
    }

    /// One limited turn: at most 32 datagrams, then at most one frame of the stream. Returns how much it moved. Never
    /// waits.
    ///
    /// # Errors
    /// The mirror cannot continue.
    #[inline]
    pub fn step(&mut self) -> Result<usize, StepError> {
        self.driven.step()
    }

    /// Sleeps until there is work, at most `timeout`; then call [`Mirror::step`].
    ///
    /// # Errors
    /// As [`Mirror::step`].
    pub fn wait(&mut self, timeout: Duration) -> Result<(), StepError> {
        self.driven.wait(timeout)
    }

    /// The mirror's state.
    pub fn status(&self) -> MirrorStatus {
        self.driven.worker.receiver().status(clock::monotonic_ns())
    }

    /// The counters.
    pub fn counters(&self) -> &ReceiverCounters {
        self.driven.worker.receiver().counters()
    }

    /// The view that `/status` shows.
    pub fn view(&self) -> &MirrorView {
        &self.view
    }
}
