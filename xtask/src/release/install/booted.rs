//! A minimal Debian that systemd has booted, as PID 1 of a process namespace. Only this tests the sandbox of the unit.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use super::root::Root;
use crate::shell;

/// Time limit for the boot. A minimal system needs about two seconds.
const BOOT_MAX: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The commands before systemd starts as PID 1. They make the root a mount, because a chroot cannot contain the sandbox's mounts,
/// and mount the file system of the control group. The variable `container` tells systemd to leave the hardware alone.
/// `dev` becomes a mount too: otherwise systemd mounts the host's devices there, and the test would change them.
const BOOT: &str = r#"
mount --rbind "$1" "$1"
cd "$1"
mount --rbind dev dev
mount -t proc proc proc
mount -t cgroup2 cgroup2 sys/fs/cgroup
pivot_root . mnt
umount -l /mnt
exec env -i container=install PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=console --show-status=no
"#;

/// A running system. Dropping this kills all its processes.
pub struct Booted {
    child: Child,
    group: PathBuf,
    log: PathBuf,
}

/// The reason why this host cannot boot a system, if there is one.
pub fn refusal() -> Option<String> {
    groups().err()
}

/// The control group (version 2) of this process.
fn groups() -> Result<PathBuf, String> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let of_kind = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        (words.get(2) == Some(&"cgroup2")).then(|| words[1].to_string())
    };
    let mount = mounts.lines().find_map(of_kind).ok_or("no cgroup2 is mounted")?;
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = own.lines().find_map(|line| line.strip_prefix("0::/")).ok_or("this process is in no cgroup2")?;
    Ok(Path::new(&mount).join(own))
}

impl Booted {
    /// Boots the system and waits until systemd has started it.
    pub fn start(root: &mut Root) -> Result<Booted, String> {
        let group = groups()?.join(format!("sluice-install-{}", std::process::id()));
        std::fs::create_dir(&group).map_err(|error| format!("{}: {error}", group.display()))?;
        let log = shell::target_folder().join("dist/systemd.log");
        let file = File::create(&log).map_err(|error| format!("{}: {error}", log.display()))?;
        let both = file.try_clone().map_err(|error| error.to_string())?;
        let mut unshare = shell::command("sh");
        unshare.args(["-euc", "echo $$ >\"$1/cgroup.procs\"; shift; exec \"$@\"", "sh"]).arg(&group);
        unshare.args(["unshare", "--pid", "--fork", "--kill-child=KILL", "--mount", "--uts", "--ipc", "--cgroup"]);
        unshare.args(["sh", "-euc", BOOT, "sh"]).arg(root.path(""));
        let child = unshare.stdin(Stdio::null()).stdout(file).stderr(both).spawn();
        let child = child.map_err(|error| format!("unshare: {error}"))?;
        let mut booted = Booted { child, group, log };
        booted.await_start(root)?;
        Ok(booted)
    }

    fn await_start(&mut self, root: &mut Root) -> Result<(), String> {
        let end = Instant::now() + BOOT_MAX;
        while Instant::now() < end {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(format!("systemd ended ({status}):\n{}", self.log()));
            }
            if let Some(pid) = self.init() {
                root.enter(pid);
                // "degraded" means that a unit failed which a minimal system does not need, such as the console.
                if root.shell("case $(systemctl is-system-running) in running | degraded) ;; *) exit 1 ;; esac").is_ok()
                {
                    return Ok(());
                }
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Err(format!("systemd did not start in {BOOT_MAX:?}:\n{}", self.log()))
    }

    /// The process ID of systemd outside of the namespace: the only child of unshare.
    fn init(&self) -> Option<u32> {
        let id = self.child.id();
        let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
        let pid = children.split_whitespace().next()?.parse().ok()?;
        // Before that, the process is the shell with the preparations.
        let comm = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        (comm.trim() == "systemd").then_some(pid)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The kernel removes the processes from the groups a moment after their end.
        for _ in 0..50 {
            remove_groups(&self.group);
            if !self.group.exists() {
                return;
            }
            std::thread::sleep(LOOK_EVERY);
        }
        eprintln!("install: {} remains: remove it with rmdir", self.group.display());
    }
}

/// Removes a group and its subgroups. The files in them belong to the kernel.
fn remove_groups(group: &Path) {
    for entry in std::fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            remove_groups(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(group);
}
