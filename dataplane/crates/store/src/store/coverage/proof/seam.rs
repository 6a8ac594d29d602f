//! The times before, between and behind the sessions of one channel. Only a first number or an end mark can prove them.

use super::calendar::Calendar;
use super::channels::Line;
use super::facts::heartbeat_ns;
use super::session::Session;
use super::times::{ALWAYS, TimeSet, Times, dates_of};
use crate::store::coverage::report::{Cause, Span};
use crate::units::NANOS_PER_SECOND;

pub(super) const NO_CAPTURE: &str = "no capture has this time";
/// The timeout of a channel whose configuration the store does not have: the lowest default.
const TIMEOUT_NS: i64 = 10 * NANOS_PER_SECOND;
/// With the default `flush`, a running capture has written a packet and its marks after this time.
const WRITTEN_AFTER_NS: i64 = 3 * NANOS_PER_SECOND;
/// A seam with more periods of the hours gets one span for all.
const PERIODS_MAX: usize = 16;

#[derive(Clone, Copy)]
struct Seam<'a> {
    before: Option<&'a Session>,
    after: Option<&'a Session>,
}

impl Seam<'_> {
    fn times(self) -> Times {
        let from = self.before.map_or(i64::MIN, |before| before.times.1);
        let to = self.after.map_or(i64::MAX, |after| after.times.0);
        // Sessions can overlap. The old one can repeat its end mark, or the clock was set back.
        if self.has_end_mark() { (from.min(to), to) } else { (from.min(to), from.max(to)) }
    }

    fn has_end_mark(self) -> bool {
        self.before.is_some_and(|before| before.end_ns.is_some())
    }

    /// Why no mark proves it.
    fn doubt(self) -> &'static str {
        match (self.before, self.after) {
            (None, None) => "the channel has no packet with a number",
            (None, Some(_)) => "no earlier packet shows that the channel had sent nothing",
            _ if self.has_end_mark() => "the channel has no packet since its last end mark",
            (Some(before), Some(after)) if before.id == after.id => {
                "the numbers begin again, so sluice cannot judge the end of the earlier run"
            }
            (Some(before), _) if before.lacks_end_mark() => "the packets stop before the end mark",
            (Some(before), _) if before.keeps_marks => {
                "the packets stop, and sluice cannot judge the end: this protocol has no end mark"
            }
            (Some(_), _) => "the store has no marks of this stream, so sluice cannot judge the end",
        }
    }

    fn span(self, cause: Cause, times: Times, detail: &str) -> Span {
        let stream = self.before.or(self.after).map(|session| session.key.clone());
        Span { stream, ..Span::during(cause, times, detail.into()) }
    }
}

pub(super) struct Seams<'a> {
    pub line: &'a Line,
    pub calendar: &'a Calendar,
    /// The channel is expected, and its feed is open.
    pub due: &'a TimeSet,
    pub captured: &'a TimeSet,
    pub asked: Times,
    pub kept_from: Option<i64>,
    pub is_running: bool,
}

impl<'a> Seams<'a> {
    /// The asked times that lack a proof. At the edges of a cut file, it shortens `asked`.
    pub(super) fn judge(&mut self, is_between_packets: bool) -> Vec<Span> {
        if !is_between_packets {
            self.allow_cuts();
        }
        let mut spans = Vec::new();
        for seam in self.all() {
            // What a repair has left in pruned time is not the beginning of a live store.
            let is_start = self.asked.0 == i64::MIN && !is_between_packets && self.begins_in_pruned_time(seam);
            let seam = if is_start && seam.after.is_some() { Seam { before: None, ..seam } } else { seam };
            let is_edge = seam.before.is_none() || seam.after.is_none();
            spans.extend(match (seam.before, seam.after) {
                (None, Some(_)) if is_between_packets && self.asked.0 != i64::MIN => {
                    self.missing(seam).unwrap_or_default()
                }
                (Some(last), None) if is_between_packets => self.early_end(seam, last),
                _ if is_between_packets && is_edge => Vec::new(),
                (None, None) => self.without_packets(seam),
                (None, Some(first)) if self.asked.0 == i64::MIN => self.whole_start(seam, first),
                (Some(last), None) if self.asked.1 == i64::MAX => self.whole_end(seam, last),
                (Some(before), Some(after)) if self.asked == ALWAYS => self.whole_change(seam, before, after),
                _ => self.of_asked_time(seam),
            });
        }
        spans.retain(|span| span.from_ns <= self.asked.1 && self.asked.0 <= span.to_ns);
        assert!(spans.iter().all(|span| span.from_ns <= span.to_ns), "no span ends before it begins");
        spans
    }

