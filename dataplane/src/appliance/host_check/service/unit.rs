//! The settings of a systemd unit with its drop-ins. systemd is asked for them. If it does not answer, its files are read: without
//! D-Bus it answers only root.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use sluice_base::sys::process::spawn;
use sluice_base::text_file;

/// The directories of system units, by falling priority (systemd.unit(5), "Unit File Load Path").
const DIRECTORIES: [&str; 11] = [
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/run/systemd/transient",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/run/systemd/generator.late",
];
/// systemd's own variable for other directories.
const OTHER_DIRECTORIES: &str = "SYSTEMD_UNIT_PATH";

/// Whether this host starts units: systemd has booted it (sd_booted(3)), or the caller names their directories.
pub(super) fn host_has_units() -> bool {
    is_booted() || std::env::var_os(OTHER_DIRECTORIES).is_some()
}

fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// The assignments of each setting in their order, in the form of a unit file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Unit {
    values: BTreeMap<String, Vec<String>>,
    /// systemd gave the values; otherwise they are from the files.
    pub is_from_systemd: bool,
}

impl Unit {
    /// `None` if this host has no such unit.
    pub fn find(name: &str) -> Option<Unit> {
        if let Some(directories) = std::env::var_os(OTHER_DIRECTORIES) {
            return Unit::of_files(name, &std::env::split_paths(&directories).collect::<Vec<_>>());
        }
        match is_booted().then(|| ask(name)).flatten() {
            Some(unit) => (unit.value("LoadState") != Some("not-found")).then_some(unit),
            None => Unit::of_files(name, &DIRECTORIES.map(PathBuf::from)),
        }
    }

