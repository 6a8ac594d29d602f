//! The XDP program of one interface: load, sockets, attach, counters, detach.
//!
//! Order: make the sockets and fill their fill rings, insert them, then attach (attached first, all early frames fall
//! to the kernel: measured). Only a driver that adds queues with the program gets it first (`early.rs`). Detach first on the
//! way out, before the sockets close. The attachment is a BPF link: it ends with the process, unless a service manager
//! keeps the link ([`KeptLinks`]).

mod bound;
#[cfg(feature = "cli")]
mod early;
mod error;
mod kept;
mod link;
mod maps;
mod native;
mod shared;

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::{fmt, io};

use aya::Ebpf;
use aya::maps::{MapData, PerCpuArray, XskMap};
use aya::programs::{TestRun, TestRunOptions, Xdp};
use sluice_bpf_common::{MAP_COUNTERS, MAP_SOCKETS, STAMP_MONOTONIC, STAMP_NIC, STAMP_OFF, counter_index};
pub use sluice_bpf_common::{METADATA_BYTES, METADATA_MAGIC, METADATA_NIC_TIME, Reason};

pub(crate) use self::error::missing_capabilities;
pub use self::error::{BpfError, lacking_capabilities};
use self::error::{map_error, program_error};
pub use self::kept::{KeptLinks, is_own_program, keep_joins};
use self::link::{driver_reason, remove_program};
use self::maps::{
    Loaded, MapSizes, Table, fill_groups, group_entries, load_maps, load_program, program_name, take, xdp,
};
use self::native::NativeRefusal;
use self::shared::SharedWords;
use crate::sys::net::interface::{Interface, XdpAttached};
use crate::sys::net::nic_time::ClockDistance;

/// The object that `cargo xtask bpf` built, as `bpf/sluice.bpf.toml` names it.
pub const OBJECT: &[u8] = include_bytes!("../../../../../../../bpf/sluice.bpf.o");

/// Verdict "leave the frame to the kernel" (`XDP_PASS`, linux/bpf.h).
pub const XDP_PASS: u32 = 2;
/// Verdict "redirect" (`XDP_REDIRECT`, linux/bpf.h).
pub const XDP_REDIRECT: u32 = 4;

/// Why a frame has no timestamp although the kernel accepts the program with timestamps.
pub const NO_ROOM: &str = "the driver leaves no space before the frame";

/// A wanted destination of datagrams.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Destination {
    /// Multicast group or unicast address.
    pub address: IpAddr,
    /// UDP port; not 0.
    pub port: u16,
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        SocketAddr::from(*self).fmt(f)
    }
}

impl From<Destination> for SocketAddr {
    fn from(destination: Destination) -> SocketAddr {
        SocketAddr::new(destination.address, destination.port)
    }
}

impl From<SocketAddr> for Destination {
    fn from(to: SocketAddr) -> Destination {
        Destination { address: to.ip(), port: to.port() }
    }
}

/// The mode for the program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum XdpMode {
    /// In the driver, or fail.
    Native,
    /// In the kernel's generic receive path.
    Generic,
    /// In the driver; generic if the driver cannot do it.
    #[default]
    NativeThenGeneric,
}

/// Settings of one interface's program.
#[derive(Clone, Debug, Default)]
pub struct XdpSettings {
    /// Datagrams to steer.
    pub destinations: Vec<Destination>,
    /// The mode.
    pub mode: XdpMode,
    /// Load the variant that may see frames of several buffers.
    pub multi_buffer: bool,
    /// Put a timestamp in front of each redirected frame ([`sluice_bpf_common::Metadata`]).
    pub stamp: bool,
    /// With `stamp`: use the NIC's timestamp if a frame has one. Then only driver mode is possible.
    pub nic_time: bool,
    /// Remove a foreign program instead of refusing.
    pub replace: bool,
    /// Accept receive queues without a socket: their frames stay with the kernel and count as `no_socket`. For
    /// interfaces whose steering rules already send the feed to the covered queues.
    pub uncovered_queues: bool,
}

