//! The status of a mirror, and its counters.

use core::net::{SocketAddr, SocketAddrV4};

/// The transport of the source's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    /// On the TCP stream.
    Stream,
    /// Join this group.
    Multicast(SocketAddrV4),
    /// From any local port: PUNCH goes to this address, datagrams come from it.
    Unicast(SocketAddr),
}

impl core::fmt::Display for Transport {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Transport::Stream => f.write_str("tcp"),
            Transport::Multicast(group) => write!(f, "multicast {group}"),
            Transport::Unicast(source) => write!(f, "udp {source}"),
        }
    }
}

/// The state of a mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MirrorStatus {
    /// A connection exists.
    pub connected: bool,
    /// The handshake is done: records are being written.
    pub live: bool,
    /// How records come; known with `live`.
    pub transport: Option<Transport>,
    /// The next sequence of the local ring; 0 without one.
    pub next: u64,
    /// The first sequence of this mirror's ring file: records before it are history, not repair.
    pub first: u64,
    /// The highest sequence that the source is known to have.
    pub source_head: u64,
    /// When the source last sent something (`now` of that call).
    pub heard_ns: Option<i64>,
    /// When the source's last datagram came. If only its stream works, the path of datagrams is blocked, or TCP
    /// replaces them.
    pub datagram_ns: Option<i64>,
    /// Nothing came for longer than the settings' limit, or there is no connection.
    pub silent: bool,
    /// The source answers, but reports that its ring's producer has stopped or is stuck (only a source of ours).
    pub producer_gone: bool,
    /// The source's incarnation; 0 is none or unknown.
    pub incarnation: u64,
    /// The session is authenticated.
    pub authenticated: bool,
    /// Datagrams held back now.
    pub held_datagrams: usize,
    /// And their bytes.
    pub held_bytes: usize,
}

/// The counters of a mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReceiverCounters {
    /// Connections made.
    pub connections: u64,
    /// Ring files begun.
    pub rings: u64,
    /// Sessions that continued the local ring.
    pub resumed: u64,
    /// Records written.
    pub records: u64,
    /// Their bytes, blobs included.
    pub bytes: u64,
    /// Frames of the stream.
    pub frames: u64,
    /// Datagrams received.
    pub datagrams: u64,
    /// Records that came again.
    pub duplicate_records: u64,
    /// Records written from answers to NAK.
    pub repaired_records: u64,
    /// Datagrams that came early and were held back.
    pub held: u64,
    /// Datagrams that came early and were not held: no room, or too far ahead.
    pub held_refused: u64,
    /// Held datagrams that were dropped: replaced by a nearer one, or not plausible.
    pub held_dropped: u64,
    /// Datagrams that contradicted a held one: both were dropped, and their records requested.
    pub held_conflicts: u64,
    /// NAK frames, repeats included.
    pub naks: u64,
    /// Of these, repeated ones.
    pub naks_repeated: u64,
    /// Gaps in the local ring.
    pub gaps: u64,
    /// Sequences in these gaps.
    pub gap_records: u64,
    /// PUNCH datagrams.
    pub punches: u64,
    /// Heartbeats, of either kind.
    pub heartbeats: u64,
    /// Datagrams from another address than the source's.
    pub foreign: u64,
    /// Datagrams of another session (the source before a restart, another source in the group).
    pub other_session: u64,
    /// Datagrams that are no frame of this ring.
    pub malformed: u64,
    /// Datagrams whose MAC is wrong.
    pub forged: u64,
    /// Datagrams that came over a second after later ones. A copy that comes earlier counts in `duplicate_records`.
    pub replayed: u64,
    /// Records that the local ring refused: a gap.
    pub unwritable_records: u64,
}
