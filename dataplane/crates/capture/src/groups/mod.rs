//! The state of each configured group on each side of a live feed. Runs on control threads.
//!
//! Never does: measure a silence with capture times or the wall clock. Both can step.

mod day;
mod ends;
mod loss_log;
mod losses;
mod minute;
mod pace;
mod refused;
mod silence;
mod tail;

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use serde::Serialize;
use sluice_base::sys::clock;
use sluice_feed::arbiter::group_counts::{ChannelCounts, GroupCounts};
use sluice_runtime::config::{Feed, Span};
use sluice_runtime::metrics::counter::CounterReader;
use sluice_runtime::metrics::health_sign::weak_percent;

use self::day::TradingDay;
use self::ends::{NewDay, Session};
use self::loss_log::{Entry, LossLog};
pub(crate) use self::minute::Share;
use self::minute::{InHours, LastMinute};
use self::pace::Pace;
use self::refused::{Doubt, Refusals};
use self::silence::{Activity, Silences};
use self::tail::{Seen, Tails};
use super::plan::channels::{FeedChannels, ListedChannel};
use super::queue_worker::heard::Heard;
use super::stats::SideCounter;

/// The most groups that one line names.
const NAMED_MAX: usize = 4;
/// A group counts as losing for so long after a loss.
const LOSING_NS: i64 = 60 * sluice_base::units::NANOS_PER_SECOND;

/// The worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    /// Other groups of its side were live for the whole timeout without it.
    Silent,
    /// No packet since the start, but not silent yet.
    Waiting,
    /// No packet within the timeout, but the other groups of its side have paused too. Or it is quiet by design.
    Quiet,
    Live,
    /// Its session has ended with an end mark.
    Ended,
    /// No packet within the timeout, outside the trading hours.
    Closed,
}

/// One group of one side in `/status`.
#[derive(Serialize)]
pub(crate) struct GroupRow<'a> {
    pub side: &'a str,
    pub address: SocketAddr,
    /// The position of its channel in the configuration, from 1.
    pub channel: usize,
    pub state: State,
    /// It has lost messages in the last minute.
    pub losing: bool,
    /// Its channel is silent on all sides. `None` if the sides' lists do not show which groups are copies.
    pub channel_silent: Option<bool>,
    /// Why its latest packets were refused, and the next step.
    pub refused: Option<&'static str>,
    pub packets: u64,
    pub lost: u64,
    pub age_seconds: Option<f64>,
    /// The capture time of its last packet.
    pub last_ns: Option<i64>,
    /// The sum of its silences.
    pub silent_ns: i64,
}

/// A channel on all its sides.
#[derive(Clone, Copy, Default)]
pub struct ChannelState {
    /// The capture times of its first and its last packet.
    pub packets: Option<(i64, i64)>,
    /// Trading hours do not change this.
    pub is_silent: bool,
    pub doubt: Option<Doubt>,
    has_sent: bool,
    has_ended: bool,
    is_quiet: bool,
    /// Its streams since the start.
    streams: u64,
}

/// Watches the groups of one live feed.
pub struct GroupWatch {
    pub(crate) feed: Feed,
    watched: Mutex<Watched>,
}

struct Watched {
    sides: Vec<WatchedSide>,
    /// In the order of [`FeedChannels::listed`].
    channels: Vec<ChannelState>,
    silences: Silences,
    /// The capture time of the feed's last packet.
    last_ns: Option<i64>,
    is_open: bool,
    pace: Pace,
    day: TradingDay,
    tails: Tails,
    lost_on_every_side: LossLog,
}

struct WatchedSide {
    groups: Vec<Group>,
    silences: Silences,
    totals: LastMinute,
    last_minute: Share,
    lost: LossLog,
}

struct Group {
    address: SocketAddr,
    side: usize,
    channel: usize,
    is_quiet: bool,
    /// One for each queue, with the time of the last packet at the last check.
    heard: Vec<(Arc<Heard>, i64)>,
    counters: Vec<CounterReader<SideCounter>>,
    counts: ChannelCounts,
    refusals: Refusals,
    has_sent: bool,
    /// The last check that found a packet (monotonic), and the capture time of that packet.
    last: Option<(i64, i64)>,
    session: Session,
    in_hours: InHours,
    /// The check that found its last loss (monotonic).
    lost_ns: Option<i64>,
    /// The length of its present silence, and of all earlier ones.
    silence_ns: Option<i64>,
    earlier_ns: i64,
}

