//! When datagrams came to one group of one side, on one receive queue. The queue worker writes, and the control thread reads.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{OnceLock, Weak};

use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::refused::Refused;

use super::damaged::Damaged;

/// A side that is further behind delivers no copies. It is the default of `side_timeout`.
const BEHIND_NS_MAX: i64 = 3 * NANOS_PER_SECOND;

/// The capture times of the first and the last datagram; 0 before the first. No two cores write the same cache line.
#[derive(Default)]
#[repr(align(64))]
pub struct Heard {
    first_ns: AtomicI64,
    last_ns: AtomicI64,
    /// The capture time of the last refused datagram of each kind, or 0.
    refused_ns: [AtomicI64; Refused::ALL.len()],
    has_right_checksums: AtomicBool,
    /// The same channel on the other sides.
    pub(crate) copies: OnceLock<Box<[Weak<Heard>]>>,
    pub(crate) damaged: Damaged,
}

impl Heard {
    #[inline(always)]
    pub(super) fn note(&self, capture_ns: i64) {
        if self.first_ns.load(Ordering::Relaxed) == 0 {
            self.first_ns.store(capture_ns, Ordering::Relaxed);
        }
        // The `Acquire` in `times` reads this, and then finds the first time.
        self.last_ns.store(capture_ns, Ordering::Release);
    }

    pub(super) fn note_refused(&self, cause: Refused, capture_ns: i64) {
        self.refused_ns[cause as usize].store(capture_ns, Ordering::Relaxed);
    }

    /// A good datagram has followed the damaged ones. Its time cannot show that, because a batch can share one time.
    pub(super) fn end_damage(&self) {
        self.note_refused(Refused::Checksum, 0);
    }

    pub(super) fn note_checksums(&self, are_right: bool) {
        self.has_right_checksums.store(are_right, Ordering::Relaxed);
    }

    /// Whether another side has right checksums, and was live at this group's last datagram. So a pause of the feed changes nothing.
    #[cold]
    pub(super) fn has_good_copy(&self) -> bool {
        let own_ns = match self.refused_ns(Refused::Checksum) {
            0 => self.last_ns.load(Ordering::Relaxed),
            refused_ns => refused_ns,
        };
        let mut copies = self.copies.get().into_iter().flatten().filter_map(Weak::upgrade);
        copies.any(|copy| {
            let is_live = copy.last_ns.load(Ordering::Relaxed) >= own_ns.saturating_sub(BEHIND_NS_MAX);
            is_live && copy.has_right_checksums.load(Ordering::Relaxed)
        })
    }

    pub(crate) fn refused_ns(&self, cause: Refused) -> i64 {
        self.refused_ns[cause as usize].load(Ordering::Relaxed)
    }

    /// The first and the last time, UTC ns.
    pub fn times(&self) -> Option<(i64, i64)> {
        // This reads the `Release` in `note`.
        let last_ns = self.last_ns.load(Ordering::Acquire);
        (last_ns != 0).then(|| (self.first_ns.load(Ordering::Relaxed), last_ns))
    }
}
