//! The fingerprints of the newest messages of all streams, in fixed memory.
//!
//! A page has the fingerprints of 64 sequences of one stream. Pages are used in a circle, so a new page replaces the oldest one. A page
//! that is still written after half a circle moves to the front. So a busy stream cannot push out the newest messages of a quiet one.

use std::hint::black_box;
use std::ops::Range;

use sluice_base::sync::prefetch::prefetch_from;
use sluice_base::wire::framing::segment::{Framing, Segment};

use crate::fingerprint::{KEYS, Keys, fingerprint};
use crate::session_runs::PacketRange;

/// Fingerprints in a page.
pub(super) const PAGE: usize = 64;
/// Fingerprints between two bytes that are in different pages of the kernel.
const TOUCH_EVERY: usize = 4096 / size_of::<u64>();

/// Whose fingerprints a page has.
#[derive(Clone, Copy, Default)]
struct Label {
    owner: u64,
    number: u64,
    /// The serial number of the page before it with the same hash.
    older: u64,
}

/// The page that a side has used last.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    number: u64,
    serial: u64,
}

/// How many messages of a packet have a known fingerprint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Comparison {
    pub equal: u32,
    /// The first sequence with another fingerprint.
    pub other: Option<u64>,
}

/// The table of one arbiter. An *owner* is a number that only one stream ever has.
pub(super) struct Fingerprints {
    /// The pages, one after the other. `vec!` gets zeroed memory for plain words, but would write each long array.
    prints: Vec<u64>,
    labels: Vec<Label>,
    /// For each hash, the serial number of the newest page.
    newest: Vec<u64>,
    /// The serial number of the next page. It begins so high that 0 is too old.
    made: u64,
    /// Pages from this serial number on are in the newer half of the circle.
    young: u64,
    /// Pages − 1.
    mask: u64,
    /// For the lanes. A key in memory takes one instruction, but a constant of 64 bits takes two.
    pub keys: Keys,
}

impl Fingerprints {
    fn pages(messages: usize) -> usize {
        messages.div_ceil(PAGE).next_power_of_two().max(2)
    }

    /// The bytes of a table for so many messages.
    pub fn bytes(messages: usize) -> u64 {
        (Fingerprints::pages(messages) * ((PAGE + 1) * size_of::<u64>() + size_of::<Label>())) as u64
    }

    /// The smallest table that reaches back a whole window, while each stream has begun two pages.
    pub fn least(window_messages: u32, streams_max: usize) -> usize {
        2 * (window_messages as usize + 2 * PAGE * streams_max)
    }

    pub fn new(messages: usize) -> Fingerprints {
        let pages = Fingerprints::pages(messages);
        Fingerprints {
            prints: vec![0; PAGE * pages],
            labels: vec![Label::default(); pages],
            newest: vec![0; pages],
            made: 2 * pages as u64,
            young: (2 * pages - pages / 2) as u64,
            mask: pages as u64 - 1,
            keys: KEYS,
        }
    }

    /// Makes the kernel give the memory now, and not when a packet needs it.
    pub fn touch(&mut self) {
        for words in [&mut self.prints, &mut self.newest] {
            words.iter_mut().step_by(TOUCH_EVERY).for_each(|word| *word = black_box(*word));
        }
    }

    /// Whether the cursor has the page of `sequence`, and this page cannot have moved.
    #[inline(always)]
    fn is_at(&self, cursor: &Cursor, sequence: u64) -> bool {
        (cursor.number == sequence / PAGE as u64) & (cursor.serial >= self.young)
    }

    #[inline(always)]
    fn offset(&self, serial: u64, sequence: u64) -> usize {
        (serial & self.mask) as usize * PAGE + sequence as usize % PAGE
    }

    /// Pages of one stream have neighbouring hashes, so a stream in order reads the lists in order too.
    fn hash(&self, owner: u64, number: u64) -> usize {
        (number.wrapping_add(owner.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) & self.mask) as usize
    }

