//! Decides which messages a repair fetches. No I/O. All times here are by the source's clock.
//!
//! The plan knows only numbers and times. The importer has the last word: it compares the messages themselves.

use std::collections::{BTreeSet, HashMap};

use sluice_base::units::counted;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_runtime::config::capture::hours::joined;
use sluice_runtime::values::day::DAY_NS;
use sluice_store::coverage::{Cause, Report, Span, State};
use sluice_store::repair::difference::runs::{
    CLOCKS_APART_NS, Numbers, Run, Runs, Times, common, count, hull, moved, times_of_marks,
};
use sluice_store::repair::difference::window::{MESSAGES_PER_REQUEST, Overlap, Window, join_near, missing_in};
use sluice_store::repair::import::RunEnd;
use sluice_store::streams::number_set::NumberSet;
use sluice_store::streams::undescribed::is_undescribed;
use sluice_store::{parse_key, some_keys};

use super::channels::Pair;
use super::offer::Offer;
use super::sample::{SAMPLED_MAX, SHORT_MAX};
use crate::offline::finding::Finding;

/// The times of a longer run tell it from its neighbours, also if the clocks differ.
const LOOP_NS_MAX: i64 = 2 * CLOCKS_APART_NS.1;

/// What a repair takes of one numbering of the source.
pub(super) struct Fetch<'a> {
    pub pair: &'a Pair,
    /// As the store names it.
    pub session: SessionKey,
    /// The source's runs, of which each continues the one before. Empty if the numbering has only heartbeats.
    pub runs: &'a [Run],
    /// Of all its messages, or else of its heartbeats.
    pub numbers: Numbers,
    pub times: Times,
    /// In the order of their numbers.
    pub windows: Vec<Window<'a>>,
    /// `None` if the source has kept none, or cannot send them.
    pub marks: Option<Marks>,
    /// From the lowest to the highest number that the store has, or has recorded as a gap.
    pub stored: Option<Numbers>,
    /// If each message goes to the importer, and not only those of the windows: the numbers of all messages and gaps.
    pub whole: Option<Numbers>,
    /// Stored numbers that the importer gets too. See [`Wanted::compares_stored`].
    pub compared: Vec<(&'a Run, Numbers)>,
    /// It begins below a stored run that can continue it. The importer decides that.
    pub may_be_morning: bool,
    /// Its last message, by the source's clock.
    pub end: Option<RunEnd>,
    /// An earlier round has the first windows of its numbering.
    pub is_continuation: bool,
}

impl<'a> Fetch<'a> {
    /// The store can have one numbering under several channel numbers, if an import did not know that two groups belong together.
    /// The importer compares messages only within one of them. So each gets its own losses, up to the beginning of the next one.
    fn by_stored_session(self, stored: &Runs) -> Vec<Fetch<'a>> {
        let mut beginnings = Vec::new();
        for run in self.runs {
            for own in stored.like(run) {
                let first_copy =
                    run.stretches.iter().find_map(|&stretch| run.copies_of(stretch, &[own]).first().copied());
                beginnings.extend(first_copy.map(|(_, copy)| copy.numbers.0).zip(own.session));
            }
        }
        beginnings.sort_unstable();
        beginnings.dedup_by_key(|(_, session)| *session);
        if beginnings.len() <= 1 {
            let session = beginnings.first().map_or(self.session, |(_, session)| *session);
            return vec![Fetch { session, ..self }];
        }

