//! Codecs over bytes: packets, feed protocols, capture files, store blocks, rings and their mirrors, ledger messages.
//!
//! May use: `units`.
//! Never does: open a socket or a file, read a clock, allocate per packet.

#[cfg(feature = "capture")]
pub mod erf;
#[cfg(feature = "ring")]
pub mod feed_record;
pub mod framing;
#[cfg(feature = "ledger-client")]
pub mod http;
#[cfg(feature = "ledger-client")]
pub mod ledger;
#[cfg(feature = "ring")]
pub mod mirror;
#[cfg(feature = "capture")]
pub mod packet;
#[cfg(any(feature = "ring", feature = "runtime"))]
pub(crate) mod parts;
#[cfg(feature = "capture")]
pub mod pcap;
#[cfg(feature = "ring")]
pub mod ring;
#[cfg(feature = "store")]
pub mod tri;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
pub(crate) mod url_list;
#[cfg(feature = "ledger-client")]
pub mod websocket;

// Paths of earlier releases.
#[cfg(feature = "ring")]
#[doc(hidden)]
pub use self::feed_record as feed_meta;
#[cfg(feature = "store")]
#[doc(hidden)]
pub use self::tri as block;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use framing::iextp;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use framing::moldudp64;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use framing::segment;
