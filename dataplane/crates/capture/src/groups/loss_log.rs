//! Collects the losses of many groups into one entry of the log for each second. The log takes only 256 entries of a kind in 10 s.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_feed::arbiter::settled::NewLoss;

/// The most groups that an entry names.
const NAMED_MAX: usize = 8;

/// Of one side, or of every side.
#[derive(Default)]
pub(super) struct LossLog {
    waiting: BTreeMap<SocketAddr, NewLoss>,
    /// The earliest time of the next entry, monotonic.
    next_ns: i64,
}

pub(super) struct Entry {
    pub messages: u64,
    pub channels: usize,
    /// The groups that lost most, each with its newest range.
    pub newest: String,
}

impl LossLog {
    pub fn add(&mut self, group: SocketAddr, loss: NewLoss) {
        if loss.messages > 0 {
            self.waiting.entry(group).or_default().add(loss);
        }
    }

    pub fn take_due(&mut self, now_ns: i64) -> Option<Entry> {
        if self.waiting.is_empty() || now_ns < self.next_ns {
            return None;
        }
        self.next_ns = now_ns + NANOS_PER_SECOND;

        let mut losses = Vec::from_iter(std::mem::take(&mut self.waiting));
        losses.sort_by_key(|(_, loss)| Reverse(loss.messages));
        let ranges = losses.iter().filter_map(|(group, loss)| Some((group, loss.newest?))).take(NAMED_MAX);
        Some(Entry {
            messages: losses.iter().map(|(_, loss)| loss.messages).fold(0, u64::saturating_add),
            channels: losses.len(),
            newest: Vec::from_iter(ranges.map(|(group, range)| format!("{group} {}..{}", range.first, range.last)))
                .join(", "),
        })
    }
}
