//! The start by sluice.service: its user, capabilities, limits, CPUs, variables and sandbox.
//!
//! Never does: start or change a unit.

pub(super) mod paths;
mod sandbox;
mod unit;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::process::privilege::{self, Identity, Rights};
use sluice_base::sys::process::{cpu, host};
use sluice_host::doctor::cpu_list;
use sluice_host::doctor::host::{Limit, Process, ServiceState};
use sluice_host::needs::verdict::Quotas;
use sluice_runtime::config::{self, Config, ConfigError, LedgerSource, Through};
use sluice_runtime::values;

use self::sandbox::Sandbox;
use self::unit::Unit;
use super::HostProblems;
use super::holder::{self, Holder};
use crate::appliance::exit::Exit;

pub(crate) const UNIT: &str = "sluice.service";

/// The capabilities that matter for a start, with their numbers (linux/capability.h).
const CAPABILITIES: [(&str, u32); 11] = [
    ("CAP_DAC_OVERRIDE", 1),
    ("CAP_SETGID", 6),
    ("CAP_SETUID", 7),
    ("CAP_NET_BIND_SERVICE", 10),
    ("CAP_NET_ADMIN", 12),
    ("CAP_NET_RAW", 13),
    ("CAP_IPC_LOCK", 14),
    ("CAP_SYS_ADMIN", 21),
    ("CAP_SYS_RESOURCE", 24),
    ("CAP_PERFMON", 38),
    ("CAP_BPF", 39),
];
/// Hard limits of a unit that sets none (systemd-system.conf(5)).
const LOCKED_BYTES_DEFAULT: u64 = 8 << 20;
const DESCRIPTORS_DEFAULT: u64 = 524_288;
/// `PATH` of a system unit (systemd.exec(5)).
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Stands for a user that does not exist, so that the other checks still run.
const NOBODY: u32 = 65_534;
/// Settings that change the unit's view of the host in a way that these checks do not follow.
const NOT_FOLLOWED: [&str; 6] =
    ["RootDirectory", "RootImage", "TemporaryFileSystem", "PrivateNetwork", "NetworkNamespacePath", "PrivateUsers"];

/// The process that sluice.service would start now.
pub(crate) struct Service {
    unit: Unit,
    sandbox: Sandbox,
    pub user: Identity,
    pub(super) rights: Rights,
    /// Why the unit's user or one of its groups is unknown.
    unknown_user: Option<String>,
    /// The start of relative paths.
    directory: PathBuf,
    variables: BTreeMap<String, String>,
    /// The processes of the unit. They end before the next start.
    running: Vec<u32>,
}

impl Service {
    /// `None` if this host has no such unit.
    pub fn find() -> Option<Service> {
        Unit::find(UNIT).map(Service::of)
    }

    /// The service, if it is the usual start of this configuration. Inside the unit, this process itself shows how it starts.
    pub fn of_file(path: &Path) -> Option<Service> {
        let is_outside = unit::host_has_units() && !holder::is_in_unit(std::process::id(), UNIT);
        is_outside.then(Service::find)?.filter(|service| service.reads(path))
    }

    fn of(unit: Unit) -> Service {
        let (user, rights, unknown_user) = match identity(&unit) {
            Ok((user, rights)) => (user, rights, None),
            Err(why) => {
                let name = unit.value("User").unwrap_or("root").into();
                let user = Identity { name, user: NOBODY.into(), group: NOBODY.into() };
                (user.clone(), Rights::of(&user), Some(why))
            }
        };
        let home = privilege::home(&user).unwrap_or_else(|| "/".into());
        let directory = match unit.value("WorkingDirectory").map(|text| text.trim_start_matches('-')) {
            Some("~") => home.clone(),
            other => other.unwrap_or("/").into(),
        };
        let sandbox = Sandbox::of(&unit);
        let variables = variables(&unit, &sandbox, &user, &home);
        let running = holder::processes().filter(|process| holder::is_in_unit(*process, UNIT)).collect();
        Service { unit, sandbox, user, rights, unknown_user, directory, variables, running }
    }

