//! Lays out a server's next datagrams in one buffer, so that few sends carry them.
//!
//! One send with segmentation offload takes a *train*: datagrams of one length, of which only the last may be shorter (`UDP_SEGMENT`
//! in udp(7)). So zeros after a frame give it the length of its train. Each mirror, also ringfire's, ignores the bytes after a frame.

use sluice_base::wire::mirror::{DATAGRAM_BYTES_MAX, HEADER_BYTES, Header, TRAILER_BYTES, kind};

use super::auth::Sealer;

/// Padding takes at most one in so many bytes of a burst. Long records would waste more, and then leave in shorter trains.
const PADDING_SHARE: usize = 8;

/// The limits of one burst.
#[derive(Clone, Copy, Default)]
pub(super) struct Shape {
    pub session: u8,
    /// Most bytes of a frame with several records.
    pub frame_bytes: usize,
    pub frame_records: u16,
    pub frames: usize,
    /// How often each datagram is sent.
    pub copies: usize,
    /// Each datagram ends with room for a trailer.
    pub has_trailers: bool,
}

/// Datagrams, one after the other.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// The datagrams of one send.
pub(super) struct Train<'a> {
    pub bytes: &'a [u8],
    pub datagrams: usize,
    pub datagram_bytes: usize,
    /// No datagram of the burst follows it.
    pub is_last: bool,
}

impl Train<'_> {
    pub fn segment_bytes(&self) -> Option<u16> {
        u16::try_from(self.datagram_bytes).ok().filter(|_| self.datagrams > 1)
    }
}

/// The frame that takes the next record.
#[derive(Clone, Copy, Default)]
struct OpenFrame {
    start: usize,
    end: usize,
    first: u64,
    records: u16,
}

#[derive(Default)]
pub(super) struct Burst {
    shape: Shape,
    built: Buffer,
    open: OpenFrame,
    /// The length of the frames in the open frame's train; `None` if it begins one.
    train_bytes: Option<usize>,
    padding_bytes: usize,
    /// The datagrams for a destination that needs another form than the built one. Otherwise empty.
    copied: Buffer,
}

impl Buffer {
    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    fn start_of(&self, datagram: usize) -> usize {
        datagram.checked_sub(1).map_or(0, |before| self.ends[before])
    }
}

impl Burst {
    pub fn is_empty(&self) -> bool {
        self.built.ends.is_empty()
    }

    pub fn clear(&mut self) {
        self.built.clear();
    }

    fn trailer_bytes(&self) -> usize {
        if self.shape.has_trailers { TRAILER_BYTES } else { 0 }
    }

    /// Makes a burst of one frame without a payload.
    pub fn set_bare(&mut self, header: &Header, has_trailers: bool) {
        self.shape.has_trailers = has_trailers;
        self.built.clear();
        self.built.bytes.extend_from_slice(&header.encode());
        self.built.bytes.resize(HEADER_BYTES + self.trailer_bytes(), 0);
        self.built.ends.push(self.built.bytes.len());
    }

    /// Begins a burst of consecutive records.
    pub fn begin(&mut self, shape: Shape, first: u64) {
        self.shape = shape;
        self.built.clear();
        self.built.bytes.extend_from_slice(&[0; HEADER_BYTES]);
        self.open = OpenFrame { start: 0, end: HEADER_BYTES, first, records: 0 };
        self.train_bytes = None;
        self.padding_bytes = 0;
    }

