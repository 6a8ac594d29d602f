//! The records of a store as packets, each run in the order of its numbers.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use sluice_base::sys::process::stop;
use sluice_base::units::CaptureClock;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::framing::segment::{Framing, Segment, SegmentKind, SessionKey};
use sluice_base::wire::packet::{UdpHeader, VLAN_NONE};
use sluice_base::wire::tri::{RECORD_HEADER_BYTES, RecordHeader};
use sluice_feed::arbiter::Arrival;
use sluice_feed::arbiter::unplaced::{Frame, Unplaced};
use sluice_store::export::pcap::message_payload;
use sluice_store::{Answer, FoundRecord, NO_TIME, RecordKind};

use super::{Content, Contents, DAMAGE_SHOWN, RECORDS_PER_CHECK, clock_of, segment, unplaced_packet};
use crate::offline::arbitrate::output::Output;

/// The arbiter gets a record in place of a frame: the index of its stream, its header, its body, then its envelope.
const BODY_AT: usize = size_of::<u64>() + RECORD_HEADER_BYTES;

/// The body of a record and its envelope.
type Parts<'a> = (&'a [u8], Option<Envelope<'a>>);

fn parts<'a>(header: &RecordHeader, bytes: &'a [u8]) -> Parts<'a> {
    let (body, rest) = bytes.split_at(bytes.len().min(header.body_bytes as usize));
    (body, Envelope::decode(header.sequence, rest).map(|(envelope, _)| envelope))
}

/// A record as a packet.
pub struct StoredPacket<'a> {
    pub arrival: Arrival<'a>,
    pub frame: Frame<'a>,
    pub clock: CaptureClock,
    /// The marks of its run, if no message of the run follows.
    pub marks: Option<Marks>,
}

/// The second reading of a store.
pub struct Records<'a> {
    answer: &'a mut Answer,
    state: State<'a>,
    has_ended: bool,
}

struct State<'a> {
    contents: &'a mut Contents,
    /// For each session, the stream of its last message.
    current_streams: HashMap<SessionKey, usize>,
    /// The stream and the header of the current record.
    current: Option<(usize, RecordHeader)>,
    /// That record in place of a frame.
    bytes: Vec<u8>,
    /// For each stream: the send time of its last message, once it has one.
    sent_ns: Vec<Option<i64>>,
    /// The place of the current record among the packets of the other side.
    time_ns: i64,
}

