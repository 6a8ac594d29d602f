//! The XDP program under the path and with the types of earlier releases, which took IPv4 destinations alone.

use std::fmt;
use std::net::Ipv4Addr;

use super::xdp::program;
pub use super::xdp::program::*;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Destination {
    pub address: Ipv4Addr,
    pub port: u16,
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        program::Destination::from(*self).fmt(f)
    }
}

impl From<Destination> for program::Destination {
    fn from(Destination { address, port }: Destination) -> program::Destination {
        program::Destination { address: address.into(), port }
    }
}

#[derive(Clone, Debug, Default)]
pub struct XdpSettings {
    pub destinations: Vec<Destination>,
    pub mode: XdpMode,
    pub multi_buffer: bool,
    pub stamp: bool,
    pub replace: bool,
    pub uncovered_queues: bool,
}

impl From<&XdpSettings> for program::XdpSettings {
    fn from(earlier: &XdpSettings) -> program::XdpSettings {
        program::XdpSettings {
            destinations: earlier.destinations.iter().copied().map(program::Destination::from).collect(),
            mode: earlier.mode,
            multi_buffer: earlier.multi_buffer,
            stamp: earlier.stamp,
            nic_time: false,
            replace: earlier.replace,
            uncovered_queues: earlier.uncovered_queues,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_earlier_releases_are_accepted() {
        let destination = Destination { address: Ipv4Addr::new(239, 1, 2, 3), port: 7 };
        let earlier = XdpSettings { destinations: vec![destination], stamp: true, ..XdpSettings::default() };
        let settings = program::XdpSettings::from(&earlier);
        assert_eq!(settings.destinations, [program::Destination::from(destination)]);
        assert_eq!((destination.to_string(), settings.stamp), ("239.1.2.3:7".into(), true));
    }
}
