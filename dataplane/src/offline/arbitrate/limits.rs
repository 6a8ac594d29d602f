//! Finds the limits that have changed the result of a merge, and other feeds that it has left out.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use sluice_base::units::counted;
use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_base::wire::packet::UdpView;
use sluice_feed::arbiter::{RUNS_MAX_DEFAULT, SUM_OF_ENDED, StreamReport};
use sluice_feed::recognise::{Answer, GROUPS_MAX, SAMPLES_MAX, Sample, recognise};

use crate::offline::gap_rows::RANGES_MAX;
use crate::offline::protocol;

/// The line for messages that came when their gaps could no longer be filled.
pub fn unfilled(streams: &[StreamReport]) -> Option<String> {
    streams.iter().filter(|stream| stream.counts.gap > 0 && stream.counts.late > 0).find_map(|stream| {
        let why = match stream.counts.closed_segments {
            0 if !stream.truncated || stream.stream == SUM_OF_ENDED => return None,
            0 => format!("only its last {RANGES_MAX} gaps can be filled: raise --window"),
            _ => format!("the run was closed: a side can lag by at most {RUNS_MAX_DEFAULT} runs"),
        };
        let late = counted(stream.counts.late, "message");
        Some(format!("{}: {late} came too late, and may count as lost: {why}", stream.stream))
    })
}

/// A session in which each side has a run that the other one lacks.
pub fn unmatched(streams: &[StreamReport]) -> Option<SessionKey> {
    let mut alone: BTreeMap<SessionKey, [bool; 2]> = BTreeMap::new();
    for stream in streams {
        let [a, b] = [0, 1].map(|side| stream.sides[side].counts.messages > 0);
        alone.entry(stream.key).or_default()[usize::from(b)] |= a != b;
    }
    alone.into_iter().find(|(_, sides)| *sides == [true; 2]).map(|(session, _)| session)
}

/// Whether the arbiter has forgotten messages, or has not searched all runs for them.
pub fn has_forgotten(streams: &[StreamReport], fingerprints: u32) -> bool {
    streams.iter().map(|stream| stream.counts.unique).sum::<u64>() > u64::from(fingerprints)
        || streams.iter().any(|stream| stream.run >= RUNS_MAX_DEFAULT)
}

/// The first datagrams of the multicast groups that the detection has left out.
#[derive(Default)]
pub struct OtherGroups {
    samples: BTreeMap<SocketAddr, Vec<Sample>>,
    is_over_limit: bool,
}

impl OtherGroups {
    pub fn note(&mut self, view: &UdpView<'_>, capture_ns: i64) {
        if self.samples.len() == GROUPS_MAX && !self.samples.contains_key(&view.to()) {
            self.is_over_limit = true;
            return;
        }
        let samples = self.samples.entry(view.to()).or_default();
        samples.extend((samples.len() < SAMPLES_MAX).then(|| Sample::of(view, capture_ns)));
    }

    /// A line for each group that has a feed. `own` is the detected protocol.
    pub fn feeds(&self, own: Option<Protocol>) -> impl Iterator<Item = String> {
        let is_feed = move |samples: &[Sample]| {
            let fits = |sample: &&Sample| own.is_some_and(|own| own.only_segment(&sample.payload).is_some());
            2 * samples.iter().filter(fits).count() > SAMPLES_MAX || recognise(protocol::all(), samples) != Answer::None
        };
        let feeds = self.samples.iter().filter(move |(_, samples)| is_feed(samples));
        let more =
            self.is_over_limit.then(|| format!("more than {GROUPS_MAX} groups are left out, and may have a feed"));
        let lines = feeds.map(|(group, _)| format!("{group} has a feed that is not merged")).chain(more);
        lines.map(|what| format!("{what}: give --protocol to choose one feed"))
    }
}
