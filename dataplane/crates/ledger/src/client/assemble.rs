//! Builds ledgers from the messages of a stream, and verifies each one.

use sluice_base::wire::ledger::{Begin, CHUNK_BYTES_MAX, ChunkHeader, Codec, End, Message, SEQUENCE_MAX, decode};
use xxhash_rust::xxh64::Xxh64;

pub use super::error::{AssemblyError, Gap, StreamError};
pub use super::limits::{CHUNKS_MAX, Limits};
use super::query::Range;
use super::unpack::{UnpackError, Unpacker};

/// A verified ledger. Its bytes are valid until the next call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ledger<'a> {
    /// Its sequence.
    pub sequence: u32,
    /// Its bytes.
    pub bytes: &'a [u8],
    /// The server's time at the first byte, ns since the Unix epoch; 0 if the ledger was not sent live.
    pub emit_start_ns: i64,
    /// The server's time at the last byte; 0 if the ledger was not sent live.
    pub emit_end_ns: i64,
    /// The XXH64 checksum.
    pub xxh64: u64,
    /// Number of chunks.
    pub chunks: u32,
    /// Bytes of the chunks as they were sent.
    pub packed_bytes: u64,
    /// How often the ledger was begun before without being completed.
    pub discarded_partials: u32,
}

impl Ledger<'_> {
    /// Whether the ledger was sent live, with timestamps.
    pub fn is_live(&self) -> bool {
        self.emit_start_ns != 0 && self.emit_end_ns != 0
    }
}

struct OpenLedger {
    sequence: u32,
    emit_start_ns: i64,
    chunks: u32,
    packed_bytes: u64,
}

/// The data of a verified ledger without its bytes.
#[derive(Clone, Copy)]
struct Verified {
    emit_start_ns: i64,
    end: End,
    packed_bytes: u64,
    discarded_partials: u32,
}

/// Builds the ledgers of a range.
pub struct Assembler {
    range: Range,
    limits: Limits,
    unpacker: Unpacker,
    hash: Xxh64,
    /// The open ledger is `buffer[..filled]`. The rest was used for earlier ledgers.
    buffer: Vec<u8>,
    filled: usize,
    flow: Option<OpenLedger>,
    verified: Option<Verified>,
    last: Option<u32>,
    discarded: u32,
}

/// The buffer grows by at least this much, so that it does not grow with every small chunk.
const GROW_BYTES: usize = 64 << 10;

impl Assembler {
    /// An assembler for a range.
    ///
    /// # Errors
    /// zstd got no memory.
    pub fn new(range: Range, limits: Limits) -> std::io::Result<Assembler> {
        Ok(Assembler {
            range,
            limits,
            unpacker: Unpacker::new()?,
            hash: Xxh64::new(0),
            buffer: Vec::new(),
            filled: 0,
            flow: None,
            verified: None,
            last: None,
            discarded: 0,
        })
    }

    /// The requested range.
    pub fn range(&self) -> Range {
        self.range
    }

    /// Changes the start of the range (0: the newest ledger), if no ledger was verified yet.
    pub(crate) fn begin_at(&mut self, start: u32) {
        if self.last.is_none()
            && let Ok(range) = Range::new(start, self.range.end())
        {
            self.range = range;
        }
    }

    /// Forgets the ledger that the last message completed.
    pub(crate) fn take_back(&mut self) {
        if let Some(verified) = self.verified.take() {
            self.last = Some(verified.end.sequence - 1).filter(|&last| last >= self.range.start().max(1));
        }
    }

    /// The last verified ledger.
    pub fn last(&self) -> Option<u32> {
        self.last
    }

    /// The open ledger.
    pub fn open(&self) -> Option<u32> {
        self.flow.as_ref().map(|flow| flow.sequence)
    }

    /// Whether the last ledger of the range, or the highest possible sequence, was verified.
    pub fn is_complete(&self) -> bool {
        let end = self.range.end().unwrap_or(SEQUENCE_MAX);
        self.last.is_some_and(|last| last >= end)
    }

    /// The rest of the range, for the next request. Panics if the range is complete.
    pub fn rest(&self) -> Range {
        assert!(!self.is_complete(), "the range is not complete");
        match self.last {
            None => self.range,
            Some(last) => Range::new(last + 1, self.range.end()).expect("between a verified ledger and the end"),
        }
    }