    /// The whole dates behind end marks that the question leaves out, up to `until_ns`.
    pub(super) fn skipped_dates(&self, until_ns: i64) -> Vec<Times> {
        let seams = self.all().filter(|seam| self.asked == ALWAYS && seam.has_end_mark());
        let dates = seams.map(Seam::times).map(|(from, to)| {
            let end = if to == i64::MAX { dates_of((until_ns, until_ns)).1 } else { dates_of((to, to)).0 };
            (dates_of((from, from)).1, end)
        });
        dates.filter(|&dates| dates.0 < dates.1 && self.calendar.without_hours.meets(dates)).collect()
    }

    fn all(&self) -> impl Iterator<Item = Seam<'a>> + use<'a> {
        let sessions = &self.line.sessions[..];
        (0..=sessions.len()).map(move |nth| Seam { before: sessions[..nth].last(), after: sessions.get(nth) })
    }

    /// A file that was cut at an edge of the asked time has no packet beyond it. It may lack one heartbeat interval there.
    fn allow_cuts(&mut self) {
        let (from, to) = self.asked;
        for seam in self.all() {
            let (last_ns, first_ns) = seam.times();
            let is_cut = |edge_ns: i64, packet_ns: i64| {
                (last_ns..=first_ns).contains(&edge_ns)
                    && (from..=to).contains(&packet_ns)
                    && edge_ns.abs_diff(packet_ns) <= heartbeat_ns(&self.line.protocol).unsigned_abs()
                    && !self.captured.meets((edge_ns, edge_ns))
                    && !self.line.watched.meets((packet_ns, packet_ns))
                    && !self.of_asked_time(seam).is_empty()
            };
            if seam.after.is_some() && is_cut(from, first_ns) {
                self.asked.0 = first_ns;
            } else if seam.before.is_some() && is_cut(to, last_ns) {
                self.asked.1 = last_ns;
            }
        }
    }

    fn of_asked_time(&self, seam: Seam<'_>) -> Vec<Span> {
        self.missing(seam).unwrap_or_else(|| self.name_causes(seam, &self.unproved(seam)))
    }

    /// `Some` if numbers are missing in a seam, with their span if they can lie in the asked time. No mark proves such a seam.
    fn missing(&self, seam: Seam<'_>) -> Option<Vec<Span>> {
        let after = seam.after?;
        let same = seam.before.filter(|before| before.id == after.id && before.end_ns.is_none());
        let (span, possible) = match same {
            Some(before) if before.next == after.first => return None,
            _ if self.is_cut_by_retention(seam) => return None,
            Some(before) if before.next < after.first && before.busy.is_some() => {
                let span = Span::during(Cause::NotRunning, seam.times(), NO_CAPTURE.into());
                (span.with_numbers(&before.key, (before.next, after.first - 1)), TimeSet::one(seam.times()))
            }
            _ if !after.is_late() => return None,
            _ => {
                let mut possible = self.due.within(seam.times());
                if possible.hull().is_none() {
                    // Hours excuse silence, but no missing number.
                    possible = TimeSet::one((after.times.0, after.times.0));
                }
                let (from, to) = possible.hull()?;
                let from = if seam.before.is_none() { from.max(self.asked.0).min(to) } else { from };
                (late_start(after, (from, to)), possible)
            }
        };
        Some(Vec::from_iter(possible.meets(self.asked).then_some(span)))
    }

    fn is_cut_by_retention(&self, seam: Seam<'_>) -> bool {
        self.begins_in_pruned_time(seam) && seam.after.is_some_and(|after| !after.has_beginning)
    }

    /// Imports are pruned in their own order, so their times do not show this.
    fn begins_in_pruned_time(&self, seam: Seam<'_>) -> bool {
        let is_live = !self.line.watches.is_empty();
        self.kept_from.is_some_and(|from| seam.before.is_none_or(|before| is_live && before.times.1 < from))
    }

