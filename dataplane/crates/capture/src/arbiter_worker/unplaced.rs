//! Sends unplaced packets to the store. Live, they have a budget of their own, so they never displace messages.

use sluice_base::units::{NANOS_PER_SECOND, Side};
use sluice_base::wire::framing::segment::Framing;
use sluice_feed::arbiter::findings::Findings;
use sluice_feed::arbiter::output::{MessageSpan, StoreItem};
use sluice_feed::arbiter::unplaced::{UNPLACED_PACKETS, Unplaced};

use super::Outlet;
use super::recent_gaps::RecentGaps;
use super::sink::COPY_FRAME_BYTES;

/// A quiet feed saves the budget of so many seconds for a burst.
const SAVED_SECONDS: i64 = 4;

/// The findings of a feed's arbiter, and what became of its unplaced packets.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct FeedFindings {
    pub found: Findings,
    /// Unplaced packets that the store did not get.
    pub not_stored: u64,
    pub gaps: RecentGaps,
}

/// The unplaced packets for the next frame to the store.
pub(super) struct Keeper {
    encoded: Vec<u8>,
    packets: u32,
    /// Bytes a second. `None`: the input can wait, so there is no budget.
    pub rate: Option<u64>,
    /// When the packets so far will be paid for.
    paid_at: i64,
    pub not_stored: u64,
}

impl Keeper {
    pub fn new() -> Keeper {
        let encoded = Vec::with_capacity(COPY_FRAME_BYTES as usize);
        Keeper { encoded, packets: 0, rate: None, paid_at: i64::MIN, not_stored: 0 }
    }

    fn pay(&mut self, bytes: usize, now: i64) -> bool {
        let Some(rate) = self.rate else { return true };
        let Some(cost_ns) = (bytes as u64 * NANOS_PER_SECOND as u64).checked_div(rate) else { return false };
        let paid_at = self.paid_at.max(now - SAVED_SECONDS * NANOS_PER_SECOND) + cost_ns as i64;
        if paid_at <= now {
            self.paid_at = paid_at;
        }
        paid_at <= now
    }
}

impl Outlet {
    /// Adds a packet to the next frame. A feed that stores only raw frames has it already.
    pub(super) fn keep(&mut self, packet: Unplaced<'_>, now: i64) {
        if self.store.is_none() || !self.merged {
            return;
        }
        if !self.keeper.pay(packet.encoded_bytes(), now) {
            self.keeper.not_stored += 1;
            return;
        }
        if self.keeper.encoded.len() + packet.encoded_bytes() > COPY_FRAME_BYTES as usize {
            self.send_unplaced();
        }
        packet.encode(&mut self.keeper.encoded);
        self.keeper.packets += 1;
    }

    /// Sends the frame. Live, three quarters of the copy pool and half of the link stay free for messages.
    pub(super) fn send_unplaced(&mut self) {
        let count = std::mem::take(&mut self.keeper.packets);
        let (Some(store), Some(pool), 1..) = (&mut self.store, &mut self.pool, count) else { return };
        let has_room = match self.keeper.rate {
            Some(_) => 4 * pool.free() > 3 * self.copy_frames as usize && 2 * store.free() > store.capacity(),
            None => !store.is_full(),
        };
        match has_room.then(|| pool.take()).flatten() {
            Some(mut filling) => {
                let bytes = self.keeper.encoded.len();
                filling.bytes()[..bytes].copy_from_slice(&self.keeper.encoded);
                let span = MessageSpan {
                    stream: UNPLACED_PACKETS,
                    first: 0,
                    count,
                    offset: 0,
                    bytes: bytes as u32,
                    framing: Framing::U16Le,
                    late_fill: false,
                    send_ns: None,
                };
                let token = filling.into_token(bytes, 0);
                store.put(StoreItem::Frame { side: Side::A, raw: false, token, messages: Some(span) });
            }
            None => self.keeper.not_stored += u64::from(count),
        }
        self.keeper.encoded.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_the_rate_and_a_burst_of_four_seconds() {
        let mut keeper = Keeper { rate: Some(1000), ..Keeper::new() };
        let mut paid = |seconds: i64| (0..100).filter(|_| keeper.pay(100, seconds * NANOS_PER_SECOND)).count();
        assert_eq!([paid(10), paid(10), paid(11), paid(100)], [40, 0, 10, 40]);
        assert!(!Keeper { rate: Some(0), ..Keeper::new() }.pay(1, 0));
    }
}
