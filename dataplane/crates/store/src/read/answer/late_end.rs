//! Finds the messages that came after the end of a selected time, but can have been sent within it.
//!
//! The verdict places a missing message anywhere between the packets on either side of its gap. That stays true when
//! `recover` or a slow side brings it later, so each time that overlaps the gap selects it.
//! A slow side that delivers alone leaves no gap. Its messages can have been sent earlier by the lag that the writer has noted.
//! A repair keeps the times of its source, so its messages are late only if they were late there.

use std::collections::HashMap;

use sluice_base::units::Side;
use sluice_base::wire::framing::lags::{LAG_NS_MAX, SLOW_NS, lag_ns};
use sluice_base::wire::framing::marks::Lag;
use sluice_base::wire::tri::{
    FLAG_LATE_FILL, FLAG_REPAIRED, REPAIRED_LATE, RangeClass, RecordHeader, RecordKind, StampSource,
};
use sluice_runtime::values::day::{DAY_NS, Day};

use super::{Answer, Part};
use crate::coverage::ranges::{around, meet};
use crate::coverage::verdict::store_facts::marks_with_lags;
use crate::read::query::Search;
use crate::read::stream_groups;
use crate::streams::groups::{SideGroups, read_file};
use crate::streams::keys::{can_recover, is_of_feed};
use crate::{Batch, FoundRecord, Reader, Segment, Select, StoreError, StreamInfo};

/// The late messages of one stream that a selection gets: those of `first..=last` that came after `after_ns`.
#[derive(Clone, Copy, Debug)]
pub(super) struct LateEnd {
    /// Its index in the answer.
    pub stream: usize,
    pub first: u64,
    pub last: u64,
    pub after_ns: i64,
}

#[derive(Clone, Copy)]
struct Message {
    sequence: u64,
    capture_ns: i64,
}

/// Follows the messages of one stream across the end of the selected time.
#[derive(Clone, Copy)]
struct Border {
    from_ns: i64,
    to_ns: i64,
    /// It follows the late fills with these numbers. Without them, it follows the other messages.
    repaired: Option<(u64, u64)>,
    /// The stream's lowest sequence.
    lowest: u64,
    /// A stream that begins after this time has sent nothing in the selection.
    begun_by_ns: i64,
    /// Its late messages can follow a silence of any length.
    is_unbounded: bool,
    /// It begins after the selected time.
    is_new: bool,
    /// The first message that came after the selected time, and the last one that was late.
    first: Option<u64>,
    last: Option<u64>,
    /// The first message after the selected time that is not known to be late.
    next: Option<Message>,
}

impl Border {
    /// Whether records of these capture times can change it.
    fn needs(&self, (earliest_ns, latest_ns): (i64, i64)) -> bool {
        let since_ns = if self.first.is_some() { self.to_ns.saturating_sub(LAG_NS_MAX) } else { self.to_ns };
        latest_ns > since_ns && earliest_ns <= self.reach_ns()
    }

    fn follows(&self, is_fill: bool, numbers: (u64, u64)) -> bool {
        self.repaired.map_or(!is_fill, |repaired| is_fill && meet(repaired, numbers))
    }

    /// The latest capture time that can change it.
    fn reach_ns(&self) -> i64 {
        match self.next {
            Some(next) => next.capture_ns - 1,
            None if self.is_new => self.begun_by_ns,
            None if self.is_unbounded => i64::MAX,
            None => self.to_ns.saturating_add(LAG_NS_MAX),
        }
    }

