//! The bytes of a session's TCP stream: new records, answers to NAK, heartbeats.

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::mirror::reports::{DATA_STREAMED, Head};
use sluice_base::wire::mirror::{
    Gap, HEADER_BYTES, Header, NAK_RECORDS_MAX, Nak, SEQUENCE_END, STREAM_FRAME_BYTES, kind,
};

use super::session::Session;
use super::settings::{ANSWER_RECORD_BYTES, ServeSettings};
use super::status::{Delivery, SenderCounters};
use crate::mirror::datagram_sender::Linger;
use crate::mirror::repair::NAKS_MAX;
use crate::mirror::{InjectedBug, ReadOutcome, SourceRing, head_of};

/// Limits for one poll of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SendBudget {
    /// Bytes; a single longer record is sent too.
    pub bytes: usize,
    /// Frames.
    pub frames: usize,
}

/// Most ranges that a session may wait for; overlapping ones are one. A mirror of ours has at most as many.
/// One that reports may have twice as many: its socket takes few bytes, so its repeats can still wait when the next requests come.
const NAK_RANGES_MAX: usize = NAKS_MAX;

/// Bytes of answers to NAK in one poll. They take less than a millisecond on a link of 10 Gbit/s, so that mirrors take turns.
const ANSWER_BYTES_PER_POLL: usize = 256 << 10;

/// Most lost records that one poll skips.
const JUMPS_MAX: usize = 256;

/// Least time between two HEAD frames.
const HEAD_NS: i64 = 100 * NANOS_PER_MILLI;

/// Adds a range to the requested ones. `false`: none of it is published, or there are too many ranges.
pub(super) fn ask(naks: &mut Vec<(u64, u64)>, nak: &Nak, head: u64, reports: bool) -> bool {
    let mut first = nak.first.max(1);
    let mut last = nak.last.min(head);
    if first > last {
        return false;
    }
    last = last.min(first + NAK_RECORDS_MAX - 1);
    // Ranges that touch it are merged with it.
    naks.retain(|&(from, to)| {
        let apart = to + 1 < first || from > last + 1;
        if !apart {
            (first, last) = (first.min(from), last.max(to));
        }
        apart
    });
    if naks.len() >= NAK_RANGES_MAX << usize::from(reports) {
        return false;
    }
    let at = naks.partition_point(|&(from, _)| from < first);
    naks.insert(at, (first, last));
    true
}

/// The records of one DATA frame.
struct Filled {
    records: u64,
    /// Their mean length, in a ring with an arena.
    record_bytes: Option<u64>,
    /// The next record is lost: the stream continues here.
    jump: Option<u64>,
}

