//! A run with its marks. Runs that a pause or an import has split become one again.

use sluice_base::wire::framing::lags::lag_ns;
use sluice_base::wire::framing::marks::{Lag, Point};
use sluice_runtime::values::day::DAY_NS;

use super::facts::{Rules, Run};
use crate::cause::Cause;
use crate::coverage::report::Span;
use crate::coverage::time_range::TimeRange;
use crate::{parse_key, session_key, without_run};

/// Longer than a night. After a whole day, a new numbering without a session id can be at the same number by chance.
const PAUSE_NS_MAX: i64 = DAY_NS / 24 * 20;
/// The longest time between two heartbeats of any protocol. A longer pause can hide a restart behind a rollover.
const ROLLOVER_PAUSE_NS_MAX: u64 = 60 * sluice_base::units::NANOS_PER_SECOND as u64;

/// Between its first and its last packet, all time is proved but that of its gaps.
#[derive(Debug)]
pub(super) struct Session {
    /// That of its first run.
    pub key: String,
    /// Those of its further runs.
    pub joined_keys: Vec<String>,
    /// Its name without the number of its channel. An import can give the same groups another number.
    pub id: String,
    /// `None` for a ring, and for numbers of a user's program. They can begin anywhere.
    pub rules: Option<Rules>,
    /// Its writer would have kept an end mark.
    pub keeps_marks: bool,
    /// It has the numbers from `first` on, below `next`.
    pub first: u64,
    pub next: u64,
    /// Of its first and its last packet.
    pub times: TimeRange,
    /// Of its first and its last message, if it has one.
    pub busy: Option<TimeRange>,
    /// It begins with a gap, so no packet shows when `first` was sent.
    pub begins_with_gap: bool,
    /// The record of its beginning is there.
    pub has_beginning: bool,
    /// The time of its end mark.
    pub end_ns: Option<i64>,
    pub spans: Vec<Span>,
}

fn is_gap(span: &Span) -> bool {
    matches!(span.cause, Cause::LostOnAllSides | Cause::NotRunning)
}

/// Without a session id, a new numbering that is first heard at a higher number looks like a gap in the old one.
/// If that gap begins at an end mark, the numbers behind it belong to another day, or to test data.
pub(super) fn split_at_end_marks(mut run: Run) -> Vec<Run> {
    let mut runs = Vec::new();
    let follows_end = |run: &Run, span: &Span| is_gap(span) && run.ends.iter().any(|end| Some(end.next) == span.first);
    while run.rules.is_some_and(|rules| !rules.has_session_id)
        && let Some(at) = run.spans.iter().rposition(|span| follows_end(&run, span)).filter(|&at| at > 0)
    {
        let spans = run.spans.split_off(at + 1);
        let base = run.spans.pop().and_then(|gap| gap.last?.checked_add(1));
        // A session keeps only the marks of its own numbers.
        let Run { key, rules, heartbeats, ends, lags, .. } = &run;
        let (key, heartbeats, ends) = (key.clone(), heartbeats.clone(), ends.clone());
        runs.push(Run { key, groups: Vec::new(), rules: *rules, base, spans, heartbeats, ends, lags: lags.clone() });
    }
    runs.push(run);
    runs
}

impl Session {
    /// Without a session id, the heartbeats of each morning are equal. So those of an earlier day are a session of their own.
    pub(super) fn all_of(mut run: Run) -> impl Iterator<Item = Session> {
        let opening = run.heartbeats.iter().filter(|point| Some(point.next) == run.base).map(|point| point.at_ns);
        let mut times = Vec::from_iter(opening.chain(run.spans.first().map(|span| span.from_ns)));
        times.sort_unstable();
        let pause = times.windows(2).rfind(|two| two[1].saturating_sub(two[0]) > PAUSE_NS_MAX);
        // In the middle of a numbering that lasts for days, a heartbeat is not that of a morning.
        let lasts_for_days = parse_key(&run.key).is_some_and(|(session, _)| !session.protocol.is_daily());
        let can_repeat =
            |rules: Rules| !rules.has_session_id && (!lasts_for_days || run.base <= Some(rules.first_number));
        let earlier = pause.filter(|_| run.rules.is_some_and(can_repeat)).map(|pause| {
            run.heartbeats.retain(|point| point.at_ns > pause[0]);
            let heartbeats = Vec::from_iter(run.base.map(|next| Point { next, at_ns: times[0] }));
            Run { key: run.key.clone(), rules: run.rules, base: run.base, heartbeats, ..Run::default() }
        });
        earlier.into_iter().chain([run]).filter_map(Session::of)
    }