    /// Takes the next message in the order of arrival. `is_late`: it needs no later message to show that.
    fn pass(&mut self, message: Message, is_late: bool) {
        let is_after = message.capture_ns > self.to_ns;
        let overtakes = |next: Message| {
            let lag_ns = next.capture_ns.saturating_sub(message.capture_ns);
            next.sequence < message.sequence && (1..=LAG_NS_MAX).contains(&lag_ns)
        };

        match self.next {
            None if !is_after && self.first.is_none() => {}
            None if is_late => {
                self.first.get_or_insert(message.sequence);
                self.last = Some(message.sequence);
            }
            None if is_after => {
                self.first.get_or_insert(message.sequence);
                self.next = Some(message);
            }
            Some(next) if !overtakes(next) || (self.is_new && is_after) => {}
            // The gap was over before the selected time.
            _ if message.capture_ns < self.from_ns => *self = Border { first: None, last: None, next: None, ..*self },
            _ => {
                self.last = Some(message.sequence.saturating_sub(1));
                self.next = is_after.then_some(message);
            }
        }
    }

    /// Joins the results of two parts.
    fn join(self, other: Border) -> Border {
        let next = self.next.into_iter().chain(other.next).min_by_key(|message| message.sequence);
        let is_before = |border: &&Border| next.is_none_or(|next| border.first <= Some(next.sequence));
        let late = [&self, &other].into_iter().filter(is_before);
        Border {
            first: late.clone().filter_map(|border| border.first).min(),
            last: late.filter_map(|border| border.last).max(),
            is_new: self.is_new || other.is_new,
            next,
            ..self
        }
    }
}

impl Answer {
    /// The late messages of each selected stream. The readers must have the segments after the selected time too.
    pub(super) fn find_late_ends(&mut self) -> Result<Vec<LateEnd>, StoreError> {
        let mut marks = marks_with_lags(&self.path)?;
        let lags = Vec::from_iter(self.streams.iter().map(|stream| marks.remove(&stream.key).unwrap_or_default().lags));
        let borders = self.follow(Vec::from_iter(self.streams.iter().map(|stream| self.border_of(stream))), &lags)?;

        let mut fills = vec![Fills::default(); borders.len()];
        for (stream, border) in borders.iter().enumerate() {
            let StreamInfo { late_fills, sequences, .. } = self.streams[stream];
            if let Some((border, (_, highest))) = border.zip(sequences).filter(|_| late_fills > 0) {
                fills[stream] = Stream { parts: &mut self.parts, stream }.fills(&border, highest)?;
            }
        }

        // The source of a repair can have got some of its messages late.
        let of_repair = |(border, fills): (&Option<Border>, &Fills)| {
            Some(Border { repaired: Some(fills.repaired?), first: None, last: None, next: None, ..(*border)? })
        };
        let of_repairs = self.follow(Vec::from_iter(borders.iter().zip(&fills).map(of_repair)), &lags)?;

        let mut late_ends = Vec::new();
        for (stream, border) in borders.into_iter().enumerate() {
            let Some(border) = border else { continue };
            let in_repair = of_repairs[stream].and_then(|mut repair| {
                border.next.into_iter().for_each(|next| repair.pass(next, false));
                repair.first.zip(repair.last)
            });

            let ranges = [border.first.zip(border.last), fills[stream].late, in_repair];
            let hull = ranges.into_iter().flatten().reduce(around);
            late_ends.extend(hull.map(|(first, last)| LateEnd { stream, first, last, after_ns: border.to_ns }));
        }
        Ok(late_ends)
    }

    /// Passes the messages of all parts to the borders, which have the order of the streams, as their lags do.
    fn follow(&mut self, unread: Vec<Option<Border>>, lags: &[Vec<Lag>]) -> Result<Vec<Option<Border>>, StoreError> {
        let mut borders = unread.clone();
        for Part { reader, places, .. } in self.parts.iter_mut().filter(|_| unread.iter().any(Option::is_some)) {
            let mut own = Vec::from_iter(places.iter().map(|&place| unread[place]));
            let lags = Vec::from_iter(places.iter().map(|&place| &lags[place][..]));
            reader.at_all_times(|reader| follow(reader, &mut own, &lags))?;
            for (own, &place) in own.into_iter().zip(&*places) {
                borders[place] = borders[place].zip(own).map(|(all, own)| all.join(own));
            }
        }
        Ok(borders)
    }

