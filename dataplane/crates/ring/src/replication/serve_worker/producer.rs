//! The ring's producer: whether it is running, and whether it sends its own datagrams.

use std::sync::Arc;

use sluice_base::sys::shared_memory::PathState;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_runtime::runtime::worker::Turn;

use super::{DATAGRAMS_PER_TURN, ServeWorker, ServedRing};
use crate::Producer;
use crate::mirror::sender::OLD_RING_NS_MAX;
use crate::raw::RawReader;
use crate::replication::error::StepError;
use crate::replication::inline::{InlineShared, InlineUdp};

/// How often the worker looks for a new producer after one has stopped. A mirror's file, served by a hub, may get one.
const CHECK_AGAIN_NS: i64 = 500 * NANOS_PER_MILLI;
/// Least time for which a ring is served, so that the mirrors that have waited for it can connect.
const SERVED_NS_MIN: i64 = NANOS_PER_SECOND;

impl ServeWorker {
    /// The datagram sender, for a producer that sends its own. `None` without a ring, without a UDP transport, or if it
    /// was taken before.
    pub(crate) fn take_inline(&mut self) -> Result<Option<InlineUdp>, StepError> {
        if self.sender.ring().is_none() {
            return Ok(None);
        }
        let ring = RawReader::open(&self.parts.ring, false)?;
        let Some(live) = self.sender.detach_live() else { return Ok(None) };
        let shared = Arc::new(InlineShared::new(live, ring, self.datagram_sockets.clone()));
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

    /// The state of the ring's producer; `None` without a ring's file. Mirrors learn when there is no producer.
    pub(super) fn check_producer(&mut self, now: i64) -> Option<Producer> {
        let ServedRing::Open(ring) = self.sender.ring_mut()? else { return None };
        let mut producer = ring.producer(now);
        if producer == Producer::Died && now >= self.check_again_at {
            self.check_again_at = now + CHECK_AGAIN_NS;
            ring.look_again();
            producer = ring.producer(now);
        }
        self.state.producer_alive = producer == Producer::Alive;
        self.state.producer_stalled = producer == Producer::Stalled;
        // Producers of ringfire do not lock their files, so the lock shows only the state of sluice's.
        match producer {
            _ if ring.incarnation() == 0 => self.sender.set_producer_alive(true),
            _ if producer == Producer::Died || ring.state().has_ended => self.sender.set_producer_ended(),
            _ => self.sender.set_producer_alive(producer != Producer::Stalled),
        }
        Some(producer)
    }

    /// At a stop: the producer may have ended since the last check. Mirrors that do not learn this count a gap at its next ring.
    pub(super) fn check_producer_at_stop(&mut self, now: i64) {
        if let Some(ServedRing::Open(ring)) = self.sender.ring_mut() {
            ring.look_again();
        }
        self.check_producer(now);
        self.sender.report_ring_end();
    }

    /// Frees the memory of a ring whose producer has ended and whose file is deleted. The producer's next start may need the room.
    /// Mirrors get some time first: also those that are not connected, unless the file system has no room for a second ring.
    pub(super) fn release_deleted_ring(&mut self, turn: &mut Turn<'_>) {
        // Producers of ringfire look ended while they run.
        if self.reader().is_none_or(|ring| ring.incarnation() == 0) {
            return;
        }
        let since = *self.deleted_at.get_or_insert(turn.now);
        let is_needed = self.sender.has_mirror_behind() || turn.now - self.attached_at < SERVED_NS_MIN;
        if turn.now - since < OLD_RING_NS_MAX && (is_needed || self.has_room_for_next_ring()) {
            return;
        }
        self.end_futex_wait(turn);
        self.sender.ring_mut().into_iter().for_each(ServedRing::release);
        self.sender.set_producer_ended();
    }

    fn has_room_for_next_ring(&self) -> bool {
        let directory = self.parts.ring.parent().filter(|parent| !parent.as_os_str().is_empty());
        let free = sluice_base::sys::file::space(directory.unwrap_or(".".as_ref())).map(|space| space.available_bytes);
        free.ok() >= self.reader().and_then(|ring| ring.geometry().file_bytes())
    }

    pub(super) fn reader(&self) -> Option<&RawReader> {
        self.sender.ring()?.reader()
    }

    /// Where the ring's path leads, if its producer has ended or was replaced.
    pub(super) fn path_after(&self, producer: Producer) -> PathState {
        match producer {
            Producer::Alive | Producer::Stalled => PathState::Same,
            Producer::Replaced => PathState::Replaced,
            Producer::Died => self.reader().and_then(RawReader::path_now).unwrap_or(PathState::Same),
        }
    }
}
