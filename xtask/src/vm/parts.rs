//! The parts of a guest: QEMU, a disk with Debian, and kernels. Each is made once from Debian's packages, and stays in the cache.

use std::path::{Path, PathBuf};

use super::archive::Archive;
use crate::release::debian;
use crate::{shell, tools};

/// The guest's packages: systemd, the tools of the manual, and the libraries of a sluice with all features.
const PACKAGES: &str = "systemd,udev,dbus,mount,iproute2,ethtool,procps,mawk,libelf1,libpcap0.8,zlib1g";

/// Runs the host's scripts, one after the other. Each ends with a zero byte. The answer is its output and its exit code.
const AGENT: &str = r#"#!/bin/bash
exec 3<>/dev/virtio-ports/host
while IFS= read -r -d '' -u 3 script; do
    (set -eo pipefail; eval "$script") >&3 2>&1 </dev/null 3>&-
    printf '\0%d\0' $? >&3
done
"#;

const AGENT_UNIT: &str = "\
[Unit]
Requires=dev-virtio\\x2dports-host.device
After=dev-virtio\\x2dports-host.device
[Service]
ExecStart=/usr/local/sbin/agent
Environment=SYSTEMD_PAGER= DEBIAN_FRONTEND=noninteractive
";

/// Units that only cost time in an emulated guest.
const MASKED: [&str; 5] =
    ["getty.target", "timers.target", "ldconfig.service", "systemd-hwdb-update.service", "systemd-logind.service"];

/// The modules of a guest: disk, port to the host, `ss --xdp`, VLANs, and the NICs. A kernel can have some of them built in.
const MODULES: [&str; 12] = [
    "virtio_pci",
    "virtio_blk",
    "virtio_console",
    "crc32c_generic",
    "ext4",
    "autofs4",
    "xsk_diag",
    "8021q",
    "igb",
    "virtio_net",
    "vmxnet3",
    "e1000e",
];

/// Modules that load only with `extra_modules=1` on the kernel's command line, so other guests do not wait for them.
const EXTRA_MODULES: [&str; 1] = ["bonding"];

