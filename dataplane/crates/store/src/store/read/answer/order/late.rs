//! Reads the late messages of each session by their numbers, wherever they are stored.
//!
//! The indexes give the lowest late number of each segment and block. So a block is read only when its turn comes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;

use super::runs::{Place, Run, Runs, Scope};
use crate::store::read::answer::Part;
use crate::store::read::query::Next;
use crate::store::read::query::envelopes::Enveloped;
use crate::store::segments::scan::Damage;
use crate::store::{FoundRecord, QueryResult, StoreError};
use crate::wire::framing::envelope::Envelope;
use crate::wire::tri::{FLAG_LATE_FILL, RangeClass};

/// Memory of the blocks that were read last. Sessions whose late messages share a block then read it once.
const CACHED_BYTES_MAX: usize = 32 << 20;
/// Memory of the next messages of all sessions. With them, a session does not read its block again for each message.
const READY_BYTES_MAX: usize = 32 << 20;

/// A late message in memory.
pub(super) struct Message {
    pub place: Place,
    /// Without its body. The stream is an index in the answer.
    pub record: FoundRecord<'static>,
    /// The body, then the envelope.
    bytes: Vec<u8>,
}

impl Message {
    pub fn enveloped(&self, is_wanted: bool) -> Enveloped<'_> {
        let (body, rest) = self.bytes.split_at(self.record.header.body_bytes as usize);
        let envelope = Envelope::decode(self.place.sequence, rest).filter(|_| is_wanted);
        (QueryResult::Record(FoundRecord { body, ..self.record }), envelope.map(|(envelope, _)| envelope))
    }

    pub fn body(&self) -> &[u8] {
        &self.bytes[..self.record.header.body_bytes as usize]
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Message>() + self.bytes.capacity()
    }
}

/// A block, or a complete segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Location {
    part: usize,
    segment: usize,
    block: Option<u32>,
}

/// The late messages of one stream at one location.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    /// None of the messages that are left is below this.
    lowest: Place,
    location: Location,
    /// Its index in the answer.
    stream: usize,
    /// The messages that are no longer left.
    taken: usize,
}

/// The late messages of a session.
#[derive(Default)]
struct Queue {
    ready: VecDeque<Arc<Message>>,
    pieces: BinaryHeap<Reverse<Piece>>,
}

/// The late messages of all sessions.
#[derive(Default)]
pub(super) struct Late {
    queues: Vec<Queue>,
    /// The messages of each block by stream and number.
    cached: HashMap<Location, Vec<Arc<Message>>>,
    /// The cached blocks with their memory, oldest first.
    ages: VecDeque<(Location, usize)>,
    cached_bytes: usize,
    /// Damage that this reading has met.
    pub damage: Vec<Damage>,
}

impl Late {
    pub fn new(parts: &[Part], runs: &Runs) -> Late {
        let mut queues: Vec<Queue> = runs.starts.iter().map(|_| Queue::default()).collect();
        for (part, Part { reader, places, .. }) in parts.iter().enumerate() {
            for (segment, file) in reader.segments().iter().enumerate() {
                let mut found = Vec::new();
                for (id, totals) in (0..).zip(&file.summary.streams) {
                    let Some(stream) = file.stream_of(id).map(|stream| places[stream]) else { continue };
                    let Some(run) = &runs.of_stream[stream] else { continue };
                    for class in late_classes(run, part, file.summary.arrivals.1) {
                        let span = totals.class(*class).span();
                        found.extend(span.map(|(min, _)| (stream, run.place(min), run.session)));
                    }
                }
                // A stream that begins again has several ids.
                found.sort_unstable();
                found.dedup_by_key(|(stream, ..)| *stream);
                let location = Location { part, segment, block: None };
                for (stream, lowest, session) in found {
                    queues[session].pieces.push(Reverse(Piece { lowest, location, stream, taken: 0 }));
                }
            }
        }
        Late { queues, ..Late::default() }
    }

    /// The next message of a session, after [`Late::prepare`].
    pub fn first(&self, session: usize) -> Option<&Message> {
        self.queues[session].ready.front().map(|message| &**message)
    }

    pub fn take(&mut self, session: usize) -> Option<Arc<Message>> {
        self.queues[session].ready.pop_front()
    }

    /// Reads the next message of a session, if it has one. After an error, the call can be repeated.
    pub fn prepare(&mut self, session: usize, parts: &mut [Part], runs: &Runs) -> Result<(), StoreError> {
        while self.queues[session].ready.is_empty()
            && let Some(&Reverse(piece)) = self.queues[session].pieces.peek()
        {
            let part = &mut parts[piece.location.part];
            match piece.location.block {
                None => self.divide(piece, part, runs)?,
                Some(block) if !self.cached.contains_key(&piece.location) => {
                    self.read(piece.location, block, part, runs)?
                }
                Some(_) => self.make_ready(session, piece),
            }
        }
        Ok(())
    }

    /// Replaces a session's first piece, which is a segment, with its blocks.
    fn divide(&mut self, piece: Piece, part: &mut Part, runs: &Runs) -> Result<(), StoreError> {
        let run = runs.of_stream[piece.stream].as_ref().expect("a piece has a run");
        let blocks = match late_blocks(&piece, run, part) {
            Ok(blocks) => blocks,
            Err(error) if error.is_shortage() => return Err(error),
            Err(error) => {
                self.damage.push(part.reader.unreadable(piece.location.segment, &error));
                BTreeMap::new()
            }
        };
        let pieces = &mut self.queues[run.session].pieces;
        pieces.pop();
        for (block, lowest) in blocks {
            let location = Location { block: Some(block), ..piece.location };
            pieces.push(Reverse(Piece { lowest: run.place(lowest), location, ..piece }));
        }
        Ok(())
    }

