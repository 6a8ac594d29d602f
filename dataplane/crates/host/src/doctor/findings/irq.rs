//! Interrupts: their CPUs, and the programs that move them.

use sluice_base::units::counted;
use sluice_runtime::config::Idle;

use super::{Captured, Report, Rule};
use crate::doctor::cpu_list;

const BALANCE: Rule = Rule {
    id: "irq.irqbalance",
    why: "irqbalance can move interrupts to the CPUs of pinned cores, and this delays the cores",
};
const MAP: Rule = Rule {
    id: "irq.map",
    why: "the driver runs on the CPU of the queue's interrupt. On a worker's own CPU it delays the worker; on another NUMA node each frame must cross between the nodes",
};
const THREADED: Rule = Rule {
    id: "irq.threaded_napi",
    why: "with threaded NAPI the driver runs in kernel threads. The scheduler can move them to any CPU unless they are pinned",
};
const DEFERRED: Rule = Rule {
    id: "irq.deferred",
    why: "a program that polls the NIC can disable its interrupts and leave them so. Then only a timer empties the queue, and bursts are lost",
};

pub(super) const RULES: &[&Rule] = &[&BALANCE, &MAP, &THREADED, &DEFERRED];

pub(super) fn judge(report: &mut Report<'_>) {
    balance(report);
    for interface in report.interfaces.clone() {
        map(report, &interface);
        threaded(report, &interface);
        deferred(report, &interface);
    }
}

fn balance(report: &mut Report<'_>) {
    let host = report.host;
    if !report.runs("irqbalance") {
        return report.ok(&BALANCE, "", "irqbalance is not running");
    }
    let cpus = report.configured_cpus();
    let Some(banned) = report.known_or(
        &BALANCE,
        "",
        "the CPUs that irqbalance skips",
        &host.irqbalance_banned,
        "irqbalance runs, but the captured host has no list of its banned CPUs",
    ) else {
        return;
    };
    let open: Vec<usize> = cpus.iter().copied().filter(|cpu| !banned.contains(cpu)).collect();
    let list = cpu_list::format(&cpus);
    if cpus.is_empty() && report.config.is_some() {
        report.ok(&BALANCE, "", "irqbalance runs, but no core is pinned");
    } else if cpus.is_empty() {
        let seen = "irqbalance runs; without a configuration the doctor cannot know which CPUs it must skip";
        report.warn(&BALANCE, "", seen, "systemctl disable --now irqbalance");
    } else if open.is_empty() {
        report.ok(&BALANCE, "", format!("irqbalance runs and skips CPUs {}", cpu_list::format(banned)));
    } else {
        let seen = format!("irqbalance runs, and can move interrupts to CPUs {}", cpu_list::format(&open));
        report.warn(&BALANCE, "", seen, format!("sluice-tune apply --cores {list}"));
    }
}

fn map(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let absent = "it has no interrupts";
    let interrupts = &interface.nic.interrupts;
    let Some(interrupts) = report.known_or(&MAP, name, "its interrupts", interrupts, absent) else { return };
    let mut cpus: Vec<usize> = interrupts.iter().flat_map(|irq| irq.cpus.iter().flatten()).copied().collect();
    cpus.sort_unstable();
    cpus.dedup();
    if cpus.is_empty() {
        return report.unknown(&MAP, name, "the CPUs of its interrupts", crate::doctor::host::ReadError::Garbled);
    }
    let all = format!("{} on CPUs {}", counted(interrupts.len() as u64, "interrupt"), cpu_list::format(&cpus));
    let spinning = spinning_cpus(report);
    let workers = report.configured_cpus();
    let on = |cpus: &[usize]| {
        let hit = interrupts.iter().find(|irq| irq.cpus.iter().flatten().any(|cpu| cpus.contains(cpu)));
        hit.map(|irq| (irq.number, irq.name.clone(), cpu_list::format(irq.cpus.as_deref().unwrap_or_default())))
    };
    let tune = match left_over(report).is_empty() {
        true => report.set("leave a CPU without a core first (cpu.left_over)"),
        false if workers.is_empty() && report.config.is_some() => report.set("set cpu in each [[core]] first"),
        false => format!("sluice-tune apply --interface {name} --cores {}", cpu_list::format(&workers)).into(),
    };
    if let Some((number, title, at)) = on(&spinning) {
        let seen = format!("{all}; {number} ({title}) is on CPU {at}, where a core always polls");
        report.warn(&MAP, name, seen, tune);
    } else if let Some((number, title, at)) = on(&workers) {
        let seen = format!("{all}; {number} ({title}) is on CPU {at}, which has a worker");
        report.warn(&MAP, name, seen, tune);
    } else if let Some(far) = far_cpus(interface, &cpus) {
        let seen = format!("{all}; CPUs {} are on another NUMA node than the NIC", cpu_list::format(&far));
        report.warn(&MAP, name, seen, tune);
    } else {
        report.ok(&MAP, name, all);
    }
}

/// CPUs without a core.
fn left_over(report: &Report<'_>) -> Vec<usize> {
    let taken = report.configured_cpus();
    let online = report.host.processors.online.iter().flatten();
    online.copied().filter(|cpu| !taken.contains(cpu)).collect()
}

fn spinning_cpus(report: &Report<'_>) -> Vec<usize> {
    let cores = report.config.iter().flat_map(|config| &config.cores);
    cores.filter(|core| core.idle == Idle::Spin).filter_map(|core| core.pinned_cpu()).collect()
}

/// CPUs that are on another node than the NIC, if this is known.
fn far_cpus(interface: &Captured<'_>, cpus: &[usize]) -> Option<Vec<usize>> {
    let near = interface.nic.local_cpus.as_ref().ok().filter(|_| interface.nic.node.is_ok_and(|node| node >= 0))?;
    let far: Vec<usize> = cpus.iter().copied().filter(|cpu| !near.contains(cpu)).collect();
    (!far.is_empty()).then_some(far)
}

fn threaded(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let absent = "this host does not have this setting";
    match report.known_or(&THREADED, name, "its receive mode", &interface.nic.threaded, absent) {
        Some(false) => report.ok(&THREADED, name, "off"),
        Some(true) => {
            let cpus = cpu_list::format(&left_over(report));
            let command = format!("for thread in $(pgrep 'napi/{name}-'); do taskset -cp {cpus} \"$thread\"; done");
            report.warn(&THREADED, name, "on", command);
        }
        None => {}
    }
}

/// Only both settings together delay interrupts.
fn deferred(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let absent = "this host does not have this setting";
    let known = report.known_or(&DEFERRED, name, "whether its interrupts are delayed", &interface.nic.deferred, absent);
    let Some((count, timeout_ns)) = known else { return };
    let put_off = *count > 0 && *timeout_ns > 0;
    let seen = format!("napi_defer_hard_irqs {count}, gro_flush_timeout {timeout_ns} ns");
    match (put_off, interface.section.busy_poll) {
        (true, false) => {
            report.warn(&DEFERRED, name, seen, format!("echo 0 > /sys/class/net/{name}/napi_defer_hard_irqs"));
        }
        (false, true) => {
            let seen = format!("{seen}: the NIC interrupts the core although it polls (busy_poll)");
            report.warn(&DEFERRED, name, seen, format!("sluice-tune apply --interface {name} --busy-poll"));
        }
        (true, true) => report.ok(&DEFERRED, name, "delayed, for busy_poll"),
        (false, false) => report.ok(&DEFERRED, name, "off"),
    }
}
