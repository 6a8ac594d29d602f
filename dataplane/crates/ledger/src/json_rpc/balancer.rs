//! The rules of `/healthz` for a server with a live source. `getHealth` cannot have them, because it imitates stellar-rpc.

use std::time::Duration;

use crate::meta_stream::chain::Link;

/// The limit if `getHealth` has none: two thirds of its default, and the time of four ledgers.
const AGE_MAX_DEFAULT: Duration = Duration::from_secs(20);

/// Tells a load balancer whether the server's source delivers ledgers.
pub(super) struct SourceCheck {
    /// The latest stored ledger at the start. It can be seconds old, although the node needs minutes to start.
    at_start: Option<Link>,
    age_max: Duration,
}

impl SourceCheck {
    /// `latency_max` is the limit of `getHealth`. Its last third is left for the balancer's checks, because its error ends a Go client.
    pub(super) fn new(at_start: Option<Link>, latency_max: Option<Duration>) -> SourceCheck {
        SourceCheck { at_start, age_max: latency_max.map_or(AGE_MAX_DEFAULT, |most| most * 2 / 3) }
    }

    /// Why the balancer should use another server. `now` is the time since the Unix epoch.
    pub(super) fn fault(&self, latest: &Link, now: Duration) -> Option<String> {
        // The close time comes first: a network that was reset has lower numbers.
        let order = |link: &Link| (link.close_time, link.sequence);
        if self.at_start.is_some_and(|stored| order(latest) <= order(&stored)) {
            return Some("the source has delivered no ledger since the server started".into());
        }

        let age = now.saturating_sub(Duration::from_secs(latest.close_time));
        (age > self.age_max).then(|| {
            let (sequence, seconds, most) = (latest.sequence, age.as_secs(), self.age_max.as_secs());
            format!("the latest ledger, {sequence}, closed {seconds} s ago: the limit is {most} s")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_two_thirds_of_the_latency_or_20_s() {
        let latest = Link { sequence: 9, hash: [0; 32], previous: [0; 32], close_time: 1_000 };
        for (latency_max, limit) in [(Some(30), 20), (Some(90), 60), (None, 20)] {
            let check = SourceCheck::new(None, latency_max.map(Duration::from_secs));
            let fails = |age: u64| check.fault(&latest, Duration::from_secs(1_000 + age)).is_some();
            assert_eq!((fails(limit), fails(limit + 1)), (false, true), "{latency_max:?}");
        }
    }
}
