//! The bursts of a capture: of the whole feed, which a port or a buffer must take, and of each group.

use std::net::SocketAddr;

use serde::Serialize;

use crate::feed::bursts::{Bursts, Peak};

/// Most groups whose own load is measured, 256 KiB each.
pub const GROUPS_MAX: usize = 64;

/// The highest load of one group.
#[derive(Serialize)]
pub struct GroupBursts {
    pub group: String,
    pub peaks: [Peak; 2],
}

#[derive(Default)]
pub struct Load {
    /// In the order of their first packets.
    groups: Vec<SocketAddr>,
    /// Empty while the only group has the load of the feed.
    of_groups: Vec<Bursts>,
    of_feed: Bursts,
    pub has_more_groups: bool,
}

impl Load {
    /// The place of a group for [`Load::packet`].
    pub fn place(&mut self, group: SocketAddr) -> usize {
        self.groups.iter().position(|known| *known == group).unwrap_or_else(|| self.add(group))
    }

    #[cold]
    fn add(&mut self, group: SocketAddr) -> usize {
        let place = self.groups.len();
        match place {
            0 => {}
            1 => self.of_groups = vec![self.of_feed.clone(), Bursts::default()],
            GROUPS_MAX => self.has_more_groups = true,
            _ => self.of_groups.push(Bursts::default()),
        }
        self.groups.extend((place < GROUPS_MAX).then_some(group));
        place
    }

    #[inline(always)]
    pub fn packet(&mut self, place: usize, at_ns: i64, messages: u32, bytes: u32) {
        self.of_feed.packet(at_ns, messages, bytes);
        if let Some(own) = self.of_groups.get_mut(place) {
            own.packet(at_ns, messages, bytes);
        }
    }

    /// `None` without a packet.
    pub fn of_feed(&self) -> Option<[Peak; 2]> {
        Some(self.of_feed.peaks()).filter(|[short, _]| short.packets > 0)
    }

    pub fn of_groups(&self) -> Vec<GroupBursts> {
        let bursts = self.groups.iter().zip(self.of_groups.iter().chain([&self.of_feed]));
        bursts.map(|(group, own)| GroupBursts { group: group.to_string(), peaks: own.peaks() }).collect()
    }
}
