//! Remembers when each loss grew, and so divides it between the current trading day and earlier ones. No I/O.
//!
//! Days are measured on the monotonic clock, so a step of the wall clock hides no loss.

use std::collections::BTreeMap;

use sluice_base::units::NANOS_PER_SECOND;

use super::{Loss, LossId};

/// Where no feed shows a new trading day, a loss counts for this long.
const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;
/// The most steps of one loss. If it grows all day, a step covers about ten minutes.
const STEPS_MAX: usize = 256;

/// The current trading day of a live feed.
pub struct DayStart {
    pub feed: String,
    /// Losses up to this monotonic time belong to earlier days. `None` on the first day.
    pub after_ns: Option<i64>,
}

/// The part of a loss that lies in one span of time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    pub count: u64,
    /// UTC ns.
    pub first_ns: i64,
    pub last_ns: i64,
    /// The first and the last check that saw it grow (monotonic).
    seen_ns: (i64, i64),
}

impl Step {
    fn then(self, later: Step) -> Step {
        let seen_ns = (self.seen_ns.0, later.seen_ns.1);
        Step { count: self.count + later.count, first_ns: self.first_ns, last_ns: later.last_ns, seen_ns }
    }
}

/// A loss with its parts in the current trading day, and before it.
pub(crate) struct Dated {
    pub loss: Loss,
    pub today: Option<Step>,
    pub earlier: Option<Step>,
}

/// The steps of each listed loss, the oldest first.
#[derive(Default)]
pub(crate) struct LossBook(BTreeMap<LossId, Vec<Step>>);

impl LossBook {
    /// Takes all losses since the start, each with its own id. `now_ns` is monotonic.
    pub fn update(&mut self, losses: Vec<Loss>, days: &[DayStart], now_ns: i64, utc_ns: i64) -> Vec<Dated> {
        let mut before = std::mem::take(&mut self.0);
        let mut dated = Vec::new();
        for loss in losses {
            let mut steps = before.remove(&loss.id()).unwrap_or_default();
            follow(&mut steps, &loss, now_ns, utc_ns);
            let after_ns = day_of(&loss, days, now_ns);
            let old = steps.partition_point(|step| step.seen_ns.1 <= after_ns);
            let earlier = steps.drain(..old).reduce(Step::then);
            if steps.len() > STEPS_MAX {
                join_nearest(&mut steps);
            }
            let today = steps.iter().copied().reduce(Step::then);
            assert_eq!(earlier.iter().chain(&today).map(|step| step.count).sum::<u64>(), loss.count);
            self.0.insert(loss.id(), earlier.into_iter().chain(steps).collect());
            dated.push(Dated { loss, today, earlier });
        }
        dated
    }
}

/// The time after which a loss belongs to the current day. Parts that the feeds share wait for the new day of each feed.
fn day_of(loss: &Loss, days: &[DayStart], now_ns: i64) -> i64 {
    if loss.kind.lasts() {
        return i64::MIN;
    }
    let own = days.iter().filter(|day| !loss.kind.is_of_feed() || day.feed == loss.name);
    own.map(|day| day.after_ns).min().flatten().unwrap_or(i64::MIN).max(now_ns - DAY_NS)
}

/// Makes the sum of the steps equal to the count. A late packet lowers a count, and then fills the newest steps.
fn follow(steps: &mut Vec<Step>, loss: &Loss, now_ns: i64, utc_ns: i64) {
    let known: u64 = steps.iter().map(|step| step.count).sum();
    let (first_ns, last_ns) = loss.times.unwrap_or((utc_ns, utc_ns));
    // Without a unit, a later time is the only sign that the loss continues.
    let continues = loss.kind.unit().is_none() && loss.times.is_some();
    if loss.count > known || (continues && steps.last().is_some_and(|step| step.last_ns != last_ns)) {
        let first_ns = if steps.is_empty() { first_ns } else { last_ns };
        steps.push(Step { count: loss.count.saturating_sub(known), first_ns, last_ns, seen_ns: (now_ns, now_ns) });
    }
    let mut filled = known.saturating_sub(loss.count);
    while filled > 0 {
        let newest = steps.pop().expect("the steps have the known count");
        if newest.count > filled {
            steps.push(Step { count: newest.count - filled, ..newest });
        }
        filled = filled.saturating_sub(newest.count);
    }
}

/// Joins the two neighbours that cover the shortest time. The older one then counts for a little longer.
fn join_nearest(steps: &mut Vec<Step>) {
    let length_ns = |later: &usize| steps[*later].seen_ns.1 - steps[*later - 1].seen_ns.0;
    let index = (1..steps.len()).min_by_key(length_ns).expect("there are several steps");
    let later = steps.remove(index);
    steps[index - 1] = steps[index - 1].then(later);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::loss::LossKind;

    const HOUR: i64 = DAY_NS / 24;

    /// The earlier count and that of today. `starts` has the days of the feeds `a` and `b`.
    fn split(book: &mut LossBook, kind: LossKind, count: u64, starts: [Option<i64>; 2], now_ns: i64) -> [u64; 2] {
        let days = ["a", "b"].into_iter().zip(starts).map(|(feed, after_ns)| DayStart { feed: feed.into(), after_ns });
        let dated = book.update(vec![Loss::new(kind, "a", count)], &Vec::from_iter(days), now_ns, now_ns);
        [dated[0].earlier, dated[0].today].map(|step| step.map_or(0, |step| step.count))
    }

    #[test]
    fn a_loss_counts_until_the_next_day_of_its_feeds_or_for_24_hours() {
        for (kind, expected) in [
            (LossKind::FeedGap, [[0, 5], [0, 9], [5, 4], [5, 2], [7, 0]]),
            (LossKind::NotStored, [[0, 5], [0, 9], [0, 9], [5, 2], [7, 0]]),
            (LossKind::LedgerGap, [[0, 5], [0, 9], [0, 9], [0, 7], [0, 7]]),
        ] {
            let mut book = LossBook::default();
            let day = Some(2 * HOUR);
            let checks =
                [(5, [None; 2], 1), (9, [None; 2], 3), (9, [day, None], 4), (7, [day; 2], 26), (7, [day; 2], 27)];
            assert_eq!(checks.map(|(count, days, hour)| split(&mut book, kind, count, days, hour * HOUR)), expected);
        }
    }

    #[test]
    fn a_loss_that_always_grows_has_bounded_steps_and_leaves_no_day_early() {
        let mut book = LossBook::default();
        for minute in 1..3_000 {
            let [_, today] = split(&mut book, LossKind::MirrorGap, minute, [None; 2], minute as i64 * HOUR / 60);
            assert!((minute.min(1_440)..1_460).contains(&today), "{minute}: {today}");
            assert!(book.0.values().all(|steps| steps.len() <= STEPS_MAX + 1));
        }
    }
}
