//! Reads the edges of each window before anything is added. They show whether both copies have the same feed, and the same clock.
//!
//! A short window is read whole, so a small gap costs one request.

use std::collections::{HashSet, VecDeque};

use indicatif::ProgressBar;
use sluice_base::wire::framing::segment::Protocol;
use sluice_store::parse_key;
use sluice_store::read::catalog::Catalog;
use sluice_store::repair::difference::runs::{Numbers, Times, count, head, hull, tail};
use sluice_store::repair::difference::window::Window;
use sluice_store::streams::descriptions;

use super::plan::Fetch;
use super::sample::{self, Agreement, Clock, OwnedMessage, SHORT_MAX, Sample};
use super::source::{Request, Source};
use crate::offline::Failure;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::finding::Finding;

/// So many numbers contain a whole packet: one of 1,500 bytes has at most 250 messages in each built-in protocol.
pub(super) const PACKET_NUMBERS: u64 = 256;

/// A fetch whose edges fit the store.
pub(super) struct Checked<'a> {
    pub fetch: Fetch<'a>,
    /// The edges and the short windows, in the order of their numbers.
    pub sampled: VecDeque<OwnedMessage>,
    /// The requests for all other messages, in the same order.
    pub rest: Vec<Request<'a>>,
    /// The last number of each window with common messages, and the clock that these show.
    pub clocks: Vec<(u64, Clock)>,
    /// The stored runs that have the same messages.
    pub proved_runs: Vec<u32>,
}

impl Checked<'_> {
    /// What is subtracted from the capture time of a message or a mark. The window around it or behind it decides.
    pub fn offset_ns(&self, number: u64) -> i64 {
        match self.clocks.get(self.clocks.partition_point(|(last, _)| *last < number)).or(self.clocks.last()) {
            Some(&(_, Clock::Offset(offset_ns))) => offset_ns,
            _ => 0,
        }
    }
}

/// Whether the messages of a window are all read at once. A source that must be read through anyway gives them later.
fn is_read_whole(fetch: &Fetch<'_>, window: &Window<'_>, source: &Source) -> bool {
    window.missing.is_empty() || (count(window.numbers) <= SHORT_MAX && source.has_index() && fetch.whole.is_none())
}

/// The numbers of a window that are read first.
pub(super) fn edges_of(fetch: &Fetch<'_>, window: &Window<'_>, source: &Source) -> Vec<Numbers> {
    if is_read_whole(fetch, window, source) {
        return vec![window.numbers];
    }

    let mut edges = Vec::from_iter(window.overlaps.iter().map(|overlap| overlap.numbers));
    if count(window.numbers) > SHORT_MAX {
        // The first and the last messages show the time of a long window.
        if edges.first().is_none_or(|first| first.0 > window.numbers.0) {
            edges.insert(0, head(window.numbers, PACKET_NUMBERS));
        }
        if edges.last().is_none_or(|last| last.1 < window.numbers.1) {
            edges.push(tail(window.numbers, PACKET_NUMBERS));
        }
    }
    edges
}

/// Checks the rounds of one thread.
pub(super) struct Checker<'b> {
    pub stored: Catalog,
    pub bar: &'b ProgressBar,
    /// The source's numberings whose messages have differed from the stored ones, each by the key of its first run.
    pub differing: HashSet<String>,
}

