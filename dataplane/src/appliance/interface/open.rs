//! Opens the captured interfaces: loads the XDP program, makes the sockets, joins the groups, sets the receive filters.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use sluice_base::sys::net::interface::{Interface, NicError};
use sluice_base::sys::net::multicast::{ReceiveFilter, ReceiveMode};
use sluice_base::sys::net::nic_time::NicTime;
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::program::{KeptLinks, XdpProgram};
use sluice_base::sys::xdp::socket::{BusyPoll, XskSettings, ZeroCopy};
use sluice_capture::plan::PlannedQueue;
use sluice_capture::queue_worker::FrameQueue;
use sluice_capture::source::af_xdp::AfXdpQueue;
use sluice_host::needs;
use sluice_host::needs::reach::{QueueChoice, Reach};
use sluice_runtime::config::{self, Config, Promiscuous, Stamp, Through};

use super::attach::xdp_settings;
use super::joins::{self, Joins};
use super::{HostInterface, can_open, groups, queues};
use crate::appliance::exit::Failure;

/// Busy polling of a queue: 64 frames a system call, as in the kernel's own polling (`NAPI_POLL_WEIGHT`).
const BUSY_POLL: BusyPoll = BusyPoll { microseconds: 20, budget: 64 };

/// Opens the interfaces of the configuration that this host has. Fails if some are missing, and no side is left.
pub fn look_up(config: &Config, kept: &mut KeptLinks) -> Result<Vec<HostInterface>, Failure> {
    let (mut open, mut missing) = (Vec::new(), Vec::new());
    for settings in &config.interfaces {
        match Interface::find(&settings.name) {
            Ok(interface) if can_open(settings, &interface) => {
                open.push(look_up_one(config, settings, interface, kept)?)
            }
            Ok(Interface { name, .. }) => {
                missing.push(format!("interface \"{name}\" is down: run \"ip link set dev {name} up\""))
            }
            Err(error @ NicError::Unknown { .. }) => missing.push(error.to_string()),
            Err(error) => return Err(Failure::host(error.to_string())),
        }
    }
    match missing.is_empty() || open.iter().any(|host| !host.groups.is_empty()) {
        true => Ok(open),
        false => Err(Failure::host(missing.join("; "))),
    }
}

fn look_up_one(
    config: &Config,
    settings: &config::Interface,
    interface: Interface,
    kept: &mut KeptLinks,
) -> Result<HostInterface, Failure> {
    let host = |error: &dyn std::fmt::Display| Failure::host(error.to_string());
    let (groups, is_lost) = (groups(config, &settings.name), false.into());
    interface.check_not_default_route(settings.force).map_err(|error| host(&error))?;
    let frames = needs::frames(settings, &DriverFacts::of(&interface), interface.mtu)
        .map_err(|refusal| host(&refusal.message(&interface.name)))?;
    if settings.through == Through::Libpcap {
        if !cfg!(feature = "libpcap") {
            return Err(Failure::usage(format!(
                "interface \"{}\": through = \"libpcap\", but this build has no libpcap: build with --features libpcap",
                settings.name
            )));
        }
        let (config, facts) = (settings.clone(), Vec::new());
        return Ok(HostInterface {
            config,
            interface,
            frames,
            queues: 1,
            rx_queues: 1,
            reach: Reach::all(1),
            spare: None,
            program: None,
            program_id: OnceLock::new(),
            nic_time: None,
            facts,
            groups,
            is_lost,
        });
    }
    let nic_time = (settings.stamp == Stamp::Hardware).then(|| NicTime::switch_on(&interface));
    let nic_time = nic_time.transpose().map_err(Failure::host)?;
    let program = XdpProgram::load(&interface, xdp_settings(config, settings, &interface, frames)?);
    let mut program = program.map_err(|error| host(&error))?;
    let rx_queues = program.settle_queues(kept).map_err(|error| host(&error))?;
    let queues = queues::opened(settings, rx_queues, interface.adds_queues(), &groups, || interface.flow_rules())
        .map_err(|what| Failure::usage(format!("interface \"{}\": {what}", settings.name)))?;
    let reach = Reach::of(config, settings, queues, &QueueChoice::of(&interface));
    let spare = needs::spare(settings, &DriverFacts::of(&interface));
    let facts = (0..queues).map(|_| Arc::default()).collect();
    let program = Some(Arc::new(Mutex::new(program)));
    Ok(HostInterface {
        config: settings.clone(),
        interface,
        frames,
        queues,
        rx_queues,
        reach,
        spare,
        program,
        program_id: OnceLock::new(),
        nic_time,
        facts,
        groups,
        is_lost,
    })
}

