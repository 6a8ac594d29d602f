//! WebSocket messages (RFC 6455) over bytes. tungstenite reads and writes the headers; a state machine applies the rules of a
//! ledger stream: no extension, no text.
//!
//! The reader owns the buffer that a socket reads into, so the payload of an unfragmented message is borrowed from
//! there, without a copy. The limit on a message also limits its memory.

use std::io::Cursor;
use std::ops::Range;

use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

/// Longest header of a frame: two bytes, a length of eight, a mask of four.
pub const HEADER_BYTES_MAX: usize = 14;
/// Longest payload of a control frame (RFC 6455, 5.5).
pub const CONTROL_BYTES_MAX: usize = 125;
/// Longest reason of a close frame: the bytes of a control frame after the code.
pub const REASON_BYTES_MAX: usize = CONTROL_BYTES_MAX - 2;
/// Most space that a reader offers after the current frame, so that one read can get many small frames, or one chunk of the usual
/// size. A reader for short messages offers less, because a server has thousands of them.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The sender of the frames: a client masks each one, a server none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    Client,
    Server,
}

/// A message, or a control frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event<'a> {
    Binary(&'a [u8]),
    /// To be answered with a pong of the same payload.
    Ping(&'a [u8]),
    /// The answer to a ping, or unasked.
    Pong,
    /// The other side closes the connection.
    Close {
        /// Its code; `None` without one.
        code: Option<u16>,
        /// Its reason, possibly empty.
        reason: &'a str,
    },
}

/// Why no more frames can be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// An extension's bits, and none was agreed on.
    #[error("a frame with reserved bits: no extension was agreed on")]
    ReservedBits,
    /// A reserved operation.
    #[error("a frame of a reserved kind")]
    Opcode,
    /// A server's frames are not masked.
    #[error("a masked frame from a server")]
    Masked,
    /// A client's frames are masked.
    #[error("an unmasked frame from a client")]
    Unmasked,
    /// Control frames are short.
    #[error("a control frame of {bytes} bytes: at most {CONTROL_BYTES_MAX}")]
    ControlBytes {
        /// Its length.
        bytes: u64,
    },
    /// Control frames have one part.
    #[error("a control frame in several parts")]
    ControlInParts,
    /// A length in more bytes than it needs.
    #[error("a frame's length in more bytes than it needs")]
    LengthForm,
    /// A continuation without a beginning.
    #[error("a continuation without a beginning")]
    Continuation,
    /// A message inside another.
    #[error("a message before the end of the one before")]
    Interrupted,
    /// Only binary messages are allowed.
    #[error("a text message: the stream is binary")]
    Text,
    /// A message over the limit.
    #[error("a message of {bytes} bytes or more, but the limit is {limit}")]
    TooBig {
        /// Its length so far.
        bytes: u64,
        limit: usize,
    },
    /// One byte of payload in a close frame.
    #[error("a close frame of one byte")]
    CloseBytes,
    /// A code that no endpoint may send.
    #[error("a close frame with the invalid code {code}")]
    CloseCode { code: u16 },
    /// A reason that is not UTF-8.
    #[error("a close frame whose reason is not UTF-8")]
    CloseReason,
}

impl FrameError {
    /// The code to close the connection with.
    pub fn close_code(self) -> u16 {
        use super::ledger::close;
        match self {
            FrameError::Text => close::UNSUPPORTED,
            FrameError::TooBig { .. } => close::TOO_BIG,
            FrameError::CloseReason => 1007,
            _ => close::PROTOCOL,
        }
    }
}

/// Reads frames from a buffer of its own.
pub struct FrameReader {
    from: Sender,
    message_bytes_max: usize,
    /// Unread bytes are in `buffer[start..end]`.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// Payload of a fragmented message so far; the buffer is kept.
    parts: Vec<u8>,
    in_parts: bool,
    /// Bytes of the frame at `start` once its header is known.
    frame_bytes: usize,
    /// Position of the last returned message, if it was in one frame.
    message: Range<usize>,
    message_in_parts: bool,
    failed: Option<FrameError>,
    closed: bool,
}

/// A frame with a valid header.
struct Frame {
    opcode: OpCode,
    is_final: bool,
    mask: Option<[u8; 4]>,
    header_bytes: usize,
    payload_bytes: usize,
}

