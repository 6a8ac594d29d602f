//! Divides a long loss into requests whose answers have a bounded size. No I/O.

use sluice_store::repair::difference::runs::Times;

/// The slices of a range of times or numbers. Their length follows the size of the answers, because a feed's rate changes.
pub(super) struct Slices {
    next: i128,
    last: i128,
    length: i128,
    /// The longest answer. The first one is meant to have an eighth of it.
    bytes_max: u64,
}

impl Slices {
    /// `bytes` is an estimate for the whole range.
    pub fn new((first, last): (i128, i128), bytes: u64, bytes_max: u64) -> Slices {
        Slices {
            next: first,
            last,
            length: (last - first) / i128::from(bytes.div_ceil(bytes_max / 8).max(1)) + 1,
            bytes_max,
        }
    }

    pub fn current(&self) -> Option<(i128, i128)> {
        (self.next <= self.last).then(|| (self.next, self.last.min(self.next + self.length - 1)))
    }

    /// Goes to the next slice, after an answer of this size.
    pub fn advance(&mut self, bytes: u64) {
        self.next += self.length;
        if bytes < self.bytes_max / 8 {
            self.length *= 2;
        } else if bytes > self.bytes_max / 2 {
            self.length = (self.length / 2).max(1);
        }
    }

    /// Shortens the current slice, because its answer was too long. Returns false if it has only one value.
    pub fn shorten(&mut self) -> bool {
        let length = self.length.min(self.last - self.next + 1);
        self.length = (length / 4).max(1);
        length > 1
    }
}

/// A time in which the same kind of request is the cheapest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Phase {
    pub times: Times,
    /// Several channels have a loss, so one request for them is cheaper than one for each.
    pub is_shared: bool,
}

/// Divides the time of some losses into phases, in order. A phase is shared while it has several losses.
pub(super) fn phases(losses: impl Iterator<Item = Times>) -> Vec<Phase> {
    let mut changes = Vec::from_iter(losses.flat_map(|(from_ns, to_ns)| [(from_ns, 1), (to_ns.saturating_add(1), -1)]));
    changes.sort_unstable();

    let mut phases = Vec::<Phase>::new();
    let mut losses = 0_isize;
    for (&(from_ns, change), &(end_ns, _)) in changes.iter().zip(changes.iter().skip(1)) {
        losses += change;
        if losses <= 0 || from_ns == end_ns {
            continue;
        }
        let is_shared = losses > 1;
        match phases.last_mut() {
            Some(last) if last.is_shared == is_shared && last.times.1 + 1 == from_ns => last.times.1 = end_ns - 1,
            _ => phases.push(Phase { times: (from_ns, end_ns - 1), is_shared }),
        }
    }
    phases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_cover_a_quiet_night_and_a_burst_without_a_hole() {
        let bytes_in = |second| if (30_000..30_600).contains(&second) { 330_000_000 } else { 1_000 };
        let mut slices = Slices::new((0, 50_000), 200_000_000_000, 1 << 30);
        let mut next = 0;
        let mut refused = 0;
        while let Some((first, last)) = slices.current() {
            assert_eq!(first, next);
            let bytes = (first..=last).map(bytes_in).sum();
            if bytes > 1 << 30 {
                assert!(slices.shorten());
                refused += 1;
            } else {
                slices.advance(bytes);
                next = last + 1;
            }
        }
        assert_eq!(next, 50_001);
        assert!(refused < 20, "{refused} GiB were fetched in vain, for a loss of 184 GiB");
    }

    #[test]
    fn only_the_outage_of_many_channels_is_shared() {
        let found = phases([(0, 99), (40, 50), (41, 52), (200, 200)].into_iter());
        let expected = [((0, 39), false), ((40, 52), true), ((53, 99), false), ((200, 200), false)];
        assert_eq!(found, expected.map(|(times, is_shared)| Phase { times, is_shared }));
    }
}
