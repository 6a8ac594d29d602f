//! A minimal Debian. debootstrap makes it once, in the user's cache, and each test uses a copy.
//!
//! It contains the minimal system and the packages in the package's own `Depends:`, so a missing dependency shows.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::release::debian;
use crate::{shell, tools};

/// The folder in which commands start. It contains the package and the tarball.
pub const WORK: &str = "/var/tmp";

/// With this variable, systemctl changes only files, and ignores what needs a running systemd.
const OFFLINE: &str = "SYSTEMD_OFFLINE=1";

/// Functions for all commands of a test. `eventually COMMANDS` repeats them until they succeed, for at least two minutes.
const FUNCTIONS: &str = r#"eventually() {
    set +x
    end=$(($(date +%s) + 120))
    until (eval "$1") >/run/eventually.out 2>&1; do
        [ "$(date +%s)" -le $end ] || { tail /run/eventually.out; echo "not in time: $1"; return 1; }
        sleep 0.1
    done
    set -x
}
"#;

/// A copy of the minimal Debian. The process that made the namespaces removes it. Inside of them this is impossible, because
/// /proc and /sys are mounted there.
pub struct Root {
    path: PathBuf,
    /// After a boot: a process of that system. Commands run in its namespaces.
    init: Option<u32>,
}

/// Makes the minimal Debian for this package, if it does not exist. Removes the copies of earlier runs.
pub fn prepare(package: &Path) -> Result<(), String> {
    remove_copies()?;
    let bare = made(&wanted(package)?)?;
    shell::empty_folder(&copies())?;
    // The process in the namespaces reads it.
    shell::write(&copies().join("bare"), &bare.display().to_string())
}

/// Removes the copies. Returns an error if something is still mounted there.
pub fn remove_copies() -> Result<(), String> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let copies = copies();
    match mounts.lines().any(|line| line.contains(&*copies.to_string_lossy())) {
        true => Err(format!("something is mounted below {}: unmount it", copies.display())),
        false => shell::remove_folder(&copies),
    }
}

fn copies() -> PathBuf {
    shell::target_folder().join("dist/roots")
}

/// The dependencies of the package.
fn wanted(package: &Path) -> Result<Vec<String>, String> {
    let depends = shell::output(shell::command("dpkg-deb").arg("--field").arg(package).arg("Depends"))?;
    Ok(debian::names(&depends))
}

/// The minimal Debian of this release with these packages. Makes it if it does not exist.
fn made(packages: &[String]) -> Result<PathBuf, String> {
    let suite = debian::suite()?;
    let name = format!("{suite}-{}-{}", std::env::consts::ARCH, packages.join("-"));
    let folder = tools::cache()?.join("bare-root").join(name);
    let bare = folder.join("root");
    tools::make_once(&folder, include_str!("../debian.rs"), || bootstrap(&bare, &suite, packages))?;
    Ok(bare)
}

fn bootstrap(bare: &Path, suite: &str, packages: &[String]) -> Result<(), String> {
    if shell::find("debootstrap").is_none() {
        return Err("debootstrap is missing: install it".into());
    }
    println!("install: making a minimal Debian {suite} with {}", packages.join(", "));
    let mut debootstrap = shell::command("debootstrap");
    debootstrap.args(["--variant=minbase", &format!("--include={}", packages.join(",")), suite]);
    shell::quiet(debootstrap.arg(bare).arg(debian::mirror(suite)?))?;
    // Deletes the downloaded packages. Later tests must need no mirror.
    shell::empty_folder(&bare.join("var/cache/apt/archives"))?;
    shell::empty_folder(&bare.join("var/lib/apt/lists"))?;
    // Prevents questions to the user.
    shell::write(&bare.join("etc/apt/apt.conf.d/90assume-yes"), "APT::Get::Assume-Yes \"true\";\n")
}

impl Root {
    /// Makes a new copy with the kernel's file systems. The caller has a mount namespace of its own.
    pub fn new(name: &str) -> Result<Root, String> {
        let file = copies().join("bare");
        let bare = std::fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        let path = copies().join(name);
        shell::run(shell::command("cp").args(["--archive", "--reflink=auto"]).arg(bare).arg(&path))?;
        let root = Root { path, init: None };
        for (kind, place, options) in [
            ("proc", "proc", "nosuid"),
            ("sysfs", "sys", "ro"),
            ("tmpfs", "dev/shm", "mode=1777"),
            ("tmpfs", "run", "mode=755"),
        ] {
            let place = root.path(place);
            std::fs::create_dir_all(&place).map_err(|error| format!("{}: {error}", place.display()))?;
            shell::quiet(shell::command("mount").args(["-t", kind, "-o", options, kind]).arg(place))?;
        }
        Ok(root)
    }

    /// The path of `inside` for this process.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.path.join(inside.trim_start_matches('/'))
    }

    /// From now on, commands run in the namespaces of this process.
    pub fn enter(&mut self, pid: u32) {
        self.init = Some(pid);
    }

    /// Copies files to the folder in which commands start.
    pub fn bring(&self, folder: &Path, wanted: impl Fn(&str) -> bool) -> Result<(), String> {
        for name in shell::file_names(folder)?.into_iter().filter(|name| wanted(name)) {
            let to = self.path(WORK).join(&name);
            std::fs::copy(folder.join(&name), &to).map_err(|error| format!("{}: {error}", to.display()))?;
        }
        Ok(())
    }

    /// A command in this system, with its own environment.
    pub fn command(&self, environment: &[String], words: &[&str]) -> Command {
        let mut command = match self.init {
            None => {
                let mut chroot = shell::command("chroot");
                chroot.arg(&self.path).args(["/usr/bin/env", "-i"]);
                chroot
            }
            Some(pid) => {
                let mut nsenter = shell::command("nsenter");
                nsenter.args([&format!("--target={pid}"), "--all", "--root", "--", "/usr/bin/env", "-i"]);
                nsenter
            }
        };
        command.arg(format!("--chdir={WORK}")).arg("PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        if self.init.is_none() {
            command.arg(OFFLINE);
        }
        command.args(["LC_ALL=C.UTF-8", "DEBIAN_FRONTEND=noninteractive"]).args(environment).args(words);
        command
    }

    /// Runs shell commands as root, and stops at the first failed one.
    pub fn shell(&self, commands: &str) -> Result<(), String> {
        self.output(commands).map(drop)
    }

    /// Like `shell`, and returns the standard output. An error has the end of the trace, and the service's last log lines.
    pub fn output(&self, commands: &str) -> Result<String, String> {
        let run = |script: &str| {
            let output = self.command(&[], &["/bin/sh", "-euc", script]).stdin(std::process::Stdio::null()).output();
            output.map_err(|error| format!("cannot start a shell: {error}"))
        };
        let output = run(&format!("{FUNCTIONS}set -x\n{commands}"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let log = run("journalctl --unit=sluice --no-pager --output=cat")?.stdout;
        let [trace, printed, log] = [&output.stderr, &output.stdout, &log].map(|bytes| shell::tail(bytes));
        Err(format!("failed ({}):\n{trace}\nits output:\n{printed}\nthe service's log:\n{log}", output.status))
    }

    /// Writes a program that all users can run.
    pub fn program(&self, inside: &str, text: &str) -> Result<(), String> {
        shell::write(&self.path(inside), text)?;
        self.shell(&format!("chmod 755 {inside}"))
    }
}
