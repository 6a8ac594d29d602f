//! The interfaces, CPUs and memory of this host, as the doctor reads them.

use std::collections::BTreeMap;

use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::process::{host, privilege};
use sluice_host::doctor::{self, HostRequests, HostSnapshot, SyscallData};
use sluice_host::needs::verdict::Quotas;

use super::cpus::Cpus;
use super::notes::Notes;
use crate::cli::Failure;

pub struct Host {
    /// That of side A, then that of side B if it has its own.
    pub interfaces: Vec<Nic>,
    pub cpus: Cpus,
    pub quotas: Quotas,
    /// The free memory without any limit, if it is known.
    pub free_bytes: Option<u64>,
    /// The memory that this process may lock.
    pub lockable_bytes: u64,
    pub is_root: bool,
}

pub struct Nic {
    pub name: String,
    pub queues: u32,
    /// The names of its VLAN interfaces, by VLAN.
    pub vlans: BTreeMap<u16, String>,
}

impl Host {
    pub fn read(names: &[String], notes: &mut Notes) -> Result<Host, Failure> {
        if names.len() > 2 {
            return Err(Failure::usage(format!("--interface is given {} times: give one for each side", names.len())));
        }
        let found = names.iter().map(|name| Interface::find(name).map_err(|error| Failure::host(error.to_string())));
        let found: Vec<Interface> = found.collect::<Result<_, _>>()?;
        if let [a, b] = &found[..]
            && a.index == b.index
        {
            return Err(Failure::usage(format!("--interface names {} twice: give it once for both sides", a.name)));
        }
        let asked = HostRequests { interfaces: names.to_vec(), ..HostRequests::default() };
        let state = doctor::read(&HostSnapshot::live(), &SyscallData::live(&asked, false), &asked);
        let interfaces = names.iter().zip(&found).map(|(name, interface)| Nic::new(name, interface, notes)).collect();
        Ok(Host {
            interfaces,
            cpus: Cpus::of(&state, names),
            quotas: state.kernel.quotas,
            free_bytes: host::host_memory(),
            lockable_bytes: privilege::limits().locked_bytes,
            is_root: privilege::is_root(),
        })
    }
}

impl Nic {
    fn new(name: &str, interface: &Interface, notes: &mut Notes) -> Nic {
        if let Err(error) = interface.check_not_default_route(false) {
            notes.warn(format!("run will not start: {error}"));
        }
        if !interface.up {
            notes.warn(format!("{name} is down: run \"sudo ip link set {name} up\""));
        }
        if let Ok(Some(_)) = interface.vlan_id() {
            notes.warn(format!("{name} is a VLAN interface, which is slow: give its port as --interface"));
        }
        let vlan = |upper: Interface| Some((upper.vlan_id().ok()??, upper.name));
        Nic {
            name: name.into(),
            queues: interface.rx_queues_attached(false).unwrap_or(interface.rx_queues_max).max(1),
            vlans: interface.with_uppers().into_iter().skip(1).filter_map(vlan).collect(),
        }
    }
}
