//! The writer's facts for the proof: marks, rules, hours and doubts. docs/formats/tri.md has their layout.
//!
//! Version 0.3.0 refuses an unknown kind of fact. It ignores a writer's fact of the kind `Filled` whose key is no stream.
//! So these facts have that kind, a tab before their key, and their own kind in the field `reason`.

use std::collections::{BTreeMap, HashMap};

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::marks::{Lag, Marks, Point};

use super::dates::{date_of, times_of};
use super::fact::{Fact, Kind};
use crate::coverage::judge::{ChannelConfig, Rules};

/// Marks that have not changed for so long move from the manifest to the spans. So the heartbeat before an outage stays.
const CLOSE_AFTER_NS: i64 = 600 * NANOS_PER_SECOND;
/// With more runs than a feed can have at once, all marks move to the spans.
const RUNS_MAX: usize = 8_192;

/// What a fact says about its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Evidence {
    /// Of a stream whose marks are kept.
    Rules(Rules),
    Heartbeat(Point),
    End(Point),
    /// A heartbeat beside a gap. A later one does not replace it.
    GapEdge(Point),
    Lag(Lag),
    /// Of a channel's groups, for the capture period that began at this time.
    ChannelConfig(ChannelConfig, i64),
    /// The key has trading hours as JSON. This is their id.
    Hours(u64),
    /// Packets were kept with a wrong checksum between two times. No key.
    Damaged(u64, (i64, i64)),
    /// In an upload: the key is a line of `streams.groups`.
    Groups,
    /// In an upload: the object of this date was missing or damaged. No key.
    Forgotten(i64),
    /// A repair has added all messages between two times. That ends a recorder's lap, and other losses that name no numbers. No key.
    LapRepaired((i64, i64)),
    /// The key is a feed whose capture stores raw frames.
    RawFrames {
        has_messages: bool,
        from_ns: i64,
    },
    /// The key has the name of a user's own protocol, a tab, and its description. It stays in the manifest for ever.
    Description {
        id: u64,
        since_ns: i64,
    },
    /// The key has a channel's groups, a tab, and the name of their protocol in the capture period that began at this time.
    ChannelProtocol {
        /// 0 for a built-in protocol.
        description_id: u64,
        from_ns: i64,
    },
}

impl Evidence {
    pub(crate) fn fact(self, key: &str) -> Fact<'static> {
        let (reason, numbers, times) = match self {
            Evidence::Rules(rules) => {
                let flags = u64::from(rules.has_session_id) | u64::from(rules.has_end_mark) << 1;
                (1, (rules.first_number, flags), (0, 0))
            }
            Evidence::Heartbeat(point) => (2, (point.next, 0), (point.at_ns, point.at_ns)),
            Evidence::End(point) => (3, (point.next, 0), (point.at_ns, point.at_ns)),
            Evidence::ChannelConfig(config, from_ns) => {
                let reason = if config.is_quiet { 5 } else { 4 };
                (reason, (config.hours_id, config.timeout_ns as u64), (from_ns, from_ns))
            }
            Evidence::Hours(id) => (6, (id, 0), (0, 0)),
            Evidence::Damaged(packets, times) => (7, (packets, 0), times),
            Evidence::Groups => (8, (0, 0), (0, 0)),
            Evidence::Forgotten(date) => (9, (0, 0), times_of(date)),
            Evidence::GapEdge(point) => (10, (point.next, 0), (point.at_ns, point.at_ns)),
            Evidence::LapRepaired(times) => (11, (0, 0), times),
            Evidence::RawFrames { has_messages, from_ns } => (12, (has_messages.into(), 0), (from_ns, from_ns)),
            // An upload leaves out the facts that are later than its segments, so this one has no time.
            Evidence::Description { id, since_ns } => (13, (id, since_ns as u64), (0, 0)),
            Evidence::ChannelProtocol { description_id, from_ns } => (14, (description_id, 0), (from_ns, from_ns)),
            Evidence::Lag(Lag { from, millis }) => (15, (from.next, millis.into()), (from.at_ns, from.at_ns)),
        };
        Fact { reason, ..Fact::new(Kind::Filled, &format!("\t{key}"), numbers, times) }
    }

    /// `None` for other facts, also those of a later version.
    pub(crate) fn parse<'a>(fact: &'a Fact<'_>) -> Option<(&'a str, Evidence)> {
        let key = fact.key.strip_prefix('\t').filter(|_| fact.kind == Kind::Filled)?;
        let (first, second) = fact.numbers;
        let point = Point { next: first, at_ns: fact.times.0 };
        let evidence = match fact.reason {
            1 => Evidence::Rules(Rules {
                first_number: first,
                has_session_id: second & 1 != 0,
                has_end_mark: second & 2 != 0,
            }),
            2 => Evidence::Heartbeat(point),
            3 => Evidence::End(point),
            4 | 5 => {
                let config = ChannelConfig { hours_id: first, timeout_ns: second as i64, is_quiet: fact.reason == 5 };
                Evidence::ChannelConfig(config, fact.times.0)
            }
            6 => Evidence::Hours(first),
            7 => Evidence::Damaged(first, fact.times),
            8 => Evidence::Groups,
            9 => Evidence::Forgotten(date_of(fact.times.0)),
            10 => Evidence::GapEdge(point),
            11 => Evidence::LapRepaired(fact.times),
            12 => Evidence::RawFrames { has_messages: first == 1, from_ns: fact.times.0 },
            13 => Evidence::Description { id: first, since_ns: second as i64 },
            14 => Evidence::ChannelProtocol { description_id: first, from_ns: fact.times.0 },
            15 => Evidence::Lag(Lag { from: point, millis: second.try_into().ok()? }),
            _ => return None,
        };
        Some((key, evidence))
    }
}