/// The first process. The names of the modules are in the order in which they load.
/// On a busy host, systemd's 90 s are too short for the agent's port.
const INIT: &str = "\
#!/busybox sh
/busybox mount -t devtmpfs dev /dev
for module in /modules/* ${extra_modules:+/extra/*}; do /busybox insmod $module; done
until [ -b /dev/vda ]; do /busybox sleep 0.1; done
/busybox mount -t ext4 /dev/vda /disk
for limit in DefaultDeviceTimeoutSec DefaultTimeoutStartSec; do echo $limit=400; done >>/disk/etc/systemd/system.conf
/busybox mount --move /dev /disk/dev
exec /busybox switch_root /disk /lib/systemd/systemd
";

/// A kernel of Debian.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kernel {
    /// The oldest that the README names.
    Oldest,
    /// That of the release before the stable one.
    Previous,
    /// That of Debian's stable release.
    Stable,
    Newest,
}

impl Kernel {
    fn suite(self) -> &'static str {
        match self {
            Kernel::Oldest => "bullseye",
            Kernel::Previous => "bookworm",
            Kernel::Stable => "trixie",
            Kernel::Newest => "trixie-backports",
        }
    }

    /// The folder with `vmlinuz` and `initrd`. With `update`, asks the mirror whether the suite has a newer kernel.
    pub fn folder(self, update: bool) -> Result<PathBuf, String> {
        let name = format!("kernel-{}", self.suite());
        if update {
            let folder = tools::cache()?.join("vm").join(&name);
            let newest = self.image(&Archive::open(self.suite())?)?;
            if shell::read(&folder.join("package")) != Ok(newest) {
                shell::remove_folder(&folder)?;
            }
        }
        made(&name, |to| {
            let archive = Archive::open(self.suite())?;
            kernel(&archive, &self.image(&archive)?, to)
        })
    }

    /// The name of the package with the suite's newest kernel.
    fn image(self, archive: &Archive) -> Result<String, String> {
        let depends = archive.depends(&format!("linux-image-amd64/{}", self.suite()))?;
        let image = depends.into_iter().find(|name| name.starts_with("linux-image-"));
        image.ok_or_else(|| format!("linux-image-amd64 of {} names no kernel", self.suite()))
    }
}

/// The folder below which QEMU and its libraries are unpacked.
pub fn qemu() -> Result<PathBuf, String> {
    let suite = debian::suite()?;
    made(&format!("qemu-{suite}"), |to| {
        // QEMU has igb since 8.0, and Debian 12 has 7.2.
        let from = if suite == "bookworm" { "bookworm-backports" } else { &suite };
        let packages = ["qemu-system-x86", "qemu-system-common", "qemu-system-data", "seabios"];
        Archive::open(from)?.unpack_with_libraries(&packages.map(|name| format!("{name}/{from}")), to)
    })
}

/// The guest's disk. It has the release of this host, so a program that was built here runs there.
pub fn disk() -> Result<PathBuf, String> {
    let suite = debian::suite()?;
    let folder = made(&format!("disk-{suite}"), |to| {
        let root = to.join("root");
        let mut mmdebstrap = shell::command("mmdebstrap");
        mmdebstrap.args(["--variant=essential", &format!("--include={PACKAGES}"), &suite]).arg(&root);
        shell::quiet(mmdebstrap.arg(format!("deb {} {suite} main", debian::mirror(&suite)?)))?;
        program(&root.join("usr/local/sbin/agent"), AGENT)?;
        shell::write(&root.join("etc/systemd/system/agent.service"), AGENT_UNIT)?;
        let systemctl = |words: &[&str]| shell::quiet(shell::command("chroot").arg(&root).arg("systemctl").args(words));
        systemctl(&["add-wants", "multi-user.target", "agent.service"])?;
        systemctl(&[&["mask"][..], &MASKED].concat())?;
        shell::write(&root.join("etc/hostname"), "guest\n")?;
        // mmdebstrap copies the host's name servers. The guest has no network besides the tests.
        shell::write(&root.join("etc/resolv.conf"), "")?;
        // Without an id systemd takes each boot for the first one, and sets up all units.
        shell::write(&root.join("etc/machine-id"), &format!("{:032x}\n", 1))?;
        shell::quiet(shell::command("mkfs.ext4").arg("-d").arg(&root).arg(to.join("disk")).arg("4G"))?;
        shell::remove_folder(&root)
    })?;
    Ok(folder.join("disk"))
}

/// A folder of the cache. If it is missing or its recipe has changed, `make` fills it.
fn made(name: &str, make: impl FnOnce(&Path) -> Result<(), String>) -> Result<PathBuf, String> {
    let folder = tools::cache()?.join("vm").join(name);
    tools::make_once(&folder, concat!(include_str!("archive.rs"), include_str!("../release/debian.rs")), || {
        println!("vm: making {}", folder.display());
        make(&folder)
    })?;
    Ok(folder)
}

fn program(path: &Path, text: &str) -> Result<(), String> {
    shell::write(path, text)?;
    shell::quiet(shell::command("chmod").arg("755").arg(path))
}

/// Writes `vmlinuz` and `initrd` of the package `image`.
fn kernel(archive: &Archive, image: &str, to: &Path) -> Result<(), String> {
    let (tree, initrd) = (to.join("tree"), to.join("files"));
    // Newer kernels have their files in two more packages.
    let mut packages = archive.depends(image)?;
    packages.retain(|name| name.starts_with("linux-binary-") || name.starts_with("linux-modules-"));
    packages.extend([image.to_string(), format!("busybox-static/{}", archive.release)]);
    archive.unpack(&packages, &tree)?;
    let files = shell::output(shell::command("find").arg(&tree).args(["-type", "f"]))?;
    let files: Vec<&Path> = files.lines().map(Path::new).collect();
    for folder in ["dev", "disk", "modules", "extra"] {
        shell::empty_folder(&initrd.join(folder))?;
    }
    for (start, copy) in [("vmlinuz", to.join("vmlinuz")), ("busybox", initrd.join("busybox"))] {
        // Scripts and manual pages have similar names.
        let named = files.iter().filter(|file| file_name(file).starts_with(start));
        let file = named.max_by_key(|file| file.metadata().map_or(0, |file| file.len()));
        let file = file.ok_or_else(|| format!("the packages of {image} have no {start}"))?;
        std::fs::copy(file, &copy).map_err(|error| format!("{}: {error}", copy.display()))?;
    }
    let mut modules = Vec::new();
    for name in MODULES {
        add_module(name, &files, &mut modules)?;
    }
    let usual = modules.len();
    for name in EXTRA_MODULES {
        add_module(name, &files, &mut modules)?;
    }
    for (at, module) in modules.iter().enumerate() {
        let folder = if at < usual { "modules" } else { "extra" };
        let plain = initrd.join(format!("{folder}/{at:02}-{}", file_name(module).trim_end_matches(".xz")));
        let plain = std::fs::File::create(&plain).map_err(|error| format!("{}: {error}", plain.display()))?;
        shell::quiet(shell::command("xzcat").arg("--force").arg(module).stdout(plain))?;
    }
    program(&initrd.join("init"), INIT)?;
    let pack = "find . | cpio --create --format=newc --quiet >../initrd";
    shell::quiet(shell::command("sh").args(["-c", pack]).current_dir(&initrd))?;
    shell::remove_folder(&tree)?;
    shell::remove_folder(&initrd)?;
    shell::write(&to.join("package"), image)
}

/// Adds a module behind those that it needs.
fn add_module<'a>(name: &str, files: &[&'a Path], order: &mut Vec<&'a Path>) -> Result<(), String> {
    let wanted = format!("{}.ko", name.replace('-', "_"));
    let file = files.iter().find(|file| file_name(file).replace('-', "_").trim_end_matches(".xz") == wanted);
    let Some(file) = file.filter(|file| !order.contains(file)) else { return Ok(()) };
    let depends = shell::output(shell::command("modinfo").args(["--field", "depends"]).arg(file))?;
    for needed in depends.trim().split(',').filter(|needed| !needed.is_empty()) {
        add_module(needed, files, order)?;
    }
    order.push(file);
    Ok(())
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