    #[inline(never)]
    fn find(&self, owner: u64, sequence: u64) -> Option<Cursor> {
        let number = sequence / PAGE as u64;
        let mut serial = self.newest[self.hash(owner, number)];
        while self.made - serial <= self.mask + 1 {
            let label = &self.labels[(serial & self.mask) as usize];
            if (label.owner, label.number) == (owner, number) {
                return Some(Cursor { number, serial });
            }
            serial = label.older;
        }
        None
    }

    /// Finds, moves or makes the page of `sequence`.
    #[inline(never)]
    fn open(&mut self, owner: u64, sequence: u64) -> Cursor {
        let found = self.find(owner, sequence);
        if let Some(cursor) = found.filter(|cursor| self.is_at(cursor, sequence)) {
            return cursor;
        }
        let (number, serial) = (sequence / PAGE as u64, self.made);
        let to = (serial & self.mask) as usize;
        match found.map(|old| (old.serial & self.mask) as usize) {
            Some(from) => self.prints.copy_within(from * PAGE..(from + 1) * PAGE, to * PAGE),
            None => self.prints[to * PAGE..][..PAGE].fill(0),
        }
        let hash = self.hash(owner, number);
        let older = std::mem::replace(&mut self.newest[hash], serial);
        self.labels[(serial & self.mask) as usize] = Label { owner, number, older };
        (self.made, self.young) = (self.made + 1, self.young + 1);
        // The table is larger than the caches. So the next page is loaded before a stream clears it.
        prefetch_from(&self.prints[(self.made & self.mask) as usize * PAGE], PAGE);
        // So are the next line of this stream's lists, and the label that the search for its next page reads first.
        prefetch_from(&self.newest[self.hash(owner, number.wrapping_add(8))], 1);
        prefetch_from(&self.labels[(self.newest[self.hash(owner, number.wrapping_add(1))] & self.mask) as usize], 1);
        Cursor { number, serial }
    }

    /// The fingerprint of a message; 0 if it is unknown.
    #[inline(always)]
    pub fn get(&self, owner: u64, cursor: &mut Cursor, sequence: u64) -> u64 {
        self.page(owner, cursor, sequence).map_or(0, |page| page[sequence as usize % PAGE])
    }

    #[inline(always)]
    pub fn set(&mut self, owner: u64, cursor: &mut Cursor, sequence: u64, print: u64) {
        self.page_and_keys(owner, cursor, sequence).0[sequence as usize % PAGE] = print;
    }

    /// The page of `sequence`; `None` if the table does not have it.
    #[inline(always)]
    pub fn page(&self, owner: u64, cursor: &mut Cursor, sequence: u64) -> Option<&[u64; PAGE]> {
        if !self.is_at(cursor, sequence) {
            *cursor = self.find(owner, sequence)?;
        }
        self.prints.as_chunks().0.get((cursor.serial & self.mask) as usize)
    }

    /// The page of `sequence` for writing, and the keys that its fingerprints need.
    #[inline(always)]
    pub fn page_and_keys(&mut self, owner: u64, cursor: &mut Cursor, sequence: u64) -> (&mut [u64; PAGE], &Keys) {
        if !self.is_at(cursor, sequence) {
            *cursor = self.open(owner, sequence);
        }
        (&mut self.prints.as_chunks_mut().0[(cursor.serial & self.mask) as usize], &self.keys)
    }

    /// Makes these messages unknown again.
    #[cold]
    pub fn forget(&mut self, owner: u64, numbers: Range<u64>) {
        let mut cursor = Cursor::default();
        for sequence in numbers {
            if self.get(owner, &mut cursor, sequence) != 0 {
                self.set(owner, &mut cursor, sequence, 0);
            }
        }
    }

    /// The offsets of a packet's messages, if all are in the cursor's page.
    #[inline(always)]
    fn offsets(&self, cursor: &Cursor, claim: &PacketRange) -> Option<Range<usize>> {
        let (from, count) = (self.offset(cursor.serial, claim.first), (claim.end - claim.first) as usize);
        let fits = claim.first as usize % PAGE + count <= PAGE;
        (fits & self.is_at(cursor, claim.first)).then_some(from..from + count)
    }

