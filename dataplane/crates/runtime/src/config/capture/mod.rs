//! The sections of the capture job.

pub mod checked;
pub mod hours;
pub mod protocols;
pub mod recover;
pub mod side;
mod store;
pub mod tables;

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use self::store::{Fsync, Store};
use super::capture::protocols::FeedProtocol;
use super::capture::side::{Side, SourceKind};
use super::fields;
use super::report::LogFormat;
use crate::values::{Bytes, Span};

/// Bytes of a copy frame: the longest UDP payload with a record's header fits.
pub const COPY_FRAME_BYTES: u32 = 66 << 10;

/// Behaviour of a core without work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "cli", schemars(transform = plain_words))]
#[serde(rename_all = "lowercase")]
pub enum Idle {
    /// Always polls: lowest latency, but one full CPU.
    Spin,
    /// Polls, then yields its CPU between polls.
    Backoff,
    /// Polls briefly, then sleeps in the kernel until something arrives.
    Park,
    /// Handles all waiting data, then sleeps for the time of `nap`, whatever arrives. This takes little CPU time, but a message can be
    /// late by that time. Only for cores that capture and store.
    Nap(
        /// [`Core::idle`] returns it with the configured time.
        #[serde(skip)]
        Span,
    ),
}

/// The schema of an enum of plain words. One word may have a field that another key sets, such as `idle = "nap"`.
#[cfg(feature = "cli")]
fn plain_words(schema: &mut schemars::Schema) {
    for word in schema.get_mut("oneOf").and_then(serde_json::Value::as_array_mut).into_iter().flatten() {
        let name = word["properties"].as_object().and_then(|fields| fields.keys().next().cloned());
        if let Some(name) = name {
            *word = serde_json::json!({"const": name, "description": word["description"], "type": "string"});
        }
    }
}

/// The default of `idle` depends on the core's workers, so the schema names none.
#[cfg(feature = "cli")]
fn without_default(schema: &mut schemars::Schema) {
    schema.remove("default");
}

/// `[[core]]`: one thread.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Core {
    /// The name that workers refer to.
    pub name: String,
    /// The CPU to which it is pinned. Without it, the kernel chooses among the CPUs that have no pinned core.
    #[serde(default = "Core::no_cpu", skip_serializing_if = "Core::is_no_cpu")]
    pub cpu: usize,
    /// What the core does while it has no work. Default: `"nap"` if the core only captures and stores, otherwise `"park"`.
    #[serde(default = "Core::idle_default")]
    #[cfg_attr(feature = "cli", schemars(transform = without_default))]
    pub idle: Idle,
    /// How long the core sleeps each time, with `idle = "nap"`.
    #[serde(default = "Core::nap_default")]
    pub nap: Span,
}

impl Core {
    /// A core that polls briefly and then sleeps until something arrives.
    pub fn new(name: String, cpu: usize) -> Core {
        Core { name, cpu, idle: Core::idle_default(), nap: Core::nap_default() }
    }

    /// Behaviour without work, with the length of a nap.
    pub fn idle(&self) -> Idle {
        match self.idle {
            Idle::Nap(_) => Idle::Nap(self.nap),
            other => other,
        }
    }

    /// Its CPU; `None` if it is not pinned. The field `cpu` is then `usize::MAX`.
    pub fn pinned_cpu(&self) -> Option<usize> {
        Some(self.cpu).filter(|cpu| !Core::is_no_cpu(cpu))
    }

    fn no_cpu() -> usize {
        usize::MAX
    }
    fn is_no_cpu(cpu: &usize) -> bool {
        *cpu == Core::no_cpu()
    }
    fn idle_default() -> Idle {
        Idle::Park
    }
    fn nap_default() -> Span {
        Span(std::time::Duration::from_millis(1))
    }
}

/// Whether an AF_XDP socket must, may or must not run in zero-copy mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ZeroCopy {
    /// The start fails if the driver cannot do this.
    Require,
    /// Zero-copy if the driver can, else copy mode. Status and metrics show the mode in use.
    Prefer,
    /// Copy mode.
    Off,
}

/// Where the XDP program is attached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum AttachMode {
    /// In the driver; the start fails if the driver cannot do this.
    Native,
    /// In the driver if possible, else in the generic path. The status shows the mode in use.
    Auto,
    /// In the generic path.
    Generic,
}

