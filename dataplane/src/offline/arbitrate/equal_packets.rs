//! Finds the unplaced packets that both inputs of a merge have. They have no number, so their datagrams and times decide.

use std::collections::VecDeque;
use std::hash::Hash;

use foldhash::HashMap;
use sluice_base::units::{NANOS_PER_SECOND, Side};
use sluice_base::wire::packet::{self, LinkType};
use sluice_feed::arbiter::unplaced::Unplaced;
use xxhash_rust::xxh3::Xxh3Default;

/// Two hosts capture the same packet within this time.
const APART_NS_MAX: u64 = NANOS_PER_SECOND as u64;
/// The most packets that wait for their copy: about 40 MiB.
const WAITING_MAX: usize = 1 << 18;

/// The stored packets that are recent enough for a copy.
#[derive(Default)]
pub struct EqualPackets {
    oldest_first: VecDeque<(i64, (Side, u128))>,
    /// By input and datagram: how many there are, and how many of the newest have had no copy.
    counts: HashMap<(Side, u128), (u32, u32)>,
}

/// Each host sees other link addresses and another time to live. So only destination and payload count.
fn datagram_hash(frame: &[u8]) -> u128 {
    let mut hash = Xxh3Default::new();
    match packet::udp(frame, LinkType::Ethernet) {
        Ok(view) => (view.to(), view.payload).hash(&mut hash),
        Err(_) => hash.update(frame),
    }
    hash.digest128()
}

impl EqualPackets {
    /// Whether the other input has brought this packet. Each of its packets stands for one copy.
    pub fn is_copy(&mut self, packet: &Unplaced<'_>, now_ns: i64) -> bool {
        while let Some(&(time_ns, name)) = self.oldest_first.front()
            && (time_ns.abs_diff(now_ns) > APART_NS_MAX || self.oldest_first.len() >= WAITING_MAX)
        {
            self.oldest_first.pop_front();
            if let Some((all @ 2.., single)) = self.counts.remove(&name) {
                self.counts.insert(name, (all - 1, single.min(all - 1)));
            }
        }
        let (hash, other) = (datagram_hash(packet.frame), if packet.side == Side::A { Side::B } else { Side::A });
        if let Some((_, single @ 1..)) = self.counts.get_mut(&(other, hash)) {
            *single -= 1;
            return true;
        }
        let (all, single) = self.counts.entry((packet.side, hash)).or_default();
        (*all, *single) = (*all + 1, *single + 1);
        self.oldest_first.push_back((now_ns, (packet.side, hash)));
        false
    }
}
