//! The busiest moments of a feed's side: most messages, packets and bytes within any 100 µs and any 1 ms.
//!
//! Markets send far more in some milliseconds than their busiest second suggests. These peaks show how large rings and buffers must be.

use std::ops::Range;

use crate::sync::prefetch::prefetch_from;

/// The windows, ns.
pub const WINDOWS_NS: [i64; 2] = [100_000, 1_000_000];
/// Packets that are remembered: 16 million a second for a whole window. With more, the oldest ones are dropped early.
const PACKETS_MAX: usize = 1 << 14;
/// Packets that are tested together.
const BATCH: usize = 32;
/// The most packets of a window. The start of a batch's first window must still be remembered.
const WINDOW_PACKETS_MAX: u64 = (PACKETS_MAX - BATCH) as u64;
/// A packet counts with at most so many messages and bytes, so that the sums of a window fit 31 bits. A datagram has 65,535 bytes.
const AMOUNT_MAX: u32 = i32::MAX as u32 / PACKETS_MAX as u32;

/// The peaks of one window.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Peak {
    /// The window's length, ns.
    pub window_ns: i64,
    /// Most messages.
    pub messages: u64,
    /// When: the capture time of the last packet of that window, UTC ns.
    pub messages_at_ns: i64,
    /// Most packets.
    pub packets: u64,
    /// When.
    pub packets_at_ns: i64,
    /// Most bytes of frames.
    pub bytes: u64,
    /// When.
    pub bytes_at_ns: i64,
}

impl Peak {
    /// Takes each value of `other` that is higher, with its time.
    #[doc(hidden)]
    pub fn raise(&mut self, other: &Peak) {
        (self.messages, self.messages_at_ns) =
            (self.messages, self.messages_at_ns).max((other.messages, other.messages_at_ns));
        (self.packets, self.packets_at_ns) =
            (self.packets, self.packets_at_ns).max((other.packets, other.packets_at_ns));
        (self.bytes, self.bytes_at_ns) = (self.bytes, self.bytes_at_ns).max((other.bytes, other.bytes_at_ns));
    }

    /// Whether the window had more packets than can be counted.
    #[doc(hidden)]
    pub fn is_cut(&self) -> bool {
        self.packets >= WINDOW_PACKETS_MAX
    }
}

/// For each packet: its time, and 0 minus the messages and bytes up to it. These two share one word, and wrap.
type Packets = [[u64; PACKETS_MAX]; 2];

#[inline(always)]
fn amounts(messages: u64, bytes: u64) -> u64 {
    messages << 32 | bytes
}

/// Time, messages and bytes from one packet to a later one.
#[inline(always)]
fn between([times, left]: &Packets, old: u64, new: u64) -> (u64, u64, u64) {
    let (old, new) = (old as usize % PACKETS_MAX, new as usize % PACKETS_MAX);
    let amounts = left[old].wrapping_sub(left[new]);
    (times[new].wrapping_sub(times[old]), amounts >> 32, u64::from(amounts as u32))
}

/// A window that ends with the newest packet that was tested.
#[derive(Clone, Copy, Default)]
struct Window {
    /// Number of a packet before the window. Later ones may be before it too.
    before: u64,
    peak: Peak,
}

impl Window {
    fn new(window_ns: i64) -> Window {
        Window { peak: Peak { window_ns, ..Peak::default() }, ..Window::default() }
    }

    /// Notes the peaks of the windows that end with these packets.
    ///
    /// A window without a new peak has at most `peak.packets` packets. So one old packet usually shows that there is none.
    #[inline(never)]
    fn test(&mut self, packets: &Packets, numbers: Range<u64>) {
        if numbers.end - numbers.start == BATCH as u64 && self.is_calm(packets, numbers.start) == Some(true) {
            return;
        }
        for newest in numbers {
            let (peak, old) = (&self.peak, self.before.max(newest - self.peak.packets));
            let (age_ns, messages, bytes) = between(packets, old, newest);
            if age_ns < peak.window_ns as u64 || messages > peak.messages || bytes > peak.bytes {
                self.update(packets, newest);
            }
        }
    }

