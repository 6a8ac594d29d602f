//! Checks whether this host has everything that a configuration names: CPUs, the user, NUMA nodes, interfaces, free ports, rings, memory,
//! rights. The file can be for another host, so `check` only reports missing things. `run` ends before it changes anything. The checks
//! change nothing and need no privilege.

mod destinations;
mod files;
mod frames;
pub(crate) mod group_access;
pub(crate) mod ledger_node;
mod limits;
mod other_programs;
mod rings;
pub(crate) mod service;
mod sockets;
pub(crate) mod start;

use std::collections::BTreeMap;

use sluice_base::sys::net::interface::{Interface, NicError};
use sluice_base::sys::process::privilege::{Identity, Rights};
use sluice_base::sys::process::{host, privilege};
use sluice_host::needs::ports::{OnlyGeneric, only_generic};
use sluice_runtime::config::{self, Config, Finding, Through};

use self::start::Start;
use super::channel_keys::ChannelKeys;
use super::groups;
use super::holder::{self, Holder};
use super::interface::{queues, vlans};
use crate::appliance::exit::{Exit, Failure};

/// Things that a configuration names and this host does not have.
#[derive(Default)]
pub struct HostProblems {
    /// Problems that stop `run` on this host, and its exit code.
    pub stops: Vec<(Finding, Exit)>,
    /// Problems that stop `run` on this host now. `run` first tries: a port, for example, can become free in a moment.
    pub expected: Vec<Finding>,
    /// Those of them that another process causes.
    held: Vec<(Finding, Option<Holder>)>,
    /// Warnings: `run` starts anyway.
    pub warnings: Vec<Finding>,
    /// Those of `expected` that a running `sluice run` causes.
    pub(crate) of_sluice: Vec<Finding>,
    /// Those of `warnings` that are about the rights of the start. The doctor has no rule of its own for them.
    pub(crate) doubts: Vec<Finding>,
    /// Those of `expected` that only fail the check: missing interfaces, without which `run` starts.
    pub(crate) missing: Vec<Finding>,
}

impl HostProblems {
    fn stop(&mut self, key: impl Into<String>, what: impl Into<String>, exit: Exit) {
        self.stops.push((Finding { key: key.into(), what: what.into() }, exit));
    }

    fn expected(&mut self, key: impl Into<String>, what: impl Into<String>) {
        self.expected.push(Finding { key: key.into(), what: what.into() });
    }

    fn doubt(&mut self, key: impl Into<String>, what: impl Into<String>) {
        let finding = Finding { key: key.into(), what: what.into() };
        self.warnings.push(finding.clone());
        self.doubts.push(finding);
    }

    fn taken(&mut self, key: impl Into<String>, what: impl Into<String>, holder: Option<Holder>) {
        self.held.push((Finding { key: key.into(), what: what.into() }, holder));
    }

    /// Joins the problems that one process causes into one line. A running sluice uses everything that its file names.
    /// A running service is no problem for its next start.
    fn gather(&mut self, start: &Start) {
        let mut held: BTreeMap<Holder, Vec<Finding>> = BTreeMap::new();
        for (finding, holder) in std::mem::take(&mut self.held) {
            if start.service().zip(holder.as_ref()).is_some_and(|(service, holder)| service.ends(holder)) {
                continue;
            }
            match holder.filter(|holder| holder.process != 0) {
                Some(holder) => held.entry(holder).or_default().push(finding),
                None => self.expected.push(finding),
            }
        }
        for (holder, mut findings) in held {
            if findings.len() > 1 {
                let keys: Vec<String> = findings.into_iter().map(|finding| finding.key).collect();
                let what = format!("{holder} already uses these: stop it before you start another one with this file");
                findings = vec![Finding { key: keys.join(", "), what }];
            }
            if holder.is_sluice() {
                self.of_sluice.extend(findings.clone());
            }
            self.expected.extend(findings);
        }
    }
}

/// The user who opens the files and sockets of the configuration.
pub enum Writer {
    /// This process, as it is.
    Own,
    User(Identity),
    /// The user of sluice.service: its name, its rights, and whether a capability lets it open every file at the start.
    Service(String, Rights, bool),
}