    /// Reads the output of `systemctl show`.
    fn of_shown(text: &str) -> Unit {
        let mut unit = Unit { is_from_systemd: true, ..Unit::default() };
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            match key {
                // "{ path=/bin/x ; argv[]=/bin/x y ; ignore_errors=no ; … }"
                "ExecStart" => {
                    let words = value.split_once("argv[]=").and_then(|(_, rest)| rest.split(" ; ").next());
                    unit.add(key, words.unwrap_or_default());
                }
                "EnvironmentFiles" => match value.strip_suffix(" (ignore_errors=yes)") {
                    Some(path) => unit.add("EnvironmentFile", &format!("-{path}")),
                    None => unit.add("EnvironmentFile", value.trim_end_matches(" (ignore_errors=no)")),
                },
                "WorkingDirectory" if value.starts_with('!') => unit.add(key, &value.replacen('!', "-", 1)),
                // systemctl prints this for a property of an unusual type, also if it is not set.
                _ if value == "[unprintable]" => {}
                _ => unit.add(key, value),
            }
        }
        unit
    }

    fn of_files(name: &str, directories: &[PathBuf]) -> Option<Unit> {
        let kind = name.rsplit('.').next()?;
        let main = directories.iter().find_map(|directory| text_file::read(&directory.join(name)).ok());
        // Of two drop-ins with one name, only the first counts. All are applied in the order of their names.
        let mut drop_ins = BTreeMap::new();
        for folder in [name, kind].iter().flat_map(|of| directories.iter().map(move |at| at.join(format!("{of}.d")))) {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                if entry.path().extension().is_some_and(|extension| extension == "conf") {
                    drop_ins.entry(entry.file_name()).or_insert_with(|| entry.path());
                }
            }
        }
        let mut unit = Unit::default();
        match &main {
            // A slice needs no file.
            None if kind != "slice" => return None,
            Some(text) if text.is_empty() => unit.add("LoadState", "masked"),
            _ => {}
        }
        for text in main.into_iter().chain(drop_ins.values().filter_map(|path| text_file::read(path).ok())) {
            unit.apply(name, &text);
        }
        Some(unit)
    }

    /// Adds the assignments of one file (systemd.syntax(7)).
    pub fn apply(&mut self, name: &str, text: &str) {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
        let mut counts = false;
        for line in joined.lines() {
            if line.starts_with('[') {
                counts = matches!(line, "[Service]" | "[Slice]");
            } else if let (true, Some((key, value))) = (counts, line.split_once('=')) {
                self.add(key.trim(), &with_specifiers(value.trim(), name));
            }
        }
    }

    fn add(&mut self, key: &str, value: &str) {
        self.values.entry(key.into()).or_default().push(value.into());
    }

    /// The assignments after the last empty one, which resets a setting.
    pub fn lines(&self, key: &str) -> &[String] {
        let all = self.values.get(key).map_or(&[][..], Vec::as_slice);
        all.rsplit(String::is_empty).next().unwrap_or_default()
    }

    /// A setting with one value.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.lines(key).last().map(String::as_str)
    }

    /// Whether a setting has any value except "no".
    pub fn is_on(&self, key: &str) -> bool {
        self.value(key).is_some_and(|value| !["no", "false", "off", "0"].contains(&value))
    }

    /// A setting with a list of words.
    pub fn words(&self, key: &str) -> Vec<String> {
        self.lines(key).iter().flat_map(|line| words(line)).collect()
    }

    /// Whether a list allows the thing that has these names. A line with `~` takes things away. `None`: there is no list.
    pub fn allows(&self, key: &str, names: &[&str]) -> Option<bool> {
        let mut allowed = self.lines(key).first()?.starts_with('~');
        for line in self.lines(key) {
            let mut listed = line.trim_start_matches('~').split_whitespace();
            // A system call can have an error number: "bpf:EPERM".
            let is_named =
                |word: &str, name: &str| word.split(':').next().is_some_and(|w| w.eq_ignore_ascii_case(name));
            if listed.any(|word| names.iter().any(|name| is_named(word, name))) {
                allowed = !line.starts_with('~');
            }
        }
        Some(allowed)
    }

    /// Whether a set of capabilities has this one. An empty assignment is the empty set. `None`: the unit does not name the set.
    pub fn has_capability(&self, key: &str, name: &str) -> Option<bool> {
        self.values.contains_key(key).then(|| self.allows(key, &[name]).unwrap_or(false))
    }

    /// A limit in bytes or as a count; of `soft:hard`, the second. `u64::MAX`: no limit.
    pub fn limit(&self, key: &str) -> Option<u64> {
        let text = self.value(key)?.rsplit(':').next()?;
        if text == "infinity" {
            return Some(u64::MAX);
        }
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let power = ["", "K", "M", "G", "T"].iter().position(|unit| *unit == &text[digits.len()..])?;
        Some((digits.parse::<f64>().ok()? * (1_u64 << (10 * power)) as f64) as u64)
    }
}

/// `None` if systemd does not answer.
fn ask(name: &str) -> Option<Unit> {
    let mut systemctl = spawn::command("systemctl");
    let output = systemctl.args(["show", "--no-pager", "--", name]).stdin(Stdio::null()).output().ok()?;
    let mut unit = Unit::of_shown(&String::from_utf8_lossy(&output.stdout));
    // systemctl leaves out empty values, and a unit always has this set.
    unit.values.entry("CapabilityBoundingSet".into()).or_default();
    (output.status.success() && unit.value("LoadState").is_some()).then_some(unit)
}

/// Replaces the specifiers that name a directory or the unit (systemd.unit(5), "Specifiers").
fn with_specifiers(value: &str, name: &str) -> String {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let known = [
        ("%S", "/var/lib"),
        ("%t", "/run"),
        ("%C", "/var/cache"),
        ("%L", "/var/log"),
        ("%E", "/etc"),
        ("%n", name),
        ("%N", stem),
        ("%p", stem),
    ];
    let replaced = |part: &str| known.iter().fold(part.to_string(), |part, (from, to)| part.replace(from, to));
    value.split("%%").map(replaced).collect::<Vec<_>>().join("%")
}

