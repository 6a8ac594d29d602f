//! Limits how often a driver is woken.
//!
//! A driver in zero-copy mode asks to be woken while it has no free frame or no room in the receive ring. Each wake-up is a system
//! call and an interrupt. It helps only if frames moved since the last one.

/// After this time the driver is woken even if no frame moved, in case the last wake-up was lost.
const AGAIN_NS: i64 = 50_000;

#[derive(Debug, Default)]
pub(super) struct WakeLimit {
    moved: bool,
    woken_ns: i64,
}

impl WakeLimit {
    /// Notes this many frames that went into the fill ring or came out of the receive ring.
    #[inline]
    pub fn moved(&mut self, frames: usize) {
        self.moved |= frames > 0;
    }

    /// Whether to wake the driver now; it then counts as woken.
    pub fn allows(&mut self, now_ns: impl FnOnce() -> i64) -> bool {
        let now_ns = now_ns();
        let allowed = self.moved || now_ns - self.woken_ns >= AGAIN_NS;
        if allowed {
            *self = WakeLimit { moved: false, woken_ns: now_ns };
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_is_woken_for_frames_that_moved_and_else_now_and_then() {
        let mut limit = WakeLimit::default();
        // A loop iteration a microsecond; no frame returns from 10 µs to 1 ms.
        let woken = |limit: &mut WakeLimit, from: i64, to: i64, frames: usize| {
            let iteration = |us: i64| {
                limit.moved(frames);
                limit.allows(|| 1_000_000 + us * 1_000)
            };
            (from..to).map(iteration).filter(|woken| *woken).count()
        };
        assert_eq!(woken(&mut limit, 0, 10, 3), 10);
        assert_eq!(woken(&mut limit, 10, 1_000, 0), 19, "every 50 µs, not every iteration");
        assert_eq!(woken(&mut limit, 1_000, 1_001, 1), 1, "at once when a frame returns");
    }
}