        let part = |(index, &(first, session)): (usize, &(u64, SessionKey))| {
            let last = beginnings.get(index + 1).map_or(Some(u64::MAX), |(next, _)| next.checked_sub(1))?;
            self.part(session, (if index == 0 { 0 } else { first }, last))
        };
        beginnings.iter().enumerate().filter_map(part).collect()
    }

    /// Divides it if the edges of its windows do not fit into memory together. Each piece has stored messages, which show its run.
    fn in_pieces(self) -> Vec<Fetch<'a>> {
        let mut beginnings = vec![0];
        let mut sampled = 0;
        let mut has_overlap = false;
        for window in &self.windows {
            if sampled + SHORT_MAX > SAMPLED_MAX && has_overlap && !window.overlaps.is_empty() {
                beginnings.push(window.numbers.0);
                sampled = 0;
            }
            sampled += count(window.numbers).min(SHORT_MAX);
            has_overlap |= !window.overlaps.is_empty();
        }
        if beginnings.len() == 1 || self.whole.is_some() || !self.compared.is_empty() {
            return vec![self];
        }

        let ends = beginnings[1..].iter().map(|next| next - 1).chain([u64::MAX]);
        let piece =
            |(&first, last)| Some(Fetch { is_continuation: first > 0, ..self.part(self.session, (first, last))? });
        beginnings.iter().zip(ends).filter_map(piece).collect()
    }

    /// Its windows and marks within these numbers.
    fn part(&self, session: SessionKey, kept: Numbers) -> Option<Fetch<'a>> {
        let cut_overlap = |own: &Overlap| Some(Overlap { key: own.key.clone(), numbers: common(own.numbers, kept)? });
        let cut_window = |own: &Window<'a>| {
            common(own.numbers, kept)?;
            let overlaps = own.overlaps.iter().filter_map(cut_overlap).collect();
            let mut window = Window { missing: own.missing.clone(), overlaps, ..*own };
            window.keep(kept).then_some(window)
        };
        let windows = Vec::from_iter(self.windows.iter().filter_map(cut_window));

        let marks = self
            .marks
            .as_ref()
            .map(|all| all.filter_map(|point| (kept.0..=kept.1).contains(&point.next).then_some(point)));
        let numbers = common(self.numbers, kept).filter(|_| !windows.is_empty())?;
        Some(Fetch { session, numbers, windows, marks, whole: None, compared: Vec::new(), ..*self })
    }

    /// Whether it is short and has neighbours, as the loops of a snapshot group. Equal messages then do not show which loop it is.
    pub fn may_be_loop(&self) -> bool {
        let has_neighbours = |run| self.pair.offered.runs.like(run).nth(self.runs.len()).is_some();
        self.times.1.saturating_sub(self.times.0) <= LOOP_NS_MAX && self.runs.iter().any(has_neighbours)
    }
}

pub(super) struct Plan<'a> {
    /// Each round is stored before the next one begins. Its fetches are in the order of their times.
    pub rounds: Vec<Vec<Fetch<'a>>>,
    pub findings: Vec<Finding>,
    /// Some streams were not compared, although no finding is a fault.
    pub has_left_out: bool,
}

/// Whether another copy can mend a span. Pruned time stays deleted.
pub(crate) fn is_missing(span: &Span) -> bool {
    span.cause.state() != State::Complete && span.cause != Cause::Pruned
}

/// What one step of a repair fetches. Its times are by the store's clock.
pub(super) struct Wanted<'a> {
    /// Each loss that reaches into this time, also if no verdict can name it, such as a lost run before the open.
    pub times: Times,
    /// The store's verdict for that time.
    pub verdict: &'a Report,
    /// The store's marks, by stream key.
    pub marks: &'a HashMap<String, Marks>,
    /// The start of the store's first trading day, if older days are left out.
    pub first_day_ns: Option<i64>,
    /// Retention has deleted the time before this one.
    pub kept_from_ns: Option<i64>,
    /// The importer also compares the messages that the store has. That finds those in damaged blocks.
    pub compares_stored: bool,
    /// The store gets all of the source. With `compares_stored`, the importer gets each message and each gap.
    pub is_whole: bool,
    /// How far the source's clock is ahead.
    pub offset_ns: i64,
}

/// The keys of the runs for which messages are left out.
#[derive(Default)]
struct LeftOut {
    mixed_in_store: BTreeSet<String>,
    mixed_in_source: BTreeSet<String>,
    unknown_protocol: Option<String>,
    other_description: Option<String>,
}

