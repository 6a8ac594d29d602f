//! Messages that come a second time on purpose: the answers of a request server, and the packets of a group of resent packets.

use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;

use super::stream::Delivery;
use super::unplaced::{Frame, Reason};
use super::{Arbiter, Arrival, Packet, Sink};
use crate::session_runs::{Contents, PacketRange};

impl Arbiter {
    /// Processes an answer to [`Sink::missing`] of `stream`. It does not show that a side is live, and opens no run.
    pub fn on_recovered<S: Sink>(&mut self, stream: StreamId, arrival: &Arrival<'_>, now: i64, sink: &mut S) {
        self.on_answer(stream, (arrival, None), now, sink);
    }

    /// As [`Arbiter::on_recovered`], with the envelope of the answer.
    #[doc(hidden)]
    pub fn on_answer<S: Sink>(
        &mut self,
        stream: StreamId,
        (arrival, envelope): (&Arrival<'_>, Option<&Envelope<'_>>),
        now: i64,
        sink: &mut S,
    ) {
        self.on_tick(now, sink);
        self.new_epoch();
        let segment = &arrival.segment;
        // Another session or run may have the stream's number by now.
        let asker = self.streams.get(stream.0 as usize).filter(|stream| stream.has_asked_beyond(segment.first));
        let key = asker.map(|stream| stream.key);
        let at = key.filter(|key| key.in_group(0) == segment.session.in_group(0)).and_then(|key| self.index.find(&key));
        let rank = |at: usize| self.sessions[at].session.runs.as_slice().iter().position(|run| run.handle == stream.0);
        let place = at.and_then(|at| Some((at, rank(at)?)));
        // An answer names no run. If a later run has reached these numbers, the server may have sent that run's messages.
        let is_clear = |&(at, rank): &(usize, usize)| {
            self.sessions[at].session.runs.as_slice()[rank + 1..].iter().all(|later| later.end <= segment.first)
        };
        self.fill(place.filter(is_clear), (arrival, envelope), None, now, sink);
    }

    /// Processes a packet of a group of resent packets. It fills gaps of its session, and changes nothing else.
    ///
    /// Returns how many of its messages were missing.
    #[doc(hidden)]
    pub fn on_resent<S: Sink>(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>, now: i64, sink: &mut S) -> u64 {
        self.on_tick(now, sink);
        self.new_epoch();
        let segment = &arrival.segment;
        let reaches = |at: usize| {
            let runs = self.sessions[at].session.runs.as_slice();
            runs.iter().rposition(|run| segment.first <= run.end).filter(|rank| rank + 2 >= runs.len())
        };
        let at = self.index.find(&segment.session);
        if segment.count == 0 {
            return 0;
        }
        let place = at.and_then(|at| Some((at, reaches(at)?)));
        self.fill(place, (arrival, frame.envelope.as_ref()), Some(frame), now, sink)
    }

    /// Delivers messages to the run at `place`: (session, rank). An answer has no frame of the network that could be kept.
    fn fill<S: Sink>(
        &mut self,
        place: Option<(usize, usize)>,
        (arrival, envelope): (&Arrival<'_>, Option<&Envelope<'_>>),
        frame: Option<Frame<'_>>,
        now: i64,
        sink: &mut S,
    ) -> u64 {
        let segment = &arrival.segment;
        let (Some((at, rank)), Some(claim)) = (place, PacketRange::of(segment, arrival.capture_ns)) else {
            self.unattributed.segments += 1;
            self.unattributed.offered += u64::from(segment.count);
            frame.into_iter().for_each(|frame| self.keep_whole(arrival, frame, Reason::Old));
            return 0;
        };
        let run = self.sessions[at].session.runs.as_slice()[rank];
        if self.contents(&run, segment) == Contents::Other {
            self.streams[run.handle as usize].refuse(segment);
            frame.into_iter().for_each(|frame| self.keep_whole(arrival, frame, Reason::Differs));
            return 0;
        }
        let equal = self.streams[run.handle as usize].compare(&self.prints, segment).equal;
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        let wins = stream.side_wins(arrival.side);
        stream.recover(&mut cx, Delivery { arrival, claim: &claim, envelope, copied: false });
        let new = stream.side_wins(arrival.side) - wins;
        // An answer without messages shows nothing about the feed at this time.
        if new > 0 {
            self.note_marks(at, rank, arrival, now, sink);
        }
        match frame {
            Some(frame) => self.account(at, rank, &Packet { arrival, claim, frame, copied: false }, equal, new),
            // Only stored messages may get a fingerprint, and an answer has only those that were missing.
            None if new == u64::from(segment.count - equal) => {
                let stream = &mut self.streams[run.handle as usize];
                self.prints.note_unknown(stream.owner, &mut stream.sides[arrival.side.index()].cursor, segment);
            }
            None => {}
        }
        new
    }
}