impl Checker<'_> {
    /// Adds a fault to `findings` for each numbering that it leaves out.
    pub fn check<'a>(
        &mut self,
        mut fetches: Vec<Fetch<'a>>,
        source: &mut Source,
        findings: &mut Vec<Finding>,
    ) -> Result<Vec<Checked<'a>>, MergeError> {
        fetches.retain(|fetch| !(fetch.is_continuation && self.differing.contains(&fetch.runs[0].key)));

        let mut requests = Vec::new();
        for (fetch, window) in fetches.iter().flat_map(|fetch| fetch.windows.iter().map(move |window| (fetch, window)))
        {
            let edges = edges_of(fetch, window, source).into_iter();
            requests.extend(edges.map(|numbers| Request::new(&fetch.pair.offered, window.run, numbers)));
        }

        let mut samples = sample::read_showing(source, &requests, self.bar)?.into_iter();
        let mut all = Vec::new();
        for fetch in fetches {
            let of_window = |window| Vec::from_iter(samples.by_ref().take(edges_of(&fetch, window, source).len()));
            let of_windows = Vec::from_iter(fetch.windows.iter().map(of_window));
            let checked = self.check_fetch(fetch, of_windows, source, findings)?;
            if checked.fetch.runs.is_empty() || !checked.fetch.windows.is_empty() || !checked.rest.is_empty() {
                all.push(checked);
            }
        }
        Ok(all)
    }

    /// Keeps the windows before the first one whose edges differ from the stored messages.
    fn check_fetch<'a>(
        &mut self,
        mut fetch: Fetch<'a>,
        of_windows: Vec<Vec<Sample>>,
        source: &Source,
        findings: &mut Vec<Finding>,
    ) -> Result<Checked<'a>, Failure> {
        let mut sampled = VecDeque::new();
        let mut rest = Vec::new();
        let mut clocks = Vec::new();
        let mut proved_runs = Vec::new();
        for (window, samples) in std::mem::take(&mut fetch.windows).into_iter().zip(of_windows) {
            let times = times_of(&window, &samples);
            let mut messages = Vec::from_iter(samples.into_iter().flat_map(|sample| sample.messages));
            messages.sort_by_key(|message| message.head.sequence);

            let mut all = Agreement::default();
            let mut differs = false;
            for overlap in &window.overlaps {
                let agreement = Agreement::of(&messages, &self.stored, overlap)?;
                differs |= agreement.different > agreement.equal();
                if agreement.equal() > agreement.different && !fetch.may_be_loop() {
                    let stored = parse_key(&overlap.key).filter(|(session, _)| *session == fetch.session);
                    proved_runs.extend(stored.map(|(_, run)| run));
                }
                all.offsets_ns.extend(agreement.offsets_ns);
            }
            if differs {
                findings.push(Finding::fault(format!(
                    "left out {} from message {} on: its messages there differ from the stored ones: {}",
                    window.run.key,
                    window.numbers.0,
                    remedy_for_difference(fetch.session.protocol)
                )));
                self.differing.insert(fetch.runs[0].key.clone());

                // Its marks belong to those messages.
                fetch.marks = Some(Default::default());
                fetch.whole = None;
                fetch.compared.clear();
                break;
            }

            if all.equal() > 0 {
                clocks.push((window.numbers.1, all.clock()));
            }
            if !is_read_whole(&fetch, &window, source) {
                rest.push(Request { times, ..Request::new(&fetch.pair.offered, window.run, window.numbers) });
                drop_cut_packet(&window, &mut messages);
            }
            sampled.extend(messages);
            fetch.windows.push(window);
        }

        if fetch.whole.is_some() {
            rest = fetch.runs.iter().map(|run| Request::new(&fetch.pair.offered, run, run.numbers())).collect();
        } else {
            rest.extend(fetch.compared.iter().map(|&(run, numbers)| Request::new(&fetch.pair.offered, run, numbers)));
            rest.sort_by_key(|request| request.numbers.1);
        }
        proved_runs.dedup();
        Ok(Checked { fetch, sampled, rest, clocks, proved_runs })
    }
}

fn remedy_for_difference(protocol: Protocol) -> String {
    if !descriptions::has_other(protocol) {
        return "check that both are of the same feed".into();
    }
    format!(
        "the description of {:?} has changed. Repair from a capture, and give the description of that day with --protocol FILE.toml",
        protocol.name()
    )
}

/// The time of a window's messages in the source. Unless the samples have both its ends, it is that of the run.
fn times_of(window: &Window<'_>, samples: &[Sample]) -> Times {
    let has_ends = count(window.numbers) > SHORT_MAX || window.is_inside_one_run();
    let has_all = samples.iter().all(|sample| !sample.messages.is_empty());
    let times = samples.iter().flat_map(|sample| &sample.messages).map(|message| message.head.capture_ns);
    times.map(|ns| (ns, ns)).reduce(hull).filter(|_| has_ends && has_all).unwrap_or(window.run.times)
}

/// The last edge can begin within a packet, whose header a server then rebuilds. That packet comes again with its own header.
fn drop_cut_packet(window: &Window<'_>, messages: &mut Vec<OwnedMessage>) {
    let (first, _) = tail(window.numbers, PACKET_NUMBERS);
    let from = messages.partition_point(|message| message.head.sequence < first);
    let mut edge = messages[from..].iter().map(|message| message.head.capture_ns);
    if let Some(first_ns) = edge.next().filter(|_| count(window.numbers) > SHORT_MAX)
        && let Some(more) = edge.position(|capture_ns| capture_ns != first_ns)
    {
        messages.drain(from..=from + more);
    }
}