impl Writer {
    fn of(config: &Config, start: &Start) -> Writer {
        let user = config.process.user.as_deref();
        let identity = user.and_then(|user| privilege::identity(user, config.process.group.as_deref()).ok());
        let Some(service) = start.service() else {
            return identity.filter(|identity| !privilege::is(identity)).map_or(Writer::Own, Writer::User);
        };
        let own =
            || Writer::Service(service.user.name.clone(), service.rights.clone(), service.has("CAP_DAC_OVERRIDE"));
        identity.filter(|identity| identity.user != service.user.user).map_or_else(own, Writer::User)
    }

    fn name(&self) -> String {
        match self {
            Writer::Own => privilege::user_name(privilege::own().0),
            Writer::User(identity) => identity.name.clone(),
            Writer::Service(name, ..) => name.clone(),
        }
    }

    /// Its rights after it has given up every capability.
    fn rights(&self) -> Rights {
        match self {
            Writer::Own => Rights::own(),
            Writer::User(identity) => Rights::of(identity),
            Writer::Service(_, rights, _) => rights.clone(),
        }
    }

    /// Its rights while it starts; `None`: those of root, which allow everything.
    fn rights_at_start(&self) -> Option<Rights> {
        match self {
            Writer::Own if privilege::is_root() => None,
            Writer::Service(.., true) => None,
            _ => Some(self.rights()),
        }
    }
}

/// How the result is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Before {
    Answer,
    Start,
}

/// Checks this host for a start, which may use `cpus`.
pub(crate) fn check_for(config: &Config, start: &Start, cpus: &[usize], before: Before) -> HostProblems {
    let mut problems = HostProblems::default();
    let writer = Writer::of(config, start);
    if let Some(service) = start.service() {
        service.check(config, &mut problems);
    }
    cores(config, start, cpus, &mut problems);
    user(config, start, &writer, &mut problems);
    nodes(config, &mut problems);
    interfaces(config, &mut problems);
    if let Err(finding) = vlans::numbered(config) {
        problems.stops.push((finding, Exit::Usage));
    }
    files::check(config, start, &writer, &mut problems);
    if before == Before::Answer {
        other_programs::check(config, &mut problems);
        destinations::check(config, start, &writer, before, &mut problems);
        // The start logs these itself. This process may lack the rights to read a store.
        problems.warnings.extend(ChannelKeys::find(config).map(|keys| keys.warnings).unwrap_or_default());
    }
    rings::check(config, start, &writer, &mut problems);
    sockets::check(config, start, &mut problems);
    limits::check(config, start, &writer, before, &mut problems);
    problems.gather(start);
    problems
}

/// The CPUs and NUMA nodes that a configuration names and this process cannot get. It needs no privilege, so a running process can ask.
pub(crate) fn missing_hardware(config: &Config) -> impl Iterator<Item = Finding> {
    let mut problems = HostProblems::default();
    cores(config, &Start::Caller, &Start::Caller.cpuset(), &mut problems);
    nodes(config, &mut problems);
    problems.stops.into_iter().map(|(finding, _)| finding)
}

/// The reasons why a start would refuse the interfaces. It needs no privilege, so a running process can ask.
pub(crate) fn refused_interfaces(config: &Config) -> impl Iterator<Item = Finding> {
    let mut problems = HostProblems::default();
    interfaces(config, &mut problems);
    other_programs::check(config, &mut problems);
    problems.expected.retain(|finding| !problems.missing.contains(finding));
    let stops = problems.stops.into_iter().map(|(finding, _)| finding);
    stops.chain(problems.expected).chain(vlans::numbered(config).err())
}

/// Logs a shortage of memory or CPU time, for a server that has flags instead of a file.
pub(crate) fn log_shortages(config: &Config) {
    let mut problems = HostProblems::default();
    limits::room(config, &Start::Caller, &sluice_host::needs::Links::here(config), Before::Start, &mut problems);
    limits::cpu_quota(config, &Start::Caller, &mut problems);
    for Finding { key, what } in problems.warnings {
        tracing::warn!("{key}: {what}");
        super::log::flush();
    }
}

