//! Gives each sequence of one stream exactly one state. No I/O.

use std::collections::BTreeMap;

use crate::cause::Cause;
use crate::coverage::judge::Run;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::ranges::around;
use crate::coverage::report::Span;
use crate::segments::holes::{DISORDER_NS, times_between};
use crate::streams::keys::can_recover;
use crate::streams::number_set::NumberSet;

/// What one fact says of some sequences.
#[derive(Clone, Debug)]
struct Claim {
    cause: Cause,
    kind: Kind,
    numbers: (u64, u64),
    times: (i64, i64),
    detail: Box<str>,
}

impl Claim {
    /// Takes the next claim in, if it only continues this one.
    fn join(&mut self, next: &Claim) -> bool {
        let joins = (self.cause, &self.detail) == (next.cause, &next.detail)
            && self.numbers.1.checked_add(1) == Some(next.numbers.0)
            && (self.cause != Cause::Complete || next.times.0 >= self.times.1.saturating_sub(DISORDER_NS));
        if joins {
            (self.numbers.1, self.times) = (next.numbers.1, around(self.times, next.times));
        }
        joins
    }

    /// Shortens the time of a gap to that between the nearest of these messages.
    fn narrow(&mut self, times: &BTreeMap<u64, i64>) {
        let (from_ns, to_ns) = self.times;
        let inside = |(_, &ns): (&u64, &i64)| (from_ns..=to_ns).contains(&ns).then_some(ns);
        let before_ns = times.range(..self.numbers.0).next_back().and_then(inside).unwrap_or(from_ns);
        let after_ns = times.range(self.numbers.1.saturating_add(1)..).next().and_then(inside).unwrap_or(to_ns);

        if before_ns <= after_ns {
            self.times = (before_ns, after_ns);
        }
    }

    /// Whether its times are those at which its messages came.
    fn is_timed(&self) -> bool {
        matches!(self.kind, Kind::Stored | Kind::Lost)
    }
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    claims: Vec<Claim>,
    /// Its groups and its marks.
    pub(crate) run: Run,
    /// The first sequence of each beginning.
    pub(super) bases: Vec<u64>,
    /// The capture times of some sequences that a damaged segment had. A repair brings them back as late fills,
    /// whose times prove nothing.
    former_times: BTreeMap<u64, i64>,
}

impl Stream {
    pub(super) fn claim(&mut self, cause: Cause, fact: &Fact<'_>, detail: &str) {
        let claim = Claim { cause, kind: fact.kind, numbers: fact.numbers, times: fact.times, detail: detail.into() };
        if !self.claims.last_mut().is_some_and(|last| last.kind == claim.kind && last.join(&claim)) {
            self.claims.reserve_exact(usize::from(self.claims.is_empty()));
            self.claims.push(claim);
        }
    }

    /// Takes a fact of the kind `Stored` from a damaged segment.
    pub(super) fn note_former(&mut self, fact: &Fact<'_>) {
        self.former_times.extend([(fact.numbers.0, fact.times.0), (fact.numbers.1, fact.times.1)]);
    }

    /// Whether two stored records have the same number.
    pub(super) fn repeats_numbers(&self) -> bool {
        if self.claims.len() < 2 {
            return false;
        }

        let stored = self.claims.iter().filter(|claim| claim.cause == Cause::Complete);
        let mut ranges = Vec::from_iter(stored.map(|claim| claim.numbers));
        ranges.sort_unstable();
        ranges.windows(2).any(|pair| pair[1].0 <= pair[0].1)
    }

    /// A fill can outlive its gap and the messages around it. It then lies below this number.
    fn lowest(&self) -> Option<u64> {
        self.claims.iter().filter(|claim| claim.kind != Kind::Filled).map(|claim| claim.numbers.0).min()
    }

