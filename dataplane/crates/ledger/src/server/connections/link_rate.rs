//! The speed of a subscriber's link, from the kernel's measurements.

/// The kernel measures one round trip (`tcp_rate_gen` in its `net/ipv4/tcp_rate.c`). A shaped link lets so short a burst pass at any
/// speed. So one high value proves nothing, and the lowest of this many counts.
const MEASUREMENTS: usize = 3;

/// The last measurements in bytes/s, the newest first; 0: none yet.
#[derive(Default)]
pub(super) struct LinkRate([u64; MEASUREMENTS]);

impl LinkRate {
    /// Adds a measurement. The kernel repeats its last one until it has a new one.
    pub fn add(&mut self, bytes_per_second: u64) {
        if bytes_per_second != self.0[0] {
            self.0.rotate_right(1);
            self.0[0] = bytes_per_second;
        }
    }

    /// `None` until there are enough measurements.
    pub fn bytes_per_second(&self) -> Option<u64> {
        self.0.into_iter().min().filter(|&lowest| lowest > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_slow_at_once_and_fast_after_three_measurements() {
        let mut link = LinkRate::default();
        let rates = [90, 90, 90, 6, 91, 92, 93, 5].map(|measured| {
            link.add(measured);
            link.bytes_per_second()
        });
        assert_eq!(rates, [None, None, None, None, Some(6), Some(6), Some(91), Some(5)]);
    }
}