/// Checks the destinations of the stores for `run`. This starts threads, so the process must have changed its user.
pub(crate) fn check_destinations(config: &Config) -> Result<(), Failure> {
    let mut problems = HostProblems::default();
    destinations::check(config, &Start::Caller, &Writer::Own, Before::Start, &mut problems);
    problems.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let Some(exit) = problems.stops.iter().map(|(_, exit)| *exit).min_by_key(|exit| *exit as u8) else { return Ok(()) };
    let lines: Vec<String> = problems.stops.iter().map(|(finding, _)| finding.to_string()).collect();
    Err(Failure { message: lines.join("\nsluice: "), exit })
}

/// All missing CPUs in one line: a file for a larger host has many.
fn cores(config: &Config, start: &Start, cpus: &[usize], problems: &mut HostProblems) {
    let missing = |core: &&config::Core| {
        core.pinned_cpu().is_some_and(|cpu| !cpus.contains(&cpu)) && config::has_work(config, &core.name)
    };
    let missing: Vec<&config::Core> = config.cores.iter().filter(missing).collect();
    if missing.is_empty() {
        return;
    }
    let names: Vec<String> = missing.iter().map(|core| format!("\"{}\"", core.name)).collect();
    let numbers: Vec<usize> = missing.iter().map(|core| core.cpu).collect();
    let verb = if missing.len() == 1 { "is" } else { "are" };
    let setting = if start.service().is_some() { "AllowedCPUs= of it and its slice" } else { "cpuset" };
    problems.stop(
        format!("core {}: cpu", names.join(", ")),
        format!(
            "{verb} {}, but {process} may run on {}: set other CPUs, or allow more CPUs for {process} ({setting})",
            ranges(&numbers),
            ranges(cpus),
            process = start.name()
        ),
        Exit::Usage,
    );
}

/// Numbers as people write them: 0-3, 7.
fn ranges(numbers: &[usize]) -> String {
    let mut parts: Vec<(usize, usize)> = Vec::new();
    for &number in numbers {
        match parts.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => parts.push((number, number)),
        }
    }
    let text = |(first, last): &(usize, usize)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    parts.iter().map(text).collect::<Vec<_>>().join(", ")
}

fn user(config: &Config, start: &Start, writer: &Writer, problems: &mut HostProblems) {
    let Some(user) = config.process.user.as_deref() else { return };
    if let Err(error) = privilege::identity(user, config.process.group.as_deref()) {
        let key = if error.is_group() { "process: group" } else { "process: user" };
        problems.stop(key, error.to_string(), Exit::Usage);
    } else if let Some(service) = start.service() {
        let changes = service.is_root() || matches!(writer, Writer::User(_));
        if changes && !(service.is_root() && service.has("CAP_SETUID") && service.has("CAP_SETGID")) {
            let (unit, own) = (start.name(), &service.user.name);
            let what = format!(
                "is \"{user}\", but {unit} starts as {own} and may not change its user: remove the setting, and set User= in the unit"
            );
            problems.stop("process: user", what, Exit::Host);
        }
    } else if let (Writer::User(identity), false) = (writer, privilege::is_root()) {
        let (own, other) = (privilege::user_name(privilege::own().0), &identity.name);
        let what =
            format!("is \"{other}\", but only root can change its user, not {own}: start sluice as root or as {other}");
        problems.stop("process: user", what, Exit::Host);
    }
}

fn nodes(config: &Config, problems: &mut HostProblems) {
    let feeds = config
        .feeds
        .iter()
        .filter(|feed| feed.publish.is_some())
        .filter_map(|feed| Some((format!("feed \"{}\": publish_numa_node", feed.name), feed.publish_numa_node?)));
    let mirrors = config
        .ring
        .mirrors
        .iter()
        .filter_map(|mirror| Some((format!("ring.mirror \"{}\": numa_node", mirror.name), mirror.numa_node?)));
    for (key, node) in feeds.chain(mirrors).filter(|(_, node)| !host::has_numa_node(*node)) {
        problems.stop(
            key,
            format!(
                "is {node}, but this host has no such NUMA node: \"numactl --hardware\" lists them; or remove the setting"
            ),
            Exit::Usage,
        );
    }
}