    /// The ring appends the next record here. [`Burst::take_appended`] must follow.
    #[inline(always)]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.built.bytes
    }

    /// The length of a frame with only the appended record.
    #[inline(always)]
    pub fn appended_frame_bytes(&self) -> usize {
        HEADER_BYTES + self.built.bytes.len() - self.open.end
    }

    /// Adds the appended record to a frame. `false`: it belongs to the next burst.
    #[inline(always)]
    pub fn take_appended(&mut self) -> bool {
        let frame_bytes = self.built.bytes.len() - self.open.start;
        let fits = frame_bytes <= self.train_bytes.unwrap_or(self.shape.frame_bytes)
            && self.open.records < self.shape.frame_records;
        if !fits && self.open.records > 0 && !self.make_room() {
            return false;
        }

        self.open.records += 1;
        self.open.end = self.built.bytes.len();
        true
    }

    /// Moves the appended record into a new frame, or lets the open frame outgrow its train.
    fn make_room(&mut self) -> bool {
        let OpenFrame { start, end, first, records } = self.open;
        let record_bytes = self.built.bytes.len() - end;
        let padded_bytes = self.padded_bytes(record_bytes);

        let can_grow = end - start + record_bytes <= self.shape.frame_bytes && records < self.shape.frame_records;
        if padded_bytes.is_none() && can_grow {
            self.train_bytes = None;
            return true;
        }

        let padding_bytes = padded_bytes.map_or(0, |padded| padded - (end - start));
        let next_start = end + padding_bytes + self.trailer_bytes();
        let is_full = self.built.ends.len() + 1 >= self.shape.frames
            || next_start + self.shape.frame_bytes + TRAILER_BYTES > DATAGRAM_BYTES_MAX;
        if is_full || HEADER_BYTES + record_bytes > self.shape.frame_bytes {
            return false;
        }

        let record_start = next_start + HEADER_BYTES;
        self.built.bytes.resize(record_start + record_bytes, 0);
        self.built.bytes.copy_within(end..end + record_bytes, record_start);
        self.built.bytes[end..next_start].fill(0);
        self.close_frame(next_start);

        self.open = OpenFrame { start: next_start, end: record_start, first: first + u64::from(records), records: 0 };
        self.padding_bytes += padding_bytes;
        self.train_bytes = padded_bytes.filter(|padded| HEADER_BYTES + record_bytes <= *padded);
        true
    }

    /// The length that the open frame needs for a further frame to follow in its train. `None` if that wastes too much.
    fn padded_bytes(&self, next_record_bytes: usize) -> Option<usize> {
        let own_bytes = self.open.end - self.open.start;
        if self.train_bytes.is_some() {
            return self.train_bytes.filter(|&padded| self.is_cheap(padded));
        }

        // The first frame sets the length of its train. Records of one length need no padding.
        let is_even = own_bytes - HEADER_BYTES == usize::from(self.open.records) * next_record_bytes;
        let longest = Some(self.shape.frame_bytes).filter(|&longest| !is_even && self.is_cheap(longest));
        longest.or(Some(own_bytes))
    }

    /// Whether the burst can afford to pad the open frame to this length.
    fn is_cheap(&self, padded_bytes: usize) -> bool {
        let end = self.open.start + padded_bytes;
        (self.padding_bytes + end - self.open.end) * PADDING_SHARE <= end
    }

    fn close_frame(&mut self, datagram_end: usize) {
        let OpenFrame { start, end, first, records } = self.open;
        let bytes = (end - start - HEADER_BYTES) as u32;
        let header = Header { kind: kind::DATA, flags: self.shape.session, count: records, bytes, sequence: first };
        self.built.bytes[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
        self.built.ends.push(datagram_end);
    }

    /// Ends the last frame, without a record that was only appended. It needs padding only if its copies follow it in a train.
    pub fn finish(&mut self) {
        if self.open.records > 0 {
            let padded_bytes = self.train_bytes.filter(|&padded| self.shape.copies > 1 && self.is_cheap(padded));
            let end = padded_bytes.map_or(self.open.end, |padded| self.open.start + padded);

            self.built.bytes.truncate(self.open.end);
            self.built.bytes.resize(end + self.trailer_bytes(), 0);
            self.close_frame(self.built.bytes.len());
        }
    }

    /// Gives the datagrams the form for one destination. Usually that only writes their trailers.
    ///
    /// The copies of a datagram follow it directly. So a mirror has one before the next frame shows that the first is missing.
    pub fn prepare(&mut self, mut sealer: Option<&mut Sealer>, copies: usize) {
        self.copied.clear();
        let is_in_form = copies == 1 && sealer.is_some() == self.shape.has_trailers;

        for datagram in 0..self.built.ends.len() {
            let (start, end) = (self.built.start_of(datagram), self.built.ends[datagram]);
            if is_in_form {
                let Some(sealer) = sealer.as_deref_mut() else { return };
                sealer.seal_in_place(&mut self.built.bytes[start..end]);
                continue;
            }

            let at = self.copied.bytes.len();
            let frame_end = end - self.trailer_bytes();
            self.copied.bytes.extend_from_slice(&self.built.bytes[start..frame_end]);
            if let Some(sealer) = sealer.as_deref_mut() {
                sealer.seal(&mut self.copied.bytes, at);
            }
            let once = self.copied.bytes.len();
            self.copied.ends.push(once);
            for _ in 1..copies {
                self.copied.bytes.extend_from_within(at..once);
                self.copied.ends.push(self.copied.bytes.len());
            }
        }
    }

    /// The prepared datagrams from number `from` on that one send can carry, at most `max`.
    pub fn train(&self, from: usize, max: usize) -> Train<'_> {
        let buffer = if self.copied.ends.is_empty() { &self.built } else { &self.copied };
        let length_of = |datagram: usize| buffer.ends[datagram] - buffer.start_of(datagram);
        let (start, datagram_bytes) = (buffer.start_of(from), length_of(from));

        let can_follow = |&datagram: &usize| {
            length_of(datagram - 1) == datagram_bytes
                && length_of(datagram) <= datagram_bytes
                && buffer.ends[datagram] - start <= DATAGRAM_BYTES_MAX
        };
        let last = (from + 1..buffer.ends.len().min(from + max)).take_while(can_follow).last().unwrap_or(from);

        let bytes = &buffer.bytes[start..buffer.ends[last]];
        Train { bytes, datagrams: last + 1 - from, datagram_bytes, is_last: last + 1 == buffer.ends.len() }
    }
}
