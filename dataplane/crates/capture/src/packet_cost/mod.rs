//! The time that a core needs for a packet, from the packet's messages and bytes. `run --explain` calculates with it.
//!
//! Never does: look at traffic. A configuration names only the protocol, so each protocol has an assumed packet.

mod measured;

use self::measured::{CAPTURE, FEEDS, PUBLISH};

/// The CPU of the benchmark that the costs are fitted to.
pub const CPU: &str = measured::CPU;

/// The headers of Ethernet, IPv4 and UDP.
const FRAME_HEADER_BYTES: f64 = 42.0;
/// A store adds these bytes to each record.
const RECORD_HEADER_BYTES: f64 = 32.0;

/// The average datagram of a feed.
#[derive(Clone, Copy, Debug)]
pub struct AssumedPacket {
    /// The feed of the benchmark that has such packets.
    feed: &'static str,
    messages: f64,
    frame_bytes: f64,
    /// The datagram is stored in pieces: it contains several packets, or the other side has other packet borders.
    has_pieces: bool,
}

/// CPU time for a datagram of one side, if the feed has two sides.
#[derive(Clone, Copy)]
struct Costs {
    packet_ns: f64,
    message_ns: f64,
    byte_ns: f64,
    /// The additional time for a datagram that is stored in pieces.
    pieces_ns: f64,
}

/// A feed of the benchmark.
struct MeasuredFeed {
    protocol: &'static str,
    packet: AssumedPacket,
    /// The recorded time of the core for a datagram.
    #[cfg(test)]
    core_ns: f64,
    #[cfg(test)]
    with_publish_ns: Option<f64>,
}

impl AssumedPacket {
    /// The benchmark's packet of this protocol. Other protocols get that of IEX TOPS, which is the first feed.
    pub fn of(protocol: &str) -> AssumedPacket {
        FEEDS.iter().find(|feed| feed.protocol == protocol).unwrap_or(&FEEDS[0]).packet
    }

    /// The time of one core with queues, arbiter and store.
    pub fn capture_ns(self) -> u32 {
        self.ns(CAPTURE)
    }

    /// The time that `publish` adds.
    pub fn publish_ns(self) -> u32 {
        self.ns(PUBLISH)
    }

    /// Converts a time that was measured with IEX TOPS, for work that grows with the core's time.
    pub fn scaled_by_time(self, tops_ns: u32) -> u32 {
        tops_ns * self.capture_ns() / FEEDS[0].packet.capture_ns()
    }

    /// Converts a time that was measured with IEX TOPS, for work that grows with the stored bytes.
    pub fn scaled_by_bytes(self, tops_ns: u32) -> u32 {
        (f64::from(tops_ns) * self.stored_bytes() / FEEDS[0].packet.stored_bytes()).round() as u32
    }

    /// The assumption and its costs, so that a user can calculate with another packet.
    pub fn description(self) -> String {
        let AssumedPacket { feed, messages, frame_bytes, .. } = self;
        let Costs { message_ns, byte_ns, .. } = CAPTURE;
        format!(
            "assumes {messages:.1} messages in a frame of {frame_bytes:.0} bytes, as in the benchmark of {feed}; \
             the costs are {:.0} ns a packet + {message_ns:.1} ns a message + {byte_ns:.2} ns a byte",
            self.fixed_ns(CAPTURE)
        )
    }

    fn fixed_ns(self, costs: Costs) -> f64 {
        costs.packet_ns + if self.has_pieces { costs.pieces_ns } else { 0.0 }
    }

    fn ns(self, costs: Costs) -> u32 {
        (self.fixed_ns(costs) + self.messages * costs.message_ns + self.frame_bytes * costs.byte_ns).round() as u32
    }

    fn stored_bytes(self) -> f64 {
        // IEX TOPS has a record for each message.
        let records = if self.feed == FEEDS[0].packet.feed { self.messages } else { 1.0 };
        self.frame_bytes - FRAME_HEADER_BYTES + records * RECORD_HEADER_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_estimate_is_within_a_factor_of_one_and_a_half_of_the_benchmark() {
        for feed in FEEDS {
            let check = |estimated_ns: u32, recorded_ns: f64| {
                let ratio = f64::from(estimated_ns) / recorded_ns;
                assert!(ratio.max(1.0 / ratio) <= 1.5, "{}: {estimated_ns} ns, not {recorded_ns}", feed.protocol);
            };

            let packet = AssumedPacket::of(feed.protocol);
            check(packet.capture_ns(), feed.core_ns);
            if let Some(recorded_ns) = feed.with_publish_ns {
                check(packet.capture_ns() + packet.publish_ns(), recorded_ns);
            }
        }
    }

    #[test]
    fn a_protocol_without_a_benchmark_gets_the_packet_of_iex() {
        let packet = AssumedPacket::of("my-own");
        assert!(packet.description().contains("in the benchmark of IEX TOPS;"), "{packet:?}");
        assert_eq!([packet.scaled_by_time(100), packet.scaled_by_bytes(100)], [100, 100]);
    }
}
