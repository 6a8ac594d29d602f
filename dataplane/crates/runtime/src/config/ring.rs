//! The sections of the ring job.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::fields;
use super::listen::Listen;
use super::listen::port::{Guard, Port};
use crate::values::{Bytes, Span};

/// `[[ring.serve]]` and `[[ring.mirror]]`.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Ring {
    /// Rings that are served to mirrors.
    #[serde(rename = "serve", default, skip_serializing_if = "Vec::is_empty")]
    pub serves: Vec<Serve>,
    /// Copies of rings of other hosts.
    #[serde(rename = "mirror", default, skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<Mirror>,
}

impl Ring {
    /// Whether both lists are empty.
    pub fn is_empty(&self) -> bool {
        self.serves.is_empty() && self.mirrors.is_empty()
    }
}

/// The time that a frame waits for more records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Linger {
    /// Send at once if the previous send is done. Records that arrive during a send go together into the next frame.
    Auto,
    /// This long, or until the frame is full.
    Fixed(Duration),
}

impl fmt::Display for Linger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Linger::Auto => f.write_str("auto"),
            Linger::Fixed(time) => Span(*time).fmt(f),
        }
    }
}

impl<'de> Deserialize<'de> for Linger {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Linger, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "auto" => Ok(Linger::Auto),
            text => Span::from_str(text).map(|span| Linger::Fixed(span.0)).map_err(|_| {
                D::Error::custom(format!("\"{text}\" is not valid: write \"auto\", or a duration such as \"50us\""))
            }),
        }
    }
}

impl Serialize for Linger {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// `[[ring.serve]]`: a ring of this host that is sent to mirrors. It has one worker, which maps the ring read-only.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Serve {
    /// Its name in metrics and reports.
    pub name: String,
    /// The worker's core. Required with several `[[core]]`.
    #[serde(default)]
    pub core: String,
    /// The ring's file. It need not exist yet, and its producer may replace it while it is served.
    #[serde(deserialize_with = "fields::path")]
    pub ring: PathBuf,
    /// Where mirrors connect (TCP).
    #[serde(deserialize_with = "fields::listen")]
    pub bind: SocketAddr,
    /// Send live records to this group and port, once for all mirrors.
    #[serde(default, deserialize_with = "fields::some_group", skip_serializing_if = "Option::is_none")]
    pub multicast: Option<SocketAddrV4>,
    /// Send multicast from the interface with this address; 0.0.0.0: that of the route to the group.
    #[serde(default = "any_interface", deserialize_with = "fields::interface")]
    pub interface: Ipv4Addr,
    /// The number of routers that multicast may pass.
    #[serde(default = "Serve::ttl_default")]
    pub ttl: u8,
    /// Send live records by UDP from this port to each mirror that asks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub udp: Option<u16>,
    /// Payload bytes of a datagram.
    #[serde(default = "Serve::mtu_default")]
    pub mtu: u32,
    /// Each datagram is sent this many times.
    #[serde(default = "Serve::dup_default")]
    pub dup: u8,
    /// The time that a frame waits for more records.
    #[serde(default = "Serve::linger_default")]
    pub linger: Linger,
    /// The maximum number of records in a frame.
    #[serde(default = "Serve::batch_default")]
    pub batch: u32,
    /// The producer wakes the core when it sleeps (futex). For this the header page of the ring is writable for this process.
    /// Without it the core checks the ring every millisecond.
    #[serde(default = "Serve::futex_default")]
    pub futex: bool,
    /// A file with the pre-shared key. Mirrors need the same key.
    #[serde(default, deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Serve other hosts without `key_file`, and allow `multicast`. Every host that reaches the port or the group can read the ring.
    #[serde(default)]
    pub insecure: bool,
    /// The most connections at a time.
    #[serde(default = "Serve::connections_max_default")]
    pub connections_max: u32,
    /// The most connections from one address.
    #[serde(default = "Serve::connections_per_address_max_default")]
    pub connections_per_address_max: u32,
    /// A new connection has this long to send HELLO and to prove its key.
    #[serde(default = "Serve::hello_timeout_default")]
    pub hello_timeout: Span,
    /// A connection is closed when its mirror does not answer for this long.
    #[serde(default = "Serve::dead_after_default")]
    pub dead_after: Span,
    /// How many bytes of lost records the server sends again to each mirror in a second.
    #[serde(default = "Serve::repair_rate_default")]
    pub repair_rate: Bytes,
    /// How many PUNCH datagrams the server accepts in a second. A mirror sends these to open a path for UDP unicast.
    #[serde(default = "Serve::punch_rate_default")]
    pub punch_rate: u32,
}

fn any_interface() -> Ipv4Addr {
    Ipv4Addr::UNSPECIFIED
}

