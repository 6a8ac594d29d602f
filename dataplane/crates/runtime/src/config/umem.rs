//! The number of frames and the length of the rings for each receive queue.

use super::capture::{Idle, Interface};
use super::root::Config;

/// Total entries of an interface's receive rings, if `ring` is not given. At 400,000 frames a second this is enough for 82 ms
/// in which the core does not run, for example because another program uses its CPU.
const RING_TOGETHER: u32 = 32_768;
/// The same if a core of the interface naps: 164 ms. Such a core often shares its CPU. Other cores keep the smaller rings, because
/// more memory makes a restart longer.
const RING_TOGETHER_NAP: u32 = 65_536;
/// The least entries of each ring, if `ring` is not given: 1 ms at 4,000,000 frames a second.
const RING_LEAST: u32 = 4_096;
/// Frames that are reserved for a NIC's own receive ring, unless the NIC reports more. So `ethtool -G` can set the doctor's size
/// during a capture.
const NIC_RING: u64 = 4_096;

/// The values of `frame_bytes`. A chunk is a power of two from 2,048 bytes to one page (`xdp_umem_reg`, net/xdp/xdp_umem.c).
pub(super) const FRAME_BYTES: [u32; 3] = [0, 2_048, 4_096];

fn ring_together(config: &Config, interface: &Interface) -> u32 {
    let mut cores = config.cores.iter().filter(|core| interface.cores.contains(&core.name));
    if cores.any(|core| matches!(core.idle, Idle::Nap(_))) { RING_TOGETHER_NAP } else { RING_TOGETHER }
}

/// The interface with the values of `ring` and `frames` for `queues` receive queues.
pub fn sized(config: &Config, interface: &Interface, queues: u32) -> Interface {
    sized_for_nic(config, interface, queues, 0)
}

/// As [`sized`], if the NIC's own ring holds `nic_frames`.
pub fn sized_for_nic(config: &Config, interface: &Interface, queues: u32, nic_frames: u32) -> Interface {
    let mut sized = interface.clone();
    if sized.ring == 0 {
        let share = ring_together(config, interface) / queues.clamp(1, RING_TOGETHER);
        sized.ring = (1 << share.ilog2()).max(RING_LEAST);
    }
    if sized.frames == 0 {
        sized.frames = u32::try_from(frames_with_nic(config, &sized, nic_frames)).unwrap_or(u32::MAX);
    }
    sized
}

/// Frames that can be in use at once: a full receive ring, the NIC's ring, the link to each feed's arbiter and from there to each
/// store. With fewer frames, a burst is lost while frames wait in links.
pub fn frames_needed(config: &Config, interface: &Interface) -> u64 {
    frames_with_nic(config, interface, 0)
}

fn frames_with_nic(config: &Config, interface: &Interface, nic_frames: u32) -> u64 {
    let feeds = config
        .feeds
        .iter()
        .filter(|feed| feed.sides.iter().any(|side| side.interface.as_deref() == Some(interface.name.as_str())));
    let links: u64 = feeds.map(|feed| u64::from(feed.link) * (1 + u64::from(feed.store.is_some()))).sum();
    let ring = if interface.ring == 0 { ring_together(config, interface) } else { interface.ring };
    u64::from(ring) + NIC_RING.min(u64::from(ring)).max(nic_frames.into()) + links
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    const FEED: &str = "[[core]]\nname = \"c\"\ncpu = 0\nidle = \"park\"\n[[interface]]\nname = \"eth1\"\ncores = [\"c\"]\n\
        [[feed]]\nname = \"x\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nlink = 4096\n[[feed.side]]\nname = \"A\"\ninterface = \"eth1\"\n\
        groups = [\"239.1.1.1:1\"]\n";

    #[test]
    fn the_queues_of_an_interface_share_the_default() {
        let config = parse(FEED).expect("parses");
        let of = |queues| {
            let sized = sized(&config, &config.interfaces[0], queues);
            (sized.ring, sized.frames)
        };
        assert_eq!(of(1), (32_768, 32_768 + 4_096 + 4_096));
        assert_eq!(of(3), (8_192, 8_192 + 4_096 + 4_096));
        assert_eq!((of(8), of(64)), ((4_096, 12_288), (4_096, 12_288)));
    }

    #[test]
    fn the_ring_of_a_core_that_naps_holds_100_ms_at_400_000_frames_a_second() {
        let config = parse(&FEED.replace("idle = \"park\"", "")).expect("parses");
        let sized = sized(&config, &config.interfaces[0], 1);
        assert_eq!((sized.ring, sized.frames), (65_536, 65_536 + 4_096 + 4_096));
        assert_eq!(frames_needed(&config, &config.interfaces[0]), u64::from(sized.frames));
    }

    #[test]
    fn what_is_given_stays() {
        let mut config = parse(FEED).expect("parses");
        (config.interfaces[0].ring, config.interfaces[0].frames) = (1_024, 9_000);
        assert_eq!(sized(&config, &config.interfaces[0], 4), config.interfaces[0]);
        assert_eq!(frames_needed(&config, &config.interfaces[0]), 1_024 + 1_024 + 4_096);
    }
}
