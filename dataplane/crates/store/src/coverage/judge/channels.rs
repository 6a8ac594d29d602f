//! Collects runs and capture periods under their channels.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::facts::{CapturePeriod, ChannelConfig, Question, Run, heartbeat_ns};
use super::protocol_change::{self, Family};
use super::session::{Session, split_at_end_marks};
use super::time_set::TimeSet;
use crate::coverage::report::{self, Span};
use crate::coverage::time_range::TimeRange;
use crate::{RAW_PREFIX, parse_key, reported_name, without_run};

/// A capture period begins at the first look at its channel. Packets can come so much earlier.
const FIRST_LOOK_NS: i64 = 3 * sluice_base::units::NANOS_PER_SECOND;

/// The timeout of a channel whose configuration the store does not have: the lowest default.
const TIMEOUT_NS: i64 = 10 * sluice_base::units::NANOS_PER_SECOND;

/// The addresses in `A=239.1.1.1:30001 B=239.1.1.2:30001`. An edit can give a group to another side.
pub fn addresses(groups: &str) -> impl Iterator<Item = &str> {
    groups.split(' ').filter_map(|group| Some(group.split_once('=')?.1))
}

/// One channel: sessions that follow each other. The same groups can carry several channels.
#[derive(Default)]
pub(super) struct Channel {
    pub protocol: String,
    pub groups: String,
    /// By their first packets.
    pub sessions: Vec<Session>,
    /// In order.
    pub capture_periods: Vec<CapturePeriod>,
    pub capture_times: TimeSet,
    /// It is not expected before this time.
    pub since_ns: Option<i64>,
    /// It is not expected after this time, because a corrected description has made it a part of another channel.
    pub until_ns: Option<i64>,
    pub silences: Vec<Span>,
}

impl Channel {
    pub(super) fn is_called(&self, name: &str) -> bool {
        let is_name = |own: &str| own == name || without_run(own) == name;
        let has_name = |key: &str| is_name(key) || reported_name(key).as_deref().is_some_and(is_name);
        self.groups == name || addresses(&self.groups).any(|group| group == name) || self.keys().any(has_name)
    }

    pub(super) fn is_among(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.is_called(name))
    }

    /// Of all its runs.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.sessions.iter().flat_map(|session| session.joined_keys.iter().chain([&session.key])).map(String::as_str)
    }

    pub(super) fn is_live(&self) -> bool {
        !self.capture_periods.is_empty()
    }

    /// A longer time without a packet is a silence.
    pub(super) fn timeout_ns(&self, at_ns: i64) -> i64 {
        let default_ns = TIMEOUT_NS.max(3 * heartbeat_ns(&self.protocol));
        self.config_at(at_ns).map_or(default_ns, |config| config.timeout_ns)
    }

    /// Whether it has packets from before a start of the capture.
    pub(super) fn has_data_before(&self, start_ns: i64) -> bool {
        self.sessions.first().is_some_and(|first| first.times.from_ns < start_ns.saturating_sub(FIRST_LOOK_NS))
    }

    /// The times of its sessions that are from files.
    pub(super) fn imported(&self) -> TimeSet {
        let live = TimeSet::of(self.capture_times.hull());
        let pieces = self.sessions.iter().flat_map(|session| match self.capture_times.overlaps(session.times) {
            true => TimeSet::one(session.times).without(&live).ranges().to_vec(),
            false => vec![session.times],
        });
        TimeSet::of(pieces)
    }

    pub(super) fn config_at(&self, ns: i64) -> Option<ChannelConfig> {
        let begun = self.capture_periods.partition_point(|period| period.times.from_ns <= ns);
        self.capture_periods[begun.saturating_sub(1)..].iter().find_map(|period| period.config)
    }

    pub(super) fn is_quiet_at(&self, ns: i64) -> bool {
        self.config_at(ns).is_some_and(|config| config.is_quiet)
    }

    /// Raw frames have only our own numbers.
    pub(super) fn can_prove(&self) -> bool {
        !self.sessions.first().is_some_and(|session| session.key.starts_with(RAW_PREFIX))
    }

    /// Adds its own spans of a time to those of its boundaries. Without a time it adds none.
    pub(super) fn into_report(self, asked: Option<TimeRange>, mut spans: Vec<Span>) -> report::Channel {
        let has_begun = |session: &&Session| asked.is_none_or(|asked| session.times.from_ns <= asked.to_ns);
        let newest = self.sessions.iter().rfind(has_begun).or(self.sessions.first());
        let channel = newest.map_or(&self.groups[..], Session::name).to_owned();
        let own = self.sessions.into_iter().flat_map(|session| session.spans);
        spans.extend(own.filter(|span| asked.is_some_and(|asked| span.times().touches(asked))));
        spans.sort_by(|a, b| (a.from_ns, &a.stream, a.first).cmp(&(b.from_ns, &b.stream, b.first)));
        report::Channel { channel, groups: self.groups, day: None, spans }
    }
}