    /// Whether `ExecStart=` names this file.
    pub fn reads(&self, path: &Path) -> bool {
        let id = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let named = |word: &String| self.with_variables(|| values::path(word)).map(|path| self.directory.join(path));
        let words = self.unit.words("ExecStart");
        id(path).is_some() && words.iter().skip(1).filter_map(|word| named(word).ok()).any(|at| id(&at) == id(path))
    }

    fn with_variables<T>(&self, read: impl FnOnce() -> T) -> T {
        values::with_variables(self.variables.clone(), read)
    }

    /// Reads a configuration with the unit's variables, working directory and `PATH`.
    pub fn load(&self, path: &Path) -> Result<Config, ConfigError> {
        let mut config = self.with_variables(|| config::load_here(path))?;
        anchor(&mut config, &self.directory);
        if let Some(serve) = config.ledger.serve.as_mut().filter(|serve| serve.source == LedgerSource::Captive) {
            let name = serve.core_binary.clone().unwrap_or_else(|| sluice_ledger::source::captive::BINARY.into());
            let directories = std::env::split_paths(&self.variables["PATH"]);
            let found = directories.map(|directory| directory.join(&name)).find(|path| path.is_file());
            serve.core_binary = Some(found.unwrap_or(name));
        }
        Ok(config)
    }

    pub(super) fn path_variable(&self) -> &str {
        &self.variables["PATH"]
    }

    /// Whether the settings are systemd's answer, and not read from the unit's files.
    pub fn is_from_systemd(&self) -> bool {
        self.unit.is_from_systemd
    }

    pub(super) fn is_root(&self) -> bool {
        self.user.user.is_root()
    }

    /// Root has all capabilities of the bounding set. Another user has only the ambient ones among them.
    pub(super) fn has(&self, capability: &str) -> bool {
        let in_set = |key| self.unit.has_capability(key, capability);
        in_set("CapabilityBoundingSet").unwrap_or(true)
            && (self.is_root() || in_set("AmbientCapabilities") == Some(true))
    }

    pub(super) fn capabilities(&self) -> u64 {
        CAPABILITIES.iter().filter(|(name, _)| self.has(name)).fold(0, |bits, (_, number)| bits | 1 << number)
    }

    /// The hard limit of locked memory, bytes.
    pub(super) fn locked_bytes(&self) -> u64 {
        self.limit("LimitMEMLOCK", LOCKED_BYTES_DEFAULT, "Max locked memory")
    }

    pub(super) fn descriptors(&self) -> u64 {
        self.limit("LimitNOFILE", DESCRIPTORS_DEFAULT, "Max open files")
    }

    /// Without CAP_SYS_RESOURCE, as in a container, systemd gives at most its own limit (`setrlimit_closest`).
    fn limit(&self, key: &str, default: u64, row: &str) -> u64 {
        let wanted = self.unit.limit(key).unwrap_or(default);
        let bits = holder::status(1, "CapEff").and_then(|bits| u64::from_str_radix(&bits, 16).ok());
        let may_raise = bits.is_none_or(|bits| bits >> privilege::Capability::SysResource as u32 & 1 == 1);
        let limits = fs::read_to_string("/proc/1/limits").unwrap_or_default();
        let own = sluice_host::doctor::collect::limit_of(&limits, row).map_or(u64::MAX, |limit| limit.hard);
        if may_raise { wanted } else { wanted.min(own) }
    }

    /// The unit, then its slices from the innermost one: `a-b.slice` is inside `a.slice`.
    fn groups(&self) -> Vec<Unit> {
        let slice = self.unit.value("Slice").unwrap_or("system.slice").trim_end_matches(".slice");
        let ends = slice.match_indices('-').map(|(at, _)| at).chain([slice.len()]).rev();
        let slices = ends.filter(|end| *end > 0).filter_map(|end| Unit::find(&format!("{}.slice", &slice[..end])));
        [self.unit.clone()].into_iter().chain(slices).collect()
    }

