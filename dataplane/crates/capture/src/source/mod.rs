//! Sources of frames: AF_XDP sockets, capture files, and live frames with libpcap.
//!
//! Never does: read more than the frame's header.

pub mod af_xdp;
mod classic;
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
pub mod times;