impl Serve {
    /// A serve with every default.
    pub fn new(name: impl Into<String>, core: impl Into<String>, ring: PathBuf, bind: SocketAddr) -> Serve {
        Serve {
            name: name.into(),
            core: core.into(),
            ring,
            bind,
            multicast: None,
            interface: any_interface(),
            ttl: Serve::ttl_default(),
            udp: None,
            mtu: Serve::mtu_default(),
            dup: Serve::dup_default(),
            linger: Serve::linger_default(),
            batch: Serve::batch_default(),
            futex: Serve::futex_default(),
            key_file: None,
            insecure: false,
            connections_max: Serve::connections_max_default(),
            connections_per_address_max: Serve::connections_per_address_max_default(),
            hello_timeout: Serve::hello_timeout_default(),
            dead_after: Serve::dead_after_default(),
            repair_rate: Serve::repair_rate_default(),
            punch_rate: Serve::punch_rate_default(),
        }
    }

    /// Its port for mirrors, and its group. The port `udp` has the address and the key of the first.
    #[doc(hidden)]
    pub fn ports(&self) -> Vec<Port> {
        let port = |field: &str, address: SocketAddr, guard| Port {
            key: format!("ring.serve \"{}\": {field}", self.name),
            address: Listen::Address(address),
            guard,
            insecure: self.insecure,
        };

        let mut ports = vec![port("bind", self.bind, Guard::Key { is_given: self.key_file.is_some() })];
        if let Some(group) = self.multicast.filter(|group| group.ip().is_multicast()) {
            ports.push(port("multicast", group.into(), Guard::Multicast { interface: self.interface }));
        }
        ports
    }

    fn ttl_default() -> u8 {
        1
    }
    fn mtu_default() -> u32 {
        1_472
    }
    fn dup_default() -> u8 {
        1
    }
    fn linger_default() -> Linger {
        Linger::Auto
    }
    fn batch_default() -> u32 {
        256
    }
    fn futex_default() -> bool {
        true
    }
    fn connections_max_default() -> u32 {
        1_024
    }
    fn connections_per_address_max_default() -> u32 {
        256
    }
    fn hello_timeout_default() -> Span {
        Span(Duration::from_secs(5))
    }
    fn dead_after_default() -> Span {
        Span(Duration::from_secs(10))
    }
    fn repair_rate_default() -> Bytes {
        Bytes(128 << 20)
    }
    fn punch_rate_default() -> u32 {
        10_000
    }
}

/// Where a mirror begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MirrorStart {
    /// After the last record of the local ring, if it is from this source; else with the next new record.
    Latest,
    /// At the oldest record that the source still has.
    Oldest,
    /// After the last record of the local ring, if it is from this source; else at the oldest.
    Resume,
    /// At this sequence, or the oldest after it.
    Sequence(u64),
}

impl fmt::Display for MirrorStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MirrorStart::Latest => f.write_str("latest"),
            MirrorStart::Oldest => f.write_str("oldest"),
            MirrorStart::Resume => f.write_str("resume"),
            MirrorStart::Sequence(sequence) => sequence.fmt(f),
        }
    }
}

impl FromStr for MirrorStart {
    type Err = String;

    fn from_str(text: &str) -> Result<MirrorStart, String> {
        match text {
            "latest" => Ok(MirrorStart::Latest),
            "oldest" => Ok(MirrorStart::Oldest),
            "resume" => Ok(MirrorStart::Resume),
            // 0 and 2^64 − 1 are not valid sequence numbers.
            number => match number.parse() {
                Ok(sequence) if sequence > 0 && sequence < u64::MAX => Ok(MirrorStart::Sequence(sequence)),
                _ => {
                    Err(format!("\"{text}\" is not valid: write latest, oldest, resume or a sequence number from 1 on"))
                }
            },
        }
    }
}

impl<'de> Deserialize<'de> for MirrorStart {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MirrorStart, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Either {
            Number(u64),
            Text(String),
        }
        let text = match Either::deserialize(deserializer)? {
            Either::Number(number) => number.to_string(),
            Either::Text(text) => text,
        };
        text.parse().map_err(D::Error::custom)
    }
}

