//! The ring's producer: whether it is running, and whether it sends its own datagrams.

use std::sync::Arc;

use super::{DATAGRAMS_PER_TURN, ServeWorker};
use crate::ring::Producer;
use crate::ring::raw::RawReader;
use crate::ring::replication::error::StepError;
use crate::ring::replication::inline::{InlineShared, InlineUdp};
use crate::units::NANOS_PER_MILLI;

/// How often the worker looks for a new producer after one has stopped. A mirror's file, served by a hub, may get one.
const CHECK_AGAIN_NS: i64 = 500 * NANOS_PER_MILLI;

impl ServeWorker {
    /// The datagram sender, for a producer that sends its own. `None` without a ring, without a UDP transport, or if it
    /// was taken before.
    pub(crate) fn take_inline(&mut self) -> Result<Option<InlineUdp>, StepError> {
        if self.sender.ring().is_none() {
            return Ok(None);
        }
        let ring = RawReader::open(&self.parts.ring, false)?;
        // The socket is shared: this worker still receives PUNCH.
        let datagram_sockets = self.datagram_sockets.shared()?;
        let Some(live) = self.sender.detach_live() else { return Ok(None) };
        let shared = Arc::new(InlineShared::new(live, ring, datagram_sockets));
        self.inline = Some(shared.clone());
        Ok(Some(InlineUdp::new(shared)))
    }

    /// Sends changes of the destinations to the producer's datagram sender, and heartbeats while the producer is idle.
    pub(super) fn update_inline(&mut self, now: i64) -> usize {
        let Some(inline) = &self.inline else { return 0 };
        self.sender.look_after_detached(inline.counters(), now);
        let mut updates = std::iter::from_fn(|| self.sender.next_live_update()).peekable();
        if updates.peek().is_some() {
            inline.update(updates, now);
        }
        inline.send(now, DATAGRAMS_PER_TURN)
    }

    /// The state of the ring's producer; `None` without a ring. Mirrors learn when there is no producer.
    pub(super) fn check_producer(&mut self, now: i64) -> Option<Producer> {
        let ring = self.sender.ring_mut()?;
        let mut producer = ring.producer(now);
        if producer == Producer::Died && now >= self.check_again_at {
            self.check_again_at = now + CHECK_AGAIN_NS;
            ring.look_again();
            producer = ring.producer(now);
        }
        self.state.producer_alive = producer == Producer::Alive;
        self.state.producer_stalled = producer == Producer::Stalled;
        // Producers of ringfire do not lock their files, so the lock shows only the state of sluice's.
        let gone = ring.incarnation() != 0 && matches!(producer, Producer::Died | Producer::Stalled);
        self.sender.set_producer_alive(!gone);
        Some(producer)
    }

    /// Whether the path of a stopped producer leads to a new ring already.
    pub(super) fn replaced_by_now(&self, producer: Producer) -> bool {
        producer == Producer::Died
            && self.sender.ring().and_then(RawReader::path_now) == Some(crate::sys::shared_memory::PathState::Replaced)
    }
}
