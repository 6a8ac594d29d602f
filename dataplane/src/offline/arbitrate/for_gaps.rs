//! The merge for `feed gaps`. So one piece of code matches the runs of two copies, for both commands.

use foldhash::HashMap;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::findings::Findings;
use sluice_feed::arbiter::unplaced::Reason;
use sluice_feed::arbiter::{STREAMS_MAX_FILES, SUM_OF_ENDED, StreamReport};
use sluice_feed::channels::Channels;
use sluice_store::repair::import::target::Mornings;

use super::layout::Layout;
use super::merge::{Found, Merge};
use super::output::open_output;
use super::settings::Settings;
use crate::offline::Failure;
use crate::offline::finding::Finding;
use crate::offline::segments::STREAMS_MAX;
use crate::offline::sides::one_file::Sides;

/// The result of a merge without a store.
pub struct MergedRuns {
    /// The runs of each session, oldest first.
    pub runs: HashMap<SessionKey, Vec<StreamReport>>,
    pub found: Found,
    pub lines: Vec<Finding>,
}

/// Reads the files of `feed gaps` again, and merges them.
pub fn merge(settings: Settings, channels: Channels, sides: Sides) -> Result<MergedRuns, Failure> {
    let settings = Settings { keeps_gap_times: true, keeps_whole_streams: true, ..settings };
    let layout = Layout::new(settings.protocol, channels, Some(sides));
    let mut no_stores = [None, None];
    let inputs = super::open_inputs(&settings, &mut no_stores, &layout)?;
    let mut output = open_output(None, 0, None, Mornings::OwnRun).expect("only a store can fail");

    let mut arbiter = settings.arbiter();
    let mut merge = Merge::new(&mut arbiter, &mut output, layout, &settings);
    merge.run(inputs);
    let found = merge.finish();

    let mut findings = Findings::default();
    arbiter.findings(&mut findings);
    let streams = arbiter.report().streams;
    let mut lines = found.lines(&streams, &findings, &settings);
    lines.extend(findings.notices.iter().map(|notice| Finding { text: notice.to_string(), fault: notice.is_fault() }));
    let is_refused = findings.unplaced.reasons().any(|(reason, packets)| reason == Reason::Limit && packets > 0);
    if is_refused || findings.summed.runs > 0 {
        let limit = format!("only {STREAMS_MAX} runs can be compared, and {STREAMS_MAX_FILES} at one time");
        lines.push(Finding::fault(format!("some runs are left out: {limit}: split the input")));
    }

    let mut runs: HashMap<SessionKey, Vec<StreamReport>> = HashMap::default();
    for stream in streams.into_iter().filter(|stream| stream.stream != SUM_OF_ENDED) {
        runs.entry(stream.key).or_default().push(stream);
    }
    Ok(MergedRuns { runs, found, lines })
}