/// What is known under one text of groups.
#[derive(Default)]
struct Entry {
    sessions: Vec<Session>,
    capture_periods: Vec<CapturePeriod>,
    silences: Vec<Span>,
    /// The groups that its stream had later.
    successor: Option<String>,
}

pub(super) fn collect(
    runs: Vec<Run>,
    capture_periods: Vec<CapturePeriod>,
    silences: Vec<(String, Span)>,
    question: &Question,
) -> Vec<Channel> {
    let mut entries = BTreeMap::<String, Entry>::new();
    let numbers = numbers_of_groups(&runs);
    for mut run in runs {
        run.groups.sort_unstable();
        let newest = run.groups.pop().map_or_else(|| without_groups(&run.key), |groups| groups.1);
        for (_, older) in run.groups.drain(..).filter(|groups| groups.1 != newest) {
            // An earlier release has put two feeds into one stream. One of them has another number by now.
            let is_renumbered =
                |groups: &str| addresses(groups).any(|own| numbers.get(own).is_some_and(|own| own.len() > 1));
            let is_disjoint = addresses(&older).all(|own| addresses(&newest).all(|other| other != own));
            if !(is_disjoint && (is_renumbered(&older) || is_renumbered(&newest))) {
                entries.entry(older).or_default().successor = Some(newest.clone());
            }
        }
        // Other questions need not know the day of a loss, so they report a gap as the store has it.
        let runs = if question.day.is_some() { split_at_end_marks(run) } else { vec![run] };
        entries.entry(newest).or_default().sessions.extend(runs.into_iter().flat_map(Session::all_of));
    }
    for period in capture_periods {
        entries.entry(period.groups.clone()).or_default().capture_periods.push(period);
    }
    for (groups, span) in silences {
        entries.entry(groups).or_default().silences.push(span);
    }
    let names = Vec::from_iter(entries.keys().cloned());
    let mut joined = BTreeMap::<usize, Entry>::new();
    for (owner, entry) in owners(&entries).into_iter().zip(entries.into_values()) {
        let all = joined.entry(owner).or_default();
        all.sessions.extend(entry.sessions);
        all.capture_periods.extend(entry.capture_periods);
        all.silences.extend(entry.silences);
    }
    let groups = |owner: usize| if names[owner].starts_with('\t') { "" } else { &names[owner][..] };
    joined.into_iter().flat_map(|(owner, entry)| entry.into_channels(groups(owner), question)).collect()
}

/// For each group, the channel numbers of its streams.
fn numbers_of_groups(runs: &[Run]) -> HashMap<String, BTreeSet<u16>> {
    let mut numbers = HashMap::<&str, BTreeSet<u16>>::new();
    // Only a stream that has had several texts of groups asks for them.
    if runs.iter().any(|run| run.groups.iter().any(|groups| groups.1 != run.groups[0].1)) {
        for run in runs {
            let number = parse_key(&run.key).map(|(session, _)| session.group());
            let groups = run.groups.iter().flat_map(|groups| addresses(&groups.1));
            groups.for_each(|group| numbers.entry(group).or_default().extend(number));
        }
    }
    numbers.into_iter().map(|(group, numbers)| (group.to_owned(), numbers)).collect()
}

/// The name of the entry for a stream whose groups are unknown, as in a recorded ring.
fn without_groups(key: &str) -> String {
    match parse_key(key) {
        Some((session, _)) => format!("\t{}\t{}", session.protocol.name(), session.group()),
        None => format!("\t{}", without_run(key)),
    }
}