impl FrameReader {
    /// A reader for frames of `from`, with messages of at most `message_bytes_max` bytes.
    pub fn new(from: Sender, message_bytes_max: usize) -> FrameReader {
        FrameReader {
            from,
            message_bytes_max,
            buffer: Vec::new(),
            start: 0,
            end: 0,
            parts: Vec::new(),
            in_parts: false,
            frame_bytes: 0,
            message: 0..0,
            message_in_parts: false,
            failed: None,
            closed: false,
        }
    }

    /// Prepares for the next connection; the buffers stay.
    pub fn reset(&mut self) {
        (self.start, self.end, self.frame_bytes) = (0, 0, 0);
        (self.message, self.message_in_parts) = (0..0, false);
        self.parts.clear();
        (self.in_parts, self.failed, self.closed) = (false, None, false);
    }

    /// Frees the memory that unread bytes do not need: an HTTP head is longer than a subscriber's frames.
    pub fn shrink(&mut self) {
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        self.buffer.truncate(self.end);
        self.buffer.shrink_to_fit();
    }

    /// Bytes of its buffers in memory.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity() + self.parts.capacity()
    }

    /// The unread bytes. The head of an HTTP answer comes before the first frame.
    pub fn unread(&self) -> &[u8] {
        // Empty while the buffer is lent.
        self.buffer.get(self.start..self.end).unwrap_or(&[])
    }

    /// The first `bytes` of [`FrameReader::unread`] were no frames. Asserts that there are as many.
    pub fn skip(&mut self, bytes: usize) {
        assert!(bytes <= self.end - self.start, "more is skipped than was read");
        self.start += bytes;
    }

    /// Space to read into, never empty: enough for the rest of the current frame and some more. Take events with
    /// [`FrameReader::next`] until there is none before asking.
    pub fn space(&mut self) -> &mut [u8] {
        let wanted = self.make_room();
        if self.buffer.len() - self.end < wanted {
            self.buffer.resize(self.end + wanted, 0);
        }
        &mut self.buffer[self.end..]
    }

    /// As [`FrameReader::space`], for the kernel, which needs to own the buffer: the buffer itself, to be filled from its end.
    /// Until [`FrameReader::give_back`] this reader has nothing unread.
    pub fn lend(&mut self) -> Vec<u8> {
        let wanted = self.make_room();
        self.buffer.truncate(self.end);
        self.buffer.reserve(wanted);
        std::mem::take(&mut self.buffer)
    }

    /// The buffer of [`FrameReader::lend`] is back, with what was read behind what it held. Asserts that it holds as much.
    pub fn give_back(&mut self, buffer: Vec<u8>) {
        assert!(buffer.len() >= self.end, "a buffer comes back with what it held");
        self.end = buffer.len();
        self.buffer = buffer;
    }

    /// Missing bytes of the current frame; 0 until its header is complete.
    pub fn missing(&self) -> usize {
        self.frame_bytes.saturating_sub(self.end - self.start)
    }

    /// The message of the last [`Event::Binary`]; empty after a call of [`FrameReader::space`].
    pub fn message(&self) -> &[u8] {
        if self.message_in_parts { &self.parts } else { &self.buffer[self.message.clone()] }
    }

    /// Moves unread bytes to the front if there is too little space after them. Returns the needed space.
    fn make_room(&mut self) -> usize {
        (self.message, self.message_in_parts) = (0..0, false);
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
        let missing = self.missing();
        // The buffer grows with the received bytes, never by the length in a header, which can be false.
        let ahead =
            READ_AHEAD_BYTES.min(self.message_bytes_max.max(CONTROL_BYTES_MAX).saturating_add(HEADER_BYTES_MAX));
        let wanted = missing.clamp(ahead, ahead.max(self.end - self.start));
        if self.buffer.capacity() - self.end < wanted && self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        wanted
    }

    /// The first `bytes` of [`FrameReader::space`] were read. Asserts that there was that much room.
    pub fn filled(&mut self, bytes: usize) {
        assert!(bytes <= self.buffer.len() - self.end, "more bytes read than there was space for");
        self.end += bytes;
    }

    /// Adds bytes that another reader received.
    pub fn feed(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let space = self.space();
            let taken = space.len().min(bytes.len());
            space[..taken].copy_from_slice(&bytes[..taken]);
            self.filled(taken);
            bytes = &bytes[taken..];
        }
    }

    /// The next message or control frame; `None` while it is incomplete, and after a close.
    #[allow(clippy::should_implement_trait)] // The returned event borrows from the reader.
    pub fn next(&mut self) -> Result<Option<Event<'_>>, FrameError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        match self.step() {
            Err(error) => {
                self.failed = Some(error);
                Err(error)
            }
            Ok(None) => Ok(None),
            Ok(Some(frame)) => {
                let event = self.event(&frame);
                // An invalid close frame is an error like any other, and the reader stops after it.
                event.map(Some)
            }
        }
    }

    /// Reads frames until one completes an event.
    fn step(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if self.closed {
                return Ok(None);
            }
            let Some(frame) = self.header()? else { return Ok(None) };
            let whole = frame.header_bytes + frame.payload_bytes;
            if self.end - self.start < whole || self.buffer.len() < self.end {
                self.frame_bytes = whole;
                return Ok(None);
            }
            self.frame_bytes = 0;
            let at = self.start + frame.header_bytes;
            self.start += whole;
            let payload = &mut self.buffer[at..at + frame.payload_bytes];
            if let Some(key) = frame.mask {
                mask(key, payload);
            }
            let OpCode::Data(_) = frame.opcode else { return Ok(Some(frame)) };
            if frame.is_final && !self.in_parts {
                return Ok(Some(frame));
            }
            if !self.in_parts {
                self.parts.clear();
            }
            self.parts.extend_from_slice(payload);
            self.in_parts = !frame.is_final;
            if frame.is_final {
                // The event lends `parts`.
                return Ok(Some(Frame { opcode: OpCode::Data(Data::Continue), ..frame }));
            }
        }
    }

    /// The header at `start`, judged.
    fn header(&self) -> Result<Option<Frame>, FrameError> {
        let mut cursor = Cursor::new(self.unread());
        let (header, bytes) = match FrameHeader::parse(&mut cursor) {
            Ok(None) => return Ok(None),
            Ok(Some(header)) => header,
            Err(_) => return Err(FrameError::Opcode),
        };
        let header_bytes = cursor.position() as usize;
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(FrameError::ReservedBits);
        }
        match (self.from, header.mask) {
            (Sender::Client, None) => return Err(FrameError::Unmasked),
            (Sender::Server, Some(_)) => return Err(FrameError::Masked),
            _ => {}
        }
        if header_bytes != header.len(bytes) {
            return Err(FrameError::LengthForm);
        }
        let limit = self.message_bytes_max;
        match header.opcode {
            OpCode::Control(_) if bytes > CONTROL_BYTES_MAX as u64 => return Err(FrameError::ControlBytes { bytes }),
            OpCode::Control(_) if !header.is_final => return Err(FrameError::ControlInParts),
            OpCode::Control(_) => {}
            OpCode::Data(Data::Continue) if !self.in_parts => return Err(FrameError::Continuation),
            OpCode::Data(Data::Binary | Data::Text) if self.in_parts => return Err(FrameError::Interrupted),
            OpCode::Data(Data::Text) => return Err(FrameError::Text),
            OpCode::Data(_) => {
                let before = if self.in_parts { self.parts.len() as u64 } else { 0 };
                let whole = before.saturating_add(bytes);
                if whole > limit as u64 {
                    return Err(FrameError::TooBig { bytes: whole, limit });
                }
            }
        }
        let frame = Frame {
            opcode: header.opcode,
            is_final: header.is_final,
            mask: header.mask,
            header_bytes,
            payload_bytes: bytes as usize,
        };
        Ok(Some(frame))
    }

    fn event(&mut self, frame: &Frame) -> Result<Event<'_>, FrameError> {
        let payload = self.start - frame.payload_bytes..self.start;
        match frame.opcode {
            OpCode::Data(Data::Continue) => {
                self.message_in_parts = true;
                Ok(Event::Binary(&self.parts))
            }
            OpCode::Data(_) => {
                (self.message, self.message_in_parts) = (payload.clone(), false);
                Ok(Event::Binary(&self.buffer[payload]))
            }
            OpCode::Control(Control::Ping) => Ok(Event::Ping(&self.buffer[payload])),
            OpCode::Control(Control::Close) => {
                self.closed = true;
                match read_close(&self.buffer[payload]) {
                    Ok(event) => Ok(event),
                    Err(error) => {
                        self.failed = Some(error);
                        Err(error)
                    }
                }
            }
            OpCode::Control(_) => Ok(Event::Pong),
        }
    }
}

