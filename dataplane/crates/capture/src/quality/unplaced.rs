//! The unplaced packets of a day.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Packets by feed and reason.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UnplacedPackets(BTreeMap<String, BTreeMap<String, i64>>);

impl UnplacedPackets {
    /// The reason under which packets count that the store did not get. They also count under their own.
    pub const NOT_STORED: &str = "not_stored";

    pub fn add(&mut self, feed: &str, reason: &str, packets: i64) {
        let reasons = self.0.entry(feed.into()).or_default();
        *reasons.entry(reason.into()).or_default() += packets;
        reasons.retain(|_, packets| *packets != 0);
        self.0.retain(|_, reasons| !reasons.is_empty());
    }

    /// Adds all of `other`, multiplied by `sign`.
    pub fn plus(mut self, other: &UnplacedPackets, sign: i64) -> UnplacedPackets {
        for (feed, reasons) in &other.0 {
            reasons.iter().for_each(|(reason, packets)| self.add(feed, reason, sign * packets));
        }
        self
    }

    /// The sum of a feed, and its parts as text.
    pub fn of(&self, feed: &str) -> Option<(i64, String)> {
        let reasons = self.0.get(feed)?;
        let sum = reasons.iter().filter(|(reason, _)| *reason != Self::NOT_STORED).map(|(_, packets)| packets).sum();
        let parts: Vec<String> = reasons.iter().map(|(reason, packets)| format!("{reason} {packets}")).collect();
        Some((sum, parts.join(", ")))
    }
}