    /// The due time of a seam that its marks do not prove.
    fn unproved(&self, seam: Seam<'_>) -> TimeSet {
        let mut proved = Vec::new();
        let end_ns = seam.before.and_then(|before| before.end_ns);
        if let Some((before, end_ns)) = seam.before.zip(end_ns) {
            proved.extend(self.calendar.period_at(end_ns).or(before.whole_date()));
        }
        // Without a session id or an end mark, a first number can be a failover in the middle of a day.
        if let Some(after) = seam.after.filter(|after| after.has_first_number())
            && (after.has_session_id() || end_ns.is_some())
        {
            let first_ns = after.times.0;
            let common_date = Some(dates_of((first_ns, first_ns))).filter(|date| end_ns >= Some(date.0));
            let day = self.calendar.period_at(first_ns).or(common_date).or(after.whole_date());
            let has_open_run =
                |day: &Times| end_ns.is_none() && seam.before.is_some_and(|before| before.times.1 >= day.0);
            proved.extend(day.filter(|day| !has_open_run(day)));
        }
        self.due.within(seam.times()).without(&TimeSet::of(proved))
    }

    /// Tells unproved time with a capture from that without one.
    fn name_causes(&self, seam: Seam<'_>, unproved: &TimeSet) -> Vec<Span> {
        let unproved = unproved.within(self.asked);
        // The marks that an earlier release did not keep could have proved these days.
        let ends = seam.before.map(|before| (before, before.times.1)).into_iter();
        let ends =
            ends.chain(seam.after.map(|after| (after, after.times.0))).filter(|(session, _)| !session.keeps_marks);
        let unknown = TimeSet::of(ends.map(|(_, ns)| self.calendar.day_at(ns)));
        let absent = unproved.without(self.captured).without(&unknown);
        let mut spans = spans_of(seam, Cause::NotProved, &unproved.without(&absent), seam.doubt());
        spans.extend(spans_of(seam, Cause::NotRunning, &absent, NO_CAPTURE));
        spans
    }

    fn timeout_ns(&self, at_ns: i64) -> i64 {
        let default_ns = TIMEOUT_NS.max(3 * heartbeat_ns(&self.line.protocol));
        self.line.terms_at(at_ns).map_or(default_ns, |terms| terms.timeout_ns)
    }

    /// An imported channel has stopped while others went on. A live capture notes such a silence itself.
    fn early_end(&self, seam: Seam<'_>, last: &Session) -> Vec<Span> {
        let silence = self.unproved(seam).and(self.captured);
        let is_long = silence.length() > self.timeout_ns(last.times.1) && !self.is_running;
        let is_asked = !seam.has_end_mark() || self.asked.1 != i64::MAX;
        let counts = is_long && is_asked && last.keeps_marks && self.line.watches.is_empty();
        if counts { self.name_causes(seam, &silence) } else { Vec::new() }
    }

    fn without_packets(&self, seam: Seam<'_>) -> Vec<Span> {
        let watched = self.line.watched.hull().expect("a channel has a packet, or was configured");
        let from = if self.asked.0 == i64::MIN { watched.0 } else { self.asked.0 };
        let to = if self.asked.1 == i64::MAX { watched.1 } else { self.asked.1 };
        self.name_causes(seam, &self.due.within((from, to)))
    }

    /// The question has no beginning. A live store then begins at its first start, or where retention ends.
    fn whole_start(&self, seam: Seam<'_>, first: &Session) -> Vec<Span> {
        let first_ns = first.times.0;
        let is_pruned = !self.line.watches.is_empty() && Some(first_ns) < self.kept_from;
        if is_pruned || self.is_cut_by_retention(seam) {
            return Vec::new();
        }
        let start_ns = self.line.watched.hull().map(|watched| watched.0);
        let start_ns = start_ns.filter(|&start_ns| !self.line.has_data_before(start_ns));
        let Some(begin_ns) = start_ns.max(self.kept_from.filter(|&from| from <= first_ns.saturating_add(1))) else {
            let at_ns = first_ns.min(self.asked.1);
            return Vec::from_iter(first.is_late().then(|| late_start(first, (at_ns, at_ns))));
        };
        let mut silence = self.due.within((begin_ns, first_ns));
        if first.has_first_number() {
            let day = TimeSet::one(self.calendar.day_at(first_ns));
            silence = silence.without(&day).without(&self.calendar.without_hours);
        }
        if silence.length() > self.timeout_ns(first_ns) { self.name_causes(seam, &silence) } else { Vec::new() }
    }