    /// That test for a whole batch, in vectors: a time that is too short, or an amount that is too large, sets a sign bit.
    #[inline(always)]
    fn is_calm(&self, packets: &Packets, first: u64) -> Option<bool> {
        let signs = |values: &[u64; PACKETS_MAX], limit: u64| {
            let batch = |from: u64| values[from as usize % PACKETS_MAX..].first_chunk::<BATCH>();
            let pairs = batch(first)?.iter().zip(batch(first - self.peak.packets)?);
            Some(pairs.fold(0, |signs, (new, old)| signs | new.wrapping_sub(*old).wrapping_add(limit)))
        };
        // Well below the peaks, the shortest time and the largest amounts of all these windows decide it at once.
        let last = first + BATCH as u64 - 1;
        let (_, messages, bytes) = between(packets, first - self.peak.packets, last);
        let is_small = messages <= self.peak.messages && bytes <= self.peak.bytes;
        let youngest = last - self.peak.packets;
        let is_slow = youngest < first && between(packets, youngest, first).0 >= self.peak.window_ns as u64;
        let [times, left] = packets;
        Some(
            (is_slow || signs(times, self.peak.window_ns.wrapping_neg() as u64)? & 1 << 63 == 0)
                && (is_small
                    || signs(left, amounts(self.peak.messages, self.peak.bytes))? & amounts(1 << 31, 1 << 31) == 0),
        )
    }

    /// Finds the start of the window, and notes new peaks.
    #[inline(never)]
    fn update(&mut self, packets: &Packets, newest: u64) {
        let (peak, at_ns) = (&mut self.peak, packets[0][newest as usize % PACKETS_MAX] as i64);
        let since = |number: u64| between(packets, number, newest);
        self.before = self.before.max(newest - (peak.packets + 1).min(WINDOW_PACKETS_MAX));
        while since(self.before + 1).0 >= peak.window_ns as u64 {
            self.before += 1;
        }
        let (_, messages, bytes) = since(self.before);
        if messages > peak.messages {
            (peak.messages, peak.messages_at_ns) = (messages, at_ns);
        }
        if newest - self.before > peak.packets {
            (peak.packets, peak.packets_at_ns) = (newest - self.before, at_ns);
        }
        if bytes > peak.bytes {
            (peak.bytes, peak.bytes_at_ns) = (bytes, at_ns);
        }
    }
}

/// Finds the peaks of one side while its packets go by. Its memory is fixed: 256 KiB.
#[derive(Clone)]
pub struct Bursts {
    packets: Box<Packets>,
    /// The number of the next packet. The first one has 1.
    next: u64,
    /// The two values of the newest packet.
    last_ns: i64,
    left: u64,
    windows: [Window; 2],
}

impl Default for Bursts {
    fn default() -> Self {
        let Ok(mut packets) = Box::<Packets>::try_from(vec![[0; PACKETS_MAX]; 2]) else {
            unreachable!("the lengths are equal")
        };
        packets[0].fill(i64::MIN as u64);
        Bursts { packets, next: 1, last_ns: i64::MIN, left: 0, windows: WINDOWS_NS.map(Window::new) }
    }
}

impl Bursts {
    /// Counts a packet. One that was captured before the last one counts as captured with it.
    #[inline(always)]
    pub fn packet(&mut self, at_ns: i64, messages: u32, bytes: u32) {
        let amounts = amounts(messages.min(AMOUNT_MAX).into(), bytes.min(AMOUNT_MAX).into());
        (self.last_ns, self.left) = (self.last_ns.max(at_ns), self.left.wrapping_sub(amounts));
        let ([times, left], next) = (&mut *self.packets, self.next as usize % PACKETS_MAX);
        (times[next], left[next]) = (self.last_ns as u64, self.left);
        self.next += 1;
        if self.next.is_multiple_of(BATCH as u64) {
            std::hint::cold_path();
            self.test_batch();
        }
    }

