//! The state of a host as plain data. The findings depend only on this.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sluice_base::sys::net::ethtool::{Channels, Coalescing, Driver, Feature, Rings, XdpFeatures};
use sluice_base::sys::net::steering::FlowRule;
use sluice_base::sys::process::host::{NicClock, WallClock};

use crate::needs::verdict::Quotas;

/// Why a value is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadError {
    /// The host does not have it.
    Absent,
    /// Reading it needs a privilege.
    Denied,
    /// The value has an unexpected format.
    Garbled,
}

/// A value of the host, or why it is unknown.
pub type Reading<T> = Result<T, ReadError>;

/// A value before it was read.
pub fn unread<T>() -> Reading<T> {
    Err(ReadError::Absent)
}

/// All data about a host.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct HostState {
    pub kernel: Kernel,
    /// This process's rights and limits.
    pub process: Process,
    /// CPUs.
    pub processors: Processors,
    pub memory: Memory,
    pub clock: Clock,
    /// The network stack's settings.
    pub network: Network,
    /// Interfaces, by the name from the configuration. A missing interface is `Absent`.
    pub interfaces: BTreeMap<String, Reading<Nic>>,
    pub directories: BTreeMap<PathBuf, Directory>,
    /// Relevant programs, and whether each runs.
    pub programs: BTreeMap<String, bool>,
    /// CPUs that irqbalance skips, if it runs.
    pub irqbalance_banned: Reading<Vec<usize>>,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Kernel {
    /// `6.1.0-18-amd64`.
    pub release: Reading<String>,
    pub command_line: Reading<String>,
    /// `kernel.io_uring_disabled`: 0, 1 (except for a group) or 2. Absent before 6.6.
    pub io_uring_disabled: Reading<u32>,
    pub io_uring_group: Reading<i64>,
    pub unprivileged_bpf_disabled: Reading<u32>,
    pub af_xdp: Reading<bool>,
    /// Whether it accepts the XDP program.
    pub xdp_program: Reading<ProgramTrial>,
    /// `fs.pipe-max-size`, bytes.
    pub pipe_bytes_max: Reading<u64>,
    /// `fs.file-max`.
    pub files_max: Reading<u64>,
    pub numa_balancing: Reading<u32>,
    /// `None` for a host that an older version has captured.
    #[serde(default)]
    pub(crate) backend: Option<BackendTrial>,
    /// Whether AF_XDP sockets take frames of several buffers; `None` if it was not tried.
    #[serde(default)]
    pub(crate) multi_buffer: Option<bool>,
    /// The limits of the start.
    #[serde(default)]
    pub quotas: Quotas,
    /// `None` for a distribution of another family.
    #[serde(default)]
    pub(crate) family: Option<Family>,
    /// `None` if the host does not report it.
    #[serde(default)]
    pub(crate) shared_transparent: Option<SharedTransparent>,
}

/// The backend that the cores got in a trial.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BackendTrial {
    IoUring,
    /// With the reason why io_uring was refused.
    Epoll(String),
}

/// Distributions that have the same commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Family {
    Debian,
    RedHat,
}

/// The kernel's answer when the XDP program was loaded as a test, without attaching it.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProgramTrial {
    Loads,
    /// It accepts the program only without timestamps, for this reason.
    WithoutTimestamps(String),
    /// It refuses the program, with the error message of `run`.
    Refused(String),
    /// This process may not load programs. Names the missing capabilities.
    NotAllowed(String),
}

/// A resource limit; `u64::MAX` is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct Limit {
    /// The limit in use.
    pub soft: u64,
    /// The highest value that the process can set.
    pub hard: u64,
}

/// The process that runs sluice: the doctor's own one, or that of the service.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Process {
    pub user: Reading<u32>,
    pub groups: Reading<Vec<u32>>,
    /// Its effective capabilities, as bits.
    pub capabilities: Reading<u64>,
    /// CPUs that it may run on.
    pub cpus_allowed: Reading<Vec<usize>>,
    pub files: Reading<Limit>,
    pub locked_bytes: Reading<Limit>,
}