impl From<&XdpSettings> for XdpSettings {
    fn from(settings: &XdpSettings) -> XdpSettings {
        settings.clone()
    }
}

/// Counts of one receive queue, summed over CPUs, in the order of [`Reason::ALL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueCounters {
    counts: [u64; Reason::ALL.len()],
}

impl QueueCounters {
    pub fn get(&self, reason: Reason) -> u64 {
        self.counts[reason as usize]
    }

    /// Frames that the program saw on the queue: the sum of the exclusive reasons.
    pub fn seen(&self) -> u64 {
        Reason::ALL.iter().filter(|reason| **reason != Reason::MetadataFailed).map(|reason| self.get(*reason)).sum()
    }

    /// The counts since `earlier`.
    pub fn since(&self, earlier: &QueueCounters) -> QueueCounters {
        let mut counts = self.counts;
        counts.iter_mut().zip(earlier.counts).for_each(|(count, before)| *count = count.wrapping_sub(before));
        QueueCounters { counts }
    }
}

/// The result of [`XdpProgram::test_run`] for one frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TestVerdict {
    /// [`XDP_PASS`], [`XDP_REDIRECT`], …
    pub action: u32,
    /// The frame as the program left it.
    pub frame: Vec<u8>,
}

/// The program of one interface, loaded and (after [`XdpProgram::attach`]) attached. Dropping it detaches.
pub struct XdpProgram {
    interface: Interface,
    settings: XdpSettings,
    link: Option<OwnedFd>,
    attached: Option<XdpAttached>,
    /// The service manager also has the link.
    kept: bool,
    /// `no_socket` of each queue when its socket was taken out at the end.
    released: Option<Vec<u64>>,
    /// `no_socket` of each queue when its socket was put in, if the program was attached before.
    before_sockets: Vec<u64>,
    sockets: XskMap<MapData>,
    counters: PerCpuArray<MapData, u64>,
    /// `None` without timestamps.
    shared: Option<SharedWords>,
    /// Only on kernels before 6.1: the shared words also have the counters, and release the sockets.
    counts_in_shared: bool,
    inserted: Vec<bool>,
    no_timestamps: Option<String>,
    native_refusal: Option<String>,
    /// The program, if it is bound to the interface; otherwise it is in `ebpf`.
    bound: Option<Xdp>,
    ebpf: Ebpf,
}

impl XdpProgram {
    /// Loads the embedded object for `interface`, its maps as large as the interface's queues. Nothing is attached.
    pub fn load(interface: &Interface, settings: impl Into<XdpSettings>) -> Result<XdpProgram, BpfError> {
        XdpProgram::load_object(OBJECT, interface, settings)
    }

    /// Loads another object of the same sources.
    ///
    /// A kernel that refuses only the timestamps gets the program without them: see [`XdpProgram::no_timestamps`].
    pub fn load_object(
        object: &[u8],
        interface: &Interface,
        settings: impl Into<XdpSettings>,
    ) -> Result<XdpProgram, BpfError> {
        let settings = settings.into();
        let groups = group_entries(&settings.destinations)?;
        let queues = interface.rx_queues_max;
        // Before any map is taken out: the program holds its maps from here on.
        let sizes = MapSizes { queues, groups_v6: groups.v6.len(), table: &Table::new(&groups) };
        let Loaded { mut ebpf, stamp, no_timestamps } = match settings.nic_time {
            true => Loaded { ebpf: load_maps(object, sizes, STAMP_NIC)?, stamp: STAMP_NIC, no_timestamps: None },
            false => load_program(object, sizes, &settings)?,
        };
        let bound =
            settings.nic_time.then(|| bound::load(object, &ebpf, program_name(&settings), interface)).transpose()?;
        let shared = (stamp != STAMP_OFF).then(|| maps::share_words(&mut ebpf, queues)).transpose()?;
        fill_groups(&mut ebpf, &groups)?;
        let sockets = XskMap::try_from(take(&mut ebpf, MAP_SOCKETS)?).map_err(map_error)?;
        let counters = PerCpuArray::try_from(take(&mut ebpf, MAP_COUNTERS)?).map_err(map_error)?;
        Ok(XdpProgram {
            interface: interface.clone(),
            settings,
            link: None,
            attached: None,
            kept: false,
            released: None,
            before_sockets: Vec::new(),
            sockets,
            counters,
            shared,
            counts_in_shared: stamp == STAMP_MONOTONIC,
            inserted: vec![false; queues as usize],
            no_timestamps,
            native_refusal: None,
            bound,
            ebpf,
        })
    }

