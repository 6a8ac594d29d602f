//! Stores unplaced packets as raw records: a stream for each feed, side and reason.

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::units::StreamId;
use sluice_feed::arbiter::unplaced::{Reason, Unplaced};

use super::{StoreWorker, ids_per_feed, import};
pub use crate::worker::status::counters::UNPLACED_STREAMS;
use crate::{FLAG_CUT, NO_TIME, RecordKind, RecordMeta, UNPLACED_PREFIX, clock_flag};

/// The place of a packet's stream among those of its feed.
pub fn unplaced_place(packet: &Unplaced<'_>) -> usize {
    packet.side.index() * Reason::ALL.len() + packet.reason as usize
}

/// The key of a packet's stream: `unplaced/FEED/A/differs`.
pub fn unplaced_key(feed: &str, packet: &Unplaced<'_>) -> String {
    format!("{UNPLACED_PREFIX}{feed}/{}/{}", packet.side, packet.reason.label())
}

/// The record of a packet. Its body is the frame.
pub fn unplaced_record(packet: &Unplaced<'_>, stream: StreamId, sequence: u64) -> RecordMeta {
    let wire_bytes = packet.frame.len() as i64 + i64::from(packet.cut);
    let (cut, send_ns) = if packet.cut > 0 { (FLAG_CUT, wire_bytes) } else { (0, NO_TIME) };
    let (side, flags, capture_ns) = (packet.side, cut | clock_flag(packet.clock), packet.capture_ns);
    RecordMeta { kind: RecordKind::Raw, side, flags, stream, sequence, capture_ns, send_ns }
}

impl StoreWorker {
    /// Stores the packets that an arbiter has copied into a frame.
    #[cold]
    pub(super) fn unplaced(&mut self, feed: usize, token: &FrameToken, now: i64) {
        let first = (feed + 1) * ids_per_feed(self.parts.streams_max) as usize - UNPLACED_STREAMS;
        for packet in Unplaced::decode(self.parts.areas.packet(token)) {
            let place = unplaced_place(&packet);
            let (stream, next) = (StreamId((first + place) as u32), &mut self.unplaced_next[feed][place]);
            if *next == 0 {
                let key = unplaced_key(&self.parts.feeds[feed], &packet);
                *next = self.files.known_runs().next_raw(&key);
                self.writer.stream_begin(stream, &key);
                self.comparison.iter_mut().for_each(|comparison| comparison.importer.begin_frames(stream, &key));
                self.has_new_names = true;
            }
            let meta = unplaced_record(&packet, stream, *next);
            *next += 1;
            self.taken[stream.0 as usize] += 1;
            import::append((&mut self.comparison, &mut self.writer), &meta, packet.frame, now);
        }
    }
}
