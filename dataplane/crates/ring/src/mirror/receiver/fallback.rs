//! Decides when TCP replaces the datagrams of a mirror, and when they are tried again.
//!
//! Datagrams leave at the feed's rate, whatever the path carries. On a narrow link they starve their own repair. TCP slows down
//! instead, and the records wait in the source's ring.
//!
//! The link of a multicast source may be too narrow for one stream to each mirror. So a mirror leaves its group later, and returns sooner.

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::mirror::reports::Route;

use super::group_quality::{GroupQuality, NARROW_LOSS};
use crate::mirror::repair::Backlog;

/// Datagrams are blocked if none came during so many heartbeats on TCP: 0.8 s. A source that has stopped sends neither.
const BLOCKED_HEARTBEATS: u32 = 4;
/// The share of repairs is judged over at least this time and these records.
const REPAIR_WINDOW_NS: i64 = NANOS_PER_SECOND;
const REPAIR_WINDOW_RECORDS: u64 = 16;
/// A repair may take this long, or so many round trips. That is enough for TCP to send a lost answer again.
const PATIENCE_NS: i64 = 400 * NANOS_PER_MILLI;
const PATIENCE_ROUND_TRIPS: i64 = 4;
/// A late repair shows a narrow link only if the datagrams have also lost [`NARROW_LOSS`], and these records.
const NARROW_RECORDS: u64 = 32;
/// If a record is missing for this long, the repair does not keep up, whatever the loss.
const PATIENCE_NS_MAX: i64 = 3 * NANOS_PER_SECOND;
/// The copy has caught up if it was never older than the first time during the second one.
const LEVEL_AGE_NS: i64 = 200 * NANOS_PER_MILLI;
const LEVEL_NS: i64 = NANOS_PER_SECOND;
/// The first and the longest time between two trials. Datagrams that work for the longest time reset it.
const PAUSE_NS_MIN: i64 = NANOS_PER_SECOND;
const PAUSE_NS_MAX: i64 = 60 * NANOS_PER_SECOND;
/// If the TCP streams of a group exactly fill the link, their lag stays the same forever.
/// So we assume that a lagging stream misses at least this share of the feed. Its mirror then tries the group again after 8 s.
const UNCOPIED_SHARE_MIN: f64 = 1.0 / 8.0;
/// Time for the first datagram of a trial. A join passes several routers.
const TRIAL_NS: i64 = 2 * NANOS_PER_SECOND;
/// TCP gets this long to reach half the rate of the datagrams. CUBIC needs 7 s for 10 Mbit/s at a round trip of 140 ms (RFC 9438, 4.2).
const STREAM_WINDOW_NS: i64 = 8 * NANOS_PER_SECOND;
/// TCP carries at most this much in a round trip: Linux's default limit of a send buffer (`tcp_wmem` in ip-sysctl.rst).
const STREAM_WINDOW_BYTES: usize = 4 << 20;

/// Why TCP replaces the datagrams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FallbackCause {
    /// None arrives.
    Blocked,
    /// Some arrive, but most records come as repair.
    Repairs,
    /// The repair does not keep up.
    Behind,
}

/// The state of the mirror at one check.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) next: u64,
    /// The source's head, as far as known.
    pub(super) head: u64,
    /// For how long the copy lacks a record of the source.
    pub(super) copy_age_ns: i64,
    /// All written records, and those of them that came as repair.
    pub(super) records: u64,
    pub(super) repaired_records: u64,
    pub(super) backlog: Backlog,
    pub(super) round_trip_ns: i64,
    pub(super) capacity: u64,
    /// Heartbeats on TCP since the last datagram.
    pub(super) lone_heartbeats: u32,
    /// When the last datagram came, and whether the datagrams count as silent.
    pub(super) datagram_ns: Option<i64>,
    pub(super) are_datagrams_silent: bool,
    pub(super) is_multicast: bool,
}

