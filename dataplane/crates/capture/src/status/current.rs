//! Which streams of a live feed are current: the newest run of each group's present session.

use std::collections::BTreeMap;

use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::{ArbiterReport, SUM_OF_ENDED, StreamGroups, StreamReport};

use crate::plan::FeedView;

/// The groups of each session. For each side, the first stream that has a group counts.
pub(super) fn groups(report: &ArbiterReport) -> BTreeMap<SessionKey, StreamGroups> {
    let mut all = BTreeMap::<_, StreamGroups>::new();
    for &(session, groups) in &report.groups {
        all.entry(session).or_default().iter_mut().zip(groups).for_each(|(known, new)| *known = known.or(new));
    }
    all
}

/// For each stream, whether it is current. Files have no present time, so all their streams are.
pub(super) fn of(feed: &FeedView, report: &ArbiterReport) -> Vec<bool> {
    let (streams, groups) = (&report.streams, groups(report));
    let groups_of = |session| groups.get(&session).copied().unwrap_or_default().into_iter().flatten();
    let heard = BTreeMap::from_iter(report.heard_ns.iter().copied());
    let mut newest_ns = BTreeMap::new();
    for (&session, &heard_ns) in &heard {
        for group in groups_of(session) {
            let known_ns = newest_ns.entry(group).or_insert(heard_ns);
            *known_ns = heard_ns.max(*known_ns);
        }
    }
    // A report has the runs of a session in their order.
    let last_runs: BTreeMap<_, _> = streams.iter().map(|stream| (stream.key, stream.run)).collect();
    let is_current = |stream: &StreamReport| {
        let is_newest = |heard_ns: &i64| groups_of(stream.key).all(|group| newest_ns[&group] == *heard_ns);
        stream.stream != SUM_OF_ENDED
            && last_runs[&stream.key] == stream.run
            && heard.get(&stream.key).is_some_and(is_newest)
    };
    streams.iter().map(|stream| feed.from_files || is_current(stream)).collect()
}