    /// Drops such fills of pruned time. They would seem to be a session, and would prove the time between them.
    pub(super) fn forget_lone_fills(&mut self, kept_from: i64) {
        // A repaired morning has its own gap record, which goes with its fills.
        let timed = self.claims.iter().filter(|claim| claim.is_timed()).map(|claim| claim.numbers.0);
        let in_order = timed.min().unwrap_or(u64::MAX);
        let is_old_fill =
            |claim: &Claim| claim.kind == Kind::Filled && claim.numbers.1 < in_order && claim.times.1 < kept_from;
        let lowest = if self.claims.iter().any(is_old_fill) { in_order } else { self.lowest().unwrap_or(u64::MAX) };
        let had_claims = !self.claims.is_empty();
        self.claims.retain(|claim| claim.numbers.1 >= lowest || claim.times.1 >= kept_from);
        if had_claims && self.claims.is_empty() {
            // A repair of a stopped store has begun the stream again, behind its last number.
            self.bases.clear();
        }
    }

    /// The spans in the order of their sequences. `explain` gets the times of sequences that no fact names, and the cause behind them.
    pub(crate) fn spans(
        mut self,
        key: &str,
        explain: impl Fn((i64, i64), Cause) -> Option<(Cause, String)>,
    ) -> Vec<Span> {
        // A damaged fact can end before it begins. Its stream then has no order to check.
        let is_checked = cfg!(debug_assertions) && self.claims.iter().all(|claim| claim.numbers.0 <= claim.numbers.1);
        let lowest = self.lowest();
        self.claims.sort_by_key(|claim| (claim.cause, claim.kind == Kind::Filled));
        let (mut known, mut claims) = (NumberSet::default(), Vec::new());
        for claim in self.claims {
            claims.extend(known.absent(claim.numbers).into_iter().map(|numbers| Claim { numbers, ..claim.clone() }));
            known.add(claim.numbers);
        }
        claims.sort_unstable_by_key(|claim| claim.numbers);
        place_in_time(&mut claims);
        for gap in claims.iter_mut().filter(|claim| matches!(claim.kind, Kind::Gap | Kind::RestartGap)) {
            gap.narrow(&self.former_times);
        }
        if can_recover(key) {
            begin_losses_early(&mut claims);
        }
        let mut joined: Vec<Claim> = Vec::new();
        for claim in claims {
            if let Some(before) = joined.last().filter(|before| lowest.is_some_and(|lowest| before.numbers.1 >= lowest))
                && before.numbers.1 + 1 < claim.numbers.0
            {
                let numbers = (before.numbers.1 + 1, claim.numbers.0 - 1);
                let times = times_between(before.times.1, claim.times.0);
                let skipped = |(cause, detail): (Cause, String)| Claim {
                    cause,
                    kind: Kind::Gap,
                    numbers,
                    times,
                    detail: detail.into(),
                };
                let restart =
                    self.bases.contains(&claim.numbers.0).then(|| (Cause::NotRunning, "the stream began again".into()));
                let explained = explain(times, claim.cause);
                joined.extend(
                    explained.map(|why| restart.filter(|_| why.0 == Cause::LostOnThisHost).unwrap_or(why)).map(skipped),
                );
            }
            if !joined.last_mut().is_some_and(|last| last.join(&claim)) {
                joined.push(claim);
            }
        }
        if is_checked {
            invariants(&joined, &known);
        }
        let span = |Claim { cause, numbers, times, detail, .. }| {
            Span::during(cause, times, detail.into()).with_numbers(key, numbers)
        };
        joined.into_iter().map(span).collect()
    }
}

/// Checks that the final claims give each known sequence exactly one state. Only debug builds call it.
fn invariants(claims: &[Claim], known: &NumberSet) {
    assert!(claims.is_sorted_by(|a, b| a.numbers.1 < b.numbers.0), "no sequence has two states");
    let mut claimed = NumberSet::default();
    for claim in claims {
        assert!(claim.numbers.0 <= claim.numbers.1, "no span is empty");
        claimed.add(claim.numbers);
    }
    for range in known.ranges() {
        assert!(claimed.absent(range).is_empty(), "each sequence of a fact has a state");
    }
}

