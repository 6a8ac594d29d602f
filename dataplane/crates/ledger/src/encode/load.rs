//! Values that the workers share to choose how chunks are encoded.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// The live subscribers, for the source. Only the fan-out writes the values. They are independent of each other, so every access is
/// relaxed.
#[derive(Default, Debug)]
pub struct SubscriberLoad {
    live: AtomicU32,
    slowest: AtomicU64,
}

impl SubscriberLoad {
    /// Subscribers that get live ledgers or wait for one.
    pub fn live_subscribers(&self) -> u32 {
        self.live.load(Ordering::Relaxed)
    }

    /// How fast the slowest live subscriber's connection can take bytes, bytes/s. Measured once a ledger; `None` if not known.
    pub fn slowest_bytes_per_second(&self) -> Option<u64> {
        match self.slowest.load(Ordering::Relaxed) {
            0 => None,
            rate => Some(rate),
        }
    }

    pub(crate) fn set_live_subscribers(&self, live: usize) {
        self.live.store(u32::try_from(live).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(crate) fn set_slowest(&self, rate: Option<u64>) {
        self.slowest.store(rate.unwrap_or(0), Ordering::Relaxed);
    }
}

/// Whether a ledger is open, so that the encoders stay awake. Only the source's worker writes it. Every access is relaxed: the flag
/// orders nothing.
#[derive(Clone, Debug, Default)]
pub struct LedgerOpenFlag(Arc<AtomicBool>);

impl LedgerOpenFlag {
    pub(crate) fn set(&self, open: bool) {
        self.0.store(open, Ordering::Relaxed);
    }

    /// Whether a ledger is open.
    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