fn read_close(payload: &[u8]) -> Result<Event<'_>, FrameError> {
    let Some((code, reason)) = payload.split_first_chunk::<2>() else {
        return if payload.is_empty() {
            Ok(Event::Close { code: None, reason: "" })
        } else {
            Err(FrameError::CloseBytes)
        };
    };
    let code = u16::from_be_bytes(*code);
    // RFC 6455, 7.4 with the registry's later entries; 1004 to 1006 and 1015 are never on the wire.
    if !matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999) {
        return Err(FrameError::CloseCode { code });
    }
    let reason = std::str::from_utf8(reason).map_err(|_| FrameError::CloseReason)?;
    Ok(Event::Close { code: Some(code), reason })
}

/// Masks or unmasks: XOR with the key, in place.
fn mask(key: [u8; 4], payload: &mut [u8]) {
    for (index, byte) in payload.iter_mut().enumerate() {
        *byte ^= key[index & 3];
    }
}

/// A kind of control frame, to be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ControlKind {
    Close,
    Ping,
    Pong,
}

/// Writes the header of a server's unfragmented binary message of `bytes` bytes into the end of `out`. The message must follow.
/// [`binary_header_bytes`] gives the header's length. It needs no allocation. Asserts that there is space.
pub fn put_binary_header(bytes: usize, out: &mut [u8]) -> usize {
    let header = FrameHeader { opcode: OpCode::Data(Data::Binary), ..FrameHeader::default() };
    let length = header.len(bytes as u64);
    let at = out.len().checked_sub(length).expect("room for a frame's header");
    header.format(bytes as u64, &mut &mut out[at..]).expect("a slice of its length takes a header");
    length
}