/// The first messages of a lost segment can be those that `recover` has fetched. They were then sent long before their times.
fn begin_losses_early(claims: &mut [Claim]) {
    let mut before_ns = None;
    for claim in claims {
        if let Some(before_ns) = before_ns.filter(|_| claim.is_timed() && claim.cause != Cause::Complete) {
            claim.times.0 = claim.times.0.min(before_ns);
        }
        before_ns = Some(claim.times.1.saturating_add(1));
    }
}

/// A gap is noticed later than it happens. Its messages were sent between those around it.
fn place_in_time(claims: &mut [Claim]) {
    let (mut before, mut fills_from) = (None, None);
    for row in claims.split_inclusive_mut(Claim::is_timed) {
        // What remains of a loss has the times of the whole loss, so its fills can lie anywhere within these.
        let is_loss = row.last().is_some_and(|claim| claim.cause != Cause::Complete);
        let after = row.last().filter(|claim| claim.is_timed()).map(|claim| claim.times);
        // A run of a repair has only one gap and its fills. The rest of that gap can lie anywhere among them.
        let latest = row.iter().map(|claim| claim.times.1).max().filter(|_| before.is_none());
        for claim in row.iter_mut().filter(|claim| !claim.is_timed()) {
            // The record of a run's first gap has the time of the packet that confirmed the run, which is not its first one.
            let own_ns = match after {
                Some((after_ns, _)) if claim.kind != Kind::Filled => claim.times.0.min(after_ns),
                _ => claim.times.0,
            };
            let (from, to) =
                times_between(before.unwrap_or(own_ns), after.map_or(latest.unwrap_or(claim.times.1), |times| times.0));
            claim.times = match claim.kind {
                Kind::Filled => {
                    let from = fills_from.map_or(from, |ns: i64| ns.min(from));
                    let to = after.filter(|_| is_loss).map_or(to, |times| times.1.max(to));
                    (claim.times.0.clamp(from, to), claim.times.1.clamp(from, to))
                }
                _ => (from, to),
            };
        }
        before = after.map(|times| times.1);
        fills_from = after.filter(|_| is_loss).map(|times| times.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_keep_their_times_beside_the_rest_of_a_lost_segment() {
        let mut stream = Stream::default();
        for (cause, kind, numbers, times) in [
            (Cause::Damaged, Kind::Stored, (4, 5), (10, 90)),
            (Cause::Complete, Kind::Filled, (1, 3), (10, 30)),
            (Cause::Complete, Kind::Filled, (6, 9), (60, 90)),
        ] {
            stream.claim(cause, &Fact::new(kind, "", numbers, times), "");
        }

        let times = Vec::from_iter(stream.spans("", |_, _| None).iter().map(|span| (span.from_ns, span.to_ns)));
        assert_eq!(times, [(10, 30), (10, 90), (60, 90)]);
    }

    #[test]
    fn a_gap_keeps_its_time_when_the_messages_beside_it_come_back_as_late_fills() {
        let gap_times = |former: &[Fact<'_>]| {
            let mut stream = Stream::default();
            former.iter().for_each(|fact| stream.note_former(fact));
            for (cause, kind, numbers, times) in [
                (Cause::Complete, Kind::Stored, (1, 2), (10, 20)),
                (Cause::NotRunning, Kind::RestartGap, (5, 6), (70, 70)),
                (Cause::Complete, Kind::Stored, (9, 9), (90, 90)),
                (Cause::Complete, Kind::Filled, (3, 4), (30, 40)),
                (Cause::Complete, Kind::Filled, (7, 8), (70, 80)),
            ] {
                stream.claim(cause, &Fact::new(kind, "", numbers, times), "");
            }
            let gap = stream.spans("", |_, _| None).remove(1);
            (gap.from_ns, gap.to_ns)
        };

        let former = [Fact::new(Kind::Stored, "", (1, 4), (10, 40)), Fact::new(Kind::Stored, "", (7, 9), (70, 90))];
        assert_eq!(gap_times(&former), (40, 70));
        // A retransmission can come long after the next message was lost.
        assert_eq!(gap_times(&[]), (20, 90));
    }
}
