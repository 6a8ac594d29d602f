//! The times before, between and behind the sessions of one channel. Only a first number or an end mark can prove them.

use sluice_base::units::NANOS_PER_SECOND;

use super::calendar::Calendar;
use super::channels::Channel;
use super::day_end::{NO_MARKS, end_missing};
use super::facts::{Question, heartbeat_ns};
use super::session::Session;
use super::time_set::TimeSet;
use crate::cause::Cause;
use crate::coverage::report::{Reason, Span};
use crate::coverage::time_range::TimeRange;

pub const NO_CAPTURE: &str = "no capture has this time";
/// With the default `flush`, a running capture has written a packet and its marks after this time.
const WRITTEN_AFTER_NS: i64 = 3 * NANOS_PER_SECOND;
/// A boundary with more periods of the hours gets one span for all.
const PERIODS_MAX: usize = 16;

#[derive(Clone, Copy)]
struct Boundary<'a> {
    before: Option<&'a Session>,
    after: Option<&'a Session>,
}

impl Boundary<'_> {
    fn times(self) -> TimeRange {
        let last_ns = self.before.map(|before| before.times.to_ns);
        let first_ns = self.after.map(|after| after.times.from_ns);
        let TimeRange { from_ns, to_ns } = TimeRange::between(last_ns, first_ns);
        // Sessions can overlap. The old one can repeat its end mark, or the clock was set back.
        let end_ns = if self.has_end_mark() { to_ns } else { from_ns.max(to_ns) };
        TimeRange::new(from_ns.min(to_ns), end_ns)
    }

    fn has_end_mark(self) -> bool {
        self.before.is_some_and(|before| before.end_ns.is_some())
    }

    /// The spans of some of its times, with the reason why no mark proves them.
    fn not_proved(self, times: &TimeSet) -> Vec<Span> {
        let mut reason = None;
        let detail = match (self.before, self.after) {
            (None, None) => "the channel has no packet with a number",
            (None, Some(_)) => "no earlier packet shows that the channel had sent nothing",
            _ if self.has_end_mark() => "the channel has no packet since its last end mark",
            (Some(before), Some(after)) if before.id == after.id => {
                reason = Some(Reason::NumbersRestart);
                "the sequence numbers restart, so sluice cannot check the end of the earlier run"
            }
            (Some(before), _) if before.lacks_end_mark() => "the packets stop before the end mark",
            (Some(before), _) if before.keeps_marks => {
                "the packets stop, and sluice cannot check the end: this protocol has no end mark"
            }
            (Some(_), _) => NO_MARKS,
        };

        spans_of(self, Cause::NotProved, times, detail).into_iter().map(|span| span.because(reason)).collect()
    }

    fn span(self, cause: Cause, times: TimeRange, detail: &str) -> Span {
        let stream = self.before.or(self.after).map(|session| session.key.clone());
        Span { stream, ..Span::during(cause, times.into(), detail.into()) }
    }
}

pub(super) struct Boundaries<'a> {
    pub channel: &'a Channel,
    pub calendar: &'a Calendar,
    /// The channel is expected, and its feed is open.
    pub due: &'a TimeSet,
    pub captured: &'a TimeSet,
    pub asked: TimeRange,
    /// The time of the first packet of all channels.
    pub first_packet_ns: i64,
    pub kept_from: Option<i64>,
    pub is_running: bool,
    /// The times behind the last packets of days that lack their end. They have spans of their own.
    pub open_ends: &'a TimeSet,
    /// If the question is for a trading day: the times of the runs that lie wholly outside the hours, such as OPRA's test data.
    pub test_runs: Option<&'a TimeSet>,
}