    /// The CPUs that a core can have.
    pub fn cpuset(&self) -> Vec<usize> {
        let file = |path: &str| listed_cpus(fs::read_to_string(path).ok()?.trim());
        // AllowedCPUs= needs the cpuset controller of cgroup v2. This file exists only with it.
        let root = file("/sys/fs/cgroup/cpuset.cpus.effective");
        let groups = if root.is_some() { self.groups() } else { Vec::new() };
        let sets = groups.iter().rev().filter_map(|unit| listed_cpus(&unit.words("AllowedCPUs").join(",")));
        sets.fold(root.or_else(|| file("/sys/devices/system/cpu/online")).unwrap_or_else(cpu::cpuset), narrowed)
    }

    /// The CPUs of the process at its start. Without CPUAffinity= it has those of systemd, so no isolated one.
    pub fn inherited_cpus(&self) -> Vec<usize> {
        let of_systemd = || listed_cpus(&holder::status(1, "Cpus_allowed_list")?);
        let affinity = listed_cpus(&self.unit.words("CPUAffinity").join(",")).or_else(of_systemd);
        narrowed(self.cpuset(), affinity.unwrap_or_default())
    }

    /// Bytes that the running processes of the unit have: ordinary memory, and huge pages.
    fn held_bytes(&self) -> (u64, u64) {
        let bytes = |process: u32, field| holder::status(process, field)?.strip_suffix(" kB")?.parse::<u64>().ok();
        let sum = |field| self.running.iter().filter_map(|process| bytes(*process, field)).sum::<u64>() << 10;
        (sum("RssAnon") + sum("RssShmem"), sum("HugetlbPages"))
    }

    /// Bytes that the host has for the next start without swapping.
    pub(super) fn available_memory(&self) -> Option<u64> {
        Some(host::host_memory()?.saturating_add(self.held_bytes().0))
    }

    /// The tightest limits of the unit and its slices.
    pub(super) fn quotas(&self) -> Quotas {
        let groups = self.groups();
        let has_controller = Path::new("/sys/fs/cgroup/memory.stat").exists() || is_version_1("memory");
        let limit = groups.iter().filter_map(|unit| unit.limit("MemoryMax")).min();
        // A unit's file has "CPUQuota=50%". systemctl shows this as "CPUQuotaPerSecUSec=500ms".
        let percent = |unit: &Unit| match unit.value("CPUQuotaPerSecUSec") {
            Some(time) => Some(values::duration(time).ok()?.0.as_millis() as u64 / 10),
            None => Some(unit.value("CPUQuota")?.strip_suffix('%')?.parse::<f64>().ok()? as u64),
        };
        Quotas {
            free_bytes: limit.filter(|limit| has_controller && *limit < u64::MAX),
            cpu_percent: groups.iter().filter_map(percent).min(),
        }
    }

    /// Whether the process ends before the next start. /proc can hide the process of a socket, but not its user.
    pub(super) fn ends(&self, holder: &Holder) -> bool {
        match holder.process {
            0 => !self.running.is_empty() && holder.user == self.user.user.as_raw(),
            process => self.running.contains(&process),
        }
    }

    /// The facts that the doctor needs.
    pub fn state(&self) -> ServiceState {
        let limit = |hard| Ok(Limit { soft: hard, hard });
        ServiceState {
            process: Process {
                user: Ok(self.user.user.as_raw()),
                groups: Ok(self.rights.groups().to_vec()),
                capabilities: Ok(self.capabilities()),
                cpus_allowed: Ok(self.cpuset()),
                files: limit(self.descriptors()),
                locked_bytes: limit(self.locked_bytes()),
            },
            directory: self.directory.clone(),
            available_bytes: self.available_memory(),
            huge_page_bytes: self.held_bytes().1,
        }
    }

