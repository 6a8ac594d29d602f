//! Lends the frames of one or two capture files to the lanes of the arbiter, in the order of their timestamps.

use sluice_base::units::Side;
use sluice_base::wire::packet::lent::{LENT_MAX, LentFrame};
use sluice_capture::source::file::FilePacket;
use sluice_capture::source::file::cursor::Cursor;
use sluice_feed::arbiter::lanes::{Pass, Path, first_segment};

use super::{Feeder, Input, Known, Merge};

/// A lane's input is the file's index plus this for each interface. In one file, only the interface may show the side.
const FILES: u16 = 2;

impl Merge<'_> {
    /// Merges packets as long as the buffers of the files have them. Returns whether there were any.
    #[inline(always)]
    pub(super) fn merge_buffered(&mut self, inputs: &mut [Input<'_>]) -> bool {
        // A lane can neither compare a packet with the store, nor leave it to a tap or another reader.
        let sink = &self.feeder.sink;
        let is_watched = sink.output.importer.is_some() || sink.tap.is_some() || self.layout.reads_sides_apart();
        !is_watched && self.may_learn() && self.skip_merged(inputs).is_some()
    }

    #[inline(never)]
    fn skip_merged(&mut self, inputs: &mut [Input<'_>]) -> Option<()> {
        let files = match &*inputs {
            [Input::Captures(both)] => [Some(&**both), None],
            [Input::Captures(a), Input::Captures(b)] => [Some(&**a), Some(&**b)],
            _ => return None,
        };
        let mut cursors = [None; 2];
        for (cursor, files) in cursors.iter_mut().zip(files) {
            // An input that has ended is later than all packets of the other.
            if let Some(files) = files.filter(|files| files.head().is_some()) {
                *cursor = Some(files.cursor()?);
            }
        }
        // Some files have no ordinary packets. They must not pay for a whole array.
        (gather(&mut { cursors }, self.layout.offset.order_ns, &mut [LentFrame::new(&[], 0, 0)]) > 0).then_some(())?;
        let mut frames = [LentFrame::new(&[], 0, 0); LENT_MAX];
        loop {
            let count = gather(&mut cursors, self.layout.offset.order_ns, &mut frames);
            self.merge_frames(&mut frames[..count], inputs);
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
    fn merge_frames(&mut self, mut frames: &mut [LentFrame<'_>], inputs: &[Input<'_>]) {
        let mut has_opened = false;
        while self.feeder.sink.output.error.is_none() {
            let taken = self.pass(frames);
            frames = &mut frames[taken..];
            let Some(frame) = frames.first() else { return };
            let at = usize::from(frame.input % FILES);
            let Input::Captures(files) = &inputs[at] else { unreachable!("only captures have a cursor") };
            let packet = FilePacket {
                data: frame.bytes,
                original_bytes: frame.bytes.len() as u32,
                capture_ns: frame.capture_ns,
                interface: u32::from(frame.input / FILES),
                ..files.head().expect("the packet at which the cursor began")
            };
            has_opened = (taken > 0 || !has_opened) && self.open_lane(frame, &packet).is_some();
            if !has_opened {
                self.set_time(at, packet.capture_ns);
                self.frame(at, packet, files);
                self.store_unplaced(inputs);
                frames = &mut frames[1..];
            }
        }
    }

    /// Lets the open lanes take the first frames. Returns their number.
    fn pass(&mut self, frames: &mut [LentFrame<'_>]) -> usize {
        let Feeder { arbiter, sink, now, .. } = &mut self.feeder;
        let Some(protocol) = self.lane_protocol else { return 0 };
        let shifts_ns = std::array::from_fn(|side| sink.shifts.own(Side(side as u8), 0));
        let mut taken = 0;
        loop {
            let Some(block) = sink.output.lend() else { break };
            let mut pass = Pass { shifts_ns, ..Pass::of_files(protocol, *now, &self.checksums.usual, block) };
            taken += arbiter.pass(&mut frames[taken..], &mut pass);
            let Pass { new, latest_ns, frames_of_sides, .. } = pass;
            *now = pass.now;
            drop(pass);
            sink.output.count_lanes(new, latest_ns);
            for (side, count) in frames_of_sides.into_iter().enumerate().take(2) {
                self.of_side[side] += count;
                self.frames[if self.layout.sides.is_some() { 0 } else { side }].add_known(count);
            }
            if !arbiter.has_output() {
                break;
            }
            arbiter.emit_packet(*now, sink);
        }
        arbiter.emit_all(*now, sink);
        taken
    }

    /// Opens the lane of a frame whose path is known.
    fn open_lane(&mut self, frame: &LentFrame<'_>, packet: &FilePacket<'_>) -> Option<()> {
        let at = usize::from(frame.input % FILES);
        let Feeder { arbiter, sink, .. } = &mut self.feeder;
        self.paths[at].take_with(
            (packet, 0),
            self.layout.protocol,
            first_segment,
            |Known { group, side }, segment, _| {
                let place = self.checksums.steady_place(at, packet)?;
                let path = Path { side, group, place, shift_ns: sink.shifts.own(side, 0) };
                arbiter.open_lane(frame, segment.session.protocol, path)?;
                self.lane_protocol = Some(segment.session.protocol);
                Some(())
            },
        )
    }
}

/// Fills `frames` with the earliest packets of the cursors; with equal times, A comes first. Returns their number.
#[inline(never)]
fn gather<'a>(cursors: &mut [Option<Cursor<'a>>; 2], order_ns: i64, frames: &mut [LentFrame<'a>]) -> usize {
    for (count, frame) in frames.iter_mut().enumerate() {
        let (cursor, file) = match cursors {
            [Some(a), Some(b)] if b.capture_ns.saturating_sub(order_ns) >= a.capture_ns => (a, 0),
            [_, Some(b)] => (b, 1),
            [Some(a), None] => (a, 0),
            [None, None] => return count,
        };
        let Ok(input) = u16::try_from(u64::from(cursor.interface) * u64::from(FILES) + file) else { return count };
        *frame = LentFrame::new(cursor.frame, cursor.capture_ns, input);
        if cursor.advance().is_none() {
            return count;
        }
    }
    frames.len()
}
