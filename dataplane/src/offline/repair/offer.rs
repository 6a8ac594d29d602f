//! What a source has: its channels, their runs, and the marks of these. No I/O.

use std::collections::HashMap;

use serde::Deserialize;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_store::coverage::{CAN_DIFFER, CHECKSUM_DAMAGE, PacketDoubt, addresses};
use sluice_store::repair::difference::runs::{Numbers, Runs, Stretch, Times, hull};
use sluice_store::streams::descriptions::{self, Description};
use sluice_store::{RING_PREFIX, parse_key};

use crate::offline::arbitrate::doubts::Doubt;
use crate::offline::marks::RunMarks;

#[derive(Default)]
pub(super) struct Offer {
    pub channels: Vec<OfferedChannel>,
    /// By stream key.
    pub marks: HashMap<String, Marks>,
    /// By stream key: the lowest and the highest number in the run's gaps.
    pub gaps: HashMap<String, Numbers>,
    pub doubts: Vec<Doubt>,
    /// The time that its verdict has judged, if that is less than the asked one.
    pub proved: Option<Times>,
    /// Of descriptions that differ from those of the repaired store.
    pub warnings: Vec<String>,
}

#[derive(Default)]
pub(super) struct OfferedChannel {
    /// `A=239.1.1.1:30001 B=239.1.1.2:30001`. Empty for a recorded ring, and for the first releases.
    pub groups: String,
    pub runs: Runs,
    /// The keys of the runs that have only heartbeats.
    pub idle: Vec<String>,
    /// The times in which the source is not proved to be complete.
    pub unproved: Vec<Times>,
}

/// An answer to `/coverage` that a repair cannot use.
#[derive(thiserror::Error, Debug)]
pub(super) enum OfferError {
    #[error("its answer is not that of \"sluice store serve\" ({0}): check the URL")]
    Json(#[from] serde_json::Error),
    #[error("its sluice is older than 0.7.0: upgrade it, and restart its \"sluice store serve\"")]
    TooOld,
}

/// The keys of `/coverage` that a repair reads.
#[derive(Deserialize)]
struct Coverage {
    channels: Vec<CoveredChannel>,
    proved_ns: Option<Times>,
    #[serde(default)]
    spans: Vec<CoveredSpan>,
    #[serde(default)]
    marks: HashMap<String, RunMarks>,
    #[serde(default)]
    idle: HashMap<String, String>,
    #[serde(default)]
    takes_runs: bool,
    #[serde(default)]
    protocols: Vec<Description>,
}

#[derive(Deserialize)]
struct CoveredChannel {
    groups: String,
    spans: Vec<CoveredSpan>,
}

#[derive(Deserialize)]
struct CoveredSpan {
    cause: String,
    from_ns: i64,
    to_ns: i64,
    stream: Option<String>,
    first: Option<u64>,
    last: Option<u64>,
    #[serde(default)]
    detail: String,
    doubt: Option<PacketDoubt>,
}

impl CoveredSpan {
    fn doubt(&self) -> Option<Doubt> {
        let doubt = self.doubt.or_else(|| doubt_in_words(&self.detail))?;
        Some(Doubt::of_span(doubt, (self.from_ns, self.to_ns)))
    }

    /// `None` unless it has numbers of a feed. Each host numbers its raw frames itself.
    fn stretch(&self) -> Option<(&str, Stretch)> {
        let key = self.stream.as_deref().filter(|key| !key.starts_with("raw/") && !key.starts_with(RING_PREFIX))?;
        Some((key, Stretch { numbers: self.first.zip(self.last)?, times: (self.from_ns, self.to_ns) }))
    }
}

/// A host with 0.8.0 or 0.7.0 sends a doubt only as these words.
fn doubt_in_words(detail: &str) -> Option<PacketDoubt> {
    let differs = detail.strip_suffix(CAN_DIFFER);
    let packets = differs.or(detail.strip_prefix(CHECKSUM_DAMAGE))?.split_whitespace().next()?.parse().ok()?;
    Some(PacketDoubt { packets, unplaced: differs.is_some() })
}

pub(super) fn shares_group(a: &str, b: &str) -> bool {
    addresses(a).any(|group| addresses(b).any(|other| other == group))
}

impl Offer {
    pub fn parse(coverage: &[u8]) -> Result<Offer, OfferError> {
        let Coverage { channels, proved_ns: proved, spans: of_store, marks, idle, takes_runs, protocols } =
            serde_json::from_slice(coverage)?;
        if !takes_runs {
            return Err(OfferError::TooOld);
        }

        let warnings = descriptions::adopt(protocols);
        let marks = marks.into_iter().map(|(key, marks)| (key, marks.marks())).collect();
        let doubts = of_store.iter().filter_map(CoveredSpan::doubt).collect();
        let mut offer = Offer { marks, doubts, proved, warnings, ..Offer::default() };

        for CoveredChannel { groups, spans } in channels {
            let gaps = spans.iter().filter(|span| matches!(&*span.cause, "lost_on_all_sides" | "not_running"));
            gaps.filter_map(CoveredSpan::stretch).for_each(|(key, gap)| offer.add_gap(key, gap.numbers));

            let runs = Runs::new(spans.iter().filter(|span| span.cause == "complete").filter_map(CoveredSpan::stretch));
            let unproved = spans.iter().chain(&of_store).filter(|span| !matches!(&*span.cause, "complete" | "silent"));
            let unproved = unproved.map(|span| (span.from_ns, span.to_ns)).collect();
            offer.channels.push(OfferedChannel { groups, runs, idle: Vec::new(), unproved });
        }

        for (key, groups) in idle {
            if let Some(channel) = offer.channels.iter_mut().find(|channel| shares_group(&channel.groups, &groups)) {
                channel.idle.push(key);
            }
        }
        offer.channels.retain(|channel| !channel.groups.is_empty() || channel.keys().next().is_some());
        Ok(offer)
    }

    pub fn add_gap(&mut self, key: &str, numbers: Numbers) {
        self.gaps.entry(key.into()).and_modify(|all| *all = hull(*all, numbers)).or_insert(numbers);
    }

    pub fn marks_of(&self, key: &str) -> Option<&Marks> {
        self.marks.get(key)
    }
}

impl OfferedChannel {
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.runs.all().iter().map(|run| &run.key).chain(&self.idle).map(String::as_str)
    }

    pub fn sessions(&self) -> impl Iterator<Item = SessionKey> {
        self.keys().filter_map(|key| Some(parse_key(key)?.0))
    }

    /// Its groups, or else a stream.
    pub fn name(&self) -> String {
        self.keys().next().filter(|_| self.groups.is_empty()).unwrap_or(&self.groups).into()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_doubt_comes_from_its_key_or_from_the_words_of_an_earlier_release() {
        let doubts = |detail: &str, doubt: Value| {
            let span = json!({"cause": "not_proved", "from_ns": 5, "to_ns": 6, "detail": detail, "doubt": doubt});
            let coverage = json!({"channels": [], "spans": [span], "marks": {}, "takes_runs": true});
            let offer = Offer::parse(coverage.to_string().as_bytes()).expect("an offer");
            Vec::from_iter(offer.doubts.iter().map(|doubt| (doubt.packets, doubt.is_of_unplaced)))
        };

        assert_eq!(doubts("other words", json!({"packets": 7, "unplaced": true})), [(7, true)]);
        assert_eq!(doubts("a checksum shows damage in 2 kept packets", Value::Null), [(2, false)]);
        assert_eq!(doubts("1 unplaced packet can differ from the stored messages", Value::Null), [(1, true)]);
        assert_eq!(doubts("the day is not over", Value::Null), []);
    }
}
