//! Finds steps back of a clock that the host cannot read: that of a capture file, a NIC or a tap.
//!
//! It compares the packets of one side in one stream, as they arrive. Held messages and late fills do not count.

use sluice_base::wire::tri::fill::LastTime;
use sluice_base::wire::tri::{FLAG_DEVICE_TIME, FLAG_LATE_FILL, FLAG_NIC_TIME, StampSource};

use super::StoreWriter;
use super::settings::BlockBuffer;
use crate::RecordMeta;

/// Each step ends a block. So random timestamps get one step for so many records, after a burst of `BURST_STEPS`.
const RECORDS_PER_STEP: u64 = 4096;
const BURST_STEPS: u64 = 4;

#[derive(Default)]
pub(super) struct ClockSteps {
    pub(super) count: u32,
    /// The arrival index at which the steps so far are paid for.
    paid_at: u64,
}

impl<B: BlockBuffer> StoreWriter<B> {
    /// The clock of records with these flags, as [`LastTime`] names it. `None`: it is the host's.
    #[inline(always)]
    pub(super) fn watched(&self, flags: u16) -> Option<(u16, u32)> {
        let clock = flags & (FLAG_DEVICE_TIME | FLAG_NIC_TIME);
        (clock != 0 || self.clock.stamp_source == StampSource::File).then_some((clock, self.steps.count))
    }

    /// Begins a new clock epoch if the time of this packet shows a step back.
    #[inline(always)]
    pub(crate) fn watch_time(&mut self, meta: &RecordMeta, now: i64) {
        let Some(clock) = self.watched(meta.flags).filter(|_| meta.flags & FLAG_LATE_FILL == 0) else { return };
        let stream = self.streams.get_mut(meta.stream.0 as usize).and_then(Option::as_mut);
        let Some(last) = stream.and_then(|stream| stream.times.get_mut(meta.side.index())) else { return };
        let time = LastTime { capture_ns: meta.capture_ns, clock };
        if time.steps_back(std::mem::replace(last, time)) {
            self.went_back(now);
        }
    }

    #[cold]
    fn went_back(&mut self, now: i64) {
        let paid_at = self.steps.paid_at.max(self.arrival_next) + RECORDS_PER_STEP;
        if paid_at - self.arrival_next <= BURST_STEPS * RECORDS_PER_STEP {
            self.flush(now);
            self.steps = ClockSteps { count: self.steps.count.wrapping_add(1), paid_at };
        }
    }
}
