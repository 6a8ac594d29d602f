//! Finds the sequence number at which a stream passes a capture time.
//!
//! A selection by time can begin or end inside a gap that a repair has filled. The gap's record has one time, and its late fills
//! have their own. So a reader that gives fills in their place needs the border as a number.

use crate::store::{FLAG_LATE_FILL, FoundRecord, Reader, RecordKind, Select, StoreError};

/// Each step of the search for a stream's next message reaches so many times further.
const GROWTH: u64 = 16;

/// The place of a time in a stream.
#[derive(Clone, Copy, Debug)]
pub struct TimeBorder {
    /// The number after the last message before that time, or else that of the stream's first message.
    pub next: u64,
    /// The first message from there on that is no late fill, or else the number after the stream's last message.
    pub fills_end: u64,
    /// The capture time of the gap record that covers `next`.
    pub gap_ns: Option<i64>,
    /// The message before it or after it is a late fill.
    pub is_among_fills: bool,
}

#[derive(Clone, Copy)]
struct Message {
    sequence: u64,
    capture_ns: i64,
    is_fill: bool,
}

impl Message {
    fn of(found: &FoundRecord<'_>) -> Option<Message> {
        let header = &found.header;
        let is_fill = header.flags & FLAG_LATE_FILL != 0;
        header.kind.is_data().then_some(Message { sequence: header.sequence, capture_ns: header.capture_ns, is_fill })
    }
}

/// One stream, with its index in the reader of each part that has it.
struct Stream<'a> {
    parts: Vec<(&'a mut Reader, usize)>,
    lowest: u64,
    highest: u64,
}

impl TimeBorder {
    /// Only the field `fills_end`, which needs no bisection. `None` if the stream has no message.
    pub(crate) fn fills_end(parts: &mut [&mut Reader], key: &str, time_ns: i64) -> Result<Option<u64>, StoreError> {
        let Some(mut stream) = Stream::new(parts, key) else { return Ok(None) };
        let first =
            stream.first_in_order(|stream| Select::Time { from: time_ns, to: i64::MAX, stream: Some(stream) })?;
        Ok(Some(first.map_or(stream.highest + 1, |message| message.sequence)))
    }

    /// The border before the first message at `time_ns` or later.
    ///
    /// `None` if the stream has not begun by then, if it is over, or if its clock has passed that time twice.
    pub fn find(parts: &mut [&mut Reader], key: &str, time_ns: i64) -> Result<Option<TimeBorder>, StoreError> {
        let Some(mut stream) = Stream::new(parts, key) else { return Ok(None) };
        let mut next = stream.lowest;
        loop {
            next = stream.after_earlier(next, time_ns)?;
            let gap_ns = stream.gap_ns(next.min(stream.highest))?;
            let is_over = next > stream.highest && gap_ns < Some(time_ns);
            if is_over || (next == stream.lowest && gap_ns.is_none_or(|gap_ns| gap_ns >= time_ns)) {
                return Ok(None);
            }

            // A fill of a live capture has a later time than the messages after it. These decide then.
            let in_order = stream.first_in_order(|stream| Select::Sequence { stream, first: next, last: u64::MAX })?;
            if let Some(earlier) = in_order.filter(|message| message.capture_ns < time_ns) {
                next = earlier.sequence.saturating_add(1);
                continue;
            }

            let later = |stream| Select::Time { from: time_ns, to: i64::MAX, stream: Some(stream) };
            let is_first = stream.first_in_order(later)?.is_none_or(|message| message.sequence >= next);
            let fills_end = in_order.map_or(stream.highest + 1, |message| message.sequence);
            let before = stream.lowest_in(next.saturating_sub(1), stream.highest)?;
            let after = stream.lowest_in(next.min(stream.highest), stream.highest)?;
            let is_among_fills = before.iter().chain(&after).any(|message| message.is_fill);
            return Ok(is_first.then_some(TimeBorder { next, fills_end, gap_ns, is_among_fills }));
        }
    }
}

impl<'a> Stream<'a> {
    fn new(readers: &'a mut [&mut Reader], key: &str) -> Option<Stream<'a>> {
        let mut stream = Stream { parts: Vec::new(), lowest: u64::MAX, highest: 0 };
        for reader in readers {
            let Some(index) = reader.stream_with_key(key) else { continue };
            if let Some((lowest, highest)) = reader.streams()[index].sequences {
                stream.lowest = stream.lowest.min(lowest);
                stream.highest = stream.highest.max(highest);
            }
            stream.parts.push((reader, index));
        }
        (stream.lowest <= stream.highest && stream.highest < u64::MAX).then_some(stream)
    }

    /// Bisects the numbers from `low` on for the one after the last message before a time.
    fn after_earlier(&mut self, mut low: u64, time_ns: i64) -> Result<u64, StoreError> {
        // Most runs lie wholly on one side, so the ends are asked first.
        let mut ends = [low, self.highest].into_iter();
        let mut high = self.highest + 1;
        while low < high {
            let asked = ends.next().unwrap_or(low + (high - low) / 2);
            match self.lowest_in(asked, high - 1)? {
                Some(message) if message.capture_ns < time_ns => low = message.sequence + 1,
                _ => high = asked,
            }
        }
        Ok(low)
    }

    /// The lowest readable message in `first..=end`.
    fn lowest_in(&mut self, first: u64, end: u64) -> Result<Option<Message>, StoreError> {
        let mut reach = 0_u64;
        loop {
            let last = first.saturating_add(reach).min(end);
            let mut lowest: Option<Message> = None;
            for (reader, stream) in &mut self.parts {
                reader.find_record(Select::Sequence { stream: *stream, first, last }, |found| {
                    lowest = lowest.into_iter().chain(Message::of(found)).min_by_key(|message| message.sequence);
                    lowest.filter(|message| message.sequence == first)
                })?;
            }

            if lowest.is_some() || last == end {
                return Ok(lowest);
            }
            reach = reach.max(1).saturating_mul(GROWTH);
        }
    }

    /// The first selected message that is no late fill.
    fn first_in_order(&mut self, select: impl Fn(usize) -> Select) -> Result<Option<Message>, StoreError> {
        let mut firsts = Vec::new();
        for (reader, stream) in &mut self.parts {
            let info = &reader.streams()[*stream];
            if info.data_records > info.late_fills {
                firsts.extend(
                    reader.find_record(select(*stream), |found| Message::of(found).filter(|own| !own.is_fill))?,
                );
            }
        }
        Ok(firsts.into_iter().min_by_key(|message| message.sequence))
    }

    fn gap_ns(&mut self, sequence: u64) -> Result<Option<i64>, StoreError> {
        let mut latest_ns = None;
        for (reader, stream) in &mut self.parts {
            let select = Select::Sequence { stream: *stream, first: sequence, last: sequence };
            let time_of =
                |found: &FoundRecord<'_>| (found.header.kind == RecordKind::Gap).then_some(found.header.capture_ns);
            latest_ns = latest_ns.max(reader.find_record(select, time_of)?);
        }
        Ok(latest_ns)
    }
}