impl Observation {
    fn is_behind(&self) -> bool {
        self.copy_age_ns.max(self.backlog.age_ns) > LEVEL_AGE_NS
    }
}

#[derive(Clone, Copy, Default)]
struct Window {
    since_ns: i64,
    head: u64,
    records: u64,
    repaired_records: u64,
}

impl Window {
    fn of(seen: &Observation, now: i64) -> Window {
        Window { since_ns: now, head: seen.head, records: seen.records, repaired_records: seen.repaired_records }
    }
}

#[derive(Default)]
pub(super) struct Fallback {
    route: Route,
    cause: Option<FallbackCause>,
    /// The last change of the route.
    changed: Window,
    pause_ns: i64,
    /// How much TCP may add to the lag of a mirror in a group. It doubles with the pause, but only until the copy has caught up.
    added_lag_ns_max: i64,
    /// The head when the datagrams began. Records up to it come as repair on the best path too.
    history_end: u64,
    window: Option<Window>,
    /// The share of the records that the datagrams brought before the fall-back.
    datagram_share: f64,
    /// When the copy was behind the last time.
    behind_ns: i64,
    /// TCP was slower than the datagrams. Until this time it replaces them only if they lose most records.
    tcp_is_slower_until_ns: Option<i64>,
    pub(super) group: GroupQuality,
}

impl Fallback {
    pub(super) fn new(head: u64, now: i64) -> Fallback {
        let changed = Window { since_ns: now, ..Window::default() };
        Fallback { history_end: head, changed, group: GroupQuality::new(head, now), ..Fallback::default() }
    }

    pub(super) fn route(&self) -> Route {
        self.route
    }

    /// `None` while datagrams bring the records.
    pub(super) fn cause(&self) -> Option<FallbackCause> {
        self.cause
    }

    pub(super) fn history_end(&self) -> u64 {
        self.history_end
    }

    pub(super) fn check(&mut self, seen: &Observation, now: i64) {
        match self.route {
            Route::Datagrams => self.check_datagrams(seen, now),
            Route::Stream => {
                if self.has_caught_up(seen, now) || self.is_tcp_slower(seen, now) || self.needs_group(seen, now) {
                    self.change(Route::Trial, seen, now);
                }
            }
            Route::Trial if seen.datagram_ns.is_some_and(|came_ns| came_ns > self.changed.since_ns) => {
                (self.cause, self.history_end) = (None, seen.head);
                self.change(Route::Datagrams, seen, now);
            }
            Route::Trial if now - self.changed.since_ns >= TRIAL_NS => self.fall_back(seen, now),
            Route::Trial => {}
        }
    }

    fn check_datagrams(&mut self, seen: &Observation, now: i64) {
        if !seen.is_behind() {
            self.added_lag_ns_max = 0;
        }

        let stays = seen.is_multicast && !self.group.fails(seen.head, seen.datagram_ns, now);
        let Some((cause, loss)) = self.fault_of_datagrams(seen, now) else { return };
        let cause = if seen.are_datagrams_silent { FallbackCause::Blocked } else { cause };
        if stays && cause != FallbackCause::Blocked {
            return;
        }

        self.cause = Some(cause);
        self.datagram_share = 1.0 - loss;
        if now - self.changed.since_ns >= PAUSE_NS_MAX {
            self.pause_ns = 0;
        }

        // A group that has worked may only have an outage. The mirror listens on, so that the first datagram ends its stream.
        match stays && seen.datagram_ns.is_some() {
            true => self.change(Route::Trial, seen, now),
            false => self.fall_back(seen, now),
        }
    }

    fn change(&mut self, route: Route, seen: &Observation, now: i64) {
        self.route = route;
        self.changed = Window::of(seen, now);
        self.behind_ns = now;
        self.window = None;
        self.group = GroupQuality::new(seen.head, now);
    }

