//! Lends the frames of several queues in the order of their capture times.
//!
//! A frame is described just before a lane takes it. So sockets, merging and lanes share one loop, whose work hides the waits for memory.

use super::Intake;
use super::destinations::Destinations;
use super::queue::Queue;
use crate::capture::time_order::earliest;
use crate::sys::xdp::frame::{FrameArea, FrameToken};
use crate::sys::xdp::socket::SocketLoan;
use crate::units::CaptureClock;
use crate::wire::packet::LinkType;
use crate::wire::packet::lent::{AHEAD_FRAMES, Lender, LentFrame};
use crate::wire::packet::trailer::TrailerFormat;

/// The time of a cursor without a frame.
const ENDED_NS: i64 = i64::MAX;

/// The frames after a cursor's head.
enum Rest<'a> {
    Lent(SocketLoan<'a>, Option<TrailerFormat>),
    Held(&'a FrameArea, &'a [FrameToken]),
}

/// The oldest frames of one queue.
pub(super) struct Cursor<'a> {
    pub head: LentFrame<'a>,
    pub clock: CaptureClock,
    rest: Rest<'a>,
    /// The queue's position in its worker.
    pub queue: usize,
    pub destinations: &'a Destinations,
    pub intakes: &'a [Intake],
    /// The frames before the head, and all that the queue has.
    pub taken: usize,
    waiting: usize,
}

impl<'a> Cursor<'a> {
    /// `None` if the queue holds no frame, and cannot lend its next one.
    #[inline]
    pub fn of(queue: &'a mut Queue, position: usize) -> Option<Cursor<'a>> {
        let waiting = Some(queue.waiting()).filter(|frames| *frames > 0)?;
        let Queue { held, source, area, destinations, intakes, .. } = queue;
        let rest = match held.is_empty() {
            true => Rest::Lent(source.lend(waiting)?, queue.trailer),
            false => Rest::Held(area.as_ref()?, held.make_contiguous()),
        };
        let clock = if let Rest::Lent(loan, None) = &rest { loan.clock } else { CaptureClock::Device };
        let head = LentFrame::new(&[], 0, queue.id.0);
        let mut cursor = Cursor { head, clock, rest, queue: position, destinations, intakes, taken: 0, waiting };
        cursor.advance()?;
        Some(cursor)
    }

    /// Whether its frames are lent, and have no timestamp of the NIC.
    pub fn lacks_nic_time(&self) -> bool {
        matches!(&self.rest, Rest::Lent(loan, _) if loan.clock != CaptureClock::Nic)
    }

    #[inline(always)]
    fn advance(&mut self) -> Option<()> {
        let head = &mut self.head;
        match &mut self.rest {
            Rest::Lent(loan, trailer) => {
                loan.next_into(head)?;
                if let Some(trailer) = trailer {
                    take_device_time(head, *trailer)?;
                }
                Some(())
            }
            Rest::Held(area, tokens) => next_held(area, tokens, head).map(|clock| self.clock = clock),
        }
    }
}

#[inline(never)]
fn take_device_time(frame: &mut LentFrame<'_>, trailer: TrailerFormat) -> Option<()> {
    frame.capture_ns = trailer.time(frame.bytes, LinkType::Ethernet, frame.capture_ns).ok()?;
    Some(())
}

#[inline(never)]
fn next_held<'a>(
    area: &'a FrameArea,
    tokens: &mut &'a [FrameToken],
    frame: &mut LentFrame<'a>,
) -> Option<CaptureClock> {
    let token = tokens.split_off_first()?;
    frame.bytes = area.packet(token);
    frame.capture_ns = token.capture_ns;
    frame.upcoming = area.packet(tokens.get(AHEAD_FRAMES - 1).unwrap_or(token)).as_ptr().addr();
    Some(token.clock())
}

/// One round over the frames that had arrived at the last check.
pub(super) struct Merge<'a> {
    pub cursors: Vec<Cursor<'a>>,
    /// The frames that the round may still take.
    left: usize,
    /// Only frames of this clock and before this time are lent.
    pub clock: CaptureClock,
    pub until_ns: i64,
}

impl<'a> Merge<'a> {
    pub fn new(cursors: Vec<Cursor<'a>>, most: usize) -> Merge<'a> {
        let left = most.min(cursors.iter().map(|cursor| cursor.waiting).sum());
        Merge { cursors, left, clock: CaptureClock::Recorder, until_ns: ENDED_NS }
    }

    /// Whether no frame has ended the round early.
    pub fn is_done(&self) -> bool {
        self.left == 0
    }

    /// The cursor with the next frame of the round.
    #[inline]
    pub fn first(&self) -> Option<&Cursor<'a>> {
        let first = self.cursors.get(earliest(&self.cursors, |cursor| cursor.head.capture_ns));
        first.filter(|cursor| self.left > 0 && cursor.head.capture_ns != ENDED_NS)
    }
}

impl<'a> Lender<'a> for Merge<'a> {
    #[inline(always)]
    fn lend(&mut self, mut take: impl FnMut(&mut LentFrame<'a>) -> bool) -> usize {
        let Merge { mut left, clock, until_ns, .. } = *self;
        let cursors = &mut self.cursors[..];
        while left > 0 {
            let cursor = &mut cursors[earliest(cursors, |cursor| cursor.head.capture_ns)];
            if cursor.clock != clock || cursor.head.capture_ns >= until_ns || !take(&mut cursor.head) {
                break;
            }
            left -= 1;
            cursor.taken += 1;
            if cursor.advance().is_none() {
                std::hint::cold_path();
                cursor.head.capture_ns = ENDED_NS;
                // Its next frame may be the earliest one, and only the next round can show it.
                if cursor.taken < cursor.waiting {
                    return std::mem::take(&mut self.left) - left;
                }
            }
        }
        std::mem::replace(&mut self.left, left) - left
    }
}
