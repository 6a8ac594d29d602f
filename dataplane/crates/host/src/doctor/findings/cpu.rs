//! The CPUs of the configuration: whether they exist, are allowed and fast, and are free of other work.

use sluice_runtime::config::Idle;

use super::{Report, Rule};
use crate::doctor::cpu_list;
use crate::needs::compressor;

const THERE: Rule = Rule {
    id: "cpu.allowed",
    why: "each core is pinned to its CPU. If the CPU is offline, or not in the process's cpuset, run does not start",
};
const LEFT: Rule = Rule {
    id: "cpu.left_over",
    why: "the control thread, the kernel's io workers and interrupts need a CPU without a core, because a core that always polls never yields",
};
const COMPRESSOR: Rule = Rule {
    id: "cpu.compressor",
    why: "compression would delay a core that captures. So a store with zstd needs a core of its own, or a CPU that has no core and is not isolated",
};
const QUOTA: Rule = Rule {
    id: "cpu.quota",
    why: "when a process has used its CPU quota, the kernel pauses all its threads until the next period, usually of 100 ms",
};
const GOVERNOR: Rule = Rule {
    id: "cpu.governor",
    why: "if the CPU's clock speed rises only after load has arrived, frames are lost at the start of a burst. The performance governor prevents this",
};
const IDLE_STATES: Rule = Rule {
    id: "cpu.idle_states",
    why: "a CPU needs up to 200 µs to wake from a deep idle state, and meanwhile the NIC's ring fills",
};
const ISOLATION: Rule = Rule {
    id: "cpu.isolation",
    why: "another program on a core's CPU stops the core for some ms. Frames are lost then, and no counter of the NIC shows it",
};
const TICK: Rule = Rule {
    id: "cpu.nohz_full",
    why: "the scheduler's timer interrupts a polling core 100 to 1,000 times a second, for some µs each time",
};
const SIBLINGS: Rule = Rule {
    id: "cpu.siblings",
    why: "two CPUs that are threads of one physical core share its speed: two polling cores run at about half speed",
};

pub(super) const RULES: &[&Rule] =
    &[&THERE, &LEFT, &COMPRESSOR, &QUOTA, &GOVERNOR, &IDLE_STATES, &ISOLATION, &TICK, &SIBLINGS];

/// Idle states with a longer wake-up time are deep: those after C1 (1 to 2 µs) and C1E (about 10 µs), as in sluice-tune.
const EXIT_US_MAX: u32 = 10;
/// With fewer CPUs, isolation makes no sense: the system would have none left.
const CPUS_TO_ISOLATE_MIN: usize = 4;

pub(super) fn judge(report: &mut Report<'_>) {
    allowed(report);
    left_over(report);
    compressors(report);
    quota(report);
    governor(report);
    idle_states(report);
    isolation(report);
    siblings(report);
}

/// Names of the configuration's cores on some CPUs.
fn cores_on(report: &Report<'_>, cpus: &[usize]) -> String {
    let cores = report.config.iter().flat_map(|config| &config.cores);
    let names =
        cores.filter(|core| cpus.contains(&core.cpu)).map(|core| format!("\"{}\" (cpu {})", core.name, core.cpu));
    names.collect::<Vec<_>>().join(", ")
}

fn allowed(report: &mut Report<'_>) {
    let host = report.host;
    let Some(online) = report.known(&THERE, "", "the CPUs that are online", &host.processors.online) else { return };
    let Some(allowed) = report.known(&THERE, "", "the process's cpuset", &host.process.cpus_allowed) else { return };
    let wanted = report.configured_cpus();
    let missing: Vec<usize> = wanted.iter().copied().filter(|cpu| !online.contains(cpu)).collect();
    let outside: Vec<usize> =
        wanted.iter().copied().filter(|cpu| online.contains(cpu) && !allowed.contains(cpu)).collect();
    if !missing.is_empty() {
        let seen = format!(
            "core {}: this CPU is not online; online are {}",
            cores_on(report, &missing),
            cpu_list::format(online)
        );
        let remedy = report.set(format_args!("set cpu to an online CPU in [[core]] {}", cores_on(report, &missing)));
        report.fail(&THERE, "", seen, remedy);
    } else if !outside.is_empty() {
        let cores = cores_on(report, &outside);
        let seen = format!("core {cores}: outside of {}'s cpuset {}", report.process(), cpu_list::format(allowed));
        let all = cpu_list::format(&wanted);
        report.fail(
            &THERE,
            "",
            seen,
            format!("systemctl set-property sluice.service AllowedCPUs={all}   # with the CPUs of control"),
        );
    } else {
        report.ok(&THERE, "", format!("online {}, allowed {}", cpu_list::format(online), cpu_list::format(allowed)));
    }
}