    /// Drops the incomplete ledger after a lost connection.
    pub fn cut(&mut self) {
        if self.flow.take().is_some() {
            self.discarded = self.discarded.saturating_add(1);
        }
    }

    /// Takes one message. Returns whether it completes a ledger; [`Assembler::verified`] returns that ledger until the next message.
    ///
    /// # Errors
    /// See [`StreamError`]. The stream ends then. Every ledger that was returned before is verified.
    pub fn push(&mut self, message: &[u8]) -> Result<bool, StreamError> {
        self.verified = None;
        let message = decode(message).map_err(AssemblyError::from)?;
        self.push_decoded(&message, &mut |_| ())
    }

    /// As [`Assembler::push`], for a decoded message. `tap` gets each message that is correct here. It gets a chunk before the decompression,
    /// so that a relay can forward it without delay. It gets END after the ledger is verified.
    ///
    /// # Errors
    /// See [`StreamError`]. The stream ends then. Every ledger that was returned before is verified.
    pub fn push_decoded(
        &mut self,
        message: &Message<'_>,
        tap: &mut impl FnMut(&Message<'_>),
    ) -> Result<bool, StreamError> {
        self.verified = None;
        match message {
            Message::Begin(begin) => {
                self.begin(*begin)?;
                tap(message);
            }
            Message::Chunk(header, payload) => {
                self.place(header)?;
                tap(message);
                self.chunk(*header, payload)?;
            }
            Message::End(end) => {
                self.end(*end)?;
                tap(message);
            }
        }
        Ok(matches!(message, Message::End(_)))
    }

    /// Counts an incomplete ledger that one of several connections begins again.
    pub fn discarded(&mut self) {
        self.discarded = self.discarded.saturating_add(1);
    }

    /// The ledger that the last message completed.
    pub fn verified(&self) -> Option<Ledger<'_>> {
        let facts = self.verified?;
        Some(Ledger {
            sequence: facts.end.sequence,
            bytes: &self.buffer[..self.filled],
            emit_start_ns: facts.emit_start_ns,
            emit_end_ns: facts.end.emit_end_ns,
            xxh64: facts.end.xxh64,
            chunks: facts.end.chunks,
            packed_bytes: facts.packed_bytes,
            discarded_partials: facts.discarded_partials,
        })
    }

    /// Makes room for a ledger of `bytes`, within the limit. The kernel provides new pages at their first write, which delays a
    /// ledger of 14.5 MiB by up to 90 ms. So they are written now.
    pub(crate) fn make_room(&mut self, bytes: usize) {
        let bytes = (bytes as u64).min(self.limits.ledger_bytes_max) as usize;
        if self.buffer.len() < bytes {
            let old = std::mem::replace(&mut self.buffer, vec![1; bytes]);
            self.buffer[..old.len()].copy_from_slice(&old);
        }
    }

    /// Replaces the buffer with `other` and returns it. It begins with the ledger that the last message completed.
    /// [`Assembler::verified`] then returns `None` until the next one.
    pub fn exchange(&mut self, other: Vec<u8>) -> Vec<u8> {
        self.verified = None;
        std::mem::replace(&mut self.buffer, other)
    }

    fn begin(&mut self, begin: Begin) -> Result<(), StreamError> {
        let found = begin.sequence;
        match &self.flow {
            // Inside a ledger only the same one may begin: the server sends it again from its first byte.
            Some(flow) if flow.sequence == found => self.discarded = self.discarded.saturating_add(1),
            Some(flow) => return Err(AssemblyError::OtherBegin { open: flow.sequence, found }.into()),
            None => self.judge_next(found)?,
        }
        self.filled = 0;
        self.hash.reset(0);
        self.flow =
            Some(OpenLedger { sequence: found, emit_start_ns: begin.emit_start_ns, chunks: 0, packed_bytes: 0 });
        Ok(())
    }

    fn judge_next(&self, found: u32) -> Result<(), Gap> {
        let requested = self.range.start();
        match self.last {
            Some(last) if last.checked_add(1) != Some(found) => return Err(Gap::Next { last, found }),
            None if requested != 0 && found != requested => return Err(Gap::First { requested, found }),
            _ => {}
        }
        let end = self.range.end().unwrap_or(SEQUENCE_MAX);
        if found == 0 || found > end { Err(Gap::Outside { found }) } else { Ok(()) }
    }

