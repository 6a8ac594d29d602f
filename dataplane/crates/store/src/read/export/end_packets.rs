//! The end packets of an exported capture. They have no message, so the store has only their number and time.

use std::collections::BTreeMap;

use sluice_base::wire::framing::marks::Point;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::{RecordHeader, RecordKind};

use crate::read::query::FoundRecord;

/// The end of one run.
#[derive(Clone, Copy)]
struct End {
    /// `None` without the description of its protocol.
    session: Option<SessionKey>,
    /// The run's highest message.
    last: u64,
    mark: Point,
}

pub(super) struct EndPacket {
    pub stream: usize,
    /// That of the last message, with the time of the mark.
    pub header: RecordHeader,
    pub payload: Vec<u8>,
}

/// An export has the end packet of a run if it has the run's last message, and the time of the mark.
#[derive(Default)]
pub(super) struct EndPackets {
    /// By the stream's place in the answer.
    ends: Vec<Option<End>>,
    /// By time and stream.
    waiting: BTreeMap<(i64, usize), EndPacket>,
}

impl EndPackets {
    pub fn of(answer: &crate::Answer) -> EndPackets {
        let marks = answer.end_marks();
        let end = |stream: &crate::StreamInfo| {
            let mark = *marks.get(&stream.key)?;
            let (_, last) = stream.sequences.filter(|(_, last)| *last < mark.next)?;
            Some(End { session: super::session_of(&stream.key), last, mark })
        };
        EndPackets { ends: answer.streams().iter().map(end).collect(), waiting: BTreeMap::new() }
    }

    /// Whether one of so many messages from `first` on must come to [`EndPackets::note`].
    pub fn awaits(&self, stream: usize, first: u64, messages: u8) -> bool {
        matches!(self.ends.get(stream), Some(Some(end)) if end.last.wrapping_sub(first) < messages.into())
    }

    /// Notes an exported record. `head` is the header of its packet. Returns false if an end packet is due, but its protocol is unknown.
    pub fn note(&mut self, found: &FoundRecord<'_>, head: &[u8]) -> bool {
        let is_last = |end: &mut End| found.header.kind == RecordKind::Message && found.header.sequence == end.last;
        let Some(End { session, mark, .. }) = self.ends.get_mut(found.stream).and_then(|end| end.take_if(is_last))
        else {
            return true;
        };
        // A mark with the time of the last message came in its packet.
        let Some(session) = session else { return mark.at_ns == found.header.capture_ns };

        if !session.is_end_event(found.body)
            && let Some(payload) = session.end_packet(head, mark.next)
        {
            let header = RecordHeader { capture_ns: mark.at_ns, ..found.header };
            self.waiting.insert((mark.at_ns, found.stream), EndPacket { stream: found.stream, header, payload });
        }
        true
    }

    /// The next packet that came before this time.
    pub fn take_before(&mut self, time_ns: i64) -> Option<EndPacket> {
        self.waiting.first_entry().filter(|first| first.key().0 < time_ns).map(|first| first.remove())
    }
}