    #[inline(never)]
    fn test_batch(&mut self) {
        let numbers = (self.next - BATCH as u64).max(1)..self.next;
        self.windows.iter_mut().for_each(|window| window.test(&self.packets, numbers.clone()));
        // The next batch writes here. Its test of the long window reads packets that may have left the cache.
        for first in [self.next, self.next - self.windows[1].peak.packets] {
            let first = first as usize % PACKETS_MAX;
            self.packets.iter().for_each(|values| prefetch_from(&values[first], BATCH));
        }
    }

    /// Forgets all packets and peaks. It allocates nothing.
    pub fn clear(&mut self) {
        // Only the place before the first packet is read before it is written.
        [self.packets[0][0], self.packets[1][0]] = [i64::MIN as u64, 0];
        (self.next, self.last_ns, self.left) = (1, i64::MIN, 0);
        self.windows = WINDOWS_NS.map(Window::new);
    }

    /// The latest capture time so far; `i64::MIN` without a packet.
    pub fn last_ns(&self) -> i64 {
        self.last_ns
    }

    /// The peaks so far, the shortest window first.
    pub fn peaks(&self) -> [Peak; 2] {
        self.windows.map(|mut window| {
            window.test(&self.packets, (self.next - self.next % BATCH as u64).max(1)..self.next);
            window.peak
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The same by trying every window.
    fn slowly(packets: &[(i64, u32, u32)], window_ns: i64) -> (u64, u64, u64) {
        let mut most = (0, 0, 0);
        for (last, (end_ns, ..)) in packets.iter().enumerate() {
            let within = packets[..=last].iter().filter(|(at_ns, ..)| end_ns - at_ns < window_ns);
            let (mut messages, mut count, mut bytes) = (0, 0, 0);
            for (_, m, b) in within {
                (messages, count, bytes) = (messages + u64::from(*m), count + 1, bytes + u64::from(*b));
            }
            most = (most.0.max(messages), most.1.max(count), most.2.max(bytes));
        }
        most
    }

    proptest! {
        #[test]
        fn peaks_are_those_of_every_window(
            packets in prop::collection::vec((0_i64..200_000, 0_u32..40, 60_u32..1_500), 1..600),
        ) {
            let mut now_ns = 0;
            let packets: Vec<(i64, u32, u32)> = packets.into_iter().map(|(pause_ns, messages, bytes)| {
                // Three of four follow closely.
                now_ns += if pause_ns % 4 == 0 { pause_ns } else { pause_ns / 100 };
                (now_ns, messages, bytes)
            }).collect();
            let mut bursts = Bursts::default();
            packets.iter().for_each(|(at_ns, messages, bytes)| bursts.packet(*at_ns, *messages, *bytes));
            for peak in bursts.peaks() {
                prop_assert_eq!((peak.messages, peak.packets, peak.bytes), slowly(&packets, peak.window_ns));
            }
        }
    }

    #[test]
    fn a_peak_after_more_than_4_gib_is_exact() {
        let mut bursts = Bursts::default();
        (0..100_000).for_each(|number| bursts.packet(number * 10_000, 1, 60_000));
        bursts.packet(1_000_000_000, 3, 60_001);
        let peak = bursts.peaks()[0];
        assert_eq!((peak.packets, peak.messages, peak.bytes, peak.bytes_at_ns), (10, 12, 600_001, 1_000_000_000));
    }

    #[test]
    fn more_packets_than_are_remembered_stop_nothing() {
        let mut bursts = Bursts::default();
        (0..3 * PACKETS_MAX).for_each(|_| bursts.packet(5, 1, 100));
        assert_eq!(bursts.peaks()[1].packets, WINDOW_PACKETS_MAX);
        bursts.packet(2_000_000, 7, 100);
        assert_eq!(bursts.peaks()[1].packets_at_ns, 5);
    }

    #[test]
    fn a_cleared_counter_is_like_a_new_one() {
        let (mut used, mut new) = (Bursts::default(), Bursts::default());
        (0..20_001).for_each(|at| used.packet(at * 100, 9, 900));
        used.clear();

        for at in 0..1_000 {
            [&mut used, &mut new].into_iter().for_each(|own| own.packet(at * at * 10, 1 + at as u32 % 3, 60));
            assert_eq!(used.peaks(), new.peaks());
        }
    }
}
