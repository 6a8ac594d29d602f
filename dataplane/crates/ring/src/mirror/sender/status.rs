//! The status of a served ring: its sessions, its counters, and the reasons to refuse a connection.

use core::net::SocketAddr;

use crate::mirror::datagram_sender::SessionId;

/// Why a connection is refused: close it at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// Too many connections.
    #[error("{limit} connections are open: raise connections_max")]
    Connections {
        /// The limit.
        limit: usize,
    },
    /// Too many connections from this address.
    #[error("{limit} connections from this address are open: raise connections_per_address_max")]
    ConnectionsPerAddress {
        /// The limit.
        limit: usize,
    },
}

/// How a session gets its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// On its TCP stream.
    Stream,
    /// In the group's datagrams.
    Multicast,
    /// In datagrams of its own.
    Unicast,
}

/// The state of a session, for `status`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionStatus {
    /// Its id.
    pub id: SessionId,
    /// The address that it connected from.
    pub peer: SocketAddr,
    /// How it gets records; `None` during the handshake.
    pub delivery: Option<Delivery>,
    /// Where its datagrams go (unicast, after its PUNCH).
    pub datagrams_to: Option<SocketAddr>,
    /// The next sequence on its stream (TCP delivery).
    pub next: u64,
    /// Whether answers to NAK wait to be sent.
    pub asks: bool,
    /// Whether it uses the extension.
    pub extended: bool,
    /// Whether it has proved the key.
    pub authenticated: bool,
}

/// The counters of a served ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SenderCounters {
    /// Accepted connections.
    pub accepted: u64,
    /// Refused connections.
    pub refused: u64,
    /// Sessions ended by this side.
    pub closed: u64,
    /// Of these, sessions without the right key.
    pub unauthenticated: u64,
    /// Records sent on TCP streams, without answers to NAK.
    pub stream_records: u64,
    /// Bytes sent on TCP streams.
    pub stream_bytes: u64,
    /// Records sent in datagrams, each once, whatever the copies and destinations.
    pub datagram_records: u64,
    /// Datagrams given to the socket, with copies and for every destination.
    pub datagrams: u64,
    /// Datagrams that the socket lost.
    pub datagrams_failed: u64,
    /// Records too long for a datagram: mirrors fetch them over TCP.
    pub oversized_records: u64,
    /// Heartbeats on TCP streams.
    pub heartbeats: u64,
    /// Heartbeat datagrams, each once.
    pub datagram_heartbeats: u64,
    /// NAK frames.
    pub naks: u64,
    /// NAK frames dropped: none of their records is published, or there were too many ranges.
    pub naks_dropped: u64,
    /// Records sent as answers to NAK.
    pub repaired_records: u64,
    /// Polls in which a session's answers had to wait for its budget.
    pub naks_delayed: u64,
    /// GAP frames, and sessions that begin later than their mirror asked.
    pub gaps: u64,
    /// PUNCH datagrams that set or confirmed an address.
    pub punches: u64,
    /// PUNCH datagrams dropped: wrong session, token, address or MAC, malformed, or too many.
    pub punches_dropped: u64,
    /// Unicast destinations dropped because no PUNCH came for [`crate::mirror::datagram_sender::PUNCH_NS_MAX`].
    pub punches_expired: u64,
    /// Rings attached after the first.
    pub restarts: u64,
}
