//! How a mirror behaves.

use core::net::IpAddr;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

use crate::mirror::InjectedBug;
use crate::mirror::auth::PresharedKey;

/// The first record of a mirror. A local ring with the same history is always continued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Start {
    /// After the last sequence of the local ring. If the source has a new ring, with its oldest record. Without a local ring, with the
    /// first record after the connection.
    #[default]
    Latest,
    /// With the oldest record of the source.
    Oldest,
    /// After the last sequence of the local ring. Without a ring, with the oldest record of the source.
    Resume,
    /// With this sequence, or the oldest one that the source still has.
    Sequence(u64),
}

/// Settings of a mirror. The defaults are those of ringfire, if it has the setting.
#[derive(Clone, Debug)]
pub struct MirrorSettings {
    /// Where the first connection begins; every later one continues.
    pub start: Start,
    /// Whether unicast is preferred to multicast.
    pub prefer_unicast: bool,
    /// Whether the mirror asks for the extension.
    pub extension: bool,
    /// With a key, only a source that proves it is mirrored.
    pub key: Option<PresharedKey>,
    /// Largest ring file that a source may need.
    pub ring_bytes_max: u64,
    /// Most datagrams held while records before them are missing. By default, only their bytes are limited.
    pub held_datagrams_max: usize,
    /// Most bytes of held datagrams.
    pub held_bytes_max: usize,
    /// Time after which a NAK without an answer is repeated. It doubles with each repeat, up to 32 times this.
    pub nak_repeat_ns: i64,
    /// Other addresses whose datagrams are accepted, in addition to the source's own. For a source that sends its
    /// multicast from another interface, and for the host's own addresses if the source is on this host.
    pub datagrams_from: Vec<IpAddr>,
    /// Longest time from connect to a complete handshake.
    pub handshake_ns_max: i64,
    /// Silence after which the source counts as silent, with datagrams (heartbeats come each 1 to 5 ms).
    pub silent_datagrams_ns: i64,
    /// The same with a TCP stream (heartbeats come each 200 ms).
    pub silent_stream_ns: i64,
    /// A bug for the simulator.
    pub fault: InjectedBug,
}

impl Default for MirrorSettings {
    fn default() -> MirrorSettings {
        MirrorSettings {
            start: Start::Latest,
            prefer_unicast: false,
            extension: true,
            key: None,
            ring_bytes_max: 4 << 30,
            held_datagrams_max: usize::MAX,
            held_bytes_max: 64 << 20,
            nak_repeat_ns: 20 * NANOS_PER_MILLI,
            datagrams_from: Vec::new(),
            handshake_ns_max: 5 * NANOS_PER_SECOND,
            silent_datagrams_ns: 250 * NANOS_PER_MILLI,
            silent_stream_ns: NANOS_PER_SECOND,
            fault: InjectedBug::None,
        }
    }
}
