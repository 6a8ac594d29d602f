//! The file system as a unit sees it: hidden paths, read-only paths and devices (systemd.exec(5), "Sandboxing").

use std::path::{Path, PathBuf};

use super::unit::{self, Unit};

const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
/// `PrivateDevices=` takes these over from the host (`mount_private_dev` in systemd's namespace.c).
const KEPT_DEVICES: [&str; 8] = ["shm", "hugepages", "mqueue", "pts", "null", "zero", "random", "urandom"];
/// Settings with directories that systemd creates for the unit's user: name, parent, variable.
const MANAGED: [(&str, &str, &str); 4] = [
    ("StateDirectory", "/var/lib", "STATE_DIRECTORY"),
    ("RuntimeDirectory", "/run", "RUNTIME_DIRECTORY"),
    ("CacheDirectory", "/var/cache", "CACHE_DIRECTORY"),
    ("LogsDirectory", "/var/log", "LOGS_DIRECTORY"),
];

/// The effect of the sandbox on one path, with the setting that causes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Access {
    Open,
    ReadOnly(&'static str),
    Hidden(&'static str),
}

/// Rules for directory trees. `None` lifts the rule of a directory above.
#[derive(Clone, Debug, Default)]
struct Rules(Vec<(PathBuf, Option<&'static str>)>);

impl Rules {
    fn add(&mut self, paths: impl IntoIterator<Item = impl AsRef<Path>>, setting: Option<&'static str>) {
        self.0.extend(paths.into_iter().map(|path| (resolved(path.as_ref()), setting)));
    }

    /// The deepest rule counts. Of two for one path, the later one counts.
    fn of(&self, path: &Path) -> Option<&'static str> {
        let above = self.0.iter().filter(|(tree, _)| path.starts_with(tree));
        above.max_by_key(|(tree, _)| tree.components().count())?.1
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sandbox {
    /// No other setting opens these again (`drop_inaccessible` in namespace.c).
    inaccessible: Rules,
    /// A new file system covers these. Only a bind mount shows a part of the host again.
    covered: Rules,
    read_only: Rules,
    /// Directories that systemd creates, each with its variable.
    pub managed: Vec<(PathBuf, &'static str)>,
    /// Paths that a setting requires but does not find. systemd then ends the start with status 226/NAMESPACE.
    pub missing: Vec<(&'static str, PathBuf)>,
    /// The paths of `ReadWritePaths=` without a `-`. The unit starts only while they exist.
    pub required: Vec<PathBuf>,
    /// The lines of `DeviceAllow=`; `None`: all devices are allowed.
    devices: Option<Vec<String>>,
}

impl Sandbox {
    pub fn of(unit: &Unit) -> Sandbox {
        let mut sandbox = Sandbox::default();
        sandbox.protect(unit);
        for (key, parent, variable) in MANAGED {
            // "name:link"
            let place = |word: &String| Path::new(parent).join(word.split(':').next().unwrap_or_default());
            sandbox.managed.extend(unit.words(key).iter().map(|word| (place(word), variable)));
        }
        sandbox.read_only.add(sandbox.managed.iter().map(|(path, _)| path), None);
        for (key, read_only) in [("BindPaths", None), ("BindReadOnlyPaths", Some("BindReadOnlyPaths="))] {
            let paths = sandbox.listed(unit, key);
            sandbox.covered.add(&paths, None);
            sandbox.read_only.add(&paths, read_only);
        }
        let paths = sandbox.listed(unit, "ReadWritePaths");
        sandbox.read_only.add(paths, None);
        let required = unit.words("ReadWritePaths").into_iter().filter(|word| !word.starts_with('-'));
        sandbox.required = required.map(|word| word.trim_start_matches('+').into()).collect();
        let paths = sandbox.listed(unit, "ReadOnlyPaths");
        sandbox.read_only.add(paths, Some("ReadOnlyPaths="));
        let paths = sandbox.listed(unit, "InaccessiblePaths");
        sandbox.inaccessible.add(paths, Some("InaccessiblePaths="));
        // systemd.resource-control(5): with the policy "auto", the first DeviceAllow= closes all other devices.
        let allowed = unit.lines("DeviceAllow");
        let is_closed = unit.is_on("PrivateDevices") || unit.value("DevicePolicy").is_some_and(|word| word != "auto");
        sandbox.devices = (is_closed || !allowed.is_empty()).then(|| allowed.to_vec());
        sandbox
    }

    /// The settings that name no path.
    fn protect(&mut self, unit: &Unit) {
        let system = ["/usr", "/boot", "/efi"];
        match unit.value("ProtectSystem").filter(|_| unit.is_on("ProtectSystem")) {
            None => {}
            Some("strict") => {
                self.read_only.add(["/"], Some("ProtectSystem=strict"));
                self.read_only.add(["/dev", "/proc", "/sys"].iter().chain(&HOMES), None);
            }
            Some("full") => self.read_only.add(system.iter().chain(&["/etc"]), Some("ProtectSystem=full")),
            Some(_) => self.read_only.add(system, Some("ProtectSystem=yes")),
        }
        match unit.value("ProtectHome").filter(|_| unit.is_on("ProtectHome")) {
            None => {}
            Some("read-only") => self.read_only.add(HOMES, Some("ProtectHome=read-only")),
            Some("tmpfs") => self.covered.add(HOMES, Some("ProtectHome=tmpfs")),
            Some(_) => self.inaccessible.add(HOMES, Some("ProtectHome=yes")),
        }
        if unit.is_on("PrivateTmp") {
            self.covered.add(["/tmp", "/var/tmp"], Some("PrivateTmp=yes"));
        }
        if unit.is_on("PrivateDevices") {
            self.covered.add(["/dev"], Some("PrivateDevices=yes"));
            self.covered.add(KEPT_DEVICES.map(|name| Path::new("/dev").join(name)), None);
        }
    }

    /// The paths of a setting that take effect. A path with `-` may be missing.
    fn listed(&mut self, unit: &Unit, key: &'static str) -> Vec<PathBuf> {
        let is_bind = key.starts_with("Bind");
        let mut paths = Vec::new();
        for word in unit.words(key) {
            let word_path = word.trim_start_matches(['-', '+']);
            let (path, target) = if is_bind { bind_of(word_path) } else { (word_path, word_path) };
            let (is_moved, path) = (path != target, PathBuf::from(path));
            let is_covered = !is_bind && self.covered.of(&resolved(&path)).is_some();
            // The caller may be unable to look there.
            let exists = path.try_exists().unwrap_or(true) || self.managed.iter().any(|(made, _)| *made == path);
            if exists && !is_covered {
                paths.extend((!is_moved).then_some(path));
            } else if !word.starts_with('-') && self.inaccessible.of(&path).is_none() {
                self.missing.push((key, path));
            }
        }
        paths
    }

    pub fn access(&self, path: &Path) -> Access {
        let real = resolved(path);
        let hidden = |path: &Path| self.inaccessible.of(path).or_else(|| self.covered.of(path));
        match (hidden(path).or_else(|| hidden(&real)), self.read_only.of(&real)) {
            (Some(setting), _) => Access::Hidden(setting),
            (None, Some(setting)) => Access::ReadOnly(setting),
            (None, None) => Access::Open,
        }
    }

    /// Whether the control group lets the unit read a character device of this class in /proc/devices.
    pub fn may_read_device(&self, device: &Path, class: &str) -> bool {
        let Some(lines) = &self.devices else { return true };
        let class = format!("char-{class}");
        lines.iter().map(|line| unit::words(line)).any(|words| {
            let Some(name) = words.first() else { return false };
            let of_class = name.strip_suffix('*').map_or(*name == class, |start| class.starts_with(start));
            (of_class || resolved(Path::new(name)) == device) && words.get(1).is_none_or(|modes| modes.contains('r'))
        })
    }
}

/// Source and target of `source[:target[:options]]`.
pub(super) fn bind_of(word: &str) -> (&str, &str) {
    let mut parts = word.split(':');
    let source = parts.next().unwrap_or_default();
    (source, parts.next().unwrap_or(source))
}

/// The path without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let real = |at: &Path| Some(at.canonicalize().ok()?.join(path.strip_prefix(at).ok()?).components().collect());
    path.ancestors().find_map(real).unwrap_or_else(|| path.into())
}

#[cfg(test)]
mod tests {
    use super::super::unit::tests::shipped;
    use super::Access::{Hidden, Open, ReadOnly};
    use super::*;

    #[test]
    fn each_setting_closes_or_opens_its_paths() {
        let strict = ReadOnly("ProtectSystem=strict");
        for (drop_in, path, access) in [
            ("", "/var/lib/sluice/main", Open),
            ("", "/var/lib/sluice2", strict),
            ("", "/run/sluice/ring", Open),
            ("", "/dev/shm/ring", Open),
            ("", "/etc/sluice/a.key", strict),
            ("", "/run/user/0/a.key", Hidden("ProtectHome=yes")),
            ("", "/var/tmp/store", Hidden("PrivateTmp=yes")),
            ("ReadWritePaths=/var", "/var/store", Open),
            ("ReadWritePaths=/var\nReadWritePaths=", "/var/store", strict),
            ("ReadWritePaths=-/no-such-disk", "/no-such-disk/store", strict),
            ("ReadWritePaths=/\nReadOnlyPaths=/var", "/var/store", ReadOnly("ReadOnlyPaths=")),
            ("ReadWritePaths=/home", "/home", Hidden("ProtectHome=yes")),
            ("ProtectHome=no", "/home", Open),
            ("ProtectSystem=full", "/var/store", Open),
            ("BindPaths=/var/tmp", "/var/tmp/store", Open),
            ("InaccessiblePaths=/etc", "/etc/a.key", Hidden("InaccessiblePaths=")),
            ("PrivateDevices=yes", "/dev/sda", Hidden("PrivateDevices=yes")),
        ] {
            assert_eq!(Sandbox::of(&shipped(drop_in)).access(Path::new(path)), access, "{drop_in}: {path}");
        }
    }

    #[test]
    fn a_link_leads_into_the_rules_of_its_target() {
        let folder = tempfile::tempdir().expect("a folder");
        std::os::unix::fs::symlink("/etc", folder.path().join("link")).expect("links");
        let unit = shipped(&format!("PrivateTmp=no\nProtectHome=no\nReadWritePaths={}", folder.path().display()));
        let access = |name: &str| Sandbox::of(&unit).access(&folder.path().join(name));
        assert_eq!((access("store"), access("link/store")), (Open, ReadOnly("ProtectSystem=strict")));
    }

    #[test]
    fn a_missing_path_without_a_dash_stops_the_start() {
        let sandbox = Sandbox::of(&shipped("ReadWritePaths=/no-such-disk -/nor-this /var/lib/sluice"));
        assert_eq!(sandbox.missing, [("ReadWritePaths", PathBuf::from("/no-such-disk"))]);
    }

    #[test]
    fn a_device_needs_its_line() {
        for (lines, allowed) in [
            ("PrivateDevices=no\nDevicePolicy=auto", true),
            ("PrivateDevices=yes", false),
            ("PrivateDevices=no\nDevicePolicy=auto\nDeviceAllow=char-rtc r", false),
            ("DevicePolicy=closed\nDeviceAllow=char-ptp r", true),
            ("DevicePolicy=closed\nDeviceAllow=char-ptp w", false),
            ("DevicePolicy=closed\nDeviceAllow=/dev/ptp77", true),
        ] {
            let sandbox = Sandbox::of(&shipped(&format!("DeviceAllow=\n{lines}")));
            assert_eq!(sandbox.may_read_device(Path::new("/dev/ptp77"), "ptp"), allowed, "{lines}");
        }
    }
}
