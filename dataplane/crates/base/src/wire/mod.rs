//! Codecs over bytes: packets, feed protocols, capture files, store blocks, rings and their mirrors, ledger messages.
//!
//! Never does: open a socket or a file, read a clock, allocate per packet.

#[cfg(feature = "capture")]
pub mod absent;
#[cfg(feature = "capture")]
pub mod erf;
#[cfg(feature = "ring")]
pub mod feed_record;
#[cfg(feature = "runtime")]
pub mod framing;
#[cfg(feature = "ledger-client")]
pub mod http;
#[cfg(feature = "ledger-client")]
pub mod ledger;
#[cfg(feature = "ring")]
pub mod mirror;
#[cfg(feature = "capture")]
pub mod output;
#[cfg(feature = "capture")]
pub mod packet;
pub mod parts;
#[cfg(feature = "capture")]
pub mod pcap;
pub mod query;
#[cfg(feature = "ring")]
pub mod ring;
#[cfg(feature = "capture")]
pub mod template;
#[cfg(feature = "store")]
pub mod tri;
pub mod url_list;
pub mod url_secrets;
#[cfg(feature = "ledger-client")]
pub mod websocket;
