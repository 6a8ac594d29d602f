//! The only module that talks to the kernel: memory, sockets, BPF, io_uring, files, clocks.
//!
//! May use: `units`. Unsafe code is allowed here (and in `sync`), each block with its `SAFETY:` conditions.
//! Never does: interpret the bytes.
#![allow(unsafe_code)]

#[cfg(feature = "capture")]
#[doc(hidden)]
pub mod bpf;
pub mod clock;
#[cfg(feature = "runtime")]
pub mod file;
#[cfg(feature = "ring")]
pub mod futex;
#[cfg(feature = "runtime")]
pub mod io_uring;
#[cfg(feature = "capture")]
pub mod marks;
pub mod net;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
pub mod poll;
pub mod process;
#[cfg(all(feature = "ring", feature = "store"))]
pub(crate) mod process_lock;
#[cfg(any(feature = "ring", feature = "ledger-client"))]
pub mod random;
#[cfg(feature = "ring")]
pub mod shared_memory;
#[cfg(feature = "ledger")]
pub mod wait;
pub mod xdp;

// Paths of earlier releases.
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use self::io_uring as uring;
#[cfg(feature = "ring")]
#[doc(hidden)]
pub use self::shared_memory as shm;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use net::dns as resolve;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use net::ethtool;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use net::interface as nic;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use net::multicast as socket;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use net::namespace as netns;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use net::packet_socket as packet_tx;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
#[doc(hidden)]
pub use net::tcp;
#[cfg(feature = "mirror")]
#[doc(hidden)]
pub use net::udp;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use process::cpu;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use process::host;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use process::privilege;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use process::signal;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use process::usage as own;
#[doc(hidden)]
pub use xdp::frame as frames;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use xdp::socket as xsk;
