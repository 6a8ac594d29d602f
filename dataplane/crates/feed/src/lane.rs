//! A fast path for packets that come in order.
//!
//! Most packets continue exactly where the last one ended. Such a packet changes only a few numbers, which are together here. They
//! are written to the session's run and detector before other code reads those.

use sluice_base::wire::framing::segment::{Segment, SegmentKind};

use super::session_runs::SteadyRun;

/// The expected numbers of the next packet in order. If it is closed, it accepts none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lane {
    /// The run under way; `None`: closed.
    pub run: Option<SteadyRun>,
    /// Segments taken since the lane opened.
    pub segments: u64,
    /// Heartbeats among them.
    pub heartbeats: u64,
    /// Messages in them.
    pub messages: u64,
    /// Number of the last arrival.
    pub last_arrival: u64,
    /// Its capture time.
    pub capture_ns: i64,
    /// The end and the capture time of the last segment with messages, and of the last heartbeat.
    pub newest: [(u64, i64); 2],
    /// The same of the first heartbeat.
    pub first_heartbeat: (u64, i64),
    /// A send time may lie so far ahead of its capture time.
    ahead_max_ns: i64,
}

impl Lane {
    pub fn open(run: SteadyRun, ahead_max_ns: i64) -> Lane {
        Lane { run: Some(run), ahead_max_ns, ..Lane::default() }
    }

    /// Takes `segment` if it is the next in order and plausible.
    #[inline(always)]
    pub fn take(&mut self, segment: &Segment<'_>, capture_ns: i64, arrival: u64) -> bool {
        let Some(run) = &mut self.run else { return false };
        let (offset, bytes) = match segment.offset {
            Some(offset) => (offset, segment.block.len() as u64),
            None => (0, 0),
        };
        // Of a protocol without times the last time stays, and the difference is 0.
        let time_ns = segment.send_ns.unwrap_or(if run.by_capture { capture_ns } else { run.last_ns });
        let (end, end_offset) = (run.end + u64::from(segment.count), run.end_offset + bytes);
        let next =
            (segment.first == run.end) & (offset == run.end_offset) & (segment.kind != SegmentKind::EndOfSession);
        let later = time_ns >= run.last_ns;
        let sane = (time_ns.saturating_sub(capture_ns) <= self.ahead_max_ns) | segment.send_ns.is_none();
        if !(next & later & sane & (segment.send_ns.is_some() == run.sent) & (end | end_offset <= i64::MAX as u64)) {
            return false;
        }
        (run.end, run.end_offset, run.last_ns) = (end, end_offset, time_ns);
        self.segments += 1;
        if self.heartbeats == 0 {
            self.first_heartbeat = (end, capture_ns);
        }
        self.heartbeats += u64::from(segment.kind == SegmentKind::Heartbeat);
        self.newest[usize::from(segment.count == 0)] = (end, capture_ns);
        self.messages += u64::from(segment.count);
        (self.last_arrival, self.capture_ns) = (arrival, capture_ns);
        true
    }
}

#[cfg(test)]
pub(super) mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_pcg::Pcg64Mcg;
    use sluice_base::wire::framing::segment::{Framing, Protocol, Segment, SegmentKind, SessionId, SessionKey};

    use crate::gap::{GapScanner, GapSettings};

    /// A publisher's next packet in one session.
    struct Source {
        protocol: Protocol,
        session: u32,
        next: u64,
        offset: u64,
        now_ns: i64,
    }

    impl Source {
        fn segment<'a>(&mut self, count: u32, block: &'a [u8]) -> Segment<'a> {
            let block = &block[..3 * count as usize];
            let iex = self.protocol == Protocol::IexTp;
            let session = SessionId::from_u32(self.session);
            let segment = Segment {
                session: SessionKey { protocol: self.protocol, protocol_id: 0, channel: 0, session },
                kind: if count == 0 { SegmentKind::Heartbeat } else { SegmentKind::Data },
                first: self.next,
                count,
                offset: iex.then_some(self.offset),
                send_ns: iex.then_some(self.now_ns),
                reset: false,
                framing: Framing::U16Le,
                block,
            };
            (self.next, self.offset) = (self.next + u64::from(count), self.offset + block.len() as u64);
            segment
        }
    }

    /// Loss, copies, packets out of order, silences, restarts, wild numbers and times, of three sessions at once.
    pub fn packets<'a>(random: &mut Pcg64Mcg, protocol: Protocol, block: &'a [u8]) -> Vec<(Segment<'a>, i64)> {
        let source = |session| Source { protocol, session, next: 1, offset: 0, now_ns: 1_000_000_000 };
        let (mut sources, mut packets) = ([source(1), source(2), source(3)], Vec::new());
        for _ in 0..400 {
            let source = &mut sources[random.random_range(0..3)];
            let silent = random.random_ratio(1, 60);
            source.now_ns += if silent { 2_000_000_000 } else { random.random_range(0..100_000) };
            if silent && random.random() {
                (source.next, source.offset) = (1, 0);
            }
            let mut segment = source.segment(random.random_range(0..4), block);
            if random.random_ratio(1, 50) {
                segment.first += 5_000_000;
            }
            let behind_ns = if random.random_ratio(1, 200) { 100_000_000_000 } else { 0 };
            let packet = (segment, source.now_ns + 1_000 - behind_ns);
            match random.random_range(0..40) {
                0 => {}
                1 => packets.extend([packet, packet]),
                2 => packets.insert(packets.len().saturating_sub(random.random_range(0..6)), packet),
                _ => packets.push(packet),
            }
        }
        packets
    }

    #[test]
    fn the_short_way_counts_as_the_long_way() {
        let block = [1, 0, 7].repeat(4);
        for seed in 0..600 {
            let protocol = [Protocol::IexTp, Protocol::MoldUdp64, Protocol::Sola][seed as usize % 3];
            let packets = packets(&mut Pcg64Mcg::seed_from_u64(seed), protocol, &block);
            let (mut short, mut long) =
                (GapScanner::new(GapSettings::default()), GapScanner::new(GapSettings::default()));
            for (segment, capture_ns) in &packets {
                short.on_segment(segment, *capture_ns);
                long.close_lanes();
                long.on_segment(segment, *capture_ns);
            }
            assert_eq!(short.streams(), long.streams(), "{protocol:?}, seed {seed}, before the end");
            short.finish();
            long.finish();
            assert_eq!(short.streams(), long.streams(), "{protocol:?}, seed {seed}");
        }
    }
}
