//! A model that knows each packet that a feed has sent, and the facts that a writer keeps of the packets that arrive.

use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_runtime::values::day::DAY_NS;

use crate::cause::Cause;
use crate::coverage::judge::{CapturePeriod, ChannelConfig, Facts, Question, Rules, Run};
use crate::coverage::report::{Report, Span};

/// A present time at which each day of these tests is over.
pub(super) const LATER_NS: i64 = 30 * DAY_NS;
pub(super) const HOUR: i64 = DAY_NS / 24;
pub(super) const MINUTE: i64 = HOUR / 60;
pub(super) const DAYS: i64 = 3;
pub(super) const CHANNELS_MAX: usize = 3;
pub(super) const ALL_MARKS: Rules = Rules { first_number: 1, has_session_id: true, has_end_mark: true };
/// A channel sends once in each hour, so a longer pause is a silence.
const TIMEOUT_NS: i64 = HOUR;
/// These hours have each message of the feed, but neither its first nor its last packet.
const OPEN: &str = "Mon-Sun 08:30-15:30";

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Sent {
    Message,
    Heartbeat,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub kind: Sent,
    pub number: u64,
    pub at_ns: i64,
}

impl Packet {
    pub(super) fn day(&self) -> i64 {
        self.at_ns / DAY_NS
    }
}

pub(super) fn groups_of(channel: usize) -> String {
    format!("A=239.1.1.{}:1", channel + 1)
}

/// One session a day, with a packet in each hour: a heartbeat at 8, messages from 9 to 15, and the last packet at 16.
/// Each channel sends one minute after the channel before it.
pub(super) fn feed(channel: usize, rules: Rules) -> Vec<Packet> {
    let packet = |day: i64, hour: i64| {
        let kind = match hour {
            9..=15 => Sent::Message,
            16 if rules.has_end_mark => Sent::End,
            _ => Sent::Heartbeat,
        };
        Packet { kind, number: (hour - 8).max(1) as u64, at_ns: day * DAY_NS + hour * HOUR + channel as i64 * MINUTE }
    };
    (0..DAYS).flat_map(|day| (8..=16).map(move |hour| packet(day, hour))).collect()
}

/// What a writer keeps of a channel's packets. Another run begins on each day, and at `split_ns`.
pub(super) fn runs_of(channel: usize, packets: &[Packet], rules: Rules, split_ns: i64) -> Vec<Run> {
    let piece = |packet: &Packet| (packet.day(), packet.at_ns < split_ns);
    let pieces = packets.chunk_by(|a, b| piece(a) == piece(b)).enumerate();
    pieces.map(|(nth, packets)| run_of(channel, packets, rules, nth)).collect()
}

fn run_of(channel: usize, packets: &[Packet], rules: Rules, nth: usize) -> Run {
    let session = if rules.has_session_id { format!("/{}", packets[0].day()) } else { String::new() };
    let key = format!("own/c{channel}{session}/r{nth}");
    let mut spans = Vec::new();
    let mut marks = Marks::default();
    let mut reached = Point { next: packets[0].number, at_ns: packets[0].at_ns };
    for &Packet { kind, number, at_ns } in packets {
        let span =
            |cause, from_ns, numbers| Span::during(cause, (from_ns, at_ns), String::new()).with_numbers(&key, numbers);
        if number > reached.next {
            spans.push(span(Cause::LostOnAllSides, reached.at_ns, (reached.next, number - 1)));
        }
        reached = Point { next: number + u64::from(kind == Sent::Message), at_ns };
        match kind {
            Sent::Message => spans.push(span(Cause::Complete, at_ns, (number, number))),
            Sent::Heartbeat => marks.note_heartbeat(reached),
            Sent::End => marks.note_end(reached),
        }
    }
    Run {
        key,
        groups: vec![(0, groups_of(channel))],
        rules: Some(rules),
        base: Some(packets[0].number),
        spans,
        heartbeats: marks.first_heartbeat.into_iter().chain(marks.last_heartbeat).collect(),
        ends: Vec::from_iter(marks.end),
        lags: Vec::new(),
    }
}

/// Adds the hours that [`capture_period`] refers to.
pub(super) fn with_hours(mut facts: Facts, open: Option<&str>) -> Facts {
    let hours = open.map(|open| serde_json::json!({ "zone": "UTC", "open": [open] }).to_string());
    facts.hours.extend(hours.map(|hours| (1, serde_json::from_str(&hours).unwrap())));
    facts
}

pub(super) fn capture_period(channel: usize, times: (i64, i64), has_hours: bool) -> CapturePeriod {
    let config = Some(ChannelConfig { hours_id: has_hours.into(), timeout_ns: TIMEOUT_NS, is_quiet: false });
    CapturePeriod { groups: groups_of(channel), times: times.into(), last_packet_ns: 0, config, protocol: None }
}

/// No packet of some hours arrives.
#[derive(Clone, Debug)]
pub(super) struct Outage {
    /// `None` for all channels.
    pub channel: Option<usize>,
    pub hours: std::ops::Range<i64>,
}

/// What only a live store has. Its process has run since the first midnight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Live {
    pub has_hours: bool,
    /// Retention has deleted the records before this time.
    pub kept_from_ns: Option<i64>,
    /// The present time, if the process still runs. Otherwise it has stopped after the last day.
    pub now_ns: Option<i64>,
}

