//! The time of a server's latest ledger, and the pause before it. The fan-out writes them, and the status reads them.

use std::sync::atomic::{AtomicI64, Ordering};

use sluice_base::units::NANOS_PER_SECOND;

/// Times are monotonic, and 0 means that there is none yet.
#[derive(Default)]
pub(crate) struct Arrivals {
    latest_ns: AtomicI64,
    pause_ns: AtomicI64,
}

impl Arrivals {
    pub fn note(&self, now_ns: i64) {
        let before_ns = self.latest_ns.swap(now_ns, Ordering::Relaxed);
        if before_ns != 0 {
            self.pause_ns.store(now_ns - before_ns, Ordering::Relaxed);
        }
    }

    pub fn age_seconds(&self, now_ns: i64) -> Option<f64> {
        let latest_ns = self.latest_ns.load(Ordering::Relaxed);
        (latest_ns != 0).then(|| seconds((now_ns - latest_ns).max(0)))
    }

    pub fn pause_seconds(&self) -> Option<f64> {
        let pause_ns = self.pause_ns.load(Ordering::Relaxed);
        (pause_ns != 0).then(|| seconds(pause_ns))
    }
}

fn seconds(ns: i64) -> f64 {
    ns as f64 / NANOS_PER_SECOND as f64
}
