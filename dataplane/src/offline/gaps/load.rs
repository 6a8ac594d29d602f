//! The bursts of a capture: of the whole feed, which a port or a buffer must take, and of each group.

use std::net::SocketAddr;

use serde::Serialize;
use sluice_feed::bursts::{Bursts, Peak, WINDOWS_NS};

/// Most groups whose own load is measured, 8 KiB each.
pub const GROUPS_MAX: usize = 64;
/// Packets that are sorted by time before they count for the feed, 16 bytes each. A recorder writes each of its ports in batches,
/// and half of these packets are the longest batch that still counts exactly.
const WAITING_MAX: usize = 1 << 16;
/// A new packet moves forward by at most so many places. This limits the work for each packet; the later sort does the rest.
const NEAR_PLACES: usize = 16;

/// The highest load of one group.
#[derive(Serialize)]
pub struct GroupBursts {
    pub group: String,
    pub peaks: [Peak; 2],
}

#[derive(Clone, Copy)]
struct Arrival {
    at_ns: i64,
    messages: u32,
    bytes: u32,
}

/// The highest load of all groups together.
pub struct FeedBursts {
    /// `None` without a packet.
    pub peaks: Option<[Peak; 2]>,
    /// Packets that came too far out of order to be counted.
    pub left_out: u64,
}

#[derive(Default)]
pub struct Load {
    /// In the order of their first packets.
    groups: Vec<SocketAddr>,
    of_groups: Vec<Bursts>,
    of_feed: Bursts,
    waiting: Vec<Arrival>,
    left_out: u64,
    /// Many packets have come, and all to one group. That group has the load of the feed, so no packet waits.
    is_single: bool,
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
        if std::mem::take(&mut self.is_single) {
            self.of_feed = self.of_groups[0].clone();
        }

        if place < GROUPS_MAX {
            self.groups.push(group);
            self.of_groups.push(Bursts::default());
        } else {
            self.has_more_groups = true;
        }
        place
    }

    #[inline(always)]
    pub fn packet(&mut self, place: usize, at_ns: i64, messages: u32, bytes: u32) {
        if let Some(own) = self.of_groups.get_mut(place) {
            own.packet(at_ns, messages, bytes);
        }

        if !self.is_single {
            self.wait(Arrival { at_ns, messages, bytes });
        }
    }

    /// Two sides are often a few packets out of order. Correcting that here makes the later sort fast.
    #[inline(never)]
    fn wait(&mut self, arrival: Arrival) {
        let mut place = self.waiting.len();
        self.waiting.push(arrival);

        let nearest = place.saturating_sub(NEAR_PLACES);
        while place > nearest && self.waiting[place - 1].at_ns > arrival.at_ns {
            self.waiting[place] = self.waiting[place - 1];
            place -= 1;
        }
        self.waiting[place] = arrival;

        if self.waiting.len() == WAITING_MAX {
            self.count_oldest(WAITING_MAX / 2);
        }
    }

    #[cold]
    fn count_oldest(&mut self, packets: usize) {
        if self.groups.len() == 1 {
            self.is_single = true;
            return self.waiting.clear();
        }

        // `Bursts` would put all packets that go back in time into one moment.
        self.waiting.sort_by_key(|arrival| arrival.at_ns);
        let oldest_ns = self.of_feed.last_ns().saturating_sub(WINDOWS_NS[0]);
        for Arrival { at_ns, messages, bytes } in self.waiting.drain(..packets) {
            match at_ns < oldest_ns {
                true => self.left_out += 1,
                false => self.of_feed.packet(at_ns, messages, bytes),
            }
        }
    }

    /// Call it after the last packet.
    pub fn finish_feed(&mut self) -> FeedBursts {
        self.count_oldest(self.waiting.len());
        let whole = if self.is_single { &self.of_groups[0] } else { &self.of_feed };
        FeedBursts { peaks: Some(whole.peaks()).filter(|[short, _]| short.packets > 0), left_out: self.left_out }
    }

    pub fn of_groups(&self) -> Vec<GroupBursts> {
        let bursts = self.groups.iter().zip(&self.of_groups);
        bursts.map(|(group, own)| GroupBursts { group: group.to_string(), peaks: own.peaks() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two sides have a packet every 100 µs. The file has `batch` packets of one side, and then those of the other.
    fn packets_in_1_ms(packets: usize, batch: usize) -> (u64, u64) {
        let mut load = Load::default();
        for first in (0..packets).step_by(batch) {
            for side in 0..2 {
                let place = load.place(([239, 0, 0, side], 1).into());
                (first..first + batch).for_each(|number| load.packet(place, number as i64 * 100_000, 1, 100));
            }
        }

        let FeedBursts { peaks, left_out } = load.finish_feed();
        (peaks.expect("packets")[1].packets, left_out)
    }

    #[test]
    fn batches_of_a_recorder_are_no_burst() {
        for batch in [1, 50, 25_000] {
            assert_eq!(packets_in_1_ms(100_000, batch), (20, 0), "{batch}");
        }
    }

    #[test]
    fn a_side_that_is_appended_to_a_long_one_is_left_out() {
        let (packets, left_out) = packets_in_1_ms(100_000, 100_000);
        assert!(packets <= 20 && left_out > 99_990, "{packets}, {left_out}");
    }
}