/// The interfaces that capture or join. Missing ones stop the start only if no side has all that it needs.
fn interfaces(config: &Config, problems: &mut HostProblems) {
    let mut errors = Vec::new();
    for interface in &config.interfaces {
        let Err(error) = check_interface(config, interface, problems) else { continue };
        let (key, reported) = (format!("interface \"{}\"", interface.name), error.to_string());
        // The text begins with the interface, but here the key shows it.
        let what = reported.trim_prefix(&key).trim_start_matches([':', ' ']).into();
        errors.push((Finding { key, what }, error));
    }
    let mut has_side = false;
    for (feed, side) in config.feeds.iter().flat_map(|feed| feed.sides.iter().map(move |side| (feed, side))) {
        match side.joined_on().filter(|name| Some(*name) != side.interface.as_deref()).map(Interface::find) {
            Some(Err(error)) => {
                let key = format!("feed \"{}\" side \"{}\": join", feed.name, side.name);
                errors.push((Finding { key, what: error.to_string() }, error));
            }
            _ => has_side |= side.interface.as_deref().is_some_and(|name| Interface::find(name).is_ok()),
        }
    }
    for (finding, error) in errors {
        if has_side && matches!(error, NicError::Unknown { .. }) {
            problems.missing.push(finding.clone());
            problems.expected.push(finding);
        } else {
            problems.stops.push((finding, Exit::Host));
        }
    }
}

/// Checks an interface as `run` does.
fn check_interface(config: &Config, settings: &config::Interface, problems: &mut HostProblems) -> Result<(), NicError> {
    let interface = Interface::find(&settings.name)?;
    interface.check_not_default_route(settings.force)?;
    problems.warnings.extend(super::interface::filters::warnings(config, settings, &interface));
    if settings.through == Through::Libpcap {
        return Ok(());
    }
    if let Some(OnlyGeneric { is_refused, cause, remedy }) =
        interface.xdp_ports().and_then(|ports| only_generic(settings, &ports))
    {
        let finding = Finding { key: format!("interface \"{}\"", settings.name), what: format!("{cause}: {remedy}") };
        match is_refused {
            true => problems.stops.push((finding, Exit::Host)),
            false => problems.warnings.push(finding),
        }
    }
    let (has, groups) =
        (interface.rx_queues_attached(settings.mode == config::AttachMode::Generic)?, groups(config, &settings.name));
    if let Err(what) = queues::opened(settings, has, interface.adds_queues(), &groups, || interface.flow_rules()) {
        problems.stop(format!("interface \"{}\"", settings.name), what, Exit::Usage);
    }
    problems.warnings.extend(queues::detours(config, settings, &interface, settings.opened_queues(has)));
    frames::check(config, settings, settings.opened_queues(has), &interface, problems);
    if let Some(what) = vlans::stripped(config, settings, &interface) {
        problems.warnings.push(Finding { key: format!("interface \"{}\"", settings.name), what });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_cpus_and_nodes_are_told_each_in_one_line() {
        let config = config::parse(include_str!("../../../../config/capture-100g.toml")).expect("parses");
        let mut problems = HostProblems::default();
        cores(&config, &Start::Caller, &[0], &mut problems);
        assert_eq!(problems.stops.len(), 1, "{:?}", problems.stops);
        let reported = problems.stops[0].0.to_string();
        let working = config.cores.iter().filter(|core| core.cpu != 0 && config::has_work(&config, &core.name));
        assert!(working.clone().count() > 10);
        working.for_each(|core| assert!(reported.contains(&format!("\"{}\"", core.name)), "{reported}"));
        let text =
            "[[ring.mirror]]\nname = \"m\"\ncore = \"c\"\nsource = \"h:1\"\nring = \"/dev/shm/m\"\nnuma_node = 700\n";
        let mut problems = HostProblems::default();
        nodes(&config::parse(text).expect("parses"), &mut problems);
        assert!(problems.stops[0].0.to_string().contains("numa_node: is 700"), "{:?}", problems.stops);
    }

    #[test]
    fn numbers_are_written_as_ranges() {
        assert_eq!(ranges(&[0, 1, 2, 5, 7, 8]), "0-2, 5, 7-8");
        assert_eq!(ranges(&[]), "");
    }
}
