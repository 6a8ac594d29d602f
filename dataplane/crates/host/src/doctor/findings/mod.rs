//! Findings: functions that check the state of a host, with or without a configuration.
//!
//! One file for each topic, one function for each rule.
//! Never does: read from the host or a clock, or report "ok" for an unknown value.

use core::net::SocketAddr;
use std::collections::BTreeSet;

use serde::Serialize;
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::units::quoted;
use sluice_runtime::config::{self, Config, Side};

use super::host::{Family, HostState, Nic, ReadError, Reading};
use crate::needs::reach::Reach;
use crate::needs::{Link, Links};

mod clock;
mod cpu;
mod disk;
mod frame;
mod irq;
mod kernel;
mod limits;
mod memory;
mod network;
mod nic;
mod numa;
mod queue;
mod start;
mod xdp;

pub use start::with_start;

/// How bad it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// It will not work, or will lose data.
    Fail,
    /// It can lose data, or could not be checked.
    Warn,
    /// No problem.
    Ok,
}

/// The directory of the installed documents. It has the same structure as the repository.
pub const DOCUMENTS: &str = "/usr/share/doc/sluice";

/// One rule, with the text that all its findings share.
#[derive(Debug)]
pub struct Rule {
    /// `queue.count`; the part before the point is its topic.
    pub id: &'static str,
    pub why: &'static str,
}

impl Rule {
    pub fn topic(&self) -> &'static str {
        self.id.split_once('.').map_or(self.id, |(topic, _)| topic)
    }

    /// The page that describes it: a path in the repository, and below [`DOCUMENTS`].
    pub fn docs(&self) -> String {
        format!("docs/reference/doctor.md#{}", self.id.replace('.', ""))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// The rule's name.
    pub id: &'static str,
    pub level: Level,
    /// The interface, core or directory; empty for the host.
    pub subject: String,
    pub seen: String,
    pub why: &'static str,
    /// The shell command that fixes it or shows more; empty without one.
    pub command: String,
    /// The next step if no single command does it; else empty.
    pub advice: String,
    /// The page that describes the rule.
    pub docs: String,
    /// The value can only be read with a privilege.
    pub needs_root: bool,
}

/// The solution for a finding.
enum Remedy {
    /// A shell command.
    Command(String),
    /// A text for the user.
    Advice(String),
}

impl From<&str> for Remedy {
    fn from(command: &str) -> Remedy {
        Remedy::Command(command.to_owned())
    }
}

impl From<String> for Remedy {
    fn from(command: String) -> Remedy {
        Remedy::Command(command)
    }
}

/// A solution without a command.
fn advice(text: impl Into<String>) -> Remedy {
    Remedy::Advice(text.into())
}

/// Every rule, in the order of the report.
pub fn rules() -> impl Iterator<Item = &'static Rule> {
    let topics: [&[&Rule]; 14] = [
        start::RULES,
        nic::RULES,
        queue::RULES,
        xdp::RULES,
        frame::RULES,
        irq::RULES,
        cpu::RULES,
        numa::RULES,
        memory::RULES,
        network::RULES,
        kernel::RULES,
        clock::RULES,
        disk::RULES,
        limits::RULES,
    ];
    topics.into_iter().flatten().copied()
}

/// All findings, in the order of the rules.
///
/// `path` names the configuration in remedies. `is_service`: the process of `host` is that of sluice.service.
pub fn judge(host: &HostState, config: Option<&Config>, path: &str, is_service: bool) -> Vec<Finding> {
    let interfaces = interfaces(host, config);
    let mut report = Report { host, config, path, is_service, interfaces, findings: Vec::new() };
    start::judge(&mut report);
    nic::judge(&mut report);
    queue::judge(&mut report);
    xdp::judge(&mut report);
    frame::judge(&mut report);
    irq::judge(&mut report);
    cpu::judge(&mut report);
    numa::judge(&mut report);
    memory::judge(&mut report);
    network::judge(&mut report);
    kernel::judge(&mut report);
    clock::judge(&mut report);
    disk::judge(&mut report);
    limits::judge(&mut report);
    report.findings
}

/// An interface with its section.
#[derive(Clone)]
struct Captured<'a> {
    section: config::Interface,
    nic: &'a Nic,
    facts: DriverFacts,
    reach: Reach,
}

