//! Data that comes from system calls, not from files. A captured host has it in `calls.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sluice_base::sys::file;
use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::process::host::WallClock;
use sluice_base::sys::process::{cpu, host};
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::program::{
    BpfError, Destination, XdpProgram, XdpSettings, is_own_program, lacking_capabilities,
};
use sluice_base::sys::xdp::socket::{XskError, XskQueue, XskSettings, ZeroCopy};
use sluice_base::units::AreaId;
use sluice_runtime::config::Config;

use super::cpu_list;
use super::host::{
    BackendTrial, Directory, DriverInfo, Link, ProgramTrial, ReadError, Reading, ServiceState, Trial, unread,
};
use crate::needs;
use crate::needs::verdict::Quotas;

/// The version of `calls.json`.
const FORMAT: u32 = 1;
/// Programs that affect a capture.
const PROGRAMS: [&str; 9] =
    ["irqbalance", "chronyd", "ntpd", "systemd-timesyncd", "ptp4l", "phc2sys", "ts2phc", "tuned", "sluice"];
/// The kernel shortens a program's name to 15 bytes.
const COMM_BYTES_MAX: usize = 15;
/// Ring and frames of a trial bind: the smallest possible ones. It receives nothing.
const TRIAL_RING: u32 = 64;
const TRIAL_FRAMES: u32 = 256;
/// The most directory entries that are checked to find a file.
const ENTRIES_MAX: usize = 1_000;

/// The interfaces, CPUs and directories to read.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HostRequests {
    /// Interfaces; empty: all with a device.
    pub interfaces: Vec<String>,
    /// CPUs; empty: all.
    pub cpus: Vec<usize>,
    pub directories: Vec<PathBuf>,
    /// Rings that `run` creates at the start.
    pub rings: Vec<PathBuf>,
    /// Interfaces that may be used although they have the default route.
    pub forced: BTreeSet<String>,
    /// Other interfaces, which are only used to join groups.
    pub joined: BTreeSet<String>,
}

impl HostRequests {
    /// The things that a configuration uses.
    pub fn of(config: Option<&Config>) -> HostRequests {
        let Some(config) = config else { return HostRequests::default() };
        let mut directories: Vec<PathBuf> = config.stores.iter().map(|store| store.path.clone()).collect();
        directories.extend(config.ledger.serve.iter().map(|serve| serve.data_dir.clone()));
        let rings = config.feeds.iter().filter_map(|feed| feed.publish.as_deref());
        let rings = rings.chain(config.ring.mirrors.iter().map(|mirror| mirror.ring.as_path()));
        directories.extend(rings.filter_map(|ring| Some(ring.parent()?.to_path_buf())));
        directories.sort_unstable();
        directories.dedup();
        let interfaces = config.interfaces.iter();
        let captured = |name: &&str| config.interfaces.iter().any(|interface| interface.name == **name);
        let joined = config.feeds.iter().flat_map(|feed| &feed.sides).filter_map(|side| side.joined_on());
        HostRequests {
            joined: joined.filter(|name| !captured(name)).map(String::from).collect(),
            interfaces: interfaces.clone().map(|interface| interface.name.clone()).collect(),
            cpus: config.cores.iter().filter_map(|core| core.pinned_cpu()).collect(),
            directories,
            rings: needs::rings(config).into_iter().map(|ring| ring.path).collect(),
            forced: interfaces.filter(|interface| interface.force).map(|interface| interface.name.clone()).collect(),
        }
    }
}

/// The answers of system calls.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub struct SyscallData {
    /// 1.
    pub format: u32,
    /// Files that could not be read.
    #[serde(default)]
    pub denied: Vec<String>,
    /// Interfaces, by the name from the configuration.
    #[serde(default)]
    pub interfaces: BTreeMap<String, Reading<InterfaceCalls>>,
    /// Whether the kernel accepts the XDP program.
    #[serde(default = "unread")]
    pub xdp_program: Reading<ProgramTrial>,
    /// The synchronisation of the wall clock.
    #[serde(default = "unread")]
    pub wall: Reading<WallClock>,
    #[serde(default)]
    pub directories: BTreeMap<PathBuf, Directory>,
    /// Relevant programs, and whether each runs.
    #[serde(default)]
    pub programs: BTreeMap<String, bool>,
    /// CPUs that irqbalance skips.
    #[serde(default = "unread")]
    pub irqbalance_banned: Reading<Vec<usize>>,
    /// The CPUs that a core of the caller can have. Older captures have only the inherited mask.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cpuset: Option<Vec<usize>>,
    /// The start to judge, if it is not one by the doctor's caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceState>,
    #[serde(default)]
    pub(crate) backend: Option<BackendTrial>,
    /// Whether AF_XDP sockets take frames of several buffers; `None` if it was not tried.
    #[serde(default)]
    pub(crate) multi_buffer: Option<bool>,
    /// The limits of the start to judge.
    #[serde(default)]
    pub quotas: Quotas,
}

