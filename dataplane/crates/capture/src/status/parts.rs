//! Shows the parts of a feed as one feed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use sluice_runtime::metrics::counter::CounterReader;

use super::CaptureStatus;
use crate::arbiter_worker::ReportRequest;
use crate::plan::{FeedView, Losses};
use crate::stats::{ArbiterCounter, SideCounter};

/// What the status keeps of each arbiter of a feed on several cores.
pub(super) struct Part {
    core: String,
    counters: CounterReader<ArbiterCounter>,
    /// The feed's own view has the link of part 0.
    pub losses: Option<Losses>,
}

/// Joins neighbours with the same name. Returns a view for each feed, and its parts. A feed on one core has none.
pub(super) fn join(views: Vec<FeedView>) -> (Vec<FeedView>, Vec<Vec<Part>>) {
    let mut feeds: Vec<Vec<FeedView>> = Vec::new();
    for view in views {
        match feeds.last_mut().filter(|parts| parts[0].name == view.name) {
            Some(parts) => parts.push(view),
            None => feeds.push(vec![view]),
        }
    }
    feeds.into_iter().map(whole).unzip()
}

fn whole(mut views: Vec<FeedView>) -> (FeedView, Vec<Part>) {
    let desk = Arc::new(ReportRequest::of_parts(views.iter().map(|view| view.desk.clone()).collect()));
    if views.len() == 1 {
        let view = views.remove(0);
        let has_copies = view.sides.len() > 1 && !view.from_files;
        return (if has_copies { FeedView { desk, ..view } } else { view }, Vec::new());
    }
    let counters = CounterReader::joined(views.iter().map(|view| &view.counters), combine);
    let core = views.iter().map(|view| view.core.as_str()).collect::<Vec<_>>().join(", ");
    let copy_frames = views.iter().map(|view| view.copy_frames).sum();
    let first = views.remove(0);
    let mut parts = vec![Part { core: first.core.clone(), counters: first.counters.clone(), losses: None }];
    parts.extend(views.into_iter().map(|view| Part {
        core: view.core,
        counters: view.counters,
        losses: Some(view.losses),
    }));
    (FeedView { counters, desk, core, copy_frames, ..first }, parts)
}

/// The counter of a feed from those of two parts.
fn combine(counter: ArbiterCounter, a: u64, b: u64) -> u64 {
    match counter {
        ArbiterCounter::SidesLive => a | b,
        ArbiterCounter::FirstStamp if a != 0 && b != 0 => a.min(b),
        ArbiterCounter::FirstStamp | ArbiterCounter::LastStamp => a.max(b),
        _ => a.wrapping_add(b),
    }
}

impl CaptureStatus {
    /// For each arbiter of a feed, the packets that came from a queue on another core.
    pub(super) fn handed_over(&self, feed: usize) -> Vec<u64> {
        let (view, parts) = (&self.feeds[feed], &self.parts[feed]);
        let mut packets = vec![0; parts.len().max(1)];
        // A queue has the views of a side in the order of its groups.
        let mut groups: BTreeMap<(usize, usize), usize> = BTreeMap::new();
        for side in self.sides.iter().filter(|side| side.feed == view.name) {
            let group = groups.entry((side.queue, side.side.index())).or_default();
            let part = *group % packets.len();
            *group += 1;
            if self.queues[side.queue].core != *parts.get(part).map_or(&view.core, |part| &part.core) {
                packets[part] += side.counters.get(SideCounter::Segments);
            }
        }
        packets
    }

    /// Adds the keys of a feed in `/status`.
    pub(super) fn add_parts_json(&self, feed: usize, json: &mut Value) {
        let handed_over = self.handed_over(feed);
        json["handed_over"] = handed_over.iter().sum::<u64>().into();
        let part = |(part, handed_over): (&Part, u64)| {
            let get = |counter| part.counters.get(counter);
            let (segments, messages) = (get(ArbiterCounter::Segments), get(ArbiterCounter::Messages));
            json!({"core": part.core, "segments": segments, "messages": messages, "handed_over": handed_over})
        };
        json["parts"] = self.parts[feed].iter().zip(handed_over).map(part).collect();
    }

    /// Each arbiter's core, with its packets and those of them that came from another core.
    pub(super) fn packets_by_core(&self, feed: usize) -> Vec<(&str, u64, u64)> {
        let (view, parts) = (&self.feeds[feed], &self.parts[feed]);
        let row = |(part, handed_over): (usize, u64)| {
            let (core, counters) =
                parts.get(part).map_or((&view.core, &view.counters), |part| (&part.core, &part.counters));
            (core.as_str(), counters.get(ArbiterCounter::Segments), handed_over)
        };
        self.handed_over(feed).into_iter().enumerate().map(row).collect()
    }
}
