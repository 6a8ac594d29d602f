//! Which records should a part have that it does not have, and why?
//!
//! Each record that a store receives gets the next arrival index. So a part is complete if it has each index from the end of
//! retention to the manifest's durable one. The facts only name the messages and the cause of what is absent.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use sluice_base::units::quoted_path;
use sluice_base::wire::tri::RangeClass;
use sluice_runtime::values::day::instant;

use super::frames::RawFeeds;
use crate::cause::Cause;
use crate::coverage::manifest::dates;
use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::fact::{Fact, Kind, LAPPED};
use crate::coverage::manifest::file::ManifestState;
use crate::coverage::manifest::part::{Faults, Part, Source};
use crate::coverage::manifest::segment_facts::is_numbered;
use crate::coverage::ranges::{around, count, meet};
use crate::coverage::report::Reason;
use crate::coverage::time_range::ALL_TIMES;
use crate::parts::number_of;
use crate::segments::holes::{Position, times_between};
use crate::segments::scan::{Damage, DamageKind, LostSequences, whole_file};
use crate::streams::number_set::NumberSet;
use crate::{LostCause, RAW_PREFIX, SegmentSummary, StoreError};

/// Two captures of the same messages differ by less, also if one has TAI.
pub(super) const SAME_TIME_NS: i64 = 60_000_000_000;
const END: Position = (u64::MAX, 0);

/// Records of one segment whose arrival indexes follow each other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordRange {
    pub(crate) at: Position,
    pub(crate) arrivals: (u64, u64),
    pub(crate) times: (i64, i64),
    pub(crate) is_sealed: bool,
}

/// How much is known about the messages of missing records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Certainty {
    /// Its facts name all.
    Named,
    /// They are those that the streams skip there.
    Skipped,
    /// They can be of each stream.
    Unknown,
    /// A running import still brings them.
    Coming,
}

/// Records that a part should have. With [`Cause::Complete`], no message is missing, and the facts name the lost frames.
#[derive(Clone, Debug)]
pub(crate) struct MissingRecords {
    pub(crate) cause: Cause,
    pub(crate) detail: String,
    pub(crate) reason: Option<Reason>,
    /// It comes before the records at this place.
    pub(crate) at: Position,
    pub(crate) arrivals: (u64, u64),
    pub(crate) times: (i64, i64),
    /// The size of its jump; `None` if it is no jump of the arrival index.
    pub(crate) records: Option<u64>,
    pub(crate) certainty: Certainty,
    pub(crate) facts: Vec<Fact<'static>>,
    /// As in the report.
    pub(crate) unnamed: Vec<(i64, i64)>,
}

/// Absent arrival indexes.
struct Jump {
    /// The first one, and the one behind the last.
    arrivals: (u64, u64),
    /// The number and the latest time of the segment before it.
    before: (u64, i64),
    after: Option<RecordRange>,
    /// Its blocks can still be on their way to the disk.
    is_pending: bool,
}

/// The words for the reason in a record of kind 7.
pub(super) fn reason_text(reason: u8) -> &'static str {
    match LostCause::ALL.get(usize::from(reason)) {
        Some(LostCause::DiskSlow) => "the disk was too slow",
        Some(LostCause::NoSpace) => "the disk was full",
        Some(LostCause::WriteError) => "a write failed",
        Some(LostCause::TooLong) => "a record was longer than a block",
        Some(LostCause::Closed) => "the store was closing",
        Some(LostCause::Unregistered) => "the stream had not begun",
        None if reason == 6 => "the link to the store was full",
        None if reason == 7 => "the arbiter had no free frame",
        None if reason == LAPPED => "the recorder missed records of its ring",
        None => "the store dropped records",
    }
}

impl MissingRecords {
    /// Whether it is a jump that no record of a loss explains.
    pub(crate) fn is_of_files(&self) -> bool {
        self.records.is_some() && !self.facts.iter().any(Fact::is_loss)
    }

