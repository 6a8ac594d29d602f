//! Collects the state of a host from its files and system calls. Works the same for this host and for a captured one.

use std::collections::BTreeMap;

use super::cpu_list;
use super::host::{
    Clock, Family, HostState, IdleState, Interrupt, Kernel, Limit, Memory, Network, Nic, Node, Process, Processor,
    Processors, ReadError, Reading, SharedTransparent, unread,
};
use super::snapshot::HostSnapshot;
use super::syscalls::{HostRequests, InterfaceCalls, SyscallData};

/// The most CPUs, interfaces and other items that are read. The files of a captured host can have any content.
const CPUS_MAX: usize = 1_024;
const NODES_MAX: usize = 256;
const IDLE_STATES_MAX: usize = 16;
const INTERRUPTS_MAX: usize = 4_096;
/// Huge pages with the size that sluice uses.
const HUGE_PAGES: &str = "sys/kernel/mm/hugepages/hugepages-2048kB";
const HUGE_PAGE_BYTES: u64 = 2 << 20;
const TRANSPARENT: &str = "sys/kernel/mm/transparent_hugepage";
const CPUS: &str = "sys/devices/system/cpu";
const NODES: &str = "sys/devices/system/node";

/// Collects the state.
pub fn read(tree: &HostSnapshot, calls: &SyscallData, asked: &HostRequests) -> HostState {
    let status = tree.text("proc/self/status");
    let mut host = HostState {
        kernel: kernel(tree, calls),
        process: process(tree, &status),
        processors: processors(tree, asked),
        memory: memory(tree),
        clock: Clock {
            source: tree.text("sys/devices/system/clocksource/clocksource0/current_clocksource"),
            sources: tree.text("sys/devices/system/clocksource/clocksource0/available_clocksource"),
            wall: calls.wall,
        },
        network: network(tree),
        interfaces: interfaces(tree, calls, asked),
        directories: calls.directories.clone(),
        programs: calls.programs.clone(),
        irqbalance_banned: calls.irqbalance_banned.clone(),
    };
    host.process.cpus_allowed = calls.cpuset.clone().map_or(host.process.cpus_allowed, Ok);
    if let Some(service) = &calls.service {
        host.process = service.process.clone();
        host.memory.available_bytes = service.available_bytes.map_or(host.memory.available_bytes, Ok);
        let freed = service.huge_page_bytes / HUGE_PAGE_BYTES;
        host.memory.huge_pages_free = host.memory.huge_pages_free.map(|free| free.saturating_add(freed));
    }
    host
}

fn kernel(tree: &HostSnapshot, calls: &SyscallData) -> Kernel {
    let protocols = tree.text("proc/net/protocols");
    Kernel {
        release: tree.text("proc/sys/kernel/osrelease"),
        command_line: tree.text("proc/cmdline"),
        io_uring_disabled: tree.number("proc/sys/kernel/io_uring_disabled"),
        io_uring_group: tree.number("proc/sys/kernel/io_uring_group"),
        unprivileged_bpf_disabled: tree.number("proc/sys/kernel/unprivileged_bpf_disabled"),
        af_xdp: protocols.map(|text| text.lines().any(|line| line.starts_with("XDP "))),
        xdp_program: calls.xdp_program.clone(),
        pipe_bytes_max: tree.number("proc/sys/fs/pipe-max-size"),
        files_max: tree.number("proc/sys/fs/file-max"),
        numa_balancing: tree.number("proc/sys/kernel/numa_balancing"),
        backend: calls.backend.clone(),
        multi_buffer: calls.multi_buffer,
        quotas: calls.quotas,
        family: family(tree),
        shared_transparent: shared_transparent(tree).ok(),
    }
}

/// From `ID` and `ID_LIKE` (os-release(5)).
fn family(tree: &HostSnapshot) -> Option<Family> {
    let text = tree.text("etc/os-release").or_else(|_| tree.text("usr/lib/os-release")).ok()?;
    let values = text.lines().filter_map(|line| line.strip_prefix("ID=").or_else(|| line.strip_prefix("ID_LIKE=")));
    values.flat_map(|value| value.split([' ', '"', '\''])).find_map(|name| match name {
        "debian" | "ubuntu" => Some(Family::Debian),
        "rhel" | "fedora" => Some(Family::RedHat),
        _ => None,
    })
}

