//! Joins the facts and the missing records of all parts, and gives them to the judge.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use sluice_base::sys::clock;
use sluice_base::units::counted;
use sluice_base::wire::framing::marks::Marks;
use sluice_runtime::metrics::refused::Refused;
use sluice_runtime::values::day::instant;

use super::duplicates::segments_of_another_store;
use super::frames::RawFeeds;
use super::missing::{Certainty, MissingRecords, RecordRange, reason_text};
use super::stream_spans::Stream;
use super::writer_notes::each_note;
use crate::cause::Cause;
use crate::coverage::judge::{CapturePeriod, ChannelConfig, Facts, Judge, Question, Run, Scope, addresses};
use crate::coverage::manifest::dates::lost_span;
use crate::coverage::manifest::evidence::{Evidence, add_mark};
use crate::coverage::manifest::fact::{Fact, Kind, LAPPED, MISFIT};
use crate::coverage::manifest::file::ManifestState;
use crate::coverage::manifest::file_notes::FileNotes;
use crate::coverage::manifest::part::{Part, Source, info_of};
use crate::coverage::manifest::restored_times::RestoredTimes;
use crate::coverage::manifest::segment_facts::is_numbered;
use crate::coverage::ranges::{around, count, has_pause, meet, uncovered};
use crate::coverage::report::{CAN_DIFFER, CHECKSUM_DAMAGE, DayRange, PacketDoubt, Reason, Report, Span};
use crate::coverage::time_range::{ALL_TIMES, TimeRange};
use crate::segments::file_list::is_upload;
use crate::segments::segment::read_summary;
use crate::streams::descriptions::{self, Description};
use crate::streams::keys::protocol_of;
use crate::streams::{groups, undescribed};
use crate::{RAW_PREFIX, StoreError, UNPLACED_PREFIX, parse_key, parts};

/// Most channels that the warnings name.
const SILENT_SHOWN: usize = 5;

#[derive(Default)]
struct StoreFacts {
    facts: Facts,
    warnings: Vec<String>,
    /// A warning, for example about a time zone that this host lacks.
    unreadable_hours: Option<String>,
    /// By the groups and the beginning of a capture period.
    configs: HashMap<(String, i64), ChannelConfig>,
    /// By the same: the name of the protocol, and the id of its description.
    protocols: HashMap<(String, i64), (String, u64)>,
    descriptions: Vec<Description>,
    /// Of descriptions that this process does not use.
    protocol_warnings: Vec<String>,
    streams: HashMap<String, Stream>,
    /// The facts of the writers.
    notes: Vec<Fact<'static>>,
    /// Those of them that are from damaged segments of the present part.
    gone_notes: Vec<Fact<'static>>,
    /// By [`Fact::identity`]: the newest state of each such fact of the present part. An upload repeats a fact on each date.
    repeated: BTreeMap<Vec<u8>, Fact<'static>>,
    /// The times of the records that are there.
    recorded: Vec<(i64, i64)>,
    /// Another part still has older records than `kept_from`.
    is_uneven: bool,
    /// For each part whose last record may not be the last one that was written: the time of that record, and a warning.
    open_ends: Vec<(Option<i64>, String)>,
    /// Retention goes by the order of the imports, so an older day can still be there. These are the times of such days.
    kept_imports: Vec<(i64, i64)>,
    raw_feeds: RawFeeds,
    /// The lost frames that give only a warning.
    lost_frames: Vec<Fact<'static>>,
    /// As in the report, each behind the times of its span.
    unnamed: Vec<(TimeRange, (i64, i64))>,
    late_fills: u64,
}

/// What a store has and lacks, in all its sessions or between two capture times.
pub fn read(path: &Path, times: Option<(i64, i64)>) -> Result<Report, StoreError> {
    answer(path, &Question { times, ..Question::default() })
}

/// Judges a store.
pub fn answer(path: &Path, question: &Question) -> Result<Report, StoreError> {
    answer_with_notes(path, &FileNotes::default(), question)
}