/// Adds a fact to the marks of its stream, if it is about them.
pub(crate) fn add_mark(all: &mut HashMap<String, Marks>, fact: &Fact<'_>) {
    match Evidence::parse(fact) {
        Some((key, Evidence::Rules(_))) => _ = all.entry(key.into()).or_default(),
        Some((key, Evidence::Heartbeat(point))) => all.entry(key.into()).or_default().note_heartbeat(point),
        Some((key, Evidence::End(point))) => all.entry(key.into()).or_default().note_end(point),
        Some((key, Evidence::GapEdge(point))) => all.entry(key.into()).or_default().note_gap_edge(point),
        Some((key, Evidence::Lag(lag))) => all.entry(key.into()).or_default().note_lag(lag),
        _ => {}
    }
}

/// The marks of a writer's runs, by their keys.
#[derive(Debug, Default)]
pub(super) struct OpenMarks(BTreeMap<String, Marked>);

#[derive(Debug)]
struct Marked {
    rules: Option<Rules>,
    marks: Marks,
    /// Monotonic ns; `None` if the spans have these marks.
    changed_ns: Option<i64>,
}

impl OpenMarks {
    pub(crate) fn add(&mut self, key: &str, marks: &Marks, now_ns: i64) {
        assert!(
            marks.gap_edges.is_empty() && marks.lags.is_empty(),
            "these never change, so they go to the spans at once"
        );
        let new = || Marked { rules: Rules::of_key(key), marks: marks.clone(), changed_ns: Some(now_ns) };
        let run = self.0.entry(key.into()).or_insert_with(new);
        let before = run.marks.clone();
        run.marks.add(marks);
        if run.marks != before {
            run.changed_ns = Some(now_ns);
        }
    }

    /// The facts for the manifest.
    pub(crate) fn open(&self) -> impl Iterator<Item = Fact<'static>> {
        self.0.iter().filter(|(_, run)| run.changed_ns.is_some()).flat_map(|(key, run)| run.facts(key))
    }

    /// Gives up the facts for the spans.
    pub(crate) fn close(&mut self, now_ns: i64, closed: &mut Vec<Fact<'static>>) {
        let is_full = self.0.len() > RUNS_MAX;
        for (key, run) in &mut self.0 {
            if run.changed_ns.take_if(|changed_ns| is_full || now_ns - *changed_ns > CLOSE_AFTER_NS).is_some() {
                closed.extend(run.facts(key));
            }
        }
        if is_full {
            self.0.clear();
        }
    }
}

impl Marked {
    fn facts(&self, key: &str) -> impl Iterator<Item = Fact<'static>> {
        let Marks { first_heartbeat, last_heartbeat, end, .. } = self.marks;
        let all = [
            self.rules.map(Evidence::Rules),
            first_heartbeat.map(Evidence::Heartbeat),
            last_heartbeat.map(Evidence::Heartbeat),
            end.map(Evidence::End),
        ];
        all.into_iter().flatten().map(move |evidence| evidence.fact(key))
    }
}
