//! What the lanes have taken from each destination in one turn. The counters get these sums, and not each frame.

/// The frames of one destination.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[repr(align(32))]
pub(crate) struct Taken {
    /// Heartbeats included.
    pub(crate) packets: u32,
    pub(crate) heartbeats: u32,
    /// The messages in the upper half, and the bytes in the lower one.
    amounts: u64,
    /// The capture time of the last packet.
    pub(crate) last_ns: i64,
}

impl Taken {
    pub(crate) fn messages(&self) -> u64 {
        self.amounts >> 32
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.amounts & u64::from(u32::MAX)
    }
}

/// The sums of the frames of one turn.
#[derive(Default)]
pub(crate) struct Tally {
    places: Vec<Taken>,
    /// A bit for the places with frames. Each 64th place has the same one.
    used: u64,
}

impl Tally {
    pub(crate) fn new(places: usize) -> Tally {
        Tally { places: vec![Taken::default(); places], used: 0 }
    }

    /// Counts a frame, unless there is no such place.
    #[inline(always)]
    pub(crate) fn add(&mut self, place: u16, capture_ns: i64, messages: u16, bytes: u32) {
        let Some(taken) = self.places.get_mut(usize::from(place)) else { return };
        if taken.packets == 0 {
            self.used |= 1 << (place % 64);
        }
        taken.packets += 1;
        taken.heartbeats += u32::from(messages == 0);
        taken.amounts += u64::from(messages) << 32 | u64::from(bytes);
        taken.last_ns = capture_ns;
    }

    /// Shows each place that has got frames since the last call.
    #[inline(always)]
    pub(crate) fn drain(&mut self, mut count: impl FnMut(usize, Taken)) {
        while self.used != 0 {
            let mut at = self.used.trailing_zeros() as usize;
            self.used &= self.used - 1;
            while let Some(place) = self.places.get_mut(at) {
                if place.packets > 0 {
                    count(at, std::mem::take(place));
                }
                at += 64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_with_the_same_bit_are_each_shown_once() {
        let (mut tally, mut shown) = (Tally::new(200), Vec::new());
        for (place, capture_ns, messages) in [(131, 1, 2), (3, 2, 0), (63, 3, u16::MAX), (131, 4, 0)] {
            tally.add(place, capture_ns, messages, 100);
        }
        for _ in 0..2 {
            tally.drain(|at, it| shown.push((at, it.packets, it.heartbeats, it.messages(), it.bytes(), it.last_ns)));
        }
        assert_eq!(shown, [(3, 1, 1, 0, 100, 2), (131, 2, 1, 2, 200, 4), (63, 1, 0, 65_535, 100, 3)]);
    }
}