    fn fall_back(&mut self, seen: &Observation, now: i64) {
        self.pause_ns = (2 * self.pause_ns).clamp(PAUSE_NS_MIN, PAUSE_NS_MAX);
        self.added_lag_ns_max = (2 * self.added_lag_ns_max).clamp(PAUSE_NS_MIN, self.pause_ns);
        self.change(Route::Stream, seen, now);
    }

    /// If the streams of a whole group exceed the source's link, no copy catches up. So a mirror joins again when TCP has put it
    /// further behind. A blocked one also does so after the pause.
    fn needs_group(&self, seen: &Observation, now: i64) -> bool {
        let published = seen.head.saturating_sub(self.changed.head);
        let uncopied = published.saturating_sub(seen.records - self.changed.records);
        let stream_ns = now - self.changed.since_ns;
        let share = uncopied as f64 / published.max(1) as f64;
        let added_lag_ns = share.max(UNCOPIED_SHARE_MIN) * stream_ns as f64;

        let ends_block = self.cause == Some(FallbackCause::Blocked) && stream_ns >= self.pause_ns;
        seen.is_multicast && (ends_block || (seen.is_behind() && added_lag_ns >= self.added_lag_ns_max as f64))
    }

    /// The fault, and the share of the records that the datagrams lose.
    fn fault_of_datagrams(&mut self, seen: &Observation, now: i64) -> Option<(FallbackCause, f64)> {
        if seen.lone_heartbeats >= BLOCKED_HEARTBEATS {
            return Some((FallbackCause::Blocked, 1.0));
        }
        if let Some(share) = self.repair_share(seen, now).filter(|&share| share > 0.5) {
            return Some((FallbackCause::Repairs, share));
        }
        let Backlog { age_ns, records, missing_records, held_bytes } = seen.backlog;
        let loss = missing_records as f64 / records.max(1) as f64;
        // A short ring is overwritten before the usual time is over.
        let patience_ns = match seen.head.saturating_sub(seen.next) > seen.capacity / 4 {
            true => 2 * seen.round_trip_ns,
            false => PATIENCE_NS.max(PATIENCE_ROUND_TRIPS * seen.round_trip_ns),
        };
        let loses_much = age_ns > patience_ns && missing_records >= NARROW_RECORDS && loss >= NARROW_LOSS;

        // The held datagrams have arrived since the oldest record went missing, so they show the rate of the path.
        let round_trips = age_ns as f64 / seen.round_trip_ns.max(1) as f64;
        let outruns_tcp = held_bytes as f64 > round_trips * STREAM_WINDOW_BYTES as f64;
        let is_behind = match outruns_tcp || self.tcp_is_slower_until_ns.is_some_and(|until_ns| now < until_ns) {
            true => loses_much && loss > 0.5,
            false => loses_much || age_ns > PATIENCE_NS_MAX.max(patience_ns),
        };
        // A narrow link still carries a part of the feed.
        is_behind.then_some((if loss > 0.9 { FallbackCause::Repairs } else { FallbackCause::Behind }, loss))
    }

    /// The share of the records that came as repair, at the end of each window.
    fn repair_share(&mut self, seen: &Observation, now: i64) -> Option<f64> {
        if seen.next <= self.history_end {
            return None;
        }
        let window = *self.window.get_or_insert(Window::of(seen, now));
        let records = seen.records - window.records;
        if now - window.since_ns < REPAIR_WINDOW_NS || records < REPAIR_WINDOW_RECORDS {
            return None;
        }
        self.window = Some(Window::of(seen, now));
        Some((seen.repaired_records - window.repaired_records) as f64 / records as f64)
    }

    fn has_caught_up(&mut self, seen: &Observation, now: i64) -> bool {
        if seen.is_behind() {
            self.behind_ns = now;
        }
        now - self.changed.since_ns >= self.pause_ns && now - self.behind_ns >= LEVEL_NS
    }