    /// `None` for a stream that is not selected, or has no numbers of a feed.
    fn border_of(&self, stream: &StreamInfo) -> Option<Border> {
        let (from_ns, to_ns) = self.selected_times_of(&stream.key);
        let (lowest, _) = stream.sequences?;
        if from_ns > to_ns || !is_of_feed(&stream.key) || !self.has_selected(&stream.key) {
            return None;
        }

        // A trading day has its own sessions. For other times, a first number proves the date before it.
        let is_day = self.selection.as_ref().is_some_and(|selection| selection.day.is_some());
        let midnight_ns = Day::at(to_ns, 0).0.saturating_add(1).saturating_mul(DAY_NS);
        Some(Border {
            from_ns,
            to_ns,
            repaired: None,
            lowest,
            begun_by_ns: if is_day { to_ns } else { midnight_ns },
            is_unbounded: stream.late_fills > 0 || can_recover(&stream.key),
            is_new: false,
            first: None,
            last: None,
            next: None,
        })
    }

    /// The highest late message of a stream that the selection has, although it came after the selected time.
    #[doc(hidden)]
    pub fn last_late_message(&self, key: &str) -> Option<u64> {
        self.late_ends.iter().find(|late| self.streams[late.stream].key == key).map(|late| late.last)
    }
}

/// Passes the messages of one part to the borders of its streams. It reads only the blocks that can change one.
fn follow(reader: &mut Reader, borders: &mut [Option<Border>], lags: &[&[Lag]]) -> Result<(), StoreError> {
    let mut sides = Sides::default();
    for segment in 0..reader.segments().len() {
        note_new_streams(&reader.segments()[segment], borders);

        let mut from = 0;
        while let Some(block) = next_block(reader, segment, from, borders)? {
            let mut search = Search::of_block(&[Select::All], reader, segment, block);
            // The query itself reports the damage that concerns it.
            while let Some(step) = search.next(reader)? {
                for found in step.iter().flat_map(Batch::iter) {
                    let Some(border) = &mut borders[found.stream] else { continue };

                    let RecordHeader { kind, sequence, capture_ns, .. } = found.header;
                    border.is_new |=
                        kind == RecordKind::StreamBegin && sequence <= border.lowest && capture_ns > border.to_ns;
                    if kind == RecordKind::Message && border.follows(is_fill(&found), (sequence, sequence)) {
                        let may_be_late = border.next.is_none() && capture_ns > border.to_ns;
                        let is_in_reach = may_be_late && capture_ns <= border.reach_ns();
                        let lags = lags[found.stream];
                        let earliest_ns = || capture_ns.saturating_sub(lag_ns(lags, sequence, capture_ns));
                        // A stream can begin before its slow side has sent. A lag then shows that side B is not that of `recover`.
                        let is_second_side = found.header.side == Side::B && !lags.is_empty();
                        let mut is_recovered = || !is_second_side && sides.is_recovered(reader, &found);
                        let is_late = is_in_reach && (earliest_ns() <= border.to_ns || is_recovered());
                        border.pass(Message { sequence, capture_ns }, is_late);
                    }
                }
            }
            from = block + 1;
        }
    }
    Ok(())
}

/// Notes the streams that begin in a segment after the selected time, so that those of later days cost no reading.
fn note_new_streams(segment: &Segment, borders: &mut [Option<Border>]) {
    for (id, totals) in (0..).zip(&segment.summary.streams) {
        if let Some(border) = segment.stream_of(id).and_then(|stream| borders[stream].as_mut()) {
            let has_lowest = totals.class(RangeClass::Data).span().is_some_and(|(first, _)| first == border.lowest);
            let has_mark = totals.class(RangeClass::Mark).records > 0;
            border.is_new |= has_lowest && has_mark && segment.summary.time_span.0 > border.to_ns;
        }
    }
}