impl GroupWatch {
    /// A watch for the planned channels of a feed.
    pub fn new(feed: &Feed, channels: &FeedChannels) -> GroupWatch {
        let state = |listed: &ListedChannel| {
            let is_quiet = listed.groups.iter().flatten().next().is_some_and(|group| feed.is_quiet(*group));
            ChannelState { is_quiet, ..ChannelState::default() }
        };
        let states: Vec<ChannelState> = channels.listed.iter().map(state).collect();
        let side = |side: usize| {
            let listed = channels.listed.iter().enumerate();
            let groups: Vec<Group> =
                listed.filter_map(|(at, listed)| Group::new(side, at, listed, states[at].is_quiet)).collect();
            WatchedSide {
                silences: Silences::new(groups.len(), feed.silent_after_ns()),
                groups,
                totals: LastMinute::new(clock::monotonic_ns()),
                last_minute: Share::default(),
                lost: LossLog::default(),
            }
        };
        let watched = Watched {
            sides: (0..feed.sides.len()).map(side).collect(),
            channels: states,
            silences: Silences::new(channels.listed.len(), feed.silent_after_ns()),
            last_ns: None,
            is_open: true,
            pace: Pace::default(),
            day: TradingDay::default(),
            tails: Tails::new(channels.listed.len(), feed.silent_after_ns(), feed.hours.is_some()),
            lost_on_every_side: LossLog::default(),
        };
        GroupWatch { feed: feed.clone(), watched: Mutex::new(watched) }
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock().expect("no thread panics while it holds this lock")
    }

    /// Reads the counters, and logs changes. Returns each listed channel, and the capture time of the feed's last packet.
    pub fn check(&self) -> (Vec<ChannelState>, Option<i64>) {
        let watched = &mut *self.watched();
        let is_open = self.feed.hours.as_ref().is_none_or(|hours| hours.open_since(clock::utc_ns()).is_some());
        let now_ns = clock::monotonic_ns();
        watched.read_packets(now_ns);
        watched.read_ends(now_ns, is_open, self.feed.hours.is_some());
        watched.day.check_hours(now_ns, is_open);
        let seen = |&ChannelState { has_sent, has_ended, is_quiet, streams, .. }: &ChannelState| Seen {
            has_sent,
            has_ended,
            is_quiet,
            streams,
        };
        watched.tails.check(now_ns, is_open, watched.channels.iter().map(seen));
        let activity = |channel: &ChannelState| Activity {
            has_sent: channel.has_sent,
            is_excused: channel.has_ended || channel.is_quiet,
        };
        watched.silences.check(now_ns, watched.channels.iter().map(activity));
        for (at, channel) in watched.channels.iter_mut().enumerate() {
            channel.is_silent = watched.silences.of(at).is_some();
        }
        watched.read_refusals(now_ns, self.feed.silent_after_ns());
        for (side, config) in watched.sides.iter_mut().zip(&self.feed.sides) {
            side.check_silences(&self.feed.name, &config.name, now_ns, is_open);
            // The losses of an only side are those of the feed.
            if self.feed.sides.len() > 1 {
                side.check_losses(&self.feed.name, &config.name, now_ns, is_open);
            }
        }
        watched.log_losses(&self.feed, now_ns);
        (watched.channels.clone(), watched.last_ns)
    }

    /// The time that a side may take for its first packet after the opening.
    pub(crate) fn opening_ns(&self) -> i64 {
        self.feed.pause_ns().or(self.feed.side_timeout().map(Span::nanos)).unwrap_or(0)
    }

    /// The sides whose next heartbeat is not overdue, with a bit for each.
    ///
    /// The arbiter stops waiting for one side after the other. While it `has_live` ones, a side must have paused with them.
    pub(crate) fn pausing_sides(&self, has_live: bool) -> u64 {
        let Some(pause_ns) = self.feed.pause_ns() else { return 0 };
        let (watched, found_ns) = (self.watched(), |group: &Group| group.last.map(|(found_ns, _)| found_ns));
        let from_ns = match watched.groups().filter_map(found_ns).max().filter(|_| has_live) {
            Some(newest_ns) => newest_ns - Feed::SIDE_TIMEOUT_LIVE.nanos(),
            None if watched.pace.was_busy(pause_ns) => return 0,
            None => clock::monotonic_ns() - pause_ns,
        };
        watched.sides_since(from_ns)
    }