    /// Checks that a chunk is the next one.
    fn place(&mut self, header: &ChunkHeader) -> Result<(), AssemblyError> {
        let flow = open_flow(&mut self.flow, "CHUNK", header.sequence)?;
        let (sequence, index, expected) = (header.sequence, header.index, flow.chunks);
        if index >= CHUNKS_MAX {
            return Err(AssemblyError::TooManyChunks { sequence });
        }
        if index == expected { Ok(()) } else { Err(AssemblyError::ChunkIndex { sequence, expected, found: index }) }
    }

    /// Decompresses the next chunk, appends it to the ledger and hashes it.
    fn chunk(&mut self, header: ChunkHeader, payload: &[u8]) -> Result<(), AssemblyError> {
        let flow = open_flow(&mut self.flow, "CHUNK", header.sequence)?;
        let (sequence, index) = (header.sequence, header.index);
        let limit = self.limits.ledger_bytes_max;
        let too_long = |bytes: usize| AssemblyError::LedgerBytes { sequence, bytes: bytes as u64, limit };
        let from = self.filled;
        let unpack = |error| AssemblyError::Unpack { sequence, index, error };
        let bytes = match header.codec {
            Codec::Raw => payload.len(),
            Codec::Zstd => {
                let most = self.limits.chunk_bytes_max.min(CHUNK_BYTES_MAX);
                // A frame usually states its size. Otherwise there must be room for the largest chunk.
                let stated = zstd::zstd_safe::get_frame_content_size(payload).ok().flatten();
                let room = stated.map_or(most, |stated| stated.min(most as u64) as usize);
                grow(&mut self.buffer, from + room);
                self.unpacker.unpack(payload, &mut self.buffer[from..from + room]).map_err(|error| {
                    // Report the client's limit, not the room for this frame.
                    unpack(match error {
                        UnpackError::Frame { .. } => UnpackError::Frame { limit: most },
                        other => other,
                    })
                })?
            }
        };
        let end = from + bytes;
        if end as u64 > limit {
            return Err(too_long(end));
        }
        if header.codec == Codec::Raw {
            grow(&mut self.buffer, end);
            self.buffer[from..end].copy_from_slice(payload);
        }
        self.hash.update(&self.buffer[from..end]);
        self.filled = end;
        flow.chunks += 1;
        flow.packed_bytes += payload.len() as u64;
        Ok(())
    }

    fn end(&mut self, end: End) -> Result<(), AssemblyError> {
        let flow = open_flow(&mut self.flow, "END", end.sequence)?;
        let (sequence, received) = (end.sequence, self.filled as u64);
        if end.chunks != flow.chunks {
            return Err(AssemblyError::ChunkCount { sequence, stated: end.chunks, received: flow.chunks });
        }
        if end.bytes != received {
            return Err(AssemblyError::Bytes { sequence, stated: end.bytes, received });
        }
        let found = self.hash.digest();
        if end.xxh64 != found {
            return Err(AssemblyError::Checksum { sequence, stated: end.xxh64, found });
        }
        self.verified = Some(Verified {
            emit_start_ns: flow.emit_start_ns,
            end,
            packed_bytes: flow.packed_bytes,
            discarded_partials: std::mem::take(&mut self.discarded),
        });
        self.flow = None;
        self.last = Some(sequence);
        Ok(())
    }
}

/// The open ledger, if a message of ledger `found` belongs to it.
fn open_flow<'a>(
    flow: &'a mut Option<OpenLedger>,
    name: &'static str,
    found: u32,
) -> Result<&'a mut OpenLedger, AssemblyError> {
    match flow {
        None => Err(AssemblyError::NotOpen { name, found }),
        Some(flow) if flow.sequence != found => Err(AssemblyError::OtherLedger { name, open: flow.sequence, found }),
        Some(flow) => Ok(flow),
    }
}

