//! Finds a stream that falls behind although bytes come: the path to its upstream is too slow. No I/O.

use sluice_base::units::NANOS_PER_SECOND;

/// How long a stream may lag without catching up. It is six rounds of the watch.
const PATIENCE_NS: i64 = 3 * NANOS_PER_SECOND;
/// The patience doubles with each change, up to this time: the slow link may be the client's own.
const PATIENCE_NS_MAX: i64 = 600 * NANOS_PER_SECOND;
/// A caller that did not check for this long was busy itself. Its lag is not the fault of the path.
const BUSY_NS: i64 = NANOS_PER_SECOND;

#[derive(Debug)]
pub(super) struct Lag {
    /// The lowest lag in ledgers, and when it was reached.
    lowest: Option<(u32, i64)>,
    checked_ns: i64,
    changed_ns: i64,
    patience_ns: i64,
}

impl Lag {
    pub(super) fn new() -> Lag {
        Lag { lowest: None, checked_ns: 0, changed_ns: 0, patience_ns: PATIENCE_NS }
    }

    /// Another connection begins.
    pub(super) fn begin(&mut self) {
        self.lowest = None;
    }

    /// Another upstream has so many ledgers that have not arrived. Returns whether the stream falls behind.
    pub(super) fn grows(&mut self, ledgers: u32, now: i64) -> bool {
        let was_busy = now - std::mem::replace(&mut self.checked_ns, now) > BUSY_NS;
        if ledgers == 0 && now - self.changed_ns >= PATIENCE_NS_MAX {
            self.patience_ns = PATIENCE_NS;
        }
        let kept = self.lowest.filter(|&(lowest, _)| ledgers >= lowest && !was_busy);
        self.lowest = kept.or((ledgers > 0).then_some((ledgers, now)));
        kept.is_some_and(|(lowest, since_ns)| ledgers > lowest && now - since_ns >= self.patience_ns)
    }

    /// The upstream is left for its lag.
    pub(super) fn change(&mut self, now: i64) {
        (self.changed_ns, self.patience_ns) = (now, (2 * self.patience_ns).min(PATIENCE_NS_MAX));
    }
}