/// One interface's answers.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct InterfaceCalls {
    pub link: Link,
    /// Its driver.
    pub told: DriverInfo,
}

impl SyscallData {
    /// Reads this host. `trial`: bind an AF_XDP socket in zero-copy mode to queue 0 of each interface, and close it.
    pub fn live(asked: &HostRequests, trial: bool) -> SyscallData {
        let names = if asked.interfaces.is_empty() { devices() } else { asked.interfaces.clone() };
        let interface = |name: String| {
            let trial = trial && !asked.joined.contains(&name);
            let answers = interface_calls(&name, trial.then(|| asked.forced.contains(&name)));
            (name, answers)
        };
        let processes = processes();
        let banned = processes.iter().find(|(name, _)| name == "irqbalance").map(|(_, number)| banned_cpus(*number));
        let own = std::process::id();
        let runs = |program: &str| {
            let comm = program.get(..COMM_BYTES_MAX).unwrap_or(program);
            processes.iter().any(|(name, number)| name == comm && *number != own)
        };
        SyscallData {
            format: FORMAT,
            cpuset: Some(cpu::cpuset()),
            denied: Vec::new(),
            interfaces: names.into_iter().chain(asked.joined.iter().cloned()).map(interface).collect(),
            xdp_program: load_program(),
            wall: fact(host::wall_clock()),
            directories: asked.directories.iter().map(|path| (path.clone(), directory(path, &asked.rings))).collect(),
            programs: PROGRAMS.iter().map(|program| ((*program).to_owned(), runs(program))).collect(),
            irqbalance_banned: banned.unwrap_or_else(unread),
            service: None,
            backend: Some(
                sluice_base::sys::io_uring::backend()
                    .refusal()
                    .map_or(BackendTrial::IoUring, |why| BackendTrial::Epoll(why.into())),
            ),
            multi_buffer: sluice_base::sys::xdp::trial::has_multi_buffer(),
            quotas: Quotas::default(),
        }
    }

    /// Reads `calls.json` of a captured host.
    pub fn load(directory: &Path) -> Result<SyscallData, String> {
        let path = directory.join("calls.json");
        let text = std::fs::read_to_string(&path).map_err(|error| {
            format!("{}: {error}: give the folder that \"sluice doctor --capture\" wrote", path.display())
        })?;
        let calls: SyscallData = serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        if calls.format != FORMAT {
            let what = format!("format {}, but this version reads {FORMAT}", calls.format);
            return Err(format!("{}: {what}: use the version of sluice that wrote it", path.display()));
        }
        Ok(calls)
    }

    /// Writes `calls.json`.
    pub fn save(&self, directory: &Path) -> Result<(), String> {
        let path = directory.join("calls.json");
        let text = serde_json::to_string_pretty(self).map_err(|error| format!("{}: {error}", path.display()))?;
        std::fs::write(&path, text + "\n").map_err(|error| format!("{}: {error}", path.display()))
    }
}

/// The result of a call as a fact. A missing privilege and a missing value are different errors.
fn fact<T>(result: io::Result<T>) -> Reading<T> {
    result.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => ReadError::Denied,
        _ => ReadError::Absent,
    })
}

/// Interfaces with a device: no loopback, bridge, tunnel or veth.
fn devices() -> Vec<String> {
    let has_device = |name: &String| {
        let driver = Interface::find(name).ok().and_then(|interface| interface.driver_told().ok());
        driver.is_some_and(|driver| !driver.bus.is_empty() && driver.bus != "N/A" && driver.bus != "tap")
    };
    host::interface_names().unwrap_or_default().into_iter().filter(has_device).collect()
}