/// A capture of some channels.
#[derive(Clone, Debug)]
pub(super) struct Capture {
    pub rules: Rules,
    pub channels: usize,
    pub outages: Vec<Outage>,
    /// Another run begins at this time.
    pub split_ns: i64,
    /// `None` for an import of files.
    pub live: Option<Live>,
}

impl Capture {
    pub(super) fn kept_from_ns(&self) -> Option<i64> {
        self.live?.kept_from_ns
    }

    pub(super) fn now_ns(&self) -> Option<i64> {
        self.live?.now_ns
    }

    fn end_ns(&self) -> i64 {
        self.now_ns().unwrap_or(DAYS * DAY_NS - 1)
    }

    fn is_lost(&self, channel: usize, packet: &Packet) -> bool {
        let mut own = self.outages.iter().filter(|outage| outage.channel.is_none_or(|own| own == channel));
        own.any(|outage| outage.hours.contains(&(packet.at_ns / HOUR)))
    }

    /// The packets so far that are not older than retention allows.
    fn sent(&self, channel: usize) -> impl Iterator<Item = Packet> {
        let kept = self.kept_from_ns().unwrap_or(0)..=self.end_ns();
        feed(channel, self.rules).into_iter().filter(move |packet| kept.contains(&packet.at_ns))
    }

    /// The packets that the store has.
    pub(super) fn stored(&self, channel: usize) -> Vec<Packet> {
        self.sent(channel).filter(|packet| !self.is_lost(channel, packet)).collect()
    }

    /// The messages that did not arrive.
    pub(super) fn lost(&self, channel: usize) -> Vec<Packet> {
        self.sent(channel).filter(|packet| packet.kind == Sent::Message && self.is_lost(channel, packet)).collect()
    }

    /// The times in which a live capture has seen no packet of a channel, while other channels went on.
    pub(super) fn silences(&self, channel: usize) -> Vec<(i64, i64)> {
        let all: Vec<i64> = (0..self.channels).flat_map(|each| self.stored(each)).map(|packet| packet.at_ns).collect();
        let own = self.stored(channel).into_iter().map(|packet| packet.at_ns);
        let edges = Vec::from_iter([self.kept_from_ns().unwrap_or(0)].into_iter().chain(own).chain([i64::MAX]));
        let silence = |pause: &[i64]| {
            let others = all.iter().copied().filter(|at_ns| (pause[0]..pause[1]).contains(at_ns));
            let first_ns = others.clone().find(|at_ns| at_ns - pause[0] > TIMEOUT_NS)?;
            others.max().filter(|last_ns| last_ns - first_ns > TIMEOUT_NS).map(|last_ns| (pause[0], last_ns))
        };
        edges.windows(2).filter(|_| self.live.is_some()).filter_map(silence).collect()
    }

    /// What a reader of the store gives to the judge for this question.
    pub(super) fn facts(&self, question: &Question) -> Facts {
        let runs = (0..self.channels).flat_map(|channel| self.runs(channel)).collect();
        let facts = Facts::new(runs, Vec::from_iter(self.pruned_span(question)), LATER_NS);
        let Some(live) = self.live else { return facts };
        let mut facts = with_hours(facts, live.has_hours.then_some(OPEN));
        facts.kept_from = live.kept_from_ns;
        facts.now_ns = live.now_ns.unwrap_or(LATER_NS);
        facts.is_running = live.now_ns.is_some();
        for channel in 0..self.channels {
            let period = capture_period(channel, (live.kept_from_ns.unwrap_or(0), self.end_ns()), live.has_hours);
            let last_packet_ns = self.stored(channel).last().map_or(0, |packet| packet.at_ns);
            facts.capture_periods.push(CapturePeriod { last_packet_ns, ..period });
            let silence = |times| (groups_of(channel), Span::during(Cause::Silent, times, String::new()));
            facts.silences.extend(self.silences(channel).into_iter().map(silence));
        }
        facts
    }

    fn runs(&self, channel: usize) -> Vec<Run> {
        let mut runs = runs_of(channel, &self.stored(channel), self.rules, self.split_ns);
        let (Some(kept_from_ns), Some(&first)) = (self.kept_from_ns(), self.stored(channel).first()) else {
            return runs;
        };
        let is_pruned = |packet: &Packet| packet.at_ns < kept_from_ns && !self.is_lost(channel, packet);
        if feed(channel, self.rules).iter().any(|packet| packet.day() == first.day() && is_pruned(packet)) {
            // The record that begins the run was deleted first.
            runs[0].base = None;
        }
        runs
    }

    /// A question without a beginning asks only for the time that retention has left.
    fn pruned_span(&self, question: &Question) -> Option<Span> {
        let (from_ns, to_ns) = question.times?;
        let first_named_ns = if from_ns == i64::MIN { to_ns } else { from_ns };
        let kept_from_ns = self.kept_from_ns().filter(|&kept_from_ns| first_named_ns < kept_from_ns)?;
        Some(Span::during(Cause::Pruned, (first_named_ns, kept_from_ns.min(to_ns)), String::new()))
    }
}

pub(super) fn judge(facts: Facts, question: &Question) -> Report {
    crate::coverage::judge(facts, question).expect("the question needs no hours")
}