/// As [`answer`], also for a single file whose writer has left its `notes`.
pub(super) fn answer_with_notes(path: &Path, notes: &FileNotes, question: &Question) -> Result<Report, StoreError> {
    let restored = RestoredTimes::read(path);
    let closed = restored.as_ref().filter(|_| question.day.is_none()).map(|restored| restored.closed(question.asked()));
    let narrowed = closed.filter(|&closed| closed != question.asked()).map(Into::into);
    let question = Question { times: narrowed.or(question.times), ..question.clone() };

    let mut all = StoreFacts::read(path, notes)?;
    all.facts.is_original = restored.is_none() && !is_upload(path);
    let mut judge = all.judge(&question)?;
    let asked = judge.asked();
    judge.facts.spans.extend(restored.iter().flat_map(|restored| restored.absent(asked)));
    let uneven = judge.facts.kept_from.and_then(|_| complete_from(path));
    all.is_uneven = uneven.is_some();
    all.warn_of_open_ends(&mut judge);
    all.warnings.extend(uneven.filter(|_| !asked.has_start()).map(pruned_text));
    let others = parts::other_stores(path);
    judge.facts.has_open_end |= !others.is_empty() && !asked.has_end();
    all.warnings.extend(others);

    let mut report = all.into_report(judge);
    if let Some(restored) = restored {
        restored.trim(&mut report);
        report.proved_ns = report.proved_ns.or(narrowed);
    }
    Ok(report)
}

/// Whether the trading hours are closed at this time. Damage does not count, because that of the newest segments has no known end.
pub(crate) fn is_closed_at(path: &Path, time_ns: i64) -> Result<bool, StoreError> {
    let question = Question::between_packets((time_ns, time_ns));
    let mut all = StoreFacts::read(path, &FileNotes::default())?;
    let mut judge = all.judge(&question)?;

    judge.facts.spans.retain(|span| span.cause != Cause::Damaged);
    Ok(all.into_report(judge).is_closed)
}

/// The streams and the asked time of each channel, and the asked day of all.
pub(crate) fn scopes(
    path: &Path,
    notes: &FileNotes,
    question: &Question,
) -> Result<(Vec<Scope>, Option<DayRange>), StoreError> {
    let judge = StoreFacts::read(path, notes)?.judge(question)?;
    Ok((judge.scopes(), judge.day().cloned()))
}

/// As [`scopes`], for the parts of an archive.
pub(crate) fn scopes_listed(parts: &[Part], question: &Question) -> Result<(Vec<Scope>, Option<DayRange>), StoreError> {
    let judge = StoreFacts::listed(parts)?.judge(question)?;
    Ok((judge.scopes(), judge.day().cloned()))
}

/// Judges the parts of an archive. `has_open_end`: another store can have the later sessions.
pub(crate) fn answer_listed(
    parts: &[Part],
    spans: Vec<Span>,
    has_open_end: bool,
    question: &Question,
) -> Result<Report, StoreError> {
    let mut all = StoreFacts::listed(parts)?;
    all.facts.spans.splice(0..0, spans);
    let mut judge = all.judge(question)?;
    judge.facts.has_open_end = has_open_end;
    all.warn_of_open_ends(&mut judge);
    Ok(all.into_report(judge))
}

/// The marks of each stream whose writer has kept them.
pub fn marks(path: &Path) -> Result<HashMap<String, Marks>, StoreError> {
    Ok(marks_of_parts(&parts::list(path)?.0))
}

/// As [`marks`], but a single file gives its lags. They do not show that its writer has kept other marks.
pub(crate) fn marks_with_lags(path: &Path) -> Result<HashMap<String, Marks>, StoreError> {
    let mut all = marks(path)?;
    if path.is_file() {
        Part::open(path)?.each(|_| true, |_, facts| facts.iter().for_each(|fact| add_mark(&mut all, fact)))?;
    }
    Ok(all)
}

pub(crate) fn marks_of_parts(parts: &[PathBuf]) -> HashMap<String, Marks> {
    let mut all = HashMap::<String, Marks>::new();
    for part in parts {
        each_note(part, |_, fact| add_mark(&mut all, fact));
    }
    all
}

impl StoreFacts {
    fn read(path: &Path, notes: &FileNotes) -> Result<StoreFacts, StoreError> {
        let (paths, missing) = parts::list(path)?;
        let mut all = StoreFacts::default();
        let missing = missing.iter().map(|damage| Span::during(Cause::Damaged, ALL_TIMES, damage.to_string()));
        all.facts.spans.extend(missing);
        let mut is_store = !all.facts.spans.is_empty();
        for path in &paths {
            let part = Part::open(path)?;
            if !part.files.is_empty() || !matches!(part.found, ManifestState::Nothing) {
                is_store = true;
                all.add_part(&part, notes)?;
            }
        }
        if is_store { Ok(all) } else { Err(StoreError::NoStore(path.into())) }
    }

