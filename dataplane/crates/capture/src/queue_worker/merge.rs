//! Lends the frames of several queues in the order of their capture times.
//!
//! A frame is described just before a lane takes it. So sockets, merging and lanes share one loop, whose work hides the waits for memory.

use sluice_base::sync::prefetch::prefetch_frame;
use sluice_base::sys::xdp::frame::{FrameArea, FrameToken};
use sluice_base::sys::xdp::socket::SocketLoan;
use sluice_base::units::CaptureClock;
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::packet::lent::{AHEAD_FRAMES, Lender, LentFrame};
use sluice_base::wire::packet::trailer::{TapCheck, TrailerFormat};

use super::Intake;
use super::destinations::Destinations;
use super::queue::Queue;
use crate::time_order::{earliest, earliest_mut};

/// The time of a cursor without a frame.
const ENDED_NS: i64 = i64::MAX;

/// The frames after a cursor's head.
#[repr(u8)]
enum Rest<'a> {
    Lent(SocketLoan<'a>),
    /// A tap or a switch has written the capture time into each frame.
    WithTrailers(SocketLoan<'a>, TrailerFormat),
    Held(&'a FrameArea, &'a [FrameToken]),
}

/// The oldest frames of one queue.
pub(super) struct Cursor<'a> {
    pub head: LentFrame<'a>,
    pub clock: CaptureClock,
    /// The head is lent only before this time. So one test serves for the time and for the clock.
    until_ns: i64,
    rest: Rest<'a>,
    tap: Option<&'a mut TapCheck>,
    /// The head reached the tap damaged, so no lane may take it.
    pub is_damaged: bool,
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
        let Queue { held, source, area, destinations, intakes, tap, .. } = queue;
        let rest = match (held.is_empty(), queue.trailer) {
            (true, None) => Rest::Lent(source.lend(waiting)?),
            (true, Some(trailer)) => Rest::WithTrailers(source.lend(waiting)?, trailer),
            (false, _) => Rest::Held(area.as_ref()?, held.make_contiguous()),
        };
        let clock = if let Rest::Lent(loan) = &rest { loan.clock } else { CaptureClock::Device };
        let head = LentFrame::new(&[], 0, queue.id.0);
        let until_ns = i64::MIN;
        let mut cursor = Cursor {
            head,
            clock,
            until_ns,
            rest,
            tap: tap.as_mut(),
            is_damaged: false,
            queue: position,
            destinations,
            intakes,
            taken: 0,
            waiting,
        };
        cursor.advance()?;
        Some(cursor)
    }

    /// Whether its frames are lent, and have no timestamp of the NIC.
    pub fn lacks_nic_time(&self) -> bool {
        matches!(&self.rest, Rest::Lent(loan) | Rest::WithTrailers(loan, _) if loan.clock != CaptureClock::Nic)
    }

    #[inline(always)]
    fn advance(&mut self) -> Option<()> {
        match &mut self.rest {
            Rest::Lent(loan) => loan.next_into(&mut self.head),
            _ => self.advance_any(),
        }
    }

    #[cold]
    #[inline(never)]
    fn advance_any(&mut self) -> Option<()> {
        let head = &mut self.head;
        match &mut self.rest {
            Rest::Lent(loan) => loan.next_into(head)?,
            Rest::WithTrailers(loan, trailer) => {
                loan.next_into(head)?;
                head.capture_ns = trailer.time(head.bytes, LinkType::Ethernet, head.capture_ns).ok()?;
            }
            Rest::Held(area, tokens) => {
                let token = tokens.split_off_first()?;
                head.bytes = area.packet(token);
                head.capture_ns = token.capture_ns;
                if let Some(later) = tokens.get(AHEAD_FRAMES - 1) {
                    prefetch_frame(area.packet(later));
                }
                if std::mem::replace(&mut self.clock, token.clock()) != self.clock {
                    self.until_ns = i64::MIN;
                }
            }
        }
        if self.tap.as_mut().is_some_and(|tap| tap.is_damaged(head.bytes, LinkType::Ethernet, head.capture_ns)) {
            self.is_damaged = true;
            self.until_ns = i64::MIN;
        }
        Some(())
    }
}

/// One round over the frames that had arrived at the last check.
pub(super) struct Merge<'a> {
    cursors: Vec<Cursor<'a>>,
    /// The frames that the round may still take.
    left: usize,
}

impl<'a> Merge<'a> {
    pub fn new(cursors: Vec<Cursor<'a>>, most: usize) -> Merge<'a> {
        let left = most.min(cursors.iter().map(|cursor| cursor.waiting).sum());
        Merge { cursors, left }
    }

    pub fn into_cursors(self) -> Vec<Cursor<'a>> {
        self.cursors
    }

    /// Lends only frames of this clock and before this time.
    #[inline]
    pub fn limit(&mut self, clock: CaptureClock, until_ns: i64) {
        for cursor in &mut self.cursors {
            cursor.until_ns = if cursor.clock == clock && !cursor.is_damaged { until_ns } else { i64::MIN };
        }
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
    fn lend(&mut self, mut take: impl FnMut(&LentFrame<'a>) -> bool) -> usize {
        let mut left = self.left;
        let cursors = &mut self.cursors[..];
        while left > 0 {
            let cursor = earliest_mut(cursors, |cursor| cursor.head.capture_ns);
            if cursor.head.capture_ns >= cursor.until_ns || !take(&cursor.head) {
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