/// The source of capture times.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Stamp {
    /// The XDP program reads the host's clock.
    Software,
    /// The NIC's timestamp; the kernel's clock for a frame without one. Needs a driver that gives it to XDP programs.
    Hardware,
}

/// A tap or a switch that writes its own time into the frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema, clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Trailer {
    /// Arista 7130 with MetaWatch (Metamako).
    Metamako,
    /// cPacket.
    Cpacket,
    /// Cisco Nexus 3550 (Exablaze ExaLINK Fusion), high precision timestamps.
    Exablaze,
    /// Arista 7280 and 7500: the time is before the packet.
    Arista,
}

impl Trailer {
    /// How the device writes its time.
    #[cfg(feature = "capture")]
    pub fn format(self) -> sluice_base::wire::packet::trailer::TrailerFormat {
        use sluice_base::wire::packet::trailer::TrailerFormat;
        match self {
            Trailer::Metamako | Trailer::Cpacket => TrailerFormat::Metamako,
            Trailer::Exablaze => TrailerFormat::Exablaze,
            Trailer::Arista => TrailerFormat::Arista,
        }
    }
}

/// The frames that the NIC accepts in addition to its own address and joined groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Promiscuous {
    /// Only the joined groups.
    Off,
    /// Every multicast group.
    AllMulticast,
    /// Everything.
    On,
}

/// How an interface is captured.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Through {
    /// AF_XDP sockets, one per receive queue.
    AfXdp,
    /// libpcap, as one queue (a build with the feature `libpcap`).
    Libpcap,
}

/// `[[interface]]`: a NIC that is captured. It has one XDP program. Each receive queue has its own socket, UMEM and worker.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Interface {
    /// The interface's name or altname.
    pub name: String,
    /// How it is captured.
    #[serde(default = "Interface::through_default")]
    pub through: Through,
    /// Cores that serve its receive queues: queue *i* runs on core *i* modulo the number of cores. Required with several `[[core]]`.
    #[serde(default)]
    pub cores: Vec<String>,
    /// The number of receive queues to open, from queue 0 on; 0: all queues of the interface. With fewer, a steering rule must send each
    /// group to one of them (`sluice steer` prints the rules).
    #[serde(default)]
    pub queues: u32,
    /// Zero-copy policy.
    #[serde(default = "Interface::zero_copy_default")]
    pub zero_copy: ZeroCopy,
    /// Where the program attaches.
    #[serde(default = "Interface::mode_default")]
    pub mode: AttachMode,
    /// Frames of each queue's UMEM; 0: as many as its rings and links can use.
    #[serde(default)]
    pub frames: u32,
    /// Bytes of memory for each frame: 2048 or 4096. 0: the smallest size that is known to lose no frame with this driver and MTU.
    #[serde(default)]
    pub frame_bytes: u32,
    /// Descriptors of each receive and fill ring; a power of two. With 0, sluice divides 32,768 descriptors among the queues to which
    /// the NIC's RSS table and rules send frames, with at least 4,096 for each. If a core of the interface naps, it divides 65,536. The
    /// other queues have 1,024, unless `frames` is set.
    #[serde(default)]
    pub ring: u32,
    /// The cores fetch frames from the driver, without interrupts. Only for cores with `idle = "spin"`.
    #[serde(default)]
    pub busy_poll: bool,
    /// Use huge pages for the UMEM if there are any.
    #[serde(default)]
    pub huge_pages: bool,
    /// The source of capture times.
    #[serde(default = "Interface::stamp_default")]
    pub stamp: Stamp,
    /// The tap or switch in front of the interface that writes the capture time into each frame.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trailer: Option<Trailer>,
    /// Let the NIC accept more than the joined groups.
    #[serde(default = "Interface::promiscuous_default")]
    pub promiscuous: Promiscuous,
    /// Replace the XDP program of another process.
    #[serde(default)]
    pub replace: bool,
    /// Use the interface even if it has the default route, or another program would lose its packets.
    #[serde(default)]
    pub force: bool,
}

impl Interface {
    /// How many of the `has` receive queues of the host get a socket.
    pub fn opened_queues(&self, has: u32) -> u32 {
        if self.queues == 0 { has } else { self.queues.min(has) }
    }