fn process(tree: &HostSnapshot, status: &Reading<String>) -> Process {
    let field = |name: &str| -> Reading<String> {
        let text = status.as_ref().map_err(|unread| *unread)?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.map(|value| value.trim().to_owned()).ok_or(ReadError::Absent)
    };
    let limits = tree.text("proc/self/limits");
    let limit = |name: &str| limits.as_ref().map_err(|unread| *unread).and_then(|text| limit_of(text, name));
    Process {
        // Real, effective, saved, file system.
        user: field("Uid").and_then(|ids| number_at(&ids, 1)),
        groups: field("Groups").map(|ids| ids.split_whitespace().filter_map(|id| id.parse().ok()).collect()),
        capabilities: field("CapEff").and_then(|bits| u64::from_str_radix(&bits, 16).map_err(|_| ReadError::Garbled)),
        cpus_allowed: field("Cpus_allowed_list").and_then(|list| cpu_list::parse(&list).ok_or(ReadError::Garbled)),
        files: limit("Max open files"),
        locked_bytes: limit("Max locked memory"),
    }
}

fn number_at<T: std::str::FromStr>(text: &str, at: usize) -> Reading<T> {
    text.split_whitespace().nth(at).ok_or(ReadError::Garbled)?.parse().map_err(|_| ReadError::Garbled)
}

/// `Max locked memory         8388608              8388608              bytes`.
pub fn limit_of(limits: &str, name: &str) -> Reading<Limit> {
    let values = limits.lines().find_map(|line| line.strip_prefix(name)).ok_or(ReadError::Absent)?;
    let value = |at: usize| match values.split_whitespace().nth(at) {
        Some("unlimited") => Ok(u64::MAX),
        _ => number_at(values, at),
    };
    Ok(Limit { soft: value(0)?, hard: value(1)? })
}

fn processors(tree: &HostSnapshot, asked: &HostRequests) -> Processors {
    let online = tree.cpus(&format!("{CPUS}/online"));
    let all = online.clone().unwrap_or_default();
    let wanted = if asked.cpus.is_empty() { &all } else { &asked.cpus };
    Processors {
        isolated: tree.cpus(&format!("{CPUS}/isolated")),
        // "(null)": the kernel supports it, but it is not set.
        nohz_full: match tree.text(&format!("{CPUS}/nohz_full")) {
            Ok(text) if text == "(null)" => Ok(Vec::new()),
            Ok(text) => cpu_list::parse(&text).ok_or(ReadError::Garbled),
            Err(unread) => Err(unread),
        },
        each: wanted.iter().take(CPUS_MAX).map(|cpu| (*cpu, processor(tree, *cpu))).collect(),
        online,
    }
}

fn processor(tree: &HostSnapshot, cpu: usize) -> Processor {
    let base = format!("{CPUS}/cpu{cpu}");
    let states = tree.list(&format!("{base}/cpuidle"));
    let state = |name: &String| -> Reading<IdleState> {
        let at = format!("{base}/cpuidle/{name}");
        let (exit_us, disabled) =
            (tree.number(&format!("{at}/latency"))?, tree.number::<u32>(&format!("{at}/disable"))?);
        Ok(IdleState { name: tree.text(&format!("{at}/name"))?, exit_us, disabled: disabled != 0 })
    };
    Processor {
        governor: tree.text(&format!("{base}/cpufreq/scaling_governor")),
        idle_states: states.and_then(|names| {
            names.iter().filter(|name| name.starts_with("state")).take(IDLE_STATES_MAX).map(state).collect()
        }),
        siblings: tree.cpus(&format!("{base}/topology/thread_siblings_list")),
    }
}

