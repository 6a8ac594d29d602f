//! Which of the first two sides is ahead on each channel, over all its sessions and runs.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use sluice_base::wire::framing::segment::{SessionId, SessionKey};

use super::Stream;
use crate::arbiter::STREAMS_MAX_FILES;

/// The leads of one channel. Each array has side A, then side B.
#[derive(Clone, Copy, Debug)]
pub struct Lead {
    /// Its first session.
    pub session: SessionKey,
    pub groups: [Option<SocketAddr>; 2],
    /// Packets that both sides had.
    pub compared: u64,
    /// Those that came earlier on the side, and the sum of these leads.
    pub first: [u64; 2],
    pub sum_ns: [f64; 2],
    /// Messages of which the side's copy was the first, also where the other side had none.
    pub wins: [u64; 2],
}

/// By a group of the channel, and its key without a session id.
#[derive(Clone, Debug, Default)]
pub struct Leads(pub BTreeMap<(Option<SocketAddr>, SessionKey), Lead>);

impl Leads {
    /// Adds a stream whose sides have these groups.
    pub(in crate::arbiter) fn add(&mut self, stream: &Stream, groups: &[Option<SocketAddr>]) {
        let (session, groups) = (stream.key, [groups[0], groups[1]]);
        let key = SessionKey { session: SessionId::default(), ..session }.in_group(session.group());
        let key = (groups[0].or(groups[1]), key);
        if self.0.len() >= STREAMS_MAX_FILES && !self.0.contains_key(&key) {
            return;
        }
        let empty = Lead { session, groups, compared: 0, first: [0; 2], sum_ns: [0.0; 2], wins: [0; 2] };
        let lead = self.0.entry(key).or_insert(empty);
        lead.groups[1] = lead.groups[1].or(groups[1]);
        lead.wins.iter_mut().zip(&stream.sides).for_each(|(wins, side)| *wins += side.wins);
        for (lead_ns, count) in stream.lead.values() {
            let side = usize::from(lead_ns < 0);
            lead.compared += count;
            lead.first[side] += if lead_ns == 0 { 0 } else { count };
            lead.sum_ns[side] += lead_ns.unsigned_abs() as f64 * count as f64;
        }
    }
}