    /// As queries report it.
    pub(crate) fn damage(&self, part: &Part) -> Damage {
        let named = self.facts.iter().filter(|fact| is_numbered(&fact.key) || crate::is_unplaced(&fact.key));
        let sum = named.clone().map(|fact| count(fact.numbers)).reduce(u64::saturating_add);
        let lost = named.map(sequences);
        let records = sum.filter(|_| self.certainty == Certainty::Named && !self.is_of_files()).or(self.records);
        let since = (self.times.0 != i64::MIN).then(|| format!(" (from {})", instant(self.times.0)));
        let what = format!("{}: {}{}", self.cause.text(), self.detail, since.unwrap_or_default());
        Damage {
            kind: DamageKind::Missing(self.cause),
            records,
            lost: lost.collect(),
            ..whole_file(&part.path, 0, what)
        }
    }
}

impl Damage {
    /// Adds the gaps and late fills of a segment that cannot be read. Its totals name only the messages in order.
    pub(crate) fn add_gaps_and_fills(&mut self, number: u64, listed: &SegmentSummary) {
        let in_order: u64 = listed.streams.iter().map(|totals| totals.class(RangeClass::Data).records).sum();
        let Some(Ok(part)) = self.file.parent().filter(|_| in_order < listed.records).map(Part::open) else { return };
        let (mut absent, own) = (Absent::default(), Source::Segment { number, is_sealed: true });
        // After an error the damage only names fewer sequences.
        _ = part.each(|_| false, |source, facts| absent.take(if source == own { Source::Gone } else { source }, facts));
        let gone = absent.gone.iter().filter(|(first, _)| meet((**first, **first), listed.arrivals));
        let facts = gone.flat_map(|(_, facts)| &facts[1..]).filter(|fact| is_numbered(&fact.key));
        if facts.clone().any(|fact| fact.kind != Kind::Stored) {
            let joined = absent.still(facts.map(|fact| Fact { kind: Kind::Stored, ..fact.clone() }).collect());
            self.lost.retain(|lost| !is_numbered(&lost.stream));
            self.lost.extend(joined.iter().map(sequences));
        }
    }
}

fn sequences(fact: &Fact<'_>) -> LostSequences {
    LostSequences { stream: fact.key.to_string(), first: fact.numbers.0, last: Some(fact.numbers.1) }
}

impl Part {
    /// The command that repairs its manifest and its spans.
    pub(super) fn repair_command(&self) -> String {
        let store = number_of(&self.path).and(self.path.parent()).filter(|store| !store.as_os_str().is_empty());
        format!("sluice store repair {}", quoted_path(store.unwrap_or(&self.path)))
    }