impl<'a> Boundaries<'a> {
    /// The asked times that lack a proof.
    pub(super) fn judge(&self, question: &Question) -> Vec<Span> {
        let judge = |boundary: Boundary<'_>| match (boundary.before, boundary.after) {
            (None, Some(first)) if question.begins_with_data => self.late_among_others(boundary, first),
            (Some(last), None) if question.ends_with_data => self.early_end(boundary, last),
            (None, None) if question.is_between_packets() => Vec::new(),
            _ => self.judge_whole(boundary),
        };
        let mut spans = Vec::from_iter(self.all().flat_map(judge));
        spans.retain(|span| span.times().touches(self.asked));
        assert!(spans.iter().all(|span| span.from_ns <= span.to_ns), "no span ends before it begins");
        spans
    }

    /// The question begins with the data. A channel's missing first numbers count only if other channels began long before it.
    fn late_among_others(&self, boundary: Boundary<'_>, first: &Session) -> Vec<Span> {
        let first_ns = first.times.from_ns;
        let silence = self.due.within(TimeRange::new(self.first_packet_ns.min(first_ns), first_ns));
        if !self.asked.has_start() && silence.length_ns() <= self.channel.timeout_ns(first_ns) {
            return Vec::new();
        }

        let mut spans = self.missing(boundary).unwrap_or_default();
        for span in &mut spans {
            span.from_ns = span.from_ns.max(self.first_packet_ns).min(span.to_ns);
        }
        spans
    }

    /// Each asked time needs a proof, and a question without a start or an end asks for whole sessions.
    fn judge_whole(&self, mut boundary: Boundary<'_>) -> Vec<Span> {
        if !self.asked.has_start() && boundary.after.is_some() && self.begins_in_pruned_time(boundary) {
            // What a repair has left in pruned time is not the beginning of a live store.
            boundary.before = None;
        }
        match (boundary.before, boundary.after) {
            (Some(before), Some(after)) => self.between_sessions(boundary, before, after),
            (None, None) => self.without_packets(boundary),
            (None, Some(first)) if !self.asked.has_start() => self.whole_start(boundary, first),
            (Some(last), None) if !self.asked.has_end() => self.whole_end(boundary, last),
            _ => self.of_asked_time(boundary),
        }
    }

    fn between_sessions(&self, boundary: Boundary<'_>, before: &Session, after: &Session) -> Vec<Span> {
        if self.asked == TimeRange::ALWAYS {
            self.whole_change(boundary, before, after)
        } else {
            self.of_asked_time(boundary)
        }
    }

    /// The whole dates behind end marks that the question leaves out, up to `until_ns`.
    pub(super) fn skipped_dates(&self, until_ns: i64) -> Vec<TimeRange> {
        let boundaries = self.all().filter(|boundary| self.asked == TimeRange::ALWAYS && boundary.has_end_mark());
        let dates = boundaries.map(Boundary::times).map(|pause| {
            let date = |ns| TimeRange::at(ns).dates();
            let end_ns = pause.end().map_or(date(until_ns).to_ns, |first_ns| date(first_ns).from_ns);
            TimeRange::new(date(pause.from_ns).to_ns, end_ns)
        });
        dates.filter(|&dates| dates.has_length() && self.calendar.without_hours.overlaps(dates)).collect()
    }

    fn all(&self) -> impl Iterator<Item = Boundary<'a>> + use<'a> {
        let sessions = &self.channel.sessions[..];
        let all =
            (0..=sessions.len()).map(move |nth| Boundary { before: sessions[..nth].last(), after: sessions.get(nth) });
        all.filter(|boundary| {
            !boundary.before.zip(boundary.after).is_some_and(|(before, after)| before.rolls_over_to(after))
        })
    }

    /// A file that was cut at an edge of the asked time has no packet beyond it. It may lack one heartbeat interval there.
    /// This function then shortens `asked`.
    pub(super) fn allow_cuts(&mut self) {
        let asked = self.asked;
        // After a kill, the saved capture period ends shortly before the last packet.
        let capture_times = &self.channel.capture_times;
        let is_live =
            |ns: i64| capture_times.overlaps(TimeRange::new(ns.saturating_sub(WRITTEN_AFTER_NS), ns.saturating_add(1)));
        for boundary in self.all() {
            let TimeRange { from_ns: last_ns, to_ns: first_ns } = boundary.times();
            let is_cut = |edge_ns: i64, packet_ns: i64| {
                boundary.times().touches(TimeRange::at(edge_ns))
                    && asked.touches(TimeRange::at(packet_ns))
                    && edge_ns.abs_diff(packet_ns) <= heartbeat_ns(&self.channel.protocol).unsigned_abs()
                    && !self.captured.overlaps(TimeRange::at(edge_ns))
                    && !is_live(packet_ns)
                    && (!self.of_asked_time(boundary).is_empty()
                        || self.open_ends.within(boundary.times()).overlaps(asked))
            };
            if boundary.after.is_some() && is_cut(asked.from_ns, first_ns) {
                self.asked.from_ns = first_ns;
            } else if boundary.before.is_some() && is_cut(asked.to_ns, last_ns) {
                self.asked.to_ns = last_ns;
            }
        }
    }

    fn of_asked_time(&self, boundary: Boundary<'_>) -> Vec<Span> {
        self.missing(boundary).unwrap_or_else(|| self.name_causes(boundary, &self.unproved(boundary)))
    }

    /// `Some` if numbers are missing in a boundary, with their span if they can lie in the asked time. No mark proves such a boundary.
    fn missing(&self, boundary: Boundary<'_>) -> Option<Vec<Span>> {
        let after = boundary.after?;
        let same = boundary.before.filter(|before| before.id == after.id && before.end_ns.is_none());
        let first_packet = TimeRange::at(after.times.from_ns);
        let is_day = self.test_runs.is_some();
        let (span, possible) = match same {
            Some(before) if before.next == after.first => return None,
            // A day can begin with its first stored packet, behind the pruned time.
            _ if is_day && self.is_cut_by_retention(boundary) && after.is_late() && !self.is_test_data(after) => {
                let detail = "retention has deleted the beginning of the session";
                (boundary.span(Cause::Pruned, first_packet, detail), TimeSet::one(first_packet))
            }
            _ if self.is_cut_by_retention(boundary) => return None,
            Some(before) if before.is_resumed_by(after) => {
                let span = Span::during(Cause::NotRunning, boundary.times().into(), NO_CAPTURE.into())
                    .because(Reason::BetweenRuns);
                (span.with_numbers(&before.key, (before.next, after.first - 1)), TimeSet::one(boundary.times()))
            }
            _ if !after.is_late() || self.is_test_data(after) || self.ends_asked_day(boundary) => return None,
            _ => {
                let mut possible = self.due.within(boundary.times());
                let begins_in_closed_time = !self.calendar.open.overlaps(first_packet);
                if possible.is_empty() || (begins_in_closed_time && (is_day || boundary.before.is_some())) {
                    // Hours excuse silence, but no missing number.
                    possible = TimeSet::of(possible.ranges().iter().copied().chain([first_packet]));
                }
                let mut times = possible.hull()?;
                if boundary.before.is_none() {
                    times.from_ns = times.from_ns.max(self.asked.from_ns).min(times.to_ns);
                }
                (late_start(after, times), possible)
            }
        };
        let is_asked = possible.overlaps(self.asked) || (is_day && self.asked.touches(first_packet));
        // Before a pruned beginning, the rest of the boundary needs the usual proof.
        (is_asked || span.cause != Cause::Pruned).then(|| Vec::from_iter(is_asked.then_some(span)))
    }

    fn is_test_data(&self, session: &Session) -> bool {
        self.test_runs.is_some_and(|runs| runs.overlaps(TimeRange::at(session.times.from_ns)))
    }

    /// Whether the asked day has its end mark, and the next session belongs to a later day with all that it lacks.
    fn ends_asked_day(&self, boundary: Boundary<'_>) -> bool {
        let end = boundary.before.and_then(|before| before.end_ns).map(TimeRange::at);
        self.test_runs.is_some()
            && end.is_some_and(|end| self.asked.touches(end))
            && boundary.times().to_ns > self.asked.to_ns
    }

    fn is_cut_by_retention(&self, boundary: Boundary<'_>) -> bool {
        self.begins_in_pruned_time(boundary) && boundary.after.is_some_and(|after| !after.has_beginning)
    }

    /// Imports are pruned in their own order, so their times do not show this.
    fn begins_in_pruned_time(&self, boundary: Boundary<'_>) -> bool {
        let is_live = self.channel.is_live();
        self.kept_from.is_some_and(|from| boundary.before.is_none_or(|before| is_live && before.times.to_ns < from))
    }

    /// The due time of a boundary that its marks do not prove.
    fn unproved(&self, boundary: Boundary<'_>) -> TimeSet {
        let mut proved = Vec::new();
        let end_ns = boundary.before.and_then(|before| before.end_ns);
        if let Some((before, end_ns)) = boundary.before.zip(end_ns) {
            proved.extend(self.calendar.period_of(before, end_ns).or(before.whole_date()));
        }
        // Without a session id or an end mark, a first number can be a failover in the middle of a day.
        if let Some(after) = boundary.after.filter(|after| after.has_first_number())
            && (after.has_session_id() || end_ns.is_some())
        {
            let first_ns = after.times.from_ns;
            let common_date = Some(TimeRange::at(first_ns).dates()).filter(|date| end_ns >= Some(date.from_ns));
            let day = self.calendar.period_of(after, first_ns).or(common_date).or(after.whole_date());
            let has_open_run = |day: &TimeRange| {
                end_ns.is_none() && boundary.before.is_some_and(|before| before.times.to_ns >= day.from_ns)
            };
            proved.extend(day.filter(|day| !has_open_run(day)));
        }
        self.due.within(boundary.times()).without(&TimeSet::of(proved))
    }

    /// Tells unproved time with a capture from that without one.
    fn name_causes(&self, boundary: Boundary<'_>, unproved: &TimeSet) -> Vec<Span> {
        let unproved = unproved.within(self.asked);
        // The marks that an earlier release did not keep could have proved these days.
        let ends = boundary.before.map(|before| (before, before.times.to_ns)).into_iter();
        let ends = ends
            .chain(boundary.after.map(|after| (after, after.times.from_ns)))
            .filter(|(session, _)| !session.keeps_marks);
        let unknown = TimeSet::of(ends.map(|(_, ns)| self.calendar.day_at(ns)));
        let absent = unproved.without(self.captured).without(&unknown);
        let doubtful = unproved.without(&absent).without(self.open_ends);
        let mut spans = boundary.not_proved(&doubtful);
        spans.extend(spans_of(boundary, Cause::NotRunning, &absent, NO_CAPTURE));
        spans
    }

    /// An imported channel has stopped while others went on. A live capture notes such a silence itself.
    fn early_end(&self, boundary: Boundary<'_>, last: &Session) -> Vec<Span> {
        let silence = self.unproved(boundary).and(self.captured);
        let is_long = silence.length_ns() > self.channel.timeout_ns(last.times.to_ns) && !self.is_running;
        let is_asked = !boundary.has_end_mark() || self.asked.has_end();
        let counts = is_long && is_asked && last.keeps_marks && !self.channel.is_live();
        if counts { self.name_causes(boundary, &silence) } else { Vec::new() }
    }

    fn without_packets(&self, boundary: Boundary<'_>) -> Vec<Span> {
        // A channel that only a list names is expected while the files have packets.
        let Some(capture_times) = self.channel.capture_times.hull().or(self.captured.hull()) else { return Vec::new() };
        let from_ns = self.asked.start().unwrap_or(capture_times.from_ns);
        let to_ns = self.asked.end().unwrap_or(capture_times.to_ns);
        self.name_causes(boundary, &self.due.within(TimeRange { from_ns, to_ns }))
    }

    /// The question has no beginning. A live store then begins at its first start, or where retention ends.
    fn whole_start(&self, boundary: Boundary<'_>, first: &Session) -> Vec<Span> {
        let first_ns = first.times.from_ns;
        let is_pruned = self.channel.is_live() && Some(first_ns) < self.kept_from;
        if is_pruned || self.is_cut_by_retention(boundary) {
            return Vec::new();
        }
        let start_ns = self.channel.capture_times.hull().map(|capture_times| capture_times.from_ns);
        let start_ns = start_ns.filter(|&start_ns| !self.channel.has_data_before(start_ns));
        let Some(begin_ns) = start_ns.max(self.kept_from.filter(|&from| from <= first_ns.saturating_add(1))) else {
            let at_ns = first_ns.min(self.asked.to_ns);
            return Vec::from_iter(first.is_late().then(|| late_start(first, TimeRange::at(at_ns))));
        };
        let mut silence = self.due.within(TimeRange::new(begin_ns, first_ns));
        if first.has_first_number() {
            let day = TimeSet::one(self.calendar.day_at(first_ns));
            silence = silence.without(&day).without(&self.calendar.without_hours);
        }
        if silence.length_ns() > self.channel.timeout_ns(first_ns) {
            self.name_causes(boundary, &silence)
        } else {
            Vec::new()
        }
    }

    /// The question has no times. Without hours, it does not ask for the time between two whole sessions.
    fn whole_change(&self, boundary: Boundary<'_>, before: &Session, after: &Session) -> Vec<Span> {
        let TimeRange { from_ns, to_ns } = boundary.times();
        let day_end_ns = self.calendar.day_at(from_ns).to_ns;
        let begins_again = after.first < before.next && to_ns > day_end_ns;
        let lacks_end = before.lacks_end_mark() && (before.id != after.id || begins_again);
        let rest_of_day = TimeRange::new(from_ns, to_ns.min(day_end_ns));
        let mut spans = self.missing(boundary).unwrap_or_else(|| {
            let unproved = self.unproved(boundary);
            let in_hours = unproved.without(&self.calendar.without_hours);
            if lacks_end {
                return self.name_causes(boundary, &in_hours.without(&TimeSet::one(rest_of_day)));
            }
            let mut spans = self.name_causes(boundary, &in_hours);
            if !boundary.has_end_mark() {
                spans.extend(boundary.not_proved(&unproved.without(&in_hours)));
            }
            spans
        });
        spans.extend(lacks_end.then(|| end_missing(before, rest_of_day)));
        spans
    }

    /// The question has no end. A running store then ends at the channel's newest packet.
    fn whole_end(&self, boundary: Boundary<'_>, last: &Session) -> Vec<Span> {
        let last_ns = last.times.to_ns;
        let period = self.channel.capture_periods.last();
        let until_ns = period.map_or(last_ns, |period| period.times.to_ns.max(last_ns));
        let mut silence = self.unproved(boundary).within(TimeRange::new(last_ns, until_ns.max(self.asked.from_ns)));
        if boundary.has_end_mark() {
            // Live channels beside a silent one show that the feed is open, also without hours.
            let noted = self.channel.silences.iter().map(Span::times);
            let open = TimeSet::of(noted.filter(|times| times.length_ns() > self.channel.timeout_ns(times.to_ns)));
            silence = silence.without(&self.calendar.without_hours.without(&open));
        }
        let written_ns = last_ns.saturating_add(WRITTEN_AFTER_NS);
        let heard_ns = period.map_or(last_ns, |period| period.last_packet_ns.clamp(last_ns, written_ns));
        let timeout_ns = self.channel.timeout_ns(until_ns);
        let is_closed = self.calendar.period_at(last_ns).is_some_and(|period| period.to_ns < until_ns);
        let is_over = !self.is_running || (is_closed && until_ns.saturating_sub(heard_ns) > timeout_ns);
        if is_over && last.lacks_end_mark() {
            let end_ns = silence.hull().map_or(last_ns, |silence| silence.to_ns);
            return vec![end_missing(last, TimeRange::new(last_ns, end_ns))];
        }
        if !is_over && silence.within(TimeRange::since(heard_ns)).length_ns() <= timeout_ns {
            return Vec::new();
        }
        if boundary.has_end_mark() { self.name_causes(boundary, &silence) } else { boundary.not_proved(&silence) }
    }

    /// The trading hours from the end of a live capture until a later close. The rules for an open end stop where this time begins.
    pub(super) fn after_capture(&self, close_ns: i64) -> Vec<Span> {
        let boundary = Boundary { before: self.channel.sessions.last(), after: None };
        let stop_ns = self.channel.capture_times.hull().map_or(i64::MIN, |times| times.to_ns);
        if stop_ns >= close_ns {
            return Vec::new();
        }

        // The saved period of a running capture ends shortly before the present.
        let missed = self.unproved(boundary).within(TimeRange::new(stop_ns, close_ns));
        if self.is_running && missed.length_ns() <= self.channel.timeout_ns(stop_ns) {
            return Vec::new();
        }
        self.name_causes(boundary, &missed)
    }
}

fn spans_of(boundary: Boundary<'_>, cause: Cause, times: &TimeSet, detail: &str) -> Vec<Span> {
    let hull = times.hull();
    let ranges = if times.ranges().len() > PERIODS_MAX { hull.as_slice() } else { times.ranges() };
    ranges.iter().map(|&times| boundary.span(cause, times, detail)).collect()
}

/// A gap at the beginning of a session has a span of its own, so this one leaves out its numbers.
fn late_start(session: &Session, times: TimeRange) -> Span {
    let span = Span::during(Cause::LateStart, times.into(), "the session began before its first packet here".into());
    match session.rules.filter(|rules| rules.first_number < session.first) {
        Some(rules) => span.with_numbers(&session.key, (rules.first_number, session.first - 1)),
        None => Span { stream: Some(session.key.clone()), ..span },
    }
}