/// Splits at spaces outside of quotes, and removes the quotes.
pub(super) fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.extend(characters.next()),
            '"' | '\'' if quote.is_none() => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ if character.is_whitespace() && quote.is_none() => words.push(std::mem::take(&mut word)),
            _ => word.push(character),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The unit of the package with one drop-in.
    pub fn shipped(drop_in: &str) -> Unit {
        let mut unit = Unit::default();
        unit.apply("sluice.service", include_str!("../../../../../deploy/systemd/sluice.service"));
        unit.apply("sluice.service", &format!("[Service]\n{drop_in}"));
        unit
    }

    #[test]
    fn lists_are_merged_as_systemd_does() {
        let ring = include_str!("../../../../../deploy/systemd/sluice.service.d/20-ring.conf.example");
        for (drop_in, capability, call, family) in [
            ("", true, true, true),
            (ring, false, false, false),
            ("CapabilityBoundingSet=~CAP_BPF\nSystemCallFilter=~bpf:EPERM", false, false, true),
            ("CapabilityBoundingSet=CAP_CHOWN\nRestrictAddressFamilies=~AF_XDP", true, true, false),
            ("CapabilityBoundingSet=\nCapabilityBoundingSet=~CAP_CHOWN\nSystemCallFilter=", true, true, true),
        ] {
            let unit = shipped(drop_in);
            let found = (
                unit.has_capability("CapabilityBoundingSet", "CAP_BPF"),
                unit.allows("SystemCallFilter", &["bpf"]).unwrap_or(true),
                unit.allows("RestrictAddressFamilies", &["AF_XDP"]).unwrap_or(true),
            );
            assert_eq!(found, (Some(capability), call, family), "{drop_in}");
        }
    }

    #[test]
    fn values_have_units_quotes_and_specifiers() {
        let unit = shipped(
            "LimitNOFILE=100:200\nMemoryMax=1.5G\nReadWritePaths=\nReadWritePaths=\"/a b\" \\\n# no\n -%t/c%%S",
        );
        assert_eq!(unit.value("WorkingDirectory"), Some("/var/lib/sluice"));
        let limits = ["LimitNOFILE", "MemoryMax", "LimitMEMLOCK", "LimitAS"].map(|key| unit.limit(key));
        assert_eq!(limits, [Some(200), Some(3 << 29), Some(u64::MAX), None]);
        assert_eq!(unit.words("ReadWritePaths"), ["/a b", "-/run/c%S"]);
    }

    #[test]
    fn the_output_of_systemctl_becomes_the_form_of_a_file() {
        let unit = Unit::of_shown(
            "ExecStart={ path=/usr/bin/sluice ; argv[]=/usr/bin/sluice run /etc/s.toml ; ignore_errors=no ; pid=0 }\n\
             EnvironmentFiles=/etc/a (ignore_errors=yes)\nEnvironmentFiles=/etc/b (ignore_errors=no)\n\
             WorkingDirectory=!/srv\nRestrictAddressFamilies=~\nAmbientCapabilities=cap_net_raw cap_bpf\n",
        );
        assert_eq!(unit.words("ExecStart"), ["/usr/bin/sluice", "run", "/etc/s.toml"]);
        assert_eq!(unit.lines("EnvironmentFile"), ["-/etc/a", "/etc/b"]);
        assert_eq!(unit.value("WorkingDirectory"), Some("-/srv"));
        assert_eq!(unit.allows("RestrictAddressFamilies", &["AF_XDP"]), Some(true));
        assert_eq!(unit.has_capability("AmbientCapabilities", "CAP_BPF"), Some(true));
    }

    #[test]
    fn drop_ins_count_by_name_and_the_first_directory_wins() {
        let folder = tempfile::tempdir().expect("a folder");
        let directories = ["etc", "lib"].map(|name| folder.path().join(name));
        assert_eq!(Unit::of_files("x.service", &directories), None);
        for (name, user) in [
            ("lib/x.service", "main"),
            ("etc/x.service.d/20.conf", "second"),
            ("lib/x.service.d/20.conf", "replaced"),
            ("lib/service.d/10.conf", "first"),
            ("etc/x.service.d/30.conf.example", "no drop-in"),
        ] {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("makes");
            fs::write(path, format!("[Unit]\nUser=no\n[Service]\nUser = {user}\n")).expect("writes");
        }
        let unit = Unit::of_files("x.service", &directories).expect("there");
        assert_eq!(unit.lines("User"), ["main", "first", "second"]);
    }
}