    /// Holds the records that are there against the manifest. `filling` has the numbers of the segments with late fills.
    pub(crate) fn missing_records(
        &self,
        mut present: Vec<RecordRange>,
        filling: &BTreeSet<u64>,
    ) -> Result<Vec<MissingRecords>, StoreError> {
        present.sort_unstable_by_key(|range| range.arrivals);
        let end = present.iter().map(|range| range.arrivals.1.saturating_add(1)).max().unwrap_or(0);
        // A reader that stops at the last record must meet it. One that follows a writer meets the jump later.
        let arrivals = (end.saturating_sub(u64::from(!self.is_live)), u64::MAX);
        let (cause, detail, facts) = (Cause::Damaged, String::new(), Vec::new());
        let last = MissingRecords {
            cause,
            detail,
            reason: None,
            at: END,
            arrivals,
            times: ALL_TIMES,
            records: None,
            certainty: Certainty::Unknown,
            facts,
            unnamed: Vec::new(),
        };
        let (jumps, manifest, mut all_missing) = (self.jumps(&present), self.found.whole(), Vec::new());
        let has_losses = manifest.is_some_and(|known| known.losses_to >= self.floor || known.losses().next().is_some());
        if has_losses || !jumps.is_empty() {
            let after = jumps.iter().filter_map(|jump| Some(jump.after?.at.0));
            let near: BTreeSet<u64> = after.flat_map(|number| [number, number.saturating_add(1)]).collect();
            let mut absent = Absent::default();
            let is_needed = |number| near.contains(&number) || filling.contains(&number);
            let faults = self.each(is_needed, |source, facts| absent.take(source, facts))?;
            absent.forget_repaired();
            let mut behind = absent.losses.split_off(&end);
            for jump in jumps.iter().rev() {
                // The record of a loss comes behind its jump.
                let losses = absent.losses.split_off(&(jump.arrivals.0 + 1)).into_values().flatten().collect();
                all_missing.extend(self.explain(jump, losses, &absent, &faults, filling, &last));
            }
            absent.losses.append(&mut behind);
            all_missing.reverse();
            for (&arrival, losses) in &absent.losses {
                let arrivals = if arrival < end { (arrival, arrival) } else { last.arrivals };
                all_missing.extend(absent.lost(losses.clone(), MissingRecords { arrivals, ..last.clone() }));
            }
        }
        for import in manifest.into_iter().flat_map(|manifest| &manifest.imports) {
            let is_running = self.is_live && import.arrivals.1 == u64::MAX;
            let (certainty, next) = if is_running {
                (Certainty::Coming, "wait for its end")
            } else {
                (Certainty::Unknown, "start it again")
            };
            let detail = format!("the store has only a part of {}; {next}", import.name);
            all_missing.push(MissingRecords {
                cause: Cause::ImportNotEnded,
                detail,
                certainty,
                times: import.times,
                ..last.clone()
            });
        }
        if let Some(restored) = &self.restored {
            all_missing.retain(|missing| missing.is_of_files() || restored.touches(missing.times.into()));
            all_missing
                .extend((!restored.is_ended).then(|| MissingRecords { detail: restored.text(), ..last.clone() }));
        }
        if let ManifestState::Broken(why) = &self.found {
            // A repair refuses an archive.
            let remedy = match self.path.join(dates::FOLDER).is_dir() {
                true => "the next upload writes it again".into(),
                false => format!("run `{}`", self.repair_command()),
            };
            let detail = format!("the manifest {why}, so nothing is proved; {remedy}");
            all_missing.push(MissingRecords { detail, ..last });
        }
        Ok(all_missing)
    }

    fn jumps(&self, present: &[RecordRange]) -> Vec<Jump> {
        let manifest = self.found.whole();
        let durable = manifest.map_or(0, |manifest| manifest.durable_next);
        let start = self.start().or_else(|| {
            let manifest = manifest.filter(|_| present.is_empty())?;
            // A destination can take a segment away before the manifest has it.
            let is_ahead = || self.is_live || self.delivered() > manifest.newest.number;
            match self.floor > manifest.newest.number {
                true => (!is_ahead()).then_some(manifest.newest),
                false => Some(manifest.pruned),
            }
        });
        let mut next = start.map(|edge| edge.arrival_next);
        let time = start.filter(|edge| edge.number > 0).map_or(i64::MIN, |edge| edge.to_ns);
        let (mut before, mut is_sealed, mut jumps) = ((self.floor.saturating_sub(1), time), false, Vec::new());
        for range in present {
            if let Some(next) = next.filter(|&next| next < range.arrivals.0) {
                let is_pending = self.is_live && !(is_sealed && range.is_sealed) && next >= durable;
                jumps.push(Jump { arrivals: (next, range.arrivals.0), before, after: Some(*range), is_pending });
            }
            // The verdict divides a segment at a step of the clock, and a reader does not. Both must find the same time.
            let continues = next == Some(range.arrivals.0) && before.0 == range.at.0;
            before = (range.at.0, if continues { before.1.max(range.times.1) } else { range.times.1 });
            next = next.max(Some(range.arrivals.1.saturating_add(1)));
            is_sealed = range.is_sealed;
        }
        let short = next.filter(|&next| next < durable);
        jumps.extend(short.map(|next| Jump { arrivals: (next, durable), before, after: None, is_pending: false }));
        let newest = manifest.map_or(0, |manifest| manifest.newest.number);
        jumps.retain(|jump| {
            let last = jump.after.map_or(newest, |after| after.at.0.saturating_sub(1));
            !self.leaves_out((jump.before.0.saturating_add(1), last))
        });
        jumps
    }

