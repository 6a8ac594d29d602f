//! Notes in the stores when this host has dropped frames before an arbiter. These are a possible cause of a gap.

use std::sync::Arc;

use sluice_capture::host_loss::HostLoss;
use sluice_store::plan::StoreView;

/// The counts at the last check.
pub struct NicDrops {
    /// For each store, the dropped frames on the interfaces of its feeds.
    frames: Vec<u64>,
    /// The times of the last two checks, the older first. UTC ns.
    checks_ns: [i64; 2],
}

impl NicDrops {
    pub fn new(started_ns: i64) -> NicDrops {
        NicDrops { frames: Vec::new(), checks_ns: [started_ns; 2] }
    }

    /// Takes the losses since the start. Drivers update their counters late, so a drop can be older than the last check.
    pub fn check(&mut self, losses: &[HostLoss], stores: &[Arc<StoreView>], now_ns: i64) {
        self.frames.resize(stores.len(), 0);
        let [from_ns, last_ns] = self.checks_ns;
        for (store, known) in stores.iter().zip(&mut self.frames) {
            let own = losses.iter().filter(|loss| loss.feeds.iter().any(|feed| store.has_feed(feed)));
            let frames: u64 = own.filter_map(|loss| loss.frames).sum();
            if frames > *known {
                store.notes.nic_dropped(frames - *known, (from_ns.min(now_ns), now_ns));
                *known = frames;
            }
        }
        self.checks_ns = [last_ns, now_ns];
    }
}
