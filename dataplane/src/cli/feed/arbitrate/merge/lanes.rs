//! Lends the frames of two capture files to the lanes of the arbiter, in the order of their timestamps.

use super::{Feeder, Input, Merge, TRAILER_FRAMES};
use crate::capture::source::file::FilePacket;
use crate::capture::source::file::cursor::Cursor;
use crate::cli::feed::inputs;
use crate::feed::arbiter::lanes::{Pass, Path};
use crate::units::Side;
use crate::wire::packet::checksum::Usual;
use crate::wire::packet::lent::{LENT_MAX, LentFrame};

impl Merge<'_> {
    /// Merges packets as long as the buffers of the files have them. Returns whether there were any.
    #[inline(always)]
    pub(super) fn merge_buffered(&mut self, inputs: &mut [Input<'_>]) -> bool {
        let sink = &self.feeder.sink;
        // These need a look at each packet.
        let is_watched = self.layout.sides.is_some() || sink.beginnings.is_some() || sink.output.importer.is_some();
        !is_watched && self.trailers.0 == TRAILER_FRAMES && self.skip_merged(inputs).is_some()
    }

    #[inline(never)]
    fn skip_merged(&mut self, inputs: &mut [Input<'_>]) -> Option<()> {
        let [Input::Captures(a), Input::Captures(b)] = &*inputs else { return None };
        // An input that has ended is later than all packets of the other.
        let cursor = |files| {
            if inputs::Merge::head(files).is_some() { inputs::Merge::cursor(files).map(Some) } else { Some(None) }
        };
        let (files, mut cursors) = ([&**a, &**b], [cursor(a)?, cursor(b)?]);
        // Some files have no ordinary packets. They must not pay for a whole array.
        (gather(&mut { cursors }, self.layout.offset.order_ns, &mut [LentFrame::new(&[], 0, 0)]) > 0).then_some(())?;
        let mut frames = [LentFrame::new(&[], 0, 0); LENT_MAX];
        loop {
            let count = gather(&mut cursors, self.layout.offset.order_ns, &mut frames);
            self.merge_frames(&mut frames[..count], files, inputs);
            if count < LENT_MAX || self.feeder.sink.output.error.is_some() {
                break;
            }
        }
        let skipped = cursors.map(|cursor| cursor.map(|cursor| cursor.skipped()).filter(|it| it.packets > 0));
        for (input, skipped) in inputs.iter_mut().zip(skipped) {
            if let (Input::Captures(files), Some(skipped)) = (input, skipped) {
                files.skip(skipped);
            }
        }
        skipped.iter().any(Option::is_some).then_some(())
    }

    /// Each frame takes an open lane, opens one, or takes the general path.
    fn merge_frames(&mut self, mut frames: &mut [LentFrame<'_>], files: [&inputs::Merge; 2], inputs: &[Input<'_>]) {
        let mut has_opened = false;
        while self.feeder.sink.output.error.is_none() {
            let taken = self.pass(frames);
            frames = &mut frames[taken..];
            let Some(frame) = frames.first() else { return };
            let (at, original_bytes) = (usize::from(frame.input), frame.bytes.len() as u32);
            let first = files[at].head().expect("the packet at which the cursor began");
            let packet = FilePacket { data: frame.bytes, original_bytes, capture_ns: frame.capture_ns, ..first };
            has_opened = (taken > 0 || !has_opened) && self.open_lane(frame, &packet).is_some();
            if !has_opened {
                self.set_time(at, packet.capture_ns);
                self.frame(at, packet, files[at]);
                self.store_unplaced(inputs);
                frames = &mut frames[1..];
            }
        }
    }

    /// Lets the open lanes take the first frames. Returns their number.
    fn pass(&mut self, frames: &mut [LentFrame<'_>]) -> usize {
        let Feeder { arbiter, sink, now, .. } = &mut self.feeder;
        let (Some(protocol), Some(block)) = (self.lane_protocol, sink.output.lend()) else { return 0 };
        let checksums = self.checksums.as_ref().map_or(&[Usual::Any][..], |checksums| &checksums.usual);
        let mut pass = Pass::of_files(protocol, *now, checksums, block);
        let taken = arbiter.pass(frames, &mut pass);
        let (new, latest_ns) = (pass.new, pass.latest_ns);
        *now = pass.now;
        drop(pass);
        sink.output.count_lanes(new, latest_ns);
        let of_b: u64 = frames[..taken].iter().map(|frame| u64::from(frame.input)).sum();
        self.frames.iter_mut().zip([taken as u64 - of_b, of_b]).for_each(|(frames, count)| frames.add_known(count));
        taken
    }

    /// Opens the lane of a frame whose path is known.
    fn open_lane(&mut self, frame: &LentFrame<'_>, packet: &FilePacket<'_>) -> Option<()> {
        let (at, Feeder { arbiter, sink, .. }) = (usize::from(frame.input), &mut self.feeder);
        let side = Side(at as u8);
        self.paths[at].take((packet, 0), self.layout.protocol, |group, segment, _| {
            let place = self.checksums.as_ref().map_or(Some(0), |checksums| checksums.steady_place(at, packet))?;
            let path = Path { side, group, place, shift_ns: sink.shifts.own(side, 0) };
            arbiter.open_lane(frame, segment.session.protocol, path)?;
            self.lane_protocol = Some(segment.session.protocol);
            Some(())
        })
    }
}

/// Fills `frames` with the earliest packets of the cursors; with equal times, A comes first. Returns their number.
#[inline(never)]
fn gather<'a>(cursors: &mut [Option<Cursor<'a>>; 2], order_ns: i64, frames: &mut [LentFrame<'a>]) -> usize {
    for (count, frame) in frames.iter_mut().enumerate() {
        let (cursor, input) = match cursors {
            [Some(a), Some(b)] if b.capture_ns.saturating_sub(order_ns) >= a.capture_ns => (a, 0),
            [_, Some(b)] => (b, 1),
            [Some(a), None] => (a, 0),
            [None, None] => return count,
        };
        *frame = LentFrame::new(cursor.frame, cursor.capture_ns, input);
        if cursor.advance().is_none() {
            return count;
        }
    }
    frames.len()
}