impl<'a> Plan<'a> {
    /// `own` has the store's spans of the same time as `offer`.
    pub fn new(wanted: &Wanted<'_>, own: &Report, pairs: &'a [Pair], offer: &Offer) -> Plan<'a> {
        let continues = |run: &Run, next: &Run| {
            let has_ended = offer.marks_of(&run.key).is_some_and(|marks| marks.end.is_some());
            run.session == next.session && run.numbers().1.checked_add(1) == Some(next.numbers().0) && !has_ended
        };

        let mut left_out = LeftOut::default();
        let mut fetches = Vec::new();
        let mut idle = Vec::new();
        for pair in pairs {
            let channel = ChannelPlan::new(wanted, own, pair, offer);
            let numberings = pair.offered.runs.all().chunk_by(continues);
            let needed = numberings.filter_map(|runs| channel.fetch(runs, &mut left_out));
            fetches.extend(needed.flat_map(|fetch| fetch.by_stored_session(&channel.stored)));
            idle.extend(pair.offered.idle.iter().filter_map(|key| channel.fetch_heartbeats(key)));
        }

        let mut findings = notes(wanted.verdict, pairs, &fetches);
        // The verdict shows whether the store needs these streams.
        let described_otherwise = left_out.other_description.take();
        let has_left_out = described_otherwise.is_some();
        findings.extend(described_otherwise.map(|key| {
            Finding::note(format!(
                "left out streams such as {key}: this store has their time under another name or description of the protocol. \
                 To add them, repair from a pcap export without --protocol. For a time before this store's last change, give its earlier description"
            ))
        }));
        findings.extend(left_out.lines().map(Finding::fault));
        let fetches = fetches.into_iter().flat_map(Fetch::in_pieces).collect();
        // Heartbeats come last, because they can belong to a run that the repair adds.
        Plan { rounds: rounds(fetches).into_iter().chain(rounds(idle)).collect(), findings, has_left_out }
    }

    /// Whether the store has each wanted message of the source.
    pub fn adds_nothing(&self) -> bool {
        let mut windows = self.rounds.iter().flatten().flat_map(|fetch| &fetch.windows);
        windows.all(|window| window.missing.is_empty())
            && !self.has_left_out
            && self.findings.iter().all(|finding| !finding.fault)
    }
}

