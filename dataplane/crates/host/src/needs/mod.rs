//! The resources that a configuration needs: memory by worker, space for rings, descriptors, threads. `check`, `doctor` and
//! `run --explain` all show these sums.
//!
//! Never does: change anything on the host.

mod arbiter;
pub mod compressor;
mod descriptors;
pub mod filters;
mod frames;
mod memory;
pub mod ports;
pub mod reach;
mod rings;
pub mod steering;
pub mod verdict;
mod write_buffers;

use std::collections::BTreeMap;

pub use descriptors::{connections, descriptors, threads};
pub use frames::{frames, frames_risk, sized, spare};
pub use memory::{Kind, Memory, locked, memory, published_bytes, total};
pub use rings::{RingRoom, rings, stored_bytes, taken_bytes};
use sluice_base::sys::net::interface as nic;
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::frame_size::{CHUNK_BYTES, FRAME_OVERHEAD_BYTES, USUAL_MTU, frame_bytes_max};
use sluice_runtime::config::{Config, Interface, Through};
pub use write_buffers::MemoryRoom;

use self::reach::{QUEUES_MAX, QueueChoice, Reach};

/// The largest MTU whose frames fit the smaller chunk.
pub const SMALL_MTU_MAX: u32 = frame_bytes_max(CHUNK_BYTES[0]) - FRAME_OVERHEAD_BYTES;

/// The facts about one interface that the sums need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    pub queues: u32,
    /// MTU, bytes.
    pub mtu: u32,
}

/// The interfaces of a host, as far as they are known.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Links(BTreeMap<String, Known>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Known {
    link: Link,
    driver: DriverFacts,
    /// `None`: all queues.
    reach: Option<Reach>,
}

impl Links {
    /// This host's, for the interfaces that a configuration names.
    pub fn here(config: &Config) -> Links {
        let mut links = Vec::new();
        let mut reaches = Vec::new();
        for section in &config.interfaces {
            let Ok(interface) = nic::Interface::find(&section.name) else { continue };
            let generic = section.mode == sluice_runtime::config::AttachMode::Generic;
            let Ok(queues) = interface.rx_queues_attached(generic) else { continue };
            let reach = Reach::of(config, section, section.opened_queues(queues), &QueueChoice::of(&interface));
            links.push((section.name.clone(), (Link { queues, mtu: interface.mtu }, DriverFacts::of(&interface))));
            reaches.push((section.name.clone(), reach));
        }
        Links::with_drivers(links).with_reach(reaches)
    }

    pub fn with_drivers(links: impl IntoIterator<Item = (String, (Link, DriverFacts))>) -> Links {
        Links(links.into_iter().map(|(name, (link, driver))| (name, Known { link, driver, reach: None })).collect())
    }

    pub(crate) fn with_reach(mut self, reaches: impl IntoIterator<Item = (String, Reach)>) -> Links {
        for (name, reach) in reaches {
            self.0.entry(name).and_modify(|known| known.reach = Some(reach));
        }
        self
    }

    /// Whether the size of its frames is only an upper limit, because the host lacks the interface.
    pub fn assumes_frame_bytes(&self, interface: &Interface) -> bool {
        let is_large = self.frame_bytes(interface) > CHUNK_BYTES[0];
        is_large && interface.frame_bytes == 0 && !self.0.contains_key(&interface.name)
    }

    /// Whether the number of queues is known, from the host or from the file.
    pub fn knows_queues(&self, interface: &Interface) -> bool {
        interface.queues != 0 || self.0.contains_key(&interface.name)
    }

    /// The number of receive queues with a socket: from the file, or else from the host; 1 if it is unknown.
    pub fn queues(&self, interface: &Interface) -> u64 {
        let opened =
            self.0.get(&interface.name).map_or(interface.queues, |known| interface.opened_queues(known.link.queues));
        if interface.through == Through::Libpcap { 1 } else { u64::from(opened.clamp(1, QUEUES_MAX)) }
    }

    fn driver(&self, interface: &Interface) -> DriverFacts {
        self.0.get(&interface.name).map(|known| known.driver.clone()).unwrap_or_default()
    }

    fn reach(&self, interface: &Interface) -> Reach {
        let known = self.0.get(&interface.name).and_then(|known| known.reach.clone());
        known.unwrap_or_else(|| Reach::all(self.queues(interface) as u32))
    }

    /// The interface with the real sizes of its rings and frames, for a queue to which the NIC can send its groups.
    pub fn sized(&self, config: &Config, interface: &Interface) -> Interface {
        sized(config, interface, &self.reach(interface), &self.driver(interface))
    }

    /// The number of queues with a small socket, and their sizes; `None` without such a queue.
    pub fn spare(&self, interface: &Interface) -> Option<(u64, Interface)> {
        let count = self.queues(interface).saturating_sub(self.reach(interface).count().into());
        spare(interface, &self.driver(interface)).filter(|_| count > 0).map(|sizes| (count, sizes))
    }

    /// The sum of a value over all queues with a socket. `value` gets the sizes of a queue.
    pub fn sum(&self, config: &Config, interface: &Interface, value: impl Fn(&Interface) -> u64) -> u64 {
        let (spare, of_spare) = self.spare(interface).map_or((0, 0), |(count, sizes)| (count, value(&sizes)));
        let in_reach = (self.queues(interface) - spare).saturating_mul(value(&self.sized(config, interface)));
        in_reach.saturating_add(spare.saturating_mul(of_spare))
    }

    /// Frames that the rings and links of one queue can hold.
    pub fn frames_needed(&self, config: &Config, interface: &Interface) -> u32 {
        self.sized(config, &Interface { frames: 0, ..interface.clone() }).frames
    }

    /// Bytes of one of its frames in memory.
    pub fn frame_bytes(&self, interface: &Interface) -> u32 {
        self.chunks(interface).0
    }

    /// An interface that the host lacks counts with an unknown driver and the usual MTU.
    fn chunks(&self, interface: &Interface) -> (u32, u64) {
        match self.0.get(&interface.name) {
            Some(Known { link, driver, .. }) => frames::chunks(interface, driver, link.mtu),
            None => frames::chunks(interface, &DriverFacts::default(), USUAL_MTU),
        }
    }

    /// Bytes of one queue's UMEM, for an interface from [`Links::sized`].
    pub fn umem_bytes(&self, interface: &Interface) -> u64 {
        let (frame_bytes, more) = self.chunks(interface);
        (u64::from(interface.frames) + more).saturating_mul(frame_bytes.into())
    }
}

impl FromIterator<(String, Link)> for Links {
    fn from_iter<T: IntoIterator<Item = (String, Link)>>(links: T) -> Links {
        Links::with_drivers(links.into_iter().map(|(name, link)| (name, (link, DriverFacts::default()))))
    }
}
