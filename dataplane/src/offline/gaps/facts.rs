//! Describes the runs of a capture as a store would, so that one judge serves both.

use sluice_feed::gap::StreamGaps;
use sluice_feed::gap::edges::GapTimes;
use sluice_feed::intervals::{self, Range};
use sluice_store::coverage::{Cause, Question, Span};

/// Beyond so many spans of one run, gaps that follow each other share one span.
const SPANS_MAX: usize = 2_000;
const MINUTE_NS: i64 = 60 * sluice_base::units::NANOS_PER_SECOND;

/// The number behind a row's last one.
fn next_of(row: &StreamGaps) -> u64 {
    row.last_sequence + u64::from(row.messages > 0)
}

/// The numbers of one run, on all copies together.
pub struct Numbers {
    pub first: u64,
    pub next: u64,
    gaps: Vec<Range>,
    /// Lost messages before the gaps that the list still has.
    unlisted: u64,
}

impl Numbers {
    /// `lost` has the gaps between the messages. `None` without a row.
    pub fn new(rows: &[&StreamGaps], lost: &[Range]) -> Option<Numbers> {
        let first = rows.iter().map(|row| row.first_sequence).min()?;
        let next = rows.iter().map(|row| next_of(row).max(row.gaps.last().map_or(0, |gap| gap.last + 1))).max()?;
        if let [row] = rows {
            let unlisted = row.lost().saturating_sub(intervals::count(&row.gaps));
            if row.messages > 0 {
                return Some(Numbers { first, next, gaps: lost.into(), unlisted });
            }
        }
        // Only heartbeats show the losses at both ends.
        let with_messages = rows.iter().filter(|row| row.messages > 0);
        let from = with_messages.clone().map(|row| row.first_sequence).min().unwrap_or(next);
        let until = with_messages.map(|row| next_of(row)).max().unwrap_or(next);
        let range = |first: u64, next: u64| (first < next).then(|| Range { first, last: next - 1 });
        let all = range(first, from).into_iter().chain(intervals::clip(lost, from, until)).chain(range(until, next));
        Some(Numbers { first, next, gaps: intervals::joined(Vec::from_iter(all)), unlisted: 0 })
    }

    pub fn has_gap_at(&self, first: u64) -> bool {
        self.gaps.binary_search_by_key(&first, |gap| gap.first).is_ok()
    }

    pub fn lost(&self) -> u64 {
        intervals::count(&self.gaps).saturating_add(self.unlisted)
    }

    /// The messages and the gaps in turn. `run` has the beginnings of this run and of the next.
    ///
    /// The first of `times` has the messages. Further ones are from a merge, and also have heartbeats.
    pub fn spans(&self, key: &str, times: &[GapTimes], run: (i64, i64), question: &Question) -> Vec<Span> {
        let (begin_ns, until_ns) = run;
        let earliest = |find: fn(&GapTimes, u64, i64) -> Option<i64>, number| {
            let all = times.iter().filter_map(|times| find(times, number, begin_ns));
            let of_message = find(&times[0], number, begin_ns).filter(|ns| (begin_ns..until_ns).contains(ns));
            of_message.or_else(|| all.min_by_key(|&ns| (ns < begin_ns, ns)))
        };
        let span = |cause, (from, to): (i64, i64), numbers| {
            Span::during(cause, (from.min(to), from.max(to)), String::new()).with_numbers(key, numbers)
        };
        // No shared span may cross an edge of the asked time. The edges of a day are not known yet.
        let side_of = |span: &Span| {
            let minutes = question.day.map(|_| (span.from_ns / MINUTE_NS, span.to_ns / MINUTE_NS));
            (question.times.map(|asked| (span.to_ns < asked.0, span.from_ns > asked.1)), minutes)
        };
        let mut spans = Vec::<Span>::new();
        let mut first = self.first;
        // Beside a gap at an end of the run, a packet with the right number belongs to another run.
        let has_first = self.gaps.first().is_none_or(|gap| first < gap.first);
        let mut from_ns = earliest(GapTimes::beginning_with, first).filter(|_| has_first).unwrap_or(begin_ns);
        for gap in &self.gaps {
            let before_ns =
                earliest(GapTimes::ending_before, gap.first).filter(|_| first < gap.first).unwrap_or(from_ns);
            let after_ns = earliest(GapTimes::beginning_with, gap.last + 1)
                .filter(|_| gap.last + 1 < self.next)
                .unwrap_or(before_ns);
            let lost = span(Cause::LostOnAllSides, (before_ns, after_ns), (gap.first, gap.last));
            let is_full = spans.len() >= SPANS_MAX;
            match spans.last_mut().filter(|last| is_full && side_of(last) == side_of(&lost)) {
                Some(last) => {
                    last.last = lost.last;
                    last.to_ns = last.to_ns.max(lost.to_ns);
                    last.messages = last.messages.zip(lost.messages).map(|(own, more)| own + more);
                    last.detail.replace_range(.., "several gaps");
                }
                None => {
                    spans.extend(
                        (first < gap.first)
                            .then(|| span(Cause::Complete, (from_ns, before_ns), (first, gap.first - 1))),
                    );
                    spans.push(lost);
                }
            }
            first = gap.last + 1;
            from_ns = after_ns;
        }
        if first < self.next {
            let last_ns = earliest(GapTimes::ending_before, self.next).unwrap_or(from_ns);
            spans.push(span(Cause::Complete, (from_ns, last_ns), (first, self.next - 1)));
        }
        if let Some(oldest) = spans.first_mut().filter(|_| self.unlisted > 0) {
            oldest.cause = Cause::LostOnAllSides;
            oldest.messages = Some(self.unlisted);
            oldest.detail = "several gaps".into();
        }
        spans
    }
}