    /// Notes the messages of a packet that is new. `prints` has a fingerprint for each.
    #[inline(always)]
    pub fn note(
        &mut self,
        owner: u64,
        cursor: &mut Cursor,
        claim: &PacketRange,
        mut prints: impl Iterator<Item = u64>,
    ) {
        let Some(offsets) = self.offsets(cursor, claim) else {
            return self.note_each(owner, cursor, claim.first..claim.end, prints);
        };
        for print in &mut self.prints[offsets] {
            *print = prints.next().unwrap_or_default();
        }
    }

    #[inline(never)]
    fn note_each(
        &mut self,
        owner: u64,
        cursor: &mut Cursor,
        numbers: Range<u64>,
        mut prints: impl Iterator<Item = u64>,
    ) {
        numbers.for_each(|sequence| self.set(owner, cursor, sequence, prints.next().unwrap_or_default()));
    }

    /// Notes the messages of a packet that have no fingerprint yet.
    pub fn note_unknown(&mut self, owner: u64, cursor: &mut Cursor, segment: &Segment<'_>) {
        for (sequence, body) in (segment.first..segment.first + u64::from(segment.count)).zip(segment.messages()) {
            if self.get(owner, cursor, sequence) == 0 {
                self.set(owner, cursor, sequence, fingerprint(body));
            }
        }
    }

    /// Whether each message of a packet is proved to be a copy.
    #[inline(always)]
    pub fn proves(
        &self,
        owner: u64,
        cursor: &mut Cursor,
        claim: &PacketRange,
        mut prints: impl Iterator<Item = u64>,
    ) -> bool {
        let Some(offsets) = self.offsets(cursor, claim) else {
            return self.proves_each(owner, cursor, claim.first..claim.end, prints);
        };
        let mut is_equal = true;
        for known in &self.prints[offsets] {
            is_equal &= Some(*known) == prints.next();
        }
        is_equal
    }

    #[inline(never)]
    fn proves_each(
        &self,
        owner: u64,
        cursor: &mut Cursor,
        mut numbers: Range<u64>,
        mut prints: impl Iterator<Item = u64>,
    ) -> bool {
        numbers.all(|sequence| Some(self.get(owner, cursor, sequence)) == prints.next())
    }

    pub fn compare(&self, owner: u64, segment: &Segment<'_>) -> Comparison {
        let (mut found, mut cursor) = (Comparison::default(), Cursor::default());
        for (sequence, body) in (segment.first..segment.first + u64::from(segment.count)).zip(segment.messages()) {
            match self.get(owner, &mut cursor, sequence) {
                0 => {}
                known if known == fingerprint(body) => found.equal += 1,
                _ => return Comparison { other: Some(sequence), ..found },
            }
            // The first number has the whole block. The others have no bytes, so they prove nothing.
            if let Framing::Whole(_) = segment.framing {
                return Comparison { equal: found.equal * segment.count, other: None };
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_stream_replaces_its_own_past_but_not_the_present_of_a_quiet_one() {
        let mut table = Fingerprints::new(16 * PAGE);
        let (mut busy, mut quiet) = (Cursor::default(), Cursor::default());
        for sequence in 0..64_000 {
            table.set(1, &mut busy, sequence, sequence | 1 << 40);
            if sequence % 400 == 0 {
                table.set(2, &mut quiet, sequence / 400, sequence + 7);
            }
            assert_eq!(table.get(2, &mut Cursor::default(), sequence / 400), sequence / 400 * 400 + 7);
        }
        let get = |owner, sequence| table.get(owner, &mut Cursor::default(), sequence);
        assert!((63_200..64_000).all(|sequence| get(1, sequence) == sequence | 1 << 40));
        assert!((0..62_000).all(|sequence| get(1, sequence) == 0), "a replaced page is unknown");
        assert_eq!((get(3, 63_999), get(1, 64_000)), (0, 0));
    }
}
