//! Fetches the facts of some times from an uploaded part. The number of requests does not depend on its age.

use std::collections::{BTreeMap, BTreeSet};

use super::object::DayObject;
use super::uploaded::Uploaded;
use crate::coverage::manifest::dates::{Archive, dates_of, key_of};
use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::file::{Manifest, ManifestState, SegmentEnd};
use crate::coverage::manifest::spans;
use crate::streams::groups::{self, SideGroups};

/// Dates with records on each side of a time. They have the packets that prove its edges. A session can pass midnight.
const NEIGHBOURS: usize = 2;
/// Most objects that are fetched at once.
const BATCH_MAX: usize = 64;

/// Fetches objects by their keys in the part. `None` for one that does not exist.
type GetAll<'a> = &'a mut dyn FnMut(&[String]) -> Result<Vec<Option<Vec<u8>>>, String>;

/// The contents of `segments.manifest`, `segments.spans` and `streams.groups` of an ordinary store.
pub(crate) struct Gathered {
    pub(crate) manifest: Manifest,
    pub(crate) spans: Vec<u8>,
    pub(crate) groups: String,
    /// Whether the manifest beside the days is readable.
    pub(crate) lists_days: bool,
}

/// `None` if the part has no manifest. A date whose object is missing or damaged gets a fact that reports it.
pub(crate) fn gather(get: GetAll<'_>, times: &[(i64, i64)]) -> Result<Option<Gathered>, String> {
    let mut get_one = |key: &str| get(&[key.into()]).map(|mut all| all.pop().flatten());
    let uploaded = Uploaded::fetch(&mut get_one)?;
    let mut manifest = match uploaded.found {
        ManifestState::Nothing => return Ok(None),
        ManifestState::Broken(why) => {
            return Err(format!(
                "the manifest {why}: move days/manifest or segments.manifest away to restore without it"
            ));
        }
        ManifestState::Whole(manifest) => *manifest,
    };
    let archive = manifest.archive.take().unwrap_or_default();
    let mut all = DayObject::default();
    let mut open_groups = String::new();
    if uploaded.is_ahead_of_days {
        let entries = spans::parse(&get_one(spans::NAME)?.unwrap_or_default(), manifest.id).0;
        entries.into_iter().for_each(|entry| _ = all.add(entry));

        // Retention can have taken the beginning of a stream from these spans. Only this list then names its channel.
        open_groups = String::from_utf8_lossy(&get_one(groups::FILE_NAME)?.unwrap_or_default()).into();
    }
    let mut fetch = |all: &mut DayObject, dates: &BTreeSet<i64>| {
        for batch in Vec::from_iter(dates.iter().copied()).chunks(BATCH_MAX) {
            for (&date, bytes) in batch.iter().zip(get(&Vec::from_iter(batch.iter().copied().map(key_of)))?) {
                if bytes.is_some() || !manifest.has_pruned(date) {
                    all.merge(DayObject::parse(&bytes.unwrap_or_default(), manifest.id, date));
                }
            }
        }
        Ok::<(), String>(())
    };
    let dates: BTreeSet<i64> = times.iter().flat_map(|&times| dates_around(&archive, times)).collect();
    fetch(&mut all, &dates)?;
    // An imported channel can be absent on all these dates. Only its first date then shows that it is expected.
    let named: BTreeSet<&str> = groups_in(&all).into_values().collect();
    let absent = archive.first_dates.iter().filter(|(groups, _)| !named.contains(groups.as_str()));
    let is_needed = |date: &i64| Some(date) < dates.last() && !dates.contains(date) && archive.dates.0.contains(date);
    let first_dates = absent.map(|(_, &date)| date).filter(is_needed).collect();
    fetch(&mut all, &first_dates)?;
    if archive.first_dates.is_empty() {
        cut_at_unknown(&mut all, times.iter().map(|times| times.1).max().unwrap_or(i64::MAX));
    }

    let mut by_stream = BTreeMap::from_iter(open_groups.lines().filter_map(|line| line.split_once('\t')));
    by_stream.retain(|_, groups| SideGroups::parse(groups).is_some());
    manifest.facts.extend(by_stream.iter().map(|(key, groups)| Evidence::Groups.fact(&format!("{key}\t{groups}"))));
    by_stream.extend(groups_in(&all));
    let groups = by_stream.into_iter().flat_map(|(key, groups)| [key, "\t", groups, "\n"]).collect();
    Ok(Some(Gathered { spans: all.file(manifest.id), groups, manifest, lists_days: uploaded.lists_days }))
}

/// Version 0.3.0 deletes the facts of its older segments. A session that began in them would seem to lack its start,
/// and that would count against earlier days. So behind such segments and `until_ns`, only the arrival indexes stay.
fn cut_at_unknown(all: &mut DayObject, until_ns: i64) {
    let mut segments = Vec::from_iter(all.entries.iter_mut().filter(|entry| entry.subject.is_segment()));
    segments.sort_by_key(|entry| entry.subject.edge.number);
    let mut known: Option<SegmentEnd> = None;
    for entry in segments {
        let is_behind_unknown = known.zip(entry.facts.first()).is_some_and(|(known, records)| {
            let is_later = |fact: &Fact<'_>| fact.times.0 > until_ns.max(known.to_ns) && fact.kind != Kind::Filled;
            let skips = entry.subject.edge.number - known.number > 1 && records.numbers.0 > known.arrival_next;
            skips && entry.facts.iter().all(is_later)
        });
        if is_behind_unknown {
            entry.facts.retain(|fact| fact.kind == Kind::Records);
        } else {
            known = Some(entry.subject.edge);
        }
    }
}

fn dates_around(archive: &Archive, times: (i64, i64)) -> Vec<i64> {
    let (first, last) = dates_of(times).into_inner();
    let mut dates = Vec::from_iter(archive.dates.0.range(first..=last).copied());
    // A date without records can have a heartbeat or an end mark.
    for (known, count) in [(&archive.recorded.0, NEIGHBOURS), (&archive.dates.0, 1)] {
        dates.extend(known.range(..first).rev().take(count));
        dates.extend(known.range(last + 1..).take(count));
    }
    dates
}

/// The groups by stream key.
fn groups_in(object: &DayObject) -> BTreeMap<&str, &str> {
    let lines = object.facts().filter_map(|fact| match Evidence::parse(fact) {
        Some((line, Evidence::Groups)) => Some(line),
        _ => (fact.kind == Kind::Groups).then_some(&*fact.key),
    });
    lines.filter_map(|line| line.rsplit_once('\t')).collect()
}
