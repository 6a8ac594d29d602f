//! The capture job's part of the health.

use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::refused::Refused;

use super::host_loss::HostLoss;
use super::plan::FeedView;
use super::stats::ArbiterCounter;

/// How often the message balance is checked. Each check asks every arbiter for a report.
const REST_LOOK_NS: i64 = 5_000_000_000;

/// The signs of silent sides. `live` has a bit for each live side, if silence is a fault now. `ended` has one for each side
/// that has ended its session, and so may be silent.
pub(super) fn feed(
    feed: &FeedView,
    live: Option<u64>,
    ended: u64,
    losses: &[HostLoss],
    refused: &[Option<Refused>],
    out: &mut Vec<Sign>,
) {
    if let Some(live) = live {
        let heard = feed.counters.get(ArbiterCounter::Segments) > 0;
        sides(&feed.name, &feed.sides, (live, ended), heard, losses, refused, out);
    }
}

/// The silent sides of a feed of which the sides with a bit in `live` are live.
fn sides(
    feed: &str,
    names: &[String],
    (live, ended): (u64, u64),
    heard: bool,
    losses: &[HostLoss],
    refused: &[Option<Refused>],
    out: &mut Vec<Sign>,
) {
    let cause = |side: &String| {
        let loss = losses.iter().find(|loss| loss.side.as_ref() == Some(side) && loss.feeds == [feed]);
        loss.map_or(String::new(), |loss| {
            format!("; probable cause for side \"{side}\": {}: {}", loss.cause, loss.remedy)
        })
    };
    let refusal = |cause: &Refused| format!("; {}", cause.text());
    if live | ended == 0 {
        let (shape, since) = match heard {
            true => (SignRule::Holds, ""),
            false => (SignRule::NotBegun, "; nothing has arrived since the start"),
        };
        let since = refused.iter().flatten().next().map_or(since.into(), refusal);
        let what = format!("feed \"{feed}\": no side is live{since}{}", names.iter().map(cause).collect::<String>());
        out.push(Sign::new(HealthReason::SidesSilent, shape, feed, what));
        return;
    }
    let other = if live & !ended == 0 { "has delivered the session to its end" } else { "is live" };
    for (at, side) in names.iter().enumerate().filter(|(at, _)| (live | ended) >> at & 1 == 0) {
        let refusal = refused.get(at).and_then(Option::as_ref).map_or(String::new(), refusal);
        let what = format!("feed \"{feed}\" side \"{side}\": silent, but another side {other}{refusal}{}", cause(side));
        out.push(Sign::new(HealthReason::SideSilent, SignRule::Holds, format!("{feed} {at}"), what));
    }
}

/// Checks the message balance while no message comes. Under load, messages on their way make a difference.
#[derive(Default)]
pub(super) struct Rest {
    messages: u64,
    looked_ns: Option<i64>,
    residue: u64,
}

impl Rest {
    /// `messages`: the number that all arbiters took. `residue` is called only if that number has not changed.
    pub(super) fn sign(&mut self, messages: u64, now: i64, residue: impl FnOnce() -> u64) -> Option<Sign> {
        if self.looked_ns.is_none_or(|looked| now - looked >= REST_LOOK_NS) {
            let rests = self.looked_ns.is_some() && self.messages == messages;
            self.residue = if rests { residue() } else { 0 };
            (self.messages, self.looked_ns) = (messages, Some(now));
        }
        let what = "the message balance has a difference while no message comes: this is a bug, report it with the output of sluice stat --json";
        (self.residue != 0).then(|| Sign::new(HealthReason::Residue, SignRule::Holds, "capture", what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(live: u64, heard: bool) -> Vec<(HealthReason, String)> {
        let mut out = Vec::new();
        sides("deep", &["A".into(), "B".into()], (live, 0), heard, &[], &[], &mut out);
        out.into_iter().map(|sign| (sign.reason, sign.what)).collect()
    }

    #[test]
    fn a_silent_feed_is_another_thing_than_a_silent_side() {
        assert_eq!(of(0b11, true), []);
        let side = (HealthReason::SideSilent, "feed \"deep\" side \"B\": silent, but another side is live".into());
        assert_eq!(of(0b01, true), [side]);
        assert_eq!(of(0, true), [(HealthReason::SidesSilent, "feed \"deep\": no side is live".into())]);
        assert!(of(0, false)[0].1.ends_with("nothing has arrived since the start"));
    }

    #[test]
    fn a_side_that_has_ended_may_be_silent() {
        let signs = |ended| {
            let mut out = Vec::new();
            sides("deep", &["A".into(), "B".into()], (0, ended), true, &[], &[], &mut out);
            Vec::from_iter(out.into_iter().map(|sign| sign.what))
        };
        assert_eq!(signs(0b11), [""; 0]);
        assert_eq!(
            signs(0b01),
            ["feed \"deep\" side \"B\": silent, but another side has delivered the session to its end"]
        );
    }

    #[test]
    fn a_residue_counts_only_while_no_message_comes() {
        let mut rest = Rest::default();
        let second = 1_000_000_000;
        let mut at = |messages, seconds: i64, residue: Option<u64>| {
            let compute = || residue.expect("it is not computed while messages come, nor more often than every 5 s");
            rest.sign(messages, seconds * second, compute).map(|sign| sign.reason)
        };
        assert_eq!(at(0, 0, None), None, "the first check has nothing to compare with");
        assert_eq!(at(10, 5, None), None);
        assert_eq!(at(10, 9, None), None, "not yet again");
        assert_eq!(at(10, 10, Some(3)), Some(HealthReason::Residue));
        assert_eq!(at(10, 12, None), Some(HealthReason::Residue));
        assert_eq!(at(10, 15, Some(0)), None);
        assert_eq!(at(11, 20, None), None);
    }
}