    fn listed(parts: &[Part]) -> Result<StoreFacts, StoreError> {
        let mut all = StoreFacts::default();
        parts.iter().try_for_each(|part| all.add_part(part, &FileNotes::default()))?;
        Ok(all)
    }

    /// Completes the facts, and gives them to a judge.
    fn judge<'a>(&mut self, question: &'a Question) -> Result<Judge<'a>, StoreError> {
        self.protocol_warnings = descriptions::adopt(std::mem::take(&mut self.descriptions));

        let kept_from = self.facts.kept_from.unwrap_or(i64::MIN);
        self.notes.retain(|note| note.kind == Kind::Unplaced || note.times.1 >= kept_from);
        self.notes.sort_by_key(|note| note.times);
        self.facts.runs = self.runs(&uncovered(ALL_TIMES, self.captured().collect()));
        self.add_notes(kept_from);
        // A live store has only repairs in pruned time, which say nothing of the other channels.
        if self.facts.capture_periods.is_empty() {
            let spans = self.facts.runs.iter().flat_map(|run| &run.spans).map(Span::times);
            self.kept_imports = spans.filter(|times| times.to_ns < kept_from).map(Into::into).collect();
        }
        self.facts.now_ns = clock::utc_ns();

        // The judge fails only for a lack of hours.
        let judge = Judge::new(std::mem::take(&mut self.facts), question);
        judge.map_err(|error| self.unreadable_hours.clone().map_or(error, StoreError::Unsupported))
    }

    fn warn_of_open_ends(&mut self, judge: &mut Judge<'_>) {
        let asked = judge.asked();
        for (_, warning) in self.open_ends.drain(..).filter(|(last_ns, _)| last_ns.is_none_or(|ns| ns <= asked.to_ns)) {
            judge.facts.has_open_end = true;
            self.warnings.push(warning);
        }
    }

    fn into_report(mut self, mut judge: Judge<'_>) -> Report {
        self.add_asked(judge.asked(), &mut judge.facts);
        let unnamed = self.unnamed.iter().filter(|(span, _)| span.touches(judge.asked())).map(|&(_, times)| times);
        let mut report = Report { unnamed: unnamed.collect(), late_fills: self.late_fills, ..judge.report() };
        let names = report.channels.iter().map(|channel| &channel.channel);
        report.frame_channels = names.filter(|name| self.raw_feeds.only_warns(name)).cloned().collect();
        report.protocol_warnings = self.protocol_warnings.into_iter().chain(undescribed_warnings(&report)).collect();
        report.warnings.extend_from_slice(&report.protocol_warnings);
        report.warnings.extend(self.unreadable_hours);
        report.warnings.extend(self.warnings);
        report.warnings.extend(silence_warnings(&report, &self.notes));
        report
    }

    fn run(&mut self, key: &str) -> &mut Run {
        &mut self.streams.entry(key.into()).or_default().run
    }

    fn add_evidence(&mut self, key: &str, evidence: Evidence) {
        match evidence {
            Evidence::Rules(rules) => self.run(key).rules = Some(rules),
            Evidence::Heartbeat(point) | Evidence::GapEdge(point) => self.run(key).heartbeats.push(point),
            Evidence::Lag(lag) => self.run(key).lags.push(lag),
            Evidence::End(point) => self.run(key).ends.push(point),
            Evidence::ChannelConfig(config, from_ns) => _ = self.configs.insert((key.into(), from_ns), config),
            Evidence::ChannelProtocol { description_id, from_ns } => {
                let (groups, name) = key.rsplit_once('\t').unwrap_or_default();
                self.protocols.insert((groups.into(), from_ns), (name.into(), description_id));
            }
            Evidence::Description { .. } => self.descriptions.extend(Description::of_fact(&evidence.fact(key))),
            Evidence::Hours(id) if self.facts.hours.contains_key(&id) => {}
            Evidence::Hours(id) => match serde_json::from_str(key) {
                Ok(hours) => _ = self.facts.hours.insert(id, hours),
                Err(error) => self.unreadable_hours = Some(format!("the store's trading hours are left out: {error}")),
            },
            Evidence::Groups => {
                let (key, groups) = key.rsplit_once('\t').unwrap_or_default();
                if let Some(stream) = self.streams.get_mut(key) {
                    stream.run.groups.push((i64::MIN, groups.into()));
                }
            }
            Evidence::Forgotten(date) => self.facts.spans.push(lost_span(date)),
            // The missing records of its part leave these losses out.
            Evidence::LapRepaired(_) => {}
            Evidence::RawFrames { has_messages, .. } => self.raw_feeds.add(key, has_messages),
            Evidence::Damaged(packets, times) => {
                let detail = format!("{CHECKSUM_DAMAGE} {}", counted(packets, "kept packet"));
                let doubt = Some(PacketDoubt { packets, unplaced: false });
                self.facts.spans.push(Span { doubt, ..Span::during(Cause::NotProved, times, detail) });
            }
        }
    }

    fn claim(&mut self, cause: Cause, fact: &Fact<'_>, detail: &str) {
        match self.streams.get_mut(&*fact.key) {
            Some(stream) => stream.claim(cause, fact, detail),
            None => self.streams.entry(fact.key.to_string()).or_default().claim(cause, fact, detail),
        }
    }

    fn add_fact(&mut self, source: Source, fact: &Fact<'_>, present: &mut Vec<RecordRange>) {
        // The segment of a single file has its own lags.
        let is_of_writer = matches!(source, Source::Writer { .. }) || Evidence::parse(fact).is_some();
        if is_of_writer && !fact.is_loss() {
            let known = self.repeated.entry(fact.identity()).or_insert_with(|| fact.owned());
            if known.times.1 < fact.times.1 {
                *known = fact.owned();
            }
            return;
        }
        match (fact.kind, source) {
            (Kind::Records, Source::Segment { number, is_sealed }) => {
                present.push(RecordRange { at: (number, 0), arrivals: fact.numbers, times: fact.times, is_sealed });
            }
            (Kind::Stored | Kind::Filled, Source::Segment { .. }) => {
                let fills = if fact.kind == Kind::Filled { count(fact.numbers) } else { 0 };
                self.late_fills = self.late_fills.saturating_add(fills);
                self.claim(Cause::Complete, fact, "");
            }
            (Kind::Stored, Source::Gone) => self.streams.entry(fact.key.to_string()).or_default().note_former(fact),
            (Kind::Gap, _) if fact.reason == LAPPED => self.claim(Cause::LostOnThisHost, fact, reason_text(LAPPED)),
            (Kind::Gap, _) => self.claim(Cause::LostOnAllSides, fact, ""),
            (Kind::RestartGap, _) => self.claim(Cause::NotRunning, fact, ""),
            (Kind::Lost, _) if is_numbered(&fact.key) => {
                self.claim(Cause::LostOnThisHost, fact, reason_text(fact.reason))
            }
            (Kind::Groups, _) => {
                let (key, groups) = fact.key.rsplit_once('\t').unwrap_or_default();
                let stream = self.streams.entry(key.into()).or_default();
                stream.run.groups.push((fact.times.0, groups.into()));
                stream.bases.push(fact.numbers.0);
            }
            // A salvaged copy repeats the notes of its original.
            (Kind::Unplaced, Source::Gone) => {
                self.gone_notes.push(fact.owned());
                self.notes.push(fact.owned());
            }
            (Kind::Unplaced, _)
                if self
                    .gone_notes
                    .iter()
                    .any(|gone| gone.reason == fact.reason && around(gone.times, fact.times) == gone.times) => {}
            (Kind::Unplaced, _) => self.notes.push(fact.owned()),
            _ => {}
        }
    }

    fn add_part(&mut self, part: &Part, notes: &FileNotes) -> Result<(), StoreError> {
        self.gone_notes.clear();
        let (mut present, mut filling) = (Vec::new(), BTreeSet::new());
        let mut take = |source, facts: &[Fact<'_>]| {
            facts.iter().for_each(|fact| self.add_fact(source, fact, &mut present));
            if let Source::Segment { number, .. } = source {
                filling.extend(facts.iter().any(|fact| fact.kind == Kind::Filled).then_some(number));
            }
        };
        let faults = part.each(|_| true, &mut take)?;
        take(Source::Writer { arrival_next: 0 }, notes.facts());
        for fact in std::mem::take(&mut self.repeated).into_values() {
            match Evidence::parse(&fact) {
                Some((key, evidence)) => self.add_evidence(key, evidence),
                None => self.notes.push(fact),
            }
        }
        for (key, groups) in groups::read_file(&part.path) {
            self.streams
                .get_mut(&key)
                .into_iter()
                .for_each(|stream| stream.run.groups.push((i64::MIN, groups.to_string())));
        }
        let times = present.iter().map(|range| range.times).reduce(around);
        self.recorded.extend(present.iter().map(|range| range.times));
        self.facts.kept_from =
            self.facts.kept_from.max(part.kept_from(present.first().map(|first| (first.arrivals.0, first.times.0))));
        let all_missing = part.missing_records(present.clone(), &filling)?;
        // A damaged file gets its own span only if no jump shows its loss.
        let is_told = |number: u64, damage: &String| {
            all_missing.iter().any(|missing| {
                let before = present[..present.partition_point(|range| range.arrivals.0 < missing.arrivals.0)].last();
                let is_inside = before.is_none_or(|before| before.at.0 < number) && number < missing.at.0;
                missing.detail == *damage || (missing.cause == Cause::Complete && missing.is_of_files() && is_inside)
            })
        };
        for (&number, damage) in faults.segments.iter().filter(|(number, damage)| !is_told(**number, damage)) {
            let before = present[..present.partition_point(|range| range.at.0 < number)].last();
            let after = present.get(present.partition_point(|range| range.at.0 <= number));
            let from = before.filter(|_| number != u64::MAX).map_or(i64::MIN, |before| before.times.1);
            let to = after.map_or(i64::MAX, |after| after.times.0);
            self.facts.spans.push(Span::during(Cause::Damaged, (from.min(to), from.max(to)), damage.clone()));
        }
        all_missing.into_iter().for_each(|missing| self.add_missing(missing));
        self.add_other_store(part, &present);
        let path = part.path.display();
        if faults.has_bad_spans {
            let command = part.repair_command();
            self.warnings
                .push(format!("the manifest's list of ranges in {path} is missing or damaged: run `{command}`"));
        }
        self.facts.is_running |= part.is_live;
        let doubt = match &part.found {
            ManifestState::Nothing if part.path.is_file() && part.files.values().all(|file| file.sealed) => None,
            ManifestState::Nothing => Some("it has no manifest"),
            ManifestState::Broken(_) => Some("its manifest is broken"),
            ManifestState::Whole(manifest) => {
                (manifest.is_open && !part.is_live).then_some("its last writer did not close it")
            }
        };
        let warning = doubt.map(|why| format!("the end of {path} is not proved: {why}"));
        self.open_ends.extend(warning.map(|warning| (times.map(|times| times.1), warning)));
        Ok(())
    }

    /// A time that segments of two stores have is not proved, so that the nightly job fails where the readers do.
    fn add_other_store(&mut self, part: &Part, present: &[RecordRange]) {
        let is_one_store = present.is_sorted_by(|before, after| before.arrivals.1 < after.arrivals.0);
        if is_one_store || !self.streams.values().any(Stream::repeats_numbers) {
            return;
        }

        for hole in segments_of_another_store(part) {
            // A file of zeros can have kept its size and its date. Its messages were rightly stored again.
            for damage in hole.damage.iter().filter(|damage| info_of(&damage.file).is_some()) {
                self.facts.spans.push(Span::during(Cause::NotProved, hole.extent.times, damage.to_string()));
            }
        }
    }

    fn add_missing(&mut self, missing: MissingRecords) {
        if missing.cause == Cause::Complete {
            return self.lost_frames.extend(missing.facts);
        }

        self.unnamed.extend(missing.unnamed.iter().map(|&times| (missing.times.into(), times)));
        for fact in missing.facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Filled)) {
            self.claim(missing.cause, fact, &missing.detail);
        }
        if missing.certainty != Certainty::Named || !missing.facts.iter().any(|fact| is_numbered(&fact.key)) {
            self.facts.spans.push(Span::during(missing.cause, missing.times, missing.detail).because(missing.reason));
        }
    }

    /// The times in which a capture was running, or that have records.
    fn captured(&self) -> impl Iterator<Item = (i64, i64)> {
        let periods = self.notes.iter().filter(|note| note.kind == Kind::Watched).map(|note| note.times);
        periods.chain(self.recorded.iter().copied())
    }

    /// The cause of sequences that a stream skips without a fact. `next` is the cause behind them.
    fn explain(&self, key: &str, times: (i64, i64), next: Cause) -> Option<(Cause, String)> {
        match self.facts.spans.iter().find(|span| span.cause == Cause::Damaged && span.times().touches(times.into())) {
            Some(span) => Some((Cause::Damaged, span.detail.clone())),
            // The stream was in another part then. The store's own span or warning tells this.
            None if self.facts.kept_from.is_some_and(|from| times.0 < from) => None,
            // They still wait for the disk.
            None if self.facts.is_running && next == Cause::LostOnThisHost => None,
            // A program that uses the library numbers its records as it likes.
            None => parse_key(key).map(|_| (Cause::LostOnThisHost, "the store has no record of the cause".into())),
        }
    }

    /// Gives each stream its spans. Nothing captured in the times of `idle`.
    fn runs(&mut self, idle: &[(i64, i64)]) -> Vec<Run> {
        let streams = std::mem::take(&mut self.streams);
        let drops: Vec<&Fact<'_>> = self.notes.iter().filter(|note| note.kind == Kind::NicDrops).collect();
        let run = |(key, mut stream): (String, Stream)| {
            let run = std::mem::take(&mut stream.run);
            stream.forget_lone_fills(self.facts.kept_from.unwrap_or(i64::MIN));
            let bases = BTreeSet::from_iter(stream.bases.clone());
            let mut spans = stream.spans(&key, |times, next| self.explain(&key, times, next));
            if self.raw_feeds.only_warns(&key) {
                spans.retain(|span| span.cause == Cause::Complete);
            }
            spans.shrink_to_fit();
            for gap in spans.iter_mut().filter(|span| span.cause == Cause::LostOnAllSides) {
                if gap.first.is_some_and(|first| bases.contains(&first)) && has_pause(idle, gap.times().into()) {
                    gap.detail = "possible cause: no capture or file has this time".into();
                }
                name_drops(gap, &drops);
            }
            Run { key, base: bases.first().copied(), spans, ..run }
        };
        streams.into_iter().map(run).collect()
    }

    /// Adds the spans and the warnings that depend on the asked time.
    fn add_asked(&mut self, asked: TimeRange, facts: &mut Facts) {
        let kept_from = facts.kept_from.unwrap_or(i64::MIN);
        let first_named = asked.start().unwrap_or(asked.to_ns);
        if first_named < kept_from {
            let kept = if self.is_uneven { Vec::new() } else { std::mem::take(&mut self.kept_imports) };
            let pruned = |times| Span::during(Cause::Pruned, times, pruned_text(kept_from));
            facts.spans.extend(uncovered((first_named, kept_from.min(asked.to_ns)), kept).into_iter().map(pruned));
        }
        let end = self.captured().map(|times| times.1).max().unwrap_or(0);
        if facts.is_running && end < asked.to_ns && asked.has_end() {
            self.warnings.push(format!("the capture is running, and has reached {}", instant(end)));
        }
        self.notes.retain(|note| asked.touches(note.times.into()));
        let unplaced = self.notes.iter().filter(|note| note.kind == Kind::Unplaced).map(|note| note.numbers.0);
        if let Some(packets) = unplaced.reduce(u64::saturating_add) {
            let packets = counted(packets, "unplaced packet");
            self.warnings.push(format!("{packets} can have more messages: see `sluice store query --unplaced`"));
        }

        // Each jump of a salvaged segment names all that the segment has lost.
        let frames = self.lost_frames.iter().filter(|lost| asked.touches(lost.times.into()));
        let frames = BTreeSet::from_iter(frames.map(|lost| (&lost.key, lost.numbers, lost.times)));
        for (prefix, name) in [(RAW_PREFIX, "raw frame"), (UNPLACED_PREFIX, "unplaced packet")] {
            let own = frames.iter().filter(|(key, ..)| key.starts_with(prefix)).map(|&(_, numbers, _)| count(numbers));
            let line = |lost| format!("this host has lost {}, which no repair brings back", counted(lost, name));
            self.warnings.extend(own.reduce(u64::saturating_add).map(line));
        }
    }

    fn add_notes(&mut self, kept_from: i64) {
        for note in &self.notes {
            let groups = note.key.to_string();
            let times = TimeRange::new(note.times.0.max(kept_from), note.times.1);
            match note.kind {
                Kind::Watched if times.from_ns <= times.to_ns => {
                    let start = (groups.clone(), note.times.0);
                    let config = self.configs.get(&start).copied();
                    let protocol = self.protocols.get(&start).and_then(|(name, id)| descriptions::with_id(name, *id));
                    self.facts.capture_periods.push(CapturePeriod {
                        groups,
                        times,
                        last_packet_ns: note.numbers.1 as i64,
                        config,
                        protocol,
                    });
                }
                Kind::Silent => {
                    let span = Span::during(Cause::Silent, times.into(), silent_text(note));
                    self.facts.silences.push((groups, span.because(refusal_of(note).map(|_| Reason::Refused))));
                }
                Kind::Unplaced if note.reason != MISFIT => {
                    let detail = format!("{} {CAN_DIFFER}", counted(note.numbers.0, "unplaced packet"));
                    let doubt = Some(PacketDoubt { packets: note.numbers.0, unplaced: true });
                    self.facts.spans.push(Span { doubt, ..Span::during(Cause::NotProved, note.times, detail) });
                }
                _ => {}
            }
        }
    }
}