    /// `None` for a run without a packet.
    fn of(run: Run) -> Option<Session> {
        let Run { key, rules, base, mut spans, mut heartbeats, mut ends, mut lags, .. } = run;
        let first = spans.first().and_then(|span| span.first).or(base)?;
        let next = spans.last().and_then(|span| span.last).map_or(first, |last| last.saturating_add(1));
        // A mark can reach the disk before the messages that it follows, and can outlive them.
        ends.retain(|end| end.next == next);
        heartbeats.retain(|point| (first..=next).contains(&point.next));
        if let Some(reset) = spans.last().filter(|_| next == 1 && rules.is_some_and(|rules| !rules.has_session_id)) {
            // The run has only its reset, which is message 0. The heartbeats of the next morning have the same number.
            heartbeats.retain(|point| point.at_ns.saturating_sub(reset.to_ns) <= PAUSE_NS_MAX);
        }
        heartbeats.extend(&ends);
        heartbeats.sort_unstable();
        let opening = heartbeats.first().filter(|point| point.next == first);
        let mut begins_with_gap = false;
        let first_message_ns = spans.iter().find(|span| !is_gap(span)).map(|span| span.from_ns);
        if let Some(gap) = spans.first_mut().filter(|span| is_gap(span)) {
            begins_with_gap = opening.is_none();
            // The record of an imported gap has the time of the message before it, which can be the end of the previous day.
            // So a session begins with its own first packet, and the rule for a late start judges the time before that.
            let first_ns = heartbeats.first().map(|point| point.at_ns).into_iter().chain(first_message_ns).min();
            gap.from_ns = first_ns.unwrap_or(gap.from_ns);
            gap.to_ns = gap.to_ns.max(gap.from_ns);
        }
        if let Some(gap) = spans.last_mut().filter(|span| is_gap(span)) {
            gap.to_ns = heartbeats.last().map_or(gap.to_ns, |point| point.at_ns.max(gap.to_ns));
        }

        lags.sort_unstable();
        let last_lag_ns = spans.last().map_or(0, |span| lag_ns(&lags, next.saturating_sub(1), span.to_ns));
        for loss in spans.iter_mut().filter(|span| span.cause != Cause::Complete) {
            let lag_ns = lag_beside(loss, &lags);
            if is_gap(loss) {
                narrow(loss, &heartbeats);
            }
            loss.from_ns = loss.from_ns.saturating_sub(lag_ns);
        }

        let busy = spans.iter().map(Span::times).reduce(TimeRange::hull);
        let mut times =
            heartbeats.iter().map(|point| TimeRange::at(point.at_ns)).chain(busy).reduce(TimeRange::hull)?;
        if ends.is_empty() {
            // The last packet of a slow side proves nothing of what was sent while it travelled.
            let losses = spans.iter().filter(|span| span.cause != Cause::Complete);
            let known_ns = losses.map(|loss| loss.to_ns).fold(times.from_ns, i64::max);
            times.to_ns = times.to_ns.saturating_sub(last_lag_ns).max(known_ns);
        }
        Some(Session {
            keeps_marks: rules.is_some(),
            rules: rules.or_else(|| Rules::of_key(&key)),
            id: parse_key(&key)
                .map_or_else(|| without_run(&key).into(), |(session, _)| session_key(&session.in_group(0))),
            key,
            joined_keys: Vec::new(),
            first,
            next,
            times,
            busy,
            begins_with_gap,
            has_beginning: base == Some(first),
            end_ns: ends.iter().map(|end| end.at_ns).min(),
            spans,
        })
    }

    pub(super) fn name(&self) -> &str {
        without_run(&self.key)
    }

    pub(super) fn has_session_id(&self) -> bool {
        self.rules.is_some_and(|rules| rules.has_session_id)
    }

    /// The feed has sent numbers before its first packet.
    pub(super) fn is_late(&self) -> bool {
        self.begins_with_gap || self.rules.is_some_and(|rules| self.first > rules.first_number)
    }

    pub(super) fn has_first_number(&self) -> bool {
        self.rules.is_some() && !self.is_late()
    }

    /// Whether its protocol has an end mark.
    pub(super) fn has_marked_protocol(&self) -> bool {
        self.rules.is_some_and(|rules| rules.has_end_mark)
    }

    pub(super) fn lacks_end_mark(&self) -> bool {
        self.end_ns.is_none() && self.keeps_marks && self.has_marked_protocol()
    }

    /// The UTC date that has both its first number and its end mark.
    pub(super) fn whole_date(&self) -> Option<TimeRange> {
        let end_ns = self.end_ns.filter(|_| self.has_first_number())?;
        Some(TimeRange::at(end_ns).dates()).filter(|date| date.from_ns <= self.busy.unwrap_or(self.times).from_ns)
    }

    /// Whether the numbers and the times of a run continue this one.
    pub(super) fn is_continued_by(&self, later: &Session) -> bool {
        let is_near = self.has_session_id() || later.times.from_ns.saturating_sub(self.times.to_ns) <= PAUSE_NS_MAX;
        let is_after_end = self.end_ns.is_some() && !self.has_session_id() && later.busy.is_some();
        self.id == later.id && later.first == self.next && is_near && !is_after_end
    }

