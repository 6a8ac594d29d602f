//! The rules for runs, implausible sequence numbers, gaps, waiting and silent sides, one test each.

mod files;
mod runs;
mod sides;
mod window;

use sluice::internal::feed::arbiter::{Arbiter, ArbiterSettings};
use sluice::internal::units::{NANOS_PER_SECOND, Side};

use crate::support::feed::{EPOCH_NS, Event, Packet, Publisher, Recorder};

const A: Side = Side::A;
const B: Side = Side::B;
const MS: i64 = 1_000_000;

/// An arbiter, its recorder, and the time.
struct Bench {
    arbiter: Arbiter,
    out: Recorder,
    now: i64,
}

impl Bench {
    fn new(change: impl FnOnce(&mut ArbiterSettings)) -> Bench {
        let mut settings =
            ArbiterSettings { streams_max: 16, window_messages: 1024, gaps_max: 64, ..ArbiterSettings::files(2) };
        change(&mut settings);
        Bench { arbiter: Arbiter::new(settings), out: Recorder::default(), now: EPOCH_NS }
    }

    fn files() -> Bench {
        Bench::new(|_| {})
    }

    fn live() -> Bench {
        Bench::new(|s| (s.hold_ns, s.side_timeout_ns) = (Some(20 * MS), Some(3 * NANOS_PER_SECOND)))
    }

    /// Gives a packet at its send time, or at the bench's time if that is later.
    fn give(&mut self, side: Side, packet: &Packet) {
        self.now = self.now.max(packet.send());
        self.out.give(&mut self.arbiter, side, packet, self.now);
        self.check();
    }

    fn both(&mut self, packets: &[Packet]) {
        for packet in packets {
            self.give(A, packet);
            self.give(B, packet);
        }
    }

    fn tick(&mut self, later_ns: i64) {
        self.now += later_ns;
        self.arbiter.on_tick(self.now, &mut self.out);
        assert!(self.arbiter.deadline().is_none_or(|deadline| deadline > self.now));
        self.check();
    }

    fn finish(&mut self) {
        self.arbiter.finish(self.now, &mut self.out);
        self.check();
        for stream in self.arbiter.streams() {
            let c = stream.counts();
            assert_eq!((c.held, c.pending, stream.missing()), (0, 0, 0), "{c:?}");
        }
        let (free, slots) = self.arbiter.slots();
        assert_eq!(free, slots, "slots returned to the pool");
    }

    fn check(&self) {
        assert_eq!(self.arbiter.check_conservation(), []);
        self.out.merged().unwrap();
    }

    fn gaps(&self) -> Vec<(u32, u64, u64)> {
        let of = |event: &Event| match event {
            Event::Gap { stream, first, last } => Some((*stream, *first, *last)),
            _ => None,
        };
        self.out.events.iter().filter_map(of).collect()
    }

    fn late_fills(&self) -> Vec<u64> {
        let of = |event: &Event| match event {
            Event::Message { sequence, late_fill: true, .. } => Some(*sequence),
            _ => None,
        };
        self.out.events.iter().filter_map(of).collect()
    }
}

fn numbers(first: u64, last: u64) -> Vec<u64> {
    (first..=last).collect()
}
