//! Finds the receive queues that one worker reads: those of a core that share a feed, directly or through other queues.
//!
//! Queues without a common feed need no common order. Their frames would only interrupt each other's lanes.

use sluice_runtime::config::{Config, Feed};

use super::PlannedQueue;

/// The queues of one worker.
pub(super) struct Team<'a> {
    pub core: &'a str,
    /// In the order of their areas.
    pub queues: Vec<&'a PlannedQueue>,
    /// The positions of their feeds in the configuration, in rising order.
    pub feeds: Vec<usize>,
}

impl PlannedQueue {
    pub(super) fn serves(&self, feed: &Feed) -> bool {
        feed.sides.iter().any(|side| side.interface.as_deref() == Some(&self.interface.name))
    }
}

pub(super) fn teams<'a>(config: &Config, queues: impl Iterator<Item = &'a PlannedQueue>) -> Vec<Team<'a>> {
    let mut teams: Vec<Team<'a>> = Vec::new();
    for queue in queues {
        let cores = &queue.interface.cores;
        let core = cores[queue.queue as usize % cores.len()].as_str();
        let served: Vec<usize> = (0..config.feeds.len()).filter(|feed| queue.serves(&config.feeds[*feed])).collect();
        let mut team = Team { core, queues: vec![queue], feeds: served.clone() };
        for other in
            teams.extract_if(.., |other| other.core == core && served.iter().any(|feed| other.feeds.contains(feed)))
        {
            team.queues.extend(other.queues);
            team.feeds.extend(other.feeds);
        }
        team.queues.sort_by_key(|queue| queue.area.0);
        team.feeds.sort_unstable();
        team.feeds.dedup();
        teams.push(team);
    }
    teams
}