    /// Checks the unit itself, and the rights that it gives.
    pub(super) fn check(&self, config: &Config, problems: &mut HostProblems) {
        let mut stop = |key: &str, what: String| problems.stop(format!("{UNIT}{key}"), what, Exit::Host);
        match self.unit.value("LoadState") {
            None | Some("loaded") => {}
            Some(state) => stop("", format!("is {state}, so it cannot start: \"systemctl status {UNIT}\" has more")),
        }
        if let Some(why) = &self.unknown_user {
            stop(": User", why.clone());
        }
        if let Some(what) = self.cannot_enter() {
            stop(": WorkingDirectory", what);
        }
        for (key, path) in &self.sandbox.missing {
            let what = "which the service does not find: create it outside of /tmp, or remove it from the unit";
            stop(&format!(": {key}"), format!("has \"{}\", {what}", path.display()));
        }
        let required = self.unit.lines("EnvironmentFile").iter().filter(|file| !file.starts_with('-'));
        for file in required.filter(|file| !file.contains('*') && matches!(Path::new(file).try_exists(), Ok(false))) {
            stop(": EnvironmentFile", format!("is \"{file}\", which does not exist: create it, or remove the line"));
        }
        self.capture(config, problems);
        self.doubts(problems);
    }

    /// The capabilities, system calls and sockets of a capture.
    fn capture(&self, config: &Config, problems: &mut HostProblems) {
        let af_xdp = config.interfaces.iter().find(|interface| interface.through == Through::AfXdp);
        let Some(interface) = af_xdp.or(config.interfaces.first()) else { return };
        let (needed, family): (&[&str], _) = match af_xdp {
            Some(_) => (&["CAP_BPF", "CAP_PERFMON", "CAP_NET_ADMIN", "CAP_NET_RAW"], "AF_XDP"),
            None => (&["CAP_NET_RAW"], "AF_PACKET"),
        };
        let mut missing: Vec<&str> = needed.iter().copied().filter(|name| !self.has(name)).collect();
        if af_xdp.is_some() && self.unit.allows("SystemCallFilter", &["bpf", "@privileged"]) == Some(false) {
            missing.push("the system call bpf");
        }
        if self.unit.allows("RestrictAddressFamilies", &[family]) == Some(false) {
            missing.push(family);
        }
        if !missing.is_empty() {
            let what = format!(
                "capture needs {}, which {UNIT} does not allow: remove the drop-in that takes this away (\"systemctl cat {UNIT}\" shows it)",
                missing.join(", ")
            );
            problems.stop(format!("interface \"{}\"", interface.name), what, Exit::Host);
        }
    }

    /// Reasons why the answer can be wrong.
    fn doubts(&self, problems: &mut HostProblems) {
        if self.unit.is_on("NeedDaemonReload") {
            let what = "its files have changed, but systemd still uses the old settings: run \"sudo systemctl daemon-reload\", then check again";
            problems.doubt(UNIT, what);
        }
        let moves = |key: &&str| {
            let words = self.unit.words(key);
            words.iter().map(|word| sandbox::bind_of(word.trim_start_matches('-'))).any(|(from, to)| from != to)
        };
        let binds = ["BindPaths", "BindReadOnlyPaths"].into_iter().filter(moves);
        for key in NOT_FOLLOWED.into_iter().filter(|key| self.unit.is_on(key)).chain(binds) {
            problems.doubt(
                format!("{UNIT}: {key}"),
                "is set, but this check does not follow it: only a start shows its effect",
            );
        }
        if !privilege::is_root() && !privilege::is(&self.user) {
            let own = privilege::user_name(privilege::own().0);
            problems.doubt(UNIT, format!("user {own} cannot see all files of the service: check again with sudo"));
        }
    }
}

