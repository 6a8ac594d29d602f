//! Reads the late messages of each session by their numbers, wherever they are stored.
//!
//! The indexes give the range of each segment and block. So a block is read only when its turn comes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use sluice_base::wire::tri::{RangeClass, RecordKind, StampSource};

use super::runs::{Place, Run, Runs};
use super::scope::{Parts, Scope};
use super::slices::{Location, Message, Slice, SliceCache};
use crate::coverage::ranges::{around, meet};
use crate::read::query::Search;
use crate::read::query::narrow::{candidates, may_hold};
use crate::segments::scan::Damage;
use crate::{FoundRecord, Reader, StoreError};

/// Memory of the next messages of all sessions. With them, a session does not read its block again for each message.
const READY_BYTES_MAX: usize = 32 << 20;
/// Memory of one slice. The next block reuses that of the slices which are done.
const SLICE_BYTES_MAX: usize = 64 << 10;

/// The messages of one run and class in a segment, a block or a slice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    /// None of the messages that are left is below this.
    lowest: Place,
    location: Location,
    stream: usize,
    slice: Option<usize>,
    /// The stream's id in the segment.
    id: u32,
    highest: u64,
    /// Of the whole segment or block.
    arrivals: (u64, u64),
    latest_ns: i64,
}

/// The stored messages of a session. Each is in exactly one piece.
#[derive(Default)]
struct Queue {
    /// The slice that has the turn, and those of its messages that come before all other late pieces.
    current: Option<Piece>,
    slice: Slice,
    ready: Range<usize>,
    late: BinaryHeap<Reverse<Piece>>,
    /// The pieces that the usual reading should bring in time.
    usual: BinaryHeap<Reverse<Piece>>,
    /// All unread messages below this place are late.
    fetched_to: Place,
}

/// The stored messages of all sessions.
pub(super) struct Late {
    queues: Vec<Queue>,
    scope: Scope,
    cache: SliceCache,
    slice_bytes_max: usize,
    /// Damage that this reading has met.
    pub damage: Vec<Damage>,
}

impl Late {
    pub fn new(parts: &[&mut Reader], runs: &Runs, scope: Scope) -> Late {
        let queues = Vec::from_iter((0..runs.sessions).map(|_| Queue::default()));
        let mut all = Late { queues, scope, cache: SliceCache::default(), slice_bytes_max: 0, damage: Vec::new() };
        for (part, reader) in parts.iter().enumerate() {
            let streams = Vec::from_iter(reader.streams().iter().map(|info| runs.by_key.get(info.key.as_str())));
            for (segment, file) in reader.segments().iter().enumerate() {
                if !all.scope.parts[part].selects.iter().any(|select| may_hold(file, select)) {
                    continue;
                }

                let (arrivals, latest_ns) = (file.summary.arrivals, file.summary.time_span.1);
                for (id, totals) in (0..).zip(&file.summary.streams) {
                    let Some(&stream) = file.stream_of(id).and_then(|stream| streams[stream]) else { continue };
                    let may_be_late =
                        runs.displaced.contains(&(part, segment, id)) || arrivals.0 < all.scope.parts[part].arrival;
                    for class in [RangeClass::Data, RangeClass::Late] {
                        let Some((min, highest)) = totals.class(class).span() else { continue };
                        let (run, location) = (&runs.all[stream], Location { part, segment, block: None, class });
                        let lowest = run.place(min);
                        let piece = Piece { lowest, location, stream, slice: None, id, highest, arrivals, latest_ns };
                        all.add(piece, run, may_be_late);
                    }
                }
            }
        }

        let with_late = all.queues.iter().filter(|queue| !queue.late.is_empty()).count();
        all.slice_bytes_max = SLICE_BYTES_MAX.min(READY_BYTES_MAX / with_late.max(1));
        all
    }

    fn add(&mut self, piece: Piece, run: &Run, is_late: bool) {
        let queue = &mut self.queues[run.session.expect("a piece has a session")];
        if piece.highest >= run.next() {
            let is_late = is_late || piece.location.class == RangeClass::Late;
            (if is_late { &mut queue.late } else { &mut queue.usual }).push(Reverse(piece));
        }
    }

    /// The next late message of a session, after [`Late::prepare`].
    #[inline]
    pub fn first(&self, session: usize) -> Option<&Message> {
        let Queue { slice, ready, .. } = &self.queues[session];
        slice.messages[ready.clone()].first()
    }

    /// The messages of a session that come next, and their slice. They stay in memory until the next [`Late::prepare`].
    #[inline]
    pub fn ready(&mut self, session: usize) -> (&mut Range<usize>, &Slice) {
        let Queue { slice, ready, .. } = &mut self.queues[session];
        (ready, slice)
    }

