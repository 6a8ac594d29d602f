//! The resources that a configuration needs: memory by worker, space for rings, descriptors, threads. `check`, `doctor` and
//! `run --explain` all show these sums.
//!
//! Never does: change anything on the host.

mod arbiter;
pub(crate) mod compressor;
mod descriptors;
pub(crate) mod filters;
mod frames;
mod memory;
pub(crate) mod ports;
mod rings;
pub(crate) mod steering;
pub(crate) mod verdict;

use std::collections::BTreeMap;

pub use arbiter::{ArbiterMemory, memory as arbiter_memory};
pub(crate) use descriptors::connections;
pub use descriptors::{descriptors, threads};
pub(crate) use frames::{frames, frames_risk, sized};
pub use memory::{Kind, Memory, locked, memory, published_bytes, shown, shown_free, total};
pub(crate) use rings::stored_bytes;
pub use rings::{RingRoom, rings, taken_bytes};

use crate::config::{Config, Interface};
use crate::sys::net::interface as nic;
use crate::sys::xdp::drivers::DriverFacts;
use crate::sys::xdp::frame_size::{CHUNK_BYTES, FRAME_OVERHEAD_BYTES, USUAL_MTU, frame_bytes_max};

/// More receive queues than any device has. A larger number in a captured host is wrong.
const QUEUES_MAX: u32 = 1 << 16;

/// The largest MTU whose frames fit the smaller chunk.
pub(crate) const SMALL_MTU_MAX: u32 = frame_bytes_max(CHUNK_BYTES[0]) - FRAME_OVERHEAD_BYTES;

/// The facts about one interface that the sums need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    pub queues: u32,
    /// MTU, bytes.
    pub mtu: u32,
}

/// The interfaces of a host, as far as they are known.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Links(BTreeMap<String, (Link, DriverFacts)>);

impl Links {
    /// This host's, for the interfaces that a configuration names.
    pub fn here(config: &Config) -> Links {
        let link = |section: &Interface| {
            let interface = nic::Interface::find(&section.name).ok()?;
            let generic = section.mode == crate::config::AttachMode::Generic;
            let queues = interface.rx_queues_attached(generic).ok()?;
            Some((section.name.clone(), (Link { queues, mtu: interface.mtu }, DriverFacts::of(&interface))))
        };
        Links::with_drivers(config.interfaces.iter().filter_map(link))
    }

    pub(crate) fn with_drivers(links: impl IntoIterator<Item = (String, (Link, DriverFacts))>) -> Links {
        Links(links.into_iter().collect())
    }

    /// Whether the size of its frames is only an upper limit, because the host lacks the interface.
    pub(crate) fn assumes_frame_bytes(&self, interface: &Interface) -> bool {
        let is_large = self.frame_bytes(interface) > CHUNK_BYTES[0];
        is_large && interface.frame_bytes == 0 && !self.0.contains_key(&interface.name)
    }

    /// Whether the number of queues is known, from the host or from the file.
    pub fn knows_queues(&self, interface: &Interface) -> bool {
        interface.queues != 0 || self.0.contains_key(&interface.name)
    }

    /// The number of receive queues with a socket: from the file, or else from the host; 1 if it is unknown.
    pub(crate) fn queues(&self, interface: &Interface) -> u64 {
        let opened =
            self.0.get(&interface.name).map_or(interface.queues, |(link, _)| interface.opened_queues(link.queues));
        u64::from(opened.clamp(1, QUEUES_MAX))
    }

    /// The interface with the real sizes of its rings and frames.
    pub fn sized(&self, config: &Config, interface: &Interface) -> Interface {
        let driver = self.0.get(&interface.name).map(|(_, driver)| driver.clone()).unwrap_or_default();
        sized(config, interface, self.queues(interface) as u32, &driver)
    }

    /// Frames that the rings and links of one queue can hold.
    pub(crate) fn frames_needed(&self, config: &Config, interface: &Interface) -> u32 {
        self.sized(config, &Interface { frames: 0, ..interface.clone() }).frames
    }

    /// Bytes of one of its frames in memory.
    pub(crate) fn frame_bytes(&self, interface: &Interface) -> u32 {
        self.chunks(interface).0
    }

    /// An interface that the host lacks counts with an unknown driver and the usual MTU.
    fn chunks(&self, interface: &Interface) -> (u32, u64) {
        match self.0.get(&interface.name) {
            Some((link, driver)) => frames::chunks(interface, driver, link.mtu),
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
