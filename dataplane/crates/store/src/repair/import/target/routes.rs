//! Chooses the part of a store for each record of an import.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::wire::tri::RangeClass;

use crate::read::stream_groups;
use crate::segments::known_runs::KnownFiles;
use crate::segments::scan::ScanMode;
use crate::streams::groups::SideGroups;
use crate::{KnownRuns, Reader, without_run};

pub(super) struct Part {
    pub path: PathBuf,
    pub known: KnownRuns,
    /// In a running store, a part without a core has no writer.
    is_writable: bool,
}

/// The part that has a run up to a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RouteRange {
    last: u64,
    part: usize,
}

/// The parts of one run. A start with other `cores` can move a channel, and a part's loss ends only with fills in that part.
pub(super) struct Route(Vec<RouteRange>);

impl Route {
    pub fn part_of(&self, number: u64) -> usize {
        self.0[self.0.partition_point(|range| range.last < number).min(self.0.len() - 1)].part
    }
}

/// Each number of a part is an index of `parts`.
#[derive(Default)]
pub(super) struct Routes {
    pub parts: Vec<Part>,
    by_key: HashMap<Arc<str>, Vec<RouteRange>>,
    /// By a key without its run: the time of its newest segment, and that segment's part.
    by_session: HashMap<String, (i64, usize)>,
    /// The same by group. Only a new session needs it.
    by_group: Option<HashMap<SocketAddr, (i64, usize)>>,
}

impl Routes {
    pub fn add(&mut self, path: PathBuf, files: KnownFiles, is_writable: bool) {
        let part = self.parts.len();
        for (_, summary) in files.others.iter().filter(|_| is_writable) {
            for totals in &summary.streams {
                let last = totals.class(RangeClass::Data).max.max(totals.class(RangeClass::Mark).max);
                self.by_key.entry(Arc::clone(&totals.key)).or_default().push(RouteRange { last, part });
                let newest = self.by_session.entry(without_run(&totals.key).into()).or_insert((i64::MIN, part));
                *newest = (*newest).max((summary.time_span.1, part));
            }
        }
        self.parts.push(Part { path, known: files.runs, is_writable });
    }

    pub fn writable(&self) -> impl Iterator<Item = (usize, &Path)> {
        self.parts.iter().enumerate().filter(|(_, part)| part.is_writable).map(|(index, part)| (index, &*part.path))
    }

    /// The part for all that belongs to no known channel.
    pub fn first(&self) -> usize {
        self.writable().next().map_or(0, |(part, _)| part)
    }

    /// `groups` is the body of the record that begins the stream.
    pub fn route(&mut self, key: &str, groups: &[u8]) -> Route {
        if let Some(ranges) = self.by_key.get_mut(key) {
            ranges.sort_unstable();
            return Route(ranges.clone());
        }
        let newest = self.by_session.get(without_run(key)).copied().or_else(|| self.newest_with(groups));
        let part = newest.map_or(self.first(), |(_, part)| part);
        self.by_session.entry(without_run(key).into()).or_insert((i64::MIN, part));
        Route(vec![RouteRange { last: u64::MAX, part }])
    }

    fn newest_with(&mut self, groups: &[u8]) -> Option<(i64, usize)> {
        let groups = SideGroups::parse(str::from_utf8(groups).ok()?)?;
        let by_group = self.by_group.take().unwrap_or_else(|| self.read_groups());
        let by_group = self.by_group.insert(by_group);
        groups.sides().filter_map(|(_, group)| by_group.get(&group).copied()).max()
    }

    fn read_groups(&self) -> HashMap<SocketAddr, (i64, usize)> {
        let mut all = HashMap::new();
        for (part, path) in self.writable() {
            let Ok(mut reader) = Reader::open_part(path, ScanMode::Index, None) else { continue };
            for (capture_ns, _, groups) in stream_groups::beginnings(&mut reader) {
                for (_, group) in groups.sides() {
                    let newest = all.entry(group).or_insert((capture_ns, part));
                    *newest = (*newest).max((capture_ns, part));
                }
            }
        }
        all
    }
}