/// Opens one receive queue.
pub fn open_queue(interfaces: &[HostInterface], queue: &PlannedQueue) -> Result<Box<dyn FrameQueue>, String> {
    let host = interfaces
        .iter()
        .find(|host| host.config.name == queue.interface.name)
        .ok_or_else(|| format!("interface \"{}\" is not open", queue.interface.name))?;
    if host.config.through == Through::Libpcap {
        return open_libpcap(host, queue);
    }
    let sizes = host.spare(queue.queue).unwrap_or(&queue.interface);
    let settings = XskSettings {
        frame_count: sizes.frames,
        fill_ring: sizes.ring,
        receive_ring: sizes.ring,
        huge_pages: queue.interface.huge_pages,
        busy_poll: queue.interface.busy_poll.then_some(BUSY_POLL),
        zero_copy: match queue.interface.zero_copy {
            config::ZeroCopy::Require => ZeroCopy::Require,
            config::ZeroCopy::Prefer => ZeroCopy::Prefer,
            config::ZeroCopy::Off => ZeroCopy::Off,
        },
        ..XskSettings::new(queue.queue, queue.area, host.frames)
    };
    let facts = host.facts[queue.queue as usize].clone();
    Ok(Box::new(AfXdpQueue::new(host.interface.clone(), settings, facts)))
}

#[cfg(feature = "libpcap")]
fn open_libpcap(host: &HostInterface, queue: &PlannedQueue) -> Result<Box<dyn FrameQueue>, String> {
    use sluice_capture::source::libpcap::LibpcapQueue;
    let promiscuous = queue.interface.promiscuous != Promiscuous::Off;
    let (name, frames, bytes) = (&host.interface.name, queue.interface.frames, host.frames.packet_bytes_max);
    // The kernel takes only the outer VLAN tag out of a frame before it applies the filter.
    let filter = "udp or (vlan and (udp or (vlan and udp)))".into();
    Ok(Box::new(LibpcapQueue::new(name, queue.area, frames, bytes, promiscuous, filter)))
}

#[cfg(not(feature = "libpcap"))]
fn open_libpcap(host: &HostInterface, _: &PlannedQueue) -> Result<Box<dyn FrameQueue>, String> {
    Err(format!("interface \"{}\": this build has no libpcap", host.config.name))
}

/// Keeps the multicast memberships and the NIC's filters while the process runs.
pub struct InterfaceGuards {
    joins: Mutex<Joins>,
    _filters: Vec<ReceiveFilter>,
}

impl InterfaceGuards {
    pub fn joins(&self) -> MutexGuard<'_, Joins> {
        self.joins.lock().expect("no thread panics while it holds this lock")
    }
}

/// Joins the groups and sets the NIC's filters until the guards are dropped.
pub fn hold(config: &Config, interfaces: &[HostInterface]) -> Result<InterfaceGuards, Failure> {
    let joins = Joins::open(joins::wanted(config))?;
    let mut filters = Vec::new();
    for host in interfaces {
        let admit = match host.config.promiscuous {
            // A join on a bond does not open the filter of its backup port (`bond_set_rx_mode`).
            Promiscuous::Off if host.interface.top_master().is_some() => ReceiveMode::AllMulticast,
            Promiscuous::Off => continue,
            Promiscuous::AllMulticast => ReceiveMode::AllMulticast,
            Promiscuous::On => ReceiveMode::Promiscuous,
        };
        let filter = ReceiveFilter::set(host.interface.index, admit)
            .map_err(|error| Failure::host(format!("interface \"{}\": {error}", host.config.name)))?;
        filters.push(filter);
    }
    Ok(InterfaceGuards { joins: Mutex::new(joins), _filters: filters })
}
