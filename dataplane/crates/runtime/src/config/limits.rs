//! The limits of each key. The checks, the schema, the reference page and `--help` read this table.

use std::time::Duration;

use crate::values::{Bytes, Span};

/// The smallest AF_XDP ring: a shorter one has no space for a batch.
pub(crate) const RING_MIN: u32 = 64;
/// The largest UMEM that can be registered: 4 GiB (its length has 32 bits in the kernel), minus one huge page to round up to.
pub const UMEM_BYTES_MAX: u64 = (1 << 32) - (2 << 20);
/// The limit exists because each stream has histograms and a list of gaps.
pub const STREAMS_MAX: u32 = 4_096;
/// The smallest chunk of the ledger protocol.
pub(crate) const CHUNK_MIN: Bytes = Bytes(4 << 10);
/// The last ledger that can be streamed: the sequence number of the protocol does not start again.
pub(crate) const SEQUENCE_MAX: u32 = u32::MAX - 1;
/// The most encoders of a ledger server.
pub(crate) const WORKERS_MAX: usize = 64;

/// A value of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
pub enum Amount {
    Count(i64),
    Bytes(Bytes),
    Time(Span),
}

impl std::fmt::Display for Amount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Amount::Count(count) => count.fmt(f),
            Amount::Bytes(bytes) => bytes.fmt(f),
            Amount::Time(time) => time.fmt(f),
        }
    }
}

macro_rules! amount {
    ($($type:ty),*) => {$(
        impl From<$type> for Amount {
            fn from(count: $type) -> Amount {
                Amount::Count(i64::try_from(count).unwrap_or(i64::MAX))
            }
        }
    )*};
}
amount!(u8, u16, u32, u64, usize, i32);

impl From<Bytes> for Amount {
    fn from(bytes: Bytes) -> Amount {
        Amount::Bytes(bytes)
    }
}

impl From<Span> for Amount {
    fn from(span: Span) -> Amount {
        Amount::Time(span)
    }
}

/// The bounds of a key.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The section, as `ring.serve`.
    pub section: &'static str,
    pub key: &'static str,
    /// The least value; `None`: the type's.
    pub least: Option<Amount>,
    /// The largest value; `None`: the type's.
    pub most: Option<Amount>,
    /// Other rules, as text for the user; often empty.
    pub also: &'static str,
}

impl Limit {
    /// The message for a value outside the limits.
    pub fn problem(&self, value: Amount) -> Option<String> {
        let least = self.least.filter(|least| value < *least);
        least.or(self.most.filter(|most| value > *most))?;
        let bounds = match (self.least, self.most) {
            (Some(least), Some(most)) => format!("from {least} to {most}"),
            _ => self.bounds(),
        };
        Some(format!("is {value}, but must be {bounds}"))
    }

    fn bounds(&self) -> String {
        match (self.least, self.most) {
            (Some(least), Some(most)) => format!("{least} to {most}"),
            (Some(least), None) => format!("at least {least}"),
            (None, Some(most)) => format!("at most {most}"),
            (None, None) => String::new(),
        }
    }

    /// The limits and the other rules as text; empty if there are none.
    pub fn words(&self) -> String {
        let bounds = self.bounds();
        match (bounds.is_empty(), self.also.is_empty()) {
            (_, true) => bounds,
            (true, false) => self.also.into(),
            (false, false) => format!("{bounds}; {}", self.also),
        }
    }
}

/// The limit of a key, if it has one.
pub fn limit(section: &str, key: &str) -> Option<&'static Limit> {
    LIMITS.iter().find(|limit| limit.section == section && limit.key == key)
}

/// A key with a number of this range.
const fn count(section: &'static str, key: &'static str, least: i64, most: i64, also: &'static str) -> Limit {
    Limit { section, key, least: Some(Amount::Count(least)), most: Some(Amount::Count(most)), also }
}

const fn bytes(section: &'static str, key: &'static str, least: u64, most: u64, also: &'static str) -> Limit {
    let (least, most) = (Some(Amount::Bytes(Bytes(least))), Some(Amount::Bytes(Bytes(most))));
    Limit { section, key, least, most, also }
}

const fn time(section: &'static str, key: &'static str, least: Duration, most: Duration, also: &'static str) -> Limit {
    Limit { section, key, least: Some(Amount::Time(Span(least))), most: Some(Amount::Time(Span(most))), also }
}

const fn rule(section: &'static str, key: &'static str, also: &'static str) -> Limit {
    Limit { section, key, least: None, most: None, also }
}

const fn at_least(section: &'static str, key: &'static str, least: Amount, also: &'static str) -> Limit {
    Limit { section, key, least: Some(least), most: None, also }
}

