//! Inline publish: the producer's own thread sends the datagram after it has published the record.
//!
//! This saves a switch to the serve worker's thread. A push then takes longer by the time of one send: 0.8 µs, or 1.8
//! µs over the loopback, on this project's test host (`docs/decisions.md#mirror-io`). The worker of
//! [`super::step::Server`] does everything else: handshakes, repair, and heartbeats while the producer is idle.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use sluice_base::sys::clock;

use super::datagrams::DatagramSockets;
use crate::mirror::datagram_sender::{LiveCounters, LiveSender, LiveUpdate};
use crate::producer::InlineSender;
use crate::raw::RawReader;

/// Most datagrams that one push sends; the next push sends the rest.
const DATAGRAMS_PER_PUSH: usize = 32;

/// The datagram sender with its ring and its sockets.
struct DatagramSender {
    live: LiveSender,
    ring: RawReader,
    datagram_sockets: DatagramSockets,
}

impl DatagramSender {
    fn poll(&mut self, now: i64, max: usize) -> usize {
        self.live.poll(&mut self.ring, now, &mut self.datagram_sockets, max)
    }
}

/// Shared by producer and worker. Neither waits for the other. If one finds it locked, it sets a flag, and the other one checks the flag
/// after the unlock.
pub(crate) struct InlineShared {
    sender: Mutex<DatagramSender>,
    waiting: AtomicBool,
}

impl InlineShared {
    pub(crate) fn new(live: LiveSender, ring: RawReader, datagram_sockets: DatagramSockets) -> InlineShared {
        InlineShared {
            sender: Mutex::new(DatagramSender { live, ring, datagram_sockets }),
            waiting: AtomicBool::new(false),
        }
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, DatagramSender>> {
        match self.sender.try_lock() {
            Ok(sender) => Some(sender),
            Err(TryLockError::Poisoned(sender)) => Some(sender.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Sends new records, and a heartbeat when one is due; returns the number of datagrams. If the other side is
    /// sending, it leaves the work to that side.
    pub(crate) fn send(&self, now: i64, max: usize) -> usize {
        let mut sent = 0;
        loop {
            let Some(mut sender) = self.try_lock() else {
                // The other side reads it with the swap below. The fence orders it after the published record and
                // before the second try.
                self.waiting.store(true, Ordering::Relaxed);
                fence(Ordering::SeqCst);
                match self.try_lock() {
                    None => return sent,
                    Some(sender) => drop(sender),
                }
                continue;
            };
            self.waiting.store(false, Ordering::Relaxed);
            sent += sender.poll(now, max);
            drop(sender);
            // Pairs with the fence above: either that side gets the lock at its second try, or this side sees its flag.
            fence(Ordering::SeqCst);
            if !self.waiting.swap(false, Ordering::Relaxed) {
                return sent;
            }
        }
    }

    /// Takes changes of the destinations from the worker. It waits for a push that is sending; a push never waits for
    /// it.
    pub(crate) fn update(&self, updates: impl Iterator<Item = LiveUpdate>, now: i64) {
        let mut sender = self.sender.lock().unwrap_or_else(PoisonError::into_inner);
        updates.for_each(|update| sender.live.update(update));
        sender.poll(now, DATAGRAMS_PER_PUSH);
        drop(sender);
        fence(Ordering::SeqCst);
        if self.waiting.swap(false, Ordering::Relaxed) {
            self.send(now, DATAGRAMS_PER_PUSH);
        }
    }

    /// Takes new sockets from the worker. Follow it with [`InlineShared::send`]: a push may have found the lock taken.
    pub(crate) fn set_sockets(&self, datagram_sockets: DatagramSockets) {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner).datagram_sockets = datagram_sockets;
    }

    pub(crate) fn counters(&self) -> Option<LiveCounters> {
        self.try_lock().map(|sender| *sender.live.counters())
    }
}

/// Sends the datagrams of one served ring from the producer's thread, for `RingProducer::with_sender`.
/// [`super::step::Server::inline`] makes it.
pub struct InlineUdp {
    shared: Arc<InlineShared>,
}

impl InlineUdp {
    pub(crate) fn new(shared: Arc<InlineShared>) -> InlineUdp {
        InlineUdp { shared }
    }

    /// The counters; `None` while the other thread is sending.
    pub fn counters(&self) -> Option<LiveCounters> {
        self.shared.counters()
    }
}

impl InlineSender for InlineUdp {
    #[inline]
    fn published(&mut self, _sequence: u64) {
        self.shared.send(clock::monotonic_ns(), DATAGRAMS_PER_PUSH);
    }
}