/// One import gives each stored run to only one of its runs. So two fetches of a session share a round only across a clear restart.
fn rounds(mut fetches: Vec<Fetch<'_>>) -> Vec<Vec<Fetch<'_>>> {
    fetches.sort_by_key(|fetch| fetch.times);

    let mut rounds = Vec::<Vec<Fetch<'_>>>::new();
    // The round and the index of each session's last fetch.
    let mut last = HashMap::<SessionKey, (usize, usize)>::new();
    for fetch in fetches {
        let round = last.get(&fetch.session).map_or(0, |&(round, index)| {
            let Fetch { numbers, times, .. } = rounds[round][index];
            let restarts = fetch.numbers.0 <= numbers.1 && fetch.times.0 >= times.0.midpoint(times.1);
            round + usize::from(!restarts)
        });
        rounds.resize_with(rounds.len().max(round + 1), Vec::new);
        last.insert(fetch.session, (round, rounds[round].len()));
        rounds[round].push(fetch);
    }
    rounds
}

impl LeftOut {
    fn lines(self) -> impl Iterator<Item = String> {
        let in_store = self.mixed_in_store.into_iter().map(|key| {
            format!(
                "left out the messages for {key}: an outage has hidden a restart of the sequence numbers, so the stored run mixes two runs. \
                 Its gap cannot be filled: read these sessions from the source"
            )
        });
        let in_source = self.mixed_in_source.into_iter().map(|key| {
            format!("left out messages of the source's {key}: that run mixes two runs, so it cannot be compared with this store")
        });
        let unknown = |key| format!("left out streams such as {key}: give their protocol with --protocol FILE.toml");
        in_store.chain(in_source).chain(self.unknown_protocol.map(unknown))
    }
}

/// What the source cannot give.
fn notes(verdict: &Report, pairs: &[Pair], fetches: &[Fetch<'_>]) -> Vec<Finding> {
    let mut notes = Vec::new();
    let lacking = verdict.channels.iter().filter(|own| own.spans.iter().any(is_missing));
    let absent = lacking.filter(|own| !pairs.iter().any(|pair| pair.has(own)));
    let absent = Vec::from_iter(absent.map(|own| format!("{} {}", own.channel, own.groups).trim_end().to_owned()));
    if !absent.is_empty() {
        notes.push(format!("the source has no channel that matches {}", some_keys(&absent)));
    }

    let unmarked = fetches.iter().filter(|fetch| fetch.marks.is_none());
    let unmarked = Vec::from_iter(unmarked.map(|fetch| fetch.runs[0].key.clone()));
    if !unmarked.is_empty() {
        notes.push(format!(
            "could not get the heartbeats and end marks of {}, because the source has kept none. A quiet end can stay unproved: {}",
            counted(unmarked.len() as u64, "run"),
            some_keys(&unmarked)
        ));
    }
    notes.into_iter().map(Finding::note).collect()
}

/// Ranges of time, for a search.
struct TimeSet(Vec<(i64, i64)>);

impl TimeSet {
    fn of<'a>(spans: impl Iterator<Item = &'a Span>, offset_ns: i64) -> TimeSet {
        TimeSet(joined(spans.map(|span| moved((span.from_ns, span.to_ns.saturating_add(1)), offset_ns))))
    }

    fn touches(&self, (from_ns, to_ns): Times) -> bool {
        self.0.get(self.0.partition_point(|times| times.1 <= from_ns)).is_some_and(|times| times.0 <= to_ns)
    }
}

/// What the store has and lacks of one channel.
struct ChannelPlan<'a, 'b> {
    pair: &'a Pair,
    offer: &'b Offer,
    wanted: &'b Wanted<'b>,
    stored: Runs,
    /// The store's name of each session, by that name without the channel's number.
    sessions: HashMap<SessionKey, SessionKey>,
    /// The times in which the verdict misses something.
    missing: TimeSet,
    /// Those of them with a known loss. A late start is none, because a run looks the same if its beginning is pruned.
    lost: TimeSet,
    /// Those of them between two runs. A heartbeat or an end mark can prove a part of them.
    unproved: TimeSet,
    asked_gaps: Gaps<'b>,
    all_gaps: Gaps<'b>,
}

/// The numbers that a store has recorded as lost, by stream key.
type Gaps<'a> = HashMap<&'a str, NumberSet>;

fn gaps_of<'a>(spans: impl Iterator<Item = &'a Span>) -> Gaps<'a> {
    let mut gaps = Gaps::new();
    for span in spans.filter(|span| is_missing(span) && span.cause != Cause::LateStart) {
        if let (Some(key), Some(numbers)) = (&span.stream, span.first.zip(span.last)) {
            gaps.entry(key).or_default().add(numbers);
        }
    }
    gaps
}

impl<'a, 'b> ChannelPlan<'a, 'b> {
    fn new(wanted: &'b Wanted<'b>, own: &'b Report, pair: &'a Pair, offer: &'b Offer) -> ChannelPlan<'a, 'b> {
        let stored = Runs::of_spans(pair.spans_in(own), wanted.offset_ns);
        let sessions = stored.all().iter().filter_map(|run| run.session).map(|own| (own.in_group(0), own)).collect();

        let spans = || wanted.verdict.spans.iter().chain(pair.spans_in(wanted.verdict)).filter(|span| is_missing(span));
        let missing = TimeSet::of(spans(), wanted.offset_ns);
        let is_loss = |span: &&Span| span.cause.is_incomplete() && span.cause != Cause::LateStart;
        let lost = TimeSet::of(spans().filter(is_loss), wanted.offset_ns);
        let unproved = TimeSet::of(spans().filter(|span| span.first.is_none_or(|first| first <= 1)), wanted.offset_ns);
        ChannelPlan {
            pair,
            offer,
            wanted,
            stored,
            sessions,
            missing,
            lost,
            unproved,
            asked_gaps: gaps_of(spans()),
            all_gaps: gaps_of(pair.spans_in(own)),
        }
    }