    /// On a long path that loses packets at random, a TCP that slows down for each loss never catches up.
    fn is_tcp_slower(&mut self, seen: &Observation, now: i64) -> bool {
        let window = *self.window.get_or_insert(Window::of(seen, now));
        if now - window.since_ns < STREAM_WINDOW_NS {
            return false;
        }
        self.window = Some(Window::of(seen, now));
        let (copied, published) = (seen.records - window.records, seen.head.saturating_sub(window.head));
        let is_slower = self.behind_ns == now && 2.0 * (copied as f64) < published as f64 * self.datagram_share;
        if is_slower {
            self.tcp_is_slower_until_ns = Some(now + PAUSE_NS_MAX);
        }
        is_slower
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The route after a stalled mirror has lost `lost_ms` of a feed, and has held the datagrams of another 0.6 s.
    fn route_after_stall(rate: u64, round_trip_ms: i64, lost_ms: u64) -> Route {
        /// A message of IEX TOPS in a datagram.
        const RECORD_BYTES: usize = 96;

        let age_ns = 600 * NANOS_PER_MILLI;
        let held_records = rate * 600 / 1_000;
        let missing_records = rate * lost_ms / 1_000;
        let records = held_records + missing_records;
        let seen = Observation {
            next: 1,
            head: records,
            copy_age_ns: age_ns,
            records: 0,
            repaired_records: 0,
            backlog: Backlog { age_ns, records, missing_records, held_bytes: held_records as usize * RECORD_BYTES },
            round_trip_ns: round_trip_ms * NANOS_PER_MILLI,
            capacity: 1 << 20,
            lone_heartbeats: 0,
            datagram_ns: Some(age_ns),
            are_datagrams_silent: false,
            is_multicast: false,
        };

        let mut fallback = Fallback::new(0, 0);
        fallback.check(&seen, age_ns);
        fallback.route()
    }

    #[test]
    fn tcp_replaces_only_datagrams_that_it_can_match() {
        assert_eq!(route_after_stall(1_000_000, 140, 80), Route::Datagrams);
        assert_eq!(route_after_stall(100_000, 140, 80), Route::Stream);
        assert_eq!(route_after_stall(1_000_000, 10, 80), Route::Stream);
        assert_eq!(route_after_stall(1_000_000, 140, 700), Route::Stream);
    }

    /// The seconds that a mirror of a group lags on a TCP that brings this share of the feed, after each of three outages.
    fn seconds_on_tcp(percent: u64, catches_up: bool) -> [i64; 3] {
        let mut fallback = Fallback::new(0, 0);
        let mut now = 0;
        let mut check = |age_ns: i64| {
            now += 100 * NANOS_PER_MILLI;
            let head = (now / NANOS_PER_MILLI) as u64;
            let seen = Observation {
                next: 1,
                head,
                copy_age_ns: age_ns,
                records: head * percent / 100,
                repaired_records: 0,
                backlog: Backlog { age_ns, records: 1_000, missing_records: 750, held_bytes: 0 },
                round_trip_ns: NANOS_PER_MILLI,
                capacity: 1 << 20,
                lone_heartbeats: 0,
                datagram_ns: Some(now),
                are_datagrams_silent: false,
                is_multicast: true,
            };
            fallback.check(&seen, now);
            (fallback.route(), now)
        };

        [(); 3].map(|()| {
            if catches_up {
                check(0);
            }
            let [left_ns, joined_ns, _] = [Route::Stream, Route::Trial, Route::Datagrams].map(|route| {
                (0..1_000).map(|_| check(NANOS_PER_SECOND)).find(|seen| seen.0 == route).expect("the next route").1
            });
            (joined_ns - left_ns) / NANOS_PER_SECOND
        })
    }

    #[test]
    fn a_healed_outage_does_not_prolong_the_next_one() {
        assert_eq!(seconds_on_tcp(0, true), [1, 1, 1]);
        assert_eq!(seconds_on_tcp(0, false), [1, 2, 4]);
    }

    #[test]
    fn a_mirror_that_tcp_only_keeps_at_its_lag_returns_to_the_group() {
        assert_eq!(seconds_on_tcp(100, true), [8, 8, 8]);
    }
}