/// For each entry, the place of the entry that stands for its channel.
fn owners(entries: &BTreeMap<String, Entry>) -> Vec<usize> {
    let names: Vec<&String> = entries.keys().collect();
    let mut with_address = HashMap::<&str, Vec<usize>>::new();
    for (place, name) in names.iter().enumerate() {
        addresses(name).for_each(|address| with_address.entry(address).or_default().push(place));
    }
    // The beginning of a stream names only the sides that had sent by then.
    let widest = |place: usize| {
        let has_all = |other: &usize| addresses(names[place]).all(|own| addresses(names[*other]).any(|its| its == own));
        let others = addresses(names[place]).take(1).flat_map(|address| &with_address[address]);
        others.copied().filter(has_all).max_by_key(|&other| addresses(names[other]).count()).unwrap_or(place)
    };
    let mut owners: Vec<usize> = (0..names.len()).map(widest).collect();
    let root = |owners: &[usize], mut place: usize| {
        while owners[place] != place {
            place = owners[place];
        }
        place
    };
    for (place, entry) in entries.values().enumerate() {
        if let Some(next) = entry.successor.as_ref().and_then(|next| names.binary_search(&next).ok()) {
            let old = root(&owners, place);
            owners[old] = root(&owners, next);
        }
    }
    (0..names.len()).map(|place| root(&owners, place)).collect()
}

impl Entry {
    fn into_channels(mut self, groups: &str, question: &Question) -> Vec<Channel> {
        self.capture_periods.sort_by_key(|period| period.times);
        let first_date = self.sessions.iter().map(|session| session.times.dates().from_ns).min();
        let mut channels = Vec::new();
        for Family { protocol, sessions, .. } in
            protocol_change::families(self.sessions, &self.capture_periods, question)
        {
            let rows = split_concurrent(sessions, heartbeat_ns(&protocol));
            let ends = protocol_change::ends(&rows, &self.capture_periods);
            channels.extend(rows.into_iter().zip(ends).map(|(sessions, until_ns)| Channel {
                protocol: protocol.clone(),
                sessions,
                until_ns,
                ..Channel::default()
            }));
        }
        if channels.is_empty() && !self.capture_periods.is_empty() {
            channels.push(Channel::default());
        }
        for channel in &mut channels {
            // A configuration names groups, and not the channels in them.
            let own_date = channel.sessions.first().map(|session| session.times.dates().from_ns);
            channel.since_ns = own_date.filter(|_| self.capture_periods.is_empty() || own_date != first_date);
            channel.groups = groups.into();
            channel.capture_times = TimeSet::of(self.capture_periods.iter().map(|period| period.times));
            channel.capture_periods = self.capture_periods.clone();
            channel.silences = std::mem::take(&mut self.silences);
        }
        channels
    }
}

/// Sessions that send at the same time are different channels: one must not prove the time of the other.
fn split_concurrent(sessions: Vec<Session>, heartbeat_ns: i64) -> Vec<Vec<Session>> {
    let mut rows = Vec::<Vec<Session>>::new();
    let mut row_of_id = HashMap::<String, usize>::new();
    let mut row_of_name = HashMap::<String, usize>::new();
    // The time of each row's last message, and the row's index.
    let mut free = BTreeSet::<(i64, usize)>::new();
    let busy =
        |row: &[Session]| row.last().map_or(TimeRange::default(), |session| session.busy.unwrap_or(session.times));
    // A slow side can still bring the old session, so two sessions of one channel can overlap a little.
    let overlap_max = |busy: TimeRange| heartbeat_ns.min(busy.length_ns() / 2);
    for mut session in sessions {
        let own = session.busy.unwrap_or(session.times);
        let newest = free.range(..=(own.from_ns.saturating_add(overlap_max(own)), usize::MAX)).next_back();
        let is_free =
            |&(last_ns, index): &(i64, usize)| last_ns.saturating_sub(own.from_ns) <= overlap_max(busy(&rows[index]));
        let newest_free = newest.copied().filter(is_free).map(|(_, index)| index);

        // Two feeds can have the same groups and the same session. Only their numbers differ.
        let has_other_feed = |index: usize| {
            let is_twin = rows[index].last().is_some_and(|last| last.id == session.id && last.name() != session.name());
            is_twin && !is_free(&(busy(&rows[index]).to_ns, index))
        };
        let earlier = row_of_name.get(session.name()).or(row_of_id.get(&session.id)).copied();
        let index = earlier.filter(|&index| !has_other_feed(index)).or(newest_free).unwrap_or(rows.len());
        row_of_id.entry(session.id.clone()).or_insert(index);
        row_of_name.insert(session.name().into(), index);

        if index == rows.len() {
            rows.push(Vec::new());
        }
        let row = &mut rows[index];
        free.remove(&(busy(row).to_ns, index));
        row.last().into_iter().for_each(|last| session.drop_gap_filled_by(last));
        match row.last_mut() {
            Some(last) if last.is_continued_by(&session) => last.append(session),
            Some(last) if last.has_waited_with(&session, heartbeat_ns) => last.joined_keys.push(session.key),
            _ => row.push(session),
        }
        free.insert((busy(row).to_ns, index));
    }
    rows
}