impl Serialize for MirrorStart {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// `[[ring.mirror]]`: a copy of another host's ring.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Mirror {
    /// Its name in metrics and reports.
    pub name: String,
    /// The worker's core. Required with several `[[core]]`.
    #[serde(default)]
    pub core: String,
    /// The source's address and port, or name and port.
    pub source: String,
    /// The local ring's file.
    #[serde(deserialize_with = "fields::path")]
    pub ring: PathBuf,
    /// The first record of a new copy. An existing copy continues after its last record.
    #[serde(default = "Mirror::from_default")]
    pub from: MirrorStart,
    /// Ask for UDP unicast even if the source offers multicast.
    #[serde(default)]
    pub unicast: bool,
    /// Join the group on the interface with this address; 0.0.0.0: that of the route to the group.
    #[serde(default = "any_interface", deserialize_with = "fields::interface")]
    pub interface: Ipv4Addr,
    /// A file with the pre-shared key. The source needs the same key.
    #[serde(default, deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Refuse a source whose ring is larger than this, because the mirror allocates the whole ring at once.
    #[serde(default = "Mirror::geometry_max_default")]
    pub geometry_max: Bytes,
    /// The most memory for datagrams that wait behind a gap.
    #[serde(default = "Mirror::hold_back_default")]
    pub hold_back: Bytes,
    /// The pause before the first reconnection. It doubles up to `reconnect_max`.
    #[serde(default = "Mirror::reconnect_default")]
    pub reconnect: Span,
    /// The longest pause before a reconnection.
    #[serde(default = "Mirror::reconnect_max_default")]
    pub reconnect_max: Span,
    /// Without datagrams and heartbeats for this long the source is silent, and the heartbeat of the local ring stops.
    #[serde(default = "Mirror::silence_default")]
    pub silence: Span,
    /// Over TCP, the source counts as silent if nothing arrives for this long. An idle source sends a heartbeat every 200 ms.
    #[serde(default = "Mirror::silence_stream_default")]
    pub silence_stream: Span,
    /// Accept datagrams from these addresses too, for a source that sends multicast from another address.
    #[serde(default, deserialize_with = "fields::addresses", skip_serializing_if = "Vec::is_empty")]
    pub datagrams_from: Vec<IpAddr>,
    /// The receive buffer for datagrams, which must last through a pause of the mirror. `net.core.rmem_max` limits it.
    #[serde(default = "Mirror::receive_buffer_default")]
    pub receive_buffer: Bytes,
    /// Use huge pages for the local ring if there are any.
    #[serde(default)]
    pub huge_pages: bool,
    /// The NUMA node for the memory of the local ring. Without it the kernel chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numa_node: Option<u32>,
}

impl Mirror {
    /// A mirror with every default.
    pub fn new(name: impl Into<String>, core: impl Into<String>, source: impl Into<String>, ring: PathBuf) -> Mirror {
        Mirror {
            name: name.into(),
            core: core.into(),
            source: source.into(),
            ring,
            from: Mirror::from_default(),
            unicast: false,
            interface: any_interface(),
            key_file: None,
            geometry_max: Mirror::geometry_max_default(),
            hold_back: Mirror::hold_back_default(),
            reconnect: Mirror::reconnect_default(),
            reconnect_max: Mirror::reconnect_max_default(),
            silence: Mirror::silence_default(),
            silence_stream: Mirror::silence_stream_default(),
            datagrams_from: Vec::new(),
            receive_buffer: Mirror::receive_buffer_default(),
            huge_pages: false,
            numa_node: None,
        }
    }

    fn from_default() -> MirrorStart {
        MirrorStart::Latest
    }
    fn geometry_max_default() -> Bytes {
        Bytes(4 << 30)
    }
    fn hold_back_default() -> Bytes {
        Bytes(64 << 20)
    }
    fn reconnect_default() -> Span {
        Span(Duration::from_millis(10))
    }
    fn reconnect_max_default() -> Span {
        Span(Duration::from_secs(2))
    }
    fn silence_default() -> Span {
        Span(Duration::from_millis(250))
    }
    fn silence_stream_default() -> Span {
        Span(Duration::from_secs(1))
    }
    /// At a million messages a second, a pause of 80 ms overflowed 8 MiB. On a long link, TCP then needs longer for the repair than
    /// the source's ring lasts. The kernel uses the memory only while datagrams wait.
    fn receive_buffer_default() -> Bytes {
        Bytes(64 << 20)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_what_was_read() {
        for text in ["auto", "50us", "0s"] {
            let linger: Linger = serde_json::from_value(text.into()).expect("reads");
            assert_eq!(linger.to_string(), text);
        }
        assert!(serde_json::from_value::<Linger>("soon".into()).is_err());
        for text in ["latest", "oldest", "resume", "1", "77"] {
            assert_eq!(text.parse::<MirrorStart>().expect("reads").to_string(), text);
        }
        assert_eq!(
            serde_json::from_value::<MirrorStart>(serde_json::json!(9)).expect("reads"),
            MirrorStart::Sequence(9)
        );
        for text in ["0", "newest", "-1", "18446744073709551615", ""] {
            assert!(text.parse::<MirrorStart>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_section_without_options_has_the_defaults() {
        let text = "[[ring.serve]]\nname=\"s\"\ncore=\"c\"\nring=\"/dev/shm/a\"\nbind=\"0.0.0.0:7400\"\n\
                    [[ring.mirror]]\nname=\"m\"\ncore=\"c\"\nsource=\"h:7400\"\nring=\"/dev/shm/b\"";
        let config = crate::config::parse(text).expect("parses");
        let bind = "0.0.0.0:7400".parse().expect("an address");
        assert_eq!(config.ring.serves, [Serve::new("s", "c", "/dev/shm/a".into(), bind)]);
        assert_eq!(config.ring.mirrors, [Mirror::new("m", "c", "h:7400", "/dev/shm/b".into())]);
    }
}