    fn explain(
        &self,
        jump: &Jump,
        losses: Vec<Fact<'static>>,
        absent: &Absent,
        faults: &Faults,
        filling: &BTreeSet<u64>,
        last: &MissingRecords,
    ) -> Vec<MissingRecords> {
        let ((first, next), (before, from_ns)) = (jump.arrivals, jump.before);
        let mut missing = MissingRecords { records: Some(next - first), certainty: Certainty::Skipped, ..last.clone() };
        missing.times = times_between(from_ns, jump.after.map_or(i64::MAX, |after| after.times.0));
        if let Some(after) = jump.after {
            (missing.at, missing.arrivals) = (after.at, (first, next - 1));
        }
        let newest = self.found.whole().map_or(0, |manifest| manifest.newest.number);
        let after = jump.after.map_or(newest.saturating_add(1), |after| after.at.0).max(before);
        let mut numbers = (before.saturating_add(1)..after)
            .filter(|&number| !self.has_number(number) && !self.leaves_out((number, number)));
        let gone = absent.gone.range(..next).rev().map(|(_, facts)| facts);
        let gone: Vec<_> = gone.take_while(|facts| facts[0].numbers.1 >= first).collect();
        let fault = faults.segments.range(before..=after).next();
        let has_sound_files = fault.is_none() && numbers.clone().next().is_none();
        let damage = match (numbers.next(), numbers.next_back(), fault) {
            (Some(one), None, _) => Some(format!("segment {one} is missing")),
            (Some(one), Some(other), _) => Some(format!("segments {one} to {other} are missing")),
            (None, _, Some((_, damage))) => Some(damage.clone()),
            _ if !gone.is_empty() => Some("a segment has fewer records than at its seal".into()),
            _ => jump.after.is_none().then(|| "the manifest names records behind the last one".into()),
        };
        let is_explained = !losses.is_empty() || jump.is_pending;
        let lost = absent.lost(losses, missing.clone());
        match damage {
            Some(damage) => missing.detail = damage,
            None if is_explained => return lost,
            None => {
                (missing.cause, missing.detail) =
                    (Cause::LostOnThisHost, "records were dropped, or lost in a crash".into())
            }
        }
        let known = gone.iter().map(|facts| count((facts[0].numbers.0.max(first), facts[0].numbers.1.min(next - 1))));
        if known.fold(0, u64::saturating_add) >= next - first {
            missing.times = gone.iter().map(|facts| facts[0].times).reduce(around).unwrap_or(missing.times);
            missing.certainty = Certainty::Named;
        }
        let had: Vec<_> = gone.into_iter().flat_map(|facts| &facts[1..]).cloned().collect();
        let is_data = |fact: &Fact<'_>| matches!(fact.kind, Kind::Stored | Kind::Filled);
        let is_accounted_for = if missing.certainty == Certainty::Named {
            // The facts name no unplaced packets, and a lost segment can have had only those. It then waits for a repair of its time.
            let is_proved = has_sound_files || had.iter().any(is_data);
            missing.unnamed.extend(absent.repairable(missing.times).filter(|_| !is_proved));
            is_proved || missing.unnamed.iter().any(|&times| absent.has_repaired(times))
        } else {
            missing.unnamed.extend(self.times_to_repair(jump, absent, filling).filter(|_| fault.is_none()));
            missing.unnamed.iter().any(|times| absent.has_repaired_jump(times.0, jump))
        };

        missing.facts = absent.still(had);
        if is_accounted_for && missing.facts.iter().all(|fact| !is_data(fact) || absent.raw_feeds.only_warns(&fact.key))
        {
            missing.cause = Cause::Complete;
            missing.facts.retain(is_data);
        } else if missing.facts.iter().any(|fact| absent.reused.contains(&*fact.key)) {
            missing.certainty = Certainty::Skipped;
        }
        lost.into_iter().chain([missing]).collect()
    }

