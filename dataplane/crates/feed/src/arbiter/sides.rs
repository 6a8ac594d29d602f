//! Which sides of a session are live.

use sluice_base::units::Side;
use sluice_base::wire::framing::segment::SessionKey;

use super::stream::SideSet;
use super::{Arbiter, LINGER_NS, Sink};

impl Arbiter {
    /// Each session with the time of its last packet. A session that is still sending has the highest time.
    #[doc(hidden)]
    pub fn last_heard(&self) -> impl Iterator<Item = (SessionKey, i64)> {
        self.sessions.iter().map(|live| {
            let is_sending = !live.live.is_empty() && live.said_end.is_empty();
            (live.session.key, if is_sending { i64::MAX } else { live.heard_ns.into_iter().fold(i64::MIN, i64::max) })
        })
    }

    /// A side sent a packet in a session.
    #[inline]
    pub(super) fn touch<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let session = &mut self.sessions[at];
        session.heard_ns[side.index()] = now;
        if !session.live.has(side) && !self.ended.has(side) {
            self.revive(at, side, now, sink);
        }
    }

    /// A side that was down sends again. If others are live, it must catch up before it counts. If all were down, all count again.
    #[cold]
    fn revive<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let ended = self.ended;
        let session = &mut self.sessions[at];
        let key = session.session.key;
        let all_dead = session.live.is_empty();
        if all_dead {
            session.live = SideSet::first(self.settings.speaking_sides()).without(ended);
            session.live.iter().for_each(|side| session.heard_ns[side.index()] = now);
            session.returned = SideSet::default();
        } else {
            session.live.insert(side);
            session.returned.insert(side);
        }
        let mut reported = session.live;
        if !all_dead {
            reported = SideSet::default();
            reported.insert(side);
        }
        reported.iter().for_each(|side| sink.side_state(&key, side, true));
        for run in self.sessions[at].session.runs.as_slice() {
            let stream = &mut self.streams[run.handle as usize];
            if all_dead {
                stream.behind = SideSet::default();
            } else {
                stream.behind.insert(side);
            }
        }
        self.due_in(self.settings.side_timeout_ns, now);
    }

    /// A returned side that is no longer behind in the newest run counts fully again in runs to come.
    pub(super) fn caught_up(&mut self, at: usize, rank: usize, side: Side) {
        let session = &mut self.sessions[at];
        let runs = session.session.runs.as_slice();
        if rank + 1 == runs.len() && !self.streams[runs[rank].handle as usize].behind.has(side) {
            session.returned.remove(side);
        }
    }

    pub(super) fn time_out<S: Sink>(&mut self, at: usize, now: i64, sink: &mut S) {
        let Some(timeout_ns) = self.settings.side_timeout_ns else { return };
        for side in self.sessions[at].live.iter() {
            let due = self.sessions[at].heard_ns[side.index()].saturating_add(timeout_ns);
            if due <= now {
                self.die(at, side, now, sink);
            } else {
                self.deadline = self.deadline.min(due);
            }
        }
    }

    pub(super) fn die<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let session = &mut self.sessions[at];
        session.live.remove(side);
        sink.side_state(&session.session.key, side, false);
        for rank in 0..self.sessions[at].session.runs.as_slice().len() {
            let (stream, mut cx) = self.stream(at, rank, now, sink);
            stream.reconsider(&mut cx);
        }
        self.close_left(at, now, LINGER_NS, sink);
    }
}