/// The first block of a segment, from `from` on, that can change a border.
fn next_block(
    reader: &mut Reader,
    segment: usize,
    from: u32,
    borders: &[Option<Border>],
) -> Result<Option<u32>, StoreError> {
    let file = &reader.segments()[segment];
    let own = file.to_stream.iter().filter_map(|&stream| borders.get(stream)?.as_ref());
    let waiting = own.filter(|border| border.needs(file.summary.time_span));
    let Some(reach_ns) = waiting.clone().map(Border::reach_ns).max() else { return Ok(None) };
    let since_ns = waiting.map(|border| border.to_ns.saturating_sub(LAG_NS_MAX)).min().unwrap_or(i64::MIN);

    match reader.index(segment) {
        Err(error) if error.is_shortage() => return Err(error),
        Err(_) => return Ok(None),
        Ok(_) => {}
    }
    let file = &reader.segments()[segment];
    let loaded = file.index.load()?;
    let begin = loaded.time_max_so_far.partition_point(|&latest_ns| latest_ns < since_ns).max(from as usize);
    let end = loaded.time_min_from_here.partition_point(|&earliest_ns| earliest_ns <= reach_ns);

    let ranges = &loaded.index.ranges;
    let ranges = &ranges[ranges.partition_point(|range| (range.block as usize) < begin)..];
    let mut ranges = ranges.iter().take_while(|range| (range.block as usize) < end);
    let found = ranges.find(|range| {
        let border = file.stream_of(range.stream).and_then(|stream| borders[stream].as_ref());
        let block = &loaded.index.blocks[range.block as usize];
        border.is_some_and(|border| {
            border.follows(range.class == RangeClass::Late, (range.min, range.max))
                && border.needs((block.time_min, block.time_max))
        })
    });
    Ok(found.map(|range| range.block))
}

/// The groups of a part's streams, which are read when they are first needed.
#[derive(Default)]
struct Sides {
    kept: Option<HashMap<String, SideGroups>>,
    by_stream: Option<Vec<SideGroups>>,
}

impl Sides {
    fn is_recovered(&mut self, reader: &mut Reader, found: &FoundRecord<'_>) -> bool {
        if found.header.flags & FLAG_REPAIRED != 0 {
            return found.header.side == REPAIRED_LATE;
        }
        let key = &reader.streams()[found.stream].key;
        if found.header.side == Side::A || !is_captured_live(found) || !can_recover(key) {
            return false;
        }

        let kept = self.kept.get_or_insert_with(|| read_file(reader.path()).into_iter().collect()).get(key).copied();
        let groups = kept
            .unwrap_or_else(|| self.by_stream.get_or_insert_with(|| stream_groups::of_streams(reader))[found.stream]);
        groups.recover_side().is_some_and(|side| side.0 <= found.header.side.0)
    }
}

fn is_fill(found: &FoundRecord<'_>) -> bool {
    found.header.kind == RecordKind::Message && found.header.flags & FLAG_LATE_FILL != 0
}

fn is_captured_live(found: &FoundRecord<'_>) -> bool {
    matches!(found.stamp_source, StampSource::Software | StampSource::Hardware)
}

/// The late fills of a stream that came after the selected time.
#[derive(Clone, Copy, Default)]
struct Fills {
    /// The numbers of the gaps that overlap the selected time.
    late: Option<(u64, u64)>,
    /// The numbers of the gap in which that time ends, if a repair has filled it. The times of its fills then decide.
    repaired: Option<(u64, u64)>,
}

/// One stream in all parts. `stream` is its index in the answer.
struct Stream<'a> {
    parts: &'a mut [Part],
    stream: usize,
}

