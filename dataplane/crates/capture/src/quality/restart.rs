//! The effect of a restart on a feed: the runs that continue, and the messages that were sent while sluice was stopped.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_feed::arbiter::{ArbiterReport, SUM_OF_ENDED};

use crate::plan::FeedView;

/// Messages of a feed that were not captured while sluice was stopped. They are a part of its gaps.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NotRunning {
    pub feed: String,
    pub messages: u64,
    pub gaps: u64,
    /// The last record before the stop and the first packet after it, among the streams that miss messages. UTC ns.
    pub from_ns: i64,
    pub to_ns: i64,
}

/// The start of this process, for one feed.
#[derive(Clone, Debug)]
pub struct Restart {
    /// Sessions and runs that an earlier process has begun.
    pub(crate) sessions: i64,
    pub(crate) runs: i64,
    pub(crate) not_running: NotRunning,
    /// Its messages by the name of their stream in the report.
    pub(crate) streams: BTreeMap<String, u64>,
}

impl Restart {
    pub(crate) fn of(feed: &FeedView, report: Option<&ArbiterReport>) -> Restart {
        let resumed = feed.desk.findings().found.resumed;
        let listed = report.iter().flat_map(|report| &report.streams);
        let listed: BTreeMap<&str, _> = listed.map(|stream| (stream.stream.as_str(), stream)).collect();
        let mut sum = NotRunning { feed: feed.name.clone(), to_ns: i64::MAX, ..NotRunning::default() };
        let mut streams = BTreeMap::new();
        for each in &resumed {
            let (Some(run), Some(missed)) = (each.run, each.missed) else { continue };
            let own = listed.get(format!("{}/r{run}", each.session).as_str()).copied();
            let Some(stream) = own.or_else(|| listed.get(SUM_OF_ENDED).copied()) else { continue };
            let ((messages, gaps), known) = (each.lost(own), streams.entry(stream.stream.clone()).or_default());
            let messages = messages.min(stream.counts.gap - *known);
            if messages > 0 {
                *known += messages;
                (sum.messages, sum.gaps) = (sum.messages + messages, sum.gaps + gaps);
                (sum.from_ns, sum.to_ns) = (sum.from_ns.max(missed.from_ns), sum.to_ns.min(missed.to_ns));
            }
        }
        let runs = resumed.iter().filter(|each| each.run.is_some()).count() as i64;
        Restart { sessions: resumed.len() as i64, runs, not_running: sum, streams }
    }
}