    fn stored_session(&self, session: SessionKey) -> SessionKey {
        let number = self.pair.numbers.get(&session.protocol).copied().unwrap_or(session.group());
        self.sessions.get(&session.in_group(0)).copied().unwrap_or(session.in_group(number))
    }

    /// Whether the hosts have read this time with different descriptions. The same messages then have other keys, and would be stored twice.
    fn has_other_description(&self, session: SessionKey, times: Times) -> bool {
        let is_offered = |protocol| {
            self.pair.offered.runs.within(times).any(|run| run.session.is_some_and(|own| own.protocol == protocol))
        };
        let is_other = |run: &Run| match run.session {
            Some(own) => {
                own.protocol != session.protocol
                    && self.pair.numbers.contains_key(&own.protocol)
                    && !is_offered(own.protocol)
            }
            None => is_undescribed(&run.key),
        };
        self.pair.stored_as.is_some()
            && (!self.pair.numbers.contains_key(&session.protocol) || self.stored.within(times).any(is_other))
    }

    fn is_pruned(&self, at_ns: i64) -> bool {
        Some(at_ns.saturating_sub(self.wanted.offset_ns)) < self.wanted.kept_from_ns
    }

    /// Whether the repair is meant to mend a loss of this time.
    fn is_asked(&self, times: Times) -> bool {
        let own = moved(times, self.wanted.offset_ns.saturating_neg());
        // Otherwise pruned messages would be fetched and refused each night.
        let is_pruned = self.is_pruned(times.1) || (self.is_pruned(times.0) && !self.lost.touches(times));
        common(own, self.wanted.times).is_some() && !is_pruned
    }

    /// The fetch for a run without messages.
    fn fetch_heartbeats(&self, key: &str) -> Option<Fetch<'a>> {
        let marks = self.offer.marks_of(key)?;
        let times = times_of_marks(marks)?;
        let next = marks.first_heartbeat?.next;
        let session = self.stored_session(parse_key(key)?.0);