    /// The sides with a packet within `side_timeout`, with a bit for each.
    pub(crate) fn heard_sides(&self) -> u64 {
        self.watched().sides_since(clock::monotonic_ns() - self.feed.side_timeout().map_or(0, Span::nanos))
    }

    /// The sides that have only quiet groups, with a bit for each.
    pub(crate) fn quiet_sides(&self) -> u64 {
        let watched = self.watched();
        let quiet = watched.sides.iter().map(|side| side.groups.iter().all(|group| group.is_quiet));
        quiet.enumerate().fold(0, |sides, (side, is_quiet)| sides | u64::from(is_quiet) << side)
    }

    /// The sides whose groups have all ended, with a bit for each. They owe no packet until the next trading day.
    pub(crate) fn ended_sides(&self) -> u64 {
        let watched = self.watched();
        // A group that was live until the end of its channel has only lost the packet with the end mark.
        let has_missed_end = |group: &Group| {
            let channel = &watched.channels[group.channel];
            let lag_ns =
                channel.packets.zip(group.last).map(|((_, last_ns), (_, own_ns))| last_ns.saturating_sub(own_ns));
            channel.has_ended && lag_ns.is_some_and(|lag_ns| lag_ns < self.feed.silent_after_ns())
        };
        let has_ended = |side: &WatchedSide| {
            let mut due = side.groups.iter().filter(|group| !group.is_quiet).peekable();
            due.peek().is_some() && due.all(|group| group.session.has_ended() || has_missed_end(group))
        };
        watched
            .sides
            .iter()
            .map(has_ended)
            .enumerate()
            .fold(0, |sides, (at, has_ended)| sides | u64::from(has_ended) << at)
    }

    /// By side: the messages that its own groups have lost within the trading hours.
    pub(crate) fn lost_in_hours(&self) -> Vec<u64> {
        let lost =
            |side: &WatchedSide| side.groups.iter().map(|group| group.in_hours.lost).fold(0, u64::saturating_add);
        self.watched().sides.iter().map(lost).collect()
    }

    /// By side.
    pub(crate) fn last_minute(&self) -> Vec<Share> {
        self.watched().sides.iter().map(|side| side.last_minute).collect()
    }

    /// The silent groups as text, if there are any.
    pub(crate) fn silent(&self) -> Option<String> {
        let name = |group: &Group| format!("{} (side {})", group.address, self.feed.sides[group.side].name);
        named(self.watched().groups().filter(|group| group.silence_ns.is_some()).map(name))
    }

    /// All groups now: the silent ones first, then those that lost most.
    pub(crate) fn rows(&self) -> Vec<GroupRow<'_>> {
        self.check();
        let (watched, now_ns, after_ns) = (self.watched(), clock::monotonic_ns(), self.feed.silent_after_ns());
        let is_paired = watched.sides.iter().all(|side| side.groups.len() == watched.channels.len());
        let packets = |queue: &CounterReader<_>| queue.get(SideCounter::Segments) + queue.get(SideCounter::LinkFull);
        let row = |group: &Group| {
            let age_ns = group.last.map(|(found_ns, _)| now_ns - found_ns);
            let state = match age_ns {
                _ if group.silence_ns.is_some() => State::Silent,
                _ if group.session.has_ended() => State::Ended,
                Some(age_ns) if age_ns < after_ns => State::Live,
                _ if !watched.is_open => State::Closed,
                Some(_) => State::Quiet,
                None if group.is_quiet => State::Quiet,
                None => State::Waiting,
            };
            GroupRow {
                side: &self.feed.sides[group.side].name,
                address: group.address,
                channel: group.channel + 1,
                state,
                losing: group.lost_ns.is_some_and(|lost_ns| now_ns - lost_ns < LOSING_NS),
                channel_silent: is_paired.then_some(watched.channels[group.channel].is_silent),
                refused: group.refused().map(|(cause, _)| cause.text()),
                packets: group.counters.iter().map(packets).sum(),
                lost: group.counts().lost.load(Ordering::Relaxed),
                age_seconds: age_ns.map(|age_ns| (age_ns as f64 / 1e8).round() / 10.0),
                last_ns: group.last.map(|(_, capture_ns)| capture_ns),
                silent_ns: group.earlier_ns + group.silence_ns.unwrap_or(0),
            }
        };
        let mut rows: Vec<_> = watched.groups().map(|group| (group, row(group))).collect();
        // Messages on their way must not change the order.
        rows.sort_by_cached_key(|(group, row)| {
            let skipped = group.counts().skipped.load(Ordering::Relaxed);
            let is_dead = row.state == State::Silent && row.channel_silent == Some(true);
            (!is_dead, row.state.min(State::Live), Reverse(skipped), group.channel)
        });
        rows.into_iter().map(|(_, row)| row).collect()
    }
}

