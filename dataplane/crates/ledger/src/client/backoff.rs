//! The wait before a client connects again.

/// The wait before the next connection. It doubles from [`Backoff::FIRST_NS`] to [`Backoff::MOST_NS`]. Each wait is a random part, from a
/// half to the full time. So the clients of a restarted server do not connect at once.
#[derive(Clone, Copy, Default, Debug)]
pub struct Backoff {
    attempts: u32,
}

impl Backoff {
    /// The first wait. A restarted server needs about as long.
    pub const FIRST_NS: i64 = 100_000_000;
    /// The longest wait. After a long outage a client is late by this time at most, and every server stores ledgers for longer.
    pub const MOST_NS: i64 = 10_000_000_000;

    /// The next wait, from a random number.
    pub fn next_ns(&mut self, random: u64) -> i64 {
        let whole = (Self::FIRST_NS << self.attempts.min(16)).min(Self::MOST_NS);
        self.attempts = self.attempts.saturating_add(1);
        whole / 2 + ((u128::from(random) * (whole / 2) as u128) >> 64) as i64
    }

    /// A connection worked: begin with the first wait again.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }
}