    /// Why the kernel refuses the timestamps of [`XdpSettings::stamp`]; `None` if it accepts them.
    ///
    /// The program also runs without them, and each frame gets its time when it is read. The same happens to a frame if the
    /// driver leaves no space before it ([`NO_ROOM`]).
    pub fn no_timestamps(&self) -> Option<&str> {
        self.no_timestamps.as_deref()
    }

    /// The smallest distance between the host's clock and the NIC's timestamp of a frame since the last call. The program
    /// measures at least one frame in each timer tick.
    pub fn take_nic_distance(&self) -> Option<ClockDistance> {
        self.shared.as_ref()?.take_nic_distance()
    }

    /// Sends the queue's frames to `socket` (an AF_XDP socket of this interface and queue). Its fill
    /// ring should be full already. The kernel removes the entry when the socket closes.
    pub fn insert_socket(&mut self, queue: u32, socket: RawFd) -> Result<(), BpfError> {
        let Some(inserted) = self.inserted.get_mut(queue as usize) else {
            let (interface, queues_max) = (self.interface.name.clone(), self.interface.rx_queues_max);
            return Err(BpfError::NoSuchQueue { interface, queue, queues_max });
        };
        self.sockets.set(queue, socket, 0).map_err(map_error)?;
        *inserted = true;
        self.shared.iter().for_each(|shared| shared.set_released(false));
        Ok(())
    }

    /// Attaches, and returns the mode. Refuses when a foreign program is there (unless `replace`) and when a
    /// receive queue has no socket (unless `uncovered_queues`); the queues are counted after the attach, because some
    /// drivers change their number in it.
    pub fn attach(&mut self) -> Result<XdpAttached, BpfError> {
        assert!(self.link.is_none(), "attached twice");
        self.interface = self.interface.refresh()?;
        if let Some((mode, id)) = self.interface.xdp {
            if !self.settings.replace {
                return Err(self.foreign(mode, id));
            }
            remove_program(&self.interface, mode, id)?;
        }
        let link = self.attach_link()?;
        self.attached_by(link)
    }

    fn attached_by(&mut self, link: OwnedFd) -> Result<XdpAttached, BpfError> {
        self.link = Some(link);
        self.interface = self.interface.refresh()?;
        let attached = self.interface.xdp.map(|(mode, _)| mode);
        if let Err(error) = self.check_queues() {
            self.detach();
            return Err(error);
        }
        self.attached = attached;
        attached.ok_or_else(|| {
            let source = io::Error::other("the interface has no program after the attach");
            BpfError::Kernel { what: format!("interface {:?}: attaching XDP", self.interface.name), source }
        })
    }

    /// Detaches; later frames go to the kernel. Does nothing if it is not attached. If the service manager has the link, the
    /// program stays for the next start and passes every frame to the kernel.
    pub fn detach(&mut self) {
        if self.kept && self.link.is_some() {
            self.release_sockets();
        }
        self.link = None;
        self.attached = None;
    }

    /// The mode really got, while attached.
    pub fn attached(&self) -> Option<XdpAttached> {
        self.attached
    }

    /// Why [`XdpMode::NativeThenGeneric`] ended in the generic path, and what to do; `None` where it did not.
    pub fn native_refusal(&self) -> Option<&str> {
        self.native_refusal.as_deref()
    }