/// Whether a controller of cgroup v1 is mounted.
fn is_version_1(controller: &str) -> bool {
    Path::new("/sys/fs/cgroup").join(controller).join("tasks").exists()
}

/// The CPUs that are in both sets. A cpuset without any CPU of its parent gets all of them (cgroup-v2.rst, "cpuset.cpus.effective").
fn narrowed(outer: Vec<usize>, inner: impl AsRef<[usize]>) -> Vec<usize> {
    let inner = inner.as_ref();
    let both: Vec<usize> = outer.iter().copied().filter(|cpu| inner.contains(cpu)).collect();
    if both.is_empty() { outer } else { both }
}

fn listed_cpus(text: &str) -> Option<Vec<usize>> {
    cpu_list::parse(&text.replace(' ', ",")).filter(|cpus| !cpus.is_empty())
}

/// The unit's user and its rights. Users and groups can be names or numbers.
fn identity(unit: &Unit) -> Result<(Identity, Rights), String> {
    let name = unit.value("User").unwrap_or("root");
    let name = name.parse().map_or_else(|_| name.into(), privilege::user_name);
    let find = |group: Option<&str>| privilege::identity(&name, group).map_err(|error| error.to_string());
    let group = |group: &str| match group.parse::<u32>() {
        Ok(number) => Ok(number),
        Err(_) => find(Some(group)).map(|found| found.group.as_raw()),
    };
    let mut user = find(None)?;
    if let Some(first) = unit.value("Group") {
        user.group = group(first)?.into();
    }
    let more = unit.words("SupplementaryGroups").iter().map(|name| group(name)).collect::<Result<Vec<_>, _>>()?;
    let rights = Rights::of(&user).with_groups(more);
    Ok((user, rights))
}

/// The variables that a path can use (systemd.exec(5), "Environment Variables in Spawned Processes").
fn variables(unit: &Unit, sandbox: &Sandbox, user: &Identity, home: &Path) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::from([("PATH".to_string(), PATH.to_string())]);
    if unit.value("User").is_some() {
        let own = [("HOME", home.display().to_string()), ("USER", user.name.clone()), ("LOGNAME", user.name.clone())];
        variables.extend(own.map(|(name, value)| (name.to_string(), value)));
    }
    for (path, name) in &sandbox.managed {
        let value = variables.entry((*name).into()).or_default();
        *value += &format!("{}{}", if value.is_empty() { "" } else { ":" }, path.display());
    }
    let files = unit.lines("EnvironmentFile").iter();
    let texts: Vec<String> = files.filter_map(|file| fs::read_to_string(file.trim_start_matches('-')).ok()).collect();
    let lines = texts.iter().flat_map(|text| text.lines()).filter(|line| !line.trim_start().starts_with(['#', ';']));
    for line in unit.words("Environment").into_iter().chain(lines.map(|line| unit::words(line).join(" "))) {
        if let Some((name, value)) = line.split_once('=') {
            variables.insert(name.trim().into(), value.trim().into());
        }
    }
    variables
}

/// Lets the relative paths of a configuration begin in `directory`.
pub(crate) fn anchor(config: &mut Config, directory: &Path) {
    let mut paths: Vec<&mut PathBuf> = config.report.dir.iter_mut().collect();
    for feed in &mut config.feeds {
        paths.extend(feed.publish.iter_mut().chain(feed.sides.iter_mut().filter_map(|side| side.file.as_mut())));
    }
    paths.extend(config.stores.iter_mut().map(|store| &mut store.path));
    for serve in &mut config.ring.serves {
        paths.extend([&mut serve.ring].into_iter().chain(&mut serve.key_file));
    }
    for mirror in &mut config.ring.mirrors {
        paths.extend([&mut mirror.ring].into_iter().chain(&mut mirror.key_file));
    }
    if let Some(serve) = &mut config.ledger.serve {
        let files = [&mut serve.core_config, &mut serve.storage_dir, &mut serve.file_dir, &mut serve.upstream_ca];
        let secrets = [&mut serve.upstream_token_file, &mut serve.cert, &mut serve.key, &mut serve.tokens];
        paths.extend(files.into_iter().chain(secrets).flatten().chain([&mut serve.data_dir]));
        // A name without a directory is looked up in PATH.
        paths.extend(serve.core_binary.iter_mut().filter(|path| path.components().count() > 1));
    }
    for path in paths.into_iter().filter(|path| !path.as_os_str().is_empty() && path.as_os_str() != "-") {
        *path = directory.join(&*path);
    }
}