    /// The capture times that the records of a jump can have had, apart from late fills, whose gaps show again.
    /// `None` if nothing limits these times, or if no repair could bring such records.
    fn times_to_repair(&self, jump: &Jump, absent: &Absent, filling: &BTreeSet<u64>) -> Option<(i64, i64)> {
        let (before, from_ns) = jump.before;
        let to_ns = match jump.after {
            Some(after) if after.at.0 == before && from_ns <= after.times.0 && !filling.contains(&before) => {
                after.times.0
            }
            Some(after) if after.at.0 == before => after.times.1,
            // A repair can have written the next segment, with earlier times. Imports can come in any order.
            Some(after) => {
                let sealed_ns = self.files.range((after.at.0, 0)..).next()?.1.modified_ns;
                sealed_ns.min(absent.watched?.1).max(after.times.1)
            }
            None => absent.watched?.1,
        };
        absent.repairable((from_ns, to_ns))
    }
}

/// The facts about absent records.
#[derive(Default)]
struct Absent {
    /// By an arrival index behind them.
    losses: BTreeMap<u64, Vec<Fact<'static>>>,
    /// What deleted or damaged segments had, by the first arrival index. Each list begins with its [`Kind::Records`].
    gone: BTreeMap<u64, Vec<Fact<'static>>>,
    /// What the streams of both have got since then.
    later: HashMap<String, NumberSet>,
    /// Around the sequences and the times that each stream had in such segments.
    had: HashMap<String, Fact<'static>>,
    /// The streams that got these sequences at another time: a new run has taken the key.
    reused: BTreeSet<String>,
    /// The times of which a repair has taken all messages from a complete source.
    repaired: Vec<(i64, i64)>,
    /// Around the times of all live captures.
    watched: Option<(i64, i64)>,
    raw_feeds: RawFeeds,
    raw_streams: BTreeSet<String>,
}

/// Whether two facts have the same numbers at times that no two captures can have for the same messages.
fn is_other_run(had: &Fact<'_>, new: &Fact<'_>) -> bool {
    let near = (had.times.0.saturating_sub(SAME_TIME_NS), had.times.1.saturating_add(SAME_TIME_NS));
    meet(had.numbers, new.numbers) && !meet(near, new.times)
}

