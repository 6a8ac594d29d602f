//! The busiest moments of a feed's side: most messages, packets and bytes within any 100 µs and any 1 ms.
//!
//! Markets send far more in some milliseconds than their busiest second suggests. These peaks show how large rings and buffers must be.

/// The windows, ns.
pub const WINDOWS_NS: [i64; 2] = [100_000, 1_000_000];
/// A *step* is a packet, and all that follow it within this time. A window has only whole steps, so the work for a packet is three
/// additions. A peak is never too high, and at least that of a window that is two steps shorter.
const STEP_NS: i64 = 4_000;
/// Steps that are remembered.
const STEPS: usize = 256;
/// A packet that is at most so much earlier than the newest step is out of order: a recorder mixes its queues within some
/// milliseconds. An earlier one shows that the clock was set back.
const DISORDER_NS_MAX: i64 = 100_000_000;
const _: () = assert!(STEPS as i64 * STEP_NS > WINDOWS_NS[1], "a window has at most so many steps");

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
}

#[derive(Clone, Copy, Default)]
struct Totals {
    messages: u64,
    packets: u64,
    bytes: u64,
}

/// The time of each step's first packet, and the totals before it. With one array, the compiler would load two totals at once, and
/// that waits for their separate writes.
#[derive(Clone)]
struct Steps {
    first_ns: [i64; STEPS],
    messages: [u64; STEPS],
    packets: [u64; STEPS],
    bytes: [u64; STEPS],
}

#[derive(Clone, Copy)]
struct Window {
    /// The number of a step. All earlier ones are before the window, and later ones may be too.
    oldest: usize,
    peak: Peak,
}

/// Finds the peaks of one side while its packets go by. Its memory is fixed: 8 KiB.
#[derive(Clone)]
pub struct Bursts {
    totals: Totals,
    last_ns: i64,
    /// The newest step has the packets from this time on, for so long. Without a step the length is 0.
    step_from_ns: i64,
    step_ns: u64,
    begun_steps: usize,
    steps: Box<Steps>,
    windows: [Window; 2],
}

impl Default for Bursts {
    fn default() -> Self {
        Bursts {
            totals: Totals::default(),
            last_ns: i64::MIN,
            step_from_ns: 0,
            step_ns: 0,
            begun_steps: 0,
            steps: Box::new(Steps {
                first_ns: [0; STEPS],
                messages: [0; STEPS],
                packets: [0; STEPS],
                bytes: [0; STEPS],
            }),
            windows: WINDOWS_NS.map(Window::new),
        }
    }
}

impl Window {
    fn new(window_ns: i64) -> Window {
        Window { oldest: 0, peak: Peak { window_ns, ..Peak::default() } }
    }