    /// The question has no times. Without hours, it does not ask for the time between two whole sessions.
    fn whole_change(&self, seam: Seam<'_>, before: &Session, after: &Session) -> Vec<Span> {
        let (from, to) = seam.times();
        let day_end_ns = self.calendar.day_at(from).1;
        let begins_again = after.first < before.next && to > day_end_ns;
        let lacks_end = before.lacks_end_mark() && (before.id != after.id || begins_again);
        let rest_of_day = (from, to.min(day_end_ns));
        let mut spans = self.missing(seam).unwrap_or_else(|| {
            let unproved = self.unproved(seam);
            let in_hours = unproved.without(&self.calendar.without_hours);
            if lacks_end {
                return self.name_causes(seam, &in_hours.without(&TimeSet::one(rest_of_day)));
            }
            let mut spans = self.name_causes(seam, &in_hours);
            if !seam.has_end_mark() {
                spans.extend(spans_of(seam, Cause::NotProved, &unproved.without(&in_hours), seam.doubt()));
            }
            spans
        });
        spans.extend(lacks_end.then(|| end_missing(seam, before, rest_of_day)));
        spans
    }

    /// The question has no end. A running store then ends at the channel's newest packet.
    fn whole_end(&self, seam: Seam<'_>, last: &Session) -> Vec<Span> {
        let last_ns = last.times.1;
        let watch = self.line.watches.last();
        let until_ns = watch.map_or(last_ns, |watch| watch.times.1.max(last_ns));
        let mut silence = self.unproved(seam).within((last_ns, until_ns.max(self.asked.0)));
        if seam.has_end_mark() {
            // Live channels beside a silent one show that the feed is open, also without hours.
            let noted = self.line.silences.iter().map(Span::times);
            let open = TimeSet::of(noted.filter(|&(from, to)| to.saturating_sub(from) > self.timeout_ns(to)));
            silence = silence.without(&self.calendar.without_hours.without(&open));
        }
        let written_ns = last_ns.saturating_add(WRITTEN_AFTER_NS);
        let heard_ns = watch.map_or(last_ns, |watch| watch.last_packet_ns.clamp(last_ns, written_ns));
        let timeout_ns = self.timeout_ns(until_ns);
        let is_closed = self.calendar.period_at(last_ns).is_some_and(|period| period.1 < until_ns);
        let is_over = !self.is_running || (is_closed && until_ns.saturating_sub(heard_ns) > timeout_ns);
        if is_over && last.lacks_end_mark() {
            return vec![end_missing(seam, last, (last_ns, silence.hull().map_or(last_ns, |silence| silence.1)))];
        }
        if !is_over && silence.within((heard_ns, i64::MAX)).length() <= timeout_ns {
            return Vec::new();
        }
        if seam.has_end_mark() {
            self.name_causes(seam, &silence)
        } else {
            spans_of(seam, Cause::NotProved, &silence, seam.doubt())
        }
    }
}

fn spans_of(seam: Seam<'_>, cause: Cause, times: &TimeSet, detail: &str) -> Vec<Span> {
    let hull = times.hull();
    let ranges = if times.ranges().len() > PERIODS_MAX { hull.as_slice() } else { times.ranges() };
    ranges.iter().map(|&times| seam.span(cause, times, detail)).collect()
}

fn end_missing(seam: Seam<'_>, session: &Session, times: Times) -> Span {
    seam.span(
        Cause::EndMissing,
        times,
        &format!("the packets stop before number {}, without an end mark", session.next),
    )
}

/// A gap at the beginning of a session has a span of its own, so this one leaves out its numbers.
fn late_start(session: &Session, times: Times) -> Span {
    let span = Span::during(Cause::LateStart, times, "the session began before its first packet here".into());
    match session.rules.filter(|rules| rules.first_number < session.first) {
        Some(rules) => span.with_numbers(&session.key, (rules.first_number, session.first - 1)),
        None => Span { stream: Some(session.key.clone()), ..span },
    }
}
