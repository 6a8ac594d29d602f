//! The busiest moments of a feed's side: most messages, packets and bytes within any 100 µs and any 1 ms.
//!
//! Markets send far more in some milliseconds than their busiest second suggests. These peaks show how large rings and buffers must be.

/// The windows, ns.
pub const WINDOWS_NS: [i64; 2] = [100_000, 1_000_000];
/// Packets that are remembered: 16 million a second for a whole window. With more, the oldest ones are dropped early.
const PACKETS_MAX: usize = 1 << 14;
/// A packet counts with at most so many messages and bytes, so that the sums of a window fit 32 bits. A datagram has 65,535 bytes.
const AMOUNT_MAX: u32 = u32::MAX / PACKETS_MAX as u32;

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

/// The time of a packet, and the sums of all packets up to it. The sums wrap.
#[derive(Clone, Copy)]
struct Totals {
    at_ns: i64,
    messages: u32,
    bytes: u32,
}

impl Totals {
    /// Time, messages and bytes after an earlier packet.
    #[inline(always)]
    fn since(self, earlier: Totals) -> (u64, u64, u64) {
        let (messages, bytes) = (self.messages.wrapping_sub(earlier.messages), self.bytes.wrapping_sub(earlier.bytes));
        (self.at_ns.wrapping_sub(earlier.at_ns) as u64, messages.into(), bytes.into())
    }
}

/// A window that ends with the newest packet.
#[derive(Clone, Copy, Default)]
struct Window {
    /// Number of a packet before the window. Later ones may be before it too.
    before: u64,
    peak: Peak,
}

impl Window {
    /// Finds the start of the window, and notes new peaks.
    #[inline(never)]
    fn update(&mut self, packets: &[Totals; PACKETS_MAX], newest: u64) {
        let (now, peak) = (packets[newest as usize % PACKETS_MAX], &mut self.peak);
        let since = |number: u64| now.since(packets[number as usize % PACKETS_MAX]);
        self.before = self.before.max(newest - (peak.packets + 1).min(PACKETS_MAX as u64 - 1));
        while since(self.before + 1).0 >= peak.window_ns as u64 {
            self.before += 1;
        }
        let (_, messages, bytes) = since(self.before);
        if messages > peak.messages {
            (peak.messages, peak.messages_at_ns) = (messages, now.at_ns);
        }
        if newest - self.before > peak.packets {
            (peak.packets, peak.packets_at_ns) = (newest - self.before, now.at_ns);
        }
        if bytes > peak.bytes {
            (peak.bytes, peak.bytes_at_ns) = (bytes, now.at_ns);
        }
    }
}

/// Finds the peaks of one side while its packets go by. Its memory is fixed: 256 KiB.
pub struct Bursts {
    packets: Box<[Totals; PACKETS_MAX]>,
    /// Number of the newest packet. The first one has 1.
    newest: u64,
    windows: [Window; 2],
}

impl Default for Bursts {
    fn default() -> Self {
        let window = |window_ns| Window { peak: Peak { window_ns, ..Peak::default() }, ..Window::default() };
        let packets = vec![Totals { at_ns: i64::MIN, messages: 0, bytes: 0 }; PACKETS_MAX];
        let Ok(packets) = packets.try_into() else { unreachable!("the lengths are equal") };
        Bursts { packets, newest: 0, windows: WINDOWS_NS.map(window) }
    }
}

impl Bursts {
    /// Counts a packet. One that was captured before the last one counts as captured with it.
    #[inline(always)]
    pub fn packet(&mut self, at_ns: i64, messages: u32, bytes: u32) {
        let last = self.packets[self.newest as usize % PACKETS_MAX];
        let now = Totals {
            at_ns: last.at_ns.max(at_ns),
            messages: last.messages.wrapping_add(messages.min(AMOUNT_MAX)),
            bytes: last.bytes.wrapping_add(bytes.min(AMOUNT_MAX)),
        };
        self.newest += 1;
        self.packets[self.newest as usize % PACKETS_MAX] = now;
        for window in &mut self.windows {
            // A window without a new peak has at most `peak.packets` packets. So one old packet usually shows that there is none.
            let peak = &window.peak;
            let old = window.before.max(self.newest - peak.packets);
            let (age_ns, messages, bytes) = now.since(self.packets[old as usize % PACKETS_MAX]);
            if age_ns < peak.window_ns as u64 || messages > peak.messages || bytes > peak.bytes {
                window.update(&self.packets, self.newest);
            }
        }
    }

    /// The peaks so far, the shortest window first.
    pub fn peaks(&self) -> [Peak; 2] {
        self.windows.map(|window| window.peak)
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
            packets in prop::collection::vec((0_i64..200_000, 0_u32..40, 60_u32..1_500), 1..120),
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
        assert_eq!(bursts.peaks()[1].packets, PACKETS_MAX as u64 - 1);
        bursts.packet(2_000_000, 7, 100);
        assert_eq!(bursts.peaks()[1].packets_at_ns, 5);
    }
}