    /// Makes each piece late that can have an unread message below `end`. Returns whether [`Late::prepare`] must follow.
    ///
    /// The usual reading is at the stream, part and arrival index of `trusted`. That stream's numbers rise within that block.
    pub fn fetch_below(
        &mut self,
        session: usize,
        end: Place,
        trusted: Option<(usize, usize, u64)>,
        parts: &mut impl Parts,
        runs: &Runs,
    ) -> Result<bool, StoreError> {
        let late_before = self.queues[session].late.len();
        let (mut kept, mut result) = (Vec::new(), Ok(()));
        while result.is_ok()
            && let Some(&Reverse(piece)) = self.queues[session].usual.peek().filter(|piece| piece.0.lowest < end)
        {
            self.queues[session].usual.pop();
            let run = &runs.all[piece.stream];
            let is_trusted = trusted.is_some_and(|(stream, part, arrival)| {
                (stream, part) == (piece.stream, piece.location.part) && meet(piece.arrivals, (arrival, arrival))
            });
            let is_unasked = self.is_unasked(&piece, run);
            if piece.highest < run.next() || (is_unasked && run.place(piece.highest) < end) {
                continue;
            }

            if is_unasked || run.place(run.next()) >= end || (is_trusted && piece.location.block.is_some()) {
                kept.push(Reverse(piece));
            } else if piece.location.block.is_some() {
                self.add(piece, run, true);
            } else {
                result = self.divide(piece, Place::default(), parts, runs).inspect_err(|_| kept.push(Reverse(piece)));
            }
        }

        let queue = &mut self.queues[session];
        queue.usual.extend(kept);
        let has_more = queue.late.len() > late_before;
        if has_more {
            queue.put_back(&mut self.cache);
        }
        result?;
        queue.fetched_to = end;
        Ok(has_more)
    }

    /// The highest `end` of [`Late::fetch_below`] so far.
    pub fn fetched_to(&self, session: usize) -> Place {
        self.queues[session].fetched_to
    }

    fn is_unasked(&self, piece: &Piece, run: &Run) -> bool {
        !run.has_begun && Some(piece.latest_ns).max(run.gap_ns) < Some(self.scope.since_ns)
    }

    /// Reads the lowest late message of a session that its run has not passed. After an error, the call can be repeated.
    #[inline]
    pub fn prepare(&mut self, session: usize, parts: &mut impl Parts, runs: &Runs) -> Result<(), StoreError> {
        loop {
            match self.first(session).map(|first| first.place.sequence < runs.all[first.record.stream].next()) {
                Some(true) => self.queues[session].ready.start += 1,
                None if self.open_piece(session, parts, runs)? => {}
                Some(false) | None => return Ok(()),
            }
        }
    }

    /// Does one step towards the messages of a session's first late piece. Returns false if it has none.
    fn open_piece(&mut self, session: usize, parts: &mut impl Parts, runs: &Runs) -> Result<bool, StoreError> {
        self.queues[session].put_back(&mut self.cache);
        let Some(Reverse(piece)) = self.queues[session].late.pop() else { return Ok(false) };
        let run = &runs.all[piece.stream];
        if piece.highest < run.next() {
            return Ok(true);
        }
        if self.is_unasked(&piece, run) {
            self.queues[session].usual.push(Reverse(piece));
            return Ok(true);
        }

        let opened = match piece.location.block {
            None => self.divide(piece, self.fetched_to(session), parts, runs),
            Some(block) if !self.cache.has(piece.location) => self.read(piece.location, block, parts, runs),
            Some(_) => Ok(()),
        };
        let queue = &mut self.queues[session];
        opened.inspect_err(|_| queue.late.push(Reverse(piece)))?;

        if let Some(number) = piece.slice {
            // Only new damage lets a second reading of the block lack the slice. That reading has noted it.
            queue.make_ready(piece, self.cache.take(piece.location, (piece.stream, number)).unwrap_or_default());
        } else if piece.location.block.is_some() {
            let slices = self.cache.beginnings(piece.location, piece.stream);
            queue.late.extend(slices.map(|(number, lowest)| Reverse(Piece { lowest, slice: Some(number), ..piece })));
        }
        Ok(true)
    }