        // A store of files knows nothing of the time that no import has brought, so its verdict misses nothing there.
        let is_needed =
            self.missing.touches(times) || self.stored.within(times).next().is_none() && self.wanted.is_whole;
        (is_needed && self.is_asked(times) && !self.has_other_description(session, times)).then(|| Fetch {
            pair: self.pair,
            session,
            runs: &[],
            numbers: (next, next),
            times,
            windows: Vec::new(),
            marks: Some(marks.clone()),
            stored: None,
            whole: None,
            compared: Vec::new(),
            may_be_morning: false,
            end: None,
            is_continuation: false,
        })
    }

    /// The fetch for the runs of one numbering, if the store needs any of it.
    fn fetch(&self, runs: &'a [Run], left_out: &mut LeftOut) -> Option<Fetch<'a>> {
        let numbers = runs.iter().map(Run::numbers).reduce(hull)?;
        let times = runs.iter().map(|run| run.times).reduce(hull)?;
        let marks = runs.iter().filter_map(|run| self.offer.marks_of(&run.key)).cloned().reduce(|mut all, marks| {
            all.add(&marks);
            all
        });
        let heard = marks.iter().filter_map(times_of_marks).fold(times, hull);
        let Losses { mut windows, stored, mut compared, last_overlap, of_gaps } = self.losses(runs, heard);

        // Without trading hours, the store's first day is a UTC date. The session of the day before can reach into it.
        let (from_ns, to_ns) = moved(times, self.wanted.offset_ns.saturating_neg());
        let is_older =
            to_ns.saturating_sub(from_ns) <= DAY_NS && Some(from_ns.midpoint(to_ns)) < self.wanted.first_day_ns;
        if is_older && stored.is_none() && !self.missing.touches(heard) {
            return None;
        }

        let gaps = runs.iter().filter_map(|run| self.offer.gaps.get(&run.key).copied());
        let mut whole = (self.wanted.is_whole && self.wanted.compares_stored).then(|| gaps.fold(numbers, hull));

        // A source that has joined two days would append the second one to the store's first. It can still fill a gap.
        let mixed_in_source = runs.iter().find(|run| self.stored.restarts_within(run));
        let is_described_otherwise = runs[0].session.is_some_and(|session| self.has_other_description(session, times));
        let fills_only = mixed_in_source.is_some() || is_described_otherwise;
        if fills_only {
            whole = None;
            compared.clear();
            if windows.extract_if(.., |window| !window.is_inside_one_run()).count() > 0 {
                match mixed_in_source {
                    Some(run) => _ = left_out.mixed_in_source.insert(run.key.clone()),
                    None => left_out.other_description = Some(runs[0].key.clone()),
                }
            }
        }

        // No mark can prove a beginning that retention has deleted.
        let provable = if self.is_pruned(heard.0) { (times.1, heard.1) } else { heard };
        // Each restart of a snapshot group is unproved, and would cost a request on each night.
        let is_loop = runs[0].length_ns() <= LOOP_NS_MAX && self.pair.offered.runs.like(&runs[0]).nth(1).is_some();
        let has_proof =
            marks.as_ref().is_none_or(|marks| marks.end.is_some() || (marks.last_heartbeat.is_some() && !is_loop));
        // A power cut can keep the messages of a repair, and lose their marks. Only the verdict of that one day shows it.
        // And by a clock that is behind, the source's end mark can lie before the store's unproved time.
        let lacks_end = |key: &str| self.wanted.marks.get(key).is_none_or(|own| own.end.is_none());
        let has_lost_end = marks.as_ref().and_then(|marks| marks.end).is_some_and(|end| {
            let mut overlaps = last_overlap.iter().flat_map(|window| &window.overlaps);
            self.is_asked((end.at_ns, end.at_ns)) && overlaps.any(|own| lacks_end(&own.key))
        });
        let needs_marks =
            has_proof && !fills_only && (self.unproved.touches(provable) || has_lost_end) && last_overlap.is_some();
        if windows.is_empty() && whole.is_none() && compared.is_empty() && !needs_marks {
            return None;
        }

        let Some(session) = runs[0].session else {
            left_out.unknown_protocol = Some(runs[0].key.clone());
            return None;
        };
        let is_mixed = |own: &Run, run: &Run| {
            self.pair.offered.runs.restarts_within(own)
                || (!session.protocol.names_session() && run.is_part_of_mixed(own))
        };
        if let Some(own) = runs.iter().find_map(|run| self.stored.like(run).find(|own| is_mixed(own, run))) {
            left_out.mixed_in_store.insert(own.key.clone());
            return None;
        }

        let ((first, last), (_, last_ns)) = (numbers, times);
        let has_end_mark = marks.as_ref().is_some_and(|marks| marks.end.is_some());
        let is_final =
            has_end_mark || self.pair.offered.runs.base_after(&runs[0], last_ns).is_some_and(|base| base <= last);
        let end = RunEnd { sequence: last, capture_ns: last_ns, is_final };
        let may_be_morning = match stored {
            Some((lowest, _)) => first < lowest,
            None => !is_final && self.stored.base_after(&runs[0], last_ns) > Some(last),
        };

        // The importer gives marks only to a run that it has recognised. So the last common messages come with them.
        let session = self.stored_session(session);
        let mut fetch = Fetch {
            pair: self.pair,
            session,
            runs,
            numbers,
            times,
            windows,
            marks,
            stored,
            whole,
            compared,
            may_be_morning,
            end: Some(end),
            is_continuation: false,
        };
        let has_overlap = fetch.windows.iter().any(|window| !window.overlaps.is_empty());
        if !has_overlap && (fetch.compared.is_empty() || !fetch.may_be_loop()) {
            fetch.windows.extend(last_overlap);
        }
        // It also fills only the gaps of such a run. If the source has gaps too, no common message need lie beside that gap.
        for (run, overlap) in of_gaps.into_iter().filter(|_| !fills_only && !self.wanted.compares_stored) {
            let shows_run = |window: &Window<'_>| {
                common(window.numbers, overlap.numbers).is_some()
                    || window.overlaps.iter().any(|own| own.key == overlap.key)
            };
            if !fetch.windows.iter().any(shows_run) {
                fetch.windows.push(Window::of_overlap(run, overlap));
            }
        }
        fetch.windows.sort_by_key(|window| window.numbers);
        Some(fetch)
    }

    /// `heard` is the time from the numbering's first packet to its last one.
    fn losses(&self, runs: &'a [Run], heard: Times) -> Losses<'a> {
        let asked = moved(self.wanted.times, self.wanted.offset_ns);
        let mut losses = Losses::default();
        for run in runs {
            let like = Vec::from_iter(self.stored.like(run));
            let copies = Vec::from_iter(run.stretches.iter().map(|&stretch| run.copies_of(stretch, &like)));
            let mut both = Vec::from_iter(copies.iter().flatten().map(|(_, copy)| *copy));
            both.sort_unstable_by_key(|copy| copy.numbers);
            losses.stored = both.iter().map(|copy| copy.numbers).chain(losses.stored).reduce(hull);

            // The source can have gaps too. So only the stored messages around a loss show its time.
            let times_of = |(first, _): Numbers| {
                let (before, after) = both.split_at(both.partition_point(|copy| copy.numbers.0 < first));
                let from_ns = before.last().map_or(heard.0, |copy| copy.times.1);
                let to_ns = after.first().map_or(heard.1, |copy| copy.times.0);
                (from_ns.min(to_ns), from_ns.max(to_ns))
            };
            let is_among = |gaps: &Gaps<'_>, numbers: Numbers| {
                let mut gaps = like.iter().filter_map(|own| gaps.get(own.key.as_str()));
                gaps.any(|gaps| gaps.has(numbers.0) || gaps.has(numbers.1))
            };

            let mut windows = Vec::new();
            for (&stretch, copies) in run.stretches.iter().zip(&copies) {
                for window in missing_in(run, stretch, copies) {
                    let missing = window.missing[0];
                    if is_among(&self.all_gaps, missing) {
                        losses.stored = Some(losses.stored.into_iter().fold(missing, hull));
                    }
                    if is_among(&self.asked_gaps, missing) || self.is_asked(times_of(missing)) {
                        windows.push(window);
                    }
                }
                let compared = copies
                    .iter()
                    .filter(|(_, copy)| self.wanted.compares_stored && common(copy.times, asked).is_some());
                losses
                    .compared
                    .extend(compared.filter_map(|(_, copy)| Some((run, common(copy.numbers, stretch.numbers)?))));
                if let Some(overlap) = copies.last().and_then(|&copy| Overlap::last(copy, stretch)) {
                    losses.last_overlap = Some(Window::of_overlap(run, overlap));
                }
            }

            for own in &like {
                let Some(gaps) = self.all_gaps.get(own.key.as_str()) else { continue };
                if windows.iter().any(|window| gaps.has(window.missing[0].0) || gaps.has(window.missing[0].1)) {
                    let last = run.stretches.iter().zip(&copies).rev().find_map(|(&stretch, copies)| {
                        Overlap::last(*copies.iter().rfind(|(key, _)| *key == own.key)?, stretch)
                    });
                    losses.of_gaps.extend(last.map(|overlap| (run, overlap)));
                }
            }

            // If the stored messages are read anyway, a long window costs nothing.
            let distance_max = if self.wanted.compares_stored { u64::MAX } else { MESSAGES_PER_REQUEST };
            losses.windows.extend(join_near(windows, distance_max));
        }
        losses
    }
}

/// What the store lacks of one numbering.
#[derive(Default)]
struct Losses<'a> {
    windows: Vec<Window<'a>>,
    /// As [`Fetch::stored`].
    stored: Option<Numbers>,
    compared: Vec<(&'a Run, Numbers)>,
    /// The last messages that both copies have.
    last_overlap: Option<Window<'a>>,
    /// The same for each stored run whose gaps the windows fill.
    of_gaps: Vec<(&'a Run, Overlap)>,
}