/// The existing interfaces, each with its section. Without a configuration, the section has the defaults.
fn interfaces<'a>(host: &'a HostState, config: Option<&Config>) -> Vec<Captured<'a>> {
    let default = Config::default();
    let found = host.interfaces.iter().filter_map(|(name, nic)| {
        let nic = nic.as_ref().ok()?;
        let (config, section) = match config {
            Some(config) => (config, config.interfaces.iter().find(|section| section.name == *name)?.clone()),
            None => (&default, config::Interface::new(name.clone())),
        };
        let facts = xdp::driver_facts(host, nic);
        let reach = Reach::of(config, &section, section.opened_queues(nic.link.rx_queues), &queue::choice(nic));
        Some(Captured { section, nic, facts, reach })
    });
    found.collect()
}

impl Captured<'_> {
    /// The kernel's name, which commands need.
    fn name(&self) -> &str {
        &self.nic.link.name
    }

    fn driver(&self) -> &str {
        self.nic.told.driver.as_ref().map_or("unknown", |driver| driver.name.as_str())
    }

    fn feature(&self, name: &str) -> Reading<sluice_base::sys::net::ethtool::Feature> {
        self.nic.told.features.as_ref().map_err(|unread| *unread)?.get(name).copied().ok_or(ReadError::Absent)
    }

    fn link(&self) -> (String, (Link, DriverFacts)) {
        let link = Link { queues: self.nic.link.rx_queues, mtu: self.nic.link.mtu };
        (self.section.name.clone(), (link, self.facts.clone()))
    }
}

/// The findings so far, and the data that they come from.
struct Report<'a> {
    host: &'a HostState,
    config: Option<&'a Config>,
    /// The configuration's file, for commands.
    path: &'a str,
    is_service: bool,
    interfaces: Vec<Captured<'a>>,
    findings: Vec<Finding>,
}