    /// Adds the selected blocks of a piece that is a segment. Those that begin below `fetched_to` are late in any case.
    fn divide(
        &mut self,
        piece: Piece,
        fetched_to: Place,
        parts: &mut impl Parts,
        runs: &Runs,
    ) -> Result<(), StoreError> {
        let Location { part, segment, class, .. } = piece.location;
        let reader = parts.readers().swap_remove(part);
        if let Err(error) = reader.index(segment).map(drop) {
            if error.is_shortage() {
                return Err(error);
            }
            self.damage.push(reader.unreadable(segment, &error));
            return Ok(());
        }

        let file = &reader.segments()[segment];
        let loaded = file.index.load()?;
        let selects = &self.scope.parts[part].selects;
        let mut selected = Vec::from_iter(selects.iter().flat_map(|select| candidates(file, loaded, select)));
        selected.sort_unstable();

        let own = loaded.ranges.get(piece.id as usize).map_or(&[][..], |own| &own.by_class[class as usize]);
        let mut blocks = BTreeMap::new();
        for range in own.iter().map(|at| &loaded.index.ranges[*at as usize]) {
            let numbers = blocks.entry(range.block).or_insert((range.min, range.max));
            *numbers = around(*numbers, (range.min, range.max));
        }
        blocks.retain(|block, _| selected.binary_search(block).is_ok());

        let (run, is_displaced) = (&runs.all[piece.stream], runs.displaced.contains(&(part, segment, piece.id)));
        for (block, (min, highest)) in blocks {
            let entry = &loaded.index.blocks[block as usize];
            let is_passed = entry.arrival_last < self.scope.parts[part].arrival || run.place(min) < fetched_to;
            let is_late = is_passed || (is_displaced && entry.stamp_source == StampSource::File);

            let location = Location { block: Some(block), ..piece.location };
            let (arrivals, latest_ns) = ((entry.arrival_first, entry.arrival_last), entry.time_max);
            let own = Piece { lowest: run.place(min), location, highest, arrivals, latest_ns, ..piece };
            self.add(own, run, is_late);
        }
        Ok(())
    }

    /// Puts the selected messages of a block and a class into the cache.
    fn read(&mut self, location: Location, block: u32, parts: &mut impl Parts, runs: &Runs) -> Result<(), StoreError> {
        let mut readers = parts.readers();
        let (count, reader) = (readers.len(), &mut *readers[location.part]);
        let selects = &self.scope.parts[location.part].selects;
        let mut search = Search::of_block(selects, reader, location.segment, block);

        // By the reader's number of a stream.
        let mut found_streams = BTreeMap::new();
        while let Some(step) = search.next(reader)? {
            let Ok(mut batch) = step.map_err(|damage| self.damage.push(*damage)) else { continue };
            for record in batch.records {
                let (found, header) = (batch.found(record), &record.header);
                if header.kind != RecordKind::Message || RangeClass::of(header.kind, header.flags) != location.class {
                    continue;
                }

                let of_key = || runs.by_key.get(reader.streams()[found.stream].key.as_str());
                let own =
                    found_streams.entry(found.stream).or_insert_with(|| of_key().map(|&stream| (stream, Vec::new())));
                let Some((stream, slices)) = own else { continue };
                let place = runs.all[*stream].place(header.sequence);
                let fits = |slice: &Slice| {
                    slice.used_bytes() < self.slice_bytes_max
                        && slice.messages.last().is_some_and(|last| last.place <= place)
                };
                if !slices.last().is_some_and(fits) {
                    slices.push(Slice::default());
                }

                let slice = slices.last_mut().expect("the stream has a slice");
                let envelope = if self.scope.is_for_ring { None } else { batch.envelope(record) };
                slice.push(place, &FoundRecord { stream: *stream, ..found }, envelope.as_ref());
            }
        }

        let of_streams = found_streams.into_values().flatten();
        let named = of_streams.flat_map(|(stream, slices)| (0..).map(move |number| (stream, number)).zip(slices));
        self.cache.add(location, named.collect(), count);
        Ok(())
    }
}

impl Queue {
    /// Takes the slice of its first piece. The messages are ready until another piece can have a lower one.
    fn make_ready(&mut self, piece: Piece, slice: Slice) {
        let other = self.late.peek().map(|Reverse(other)| *other);
        let comes_first =
            |message: &Message| other.is_none_or(|other| Piece { lowest: message.place, ..piece } <= other);

        let begin = slice.messages.partition_point(|message| message.place < piece.lowest);
        self.ready = begin..begin + slice.messages[begin..].partition_point(comes_first);
        self.slice = slice;
        self.current = Some(piece);
    }

    /// Returns the rest of the current slice to the other late pieces.
    fn put_back(&mut self, cache: &mut SliceCache) {
        let (slice, rest) = (std::mem::take(&mut self.slice), std::mem::take(&mut self.ready).start);
        if let Some((piece, next)) = self.current.take().zip(slice.messages.get(rest)) {
            self.late.push(Reverse(Piece { lowest: next.place, ..piece }));
            cache.put_back(piece.location, (piece.stream, piece.slice.expect("it is a slice")), slice);
        }
    }
}
