//! Compares the short path with the general path.

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice_base::wire::framing::segment::Protocol;

use super::*;
use crate::lane::tests::packets;

/// Every call, with its numbers.
#[derive(Default, PartialEq, Debug)]
struct Calls(Vec<(&'static str, u32, u64, u64)>);

impl Sink for Calls {
    fn stream_begin(&mut self, stream: StreamId, _: &SessionKey, run: u32, base: u64) {
        self.0.push(("begin", stream.0, run.into(), base));
    }
    fn emit_arrival(&mut self, stream: StreamId, _: &Arrival<'_>, from: u64, to: u64, last: bool, late: bool) {
        self.0.extend([("arrival", stream.0, from, to), ("flags", stream.0, last.into(), late.into())]);
    }
    fn emit_held(&mut self, stream: StreamId, sequence: u64, side: Side, _: i64, _: i64, _: &[u8]) {
        self.0.push(("held", stream.0, sequence, side.0.into()));
    }
    fn emit_late_copy(&mut self, stream: StreamId, sequence: u64, side: Side, _: i64, _: i64, _: &[u8]) {
        self.0.push(("late", stream.0, sequence, side.0.into()));
    }
    fn gap(&mut self, stream: StreamId, first: u64, last: u64) {
        self.0.push(("gap", stream.0, first, last));
    }
    fn marks(&mut self, stream: StreamId, _: Side, marks: &Marks) {
        let points = [marks.first_heartbeat, marks.last_heartbeat, marks.end].into_iter().flatten();
        self.0.extend(points.map(|point| ("mark", stream.0, point.next, point.at_ns as u64)));
    }
    fn stream_end(&mut self, stream: StreamId) {
        self.0.push(("end", stream.0, 0, 0));
    }
    fn side_state(&mut self, key: &SessionKey, side: Side, live: bool) {
        self.0.push(("side", key.session.as_u32(), side.0.into(), live.into()));
    }
}

#[test]
#[ignore = "slow"]
fn the_short_path_passes_on_and_counts_the_same_as_the_general_path() {
    let (block, mut shortened) = ([1, 0, 7].repeat(4), [0; 2]);
    for seed in 0..600 {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let protocol = [Protocol::IexTp, Protocol::MoldUdp64, Protocol::Sola][seed as usize % 3];
        let packets = packets(&mut random, protocol, &block);
        let (hold_ns, side_timeout_ns) = if seed % 2 == 0 { (Some(8), Some(15)) } else { (None, None) };
        let settings = ArbiterSettings { window_messages: 64, hold_ns, side_timeout_ns, ..ArbiterSettings::files(2) };
        let [mut short, mut general] = [0; 2].map(|_| (Arbiter::new(settings), Calls::default()));
        let lag = random.random_range(0..8);
        for (now, (a, b)) in (0..).zip(packets[lag..].iter().zip(&packets)) {
            for (side, &(segment, capture_ns)) in [(Side::A, a), (Side::B, b)] {
                if random.random_ratio(1, 40) {
                    continue;
                }
                let arrival = Arrival { side, capture_ns, segment };
                let frame = Frame { bytes: segment.block, cut: 0, to: None, envelope: None };
                general.0.on_any(&arrival, frame, now, &mut general.1);
                match short.0.in_order(&arrival, now) {
                    Some(InOrder::Next(stream)) => {
                        short.1.emit_arrival(stream, &arrival, segment.first, segment.end().unwrap(), true, false);
                        shortened[0] += 1;
                    }
                    Some(InOrder::NothingNew) => shortened[1] += 1,
                    None => short.0.on_any(&arrival, frame, now, &mut short.1),
                }
                assert_eq!(short.1.0.len(), general.1.0.len(), "seed {seed}, at {now}");
            }
        }
        short.0.pass_marks(usize::MAX, &mut short.1);
        general.0.pass_marks(usize::MAX, &mut general.1);
        let state = |arbiter: &Arbiter| {
            let sessions: Vec<_> = arbiter.sessions.iter().map(|live| (&live.session, live.heard_ns)).collect();
            format!("{:?} {sessions:?}", arbiter.report())
        };
        assert_eq!((state(&short.0), &short.1), (state(&general.0), &general.1), "seed {seed}");
    }
    assert!(shortened.iter().all(|&packets| packets > 10_000), "{shortened:?}");
}

#[test]
fn a_draft_has_each_stream_once_while_streams_lose_their_slots() {
    let block = [1, 0, 7].repeat(4);
    let unique = |report: &ArbiterReport| report.streams.iter().map(|stream| stream.counts.unique).sum::<u64>();
    let names = |report: &ArbiterReport| Vec::from_iter(report.streams.iter().map(|stream| stream.stream.clone()));
    let mut freed = 0;
    for seed in 0..40 {
        let packets = packets(&mut Pcg64Mcg::seed_from_u64(seed), Protocol::IexTp, &block);
        let mut packets = packets.into_iter().zip((0..).step_by(LINGER_NS as usize));
        let settings = ArbiterSettings { window_messages: 64, streams_max: 4, ..ArbiterSettings::files(1) };
        let mut arbiter = Arbiter::new(settings);
        for _ in 0..20 {
            let before = arbiter.report();
            arbiter.begin_draft();
            let drafted = loop {
                for ((segment, capture_ns), now) in packets.by_ref().take(8) {
                    arbiter.on_segment(&Arrival { side: Side::A, capture_ns, segment }, now, &mut Calls::default());
                }
                if let Some(draft) = arbiter.continue_draft() {
                    break draft.finish();
                }
            };
            assert_eq!(names(&drafted), names(&before), "seed {seed}");
            assert!((unique(&before)..=unique(&arbiter.report())).contains(&unique(&drafted)), "seed {seed}");
        }
        freed += arbiter.stream_slots.summed.runs;
        arbiter.begin_draft();
        let at_rest = std::iter::repeat_with(|| arbiter.continue_draft()).flatten().next().unwrap().finish();
        assert_eq!(format!("{at_rest:?}"), format!("{:?}", arbiter.report()), "seed {seed}");
    }
    assert!(freed > 20, "{freed}");
}
