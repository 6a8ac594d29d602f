//! The start that a check judges: by the caller, or by sluice.service.

use std::path::Path;

use sluice_base::sys::process::privilege::{self, Limits};
use sluice_base::sys::process::{cgroup, cpu, host};
use sluice_host::needs::verdict::{self, Quotas};
use sluice_host::needs::{Links, MemoryRoom};
use sluice_runtime::config::{self, Config, ConfigError};

use super::service::{Service, UNIT};

/// Who starts `sluice run`.
pub(crate) enum Start {
    /// A process like this one: same user, capabilities, limits and directory.
    Caller,
    Service(Box<Service>),
}

impl Start {
    /// The service if it runs this file, and otherwise the caller.
    pub fn usual(path: &Path) -> Start {
        Service::of_file(path).map_or(Start::Caller, |service| Start::Service(service.into()))
    }

    /// # Errors
    /// This host has no such unit.
    pub fn by_service() -> Result<Start, String> {
        let service =
            Service::find().ok_or_else(|| format!("this host has no {UNIT}: install it, or use --as caller"))?;
        Ok(Start::Service(service.into()))
    }

    pub fn service(&self) -> Option<&Service> {
        match self {
            Start::Caller => None,
            Start::Service(service) => Some(service),
        }
    }

    /// Reads a configuration as this start would.
    pub fn load(&self, path: &Path) -> Result<Config, ConfigError> {
        let mut config = self.service().map_or_else(|| config::load_here(path), |service| service.load(path))?;

        let room = MemoryRoom {
            lockable_bytes: self.limits().locked_bytes,
            quotas: self.quotas(),
            free_bytes: self.available_memory(),
        };
        let links = Links::here(&config);
        room.fit_write_buffers(&mut config, &links);
        Ok(config)
    }

    /// The line that names the start, and the flag for the other one.
    pub fn line(&self) -> String {
        let Some(service) = self.service() else {
            let user = privilege::user_name(privilege::own().0);
            return format!("judged: a start by hand, as user {user}; --as service judges {UNIT}\n");
        };
        let source = if service.is_from_systemd() { "" } else { " (read from its files)" };
        format!(
            "judged: the start by {UNIT}{source}, as user {}; --as caller judges a start by hand\n",
            service.user.name
        )
    }

    /// Its name in JSON and for `--as`.
    pub fn word(&self) -> &'static str {
        if self.service().is_some() { "service" } else { "caller" }
    }

    /// The process, in a message.
    pub(super) fn name(&self) -> &'static str {
        if self.service().is_some() { UNIT } else { "this process" }
    }

    /// The CPUs that a core can have.
    pub fn cpuset(&self) -> Vec<usize> {
        self.service().map_or_else(cpu::cpuset, Service::cpuset)
    }

    /// The CPUs on which its threads run: the inherited ones, and those of the cores. Other isolated CPUs stay unused.
    pub fn used_cpus(&self, config: &Config) -> Vec<usize> {
        let inherited = self.service().map_or_else(cpu::allowed, Service::inherited_cpus);
        let is_used = |cpu: &usize| inherited.contains(cpu) || config.cores.iter().any(|core| core.cpu == *cpu);
        self.cpuset().into_iter().filter(is_used).collect()
    }

    pub(super) fn limits(&self) -> Limits {
        self.service().map_or_else(privilege::limits, |service| Limits {
            locked_bytes: verdict::lockable(service.locked_bytes(), service.capabilities()),
            descriptors: service.descriptors(),
        })
    }

    pub fn quotas(&self) -> Quotas {
        let own = || Quotas { free_bytes: cgroup::free_bytes(), cpu_percent: cgroup::cpu_percent() };
        self.service().map_or_else(own, Service::quotas)
    }

    /// The free memory of the host, without any limit.
    pub(super) fn available_memory(&self) -> Option<u64> {
        self.service().map_or_else(host::host_memory, Service::available_memory)
    }
}