impl Report<'_> {
    fn ok(&mut self, rule: &'static Rule, subject: &str, seen: impl Into<String>) {
        self.add(rule, Level::Ok, subject, seen, "");
    }

    fn warn(&mut self, rule: &'static Rule, subject: &str, seen: impl Into<String>, remedy: impl Into<Remedy>) {
        self.add(rule, Level::Warn, subject, seen, remedy);
    }

    fn fail(&mut self, rule: &'static Rule, subject: &str, seen: impl Into<String>, remedy: impl Into<Remedy>) {
        self.add(rule, Level::Fail, subject, seen, remedy);
    }

    /// Queues, MTU and driver of the interfaces, for the sums.
    fn links(&self) -> Links {
        let reaches = self.interfaces.iter().map(|one| (one.section.name.clone(), one.reach.clone()));
        Links::with_drivers(self.interfaces.iter().map(Captured::link)).with_reach(reaches)
    }

    /// Bytes of the frames of all queues.
    fn umem_bytes(&self, interface: &Captured<'_>) -> u64 {
        let links = self.links();
        links.sum(self.config.unwrap_or(&Config::default()), &interface.section, |queue| links.umem_bytes(queue))
    }

    /// The process that runs sluice, in a message.
    fn process(&self) -> &'static str {
        if self.is_service { "sluice.service" } else { "this process" }
    }

    /// Advice to change the configuration.
    fn set(&self, what: impl std::fmt::Display) -> Remedy {
        advice(format!("in {}: {what}", self.path))
    }

    /// Advice to install a package that has the same name in each distribution.
    fn install(&self, package: &str) -> Remedy {
        match self.host.kernel.family {
            Some(Family::Debian) => format!("apt install {package}").into(),
            Some(Family::RedHat) => format!("dnf install {package}").into(),
            None => advice(format!("install the package {package}")),
        }
    }

    /// Advice to add a word to the kernel's command line.
    fn boot_with(&self, word: &str) -> Remedy {
        let how = match self.host.kernel.family {
            Some(Family::Debian) => " (GRUB_CMDLINE_LINUX in /etc/default/grub), update-grub".into(),
            Some(Family::RedHat) => format!(" (grubby --update-kernel=ALL --args={word})"),
            None => String::new(),
        };
        advice(format!("add {word} to the kernel's command line{how}, reboot"))
    }

    /// `sluice doctor` for the same configuration, with privilege.
    fn doctor_command(&self, more: &str) -> String {
        let path = if self.config.is_some() { format!(" {}", quoted(self.path)) } else { String::new() };
        format!("sudo sluice doctor{path}{more}")
    }

    fn add(
        &mut self,
        rule: &'static Rule,
        level: Level,
        subject: &str,
        seen: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) {
        let (command, advice) = match remedy.into() {
            Remedy::Command(command) => (command, String::new()),
            Remedy::Advice(advice) => (String::new(), advice),
        };
        self.findings.push(Finding {
            id: rule.id,
            level,
            subject: subject.to_owned(),
            seen: seen.into(),
            why: rule.why,
            command,
            advice,
            docs: rule.docs(),
            needs_root: false,
        });
    }

    /// The value. If it is unknown, adds a finding about this.
    fn known<'f, T>(&mut self, rule: &'static Rule, subject: &str, what: &str, fact: &'f Reading<T>) -> Option<&'f T> {
        match fact {
            Ok(value) => return Some(value),
            Err(unread) => self.unknown(rule, subject, what, *unread),
        }
        None
    }

    /// Like [`Report::known`], but a missing value is no problem, for the given reason.
    fn known_or<'f, T>(
        &mut self,
        rule: &'static Rule,
        subject: &str,
        what: &str,
        fact: &'f Reading<T>,
        absent: &str,
    ) -> Option<&'f T> {
        if let Err(ReadError::Absent) = fact {
            self.ok(rule, subject, absent);
            return None;
        }
        self.known(rule, subject, what, fact)
    }

    fn unknown(&mut self, rule: &'static Rule, subject: &str, what: &str, unread: ReadError) {
        match unread {
            ReadError::Absent => {
                let remedy = advice(format!("check it in another way: {} describes the right value", rule.docs()));
                self.warn(rule, subject, format!("{what}: this host does not report it"), remedy);
            }
            ReadError::Garbled => {
                let command = format!("{}   # for a bug report", self.doctor_command(" --capture DIR"));
                self.warn(rule, subject, format!("{what}: sluice does not understand this value"), command);
            }
            ReadError::Denied => {
                let command = self.doctor_command("");
                self.warn(rule, subject, format!("{what}: only root can read it"), command);
                self.findings.last_mut().expect("just added").needs_root = true;
            }
        }
    }

    fn configured_cpus(&self) -> Vec<usize> {
        let mut cpus: Vec<usize> =
            self.config.iter().flat_map(|config| &config.cores).filter_map(|core| core.pinned_cpu()).collect();
        cpus.sort_unstable();
        cpus.dedup();
        cpus
    }

    /// CPUs that serve an interface's queues.
    fn queue_cpus(&self, interface: &Captured<'_>) -> Vec<usize> {
        let Some(config) = self.config else { return Vec::new() };
        let named = config.cores.iter().filter(|core| interface.section.cores.contains(&core.name));
        named.filter_map(|core| core.pinned_cpu()).collect()
    }

    /// The destinations of all feeds on an interface, as (address, port).
    fn groups(&self, interface: &Captured<'_>) -> Vec<SocketAddr> {
        let sides = self.config.iter().flat_map(|config| &config.feeds).flat_map(|feed| &feed.sides);
        let ours = sides.filter(|side| side.interface.as_deref() == Some(interface.section.name.as_str()));
        let mut groups: Vec<SocketAddr> = ours.flat_map(Side::destinations).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// The number of IPv4 and IPv6 groups that are joined on an interface.
    fn joined(&self, interface: &Captured<'_>) -> [usize; 2] {
        let sides = self.config.iter().flat_map(|config| &config.feeds).flat_map(|feed| &feed.sides);
        let ours = sides.filter(|side| side.joined_on() == Some(interface.section.name.as_str()));
        let groups: BTreeSet<SocketAddr> =
            ours.flat_map(Side::destinations).filter(|group| group.ip().is_multicast()).collect();
        let v4 = groups.iter().filter(|group| group.is_ipv4()).count();
        [v4, groups.len() - v4]
    }

    fn runs(&self, program: &str) -> bool {
        self.host.programs.get(program) == Some(&true)
    }
}