fn left_over(report: &mut Report<'_>) {
    let (host, taken) = (report.host, report.configured_cpus());
    let (Ok(online), Some(config)) = (&host.processors.online, report.config) else { return };
    let is_isolated = |cpu: &usize| host.processors.isolated.as_ref().is_ok_and(|isolated| isolated.contains(cpu));
    let (unused, left): (Vec<usize>, Vec<usize>) =
        online.iter().copied().filter(|cpu| !taken.contains(cpu)).partition(is_isolated);
    let spins = config.cores.iter().any(|core| core.idle == Idle::Spin);
    let seen = format!("{} of {} CPUs have a core", taken.len(), online.len());
    let command = report.set("use fewer [[core]] sections, each with more workers, or set idle = \"park\"");
    match (left.is_empty(), spins) {
        (true, _) if !unused.is_empty() => {
            let remedy = report.set(format_args!("move a [[core]] to an isolated CPU: {}", cpu_list::format(&unused)));
            report.warn(&LEFT, "", format!("{seen}, and all others are isolated"), remedy);
        }
        (true, true) => report.fail(&LEFT, "", format!("{seen}, and some of them always poll"), command),
        (true, false) if online.len() > 2 => report.warn(&LEFT, "", seen, command),
        (true, false) => report.ok(&LEFT, "", format!("{seen}; all of them sleep without work")),
        (false, _) => report.ok(&LEFT, "", format!("{seen}; CPUs {} are free for the system", cpu_list::format(&left))),
    }
}

fn compressors(report: &mut Report<'_>) {
    let host = report.host;
    let (Ok(allowed), Some(config)) = (&host.process.cpus_allowed, report.config) else { return };
    let mut shared = allowed.clone();
    shared.retain(|cpu| !host.processors.isolated.as_ref().is_ok_and(|isolated| isolated.contains(cpu)));
    for store in compressor::stores(config) {
        let cpus = compressor::cpus(config, store, &shared);
        let subject = format!("store \"{}\"", store.name);
        if cpus.is_empty() {
            let remedy = report.set("leave one CPU without a [[core]], or set zstd = 0");
            report.warn(&COMPRESSOR, &subject, "no free CPU for the compressor: all blocks stay uncompressed", remedy);
        } else {
            report.ok(&COMPRESSOR, &subject, format!("the compressor can use CPUs {}", cpu_list::format(&cpus)));
        }
    }
}

fn quota(report: &mut Report<'_>) {
    let quotas = report.host.kernel.quotas;
    let Some(percent) = quotas.cpu_percent else { return report.ok(&QUOTA, "", "no CPU quota was found") };
    let cpus = report.host.process.cpus_allowed.as_ref().map_or(usize::MAX, Vec::len);
    let seen = format!("{} may use {percent} % of a CPU", report.process());
    match report.config.and_then(|config| quotas.wanted_cpu_percent(config, cpus)) {
        Some(wanted) if report.config.is_some_and(compressor::runs_beside_capture) => {
            let remedy = report.set(format_args!("set zstd = 0; or raise the quota to {wanted} %"));
            report.warn(&QUOTA, "", format!("{seen}, but the compressor of a store can use a whole CPU"), remedy);
        }
        Some(wanted) => {
            let remedy = report.set(format_args!("set idle = \"park\"; or raise the quota to {wanted} %"));
            report.warn(&QUOTA, "", format!("{seen}, but a core always polls"), remedy);
        }
        None => report.ok(&QUOTA, "", seen),
    }
}

