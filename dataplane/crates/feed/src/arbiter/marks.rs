//! The borders of sessions: end marks, heartbeats, and the session that follows another one.

use core::net::SocketAddr;

use sluice_base::wire::framing::marks::Marks;

use super::{Arbiter, Arrival, Live, SIDE_TIMEOUT_NS_LIVE, Sink};

impl Arbiter {
    /// Notes the marks of a packet that the run at `rank` has taken.
    pub(super) fn note_marks<S: Sink>(
        &mut self,
        at: usize,
        rank: usize,
        arrival: &Arrival<'_>,
        now: i64,
        sink: &mut S,
    ) {
        let live = &self.sessions[at];
        let runs = live.session.runs.as_slice();
        let stream = &mut self.streams[runs[rank].handle as usize];
        let is_end_message = stream.note_marks(arrival);
        stream.announce_end(sink);
        if is_end_message && stream.has_ended() && rank + 1 == runs.len() {
            self.end_groups(Some(at), arrival.side, live.groups[arrival.side.index()], now);
        }
    }

    /// Calls [`Sink::marks`] for at most `most` streams with new marks. Takes time in proportion to the streams.
    #[doc(hidden)]
    pub fn pass_marks<S: Sink>(&mut self, most: usize, sink: &mut S) {
        for stream in self.streams.iter_mut().filter(|stream| stream.has_marks_to_pass()).take(most) {
            stream.pass_marks(sink);
        }
    }

    /// Adds the marks of a stored run, directly after its `last` packet. They are left out if no run has taken that packet.
    #[doc(hidden)]
    pub fn add_marks(&mut self, last: &Arrival<'_>, marks: &Marks) {
        let Some(at) = self.index.find(&last.segment.session) else { return };
        self.close_lanes(at);
        let runs = &self.sessions[at].session.runs;
        let Some((rank, end)) = runs.position(last.side) else { return };
        let stream = &mut self.streams[runs.as_slice()[rank].handle as usize];
        if Some(end) == last.segment.end() && stream.compare(&self.prints, &last.segment).other.is_none() {
            stream.add_marks(marks);
        }
    }

    /// Whether an unknown session has begun while this capture watched its channel. Its first numbers are then lost on all sides.
    pub(super) fn is_later_session(&self, arrival: &Arrival<'_>, to: Option<SocketAddr>, now: i64) -> bool {
        let key = &arrival.segment.session;
        // After a reset mark the numbers can begin anywhere.
        if !self.stream_slots.is_live || arrival.segment.reset || self.stream_slots.next_of(key).is_some() {
            return false;
        }
        let Some(channel) = self.tally.channel_of(arrival.side.index(), to) else { return false };
        let shares_channel = |live: &&Live| {
            let other = &live.session.key;
            let mut groups = live.groups.iter().enumerate();
            (other.protocol_id, other.channel) == (key.protocol_id, key.channel)
                && groups.any(|(side, group)| self.tally.channel_of(side, *group) == Some(channel))
        };
        // Sessions can share a group. All that were running at the start have sent within this time.
        let start_ns = self.settings.side_timeout_ns.unwrap_or(0).max(SIDE_TIMEOUT_NS_LIVE);
        let runs = self.sessions.iter().filter(shares_channel).flat_map(|live| live.session.runs.as_slice());
        runs.map(|run| &self.streams[run.handle as usize])
            .any(|stream| stream.has_ended() || now.saturating_sub(stream.started_ns) >= start_ns)
    }
}
