//! Decompresses gzip, zstd, xz, lzma, lzip, bzip2 and lz4. The first bytes decide the format. A build without the feature
//! `capture` has only gzip and zstd.
//!
//! A stream can have several parts, also in different formats, and zeros at its end. The window of a stream limits the memory: 2 GiB for
//! zstd (`--long=31`) and for xz, 8 MiB for lz4, 4 MiB for bzip2, 32 KiB for gzip.

use std::io::{self, BufRead, Read};

/// Compressed bytes that are read at once.
const PACKED_BYTES: usize = 256 * 1024;
/// Bytes that are needed to detect a compression.
pub const MAGIC_BYTES: usize = 13;
/// Base-2 logarithm of the largest zstd window: that of `zstd --long=31`.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;
/// Most memory of an xz decoder: enough for the largest dictionary that xz writes, 1.5 GiB.
const XZ_BYTES_MAX: u64 = 2 << 30;

/// A compression format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Packing {
    Gzip,
    Zstd,
    Xz,
    Bzip2,
    Lz4,
    /// A frame that the readers of zstd and lz4 skip.
    Skippable,
}

impl Packing {
    /// The format that begins with these bytes.
    pub fn of(bytes: &[u8]) -> Option<Packing> {
        match bytes {
            // RFC 1952 §2.3: deflate, and no reserved flag.
            [0x1f, 0x8b, 8, flags, ..] if flags & 0xe0 == 0 => Some(Packing::Gzip),
            // RFC 8878 §3.1.
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Packing::Zstd),
            [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Packing::Skippable),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] | [b'L', b'Z', b'I', b'P', ..] => Some(Packing::Xz),
            _ if lzma(bytes) => Some(Packing::Xz),
            [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41, ..] | [b'B', b'Z', b'h', b'1'..=b'9', 0x17, 0x72, ..] => {
                Some(Packing::Bzip2)
            }
            // lz4_Frame_format.md: a frame, and the legacy one.
            [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..] => Some(Packing::Lz4),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Packing::Gzip => "gzip",
            Packing::Zstd | Packing::Skippable => "zstd",
            Packing::Xz => "xz",
            Packing::Bzip2 => "bzip2",
            Packing::Lz4 => "lz4",
        }
    }
}

/// The old .lzma format has no magic number. It has the usual properties, a dictionary of 2ⁿ or 2ⁿ + 2ⁿ⁻¹ bytes, and a length that is
/// unknown or below 256 GiB. liblzma makes the same check.
fn lzma(bytes: &[u8]) -> bool {
    let Some(header) = bytes.first_chunk::<13>() else { return false };
    let dictionary = u32::from_le_bytes([header[1], header[2], header[3], header[4]]);
    let length = u64::from_le_bytes(*header[5..].first_chunk().expect("eight bytes"));
    let top = dictionary & (1 << 31 >> dictionary.leading_zeros().min(31));
    header[0] == 0x5d
        && dictionary >= 4_096
        && (dictionary == top || dictionary == top | top >> 1)
        && (length == u64::MAX || length < 1 << 38)
}

/// A reader with a buffer for reading ahead. It knows whether the stream has ended.
pub struct Peeked<'a> {
    reader: Box<dyn Read + Send + 'a>,
    buffer: Vec<u8>,
    start: usize,
    ended: bool,
    /// An error while reading ahead. The read that reaches it returns it.
    failed: Option<io::Error>,
}