fn governor(report: &mut Report<'_>) {
    let host = report.host;
    let mut slow: Vec<(usize, &str)> = Vec::new();
    let mut named = 0;
    for (cpu, processor) in &host.processors.each {
        match &processor.governor {
            Ok(governor) if governor == "performance" => named += 1,
            Ok(governor) => slow.push((*cpu, governor)),
            Err(crate::doctor::host::ReadError::Absent) => {}
            Err(unread) => return report.unknown(&GOVERNOR, "", "the governor", *unread),
        }
    }
    let list = cpu_list::format(&slow.iter().map(|(cpu, _)| *cpu).collect::<Vec<_>>());
    match slow.first() {
        Some((_, governor)) => {
            let cores = cpu_list::format(&host.processors.each.keys().copied().collect::<Vec<_>>());
            let seen = format!("\"{governor}\" on CPUs {list}");
            report.warn(&GOVERNOR, "", seen, format!("sluice-tune apply --cores {cores}"));
        }
        None if named == 0 => {
            report.ok(
                &GOVERNOR,
                "",
                "there is no governor: the firmware, or the host of this virtual machine, sets the speed",
            );
        }
        None => report.ok(&GOVERNOR, "", "\"performance\""),
    }
}

fn idle_states(report: &mut Report<'_>) {
    let host = report.host;
    let mut deep: Vec<usize> = Vec::new();
    let mut worst = ("", 0);
    for (cpu, processor) in &host.processors.each {
        let states = match &processor.idle_states {
            Ok(states) => states,
            Err(crate::doctor::host::ReadError::Absent) => continue,
            Err(unread) => return report.unknown(&IDLE_STATES, "", "the idle states", *unread),
        };
        for state in states.iter().filter(|state| !state.disabled && state.exit_us > EXIT_US_MAX) {
            if deep.last() != Some(cpu) {
                deep.push(*cpu);
            }
            if state.exit_us > worst.1 {
                worst = (&state.name, state.exit_us);
            }
        }
    }
    if deep.is_empty() {
        return report.ok(&IDLE_STATES, "", format!("none with a wake-up time above {EXIT_US_MAX} µs"));
    }
    let list = cpu_list::format(&deep);
    let seen = format!("CPUs {list} can enter {} (wake-up time {} µs)", worst.0, worst.1);
    report.warn(&IDLE_STATES, "", seen, format!("sluice-tune apply --cores {list}"));
}

fn isolation(report: &mut Report<'_>) {
    let host = report.host;
    let Some(config) = report.config else { return };
    let spinning: Vec<usize> =
        config.cores.iter().filter(|core| core.idle == Idle::Spin).filter_map(|core| core.pinned_cpu()).collect();
    let online = host.processors.online.as_ref().map_or(0, Vec::len);
    let list = {
        let mut sorted = spinning.clone();
        sorted.sort_unstable();
        cpu_list::format(&sorted)
    };
    for (rule, word, fact) in
        [(&ISOLATION, "isolcpus", &host.processors.isolated), (&TICK, "nohz_full", &host.processors.nohz_full)]
    {
        if spinning.is_empty() || online < CPUS_TO_ISOLATE_MIN {
            report.ok(rule, "", format!("{} polling cores on {online} CPUs: no need to isolate CPUs", spinning.len()));
            continue;
        }
        let none = Vec::new();
        let named = match fact {
            Ok(named) => named,
            // A kernel without this function has no file.
            Err(crate::doctor::host::ReadError::Absent) => &none,
            Err(unread) => {
                report.unknown(rule, "", word, *unread);
                continue;
            }
        };
        if spinning.iter().all(|cpu| named.contains(cpu)) {
            report.ok(rule, "", format!("{word} has {}", cpu_list::format(named)));
        } else {
            let has = if named.is_empty() { "nothing".into() } else { cpu_list::format(named) };
            let seen = format!("polling cores on CPUs {list}, but {word} has {has}");
            report.warn(rule, "", seen, report.boot_with(&format!("{word}={list}")));
        }
    }
}

fn siblings(report: &mut Report<'_>) {
    let (host, taken) = (report.host, report.configured_cpus());
    let shares = |cpu: &usize| {
        let siblings = host.processors.each.get(cpu)?.siblings.as_ref().ok()?;
        siblings.iter().copied().find(|other| other > cpu && taken.contains(other)).map(|other| (*cpu, other))
    };
    match taken.iter().find_map(shares) {
        Some((cpu, other)) => {
            let seen = format!("CPUs {cpu} and {other} are threads of one physical core, and both have a core");
            let command = format!(
                "cat /sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list   # then set another CPU for one of them"
            );
            report.warn(&SIBLINGS, "", seen, command);
        }
        None => report.ok(&SIBLINGS, "", "no two cores share a physical core"),
    }
}
