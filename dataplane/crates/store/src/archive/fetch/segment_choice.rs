//! Chooses the segments of a time, from the facts of some days and a listing. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use sluice_base::wire::framing::lags::{LAG_NS_MAX, lag_ns};
use sluice_base::wire::framing::marks::Marks;

use crate::coverage::manifest::evidence::add_mark;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::file::Manifest;
use crate::coverage::manifest::part::Name;
use crate::coverage::manifest::spans::{Spans, Subject};
use crate::coverage::ranges::{around, meet};
use crate::streams::keys::can_recover;

/// A segment in the listing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Object {
    pub name: Name,
    pub bytes: u64,
    /// Its entry in the spans.
    pub subject: Option<Subject>,
}

#[derive(Default)]
pub(crate) struct Choice {
    /// The numbers of the segments that the time should have.
    pub numbers: Vec<(u64, u64)>,
    /// Those of them that the archive has.
    pub objects: Vec<Object>,
    /// Segments without facts, whose neighbours do not exclude the time. In order.
    pub unknown: Vec<Object>,
    /// Segments with the number of another one. Version 0.3.0 let two stores upload to one folder.
    pub foreign: usize,
    /// The earliest capture time in the facts.
    pub first_ns: Option<i64>,
    /// The numbers of all segments in the facts.
    described: BTreeSet<u64>,
}

impl Choice {
    pub(crate) fn has_facts_between(&self, first: u64, last: u64) -> bool {
        self.described.range(first..=last).next().is_some()
    }
}

struct Described {
    subject: Subject,
    arrival_first: u64,
    times: (i64, i64),
    is_wanted: bool,
    fills: Vec<Fact<'static>>,
}

/// Messages of a stream that came in order, or a gap.
struct Piece {
    segment: Name,
    is_gap: bool,
    numbers: (u64, u64),
    times: (i64, i64),
}

/// Numbers without facts, at a place where the asked time can lie.
struct Undescribed {
    numbers: (u64, u64),
    /// Those that must exist. A crash can skip a number, but then the arrival indexes continue.
    expected: Option<(u64, u64)>,
}

/// What the facts say, before the listing.
pub(super) struct Candidates {
    described: BTreeMap<Name, Described>,
    undescribed: Vec<Undescribed>,
}

impl Candidates {
    pub(crate) fn new(manifest: &Manifest, spans: Option<&Spans>, times: &[(i64, i64)]) -> Candidates {
        let is_asked = |range: (i64, i64)| times.iter().any(|&asked| meet(asked, range));
        let described = spans.map(|spans| describe(spans, times)).unwrap_or_default();
        let mut undescribed = Vec::new();
        let mut add = |numbers: (u64, u64), between: (i64, i64), expected_last: Option<u64>| {
            if numbers.0 <= numbers.1 && is_asked(between) {
                let first = numbers.0.max(manifest.pruned.number.saturating_add(1));
                let expected = expected_last.filter(|&last| first <= last).map(|last| (first, last));
                undescribed.push(Undescribed { numbers, expected });
            }
        };
        let mut number_next = 1;
        let mut arrival_next = manifest.pruned.arrival_next;
        let mut latest_ns = i64::MIN;
        for (&(number, _), segment) in &described {
            let last = number.saturating_sub(1);
            let has_jump = arrival_next < segment.arrival_first;
            add((number_next, last), (latest_ns, segment.times.0), has_jump.then_some(last));
            number_next = number.saturating_add(1);
            arrival_next = segment.subject.edge.arrival_next;
            latest_ns = latest_ns.max(segment.times.1);
        }
        add((number_next, u64::MAX), (latest_ns, i64::MAX), Some(manifest.newest.number));
        Candidates { described, undescribed }
    }

    fn wanted(&self) -> impl Iterator<Item = Subject> {
        self.described.values().filter(|segment| segment.is_wanted).map(|segment| segment.subject)
    }

    /// The numbers that the listing must cover.
    pub(crate) fn numbers(&self) -> Vec<(u64, u64)> {
        let wanted = self.wanted().map(|subject| (subject.edge.number, subject.edge.number));
        wanted.chain(self.undescribed.iter().map(|range| range.numbers)).collect()
    }

    /// `listing` has the size of each object.
    pub(crate) fn choose(&self, listing: &BTreeMap<Name, u64>) -> Choice {
        let listed = |(first, last): (u64, u64)| listing.range((first, 0)..=(last, u32::MAX));
        let first_ns = self.described.values().map(|segment| segment.times.0).min();
        let described = self.described.keys().map(|name| name.0).collect();
        let mut choice = Choice { first_ns, described, ..Choice::default() };
        for subject in self.wanted() {
            let name = subject.edge.name();
            choice.numbers.push((name.0, name.0));
            choice.objects.extend(listing.get(&name).map(|&bytes| Object { name, bytes, subject: Some(subject) }));
            choice.foreign += listed((name.0, name.0)).filter(|(other, _)| !self.described.contains_key(other)).count();
        }
        for range in &self.undescribed {
            choice.unknown.extend(listed(range.numbers).map(|(&name, &bytes)| Object { name, bytes, subject: None }));
            choice.numbers.extend(range.expected.filter(|&numbers| listed(numbers).next().is_none()));
        }
        choice
    }
}