impl<'a> Peeked<'a> {
    pub fn new(reader: Box<dyn Read + Send + 'a>) -> Peeked<'a> {
        Peeked { reader, buffer: Vec::new(), start: 0, ended: false, failed: None }
    }

    /// As [`Peeked::new`], with the bytes of `first` before the others.
    pub fn behind(first: &[u8], reader: Box<dyn Read + Send + 'a>) -> Peeked<'a> {
        Peeked { buffer: first.to_vec(), ..Peeked::new(reader) }
    }

    /// The next `bytes` bytes; fewer only at the end of the stream.
    pub fn peek(&mut self, bytes: usize) -> &[u8] {
        while self.buffer.len() - self.start < bytes && self.failed.is_none() && !self.ended {
            if let Err(error) = self.read_on(bytes) {
                self.failed = Some(error);
            }
        }
        let there = self.buffer.len() - self.start;
        &self.buffer[self.start..self.start + there.min(bytes)]
    }

    /// Reads once, and adds the bytes to the buffer.
    fn read_on(&mut self, bytes: usize) -> io::Result<()> {
        self.buffer.drain(..self.start);
        self.start = 0;
        let kept = self.buffer.len();
        self.buffer.resize(kept + bytes, 0);
        let read = loop {
            match self.reader.read(&mut self.buffer[kept..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.buffer.truncate(kept + *read.as_ref().unwrap_or(&0));
        self.ended = matches!(read, Ok(0));
        read.map(|_| ())
    }
}

impl Read for Peeked<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let there = &self.buffer[self.start..];
        if there.is_empty() {
            if let Some(error) = self.failed.take() {
                return Err(error);
            }
            let read = if self.ended { 0 } else { self.reader.read(buffer)? };
            self.ended |= read == 0 && !buffer.is_empty();
            return Ok(read);
        }
        let read = there.len().min(buffer.len());
        buffer[..read].copy_from_slice(&there[..read]);
        self.start += read;
        Ok(read)
    }
}

impl BufRead for Peeked<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.start == self.buffer.len() {
            if let Some(error) = self.failed.take() {
                return Err(error);
            }
            if !self.ended {
                self.read_on(PACKED_BYTES)?;
            }
        }
        Ok(&self.buffer[self.start..])
    }

    fn consume(&mut self, bytes: usize) {
        self.start += bytes;
    }
}

/// Decompresses a stream.
pub struct Unpacker<'a> {
    /// `None` at the end, and between two parts.
    member: Option<Member<'a>>,
    may_follow: fn(&[u8]) -> bool,
}