/// Makes room up to `end`. The buffer never shrinks.
fn grow(buffer: &mut Vec<u8>, end: usize) {
    if buffer.len() < end {
        let more = end.max(buffer.len() + GROW_BYTES).max(buffer.len().saturating_mul(3) / 2);
        buffer.resize(more, 0);
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ledger::{LEDGER_BYTES_MAX, MessageError};
    use xxhash_rust::xxh64::xxh64;

    use super::*;

    #[test]
    fn a_buffer_is_exchanged() {
        let mut assembler = assembler(1, None);
        for sequence in 1..=2 {
            assembler.push(&begin(sequence)).expect("begins");
            assembler.push(&chunk(sequence, 0, Codec::Raw, &[sequence as u8; 100])).expect("fits");
            let end = End { sequence, chunks: 1, bytes: 100, emit_end_ns: 0, xxh64: xxh64(&[sequence as u8; 100], 0) };
            assert!(assembler.push(&end.encode()).expect("verified"));
            assert_eq!(&assembler.exchange(vec![9; 5])[..100], [sequence as u8; 100]);
            assert_eq!(assembler.verified(), None);
        }
    }

    fn assembler(start: u32, end: Option<u32>) -> Assembler {
        Assembler::new(Range::new(start, end).expect("a range"), Limits::default()).expect("zstd")
    }

    fn begin(sequence: u32) -> Vec<u8> {
        Begin { sequence, emit_start_ns: 5 }.encode().to_vec()
    }

    fn chunk(sequence: u32, index: u32, codec: Codec, payload: &[u8]) -> Vec<u8> {
        [&ChunkHeader { sequence, index, codec }.encode()[..], payload].concat()
    }

    fn end(sequence: u32, chunks: u32, ledger: &[u8]) -> Vec<u8> {
        let xxh64 = xxh64(ledger, 0);
        End { sequence, chunks, bytes: ledger.len() as u64, emit_end_ns: 6, xxh64 }.encode().to_vec()
    }

    /// A ledger of one raw chunk.
    fn whole(sequence: u32, ledger: &[u8]) -> Vec<Vec<u8>> {
        vec![begin(sequence), chunk(sequence, 0, Codec::Raw, ledger), end(sequence, 1, ledger)]
    }

    /// The ledgers that came out, and the error that ended them.
    fn run(assembler: &mut Assembler, messages: &[Vec<u8>]) -> (Vec<(u32, Vec<u8>)>, Option<StreamError>) {
        let mut ledgers = Vec::new();
        for message in messages {
            match assembler.push(message).map(|_| assembler.verified()) {
                Ok(ledger) => ledgers.extend(ledger.map(|ledger| (ledger.sequence, ledger.bytes.to_vec()))),
                Err(error) => return (ledgers, Some(error)),
            }
        }
        (ledgers, None)
    }

    #[test]
    fn mixed_codecs_make_one_ledger() {
        let (one, two, three) = (vec![1; 10_000], b"raw".to_vec(), vec![2; 300_000]);
        let ledger = [&one[..], &two, b"", &three].concat();
        let messages = [
            begin(7),
            chunk(7, 0, Codec::Zstd, &zstd::bulk::compress(&one, 1).expect("packs")),
            chunk(7, 1, Codec::Raw, &two),
            chunk(7, 2, Codec::Raw, b""),
            chunk(7, 3, Codec::Zstd, &zstd::bulk::compress(&three, 1).expect("packs")),
            end(7, 4, &ledger),
        ];
        let mut assembler = assembler(7, None);
        for message in &messages[..5] {
            assert_eq!(assembler.push(message), Ok(false));
        }
        assert_eq!(assembler.open(), Some(7));
        assert_eq!(assembler.push(&messages[5]), Ok(true));
        let taken = assembler.verified().expect("whole");
        assert!(taken.bytes == ledger);
        assert_eq!((taken.sequence, taken.emit_start_ns, taken.emit_end_ns, taken.chunks), (7, 5, 6, 4));
        assert!(taken.packed_bytes < 1000 && taken.is_live() && taken.discarded_partials == 0);
        assert_eq!((assembler.last(), assembler.open()), (Some(7), None));
    }

    #[test]
    fn a_frame_without_a_size_is_accepted_up_to_the_limit() {
        let mut encoder = zstd::stream::Encoder::new(Vec::new(), 1).expect("zstd");
        encoder.include_contentsize(false).expect("zstd");
        std::io::Write::write_all(&mut encoder, &[3; 100_000]).expect("packs");
        let packed = encoder.finish().expect("packs");
        assert!(matches!(zstd::zstd_safe::get_frame_content_size(&packed), Ok(None)));
        let messages = [begin(1), chunk(1, 0, Codec::Zstd, &packed), end(1, 1, &[3; 100_000])];
        assert_eq!(run(&mut assembler(1, None), &messages).0, [(1, vec![3; 100_000])]);
        let limits = Limits { chunk_bytes_max: 99_999, ..Limits::default() };
        let mut small = Assembler::new(Range::TIP, limits).expect("zstd");
        let error = AssemblyError::Unpack { sequence: 1, index: 0, error: UnpackError::Frame { limit: 99_999 } };
        assert_eq!(run(&mut small, &messages), (vec![], Some(error.into())));
    }

    #[test]
    fn many_packed_chunks_may_exceed_one_chunks_limit_together() {
        let part = vec![9; 256 << 10];
        let packed = zstd::bulk::compress(&part, 1).expect("packs");
        let mut messages = vec![begin(1)];
        messages.extend((0..80).map(|index| chunk(1, index, Codec::Zstd, &packed)));
        messages.push(end(1, 80, &part.repeat(80)));
        let (ledgers, error) = run(&mut assembler(1, None), &messages);
        assert_eq!((ledgers.len(), ledgers[0].1.len(), error), (1, 20 << 20, None));
    }

    #[test]
    fn a_ledger_that_is_begun_again_replaces_its_partial() {
        let messages =
            [vec![begin(3), chunk(3, 0, Codec::Raw, b"part")], whole(3, b"whole"), whole(4, b"next")].concat();
        let mut assembler = assembler(3, None);
        let mut partials = Vec::new();
        for message in &messages {
            assembler.push(message).expect("legal");
            if let Some(ledger) = assembler.verified() {
                partials.push((ledger.bytes.to_vec(), ledger.discarded_partials));
            }
        }
        assert_eq!(partials, [(b"whole".to_vec(), 1), (b"next".to_vec(), 0)]);
    }

    #[test]
    fn every_message_out_of_order_ends_the_stream() {
        let ledger = b"ledger";
        let chunk0 = chunk(5, 0, Codec::Raw, ledger);
        let bad_zstd = AssemblyError::Unpack { sequence: 5, index: 0, error: UnpackError::NotOneFrame };
        let mut lying = end(5, 1, ledger);
        lying[33] ^= 1;
        let stated = xxh64(ledger, 0);
        let cases: Vec<(Vec<Vec<u8>>, AssemblyError)> = vec![
            (vec![vec![2, 0x10]], AssemblyError::Message(MessageError::Short { bytes: 2 })),
            (vec![begin(5), begin(6)], AssemblyError::OtherBegin { open: 5, found: 6 }),
            (vec![chunk0.clone()], AssemblyError::NotOpen { name: "CHUNK", found: 5 }),
            (vec![end(5, 0, b"")], AssemblyError::NotOpen { name: "END", found: 5 }),
            (
                vec![begin(5), chunk(6, 0, Codec::Raw, b"")],
                AssemblyError::OtherLedger { name: "CHUNK", open: 5, found: 6 },
            ),
            (vec![begin(5), end(6, 0, b"")], AssemblyError::OtherLedger { name: "END", open: 5, found: 6 }),
            (
                vec![begin(5), chunk(5, 1, Codec::Raw, b"")],
                AssemblyError::ChunkIndex { sequence: 5, expected: 0, found: 1 },
            ),
            (
                vec![begin(5), chunk0.clone(), chunk0.clone()],
                AssemblyError::ChunkIndex { sequence: 5, expected: 1, found: 0 },
            ),
            (vec![begin(5), chunk(5, 0, Codec::Zstd, b"not zstd")], bad_zstd),
            (
                vec![begin(5), chunk0.clone(), end(5, 2, ledger)],
                AssemblyError::ChunkCount { sequence: 5, stated: 2, received: 1 },
            ),
            (
                vec![begin(5), chunk0.clone(), end(5, 1, b"longer than that")],
                AssemblyError::Bytes { sequence: 5, stated: 16, received: 6 },
            ),
            (
                vec![begin(5), chunk0.clone(), lying],
                AssemblyError::Checksum { sequence: 5, stated: stated ^ 1, found: stated },
            ),
        ];
        for (messages, expected) in cases {
            let found = run(&mut assembler(5, None), &messages);
            assert_eq!(found, (vec![], Some(expected.into())), "no ledger is returned");
        }
    }

    #[test]
    fn only_ledgers_in_order_are_accepted() {
        let first = |requested, found| Some(StreamError::Gap(Gap::First { requested, found }));
        let next = |last, found| Some(StreamError::Gap(Gap::Next { last, found }));
        let outside = |found| Some(StreamError::Gap(Gap::Outside { found }));
        assert_eq!(run(&mut assembler(5, None), &[begin(6)]).1, first(5, 6));
        assert_eq!(run(&mut assembler(5, None), &[begin(4)]).1, first(5, 4));
        let five = whole(5, b"x");
        for (found, error) in [(7, next(5, 7)), (5, next(5, 5)), (4, next(5, 4)), (6, None)] {
            assert_eq!(run(&mut assembler(5, None), &[five.clone(), vec![begin(found)]].concat()).1, error, "{found}");
        }
        assert_eq!(run(&mut assembler(0, None), &[begin(9)]).1, None, "the tip takes any first ledger");
        assert_eq!(run(&mut assembler(0, None), &[begin(0)]).1, outside(0));
        assert_eq!(run(&mut assembler(0, None), &[begin(u32::MAX)]).1, outside(u32::MAX));
        assert_eq!(run(&mut assembler(0, Some(4)), &[begin(5)]).1, outside(5));
        let last = [whole(SEQUENCE_MAX, b"x"), vec![begin(u32::MAX)]].concat();
        assert_eq!(run(&mut assembler(SEQUENCE_MAX, None), &last).1, outside(u32::MAX));
        assert_eq!(
            run(&mut assembler(SEQUENCE_MAX, None), &[whole(SEQUENCE_MAX, b"x"), vec![begin(0)]].concat()).1,
            next(SEQUENCE_MAX, 0)
        );
    }

    #[test]
    fn a_ledger_exactly_at_the_limit_passes_and_one_byte_more_does_not() {
        let limits = Limits { ledger_bytes_max: 10_000, ..Limits::default() };
        for codec in [Codec::Raw, Codec::Zstd] {
            for (bytes, passes) in [(10_000, true), (10_001, false)] {
                let ledger = vec![1; bytes];
                let payload = match codec {
                    Codec::Raw => ledger.clone(),
                    Codec::Zstd => zstd::bulk::compress(&ledger, 1).expect("packs"),
                };
                let mut assembler = Assembler::new(Range::TIP, limits).expect("zstd");
                let messages = [begin(1), chunk(1, 0, codec, &payload), end(1, 1, &ledger)];
                let (ledgers, error) = run(&mut assembler, &messages);
                assert_eq!((ledgers.len() == 1, error.is_none()), (passes, passes), "{codec:?} {bytes}");
            }
        }
        assert_eq!(Limits::default().ledger_bytes_max, LEDGER_BYTES_MAX);
    }

    #[test]
    fn after_a_cut_the_rest_of_the_range_is_requested() {
        let mut assembler = assembler(0, Some(9));
        assert_eq!(assembler.rest(), Range::new(0, Some(9)).expect("a range"), "nothing came: the tip again");
        run(&mut assembler, &[whole(8, b"x"), vec![begin(9), chunk(9, 0, Codec::Raw, b"part")]].concat());
        assembler.cut();
        assert_eq!(assembler.rest(), Range::new(9, Some(9)).expect("a range"));
        assert!(!assembler.is_complete());
        run(&mut assembler, &whole(9, b"y"));
        assert!(assembler.is_complete());
        let mut last = super::tests::assembler(SEQUENCE_MAX, None);
        run(&mut last, &whole(SEQUENCE_MAX, b"x"));
        assert!(last.is_complete(), "there is no ledger after the last");
    }

    #[test]
    fn the_buffer_is_used_again() {
        let mut assembler = assembler(1, None);
        let mut places = Vec::new();
        for message in [whole(1, &[1; 100]), whole(2, &[2; 90])].concat() {
            assembler.push(&message).expect("legal");
            places.extend(assembler.verified().map(|ledger| ledger.bytes.as_ptr()));
        }
        assert_eq!(places[0], places[1]);
    }
}
