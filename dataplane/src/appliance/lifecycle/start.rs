//! Starts the process: opens everything, starts the cores, attaches the XDP programs.

use std::collections::BTreeMap;
use std::sync::Arc;

use sluice_base::sys::process::cpu;
use sluice_base::sys::xdp::program::KeptLinks;
use sluice_capture::plan::QueueCounts;
use sluice_runtime::config::{self, Config};
use sluice_runtime::metrics::health::HealthBoard;
use sluice_runtime::metrics::server::ControlServer;
use sluice_runtime::runtime::launch::{CorePlan, launch};
use sluice_runtime::runtime::link::Doorbell;
use sluice_runtime::runtime::worker::Worker;

use super::Appliance;
use super::jobs::Jobs;
use super::monitors::{status, watch};
use super::stop::drain;
use crate::appliance::before_start::BeforeStartWatch;
use crate::appliance::exit::Failure;
use crate::appliance::interface::attach::{attach, detach};
use crate::appliance::interface::open::{hold, look_up};
use crate::appliance::interface::presence::Presence;
use crate::appliance::interface::{listeners, vlans};
use crate::appliance::topology::Topology;
use crate::appliance::{host_check, privileges};

impl Appliance {
    /// Opens everything, starts the cores, attaches the XDP programs, and reports that the process is ready.
    pub fn start(config: &Config) -> Result<Appliance, Failure> {
        // First, because every other thread would inherit them.
        let mut kept = KeptLinks::received();
        // Before the change of user, because only root can name the process of another user.
        refuse_to_take_packets(config, &kept)?;
        privileges::prepare(config)?;
        host_check::check_destinations(config)?;
        let numbered = vlans::numbered(config).map_err(|finding| Failure::usage(finding.to_string()))?;
        let (presence, config) = (Presence::new(config, &numbered), &numbered);
        // Later threads inherit this, and the threads of the cores then choose their own CPU. If no CPU is left (two cores on two CPUs),
        // the scheduler decides.
        let cpus = control_cpus(config);
        if !cpus.is_empty() {
            cpu::allow(&cpus).map_err(|error| Failure::host(format!("control CPUs {cpus:?}: {error}")))?;
        }
        // From here on, it answers "starting". If the start fails, it ends with this function.
        let board = Arc::new(HealthBoard::default());
        let control =
            ControlServer::start(config.control.listen, &config.control.hosts, board.clone()).map_err(Failure::host)?;
        let before_start = BeforeStartWatch::new(config);
        let doorbells = doorbells(config)?;
        let interfaces = look_up(config, &mut kept)?;
        let mut counts: QueueCounts = config.interfaces.iter().map(|section| (section.name.clone(), 0)).collect();
        counts.extend(interfaces.iter().map(|host| (host.config.name.clone(), host.queues)));
        let Jobs { workers, capture, stores, channels, rings, ledger, files_read } =
            Jobs::plan(config, &counts, &doorbells, &interfaces)?;
        let guards = hold(config, &interfaces)?;
        let names: Vec<(&str, &str)> =
            workers.iter().flat_map(|(core, worker)| std::iter::repeat(core.as_str()).zip(worker.names())).collect();
        let topology = Topology::new(config, &counts, &names);
        let launched = launch(cores(config, &doorbells, workers)).map_err(|error| Failure::host(error.to_string()))?;
        let (ledger, reload) = ledger.unzip();

        // The links come before the new joins: a unit may allow too few descriptors for both, and a reset of the NIC costs more.
        let replaces_joins = kept.remove_joins();
        let attached = attach(&interfaces, kept);
        guards.joins().keep();

        let attached = attached.and_then(|modes| {
            privileges::give_up(config)?;
            let (capture, mut sources) = status(capture, &interfaces, modes, &stores, rings);
            capture.set_groups(channels.groups());
            if let Some(ledger) = &ledger {
                sources.add(ledger.clone());
            }
            let monitors = watch(config, launched.pulses(), &interfaces, &capture, &mut sources)?;
            if !config.feeds.is_empty() {
                sources.add(before_start.start()?);
            }
            Ok((capture, sources, monitors))
        });
        let (capture, mut sources, monitors) = match attached {
            Ok(attached) => attached,
            Err(failure) => {
                detach(&interfaces);
                launched.cancel();
                return Err(failure);
            }
        };
        sources.add(Arc::new(topology.watching(launched.pulses(), config.control.stall.0)));
        sources.add(board.clone());
        presence.show(&interfaces, &guards.joins(), &monitors.links);
        control.show(sources.clone());
        channels.tell();
        launched.go();
        board.run(&sources);
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        Ok(Appliance {
            launched,
            interfaces,
            presence,
            capture,
            stores,
            channels,
            ledger,
            reload,
            files_read,
            only_ledgers: config.feeds.is_empty() && config.ring.is_empty(),
            sources,
            control,
            board,
            guards,
            replaces_joins,
            monitors,
            drain: drain(config),
            stall: config.control.stall.0,
        })
    }
}

/// Fails if another program would lose packets. The memberships of the earlier process are no other program's.
fn refuse_to_take_packets(config: &Config, kept: &KeptLinks) -> Result<(), Failure> {
    let refusal = |settings| listeners::refusal(config, settings, |(index, group)| kept.members(index, group));
    let lines: Vec<String> = config.interfaces.iter().filter_map(refusal).map(|finding| finding.to_string()).collect();
    if lines.is_empty() { Ok(()) } else { Err(Failure::host(lines.join("\nsluice: "))) }
}

/// The CPUs without a core, for the control threads, the threads for files, and the kernel's io workers.
pub(crate) fn control_cpus(config: &Config) -> Vec<usize> {
    let mut cpus = cpu::allowed();
    cpus.retain(|cpu| config.cores.iter().all(|core| core.cpu != *cpu));
    cpus
}

pub(crate) fn doorbells(config: &Config) -> Result<BTreeMap<String, Arc<Doorbell>>, Failure> {
    let bell = |core: &config::Core| {
        let bell = Doorbell::new().map_err(|error| Failure::host(format!("eventfd: {error}")))?;
        Ok((core.name.clone(), bell))
    };
    config.cores.iter().map(bell).collect()
}

/// The cores that have workers, each pinned to its CPU if it has one.
pub(crate) fn cores(
    config: &Config,
    doorbells: &BTreeMap<String, Arc<Doorbell>>,
    workers: Vec<(String, Box<dyn Worker>)>,
) -> Vec<CorePlan> {
    let control_cpus = control_cpus(config);
    let mut plans: Vec<CorePlan> = config
        .cores
        .iter()
        .map(|core| CorePlan {
            name: core.name.clone(),
            cpu: core.pinned_cpu(),
            idle: core.idle(),
            io_cpus: control_cpus.clone(),
            doorbell: doorbells[&core.name].clone(),
            workers: Vec::new(),
        })
        .collect();
    for (core, worker) in workers {
        let plan = plans.iter_mut().find(|plan| plan.name == core).expect("check has seen every core's name");
        plan.workers.push(worker);
    }
    plans.retain(|plan| !plan.workers.is_empty());
    plans
}