impl Absent {
    fn take(&mut self, source: Source, facts: &[Fact<'_>]) {
        let mut arrival = if let Source::Writer { arrival_next } = source { arrival_next } else { 0 };
        for fact in facts {
            match Evidence::parse(fact) {
                Some((_, Evidence::LapRepaired(times))) => self.repaired.push(times),
                Some((feed, Evidence::RawFrames { has_messages, .. })) => self.raw_feeds.add(feed, has_messages),
                None if fact.kind == Kind::Watched => {
                    self.watched = Some(self.watched.into_iter().fold(fact.times, around))
                }
                None if fact.kind == Kind::Stored && fact.key.starts_with(RAW_PREFIX) => {
                    _ = self.raw_streams.insert(fact.key.to_string())
                }
                _ => {}
            }

            let list = match (source, fact.kind) {
                (_, Kind::Records) => {
                    arrival = fact.numbers.0;
                    self.gone.extend((source == Source::Gone).then(|| (arrival, vec![fact.owned()])));
                    continue;
                }
                (_, Kind::Lost | Kind::Vanished) => Some(self.losses.entry(arrival).or_default()),
                (Source::Gone, Kind::Stored | Kind::Filled | Kind::Gap | Kind::RestartGap) => {
                    self.gone.get_mut(&arrival)
                }
                (_, Kind::Stored) if self.had.get(&*fact.key).is_some_and(|had| is_other_run(had, fact)) => {
                    self.reused.insert(fact.key.to_string());
                    continue;
                }
                (_, Kind::Stored | Kind::Filled) => {
                    self.later.get_mut(&*fact.key).into_iter().for_each(|later| later.add(fact.numbers));
                    continue;
                }
                _ => continue,
            };
            list.into_iter().for_each(|list| list.push(fact.owned()));
            self.later.entry(fact.key.to_string()).or_default();
            if !fact.is_loss() {
                let had = self.had.entry(fact.key.to_string()).or_insert_with(|| fact.owned());
                (had.numbers, had.times) = (around(had.numbers, fact.numbers), around(had.times, fact.times));
            }
        }
    }

    /// The time that a repair must take to end a loss without numbers. No repair brings the frames of a feed that stores only these.
    fn repairable(&self, (from_ns, to_ns): (i64, i64)) -> Option<(i64, i64)> {
        let from_ns = if from_ns == i64::MIN { self.watched?.0 } else { from_ns };
        self.raw_streams.iter().all(|key| self.raw_feeds.only_warns(key)).then_some((from_ns, to_ns.max(from_ns)))
    }

    /// A loss without a key names no numbers, so no fill can end it.
    fn forget_repaired(&mut self) {
        let mut losses = std::mem::take(&mut self.losses);
        for losses in losses.values_mut() {
            losses.retain(|loss| {
                !loss.key.is_empty() || !self.has_repaired(self.repairable(loss.times).unwrap_or(ALL_TIMES))
            });
        }
        self.losses = losses;
    }

    fn has_repaired(&self, times: (i64, i64)) -> bool {
        self.repaired.iter().any(|&repaired| around(repaired, times) == repaired)
    }

    /// The end of a jump's time moves as the store grows. So its repair is recognised by the beginning.
    fn has_repaired_jump(&self, from_ns: i64, jump: &Jump) -> bool {
        self.repaired.iter().any(|times| times.0 == from_ns && jump.after.is_none_or(|after| after.times.0 <= times.1))
    }

    /// The numbers that nothing has filled, each once.
    fn still(&self, mut facts: Vec<Fact<'static>>) -> Vec<Fact<'static>> {
        facts.sort_by(|a, b| (&a.key, a.numbers).cmp(&(&b.key, b.numbers)));
        facts.dedup_by(|next, fact| {
            let joins = (&next.key, next.kind, next.reason) == (&fact.key, fact.kind, fact.reason)
                && next.numbers.0 <= fact.numbers.1.saturating_add(1);
            if joins {
                (fact.numbers, fact.times) = (around(fact.numbers, next.numbers), around(fact.times, next.times));
            }
            joins
        });
        let rest = |fact: Fact<'static>| {
            let rest = self.later[&*fact.key].absent(fact.numbers);
            rest.into_iter().map(move |numbers| Fact { numbers, ..fact.clone() })
        };
        facts.into_iter().flat_map(rest).collect()
    }

    /// Describes the records that these losses have dropped and no repair has restored. `missing` gives their position in the part.
    fn lost(&self, mut losses: Vec<Fact<'static>>, missing: MissingRecords) -> Vec<MissingRecords> {
        // Headers go and come back with their messages.
        if losses.iter().any(|fact| is_numbered(&fact.key)) {
            losses.retain(|fact| !crate::is_header(&fact.key));
        }

        let (frames, others) = self.still(losses).into_iter().partition(|fact| self.raw_feeds.only_warns(&fact.key));
        let frames =
            self.describe(frames, missing.clone()).map(|lost| MissingRecords { cause: Cause::Complete, ..lost });
        frames.into_iter().chain(self.describe(others, missing)).collect()
    }

    fn describe(&self, facts: Vec<Fact<'static>>, missing: MissingRecords) -> Option<MissingRecords> {
        let times = facts.iter().map(|fact| fact.times).reduce(around)?;
        let reasons: BTreeSet<&str> = facts.iter().map(|fact| reason_text(fact.reason)).collect();
        let (cause, detail) = match facts.iter().any(|fact| fact.kind == Kind::Vanished) {
            true => (Cause::Damaged, "records of an open segment were gone at the next start".into()),
            false => (Cause::LostOnThisHost, Vec::from_iter(reasons).join(", and ")),
        };
        let is_lap = cause == Cause::LostOnThisHost && facts.iter().any(|fact| fact.reason == LAPPED);
        let reason = is_lap.then_some(Reason::Lap);
        let certainty =
            if facts.iter().any(|fact| fact.key.is_empty()) { Certainty::Unknown } else { Certainty::Named };
        let unnamed = facts.iter().filter(|fact| fact.key.is_empty() && fact.reason != LAPPED);
        let unnamed = unnamed.filter_map(|fact| self.repairable(fact.times)).collect();
        Some(MissingRecords { cause, detail, reason, times, certainty, facts, unnamed, ..missing })
    }
}
