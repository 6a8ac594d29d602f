//! Sources of frames: AF_XDP sockets, capture files, and live frames with libpcap.
//!
//! Never does: read more than the frame's header.

pub mod af_xdp;
mod classic;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod day_file;
mod erf;
mod errors;
pub mod file;
mod formats;
mod input;
mod joined;
#[cfg(feature = "libpcap")]
pub mod libpcap;
#[cfg(feature = "libpcap")]
pub mod live;
mod pcap_header;
mod pcapng;
#[doc(hidden)]
pub mod times;

// Paths of earlier releases.
#[cfg(feature = "libpcap")]
#[doc(hidden)]
pub use self::libpcap as libpcap_queue;