impl Stream<'_> {
    fn fills(&mut self, border: &Border, highest: u64) -> Result<Fills, StoreError> {
        let end = border.next.map_or(highest.saturating_add(1), |next| next.sequence);
        let is_too_new = border.is_new && border.next.is_none_or(|next| next.capture_ns > border.begun_by_ns);
        if is_too_new || !self.has_fill_after(border.to_ns, end)? {
            return Ok(Fills::default());
        }

        let begin = self.begin_of_gaps(end)?;
        let is_late = |found: &FoundRecord<'_>| {
            let is_after_gap = border.next.is_some_and(|next| found.header.capture_ns > next.capture_ns);
            is_fill(found).then_some(is_captured_live(found) || is_after_gap)
        };
        let select = |stream| Select::Sequence { stream, first: begin, last: end - 1 };
        let mut is_repaired = begin < end && self.lowest(select, is_late)? == Some(false);

        // An import keeps the times of its file. If its last fills came after the gap, that file has a slow side.
        if let Some(next) = border.next.filter(|_| is_repaired) {
            let after = next.capture_ns.saturating_add(SLOW_NS);
            let select = |stream| Select::Late { stream, first: begin, last: end - 1, after };
            let is_imported = |found: &FoundRecord<'_>| is_fill(found) && found.header.flags & FLAG_REPAIRED == 0;
            is_repaired = self.lowest(select, |found| is_imported(found).then_some(()))?.is_none();
        }

        let late = self.late_fills(border, if is_repaired { begin } else { end }, highest)?;
        Ok(Fills { late, repaired: is_repaired.then_some((begin, end - 1)) })
    }

    /// The numbers from the first gap of the selected time until `end`, if a fill among them came after that time.
    fn late_fills(&mut self, border: &Border, end: u64, highest: u64) -> Result<Option<(u64, u64)>, StoreError> {
        if !self.has_fill_after(border.to_ns, end)? {
            return Ok(None);
        }

        let select = |stream| Select::Time { from: border.from_ns, to: border.to_ns, stream: Some(stream) };
        let in_order = |found: &FoundRecord<'_>| {
            (found.header.kind == RecordKind::Message && !is_fill(found)).then_some(found.header.sequence)
        };
        let first = self.lowest(select, in_order)?.or(border.first).or(border.next.map(|next| next.sequence));
        let first = self.begin_of_gaps(first.unwrap_or(highest.saturating_add(1)))?;

        let last = end - 1;
        let select = |stream| Select::Late { stream, first, last, after: border.to_ns };
        Ok(self.lowest(select, |found| is_fill(found).then_some(()))?.map(|()| (first, last)))
    }

    /// Whether a late fill below `end` came after a time.
    fn has_fill_after(&mut self, after: i64, end: u64) -> Result<bool, StoreError> {
        let Some(last) = end.checked_sub(1) else { return Ok(false) };
        let select = |stream| Select::Late { stream, first: 0, last, after };
        Ok(self.lowest(select, |found| is_fill(found).then_some(()))?.is_some())
    }

    /// The first number of the recorded gaps that lie directly before `end`; `end` if there is none.
    fn begin_of_gaps(&mut self, mut end: u64) -> Result<u64, StoreError> {
        let first_of = |found: &FoundRecord<'_>| {
            matches!(found.header.kind, RecordKind::Gap | RecordKind::Lost).then_some(found.header.sequence)
        };
        while let Some(last) = end.checked_sub(1)
            && let Some(first) = self.lowest(|stream| Select::Sequence { stream, first: last, last }, first_of)?
        {
            end = first.min(last);
        }
        Ok(end)
    }

    /// The lowest among the first results of `take` in each part.
    fn lowest<T: Ord>(
        &mut self,
        select: impl Fn(usize) -> Select,
        take: impl Fn(&FoundRecord<'_>) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        let mut all = Vec::new();
        for Part { reader, places, .. } in self.parts.iter_mut() {
            if let Some(stream) = places.iter().position(|&place| place == self.stream) {
                all.extend(reader.find_record(select(stream), &take)?);
            }
        }
        Ok(all.into_iter().min())
    }
}