/// Bytes of such a header: 2, 4 or 10.
pub fn binary_header_bytes(bytes: usize) -> usize {
    FrameHeader { opcode: OpCode::Data(Data::Binary), ..FrameHeader::default() }.len(bytes as u64)
}

/// Appends a whole binary message; a client's with its mask.
pub fn write_binary(payload: &[u8], key: Option<[u8; 4]>, out: &mut Vec<u8>) {
    write_header(OpCode::Data(Data::Binary), payload.len(), key, out);
    write_payload(payload, key, out);
}

/// Appends a control frame; a client's with its mask. Asserts a payload of at most [`CONTROL_BYTES_MAX`].
pub fn write_control(kind: ControlKind, payload: &[u8], key: Option<[u8; 4]>, out: &mut Vec<u8>) {
    assert!(payload.len() <= CONTROL_BYTES_MAX, "a control frame has at most {CONTROL_BYTES_MAX} bytes");
    let control = match kind {
        ControlKind::Close => Control::Close,
        ControlKind::Ping => Control::Ping,
        ControlKind::Pong => Control::Pong,
    };
    write_header(OpCode::Control(control), payload.len(), key, out);
    write_payload(payload, key, out);
}

/// Appends a close frame. A reason longer than [`REASON_BYTES_MAX`] is cut at a character's border.
pub fn write_close(code: u16, reason: &str, key: Option<[u8; 4]>, out: &mut Vec<u8>) {
    let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
    let mut payload = [0; CONTROL_BYTES_MAX];
    payload[..2].copy_from_slice(&code.to_be_bytes());
    payload[2..2 + reason.len()].copy_from_slice(reason.as_bytes());
    write_control(ControlKind::Close, &payload[..2 + reason.len()], key, out);
}

fn write_header(opcode: OpCode, bytes: usize, mask: Option<[u8; 4]>, out: &mut Vec<u8>) {
    let header = FrameHeader { opcode, mask, ..FrameHeader::default() };
    header.format(bytes as u64, out).expect("a Vec takes every write");
}

fn write_payload(payload: &[u8], key: Option<[u8; 4]>, out: &mut Vec<u8>) {
    let at = out.len();
    out.extend_from_slice(payload);
    if let Some(key) = key {
        mask(key, &mut out[at..]);
    }
}

#[cfg(test)]
mod tests;