impl Watched {
    fn groups(&self) -> impl Iterator<Item = &Group> {
        self.sides.iter().flat_map(|side| &side.groups)
    }

    /// The sides with a packet after a monotonic time, with a bit for each.
    fn sides_since(&self, from_ns: i64) -> u64 {
        let heard = self.groups().filter(|group| group.last.is_some_and(|(found_ns, _)| found_ns > from_ns));
        heard.fold(0, |sides, group| sides | 1 << group.side)
    }

    fn log_losses(&mut self, config: &Feed, now_ns: i64) {
        let feed = config.name.as_str();
        for (watched, side) in self.sides.iter_mut().zip(&config.sides) {
            for group in &mut watched.groups {
                let new = std::mem::take(&mut *group.counts().new_losses.lock().expect("no holder panics"));
                group.lost_ns = (new.own.messages > 0).then_some(now_ns).or(group.lost_ns);
                watched.lost.add(group.address, new.own);
                self.lost_on_every_side.add(group.address, new.on_every_side);
            }

            // The losses of an only side are those of the feed.
            let due = watched.lost.take_due(now_ns).filter(|_| config.sides.len() > 1);
            if let Some(Entry { messages, channels, newest }) = due {
                sluice_base::log::warn!(feed, side = side.name, messages, channels, newest, "side lost messages");
            }
        }

        if let Some(Entry { messages, channels, newest }) = self.lost_on_every_side.take_due(now_ns) {
            sluice_base::log::warn!(feed, messages, channels, newest, "messages lost on every side");
        }
    }

    /// Only the times of new packets are compared: the clock can step back.
    fn read_packets(&mut self, now_ns: i64) {
        self.channels.iter_mut().for_each(|channel| channel.has_sent = false);
        let mut newest_ns = None;
        for group in self.sides.iter_mut().flat_map(|side| &mut side.groups) {
            let Some((first_ns, last_ns)) = group.read_packets(now_ns) else { continue };
            let channel = &mut self.channels[group.channel];
            channel.packets = Some(match channel.packets {
                Some(known) if channel.has_sent => (known.0.min(first_ns), known.1.max(last_ns)),
                Some(known) => (known.0, last_ns),
                None => (first_ns, last_ns),
            });
            (channel.has_sent, newest_ns) = (true, newest_ns.max(Some(last_ns)));
        }
        self.last_ns = newest_ns.or(self.last_ns);
    }

    /// An end mark counts until the next trading day. That begins at the opening, after a night, or with any group's next session.
    fn read_ends(&mut self, now_ns: i64, is_open: bool, has_hours: bool) {
        let ends_night = self.channels.iter().any(|channel| channel.has_sent) && self.pace.note(now_ns);
        let mut day = (ends_night || (is_open && !self.is_open)).then(NewDay::default);
        self.is_open = is_open;
        for group in self.sides.iter_mut().flat_map(|side| &mut side.groups) {
            let counts = &group.counts[group.side];
            let is_marked =
                counts.has_new_end.swap(false, Ordering::Relaxed) || counts.has_ended.load(Ordering::Relaxed);
            let streams = counts.streams.load(Ordering::Relaxed);
            let channel = &mut self.channels[group.channel];
            channel.streams = channel.streams.max(streams);
            // A quiet group may restart its numbers at any time.
            if let Some(new) = group.session.check(now_ns, streams, is_marked).filter(|_| !group.is_quiet) {
                self.day.begin_session(now_ns);
                day = day.max(Some(new));
            }
        }
        self.channels.iter_mut().for_each(|channel| channel.has_ended = false);
        for group in self.sides.iter_mut().flat_map(|side| &mut side.groups) {
            if let Some(day) = day {
                group.session.pass(now_ns, day);
            }
            group.session.expire(now_ns, has_hours);
            self.channels[group.channel].has_ended |= group.session.has_ended();
        }
        let mut heard =
            self.channels.iter().filter(|channel| !channel.is_quiet && channel.packets.is_some()).peekable();
        if heard.peek().is_some() && heard.all(|channel| channel.has_ended) {
            self.day.end_sessions(now_ns);
        }
    }
}