    /// Lets it end with the newest packet, and notes new peaks.
    ///
    /// Its start moves by one step, so it keeps as many steps as in a busy moment. If even these make no peak, nothing is searched.
    #[inline(always)]
    fn move_to(&mut self, last_ns: i64, totals: &Totals, steps: &Steps) {
        if self.has_left(last_ns, steps) {
            self.oldest += 1;
        }

        let Totals { messages, packets, bytes } = steps.since(self.oldest, totals);
        if messages > self.peak.messages || packets > self.peak.packets || bytes > self.peak.bytes {
            self.note_peaks(last_ns, totals, steps);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_peaks(&mut self, last_ns: i64, totals: &Totals, steps: &Steps) {
        while self.has_left(last_ns, steps) {
            self.oldest += 1;
        }

        let raise = |amount: u64, most: &mut u64, at_ns: &mut i64| {
            if amount > *most {
                *most = amount;
                *at_ns = last_ns;
            }
        };
        let Totals { messages, packets, bytes } = steps.since(self.oldest, totals);
        raise(messages, &mut self.peak.messages, &mut self.peak.messages_at_ns);
        raise(packets, &mut self.peak.packets, &mut self.peak.packets_at_ns);
        raise(bytes, &mut self.peak.bytes, &mut self.peak.bytes_at_ns);
    }

    /// Whether its oldest step is before the window.
    #[inline(always)]
    fn has_left(&self, last_ns: i64, steps: &Steps) -> bool {
        last_ns.wrapping_sub(steps.first_ns[self.oldest % STEPS]) as u64 >= self.peak.window_ns as u64
    }
}

impl Steps {
    #[inline(always)]
    fn since(&self, step: usize, totals: &Totals) -> Totals {
        Totals {
            messages: totals.messages - self.messages[step % STEPS],
            packets: totals.packets - self.packets[step % STEPS],
            bytes: totals.bytes - self.bytes[step % STEPS],
        }
    }
}

impl Bursts {
    /// Counts a packet. One that is out of order counts as captured with the latest one.
    #[inline(always)]
    pub fn packet(&mut self, at_ns: i64, messages: u32, bytes: u32) {
        if at_ns.wrapping_sub(self.step_from_ns) as u64 >= self.step_ns {
            std::hint::cold_path();
            self.begin_step(at_ns);
        }

        self.last_ns = self.last_ns.max(at_ns);
        self.totals.messages += u64::from(messages);
        self.totals.packets += 1;
        self.totals.bytes += u64::from(bytes);
    }

    /// On a quiet side each packet is a step.
    #[inline(never)]
    fn begin_step(&mut self, first_ns: i64) {
        if self.begun_steps > 0 {
            self.windows.iter_mut().for_each(|window| window.move_to(self.last_ns, &self.totals, &self.steps));
        }

        // After the clock was set back, the windows begin here.
        if first_ns < self.last_ns {
            self.last_ns = first_ns;
            self.windows.iter_mut().for_each(|window| window.oldest = self.begun_steps);
        }

        let at = self.begun_steps % STEPS;
        self.steps.first_ns[at] = first_ns;
        self.steps.messages[at] = self.totals.messages;
        self.steps.packets[at] = self.totals.packets;
        self.steps.bytes[at] = self.totals.bytes;

        self.begun_steps += 1;
        self.step_from_ns = first_ns.saturating_sub(DISORDER_NS_MAX);
        self.step_ns = first_ns.saturating_add(STEP_NS - 1).abs_diff(self.step_from_ns) + 1;
    }

    /// Forgets all packets and peaks. It allocates nothing.
    pub fn clear(&mut self) {
        self.totals = Totals::default();
        self.last_ns = i64::MIN;
        self.step_ns = 0;
        self.begun_steps = 0;
        self.windows = WINDOWS_NS.map(Window::new);
    }

    /// The latest capture time since the clock was last set back; `i64::MIN` without a packet.
    pub fn last_ns(&self) -> i64 {
        self.last_ns
    }

    /// The peaks so far, the shortest window first.
    pub fn peaks(&self) -> [Peak; 2] {
        self.windows.map(|mut window| {
            if self.begun_steps > 0 {
                window.note_peaks(self.last_ns, &self.totals, &self.steps);
            }
            window.peak
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Time, messages and bytes.
    type Packet = (i64, u32, u32);

    fn amounts(peak: Peak) -> [u64; 3] {
        [peak.messages, peak.packets, peak.bytes]
    }

    fn peaks_of(packets: &[Packet]) -> [Peak; 2] {
        let mut bursts = Bursts::default();
        packets.iter().for_each(|(at_ns, messages, bytes)| bursts.packet(*at_ns, *messages, *bytes));
        bursts.peaks()
    }

    /// The amounts of the peak, by trying every window.
    fn exact(packets: &[Packet], window_ns: i64) -> [u64; 3] {
        let mut most = [0; 3];
        for (last, (end_ns, ..)) in packets.iter().enumerate() {
            let mut sums = [0; 3];
            for (_, messages, bytes) in packets[..=last].iter().rev().take_while(|old| end_ns - old.0 < window_ns) {
                sums = [sums[0] + u64::from(*messages), sums[1] + 1, sums[2] + u64::from(*bytes)];
            }
            most = std::array::from_fn(|at| most[at].max(sums[at]));
        }
        most
    }

    /// Packets that are at least `least_ns` apart. Three of four follow closely, and some after a long pause.
    fn packets(least_ns: i64) -> impl Strategy<Value = Vec<Packet>> {
        let pause_ns = prop_oneof![150 => 0_i64..2_000, 49 => 0_i64..8_000, 1 => 0_i64..2_000_000];
        prop::collection::vec((pause_ns, 0_u32..40, 60_u32..1_500), 1..1_000).prop_map(move |mut packets| {
            (1..packets.len()).for_each(|at| packets[at].0 += packets[at - 1].0 + least_ns);
            packets
        })
    }

    proptest! {
        /// As in docs/reference/status.md.
        #[test]
        fn a_peak_lies_between_those_of_its_window_and_of_one_that_is_8_us_shorter(packets in packets(0)) {
            for peak in peaks_of(&packets) {
                let [least, most] = [peak.window_ns - 8_000, peak.window_ns].map(|ns| exact(&packets, ns));
                for (at, amount) in amounts(peak).into_iter().enumerate() {
                    prop_assert!((least[at]..=most[at]).contains(&amount), "{peak:?}: {least:?} to {most:?}");
                }
            }
        }

        #[test]
        fn a_peak_is_exact_if_packets_are_4_us_apart(packets in packets(4_000)) {
            for peak in peaks_of(&packets) {
                prop_assert_eq!(amounts(peak), exact(&packets, peak.window_ns));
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
    fn any_number_of_packets_counts_at_any_time() {
        for at_ns in [i64::MIN, 0, 5, i64::MAX] {
            let peaks = peaks_of(&vec![(at_ns, 2, 100); 100_000]);
            assert_eq!(peaks.map(amounts), [[200_000, 100_000, 10_000_000]; 2], "{at_ns}");
        }
    }

    #[test]
    fn a_clock_that_is_set_back_or_one_time_far_ahead_makes_no_burst() {
        let steady = |number: i64| (number * 50_000, 1, 100);
        let moved = |number: i64, by_ns: i64| (steady(number).0 + by_ns, 1, 100);
        let leap_second = (0..60_000).map(|number| moved(number, if number < 30_000 { 0 } else { -1_000_000_000 }));
        let far_ahead = (0..2_000).map(|number| if number == 1_000 { (i64::MAX, 1, 100) } else { steady(number) });

        for packets in [Vec::from_iter(leap_second), Vec::from_iter(far_ahead)] {
            assert_eq!(peaks_of(&packets).map(|peak| peak.packets), [2, 20]);
        }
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
