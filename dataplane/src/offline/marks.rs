//! The marks of runs in the answer of `/coverage`. No record has them, and a repair on another host needs them for its proof.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use sluice_base::wire::framing::marks::{Lag, Marks, Point};
use sluice_store::coverage::{self, Cause, Question};
use sluice_store::read::stream_groups;
use sluice_store::streams::descriptions::Description;
use sluice_store::{Answer, StoreError};

use crate::appliance::coverage_summary::Summary;

/// The feed had sent all numbers below `next` at this capture time.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Mark {
    next: u64,
    time_ns: i64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RunMarks {
    first_heartbeat: Option<Mark>,
    last_heartbeat: Option<Mark>,
    end: Option<Mark>,
    /// Each with its milliseconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lags: Vec<(Mark, u16)>,
}

impl RunMarks {
    fn of(marks: &Marks) -> RunMarks {
        let [first_heartbeat, last_heartbeat, end] = [marks.first_heartbeat, marks.last_heartbeat, marks.end]
            .map(|point| point.map(|Point { next, at_ns }| Mark { next, time_ns: at_ns }));
        let lags = marks.lags.iter().map(|lag| (Mark { next: lag.from.next, time_ns: lag.from.at_ns }, lag.millis));
        RunMarks { first_heartbeat, last_heartbeat, end, lags: lags.collect() }
    }

    pub fn marks(self) -> Marks {
        let [first_heartbeat, last_heartbeat, end] = [self.first_heartbeat, self.last_heartbeat, self.end]
            .map(|mark| mark.map(|Mark { next, time_ns }| Point { next, at_ns: time_ns }));
        let mut marks = Marks { first_heartbeat, last_heartbeat, end, ..Marks::default() };
        for (Mark { next, time_ns }, millis) in self.lags {
            marks.note_lag(Lag { from: Point { next, at_ns: time_ns }, millis });
        }
        marks
    }
}

/// The JSON of `store coverage`, with the key `marks` for the streams that it names. A stream whose writer kept no marks has no entry.
/// The key `idle` has the groups of the runs that consist of heartbeats. `takes_runs` tells a client that `/records` has the parameter `run`.
/// `protocols` has the store's descriptions.
pub(crate) fn coverage_with_marks(store: &Path, question: &Question) -> Result<String, StoreError> {
    #[derive(Serialize)]
    struct Answer<'a> {
        #[serde(flatten)]
        summary: Summary<'a>,
        marks: BTreeMap<&'a str, RunMarks>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        idle: BTreeMap<&'a str, String>,
        takes_runs: bool,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        protocols: Vec<Description>,
    }
    // The marks are read first. So none lies behind the messages that the report names, also while the store grows.
    let all = coverage::marks(store)?;
    let report = coverage::answer(store, question)?;
    let keys: HashSet<&str> = report.all_spans().filter_map(|span| span.stream.as_deref()).collect();

    let complete = report.all_spans().filter(|span| span.cause == Cause::Complete);
    let with_messages: HashSet<&str> = complete.filter_map(|span| span.stream.as_deref()).collect();
    let is_asked =
        |point: Point| question.times.is_none_or(|(from_ns, to_ns)| (from_ns..=to_ns).contains(&point.at_ns));
    let others = all.iter().filter(|(key, marks)| {
        question.day.is_none() && !with_messages.contains(key.as_str()) && marks.heartbeats().any(is_asked)
    });
    let idle = idle_runs(store, &others.map(|(key, _)| key.as_str()).collect())?;

    let marks =
        keys.iter().chain(idle.keys()).copied().filter_map(|key| Some((key, RunMarks::of(all.get(key)?)))).collect();
    let protocols = coverage::stored_descriptions(store);
    let answer = Answer { summary: Summary::new(&report, question.times), marks, idle, takes_runs: true, protocols };
    Ok(serde_json::to_string(&answer).expect("a report is plain data"))
}

/// The groups of those streams among `keys` that have no message.
fn idle_runs<'a>(store: &Path, keys: &HashSet<&'a str>) -> Result<BTreeMap<&'a str, String>, StoreError> {
    if keys.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut answer = match Answer::as_stored(store, &Default::default()) {
        Err(StoreError::NoStore(_)) => return Ok(BTreeMap::new()),
        answer => answer?,
    };
    let groups = stream_groups::of_answer(&mut answer);
    let idle = answer.streams().iter().zip(groups).filter(|(stream, _)| stream.sequences.is_none());
    Ok(idle.filter_map(|(stream, groups)| Some((*keys.get(stream.key.as_str())?, groups.to_string()))).collect())
}
