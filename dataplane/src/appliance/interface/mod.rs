//! The network interfaces of a running process: XDP program, multicast groups, receive queues, VLANs, timestamps.

pub(crate) mod attach;
pub(crate) mod filters;
pub(crate) mod joins;
pub(crate) mod listeners;
pub(crate) mod open;
pub(crate) mod presence;
pub(crate) mod queues;
pub(crate) mod timestamps;
pub(crate) mod vlans;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use sluice_base::sys::net::interface::{Interface, XdpAttached};
use sluice_base::sys::net::nic_time::NicTime;
use sluice_base::sys::xdp::frame_size::{FRAME_OVERHEAD_BYTES, FrameChoice, frame_bytes_max};
use sluice_base::sys::xdp::program::{Destination, Reason, XdpProgram};
use sluice_capture::source::af_xdp::QueueFacts;
use sluice_host::needs::reach::{Reach, lasts};
use sluice_runtime::config::{self, Config, Through};

/// One captured interface, as the kernel reports it.
pub(crate) struct HostInterface {
    pub config: config::Interface,
    pub interface: Interface,
    pub frames: FrameChoice,
    /// Queues with a socket: from 0 to this number.
    pub queues: u32,
    /// All its receive queues, at the start.
    pub rx_queues: u32,
    /// The queues that could get frames of its groups, at the start.
    pub reach: Reach,
    /// The sizes of the other queues, if they differ.
    spare: Option<config::Interface>,
    /// `None` with libpcap.
    pub program: Option<Arc<Mutex<XdpProgram>>>,
    /// The kernel's id of the attached program.
    pub program_id: OnceLock<u32>,
    /// With `stamp = "hardware"`.
    pub nic_time: Option<NicTime>,
    pub facts: Vec<Arc<OnceLock<QueueFacts>>>,
    pub groups: Vec<SocketAddr>,
    is_lost: AtomicBool,
}

impl HostInterface {
    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    /// Ends its capture until the next start: the kernel has unbound its sockets (`xsk_notifier`).
    pub fn lose(&self) {
        self.is_lost.store(true, Ordering::Relaxed);
        // An interface that moves to another namespace keeps its program.
        self.detach();
    }

    fn detach(&self) {
        if let Some(program) = &self.program {
            program.lock().expect("no thread panics while it holds this lock").detach();
        }
    }

    /// Why the driver did not accept the program, if it refused it.
    pub fn native_refusal(&self) -> Option<String> {
        let program = self.program.as_ref()?.lock().expect("no thread panics while it holds this lock");
        program.native_refusal().map(str::to_owned)
    }

    /// The sizes of a queue, if it has only a small socket.
    fn spare(&self, queue: u32) -> Option<&config::Interface> {
        self.spare.as_ref().filter(|_| !self.reach.contains(queue))
    }

    /// The frames that small sockets have got, if any, with a warning. They show every cause, also one that the NIC's table and rules do not.
    /// The capture continues, because a restart would lose frames for certain.
    pub fn spare_use(&self) -> Option<(u64, String)> {
        let program = self.program.as_ref()?.lock().expect("no thread panics while it holds this lock");
        let frames_of = |queue| program.queue_counters(queue).map_or(0, |counts| counts.get(Reason::Redirected));
        let mut spare = (0..self.queues).filter(|queue| self.spare(*queue).is_some());
        let queue = spare.find(|queue| frames_of(*queue) > 0)?;
        let frames = spare.chain([queue]).map(frames_of).sum();
        let warning = format!(
            "interface \"{}\": frames arrive on queue {queue}, which the NIC's RSS table and rules did not reach at the start. They are captured, but {}: restore the table (\"ethtool -x {}\" shows it) and the rules, or start again",
            self.config.name,
            lasts(self.spare(queue)?.ring),
            self.interface.name
        );
        Some((frames, warning))
    }

    /// Whether frames of this MTU are too long for sockets with zero-copy. Only in copy mode does the kernel count such frames
    /// (`rx_dropped`, `xsk_rcv_check`).
    fn drops_unseen(&self, mtu: u32) -> bool {
        let zero_copy = self.facts.iter().filter_map(|facts| facts.get()).any(|facts| facts.zero_copy);
        let too_long =
            mtu > self.interface.mtu && mtu + FRAME_OVERHEAD_BYTES > frame_bytes_max(self.frames.frame_bytes);
        zero_copy && too_long && !self.frames.multi_buffer
    }

    /// A change since the start through which sluice loses frames. New sockets need privileges, and the process has
    /// given them up. So it must end, and the next start opens the NIC again.
    pub fn changed(&self) -> Option<String> {
        self.program.as_ref()?;
        let name = &self.config.name;
        let now = self.interface.refresh().ok()?;
        if matches!(now.xdp, Some((XdpAttached::Native, _))) && now.xdp_ports().is_some() {
            return Some(format!("interface \"{name}\" has a new port, whose frames do not reach sluice: start again"));
        }
        let queues = now.rx_queues().unwrap_or(self.rx_queues);
        if queues != self.rx_queues {
            let program = self.program.as_ref()?.lock().expect("no thread panics while it holds this lock");
            let missed: u64 = program.without_socket(self.queues).into_iter().map(|(_, frames)| frames).sum();
            return Some(format!(
                "interface \"{name}\" has {queues} receive queues now, but had {} when it was opened (ethtool -L, a reset of the driver): {missed} frames of a feed found no socket and were not captured; start again",
                self.rx_queues
            ));
        }
        if self.drops_unseen(now.mtu) {
            return Some(format!(
                "interface \"{name}\" has MTU {} now, but had {} when it was opened: the longest frames do not fit {} bytes, and the driver may drop them without a count; start again",
                now.mtu, self.interface.mtu, self.frames.frame_bytes
            ));
        }
        let attached = now.xdp.map(|(_, id)| id);
        let other = attached.map_or("none is".into(), |id| format!("program {id} is (bpftool prog show id {id})"));
        (attached != self.program_id.get().copied()).then(|| {
            format!("interface \"{name}\": another program detached sluice's XDP program; {other} attached now. sluice receives no frames: find out which program it was, then start again")
        })
    }
}

/// libpcap refuses an interface that is down.
fn can_open(settings: &config::Interface, interface: &Interface) -> bool {
    interface.up || settings.through != Through::Libpcap
}

fn interface_gone(interface: &str) -> String {
    format!("interface \"{interface}\" is gone: bring it back (ip -br link), then start again")
}

/// Every (address, port) that a feed takes from an interface.
pub(crate) fn destinations(config: &Config, interface: &str) -> Vec<Destination> {
    let sides = config.feeds.iter().flat_map(|feed| &feed.sides);
    let ours = sides.filter(|side| side.interface.as_deref() == Some(interface));
    ours.flat_map(config::Side::destinations).map(Destination::from).collect()
}

/// [`destinations`] as socket addresses.
pub(crate) fn groups(config: &Config, interface: &str) -> Vec<SocketAddr> {
    destinations(config, interface).into_iter().map(SocketAddr::from).collect()
}
