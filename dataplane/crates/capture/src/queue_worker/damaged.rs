//! Datagrams of one group that passed with a wrong checksum after right ones. The queue worker writes, and the control thread reads.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Damaged {
    packets: AtomicU64,
    /// The capture time of the first one that the reader has not taken, or 0.
    first_ns: AtomicI64,
    last_ns: AtomicI64,
    /// The count and the last time when the reader took them.
    taken: AtomicU64,
    taken_ns: AtomicI64,
}

impl Damaged {
    #[cold]
    pub(super) fn note(&self, capture_ns: i64) {
        if self.first_ns.load(Ordering::Relaxed) == 0 {
            self.first_ns.store(capture_ns, Ordering::Relaxed);
        }
        self.last_ns.store(capture_ns, Ordering::Relaxed);
        // The `Acquire` in `packets` reads this, and then finds the times.
        self.packets.fetch_add(1, Ordering::Release);
    }

    /// Their number since the start.
    pub fn packets(&self) -> u64 {
        // This reads the `Release` in `note`.
        self.packets.load(Ordering::Acquire)
    }

    /// The number of new ones, with their first and last capture time. Only one thread at a time may call this.
    pub fn take(&self) -> Option<(u64, (i64, i64))> {
        let all = self.packets();
        let packets = Some(all - self.taken.load(Ordering::Relaxed)).filter(|packets| *packets > 0)?;
        self.taken.store(all, Ordering::Relaxed);
        let first_ns = self.first_ns.swap(0, Ordering::Relaxed);
        let last_ns = self.last_ns.load(Ordering::Relaxed);
        let before_ns = self.taken_ns.swap(last_ns, Ordering::Relaxed);
        // A datagram that came during the last call has left no first time.
        let first_ns = if first_ns == 0 { before_ns } else { first_ns };
        Some((packets, (first_ns.min(last_ns), first_ns.max(last_ns))))
    }
}