impl<'a> Records<'a> {
    pub(super) fn new(answer: &'a mut Answer, contents: &'a mut Contents) -> Records<'a> {
        let sent_ns = vec![None; contents.streams.len()];
        let state =
            State { contents, current_streams: HashMap::new(), current: None, bytes: Vec::new(), sent_ns, time_ns: 0 };
        Records { answer, state, has_ended: false }
    }

    /// Whether a release that kept no marks has written one of the runs.
    pub fn has_unknown_ends(&self) -> bool {
        let mut streams = self.state.contents.streams.iter();
        streams.any(|stream| matches!(stream.content, Content::Run(..)) && stream.marks.is_none())
    }

    /// The time of the current record; `None` at the end.
    pub fn time_ns(&self) -> Option<i64> {
        self.state.current.map(|_| self.state.time_ns)
    }

    /// Goes to the next record; at the beginning, to the first one.
    pub fn advance(&mut self) {
        let state = &mut self.state;
        state.current = None;
        while state.current.is_none() && !self.has_ended {
            match self.answer.next_batch(1) {
                Ok(Some(Ok(mut batch))) => {
                    let (record, found) = (&batch.records[0], batch.found(&batch.records[0]));
                    self.has_ended = found.arrival.is_multiple_of(RECORDS_PER_CHECK) && stop::asked();
                    state.add(&found, batch.envelope(record));
                    if found.header.kind == RecordKind::Message {
                        state.time_ns = batch.reached_ns.unwrap_or(state.time_ns);
                    }
                }
                Ok(Some(Err(damage))) if damage.is_of_raw_frames() => {}
                Ok(Some(Err(damage))) => state.note_damage(damage.to_string()),
                Ok(None) => self.has_ended = true,
                Err(error) => {
                    state.note_damage(error.to_string());
                    self.has_ended = true;
                }
            }
        }
    }

    /// The current record as a packet. An unplaced packet goes to the output at once.
    pub fn take(&mut self, output: &mut Output) -> Option<StoredPacket<'_>> {
        let State { contents, current, bytes, sent_ns, .. } = &mut self.state;
        let (at, header) = current.as_ref()?;
        let (stream, (body, envelope), side, capture_ns) =
            (&contents.streams[*at], parts(header, &bytes[BODY_AT..]), contents.side, header.capture_ns);
        let message = match &stream.content {
            Content::Run(session) => segment(*session, header, body),
            Content::Unplaced(feed, reason) => {
                output.unplaced(feed, unplaced_packet(side, *reason, header, body));
                contents.unplaced += 1;
                return None;
            }
            Content::Other => return None,
        };
        let segment = if header.kind == RecordKind::Message {
            contents.messages += 1;
            let is_first = sent_ns[*at].replace(header.send_ns).is_none();
            Segment { reset: is_first && stream.is_restart, ..message }
        } else if header.kind == RecordKind::StreamBegin {
            Segment { kind: SegmentKind::Heartbeat, count: 0, framing: Framing::U16Le, block: &body[..0], ..message }
        } else {
            // A gap at the end of a run becomes the heartbeat that has shown it.
            let (first, send_ns) = (header.sequence_last(body).saturating_add(1), sent_ns[*at]?);
            let (send_ns, block) = (Some(send_ns).filter(|send_ns| *send_ns != NO_TIME), &body[..0]);
            Segment {
                kind: SegmentKind::Heartbeat,
                first,
                count: 0,
                send_ns,
                framing: Framing::U16Le,
                block,
                ..message
            }
        };
        let frame = Frame { bytes, cut: 0, to: stream.group, envelope };
        let is_last = stream.last.is_none_or(|last| header.sequence >= last);
        let mut marks = is_last.then(|| stream.marks.clone().unwrap_or_default());
        if let Some(marks) = &mut marks
            && segment.session.is_end_event(segment.block)
        {
            marks.note_end(Point { next: header.sequence.saturating_add(1), at_ns: capture_ns });
        }
        let arrival = Arrival { side, capture_ns, segment };
        Some(StoredPacket { arrival, frame, clock: clock_of(header), marks })
    }

    /// Stores a message that the arbiter has not placed, in a frame such as an export writes.
    pub fn unplaced(&self, packet: Unplaced<'_>, output: &mut Output) {
        let (place, rest) = packet.frame.split_first_chunk().expect("the frame of a record");
        let (header, body) = rest.split_first_chunk().expect("the frame of a record");
        let (at, header) = (u64::from_le_bytes(*place) as usize, RecordHeader::parse(header).expect("a header"));
        let (stream, mut payload, mut frame) = (&self.state.contents.streams[at], Vec::new(), Vec::new());
        let (body, envelope) = parts(&header, body);
        let head = envelope.map(|envelope| envelope.head).unwrap_or_default();
        if !message_payload(&mut payload, &stream.key, &header, (head, body), 0) {
            payload = body[..body.len().min(UdpHeader::PAYLOAD_BYTES_MAX)].to_vec();
        }
        let to = stream.group.unwrap_or(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0));
        let src: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let (src_mac, dst, port) = ([2, 0, 0, 0, 0, 1], to.ip(), to.port());
        UdpHeader { src_mac, vlan: VLAN_NONE, src, dst, src_port: port, dst_port: port, identification: 0 }
            .write_frame(&payload, &mut frame);
        output.unplaced(stream.key.split('/').next().unwrap_or_default(), Unplaced { frame: &frame, ..packet });
    }
}

impl State<'_> {
    fn note_damage(&mut self, line: String) {
        if self.contents.damage.len() <= DAMAGE_SHOWN && !self.contents.damage.contains(&line) {
            self.contents.damage.push(line);
        }
    }

    fn add(&mut self, found: &FoundRecord<'_>, envelope: Option<Envelope<'_>>) {
        let FoundRecord { stream: at, header, body, .. } = *found;
        let last = self.contents.streams[at].last;
        match (&self.contents.streams[at].content, header.kind) {
            (Content::Unplaced(..), RecordKind::Raw) => {
                self.time_ns = header.capture_ns;
                self.set(at, header, (body, envelope));
            }
            (&Content::Run(session), RecordKind::Message) => {
                self.time_ns = header.capture_ns;
                self.current_streams.insert(session, at);
                self.set(at, header, (body, envelope));
            }
            (Content::Run(session), RecordKind::Gap | RecordKind::Lost)
                if self.current_streams.get(session) == Some(&at)
                    && last.is_some_and(|last| header.sequence_last(body) > last) =>
            {
                self.set(at, header, (body, envelope));
            }
            // A session without messages becomes its first heartbeat. That has no send time, so it cannot choose between runs.
            (&Content::Run(session), RecordKind::StreamBegin)
                if last.is_none() && !self.contents.has_messages(session) =>
            {
                if let Some(first) = self.contents.streams[at].marks.as_ref().and_then(|marks| marks.first_heartbeat) {
                    self.time_ns = header.capture_ns;
                    let header = RecordHeader { sequence: first.next, capture_ns: first.at_ns, ..header };
                    self.set(at, header, (body, None));
                }
            }
            _ => {}
        }
    }

    /// Makes a record the current one.
    fn set(&mut self, stream: usize, header: RecordHeader, (body, envelope): Parts<'_>) {
        self.bytes.clear();
        self.bytes.extend_from_slice(&(stream as u64).to_le_bytes());
        self.bytes.extend_from_slice(&header.encode());
        self.bytes.extend_from_slice(body);
        envelope.inspect(|envelope| envelope.encode(header.sequence, &mut self.bytes));
        self.current = Some((stream, header));
    }
}