    /// Puts the selected late messages of a block into the cache.
    fn read(&mut self, location: Location, block: u32, part: &mut Part, runs: &Runs) -> Result<(), StoreError> {
        let usual = part.search.as_ref().expect("the part has a selected stream");
        let mut search = usual.in_block(&part.reader, location.segment, block);
        let mut messages = Vec::new();
        while let Some(next) = search.next(&mut part.reader)? {
            let record = match next {
                Next::Record(record) => record,
                Next::Damage(damage) => {
                    self.damage.push(*damage);
                    continue;
                }
            };
            let stream = part.places[record.stream];
            if let Some(run) = &runs.of_stream[stream]
                && run.is_late(location.part, record.arrival, &record.header)
                && let (QueryResult::Record(found), envelope) = search.enveloped(Next::Record(record), true)
            {
                let FoundRecord { arrival, mut header, body, stamp_source, clock_epoch, .. } = found;
                match run.prefix.filter(|prefix| prefix.has(&header)) {
                    Some(prefix) if prefix.gives(&header) => header.flags &= !FLAG_LATE_FILL,
                    Some(_) => continue,
                    None => {}
                }

                let mut bytes = Vec::with_capacity(body.len() + envelope.as_ref().map_or(0, Envelope::encoded_bytes));
                bytes.extend_from_slice(body);
                envelope.inspect(|envelope| envelope.encode(header.sequence, &mut bytes));
                let record = FoundRecord { stream, arrival, header, body: &[], stamp_source, clock_epoch };
                messages.push(Arc::new(Message { place: run.place_of(&header), record, bytes }));
            }
        }
        messages.sort_by_key(|message| (message.record.stream, message.place));
        self.cache(location, messages);
        Ok(())
    }

    fn cache(&mut self, location: Location, messages: Vec<Arc<Message>>) {
        // A block without selected messages needs memory too.
        let bytes = messages.iter().fold(size_of::<Message>(), |sum, message| sum + message.memory_bytes());
        self.cached_bytes += bytes;
        while self.cached_bytes > CACHED_BYTES_MAX
            && let Some((oldest, bytes)) = self.ages.pop_front()
        {
            self.cached.remove(&oldest);
            self.cached_bytes -= bytes;
        }
        self.ages.push_back((location, bytes));
        self.cached.insert(location, messages);
    }

    /// Takes messages from a session's first piece, which is a cached block, until another piece can have a lower one.
    fn make_ready(&mut self, session: usize, piece: Piece) {
        let bytes_max = READY_BYTES_MAX / self.queues.len();
        let Queue { ready, pieces } = &mut self.queues[session];
        pieces.pop();
        let highest = pieces.peek().map_or(Place::END, |Reverse(other)| other.lowest);
        let messages = &self.cached[&piece.location];
        let first = messages.partition_point(|message| message.record.stream < piece.stream) + piece.taken;
        let mut bytes = 0;
        for message in messages.iter().skip(first).take_while(|message| message.record.stream == piece.stream) {
            if message.place > highest || bytes > bytes_max {
                return pieces.push(Reverse(Piece {
                    lowest: message.place,
                    taken: piece.taken + ready.len(),
                    ..piece
                }));
            }
            bytes += message.memory_bytes();
            ready.push_back(Arc::clone(message));
        }
    }
}

/// The classes that can have late messages of a run, up to an arrival index of a part.
fn late_classes(run: &Run, part: usize, arrival: u64) -> &'static [RangeClass] {
    match (run.scope, run.is_overtaken(part, arrival)) {
        (Scope::Messages, true) => &[RangeClass::Late, RangeClass::Data],
        (Scope::Messages, false) => &[RangeClass::Late],
        (Scope::Runs, true) if run.prefix.is_some() => &[RangeClass::Late, RangeClass::Data, RangeClass::Mark],
        (Scope::Runs, false) if run.prefix.is_some() => &[RangeClass::Late, RangeClass::Mark],
        (Scope::Runs, true) => &[RangeClass::Data, RangeClass::Mark],
        (Scope::Runs, false) => &[],
    }
}

/// The blocks of a piece's segment that can have its messages, each with the lowest sequence.
fn late_blocks(piece: &Piece, run: &Run, part: &mut Part) -> Result<BTreeMap<u32, u64>, StoreError> {
    part.reader.index(piece.location.segment)?;
    let file = &part.reader.segments()[piece.location.segment];
    let loaded = file.index.load()?;
    let is_own = |id: u32| file.stream_of(id).is_some_and(|stream| part.places[stream] == piece.stream);
    let mut blocks = BTreeMap::new();
    for (_, ranges) in (0..).zip(&loaded.ranges).filter(|(id, _)| is_own(*id)) {
        for range in ranges.by_class.iter().flatten().map(|at| &loaded.index.ranges[*at as usize]) {
            let arrival = loaded.index.blocks[range.block as usize].arrival_last;
            if late_classes(run, piece.location.part, arrival).contains(&range.class) {
                let lowest = blocks.entry(range.block).or_insert(range.min);
                *lowest = range.min.min(*lowest);
            }
        }
    }
    Ok(blocks)
}