    /// An interface with only a name; all other keys have their defaults.
    pub fn new(name: String) -> Interface {
        Interface {
            name,
            through: Interface::through_default(),
            cores: Vec::new(),
            queues: 0,
            zero_copy: Interface::zero_copy_default(),
            mode: Interface::mode_default(),
            frames: 0,
            frame_bytes: 0,
            ring: 0,
            busy_poll: false,
            huge_pages: false,
            stamp: Interface::stamp_default(),
            trailer: None,
            promiscuous: Interface::promiscuous_default(),
            replace: false,
            force: false,
        }
    }

    fn through_default() -> Through {
        Through::AfXdp
    }
    fn zero_copy_default() -> ZeroCopy {
        ZeroCopy::Prefer
    }
    fn mode_default() -> AttachMode {
        AttachMode::Auto
    }
    fn stamp_default() -> Stamp {
        Stamp::Software
    }
    fn promiscuous_default() -> Promiscuous {
        Promiscuous::Off
    }
}

/// Where a session begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum StartAt {
    /// At the first packet seen. In a running capture, a channel's later sessions begin at 1.
    First,
    /// At sequence number 1, so messages sent before the capture began count as a gap.
    Session,
}

/// Which data of a feed is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Record {
    /// The arbitrated messages.
    Merged,
    /// Every frame of every line.
    Raw,
    /// Both.
    Both,
}

/// `[[feed]]`: one sequenced feed, its sides and its arbiter.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Feed {
    /// Its name in metrics and reports.
    pub name: String,
    /// The protocol of its packets: a name that `sluice feed protocols` lists, or the name of a `[[protocol]]`.
    pub protocol: FeedProtocol,
    /// The arbiter's core. With several `[[core]]`, a feed needs either `core` or `cores`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub core: String,
    /// Several cores for a live feed of many groups. Group *i* of each side goes to core *i* modulo the number of cores. Each core
    /// merges, stores and publishes its groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cores: Vec<String>,
    /// Its sides.
    #[serde(rename = "side")]
    pub sides: Vec<Side>,
    /// The store for its messages. Without it they are only counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// The server for messages that all of its sides have lost. Without it they stay gaps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recover: Option<recover::Recover>,
    /// Its trading hours. Without them it is expected to send at all times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hours: Option<hours::Hours>,
    /// Publish the arbitrated stream in this shared-memory ring (`/dev/shm/…`). Without it nothing is published.
    #[serde(default, deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub publish: Option<PathBuf>,
    /// For a feed with `cores`: this core writes the messages of all cores into one ring. Without it, `publish` is a directory with a
    /// ring for each core, which is faster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_core: Option<String>,
    /// Records in the ring; a power of two. Without this key and `publish_huge_pages`, sluice raises the default towards `publish_arena` ÷ 64,
    /// at most to 1,048,576, as far as the file system has room for twice its rings.
    #[serde(default = "Feed::publish_capacity_default")]
    pub publish_capacity: u64,
    /// Bytes of the ring's arena, which has the bodies of the messages; a power of two. On a file system of 32 to 64 MiB, the default is 16 MiB.
    #[serde(default = "Feed::publish_arena_default")]
    pub publish_arena: Bytes,
    /// The default arena did not fit its file system.
    #[serde(skip)]
    pub(crate) is_arena_reduced: bool,
    /// `publish_capacity` is not from the file, but from the free space of the ring's file system.
    #[serde(skip)]
    pub is_capacity_fitted: bool,
    /// The ring needs huge pages: without them the feed does not start.
    #[serde(default)]
    pub publish_huge_pages: bool,
    /// The NUMA node of the ring's memory. Without it, the node of the arbiter's core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_numa_node: Option<u32>,
    /// The part of the feed to store.
    #[serde(default = "Feed::record_default")]
    pub record: Record,
    /// Reorder window, in messages.
    #[serde(default = "Feed::window_default")]
    pub window: u32,
    /// The time that a message waits for missing messages before it. Default: 20 ms for live feeds, no limit for files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Span>,
    /// A side without packets for this long is marked as down, and the arbiter stops waiting for it. Default: 3 s for live feeds. A
    /// line that is read from a file is down only when the file ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub side_timeout: Option<Span>,
    /// The process is unhealthy if a group sends nothing for this long while other groups are live. Without this setting, a silent
    /// group is named in the verdict but does not affect the health, and the timeout is the longest of 10 s, three heartbeats of the
    /// protocol, and `side_timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_timeout: Option<Span>,
    /// Groups whose silence is not reported, such as snapshot groups that rarely send. Their gaps still count as losses. An entry also
    /// covers the same channel on the other sides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quiet: Vec<String>,
    /// A jump over more messages than this is implausible, and must be confirmed by the next packets.
    #[serde(default = "Feed::jump_max_default")]
    pub jump_max: u64,
    /// A send time this far ahead of the capture time is implausible.
    #[serde(default = "Feed::send_skew_max_default")]
    pub send_skew_max: Span,
    /// Where a session begins.
    #[serde(default = "Feed::start_default")]
    pub start: StartAt,
    /// How many of the newest messages the arbiter keeps a fingerprint of, at 8.5 bytes each. A copy of an older message cannot be
    /// recognised, so it is stored as unplaced.
    #[serde(default = "Feed::fingerprints_default")]
    pub fingerprints: u32,
    /// The most bytes of unplaced packets that a live feed stores in a second. Further ones are counted as lost.
    #[serde(default = "Feed::unplaced_rate_default")]
    pub unplaced_rate: Bytes,
    /// Keep a packet with a wrong UDP checksum aside as unplaced. Live, this rule applies to a group after 16 correct checksums in a
    /// row, and is suspended after 16 wrong ones in a row. With capture files, it applies only if the feed has two sides or more.
    #[serde(default = "Feed::udp_checksums_default")]
    pub udp_checksums: bool,
    /// After a restart of sluice within this time, a stream without a session id continues its run.
    #[serde(default = "Feed::resume_max_default")]
    pub resume_max: Span,
    /// The most streams (sessions × runs) at one time. A feed of many groups has at least 8 for each group.
    #[serde(default = "Feed::streams_max_default")]
    pub streams_max: u32,
    /// How many runs of a session can be open at once. If another run begins, the oldest one is closed.
    #[serde(default = "Feed::runs_max_default")]
    pub runs_max: u32,
    /// Capacity, in items, of each link between a queue and the arbiter, and between the arbiter and the store.
    #[serde(default = "Feed::link_default")]
    pub link: u32,
    /// Frames of 66 KiB that carry messages from the reorder window to the store. A full window must fit.
    #[serde(default = "Feed::copy_frames_default")]
    pub copy_frames: u32,
}

