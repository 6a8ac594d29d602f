//! The busiest moments of a feed's side: most messages, packets and bytes within any 100 µs and any 1 ms.
//!
//! Markets send far more in some milliseconds than their busiest second suggests. These peaks show how large rings and buffers must be.

/// The windows, ns.
pub const WINDOWS_NS: [i64; 2] = [100_000, 1_000_000];
/// Packets that are remembered: 16 million a second for a whole window. With more, the oldest ones are dropped early.
const PACKETS_MAX: usize = 1 << 14;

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

#[derive(Clone, Copy, Default)]
struct Packet {
    at_ns: i64,
    messages: u32,
    bytes: u32,
}

/// The packets of a window that ends with the newest packet, and perhaps some older ones.
#[derive(Clone, Copy, Default)]
struct Window {
    /// Number of its first packet.
    first: u64,
    messages: u64,
    bytes: u64,
    peak: Peak,
}

impl Window {
    /// Removes the old packets, and notes new peaks. The packet with the number `newest` is in the sums, but not in `packets` yet.
    #[inline(never)]
    fn update(&mut self, packets: &[Packet], newest: u64, now_ns: i64) {
        let (packets, peak) = (&packets[..PACKETS_MAX], &mut self.peak);
        while self.first < newest {
            let oldest = packets[self.first as usize % PACKETS_MAX];
            let inside = (now_ns.wrapping_sub(oldest.at_ns) as u64) < peak.window_ns as u64;
            if inside && newest - self.first < PACKETS_MAX as u64 {
                break;
            }
            self.messages -= u64::from(oldest.messages);
            self.bytes -= u64::from(oldest.bytes);
            self.first += 1;
        }
        if self.messages > peak.messages {
            (peak.messages, peak.messages_at_ns) = (self.messages, now_ns);
        }
        if newest - self.first >= peak.packets {
            (peak.packets, peak.packets_at_ns) = (newest - self.first + 1, now_ns);
        }
        if self.bytes > peak.bytes {
            (peak.bytes, peak.bytes_at_ns) = (self.bytes, now_ns);
        }
    }
}

/// Finds the peaks of one side while its packets go by. Its memory is fixed: 256 KiB.
pub struct Bursts {
    packets: Box<[Packet]>,
    /// Packets so far.
    count: u64,
    now_ns: i64,
    windows: [Window; 2],
}

impl Default for Bursts {
    fn default() -> Self {
        let window = |window_ns| Window { peak: Peak { window_ns, ..Peak::default() }, ..Window::default() };
        let packets = vec![Packet::default(); PACKETS_MAX].into_boxed_slice();
        Bursts { packets, count: 0, now_ns: i64::MIN, windows: WINDOWS_NS.map(window) }
    }
}

impl Bursts {
    /// Counts a packet. One that was captured before the last one counts as captured with it.
    #[inline(always)]
    pub fn packet(&mut self, at_ns: i64, messages: u32, bytes: u32) {
        self.now_ns = self.now_ns.max(at_ns);
        for window in &mut self.windows {
            window.messages += u64::from(messages);
            window.bytes += u64::from(bytes);
            // Old packets only make the sums too high. So they can stay until a sum looks like a new peak.
            let peak = &window.peak;
            if window.messages > peak.messages || window.bytes > peak.bytes || self.count - window.first >= peak.packets
            {
                window.update(&self.packets, self.count, self.now_ns);
            }
        }
        self.packets[self.count as usize % PACKETS_MAX] = Packet { at_ns: self.now_ns, messages, bytes };
        self.count += 1;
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
    fn more_packets_than_are_remembered_stop_nothing() {
        let mut bursts = Bursts::default();
        (0..3 * PACKETS_MAX).for_each(|_| bursts.packet(5, 1, 100));
        assert_eq!(bursts.peaks()[1].packets, PACKETS_MAX as u64);
        bursts.packet(2_000_000, 7, 100);
        assert_eq!(bursts.peaks()[1].packets_at_ns, 5);
    }
}