    /// Whether `other` has only heartbeats from the time in which this session waited for one of its messages.
    /// A repair can bring the first heartbeat of another host, which may have heard it a moment earlier.
    /// It can also continue this run beyond the heartbeats that a restarted capture has heard. Both runs are still one.
    pub(super) fn has_waited_with(&self, other: &Session, heartbeat_ns: i64) -> bool {
        let has_only_heartbeats = other.busy.is_none() && other.end_ns.is_none();
        let is_before_message = self.busy.is_some_and(|busy| match other.first == self.first {
            true => other.times.to_ns <= busy.from_ns.saturating_add(heartbeat_ns),
            // Even a moment after the last message, a lower number can be that of a restart.
            false => (self.first..self.next).contains(&other.first) && busy.hull(other.times) == busy,
        });
        self.id == other.id && has_only_heartbeats && is_before_message
    }

    /// A repair can store a lost morning as a run of its own, although the later run has a gap for these numbers.
    /// If the earlier run ends exactly at the end of that gap, both continue each other, and nothing is missing.
    pub(super) fn drop_gap_filled_by(&mut self, earlier: &Session) {
        let after_gap = self.spans.first().filter(|_| self.begins_with_gap).and_then(|gap| gap.last?.checked_add(1));
        if after_gap != Some(earlier.next) || earlier.first > self.first || self.spans.len() < 2 {
            return;
        }
        let first = std::mem::replace(&mut self.first, earlier.next);
        if earlier.is_continued_by(self) {
            self.spans.remove(0);
            self.begins_with_gap = is_gap(&self.spans[0]);
            self.busy = self.spans.iter().map(Span::times).reduce(TimeRange::hull);
        } else {
            self.first = first;
        }
    }

    /// Whether a later run has the same numbering, and numbers are missing between both.
    pub(super) fn is_resumed_by(&self, later: &Session) -> bool {
        self.id == later.id && self.end_ns.is_none() && self.busy.is_some() && self.next < later.first
    }

    /// Whether this run reaches the sequence number 4,294,967,295, and `later` continues with the protocol's first number.
    /// The 32-bit counter has then rolled over, so no message is missing between the two runs.
    pub(super) fn rolls_over_to(&self, later: &Session) -> bool {
        // A packet that spans the rollover has the first numbers of the later run.
        let carried = self.next.checked_sub(1 << 32).filter(|&carried| carried <= u64::from(u8::MAX));
        let next = carried.zip(later.rules).map(|(carried, rules)| rules.first_number + carried);
        let is_at_once = later.times.from_ns.abs_diff(self.times.to_ns) <= ROLLOVER_PAUSE_NS_MAX;
        self.id == later.id
            && self.end_ns.is_none()
            && Some(later.first) <= next
            && !later.begins_with_gap
            && is_at_once
    }

    pub(super) fn append(&mut self, mut later: Session) {
        assert_eq!(later.first, self.next, "no number is missing between joined runs");
        if let Some(gap) = later.spans.first_mut().filter(|_| later.begins_with_gap) {
            gap.from_ns = gap.from_ns.min(self.times.to_ns);
        }
        if later.next > self.next {
            self.end_ns = None;
            self.keeps_marks = later.keeps_marks;
        }
        self.end_ns = self.end_ns.or(later.end_ns);
        self.rules = self.rules.or(later.rules);
        self.next = later.next;
        self.times = self.times.hull(later.times);
        self.busy = self.busy.into_iter().chain(later.busy).reduce(TimeRange::hull);
        self.spans.append(&mut later.spans);
        self.joined_keys.push(later.key);
    }
}

/// How late the packets on either side of a loss can have come. Its messages can have been sent so much earlier.
fn lag_beside(loss: &Span, lags: &[Lag]) -> i64 {
    let before = loss.first.map_or(0, |first| lag_ns(lags, first, loss.from_ns));
    let after = loss.last.map_or(0, |last| lag_ns(lags, last.saturating_add(1), loss.to_ns));
    before.max(after)
}

/// Shortens the time of a gap to that between the heartbeats beside it. `points` are sorted.
fn narrow(gap: &mut Span, points: &[Point]) {
    let before = points[..points.partition_point(|point| Some(point.next) <= gap.first)].last();
    let after = points.get(points.partition_point(|point| Some(point.next) <= gap.last));
    let inside = |point: &Point| Some(point.at_ns).filter(|ns| (gap.from_ns..=gap.to_ns).contains(ns));
    let from = before.and_then(inside).unwrap_or(gap.from_ns);
    let to = after.and_then(inside).unwrap_or(gap.to_ns);
    // A slow side can bring an earlier heartbeat later.
    if from <= to {
        gap.from_ns = from;
        gap.to_ns = to;
    }
}
