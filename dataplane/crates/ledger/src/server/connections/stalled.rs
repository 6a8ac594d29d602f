//! Bounds the memory that subscribers hold while they read nothing. When it is short, those that have stalled longest must go.

use sluice_base::units::NANOS_PER_SECOND;

/// A connection has stalled after this time without progress. None is closed earlier; it is the limit of remote-core-poc.
pub(super) const STALLED_NS: i64 = 10 * NANOS_PER_SECOND;
/// Most stalled connections. Each holds up to 4 MiB in the kernel (the default of `tcp_wmem`), and one send of the server.
const STALLED_MAX: usize = 256;

/// Counts the stalled connections in one round over all connections, and sets a limit for the next round.
#[derive(Default)]
pub(super) struct Stalled {
    count: usize,
    longest_ns: i64,
    limit_ns: Option<i64>,
}

impl Stalled {
    /// Notes a connection that has taken nothing for `idle_ns`. Returns whether it must be closed.
    pub(super) fn must_close(&mut self, idle_ns: i64) -> bool {
        if self.limit_ns.is_some_and(|limit_ns| idle_ns >= limit_ns) {
            return true;
        }

        self.count += usize::from(idle_ns >= STALLED_NS);
        self.longest_ns = self.longest_ns.max(idle_ns);
        false
    }

    /// Each round lowers the limit by a quarter while there are too many, or while the server `needs_room` for another reason.
    pub(super) fn end_round(&mut self, needs_room: bool) {
        let is_short = needs_room || self.count > STALLED_MAX;
        let limit_ns = is_short.then(|| STALLED_NS.max(self.longest_ns / 4 * 3));
        *self = Stalled { limit_ns, ..Stalled::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The idle seconds of the connections that are left after 20 rounds.
    fn survivors(mut seconds: Vec<i64>, needs_room: bool) -> Vec<i64> {
        let mut stalled = Stalled::default();
        for _ in 0..20 {
            seconds.retain(|idle| !stalled.must_close(idle * NANOS_PER_SECOND));
            stalled.end_round(needs_room);
        }
        seconds
    }

    #[test]
    fn frozen_connections_go_before_steady_ones() {
        assert_eq!(survivors(vec![500, 40, 9], false), [500, 40, 9]);
        assert_eq!(survivors(vec![500, 40, 9], true), [9]);
        assert_eq!(survivors([vec![90; 5_000], vec![500, 40, 9]].concat(), false), [40, 9]);
    }
}