    /// The kernel's id of the program, as in `bpftool prog show id`.
    pub fn program_id(&mut self) -> Result<u32, BpfError> {
        Ok(self.program()?.info().map_err(program_error)?.id())
    }

    /// The interface as it was at the last load or attach.
    pub fn interface(&self) -> &Interface {
        &self.interface
    }

    /// Counters of every receive queue that the interface can have, by queue. One system call per (queue, reason).
    pub fn counters(&self) -> Result<Vec<QueueCounters>, BpfError> {
        (0..self.interface.rx_queues_max).map(|queue| self.queue_counters(queue)).collect()
    }

    /// Queues from `first` on that took a feed's frames without a socket to hand them to: (queue, frames).
    pub fn without_socket(&self, first: u32) -> Vec<(u32, u64)> {
        let count = |queue| {
            let frames = self.without_released(queue, self.counted(queue, Reason::NoSocket).ok()?);
            (frames > 0).then_some((queue, frames))
        };
        (first..self.interface.rx_queues_max).filter_map(count).collect()
    }

    pub fn queue_counters(&self, queue: u32) -> Result<QueueCounters, BpfError> {
        let mut counters = QueueCounters::default();
        for reason in Reason::ALL {
            counters.counts[reason as usize] = self.counted(queue, reason)?;
        }
        let no_socket = self.without_released(queue, counters.get(Reason::NoSocket));
        counters.counts[Reason::Passed as usize] += counters.get(Reason::NoSocket) - no_socket;
        counters.counts[Reason::NoSocket as usize] = no_socket;
        Ok(counters)
    }

    fn counted(&self, queue: u32, reason: Reason) -> Result<u64, BpfError> {
        let index = counter_index(queue, reason);
        match self.shared.as_ref().filter(|_| self.counts_in_shared).and_then(|shared| shared.counter(index)) {
            Some(count) => Ok(count),
            None => Ok(self.counters.get(&index, 0).map_err(map_error)?.iter().sum()),
        }
    }

    /// Runs the program once on `frame` (14 bytes at least) as if received on `queue`, without a NIC
    /// (`BPF_PROG_TEST_RUN`). The interface must exist in the calling thread's namespace.
    pub fn test_run(&mut self, frame: &[u8], queue: u32) -> Result<TestVerdict, BpfError> {
        // struct xdp_md: data, data_end, data_meta, ingress_ifindex, rx_queue_index, egress_ifindex.
        let context = [0, frame.len() as u32, 0, self.interface.index, queue, 0];
        let context: Vec<u8> = context.iter().flat_map(|word| word.to_ne_bytes()).collect();
        let mut out = vec![0_u8; frame.len() + METADATA_BYTES];
        let options = TestRunOptions {
            data_in: Some(frame),
            data_out: Some(&mut out),
            ctx_in: Some(&context),
            ..TestRunOptions::default()
        };
        let result = self.program()?.test_run(options).map_err(program_error)?;
        out.truncate(result.data_size_out as usize);
        Ok(TestVerdict { action: result.return_value, frame: out })
    }

    fn program(&mut self) -> Result<&mut Xdp, BpfError> {
        match &mut self.bound {
            Some(program) => Ok(program),
            None => xdp(&mut self.ebpf, program_name(&self.settings)),
        }
    }

    fn program_fd(&mut self) -> Result<RawFd, BpfError> {
        Ok(self.program()?.fd().map_err(program_error)?.as_fd().as_raw_fd())
    }

    fn attach_link(&mut self) -> Result<OwnedFd, BpfError> {
        match self.attach_in(self.settings.mode == XdpMode::Generic) {
            Err(BpfError::Mode { source, remedy, .. })
                if self.settings.mode == XdpMode::NativeThenGeneric && self.bound.is_none() =>
            {
                self.native_refusal = Some(format!("{source}: {remedy}"));
                self.attach_in(true)
            }
            result => result,
        }
    }

    fn attach_in(&mut self, generic: bool) -> Result<OwnedFd, BpfError> {
        let program = self.program_fd()?;
        link::create(program, self.interface.index, generic).map_err(|source| self.attach_error(generic, source))
    }