/// The next start of sluice.service.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct ServiceState {
    pub process: Process,
    /// The start of relative paths.
    pub directory: PathBuf,
    /// Bytes that it can have without swapping, when the running service has ended.
    pub available_bytes: Option<u64>,
    /// Bytes in huge pages that the running service frees.
    pub huge_page_bytes: u64,
}

/// All CPUs.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Processors {
    /// CPUs that are online.
    pub online: Reading<Vec<usize>>,
    /// CPUs that the scheduler does not use (`isolcpus`).
    pub isolated: Reading<Vec<usize>>,
    /// CPUs without a timer interrupt while one thread runs (`nohz_full`).
    pub nohz_full: Reading<Vec<usize>>,
    /// The CPUs of the configuration; without a configuration, all.
    pub each: BTreeMap<usize, Processor>,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Processor {
    /// `performance`, `schedutil`, … `Absent` if the firmware or the hypervisor sets the speed.
    pub governor: Reading<String>,
    pub idle_states: Reading<Vec<IdleState>>,
    /// The CPUs of the same physical core, with this one.
    pub siblings: Reading<Vec<usize>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct IdleState {
    /// `C6`.
    pub name: String,
    /// The wake-up time.
    pub exit_us: u32,
    pub disabled: bool,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Memory {
    pub nodes: BTreeMap<u32, Node>,
    /// Bytes that are free for new buffers without swapping.
    pub available_bytes: Reading<u64>,
    /// Pages of 2 MiB: free.
    pub huge_pages_free: Reading<u64>,
    /// Pages of 2 MiB: all.
    pub huge_pages: Reading<u64>,
    /// `always`, `madvise` or `never`.
    pub transparent: Reading<String>,
    pub swaps: Reading<Vec<String>>,
}

/// The setting that decides whether shared anonymous memory, such as the frames of a queue, gets transparent huge pages.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub(crate) struct SharedTransparent {
    /// Its file, without the first slash.
    pub file: String,
    /// `never`, `advise`, `within_size`, …
    pub chosen: String,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Node {
    pub cpus: Reading<Vec<usize>>,
    /// Its distance to each node, in the order of their numbers; 10 is itself.
    pub distances: Reading<Vec<u32>>,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Clock {
    /// The clock source in use.
    pub source: Reading<String>,
    /// The available clock sources.
    pub sources: Reading<String>,
    /// The synchronisation of the wall clock.
    pub wall: Reading<WallClock>,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Network {
    /// `net.ipv4.igmp_max_memberships`, for each socket.
    pub memberships_max: Reading<u32>,
    /// `net.core.rmem_max`.
    pub receive_bytes_max: Reading<u64>,
    /// `net.core.wmem_max`.
    pub send_bytes_max: Reading<u64>,
    /// `net.ipv4.conf.all.rp_filter`.
    pub rp_filter_all: Reading<u32>,
    pub default_routes: Reading<Vec<String>>,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct Nic {
    /// The kernel's data about the link.
    pub link: Link,
    /// The driver's data.
    pub told: DriverInfo,
    /// The node of its slot; −1: the firmware does not report it.
    pub node: Reading<i32>,
    /// The CPUs on the node of its slot.
    pub local_cpus: Reading<Vec<usize>>,
    pub interrupts: Reading<Vec<Interrupt>>,
    /// Whether kernel threads do its receive work.
    pub threaded: Reading<bool>,
    /// `napi_defer_hard_irqs`, and `gro_flush_timeout` in ns.
    #[serde(default = "unread")]
    pub deferred: Reading<(u32, u64)>,
    /// `net.ipv4.conf.IF.rp_filter`.
    pub rp_filter: Reading<u32>,
    /// Whether its driver is not the kernel's own.
    pub out_of_tree: Reading<bool>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Link {
    /// The kernel's name.
    pub name: String,
    /// Its number.
    pub index: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alternative_names: Vec<String>,
    /// MTU, bytes.
    pub mtu: u32,
    pub up: bool,
    pub carrier: bool,
    /// Receive queues now.
    pub rx_queues: u32,
    /// The attached XDP program: mode and number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xdp: Option<(String, u32)>,
    /// Whether the program belongs to sluice.service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub xdp_is_own: bool,
    /// IPv4 and IPv6 addresses.
    pub addresses: Vec<IpAddr>,
    #[serde(skip_serializing_if = "sluice_base::sys::net::admitted::Admitted::is_nothing")]
    pub(crate) admitted: sluice_base::sys::net::admitted::Admitted,
    /// The ports that run a native XDP program in its place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) xdp_ports: Option<Vec<String>>,
    /// The name and the addresses of the bond or bridge above it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) master: Option<(String, Vec<IpAddr>)>,
}

impl Link {
    /// The name and the addresses of the interface on which its groups are joined.
    pub fn joined_on(&self) -> (&str, &[IpAddr]) {
        match &self.master {
            Some((name, addresses)) => (name, addresses),
            None => (&self.name, &self.addresses),
        }
    }
}

/// The answers of a driver, and the result of a trial.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[serde(default)]
pub struct DriverInfo {
    /// Its name and version.
    pub driver: Reading<Driver>,
    /// Queues.
    pub channels: Reading<Channels>,
    pub rings: Reading<Rings>,
    /// Interrupt moderation.
    pub coalescing: Reading<Coalescing>,
    pub features: Reading<BTreeMap<String, Feature>>,
    /// The RSS table.
    pub indirection: Reading<Vec<u32>>,
    pub flow_rules: Reading<Vec<FlowRule>>,
    /// The XDP functions.
    pub xdp: Reading<XdpFeatures>,
    /// Its clock: the number of `/dev/ptpN`.
    pub clock_index: Reading<u32>,
    /// Its clock compared with the host's.
    pub clock: Reading<NicClock>,
    /// The result of a trial bind; `None`: not tested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<Trial>,
}

impl Default for DriverInfo {
    fn default() -> Self {
        DriverInfo {
            driver: unread(),
            channels: unread(),
            rings: unread(),
            coalescing: unread(),
            features: unread(),
            indirection: unread(),
            flow_rules: unread(),
            xdp: unread(),
            clock_index: unread(),
            clock: unread(),
            trial: None,
        }
    }
}

/// The result of a trial bind in zero-copy mode.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Trial {
    /// It works, in zero-copy mode.
    ZeroCopy,
    /// It works, but only in copy mode.
    Copy,
    /// It failed, with the reason.
    Refused(String),
    /// It was not tested, with the reason.
    LeftAlone(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct Interrupt {
    pub number: u32,
    /// Its name: `ice-eth1-TxRx-3`.
    pub name: String,
    pub cpus: Reading<Vec<usize>>,
}

/// A directory that sluice writes to.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(default)]
pub struct Directory {
    /// The part of the path that exists.
    pub existing: PathBuf,
    /// The file system's kind.
    pub kind: Reading<String>,
    /// Bytes free to unprivileged users.
    pub available_bytes: Reading<u64>,
    pub total_bytes: Reading<u64>,
    /// The alignment that direct I/O needs.
    pub direct_align_bytes: Reading<u32>,
    /// Bytes of old rings of this configuration in this directory.
    #[serde(skip_serializing_if = "is_zero")]
    pub ring_bytes: u64,
    /// Bytes of the segments in this directory.
    #[serde(skip_serializing_if = "is_zero")]
    pub stored_bytes: u64,
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

impl Default for Directory {
    fn default() -> Self {
        Directory {
            existing: PathBuf::new(),
            kind: unread(),
            available_bytes: unread(),
            total_bytes: unread(),
            direct_align_bytes: unread(),
            ring_bytes: 0,
            stored_bytes: 0,
        }
    }
}