/// Appends one DATA frame from `cursor` on, or nothing if there is no record.
fn fill<R: SourceRing>(ring: &mut R, out: &mut Vec<u8>, cursor: u64, records_max: u64, bytes_max: usize) -> Filled {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    let mut records = 0u64;
    let mut jump = None;
    while records < records_max {
        let before = out.len();
        match ring.read(cursor + records, out) {
            ReadOutcome::Record if records > 0 && out.len() - start > bytes_max => {
                out.truncate(before);
                break;
            }
            ReadOutcome::Record => records += 1,
            ReadOutcome::NotYet => break,
            ReadOutcome::Lapped { oldest: to } | ReadOutcome::Absent { next: to } => {
                jump = Some(to.max(cursor + records + 1));
                break;
            }
        }
    }
    let bytes = out.len() - start - HEADER_BYTES;
    if records == 0 || u32::try_from(bytes).is_err() {
        out.truncate(start);
        return Filled { records: 0, record_bytes: None, jump };
    }
    let header = Header { kind: kind::DATA, flags: 0, count: records as u16, bytes: bytes as u32, sequence: cursor };
    out[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
    Filled { records, record_bytes: ring.geometry().has_arena().then(|| bytes as u64 / records), jump }
}

/// TCP delivery: all waiting records, as far as one poll allows.
pub(super) fn stream<R: SourceRing>(
    session: &mut Session,
    ring: &mut R,
    settings: &ServeSettings,
    counters: &mut SenderCounters,
    room: SendBudget,
    out: &mut Vec<u8>,
    now: i64,
) {
    let batch = u64::from(settings.batch_records.max(1));
    if let Linger::Fixed(us @ 1..) = settings.linger {
        let waiting = (head_of(ring) + 1).saturating_sub(session.cursor);
        if waiting > 0 && waiting < batch && now - *session.waiting_ns.get_or_insert(now) < i64::from(us) * 1000 {
            return;
        }
        session.waiting_ns = None;
    }
    let (start, replaces_datagrams) = (out.len(), session.delivery != Delivery::Stream);
    for _ in 0..JUMPS_MAX.min(room.frames) {
        let left = room.bytes.min(STREAM_FRAME_BYTES).saturating_sub(out.len() - start);
        if out.len() > start && left < HEADER_BYTES + ring.geometry().payload_bytes() {
            return;
        }
        let frame = out.len();
        let filled = fill(ring, out, session.cursor, batch, left);
        session.record_bytes = filled.record_bytes.unwrap_or(session.record_bytes);
        if replaces_datagrams && filled.records > 0 {
            let header = Header::decode(&out[frame..]).expect("just written");
            out[frame..frame + HEADER_BYTES].copy_from_slice(&Header { flags: DATA_STREAMED, ..header }.encode());
        }
        session.cursor += filled.records;
        counters.stream_records += filled.records;
        match filled.jump {
            Some(to) => {
                // After datagrams, the mirror may still ask for records below the stream.
                Gap { from: replaces_datagrams.then_some(session.cursor), to }.encode_into(out);
                session.cursor = to;
                counters.gaps += 1;
            }
            None if filled.records < batch => return,
            None => {}
        }
    }
}

/// Answers to NAK, lowest first, as far as `room` (with the session's allowance) and one poll allow. Returns their
/// cost.
pub(super) fn answer<R: SourceRing>(
    session: &mut Session,
    ring: &mut R,
    settings: &ServeSettings,
    counters: &mut SenderCounters,
    room: SendBudget,
    out: &mut Vec<u8>,
) -> i64 {
    if session.naks.is_empty() {
        return 0;
    }
    if room.bytes == 0 {
        counters.naks_delayed += 1;
        return 0;
    }
    let batch = u64::from(settings.batch_records.max(1));
    let start = out.len();
    let repaired = counters.repaired_records;
    let limit = ANSWER_BYTES_PER_POLL.min(room.bytes);
    let mut steps = 0;
    while let Some(&(first, last)) = session.naks.first()
        && out.len() - start < limit
        && steps < JUMPS_MAX.min(room.frames)
    {
        steps += 1;
        let frame = out.len();
        let oldest = ring.oldest().min(SEQUENCE_END - 1);
        let filled = if first < oldest {
            Filled { records: 0, record_bytes: None, jump: Some(oldest) }
        } else {
            let left = limit - (out.len() - start);
            fill(ring, out, first, batch.min(last - first + 1), left)
        };
        counters.repaired_records += filled.records;
        session.record_bytes = filled.record_bytes.unwrap_or(session.record_bytes);
        let short = settings.fault == InjectedBug::AnswerShort && first + filled.records > last;
        let mut next = first + filled.records;
        if short && filled.records > 0 {
            // The frame without its last record has another header: it is written again.
            let header = Header::decode(&out[frame..]).expect("just written");
            out.truncate(frame);
            fill(ring, out, first, u64::from(header.count) - 1, STREAM_FRAME_BYTES);
        }
        if let Some(to) = filled.jump {
            counters.gaps += 1;
            // A mirror of ours may still miss records below this range, so it learns where the gap begins.
            let from = (session.extended && first >= oldest).then_some(next);
            Gap { from, to }.encode_into(out);
            next = to;
        }
        // The records are not there although they were published when the mirror asked: it asks again.
        if next > last || next == first {
            session.naks.remove(0);
        } else {
            session.naks[0].0 = next;
        }
        // A jump may skip whole ranges.
        if filled.jump.is_some() {
            session.naks.retain(|&(_, last)| last >= next);
            if let Some(range) = session.naks.first_mut() {
                range.0 = range.0.max(next);
            }
        }
    }
    let records = counters.repaired_records - repaired;
    ((out.len() - start) as u64).max(records * ANSWER_RECORD_BYTES) as i64
}

/// The HEAD to send before the session's next frames, if it is due. A stream that keeps up needs none.
pub(super) fn head_due<R: SourceRing>(session: &Session, ring: &R, now: i64) -> Option<Head> {
    let (named, named_ns) = session.named_head;
    if !session.reports || now - named_ns < HEAD_NS || session.last.is_some() {
        return None;
    }
    let sequence = head_of(ring);
    let is_news = sequence > named && (!session.streams() || sequence > session.cursor);
    is_news.then_some(Head::at(sequence))
}

/// The sequence of a heartbeat, if nothing else was sent for its interval.
pub(super) fn beat<R: SourceRing>(
    session: &mut Session,
    ring: &R,
    settings: &ServeSettings,
    something_goes: bool,
    now: i64,
) -> Option<u64> {
    if something_goes || now - session.sent_ns < settings.heartbeat_stream_ns || session.waiting_ns.is_some() {
        return None;
    }
    match () {
        () if session.streams() => Some(session.cursor - 1),
        // With datagrams only mirrors of ours get one, with the head of one heartbeat ago. Records that have not come
        // by then are lost. So a mirror that no datagram reaches still gets everything by NAK.
        () if session.extended => Some(core::mem::replace(&mut session.head_before, head_of(ring))),
        () => None,
    }
}