    fn attach_error(&mut self, generic: bool, source: io::Error) -> BpfError {
        let interface = self.interface.name.clone();
        let driver = self.interface.driver();
        match source.raw_os_error() {
            Some(libc::EPERM | libc::EACCES) => {
                BpfError::Capability { what: "attaching the XDP program", missing: missing_capabilities(), source }
            }
            Some(libc::EBUSY | libc::EEXIST) => match self.interface.refresh().map(|interface| interface.xdp) {
                Ok(Some((mode, id))) => self.foreign(mode, id),
                _ => BpfError::Kernel { what: format!("interface {interface:?}: attaching XDP"), source },
            },
            Some(libc::ERANGE) => BpfError::Mtu { interface, driver, mtu: self.interface.mtu },
            _ => {
                let queues = self.interface.rx_queues().unwrap_or(self.interface.rx_queues_max);
                let (mode, remedy) = if generic {
                    ("generic", "the kernel's log (dmesg) may say more".into())
                } else {
                    let reason = self.program_fd().ok().and_then(|program| driver_reason(&self.interface, program));
                    let virtual_functions = self.interface.virtual_functions();
                    let mtu = self.interface.mtu;
                    let refused =
                        NativeRefusal { interface: &interface, driver: &driver, mtu, queues, virtual_functions };
                    ("native", refused.remedy(reason.as_deref()))
                };
                BpfError::Mode { interface, driver, mode, queues, remedy, source }
            }
        }
    }

    fn foreign(&self, mode: XdpAttached, id: u32) -> BpfError {
        if is_own_program(&self.interface, id) {
            return BpfError::Own { interface: self.interface.name.clone(), id, mode: mode.label() };
        }
        let name = loaded_name(id).unwrap_or_default();
        BpfError::Foreign { interface: self.interface.name.clone(), id, name, mode: mode.label() }
    }

    fn check_queues(&self) -> Result<(), BpfError> {
        if self.settings.uncovered_queues {
            return Ok(());
        }
        let queues = self.interface.rx_queues()?;
        let covered = |queue: &u32| self.inserted.get(*queue as usize) == Some(&true);
        let Some(queue) = (0..queues).find(|queue| !covered(queue)) else { return Ok(()) };
        let sockets = self.inserted.iter().filter(|inserted| **inserted).count() as u32;
        Err(BpfError::UncoveredQueue { interface: self.interface.name.clone(), queues, queue, sockets: sockets.max(1) })
    }
}

impl fmt::Debug for XdpProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("XdpProgram")
            .field("interface", &self.interface.name)
            .field("attached", &self.attached)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

impl Drop for XdpProgram {
    fn drop(&mut self) {
        self.detach();
    }
}

/// Name of a loaded program; `None` when it is gone or may not be read.
fn loaded_name(id: u32) -> Option<String> {
    let programs = aya::programs::loaded_programs();
    let mut found = programs.flatten().filter(|program| program.id() == id);
    found.next()?.name_as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use sluice_bpf_common::{GLOBAL_STAMP, MAP_GROUPS, MAP_GROUPS_V6, PROGRAM, PROGRAM_FRAGS};

    use super::*;

    #[test]
    fn the_embedded_object_is_the_one_with_our_programs() {
        assert_eq!(&OBJECT[..4], b"\x7fELF");
        for name in [PROGRAM, PROGRAM_FRAGS, MAP_GROUPS, MAP_GROUPS_V6, MAP_SOCKETS, MAP_COUNTERS, GLOBAL_STAMP] {
            assert!(OBJECT.windows(name.len()).any(|window| window == name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn counters_add_up_and_subtract() {
        let mut now = QueueCounters { counts: [1, 2, 3, 4, 5, 6] };
        assert_eq!(now.seen(), 15);
        let before = now;
        now.counts[Reason::Redirected as usize] += 10;
        assert_eq!((now.since(&before).seen(), now.since(&before).get(Reason::Passed)), (10, 0));
    }
}
