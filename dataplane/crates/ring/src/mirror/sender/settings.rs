//! Settings of a served ring.

use core::net::SocketAddrV4;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

use crate::mirror::InjectedBug;
use crate::mirror::auth::PresharedKey;
use crate::mirror::datagram_sender::Linger;

/// The multicast group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MulticastSettings {
    /// Group and port.
    pub group: SocketAddrV4,
    /// Time to live; mirrors learn it.
    pub ttl: u8,
}

/// Settings of a served ring. The defaults are those of ringfire, if it has the setting.
#[derive(Clone, Debug)]
pub struct ServeSettings {
    /// UDP multicast.
    pub multicast: Option<MulticastSettings>,
    /// UDP unicast from this port (as mirrors reach it).
    pub unicast_port: Option<u16>,
    /// Bytes of a datagram with its 16-byte header, and with the trailer of extended mirrors; clamped to 24 … 65,507.
    pub datagram_bytes: usize,
    /// How often each datagram is sent (`--dup`), at least 1.
    pub copies: u8,
    /// Most records of one DATA frame on TCP.
    pub batch_records: u16,
    /// How long records wait to be sent together.
    pub linger: Linger,
    /// Idle time after which a heartbeat datagram is sent.
    pub heartbeat_datagram_ns: i64,
    /// Idle time after which a heartbeat is sent on a TCP stream.
    pub heartbeat_stream_ns: i64,
    /// Whether the extension is offered (incarnation, 64-bit tokens, authentication). Without it the bytes are the same as those of
    /// ringfire.
    pub extension: bool,
    /// With a key, only mirrors that prove it are served.
    pub key: Option<PresharedKey>,
    /// Most connections at one time, with those in their handshake.
    pub connections_max: usize,
    /// Most connections at one time from one address.
    pub connections_per_address_max: usize,
    /// Most connections in their handshake. One more ends the oldest of the address that has most of them.
    pub handshakes_max: usize,
    /// Longest time from accept to a complete handshake.
    pub handshake_ns_max: i64,
    /// Bytes per second that answers to NAK may use in one session, and at once. A record counts as
    /// [`ANSWER_RECORD_BYTES`] at least.
    pub nak_bytes_per_second: u64,
    /// The same over all sessions.
    pub nak_bytes_per_second_all: u64,
    /// PUNCH datagrams with a session's token that are checked per second, over all sessions.
    pub punches_per_second: u32,
    /// A bug for the simulator.
    pub fault: InjectedBug,
}

impl Default for ServeSettings {
    fn default() -> ServeSettings {
        ServeSettings {
            multicast: None,
            unicast_port: None,
            datagram_bytes: 1472,
            copies: 1,
            batch_records: 256,
            linger: Linger::Auto,
            heartbeat_datagram_ns: NANOS_PER_MILLI,
            heartbeat_stream_ns: 200 * NANOS_PER_MILLI,
            extension: true,
            key: None,
            connections_max: 1024,
            connections_per_address_max: 256,
            handshakes_max: 64,
            handshake_ns_max: 5 * NANOS_PER_SECOND,
            nak_bytes_per_second: 128 << 20,
            nak_bytes_per_second_all: 256 << 20,
            punches_per_second: 10_000,
            fault: InjectedBug::None,
        }
    }
}

/// Fewest bytes that a record of an answer counts as: reading a short one costs as much as copying these.
pub const ANSWER_RECORD_BYTES: u64 = 64;
