//! Finds steps back of a clock that the host cannot read: that of a capture file, a NIC or a tap.
//!
//! It compares the packets of one side in one stream, as they arrive. Held messages and late fills do not count.

use super::StoreWriter;
use super::settings::BlockBuffer;
use crate::store::RecordMeta;
use crate::units::NANOS_PER_MILLI;
use crate::wire::tri::{FLAG_DEVICE_TIME, FLAG_LATE_FILL, FLAG_NIC_TIME, StampSource};

/// A recorder with several queues mixes packets within some milliseconds. A leap second must count.
const DISORDER_NS_MAX: i64 = 100 * NANOS_PER_MILLI;
/// Each step ends a block. So random timestamps get one step for so many records, after a burst of `BURST_STEPS`.
const RECORDS_PER_STEP: u64 = 4096;
const BURST_STEPS: u64 = 4;

/// The last packet of a side in a stream.
#[derive(Clone, Copy, Default)]
pub(super) struct LastTime {
    capture_ns: i64,
    /// The flags of its clock, and the steps before it. Only times of the same clock and epoch are compared.
    clock: (u16, u32),
}

#[derive(Default)]
pub(super) struct ClockSteps {
    pub(super) count: u32,
    /// The arrival index at which the steps so far are paid for.
    paid_at: u64,
}

impl<B: BlockBuffer> StoreWriter<B> {
    /// Begins a new clock epoch if the time of this packet shows a step back.
    #[inline(always)]
    pub(crate) fn watch_time(&mut self, meta: &RecordMeta, now: i64) {
        let clock = meta.flags & (FLAG_DEVICE_TIME | FLAG_NIC_TIME);
        if (clock == 0 && self.clock.stamp_source != StampSource::File) || meta.flags & FLAG_LATE_FILL != 0 {
            return;
        }
        let stream = self.streams.get_mut(meta.stream.0 as usize).and_then(Option::as_mut);
        let Some(last) = stream.and_then(|stream| stream.times.get_mut(meta.side.index())) else { return };
        let time = LastTime { capture_ns: meta.capture_ns, clock: (clock, self.steps.count) };
        let before = std::mem::replace(last, time);
        if time.capture_ns < before.capture_ns && time.clock == before.clock {
            self.went_back(before.capture_ns.saturating_sub(time.capture_ns), now);
        }
    }

    #[cold]
    fn went_back(&mut self, by_ns: i64, now: i64) {
        let paid_at = self.steps.paid_at.max(self.arrival_next) + RECORDS_PER_STEP;
        if by_ns > DISORDER_NS_MAX && paid_at - self.arrival_next <= BURST_STEPS * RECORDS_PER_STEP {
            self.flush(now);
            self.steps = ClockSteps { count: self.steps.count.wrapping_add(1), paid_at };
        }
    }
}
