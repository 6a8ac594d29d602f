//! Sockets, interfaces and names of the network.

#[cfg(feature = "cli")]
pub mod admitted;
#[cfg(feature = "capture")]
pub mod datagrams;
#[cfg(feature = "runtime")]
pub mod dns;
#[cfg(feature = "capture")]
pub mod ethtool;
#[cfg(feature = "capture")]
pub mod interface;
#[cfg(feature = "capture")]
pub mod multicast;
#[cfg(feature = "ledger")]
pub mod namespace;
pub(crate) mod netlink;
#[cfg(feature = "capture")]
pub mod nic_time;
#[cfg(feature = "capture")]
pub mod packet_socket;
#[cfg(feature = "cli")]
pub(crate) mod receive_drops;
pub(crate) mod socket_calls;
#[cfg(feature = "cli")]
mod stacked;
#[cfg(feature = "capture")]
pub mod steering;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
pub mod tcp;
#[cfg(feature = "mirror")]
pub mod udp;
#[cfg(feature = "capture")]
pub mod vlan;