/// One line for each protocol of a report that has no description.
fn undescribed_warnings(report: &Report) -> Vec<String> {
    let keys = BTreeSet::from_iter(report.all_spans().filter_map(|span| span.stream.as_deref()));
    let names = BTreeSet::from_iter(keys.into_iter().filter(|key| undescribed::is_undescribed(key)).map(protocol_of));
    names.into_iter().map(undescribed::undescribed_text).collect()
}

/// The lines for the silences that a report has.
fn silence_warnings(report: &Report, notes: &[Fact<'static>]) -> Vec<String> {
    let silent = report.channels.iter().filter(|channel| channel.spans.iter().any(|span| span.cause == Cause::Silent));
    let groups: BTreeSet<&str> = silent.flat_map(|channel| addresses(&channel.groups)).collect();
    silent_lines(notes.iter().filter(|note| addresses(&note.key).any(|group| groups.contains(group))))
}

/// The NIC's counters name no channel, so its drops are only a possible cause. `drops` are in order.
fn name_drops(gap: &mut Span, drops: &[&Fact<'_>]) {
    let begun = &drops[..drops.partition_point(|drops| drops.times.0 <= gap.to_ns)];
    if let Some(drops) = begun.last().filter(|drops| drops.times.1 >= gap.from_ns) {
        gap.detail = format!("possible cause: the NIC or the kernel dropped {}", counted(drops.numbers.0, "frame"));
    }
}

fn refusal_of(silence: &Fact<'_>) -> Option<Refused> {
    Refused::ALL.into_iter().find(|cause| cause.number() == silence.numbers.1)
}

fn silent_text(silence: &Fact<'_>) -> String {
    match refusal_of(silence) {
        Some(cause) => format!("messages may be missing: {}", cause.text()),
        None if silence.numbers.0 == 0 => "it had sent no packet since the start".into(),
        None => "other channels were live".into(),
    }
}

/// One line for each channel, with its longest silence. One with refused packets counts first.
fn silent_lines<'a>(notes: impl Iterator<Item = &'a Fact<'static>>) -> Vec<String> {
    let (mut longest, length) = (BTreeMap::new(), |note: &Fact<'_>| note.times.1.saturating_sub(note.times.0));
    for note in notes.filter(|note| note.kind == Kind::Silent) {
        let known = longest.entry(&note.key).or_insert(note);
        *known = std::cmp::max_by_key(*known, note, |note| (note.numbers.1 != 0, length(note)));
    }
    let more = (longest.len() > SILENT_SHOWN).then(|| format!("{} channels were silent in all", longest.len()));
    longest.values().take(SILENT_SHOWN).map(|note| silent_line(note)).chain(more).collect()
}

fn silent_line(note: &Fact<'_>) -> String {
    let (from, to) = (instant(note.times.0), instant(note.times.1));
    format!("channel {} was silent from {from} to {to}: {}", note.key, silent_text(note))
}

/// One line for each cause of these silences.
fn silent_totals(notes: &[Fact<'static>]) -> Vec<String> {
    let mut by_cause = BTreeMap::<String, Vec<&Fact<'static>>>::new();
    notes.iter().for_each(|note| by_cause.entry(silent_text(note)).or_default().push(note));
    let line = |(cause, notes): (String, Vec<&Fact<'static>>)| {
        let channels = BTreeSet::from_iter(notes.iter().map(|note| &note.key)).len();
        if channels == 1 {
            return silent_lines(notes.into_iter()).concat();
        }
        let (from, to) = notes.iter().map(|note| note.times).fold(notes[0].times, around);
        format!("silent: {channels} channels, from {} to {}: {cause}", instant(from), instant(to))
    };
    by_cause.into_iter().map(line).collect()
}

/// The warnings about channels that were silent in a time. With a stream's key, only about its channel.
pub(crate) fn silences(path: &Path, times: (i64, i64), stream: Option<&str>) -> Vec<String> {
    let mut notes = Vec::new();
    for path in parts::list(path).unwrap_or_default().0 {
        each_note(&path, |pruned_ns, fact| {
            if fact.kind == Kind::Silent && meet(fact.times, times) && fact.times.1 > pruned_ns {
                notes.push(fact.owned());
            }
        });
    }
    if let Some(report) = stream.filter(|_| !notes.is_empty()).and_then(|_| read(path, None).ok()) {
        let has_stream = |spans: &[Span]| spans.iter().any(|span| span.stream.as_deref() == stream);
        let own = report.channels.iter().filter(|channel| has_stream(&channel.spans));
        let own: Vec<&str> = own.flat_map(|channel| addresses(&channel.groups)).collect();
        notes.retain(|note| addresses(&note.key).any(|address| own.contains(&address)));
    }
    silent_totals(&notes)
}

pub(crate) fn pruned_text(from_ns: i64) -> String {
    format!("retention has deleted records before {}", instant(from_ns))
}

impl Part {
    /// The time from which retention has left all records; `None` if it has taken none. `oldest` has the first arrival index and time.
    fn kept_from(&self, oldest: Option<(u64, i64)>) -> Option<i64> {
        let edge = match (self.start(), oldest) {
            _ if self.path.is_file() => return None,
            (Some(edge), _) => edge,
            (None, Some((arrival, time))) => return (arrival > 0).then_some(time),
            (None, None) => self.found.whole()?.newest,
        };
        (edge.number > 0).then(|| edge.to_ns.saturating_add(1))
    }

    fn oldest(&self) -> Option<(u64, i64)> {
        self.files.values().find_map(|file| {
            let summary = read_summary(file).ok()?;
            Some((summary.arrivals.0, summary.times()?.0))
        })
    }
}

/// The time from which retention has left the records of all parts; `None` if it has taken none.
pub fn kept_from(path: &Path) -> Result<Option<i64>, StoreError> {
    let mut from = None;
    for path in parts::list(path)?.0 {
        let part = Part::open(&path)?;
        let oldest = if part.start().is_none() { part.oldest() } else { None };
        from = from.max(part.kept_from(oldest));
    }
    Ok(from)
}

/// The time from which all parts of a store are complete, if another part still has older records.
pub fn complete_from(path: &Path) -> Option<i64> {
    let paths = parts::list(path).ok().filter(|(paths, _)| paths.len() > 1)?.0;
    let parts = paths.iter().filter_map(|path| Part::open(path).ok()).map(|part| {
        let oldest = part.oldest();
        (part.kept_from(oldest), oldest)
    });
    let mut parts: Vec<_> = parts.collect();
    parts.sort_unstable();
    parts.pop()?.0.filter(|&from| parts.iter().any(|(_, oldest)| oldest.is_some_and(|(_, time)| time < from)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_that_are_silent_for_one_cause_share_a_line() {
        let silence = |groups, packets, times| Fact::new(Kind::Silent, groups, (packets, 0), times);
        let lines = silent_totals(&[silence("A=a", 1, (1, 2)), silence("A=b", 1, (3, 4)), silence("A=c", 0, (1, 4))]);
        let times = format!("from {} to {}", instant(1), instant(4));
        let expected = [
            format!("channel A=c was silent {times}: it had sent no packet since the start"),
            format!("silent: 2 channels, {times}: other channels were live"),
        ];
        assert_eq!(lines, expected);
    }
}