/// `trial`: whether the trial bind is allowed on an interface with the default route; `None`: no trial bind.
fn interface_calls(name: &str, trial: Option<bool>) -> Reading<InterfaceCalls> {
    let interface = Interface::find(name).map_err(|_| ReadError::Absent)?;
    let clock_index = fact(interface.clock_index()).and_then(|index| index.ok_or(ReadError::Absent));
    Ok(InterfaceCalls {
        link: Link {
            name: interface.name.clone(),
            index: interface.index,
            alternative_names: interface.alternative_names.clone(),
            mtu: interface.mtu,
            up: interface.up,
            carrier: interface.carrier,
            rx_queues: interface.rx_queues_attached(false).unwrap_or(interface.rx_queues_max),
            xdp: interface.xdp.map(|(mode, program)| (mode.label().to_owned(), program)),
            xdp_is_own: interface.xdp.is_some_and(|(_, program)| is_own_program(&interface, program)),
            addresses: host::addresses(&interface.name).unwrap_or_default(),
            admitted: interface.admitted().unwrap_or_default(),
            xdp_ports: interface.xdp_ports(),
            master: interface
                .top_master()
                .map(|master| (master.name.clone(), host::addresses(&master.name).unwrap_or_default())),
        },
        told: DriverInfo {
            driver: fact(interface.driver_told()),
            channels: fact(interface.channels()),
            rings: fact(interface.rings()),
            coalescing: fact(interface.coalescing()),
            features: fact(interface.features()),
            indirection: fact(interface.indirection()),
            flow_rules: fact(interface.flow_rules()),
            xdp: fact(interface.xdp_features()).and_then(|told| told.ok_or(ReadError::Absent)),
            clock: clock_index.and_then(|index| fact(host::nic_clock(index))),
            clock_index,
            trial: trial.map(|forced| trial_bind(&interface, forced)),
        },
    })
}

/// Binds a socket in zero-copy mode to queue 0, and closes it. Attaches no program and redirects no frames. Some drivers reset the queue
/// for this (docs/decisions.md#the-doctor-changes-nothing).
fn trial_bind(interface: &Interface, forced: bool) -> Trial {
    if interface.carries_default_route() && !forced {
        return Trial::LeftAlone("it has the default route".into());
    }
    if let Some((mode, program)) = interface.xdp {
        return Trial::LeftAlone(format!("XDP program {program} is attached ({})", mode.label()));
    }
    let frames = match sluice_base::sys::xdp::frame_size::FrameRequest::default()
        .choose(&DriverFacts::of(interface), interface.mtu)
    {
        Ok(frames) => frames,
        Err(refusal) => return Trial::Refused(refusal.message(&interface.name)),
    };
    let settings = XskSettings {
        frame_count: TRIAL_FRAMES,
        fill_ring: TRIAL_RING,
        receive_ring: TRIAL_RING,
        jumbo_slots: 1,
        zero_copy: ZeroCopy::Require,
        huge_pages: false,
        stamped: false,
        ..XskSettings::new(0, AreaId(0), frames)
    };
    match XskQueue::open(interface, &settings) {
        Ok(queue) if queue.zero_copy() => Trial::ZeroCopy,
        Ok(_) => Trial::Copy,
        Err(error @ XskError::Busy { .. }) => Trial::LeftAlone(error.to_string()),
        Err(error @ XskError::Capability { .. }) => Trial::LeftAlone(format!("only root can do this: {error}")),
        Err(error) => Trial::Refused(error.to_string()),
    }
}

/// Loads the XDP program as a test, without attaching it, and removes it.
pub fn load_program() -> Reading<ProgramTrial> {
    // A trial without them would only make aya log a warning.
    if let Some(missing) = lacking_capabilities() {
        return Ok(ProgramTrial::NotAllowed(missing));
    }
    let loopback = Interface::find("lo").map_err(|_| ReadError::Absent)?;
    // The program needs a destination, but never receives a frame.
    let destinations = vec![Destination { address: Ipv4Addr::LOCALHOST.into(), port: 1 }];
    let settings = XdpSettings { destinations, stamp: true, ..XdpSettings::default() };
    match XdpProgram::load(&loopback, &settings) {
        Ok(program) => Ok(match program.no_timestamps() {
            None => ProgramTrial::Loads,
            Some(reason) => ProgramTrial::WithoutTimestamps(reason.to_owned()),
        }),
        Err(BpfError::Capability { missing, .. }) => Ok(ProgramTrial::NotAllowed(missing)),
        Err(error) => Ok(ProgramTrial::Refused(error.to_string())),
    }
}

/// Names and ids of all visible processes.
fn processes() -> Vec<(String, u32)> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let numbers = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let named = |number: u32| {
        let name = std::fs::read_to_string(format!("/proc/{number}/comm")).ok()?;
        Some((name.trim_end().to_owned(), number))
    };
    numbers.filter_map(named).collect()
}