impl Feed {
    fn record_default() -> Record {
        Record::Merged
    }
    fn publish_capacity_default() -> u64 {
        65_536
    }
    fn publish_arena_default() -> Bytes {
        Bytes(64 << 20)
    }
    fn window_default() -> u32 {
        65_536
    }
    /// `hold` of a live feed that does not give one.
    pub const HOLD_LIVE: Span = Span(std::time::Duration::from_millis(20));
    /// `side_timeout` of a live feed that does not give one.
    pub const SIDE_TIMEOUT_LIVE: Span = Span(std::time::Duration::from_secs(3));

    /// The limit that is used: `streams_max`, or more if the feed has many groups. Each group has its own numbering, and
    /// can start it again.
    pub fn streams_max(&self) -> u32 {
        self.streams_max.max(Feed::streams_of_groups(self.groups_of_an_arbiter()))
    }

    /// The least limit of an arbiter with this many groups.
    pub fn streams_of_groups(groups: usize) -> u32 {
        const STREAMS_PER_GROUP: u32 = 8;
        (STREAMS_PER_GROUP * groups as u32).min(super::limits::STREAMS_MAX)
    }

    pub fn is_files(&self) -> bool {
        self.sides.iter().any(|side| side.source == SourceKind::File)
    }

    /// Whether its store has a last trading day to prove. Raw frames prove nothing.
    pub fn stores_live_messages(&self) -> bool {
        self.store.is_some() && self.record != Record::Raw && !self.is_files()
    }

    /// The value of `hold` that is used; `None`: no limit.
    pub fn hold(&self) -> Option<Span> {
        self.hold.or((!self.is_files()).then_some(Feed::HOLD_LIVE))
    }