fn memory(tree: &HostSnapshot) -> Memory {
    let nodes = tree.list(NODES).unwrap_or_default();
    let numbers = nodes.iter().filter_map(|name| name.strip_prefix("node")?.parse::<u32>().ok());
    let node = |number: u32| {
        let base = format!("{NODES}/node{number}");
        let distances = tree.text(&format!("{base}/distance"));
        let distances = distances.map(|text| text.split_whitespace().filter_map(|word| word.parse().ok()).collect());
        (number, Node { cpus: tree.cpus(&format!("{base}/cpulist")), distances })
    };
    let swaps = tree.text("proc/swaps");
    let area = |line: &str| line.split_whitespace().next().unwrap_or_default().to_owned();
    Memory {
        nodes: numbers.take(NODES_MAX).map(node).collect(),
        available_bytes: available(tree),
        huge_pages_free: tree.number(&format!("{HUGE_PAGES}/free_hugepages")),
        huge_pages: tree.number(&format!("{HUGE_PAGES}/nr_hugepages")),
        transparent: choice(tree, &format!("{TRANSPARENT}/enabled")),
        swaps: swaps.map(|text| text.lines().skip(1).map(area).collect()),
    }
}

/// The marked word of a file such as "always [madvise] never".
fn choice(tree: &HostSnapshot, file: &str) -> Reading<String> {
    let text = tree.text(file)?;
    let chosen = text.split_once('[').and_then(|(_, rest)| Some(rest.split_once(']')?.0.to_owned()));
    chosen.ok_or(ReadError::Garbled)
}

/// Newer kernels also have a setting for each page size. It inherits the general one by default, and only "deny" overrules it
/// (Linux, Documentation/admin-guide/mm/transhuge.rst).
fn shared_transparent(tree: &HostSnapshot) -> Reading<SharedTransparent> {
    let setting = |file: String| choice(tree, &file).map(|chosen| SharedTransparent { file, chosen });
    let general = setting(format!("{TRANSPARENT}/shmem_enabled"))?;

    match setting(format!("{TRANSPARENT}/hugepages-2048kB/shmem_enabled")) {
        Ok(of_size) if of_size.chosen != "inherit" && general.chosen != "deny" => Ok(of_size),
        _ => Ok(general),
    }
}

fn available(tree: &HostSnapshot) -> Reading<u64> {
    let text = tree.text("proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")).ok_or(ReadError::Absent)?;
    Ok(number_at::<u64>(line, 0)?.saturating_mul(1_024))
}

fn network(tree: &HostSnapshot) -> Network {
    Network {
        memberships_max: tree.number("proc/sys/net/ipv4/igmp_max_memberships"),
        receive_bytes_max: tree.number("proc/sys/net/core/rmem_max"),
        send_bytes_max: tree.number("proc/sys/net/core/wmem_max"),
        rp_filter_all: tree.number("proc/sys/net/ipv4/conf/all/rp_filter"),
        default_routes: default_routes(tree),
    }
}

/// Interfaces with a default route: destination and mask are 0 (`/proc/net/route`), or the destination is `::/0`.
fn default_routes(tree: &HostSnapshot) -> Reading<Vec<String>> {
    let v4 = tree.text("proc/net/route")?;
    let v6 = tree.text("proc/net/ipv6_route").unwrap_or_default();
    let v4 = v4.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (*fields.get(1)? == "00000000" && *fields.get(7)? == "00000000").then(|| fields[0].to_owned())
    });
    let v6 = v6.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let name = *fields.get(9)?;
        let zero = fields[0].bytes().all(|digit| digit == b'0') && fields[1] == "00";
        // ::/0 on lo means "unreachable".
        (zero && name != "lo").then(|| name.to_owned())
    });
    let mut names: Vec<String> = v4.chain(v6).collect();
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

fn interfaces(tree: &HostSnapshot, calls: &SyscallData, asked: &HostRequests) -> BTreeMap<String, Reading<Nic>> {
    let names: Vec<&String> =
        if asked.interfaces.is_empty() { calls.interfaces.keys().collect() } else { asked.interfaces.iter().collect() };
    let interrupts = tree.text("proc/interrupts");
    let nic = |name: &&String| -> Reading<Nic> {
        let answers = calls_of(calls, name)?;
        Ok(nic(tree, answers, &interrupts))
    };
    names.iter().map(|name| ((*name).clone(), nic(name))).collect()
}

