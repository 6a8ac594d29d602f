//! Paths of earlier releases. The product does not use them.

#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::io_uring as uring;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::net::dns as resolve;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use super::net::ethtool;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use super::net::interface as nic;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use super::net::multicast as socket;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::net::namespace as netns;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use super::net::packet_socket as packet_tx;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
#[doc(hidden)]
pub use super::net::tcp;
#[cfg(feature = "mirror")]
#[doc(hidden)]
pub use super::net::udp;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::process::cpu;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::process::host;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::process::privilege;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::process::signal;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::process::usage as own;
#[cfg(feature = "ring")]
#[doc(hidden)]
pub use super::shared_memory as shm;
#[doc(hidden)]
pub use super::xdp::frame as frames;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use super::xdp::socket as xsk;