impl WatchedSide {
    fn check_silences(&mut self, feed: &str, side: &str, now_ns: i64, is_open: bool) {
        let activity = |group: &Group| Activity {
            has_sent: group.has_sent,
            is_excused: group.session.has_ended() || group.is_quiet || !is_open,
        };
        self.silences.check(now_ns, self.groups.iter().map(activity));
        let (mut stopped, mut returned) = (Vec::new(), Vec::new());
        for (at, group) in self.groups.iter_mut().enumerate() {
            match (std::mem::replace(&mut group.silence_ns, self.silences.of(at)), group.silence_ns) {
                (None, Some(_)) => stopped.push(group.address),
                (Some(length_ns), None) => {
                    group.earlier_ns += length_ns;
                    returned.extend(group.has_sent.then_some(group.address));
                }
                _ => {}
            }
        }
        if let Some(groups) = named(stopped.iter()) {
            sluice_base::log::warn!(
                feed,
                side,
                groups,
                "group is silent, but others are live: check its address and its join"
            );
        }
        if let Some(groups) = named(returned.iter()) {
            sluice_base::log::info!(feed, side, groups, "group is live again");
        }
    }

    fn check_losses(&mut self, feed: &str, side: &str, now_ns: i64, is_open: bool) {
        let mut total = Share::default();
        for group in &mut self.groups {
            let GroupCounts { passed, skipped, lost, .. } = &group.counts[group.side];
            group.in_hours.check([passed, skipped, lost].map(|count| count.load(Ordering::Acquire)), is_open);
            total.messages = total.messages.saturating_add(group.in_hours.passed);
            total.lost = total.lost.saturating_add(group.in_hours.skipped);
        }
        let before = std::mem::replace(&mut self.last_minute, self.totals.check(now_ns, total));
        let Share { lost, messages, seconds } = self.last_minute;
        match (weak_percent(before.lost, before.messages), weak_percent(lost, messages)) {
            (None, Some(_)) => {
                sluice_base::log::warn!(feed, side, lost, messages, seconds, "side is weak: it loses messages");
            }
            (Some(_), None) => sluice_base::log::info!(feed, side, "side is no longer weak"),
            _ => {}
        }
    }
}

impl Group {
    fn new(side: usize, channel: usize, listed: &ListedChannel, is_quiet: bool) -> Option<Group> {
        Some(Group {
            address: listed.groups[side]?,
            side,
            channel,
            is_quiet,
            heard: listed.heard[side].iter().map(|heard| (heard.clone(), 0)).collect(),
            counters: listed.counters[side].clone(),
            counts: listed.counts.clone(),
            refusals: Refusals::default(),
            has_sent: false,
            last: None,
            session: Session::default(),
            in_hours: InHours::default(),
            lost_ns: None,
            silence_ns: None,
            earlier_ns: 0,
        })
    }

    fn counts(&self) -> &GroupCounts {
        &self.counts[self.side]
    }

    /// The first and the last capture time on the queues that got a packet since the last check.
    fn read_packets(&mut self, now_ns: i64) -> Option<(i64, i64)> {
        let new = self.heard.iter_mut().filter_map(|(heard, checked_ns)| {
            heard.times().filter(|&(_, last_ns)| std::mem::replace(checked_ns, last_ns) != last_ns)
        });
        let times = new.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.has_sent = times.is_some();
        self.last = times.map(|(_, last_ns)| (now_ns, last_ns)).or(self.last);
        times
    }
}

/// The first names, and the number of the others.
fn named(mut names: impl Iterator<Item = impl ToString>) -> Option<String> {
    let first = names.by_ref().take(NAMED_MAX).map(|name| name.to_string()).reduce(|a, b| format!("{a}, {b}"))?;
    Some(match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}