/// The marks of each stream.
fn marks_of(spans: &Spans) -> HashMap<String, Marks> {
    let (mut all, mut bytes) = (HashMap::new(), Vec::new());
    for head in spans.heads.all.iter().filter(|head| !head.subject.is_segment()) {
        spans.facts(head, &mut bytes).iter().flatten().for_each(|fact| add_mark(&mut all, fact));
    }
    all
}

fn describe(spans: &Spans, asked: &[(i64, i64)]) -> BTreeMap<Name, Described> {
    let is_asked = |range: (i64, i64)| asked.iter().any(|&asked| meet(asked, range));
    let mut pieces = HashMap::<String, Vec<Piece>>::new();
    let mut described = BTreeMap::new();
    // Around the sequences of the asked time, by stream key.
    let mut sequences = HashMap::<String, (u64, u64)>::new();
    let mut bytes = Vec::new();
    for head in spans.heads.all.iter().filter(|head| head.subject.is_segment()) {
        let facts = spans.facts(head, &mut bytes).unwrap_or_default();
        let records = facts.iter().filter(|fact| fact.kind == Kind::Records);
        let Some(times) = records.clone().map(|fact| fact.times).reduce(around) else { continue };
        for fact in facts.iter().filter(|fact| !fact.key.is_empty() && is_asked(fact.times)) {
            let known = sequences.entry(fact.key.to_string()).or_insert(fact.numbers);
            *known = around(*known, fact.numbers);
        }
        for fact in facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Gap | Kind::RestartGap)) {
            let Fact { kind, numbers, times, .. } = *fact;
            let piece = Piece { segment: head.subject.edge.name(), is_gap: kind != Kind::Stored, numbers, times };
            pieces.entry(fact.key.to_string()).or_default().push(piece);
        }
        let segment = Described {
            subject: head.subject,
            arrival_first: records.map(|fact| fact.numbers.0).min().unwrap_or(0),
            times,
            is_wanted: facts.iter().any(|fact| is_asked(fact.times)),
            fills: facts.iter().filter(|fact| fact.kind == Kind::Filled).map(Fact::owned).collect(),
        };
        // A second entry is that of a salvaged copy, which has only a part of the time.
        described.entry(head.subject.edge.name()).or_insert(segment);
    }

    let marks = marks_of(spans);
    for (key, mut pieces) in pieces {
        pieces.sort_by_key(|piece| piece.numbers);
        let lags = marks.get(&key).map_or(&[][..], |marks| &marks.lags);
        let of_slow_side = pieces.iter().filter(|&&Piece { numbers: (first, _), times: (from_ns, _), .. }| {
            let lag_ns = lag_ns(lags, first, from_ns);
            lag_ns > 0 && is_asked((from_ns.saturating_sub(lag_ns), from_ns))
        });

        let of_gaps = asked.iter().flat_map(|&(_, to_ns)| possibly_late(&pieces, to_ns, can_recover(&key)));
        for piece in of_gaps.chain(of_slow_side) {
            described.entry(piece.segment).and_modify(|segment| segment.is_wanted = true);
            let known = sequences.entry(key.clone()).or_insert(piece.numbers);
            *known = around(*known, piece.numbers);
        }
    }

    // A fill can have a later capture time than its gap.
    let is_needed = |fill: &Fact<'_>| sequences.get(&*fill.key).is_some_and(|&asked| meet(asked, fill.numbers));
    for segment in described.values_mut() {
        segment.is_wanted |= segment.fills.iter().any(is_needed);
    }
    described
}

/// The pieces of a stream after a time that can have late messages of that time, or the packet behind their gap.
fn possibly_late(pieces: &[Piece], to_ns: i64, can_recover: bool) -> &[Piece] {
    let Some(at) = pieces.iter().rposition(|piece| piece.times.0 <= to_ns) else { return &[] };
    let (last, rest) = (&pieces[at], &pieces[at + 1..]);
    let Some(next) = rest.first() else { return &[] };
    // Without a gap, only a silence at the end of a segment can hide them.
    if !next.is_gap && !last.is_gap && (last.times.1 > to_ns || !can_recover) {
        return &[];
    }

    let until_ns = next.times.0.saturating_add(LAG_NS_MAX);
    let further = rest.windows(2).take_while(|two| (two[0].is_gap || two[1].is_gap) && two[1].times.0 <= until_ns);
    &rest[..=further.count()]
}