#[cfg(test)]
mod tests {
    use super::unit::tests::shipped;
    use super::*;

    #[test]
    fn capabilities_are_ambient_and_in_the_bounding_set() {
        for (drop_in, has) in [
            ("", [true, false]),
            ("CapabilityBoundingSet=~CAP_BPF", [false, false]),
            ("AmbientCapabilities=", [false, false]),
            ("CapabilityBoundingSet=CAP_NET_BIND_SERVICE", [true, false]),
            ("CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE", [true, true]),
            ("User=0\nGroup=\nAmbientCapabilities=", [true, false]),
        ] {
            let service = Service::of(shipped(drop_in));
            assert_eq!(["CAP_BPF", "CAP_NET_BIND_SERVICE"].map(|name| service.has(name)), has, "{drop_in}");
        }
    }

    /// /dev/full stands for a clock, because a bind needs a file that exists.
    #[test]
    fn a_clock_needs_its_bind_and_its_device_rule() {
        let closed = |drop_in: &str| Service::of(shipped(drop_in)).closes_clock(Path::new("/dev/full"));
        assert!(closed("").is_some_and(|why| why.contains("add \"BindReadOnlyPaths=/dev/full\"")));
        assert_eq!(closed("BindReadOnlyPaths=-/dev/full"), None);
        let why = closed("BindReadOnlyPaths=-/dev/full\nDeviceAllow=");
        assert!(why.is_some_and(|why| why.contains("add \"DeviceAllow=char-ptp r\"")));
    }

    #[test]
    fn each_cpuset_narrows_the_one_around_it() {
        let cpus = |sets: &[Vec<usize>]| sets.iter().fold((0..8).collect(), narrowed);
        assert_eq!(cpus(&[vec![0, 1], vec![0, 1, 2, 3]]), [0, 1], "the slice limits the unit");
        assert_eq!(cpus(&[vec![0, 1], vec![4, 5]]), [0, 1]);
        assert_eq!(cpus(&[vec![6, 7, 8]]), [6, 7]);
    }

    #[test]
    fn paths_have_the_directory_and_the_variables_of_the_unit() {
        let folder = tempfile::tempdir().expect("a folder");
        let (file, variables) = (folder.path().join("sluice.toml"), folder.path().join("variables"));
        let text =
            "[ledger.serve]\ncore = \"c\"\ncert = \"$KEYS/a\"\nkey = \"$DISK/b\"\ntokens = \"$RUNTIME_DIRECTORY/c\"\n";
        fs::write(&file, text).expect("writes");
        fs::write(&variables, "# DISK=/no\nDISK=\"/a disk\"\n").expect("writes");
        let drop_in = format!("Environment=KEYS=keys DISK=/old\nEnvironmentFile={}", variables.display());
        let serve = Service::of(shipped(&drop_in)).load(&file).expect("loads").ledger.serve.expect("there");
        let paths = [Some(serve.data_dir), serve.cert, serve.key, serve.tokens].map(Option::unwrap_or_default);
        let wanted = ["/var/lib/sluice/sluice-data", "/var/lib/sluice/keys/a", "/a disk/b", "/run/sluice/c"];
        assert_eq!(paths, wanted.map(PathBuf::from));
    }
}
