//! Chooses among queues or links by capture time, and lets no wrong clock starve one of them. No I/O.
//!
//! A frame that arrives after another one was seen cannot be earlier. So with right clocks, only the frames that wait already can
//! pass a waiting frame. If more do, its input is *favoured*: it gives all its waiting frames, whatever their times.

/// Frames between two checks. So many more may pass, because a driver shows its frames in batches of up to 64.
const CHECK_FRAMES: usize = 512;

/// The oldest frame of an input.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub time_ns: i64,
    pub input: usize,
}

/// The position of the earliest item. Of equal times the first one wins. 0 without items.
#[inline(always)]
pub(super) fn earliest<T>(items: &[T], time_ns: impl Fn(&T) -> i64) -> usize {
    match items {
        [a, b] if time_ns(b) < time_ns(a) => {
            // Keeps this a branch. With a computed position, all work on the next frame would wait for both times.
            std::hint::black_box(());
            1
        }
        [_] | [_, _] => 0,
        _ => items.iter().enumerate().min_by_key(|(_, item)| time_ns(item)).map_or(0, |(at, _)| at),
    }
}

/// As [`earliest`], for the loop of the lanes. It gives the item, so the usual two ports need no multiplication and no test of an index.
#[inline(always)]
pub(super) fn earliest_mut<T>(items: &mut [T], time_ns: impl Fn(&T) -> i64) -> &mut T {
    match items {
        [a, b] => {
            if time_ns(b) < time_ns(a) {
                std::hint::black_box(());
                b
            } else {
                a
            }
        }
        _ => &mut items[earliest(items, time_ns)],
    }
}

#[derive(Clone, Copy, Default)]
struct Input {
    /// It has given a frame since the last check.
    has_moved: bool,
    /// While it waits without moving: the frames of others that may still pass it.
    patience: Option<usize>,
    /// The frames that it gives before all others.
    owed: usize,
}

/// Finds the inputs that wait longer than right clocks can explain.
pub(super) struct Fairness {
    inputs: Vec<Input>,
    /// Frames of all inputs since the last check.
    taken: usize,
    /// An input may be favoured.
    has_debts: bool,
    /// A frame was taken since an input was last favoured.
    has_moved: bool,
}

impl Fairness {
    pub fn new(inputs: usize) -> Fairness {
        Fairness { inputs: vec![Input::default(); inputs], taken: 0, has_debts: false, has_moved: false }
    }

    /// Counts the frames that an input has given: at least one.
    #[inline(always)]
    pub fn add(&mut self, input: usize, frames: usize) {
        let input = &mut self.inputs[input];
        input.has_moved = true;
        self.has_moved = true;
        input.owed = input.owed.saturating_sub(frames);
        self.taken += frames;
    }

    /// The inputs to read now: all, or a favoured one. `waiting` gives the frames that an input has, or an upper limit.
    #[inline]
    pub fn choose(&mut self, waiting: impl Fn(usize) -> usize) -> std::ops::Range<usize> {
        if self.taken >= CHECK_FRAMES {
            self.check(&waiting);
        }
        // A favoured input that has given nothing must not stop the others.
        if self.has_debts && std::mem::take(&mut self.has_moved) {
            for (at, input) in self.inputs.iter_mut().enumerate() {
                input.owed = input.owed.min(waiting(at));
                if input.owed > 0 {
                    return at..at + 1;
                }
            }
            self.has_debts = false;
        }
        0..self.inputs.len()
    }

    fn check(&mut self, waiting: &dyn Fn(usize) -> usize) {
        let taken = std::mem::take(&mut self.taken);
        let count = self.inputs.len();
        for (at, input) in self.inputs.iter_mut().enumerate() {
            let is_passed = !std::mem::take(&mut input.has_moved) && waiting(at) > 0;
            input.patience = match input.patience {
                _ if !is_passed => None,
                None => Some(CHECK_FRAMES + (0..count).filter(|other| *other != at).map(waiting).sum::<usize>()),
                Some(left) => left.checked_sub(taken),
            };
            if is_passed && input.patience.is_none() {
                input.owed = waiting(at);
                self.has_debts = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_backlog_passes_a_later_frame() {
        let mut fairness = Fairness::new(2);
        for left in (1..=100_000).rev() {
            assert_eq!(fairness.choose(|input| [left, 1][input]), 0..2);
            fairness.add(0, 1);
        }
    }

    #[test]
    fn full_rings_share_the_core_although_one_is_always_earlier() {
        let mut fairness = Fairness::new(2);
        let mut taken = [0; 2];
        for _ in 0..100_000 {
            let input = fairness.choose(|_| 4_096).start;
            fairness.add(input, 1);
            taken[input] += 1;
        }
        assert!(taken.iter().all(|frames| *frames > 33_000), "{taken:?}");
    }
}