    /// The side timeout that is used; `None`: only the end of the input.
    pub fn side_timeout(&self) -> Option<Span> {
        self.side_timeout.or((!self.is_files()).then_some(Feed::SIDE_TIMEOUT_LIVE))
    }

    /// Whether `quiet` names this group, or the group of the same channel on another side.
    pub fn is_quiet(&self, group: SocketAddr) -> bool {
        if self.quiet.is_empty() {
            return false;
        }
        let is_named = |group| self.quiet.iter().any(|text| side::group(text) == Some(group));
        let is_named_at = |position: usize| {
            self.sides.iter().filter_map(|side| side::group(side.groups.get(position)?)).any(is_named)
        };
        // Only lists of equal length show which groups are one channel.
        let are_paired = self.sides.windows(2).all(|sides| sides[0].groups.len() == sides[1].groups.len());
        let mut positions = self.sides.iter().filter_map(|side| side.destinations().position(|own| own == group));
        is_named(group) || are_paired && positions.any(is_named_at)
    }

    /// A group is silent when others were live for so long without it.
    pub fn silent_after_ns(&self) -> i64 {
        // Most feeds send a heartbeat each second. A pause of a few seconds is not worth a warning.
        const SILENT_NS_MIN: i64 = 10 * sluice_base::units::NANOS_PER_SECOND;
        let heartbeats_ns = protocols::SILENT_HEARTBEATS * self.protocol.slow_heartbeat_ns().unwrap_or(0);
        let default_ns = heartbeats_ns.max(SILENT_NS_MIN).max(self.side_timeout().map_or(0, Span::nanos));
        self.group_timeout.map_or(default_ns, Span::nanos)
    }

    /// For a protocol with slow heartbeats: how long all sides can pause together. A given `side_timeout` allows no such pause.
    pub fn pause_ns(&self) -> Option<i64> {
        let heartbeat_ns = self.protocol.slow_heartbeat_ns().filter(|_| self.side_timeout.is_none())?;
        Some(heartbeat_ns + Feed::SIDE_TIMEOUT_LIVE.nanos())
    }

    fn jump_max_default() -> u64 {
        1_000_000
    }
    fn send_skew_max_default() -> Span {
        Span(std::time::Duration::from_secs(60))
    }
    /// Three seconds of a million messages a second.
    pub fn fingerprints_default() -> u32 {
        1 << 22
    }
    fn udp_checksums_default() -> bool {
        true
    }

    fn unplaced_rate_default() -> Bytes {
        Bytes(8 << 20)
    }
    pub fn resume_max_default() -> Span {
        Span(std::time::Duration::from_secs(600))
    }
    fn start_default() -> StartAt {
        StartAt::First
    }
    pub fn streams_max_default() -> u32 {
        64
    }
    fn runs_max_default() -> u32 {
        8
    }
    fn link_default() -> u32 {
        4_096
    }
    fn copy_frames_default() -> u32 {
        512
    }
}

/// `[control]`: the control thread's HTTP server.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Control {
    /// Where `/status`, `/metrics` and `/healthz` answer.
    #[serde(deserialize_with = "fields::listen")]
    pub listen: SocketAddr,
    /// At the stop, each stage of workers has this long to finish its data.
    pub drain: Span,
    /// A core without a loop iteration for this long is stuck: the process logs the reason and ends.
    pub stall: Span,
    /// Allow `listen` to be an address that other hosts can reach. The server has no authentication, so it answers every client.
    pub insecure: bool,
    /// Additional host names that clients may use in the URL, such as this host's name in the DNS.
    pub hosts: Vec<String>,
    /// The log level, or levels by module.
    pub log: String,
    /// The format of the log lines.
    pub log_format: LogFormat,
}

impl Control {
    /// For a command without a control server. Port 0 never conflicts with other processes.
    pub fn none() -> Control {
        Control { listen: SocketAddr::from(([127, 0, 0, 1], 0)), ..Control::default() }
    }
}

impl Default for Control {
    fn default() -> Self {
        Control {
            listen: SocketAddr::from(([127, 0, 0, 1], 9480)),
            drain: Span(std::time::Duration::from_secs(10)),
            stall: Span(std::time::Duration::from_secs(10)),
            insecure: false,
            hosts: Vec::new(),
            log: "info".into(),
            log_format: LogFormat::Auto,
        }
    }
}
