//! The counts of a merge. Their names are the keys of `feed arbitrate --json`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Serialize;
use sluice_base::measure::histogram::three_digits;
use sluice_feed::arbiter::{Leads, StreamReport, Unattributed};
use sluice_feed::truth::Comparison;

use crate::offline::capture_file::FileDamage;
use crate::offline::finding::Finding;
use crate::offline::inputs::Unread;
use crate::offline::segments::{Frames, LeftOut};

#[derive(Serialize)]
pub struct Report {
    pub streams: Vec<NamedStream>,
    pub unattributed: Unattributed,
    /// The number of streams whose sums are the entry `SUM_OF_ENDED`.
    pub ended_streams: u64,
    pub leads: Vec<ChannelLead>,
    /// Packets by reason.
    pub unplaced: BTreeMap<&'static str, u64>,
    pub findings: Vec<Finding>,
    pub frames: [Frames; 2],
    /// The frames of each input that are in no stream, by group or kind.
    pub left_out: [Vec<LeftOut>; 2],
    pub truth: Option<Comparison>,
    pub stored: Option<u64>,
    pub damage: Vec<FileDamage>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<Unread>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
}

/// A stream with the groups of each side.
#[derive(Serialize)]
pub struct NamedStream {
    #[serde(flatten)]
    pub stream: StreamReport,
    pub groups: [Vec<SocketAddr>; 2],
    /// Each side has only the packets that came first on it, so its gaps are no losses.
    #[serde(rename = "first_copies", skip_serializing_if = "std::ops::Not::not")]
    pub has_first_copies: bool,
}

/// Which side is ahead on one channel. Each array has side A, then side B.
#[derive(Serialize)]
pub struct ChannelLead {
    pub channel: String,
    pub groups: [Option<SocketAddr>; 2],
    /// Packets that both sides had.
    pub compared: u64,
    /// The share of these that came earlier on the side. Without any, the share of the messages that the side brought.
    pub first_share: [f64; 2],
    /// The mean lead of the side when it was first.
    pub mean_lead_ns: [Option<i64>; 2],
}

pub fn leads(leads: &Leads) -> Vec<ChannelLead> {
    let channels = leads.0.values().map(|lead| {
        let (first, all) =
            if lead.compared > 0 { (lead.first, lead.compared) } else { (lead.wins, lead.wins.iter().sum()) };
        let mean = |side: usize| three_digits((lead.sum_ns[side] / lead.first[side] as f64).round() as i64);
        ChannelLead {
            channel: lead.session.to_string(),
            groups: lead.groups,
            compared: lead.compared,
            first_share: first.map(|first| first as f64 / all.max(1) as f64),
            mean_lead_ns: [0, 1].map(|side| (lead.first[side] > 0).then(|| mean(side))),
        }
    });
    channels.collect()
}
