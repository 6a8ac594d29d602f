//! Decides when a replay logs its progress, and measures its speed. No I/O.

use sluice_base::units::NANOS_PER_SECOND;

/// Time between two lines.
const EVERY_NS: i64 = 10 * NANOS_PER_SECOND;

/// The ledger and the time of the last line, or of the beginning.
#[derive(Default)]
pub(super) struct ReplayPace(Option<(u32, i64)>);

impl ReplayPace {
    /// A ledger was replayed. Returns the ledgers a minute, if a line is due.
    pub(super) fn note(&mut self, sequence: u32, now: i64) -> Option<i64> {
        let (before, since) = *self.0.get_or_insert((sequence, now));
        (now - since >= EVERY_NS).then(|| {
            self.0 = Some((sequence, now));
            i64::from(sequence.saturating_sub(before)) * 60 / ((now - since) / NANOS_PER_SECOND)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_due_every_ten_seconds() {
        let mut pace = ReplayPace::default();
        let line = |second: u32| Some((second, pace.note(100 + 3 * second, i64::from(second) * NANOS_PER_SECOND)?));
        assert_eq!((5..30).filter_map(line).collect::<Vec<_>>(), [(15, 180), (25, 180)]);
    }
}