const fn at_most(section: &'static str, key: &'static str, most: Amount, also: &'static str) -> Limit {
    Limit { section, key, least: None, most: Some(most), also }
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

const NS: Amount = Amount::Time(Span(Duration::from_nanos(1)));
const SECOND: Duration = ms(1_000);
const HOUR: Duration = ms(3_600_000);
const DAY: Duration = ms(86_400_000);
const MIB: u64 = 1 << 20;
const TIB: u64 = 1 << 40;

/// Every key with a limit, in the order of the sections. A comment gives the reason for the limits below it.
pub const LIMITS: &[Limit] = &[
    // sched_setaffinity(2): its set has 1,024 CPUs.
    count("core", "cpu", 0, 1_023, "one `[[core]]` for each CPU"),
    // A shorter nap costs as much CPU time as polling. During a longer one a burst fills the largest ring.
    time("core", "nap", Duration::from_micros(10), ms(10), "only for cores that capture and store"),
    // The kernel takes powers of two. 131,072 descriptors of 4 KiB frames are 512 MiB a queue.
    count("interface", "ring", 0, 131_072, "0, or a power of two, at least 64"),
    // Frames of 2 KiB in the largest UMEM. With larger frames it holds fewer, which only the interface shows.
    at_most(
        "interface",
        "frames",
        Amount::Count((UMEM_BYTES_MAX / 2_048) as i64),
        "0, or at least `ring` + the NIC's ring + the links behind it",
    ),
    rule(
        "interface",
        "frame_bytes",
        "0, 2048 or 4096; `run` refuses a size that would lose frames with the driver or the MTU",
    ),
    rule("interface", "queues", "at most as many as the interface has"),
    // 4 Mi slots of 128 bytes are 512 MiB.
    count("feed", "window", 1, 1 << 22, "a full window must fit into `copy_frames`"),
    // A million items are 64 MiB.
    count("feed", "link", RING_MIN as i64, 1 << 20, ""),
    // 1 GiB of frames of 66 KiB, far below where the offset of a frame would pass a u32.
    at_most("feed", "copy_frames", Amount::Count((1 << 30) / (66 << 10)), "a full `window` must fit"),
    // A live reader has no use for a message that is an hour late.
    at_most("feed", "hold", Amount::Time(Span(HOUR)), ""),
    // The groups are checked ten times a second.
    time("feed", "group_timeout", SECOND, DAY, ""),
    // 2.3 GB.
    count("feed", "fingerprints", 0, 1 << 28, "sluice rounds it up to a power of two, and to twice the `window`"),
    count("feed", "streams_max", 1, STREAMS_MAX as i64, ""),
    count("feed", "runs_max", 1, 64, ""),
    // Slots of 64 bytes: the largest ring is beyond the /dev/shm of any host.
    count("feed", "publish_capacity", 64, 1 << 30, "a power of two"),
    // Two of the longest messages (64 KiB): a reader reads one while the other is written.
    bytes("feed", "publish_arena", 128 << 10, TIB, "a power of two"),
    rule("feed", "publish", "an absolute path; each ring has one writer"),
    rule("feed.side", "groups", "IP address and port; on one VLAN of an interface each belongs to one line"),
    // 4,095 is reserved (IEEE 802.1Q, table 9-2).
    at_most("feed.side", "vlan", Amount::Count(4_094), "0: frames without a tag"),
    // The longest message with its headers must fit (64 KiB + 4 KiB). The largest block is that of the format
    // (`wire::block::BLOCK_BYTES_MAX`).
    bytes("store", "block", 128 << 10, 16 * MIB, "a multiple of 4KiB"),
    // All file systems in use take such a file.
    at_most("store", "segment", Amount::Bytes(Bytes(TIB)), "at least four blocks"),
    // Two are filled and two are written in turn. 4,096 of the largest blocks are 64 GiB.
    count("store", "blocks_in_flight", 4, 4_096, ""),
    at_least("store", "flush", NS, ""),
    at_least("store", "fsync_interval", NS, ""),
    count("store", "format", 1, 2, ""),
    // Above 19 a level of zstd takes hundreds of MiB.
    count("store", "zstd", 0, 19, ""),
    rule("store", "retain", "0B, or at least two segments"),
    rule("store", "path", "a separate directory, not inside another one"),
    // A header with one record of 8 bytes; what UDP over IPv4 carries.
    count("ring.serve", "mtu", 24, 65_507, ""),
    // Sixteen copies survive any chance loss.
    count("ring.serve", "dup", 1, 16, ""),
    // The header of a frame counts records in 16 bits.
    count("ring.serve", "batch", 1, 65_535, ""),
    // A heartbeat does not overtake waiting records, and a mirror calls a source silent after 250 ms without one.
    at_most("ring.serve", "linger", Amount::Time(Span(ms(100))), ""),
    // Each connection has a receive buffer and, while it is behind, a frame of 1 MiB.
    count("ring.serve", "connections_max", 1, 4_096, ""),
    count("ring.serve", "connections_per_address_max", 1, 4_096, ""),
    // A mirror sends HELLO at once. A link on which that takes a minute is of no use.
    time("ring.serve", "hello_timeout", ms(10), ms(60_000), ""),
    // Streams have a heartbeat each 200 ms. Routers forget a silent connection within an hour.
    time("ring.serve", "dead_after", SECOND, HOUR, ""),
    // One frame of 1 MiB a second; above 1 TiB a second there is no network.
    bytes("ring.serve", "repair_rate", MIB, TIB, ""),
    // A million datagrams take all the time of a core.
    count("ring.serve", "punch_rate", 1, 1_000_000, ""),
    rule(
        "ring.serve",
        "multicast",
        "a group of 224.0.0.0/4 and a port; a different one for each serve; for other hosts it needs `insecure`",
    ),
    at_least("ring.serve", "udp", Amount::Count(1), "not the group's port"),
    rule("ring.serve", "bind", "not used by another section; for other hosts it needs `key_file` or `insecure`"),
    rule("ring.serve", "key_file", "16 to 1024 bytes"),
    rule("ring.mirror", "key_file", "16 to 1024 bytes"),
    rule("ring.mirror", "source", "host and port"),
    rule("ring.mirror", "ring", "each ring has one writer"),
    // A ring has a header and slots.
    at_least("ring.mirror", "geometry_max", Amount::Bytes(Bytes(4_096)), ""),
    // One datagram must fit.
    bytes("ring.mirror", "hold_back", 65_536, 16 << 30, ""),
    time("ring.mirror", "reconnect", ms(1), DAY, ""),
    rule("ring.mirror", "reconnect_max", "at least `reconnect`"),
    // Heartbeats are 1 ms apart at best, those of a stream 200 ms. After 5 s the connection is closed
    // (`ring::mirror::receiver::DEAD_NS`).
    time("ring.mirror", "silence", ms(10), ms(5_000), ""),
    time("ring.mirror", "silence_stream", ms(400), ms(5_000), ""),
    // A subscriber that falls behind reads stored ledgers.
    at_least("ledger.serve", "retention", Amount::Count(1), ""),
    rule("ledger.serve", "retention_bytes", "0B, or at least two segments"),
    // A segment holds a few chunks at least. All file systems in use take the largest one.
    bytes("ledger.serve", "segment_bytes", MIB, TIB, ""),
    bytes("ledger.serve", "backlog_bytes", MIB, TIB, ""),
    at_most("ledger.serve", "sync", Amount::Time(Span(HOUR)), "\"seal\", \"every-ledger\", or a duration above 0s"),
    at_most("ledger.serve", "start_ledger", Amount::Count(SEQUENCE_MAX as i64), "above 0 for captive with reset"),
    // A page; four of the longest ledgers, which fit the kernel's int.
    bytes("ledger.serve", "pipe_size", 4 << 10, 1 << 30, ""),
    at_most("ledger.serve", "emit_window", Amount::Time(Span(DAY)), "at most the time between two ledgers"),
    at_most("ledger.serve", "cadence", Amount::Time(Span(DAY)), ""),
    at_most("ledger.serve", "synthetic_interval", Amount::Time(Span(DAY)), ""),
    // The longest ledger of the protocol.
    bytes("ledger.serve", "synthetic_size", 1, 256 * MIB, ""),
    // As a client merges them (`ledger::client::merge`).
    count("ledger.serve", "upstream_flows", 1, 16, ""),
    // As the protocol limits them (`wire::ledger`).
    bytes("ledger.serve", "chunk_size", CHUNK_MIN.0, 8 * MIB, ""),
    at_least("ledger.serve", "tail_size", Amount::Bytes(CHUNK_MIN), "at most `chunk_size`"),
    // Below -7 zstd hardly compresses. Above 19 a level takes hundreds of MiB.
    count("ledger.serve", "compress_level", -7, 19, "not 0"),
    at_most("ledger.serve", "compress_workers", Amount::Count(WORKERS_MAX as i64), ""),
    // As a server divides them (`ledger::server::flows`).
    count("ledger.serve", "flows_max", 1, 64, ""),
    // Each subscriber has a descriptor. The kernel gives a process about a million at most.
    count("ledger.serve", "subscribers_max", 1, 1_000_000, ""),
    count("ledger.serve", "subscribers_per_address_max", 1, 1_000_000, ""),
    // TCP keepalive is set in seconds. Routers forget a silent connection within an hour.
    time("ledger.serve", "dead_after", SECOND, HOUR, ""),
    at_most("ledger.serve", "drain", Amount::Time(Span(HOUR)), ""),
    rule("ledger.serve", "listen", "for other hosts it needs `cert`, `key` and `tokens`, or `insecure`"),
    rule("ledger.serve", "data_dir", "a separate directory, not inside another one"),
    rule("rpc", "listen", "for other hosts it needs `cert`, `key` and `tokens` of `[ledger.serve]`, or `insecure`"),
    // Each client has a thread, and the memory for one ledger.
    count("rpc", "clients_max", 1, 1_024, ""),
    bytes("rpc", "memory_max", 16 * MIB, TIB, ""),
    at_most("rpc", "latency_max", Amount::Time(Span(Duration::from_secs(7 * 86_400))), ""),
    // Thirty years.
    count("report", "keep", 1, 11_000, ""),
    rule("report", "dir", "a separate directory, not inside another one"),
    // In less time a full block is not written. systemd must wait longer than the drain (`TimeoutStopSec`).
    time("control", "drain", ms(100), HOUR, ""),
    // A core sleeps up to 50 ms, and the control thread checks every 100 ms. With less a busy host would look stuck.
    time("control", "stall", SECOND, HOUR, ""),
    rule("control", "listen", "for other hosts it needs `insecure`"),
];

#[cfg(test)]
mod tests {
    use toml::Value;

    use super::*;
    use crate::config::{check, parse};

    /// The findings about this key with this value in the annotated file.
    fn findings(limit: &Limit, value: Value) -> Vec<String> {
        let mut file: toml::Table = include_str!("../../../../../config/default.toml").parse().expect("parses");
        let mut table = &mut file;
        for part in limit.section.split('.') {
            let next = table.get_mut(part).unwrap_or_else(|| panic!("no section {}", limit.section));
            table = match next {
                Value::Array(list) => list[0].as_table_mut(),
                other => other.as_table_mut(),
            }
            .expect("a table");
        }
        table.insert(limit.key.into(), value.clone());
        let text = toml::to_string(&file).expect("prints");
        let config = parse(&text).unwrap_or_else(|error| panic!("{} = {value}: {error}", limit.key));
        let key = format!(": {}", limit.key);
        check(&config)
            .into_iter()
            .filter(|finding| finding.key.ends_with(&key))
            .map(|finding| finding.to_string())
            .collect()
    }

    fn value(amount: Amount, step: i64) -> Option<Value> {
        match amount {
            Amount::Count(count) => (count + step >= 0 || count < 0).then_some(Value::Integer(count + step)),
            Amount::Bytes(Bytes(bytes)) => (bytes as i64 + step >= 0).then_some(Value::Integer(bytes as i64 + step)),
            Amount::Time(Span(time)) => {
                let nanos = i64::try_from(time.as_nanos()).expect("below 292 years") + step;
                (nanos >= 0).then(|| Value::String(Span(Duration::from_nanos(nanos as u64)).to_string()))
            }
        }
    }

    #[test]
    fn what_the_page_says_is_what_check_does() {
        for limit in LIMITS {
            let of = format!("{}.{}", limit.section, limit.key);
            for (bound, step) in [(limit.least, -1), (limit.most, 1)] {
                let Some(bound) = bound else { continue };
                if let Some(beyond) = value(bound, step) {
                    assert_ne!(findings(limit, beyond.clone()), Vec::<String>::new(), "{of} = {beyond} is beyond");
                }
                // A window of a day does not fit between two ledgers, another rule of the same key.
                if limit.key != "emit_window" {
                    let at = value(bound, 0).expect("a value");
                    assert_eq!(findings(limit, at.clone()), Vec::<String>::new(), "{of} = {at} is allowed");
                }
            }
        }
    }

    #[test]
    fn each_key_has_one_limit_and_words_for_it() {
        for (index, limit) in LIMITS.iter().enumerate() {
            assert!(!limit.words().is_empty(), "{limit:?}");
            let same = |other: &&Limit| (other.section, other.key) == (limit.section, limit.key);
            assert_eq!(LIMITS.iter().position(|other| same(&other)), Some(index), "{limit:?}");
        }
        assert_eq!(
            limit("interface", "ring").expect("there").words(),
            "0 to 131072; 0, or a power of two, at least 64"
        );
        assert_eq!(limit("ring.serve", "linger").expect("there").words(), "at most 100ms");
    }
}