enum Member<'a> {
    Gzip(Box<flate2::bufread::GzDecoder<Peeked<'a>>>),
    Zstd(zstd::stream::read::Decoder<'static, Peeked<'a>>),
    #[cfg(feature = "capture")]
    Xz(Xz<'a>),
    #[cfg(feature = "capture")]
    Bzip2(bzip2::bufread::BzDecoder<Peeked<'a>>),
    #[cfg(feature = "capture")]
    Lz4(Box<lz4_flex::frame::FrameDecoder<Peeked<'a>>>),
    Skippable(Peeked<'a>),
    /// A part without compression, after a compressed one.
    Plain(Peeked<'a>),
}

impl<'a> Unpacker<'a> {
    /// `may_follow` says whether uncompressed data with these first bytes may follow a compressed part.
    pub fn new(packed: Peeked<'a>, may_follow: fn(&[u8]) -> bool) -> io::Result<Unpacker<'a>> {
        Ok(Unpacker { member: Member::next(packed, may_follow)?, may_follow })
    }
}

impl Read for Unpacker<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let read = member.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let ended = self.member.take().expect("it was there");
            self.member = ended.rest().map_or(Ok(None), |rest| Member::next(rest, self.may_follow))?;
        }
        Ok(0)
    }
}

impl<'a> Member<'a> {
    /// The part that begins here; `None` at the end of the stream.
    fn next(mut packed: Peeked<'a>, may_follow: fn(&[u8]) -> bool) -> io::Result<Option<Member<'a>>> {
        // Tapes, copies of complete blocks and interrupted writes leave zeros. gzip(1) and xz(1) also skip them.
        loop {
            let zeros = packed.fill_buf()?.iter().take_while(|&&byte| byte == 0).count();
            if zeros == 0 {
                break;
            }
            packed.consume(zeros);
        }
        let magic = packed.peek(MAGIC_BYTES);
        if magic.is_empty() {
            return packed.failed.take().map_or(Ok(None), Err);
        }
        let member = match Packing::of(magic) {
            Some(Packing::Gzip) => Member::Gzip(Box::new(flate2::bufread::GzDecoder::new(packed))),
            Some(Packing::Zstd) => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(packed)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Member::Zstd(decoder.single_frame())
            }
            #[cfg(feature = "capture")]
            Some(Packing::Xz) => Member::Xz(Xz::new(packed)?),
            #[cfg(feature = "capture")]
            Some(Packing::Bzip2) => Member::Bzip2(bzip2::bufread::BzDecoder::new(packed)),
            #[cfg(feature = "capture")]
            Some(Packing::Lz4) => Member::Lz4(Box::new(lz4_flex::frame::FrameDecoder::new(packed))),
            #[cfg(not(feature = "capture"))]
            Some(packing @ (Packing::Xz | Packing::Bzip2 | Packing::Lz4)) => {
                let name = packing.name();
                return Err(damaged(&format!("this build cannot read {name}: decompress it first ({name} -dc FILE)")));
            }
            Some(Packing::Skippable) => Member::Skippable(packed),
            None if may_follow(magic) => Member::Plain(packed),
            None => return Err(damaged("there is unknown data after the last compressed part")),
        };
        Ok(Some(member))
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Member::Gzip(decoder) => decoder.read(buffer),
            Member::Zstd(decoder) => decoder.read(buffer),
            #[cfg(feature = "capture")]
            Member::Xz(decoder) => decoder.read(buffer),
            #[cfg(feature = "capture")]
            Member::Bzip2(decoder) => decoder.read(buffer),
            #[cfg(feature = "capture")]
            Member::Lz4(decoder) => decoder.read(buffer),
            Member::Skippable(packed) => skip_frame(packed).map(|()| 0),
            Member::Plain(packed) => packed.read(buffer),
        }
    }

    /// Continues after the end of a part.
    fn rest(self) -> Option<Peeked<'a>> {
        match self {
            Member::Gzip(decoder) => Some(decoder.into_inner()),
            Member::Zstd(decoder) => Some(decoder.finish()),
            #[cfg(feature = "capture")]
            Member::Xz(decoder) => Some(decoder.packed),
            #[cfg(feature = "capture")]
            Member::Bzip2(decoder) => Some(decoder.into_inner()),
            #[cfg(feature = "capture")]
            Member::Lz4(decoder) => Some(decoder.into_inner()),
            Member::Skippable(packed) => Some(packed),
            Member::Plain(_) => None,
        }
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// Skips a frame (RFC 8878 §3.1.2): a magic number, a length, and as many bytes.
fn skip_frame(packed: &mut Peeked<'_>) -> io::Result<()> {
    let mut header = [0; 8];
    packed.read_exact(&mut header)?;
    let mut left = u64::from(u32::from_le_bytes([header[4], header[5], header[6], header[7]]));
    while left > 0 {
        let there = packed.fill_buf()?.len();
        if there == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        let step = (there as u64).min(left);
        packed.consume(step as usize);
        left -= step;
    }
    Ok(())
}

/// One stream of liblzma: .xz, .lzma or .lz. The library detects the format.
#[cfg(feature = "capture")]
struct Xz<'a> {
    packed: Peeked<'a>,
    stream: liblzma::stream::Stream,
    ended: bool,
}

#[cfg(feature = "capture")]
impl<'a> Xz<'a> {
    fn new(packed: Peeked<'a>) -> io::Result<Xz<'a>> {
        let stream = liblzma::stream::Stream::new_auto_decoder(XZ_BYTES_MAX, 0)?;
        Ok(Xz { packed, stream, ended: false })
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        use liblzma::stream::{Action, Status};
        while !self.ended && !buffer.is_empty() {
            let input = self.packed.fill_buf()?;
            let (at_end, before) = (input.is_empty(), (self.stream.total_in(), self.stream.total_out()));
            let action = if at_end { Action::Finish } else { Action::Run };
            let status = self.stream.process(input, buffer, action)?;
            let used = (self.stream.total_in() - before.0) as usize;
            let read = (self.stream.total_out() - before.1) as usize;
            self.packed.consume(used);
            self.ended = status == Status::StreamEnd;
            if read > 0 {
                return Ok(read);
            }
            if used == 0 && !self.ended {
                return Err(if at_end {
                    io::Error::from(io::ErrorKind::UnexpectedEof)
                } else {
                    damaged("the xz stream is incomplete")
                });
            }
        }
        Ok(0)
    }
}

/// The compressions of a stream, outermost first: `gzip`, `xz in gzip`.
pub fn names(packings: &[Packing]) -> String {
    let names: Vec<&str> = packings.iter().rev().map(|packing| packing.name()).collect();
    names.join(" in ")
}