/// irqbalance has the list of CPUs that it skips in its environment.
fn banned_cpus(process: u32) -> Reading<Vec<usize>> {
    let environment = fact(std::fs::read(format!("/proc/{process}/environ")))?;
    let environment = String::from_utf8_lossy(&environment).into_owned();
    let list = environment.split('\0').find_map(|entry| entry.strip_prefix("IRQBALANCE_BANNED_CPULIST="));
    cpu_list::parse(list.unwrap_or_default()).ok_or(ReadError::Garbled)
}

fn directory(path: &Path, rings: &[PathBuf]) -> Directory {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    let existing = absolute.ancestors().find(|part| part.exists()).unwrap_or(Path::new("/"));
    let existing = existing.canonicalize().unwrap_or_else(|_| existing.to_path_buf());
    let space = fact(file::space(&existing));
    let mounts = fact(std::fs::read_to_string("/proc/self/mountinfo"));
    let mount = mounts.and_then(|mounts| mount_of(&mounts, &existing).ok_or(ReadError::Absent));
    Directory {
        kind: mount.clone().map(|(kind, _)| kind),
        available_bytes: space.map(|space| space.available_bytes),
        total_bytes: space.map(|space| space.total_bytes),
        direct_align_bytes: direct_align(&existing, mount),
        ring_bytes: rings.iter().filter(|ring| ring.parent() == Some(path)).map(|ring| needs::taken_bytes(ring)).sum(),
        stored_bytes: needs::stored_bytes(path),
        existing,
    }
}

/// Kind and device number of the file system that holds `path`.
fn mount_of(mounts: &str, path: &Path) -> Option<(String, String)> {
    // "36 35 98:0 /root /mnt rw,noatime master:1 - ext3 /dev/root rw". If two have the same path, the later one is visible.
    let mounts = mounts.lines().filter_map(|line| {
        let (place, kind) = line.split_once(" - ")?;
        let fields: Vec<&str> = place.split(' ').collect();
        let at = PathBuf::from(fields.get(4)?.replace("\\040", " "));
        Some((at, kind.split(' ').next()?.to_owned(), (*fields.get(2)?).to_owned()))
    });
    let holding = mounts.filter(|(at, _, _)| path.starts_with(at));
    holding.max_by_key(|(at, _, _)| at.components().count()).map(|(_, kind, device)| (kind, device))
}

/// From an existing file, or else from the device's block size.
fn direct_align(existing: &Path, mount: Reading<(String, String)>) -> Reading<u32> {
    let entries = std::fs::read_dir(existing).ok().into_iter().flatten().flatten().take(ENTRIES_MAX);
    let mut files = entries.map(|entry| entry.path()).filter(|path| path.is_file());
    if let Some(found) = files.next() {
        return fact(host::direct_alignment(&found))?.ok_or(ReadError::Absent);
    }
    let device = format!("/sys/dev/block/{}", mount?.1);
    let sizes = ["queue", "../queue"].map(|folder| format!("{device}/{folder}/logical_block_size"));
    let size = sizes.iter().find_map(|size| std::fs::read_to_string(size).ok()).ok_or(ReadError::Absent)?;
    size.trim().parse().map_err(|_| ReadError::Garbled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_mount_holds_a_path() {
        let mounts = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                      30 22 0:40 / /mnt/a\\040b rw shared:1 - nfs4 host:/x rw\n\
                      31 22 259:1 / /var/lib rw - xfs /dev/nvme0n1p1 rw\n\
                      32 22 9:0 / /var/lib rw - ext4 /dev/md0 rw\n";
        let of = |path: &str| mount_of(mounts, Path::new(path)).map(|(kind, device)| format!("{kind} {device}"));
        assert_eq!(of("/var/lib/sluice").as_deref(), Some("ext4 9:0"), "the later one covers");
        assert_eq!(of("/var/library").as_deref(), Some("ext4 8:1"));
        assert_eq!(of("/mnt/a b/c").as_deref(), Some("nfs4 0:40"));
        assert_eq!(mount_of("garbage\n1 2 -\n - \n", Path::new("/")), None);
    }

    #[test]
    fn calls_come_back_from_their_file() {
        let asked = HostRequests { interfaces: vec!["lo".into(), "no-such".into()], ..HostRequests::default() };
        let calls = SyscallData::live(&asked, false);
        assert_eq!(calls.interfaces["no-such"], Err(ReadError::Absent));
        assert!(calls.interfaces["lo"].is_ok());
        let folder = tempfile::tempdir().expect("a folder");
        calls.save(folder.path()).expect("saved");
        assert_eq!(SyscallData::load(folder.path()), Ok(calls));
    }
}