/// The data of an interface, by the name from the configuration, which can be an alternative one.
fn calls_of<'a>(calls: &'a SyscallData, name: &str) -> Reading<&'a InterfaceCalls> {
    if let Some(answers) = calls.interfaces.get(name) {
        return answers.as_ref().map_err(|unread| *unread);
    }
    let names =
        |link: &super::host::Link| link.name == name || link.alternative_names.iter().any(|other| other == name);
    calls.interfaces.values().flatten().find(|answers| names(&answers.link)).ok_or(ReadError::Absent)
}

fn nic(tree: &HostSnapshot, answers: &InterfaceCalls, interrupts: &Reading<String>) -> Nic {
    let InterfaceCalls { link, told } = answers;
    // An interface without a device has no bus address. "none" is not a valid address.
    let bus = told.driver.as_ref().map_or("none", |driver| driver.bus.as_str());
    let bus = if bus.is_empty() { "none" } else { bus };
    let device = format!("sys/bus/pci/devices/{bus}");
    let driver = told.driver.as_ref().map_or("", |driver| driver.name.as_str());
    let class = format!("sys/class/net/{}", link.name);
    let interrupts_put_off = tree.number(&format!("{class}/napi_defer_hard_irqs"));
    let timeout_ns = tree.number(&format!("{class}/gro_flush_timeout"));
    Nic {
        link: link.clone(),
        told: told.clone(),
        node: tree.number(&format!("{device}/numa_node")),
        local_cpus: tree.cpus(&format!("{device}/local_cpulist")),
        interrupts: interrupts_of(tree, &device, &link.name, interrupts),
        threaded: tree.number::<u32>(&format!("{class}/threaded")).map(|value| value != 0),
        deferred: interrupts_put_off.and_then(|count| Ok((count, timeout_ns?))),
        rp_filter: tree.number(&format!("proc/sys/net/ipv4/conf/{}/rp_filter", link.joined_on().0)),
        // "O" in a module's taint: it is not from the kernel's own source.
        out_of_tree: match driver.is_empty() {
            true => unread(),
            false => tree.text(&format!("sys/module/{driver}/taint")).map(|taint| taint.contains('O')),
        },
    }
}

/// From the list of the device, or by name if there is no device.
fn interrupts_of(tree: &HostSnapshot, device: &str, name: &str, all: &Reading<String>) -> Reading<Vec<Interrupt>> {
    let all = all.as_ref().map_err(|unread| *unread)?;
    let listed = tree.list(&format!("{device}/msi_irqs"));
    let ours = |number: u32, title: &str| match &listed {
        Ok(numbers) => numbers.iter().any(|listed| listed.parse::<u32>() == Ok(number)),
        Err(_) => title == name || title.strip_prefix(name).is_some_and(|rest| rest.starts_with(['-', '@', '.'])),
    };
    let found = all.lines().filter_map(|line| {
        let (number, rest) = line.trim_start().split_once(':')?;
        let (number, title) = (number.parse::<u32>().ok()?, rest.split_whitespace().last()?);
        ours(number, title).then(|| (number, title.to_owned()))
    });
    let interrupt = |(number, name): (u32, String)| {
        let base = format!("proc/irq/{number}");
        let effective = tree.cpus(&format!("{base}/effective_affinity_list"));
        // Empty until the interrupt is in use.
        let cpus = effective.ok().filter(|cpus| !cpus.is_empty());
        Interrupt { number, name, cpus: cpus.map_or_else(|| tree.cpus(&format!("{base}/smp_affinity_list")), Ok) }
    };
    let interrupts: Vec<Interrupt> = found.take(INTERRUPTS_MAX).map(interrupt).collect();
    if interrupts.is_empty() { unread() } else { Ok(interrupts) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_with_and_without_bound() {
        let text = "Limit                     Soft Limit           Hard Limit           Units     \n\
                    Max open files            1024                 524288               files     \n\
                    Max locked memory         unlimited            unlimited            bytes     ";
        assert_eq!(limit_of(text, "Max open files"), Ok(Limit { soft: 1_024, hard: 524_288 }));
        assert_eq!(limit_of(text, "Max locked memory"), Ok(Limit { soft: u64::MAX, hard: u64::MAX }));
        assert_eq!(limit_of(text, "Max nothing"), Err(ReadError::Absent));
        assert_eq!(limit_of("Max open files x y", "Max open files"), Err(ReadError::Garbled));
    }
}
