//! Takes an arbiter's event about records that the store does not get.

use sluice_base::wire::absent::{Absent, Cause, Owner};

use super::{StoreWorker, store_stream};

impl StoreWorker {
    #[cold]
    pub(super) fn absent(&mut self, feed: usize, mut absent: Absent, now: i64) {
        let stream = match absent.owner {
            Owner::Stream(stream) => Some(store_stream(feed, self.parts.streams_max, stream)),
            Owner::Side(side) => {
                let (stream, first) = self.number_frames(feed, side, absent.records);
                (absent.extent.first, absent.extent.last) = (first, first + u64::from(absent.records) - 1);
                Some(stream)
            }
            Owner::Unknown => None,
        };
        match (absent.cause, stream) {
            (Cause::NotRunning, Some(stream)) => self.running_from[stream.0 as usize] = absent.extent.last + 1,
            _ => self.writer.skip(stream, &absent, now),
        }
    }
}
