//! `cargo xtask setup`: shows which packages this host lacks, and installs them. The other commands install their own packages in
//! the same way.
//!
//! On Debian and Ubuntu it uses apt-get, as root or with a sudo that needs no password. Elsewhere it prints the command. It looks
//! only for the files that a package installs, so it takes milliseconds if nothing is missing.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{shell, tools};

/// The purposes of packages. Each command names its groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// To build the product. Without these packages nothing works. Without the others, some tests are skipped.
    Build,
    /// To make virtual networks, as root.
    Network,
    /// The tests of `cargo xtask verify`.
    Verify,
    /// To make a Debian package and an RPM, and to install them on a minimal Debian.
    Package,
    /// To make the OCI image.
    Image,
    /// To make an emulated host with real NIC drivers.
    Guest,
    /// To build the XDP program again. `cargo build` does not need this: the built program is committed.
    Xdp,
    /// To count instructions.
    Instructions,
    /// For single commands.
    Other,
}

/// Groups of `cargo xtask verify`.
pub const VERIFY: &[Group] = &[Group::Build, Group::Network, Group::Verify, Group::Package, Group::Guest, Group::Xdp];
/// All groups.
pub const ALL: &[Group] = &[
    Group::Build,
    Group::Network,
    Group::Verify,
    Group::Package,
    Group::Image,
    Group::Guest,
    Group::Xdp,
    Group::Instructions,
    Group::Other,
];

/// What shows that a package is installed.
enum Probe {
    /// A program of this name.
    Program(&'static str),
    /// One of these files.
    File(&'static [&'static str]),
}

/// A Debian package that the project needs.
struct Need {
    group: Group,
    package: &'static str,
    probe: Probe,
    why: &'static str,
}

const fn need(group: Group, package: &'static str, probe: Probe, why: &'static str) -> Need {
    Need { group, package, probe, why }
}

/// The configure script of libxdp needs gcc, clang, llc, m4, pkg-config, make and the headers of libelf, zlib and libpcap. (On a
/// host that has built it before, a missing one may not show: the result is in cargo's registry.)
///
/// The group `Xdp` is the compiler for the XDP program, if Debian has one. Elsewhere, nightly Rust with rust-src does the
/// same.
const NEEDS: &[Need] = &[
    need(Group::Build, "gcc", Probe::Program("cc"), "links every program, builds libxdp (sockets for fast capture)"),
    need(Group::Build, "clang", Probe::Program("clang"), "builds libxdp"),
    need(Group::Build, "llvm", Probe::Program("llc"), "builds libxdp"),
    need(Group::Build, "libelf-dev", Probe::File(&["/usr/include/libelf.h"]), "builds libxdp"),
    need(Group::Build, "zlib1g-dev", Probe::File(&["/usr/include/zlib.h"]), "builds libxdp"),
    need(Group::Build, "libpcap-dev", Probe::File(&["/usr/include/pcap/pcap.h"]), "builds libxdp"),
    need(Group::Build, "m4", Probe::Program("m4"), "builds libxdp"),
    need(Group::Build, "pkg-config", Probe::Program("pkg-config"), "builds libxdp"),
    need(Group::Build, "make", Probe::Program("make"), "builds libxdp"),
    need(Group::Network, "iproute2", Probe::Program("ip"), "makes virtual networks"),
    need(Group::Verify, "g++", Probe::Program("c++"), "tests of the C++ readers"),
    need(Group::Verify, "cmake", Probe::Program("cmake"), "tests of the package for C and C++ programs"),
    need(Group::Verify, "python3-venv", Probe::Program("python3"), "tests of the Python package"),
    need(Group::Verify, "ethtool", Probe::Program("ethtool"), "tests of network cards' settings"),
    need(Group::Verify, "tcpdump", Probe::Program("tcpdump"), "tests of capture"),
    need(Group::Verify, "nftables", Probe::Program("nft"), "tests of lost packets"),
    need(Group::Verify, "libcap2-bin", Probe::Program("setcap"), "tests of privileges"),
    need(Group::Verify, "tshark", Probe::Program("tshark"), "reads exported captures in a test"),
    need(Group::Verify, "haproxy", Probe::Program("haproxy"), "a test of ledgers behind a load balancer"),
    need(Group::Verify, "chromium", Probe::Program("chromium"), "tests of the status page"),
    need(Group::Verify, "tzdata", Probe::File(&["/usr/share/zoneinfo/America"]), "tests of trading hours"),
    need(Group::Verify, "btrfs-progs", Probe::Program("mkfs.btrfs"), "a test of a store on btrfs"),
    need(Group::Verify, "tmux", Probe::Program("tmux"), "tests of \"sluice top\""),
    need(Group::Package, "dpkg-dev", Probe::Program("dpkg-shlibdeps"), "makes the Debian package"),
    need(
        Group::Package,
        "debootstrap",
        Probe::Program("debootstrap"),
        "makes the minimal Debian of the installation test",
    ),
    need(Group::Package, "openssl", Probe::Program("openssl"), "makes the certificates of tests"),
    need(Group::Package, "rpm", Probe::Program("rpmbuild"), "makes the RPM"),
    need(Group::Image, "buildah", Probe::Program("buildah"), "makes the image"),
    need(Group::Image, "busybox-static", Probe::File(&["/usr/share/doc/busybox-static"]), "the image's shell"),
    need(Group::Image, "ca-certificates", Probe::File(&["/usr/share/ca-certificates"]), "the image's certificates"),
    need(Group::Image, "tzdata", Probe::File(&["/usr/share/zoneinfo/America"]), "the image's time zones"),
    need(Group::Guest, "mmdebstrap", Probe::Program("mmdebstrap"), "makes the Debian of the emulated host"),
    need(
        Group::Network,
        "e2fsprogs",
        Probe::Program("mkfs.ext4"),
        "makes the disks of a test and of the emulated host",
    ),
    need(Group::Guest, "kmod", Probe::Program("modinfo"), "chooses the drivers of the emulated host"),
    need(Group::Guest, "xz-utils", Probe::Program("xzcat"), "unpacks the drivers of the emulated host"),
    need(Group::Guest, "cpio", Probe::Program("cpio"), "packs the drivers of the emulated host"),
    need(Group::Xdp, "rustc-web", Probe::File(&["/usr/bin/rustc"]), "builds the XDP program again"),
    need(Group::Xdp, "rust-web-clippy", Probe::File(&["/usr/bin/clippy-driver"]), "checks the XDP program"),
    need(Group::Xdp, "cargo-web", Probe::File(&["/usr/bin/cargo"]), "builds the XDP program again"),
    need(
        Group::Xdp,
        "rust-web-src",
        Probe::File(&["/usr/lib/rustlib/src/rust/library/Cargo.lock"]),
        "builds the XDP program again",
    ),
    need(
        Group::Xdp,
        "llvm-22",
        Probe::File(&["/usr/bin/llc-22", "/usr/lib/llvm-22/bin/llc"]),
        "builds the XDP program again",
    ),
    need(Group::Instructions, "valgrind", Probe::Program("valgrind"), "counts for \"cargo xtask bench instructions\""),
    need(Group::Other, "fio", Probe::Program("fio"), "measures the disk for \"cargo xtask bench figures\""),
    need(
        Group::Verify,
        "curl",
        Probe::Program("curl"),
        "reads a data lake in a test, downloads for \"cargo xtask fetch\"",
    ),
];

#[derive(clap::Args)]
pub struct Args {
    /// Install only the packages for this command.
    command: Option<For>,
}

/// Commands with packages of their own.
#[derive(Clone, Copy, clap::ValueEnum)]
enum For {
    Demo,
    Test,
    Verify,
}

pub fn run(args: Args) -> Result<(), String> {
    if !matches!(args.command, Some(For::Demo)) {
        components()?;
    }
    ensure(match args.command {
        Some(For::Demo) => &[Group::Build, Group::Network],
        Some(For::Test) => &[Group::Build],
        Some(For::Verify) => VERIFY,
        None => ALL,
    })?;
    println!("setup: nothing is missing");
    Ok(())
}

/// Installs the missing packages of these groups. Prints nothing if none is missing.
pub fn ensure(groups: &[Group]) -> Result<(), String> {
    let missing = missing(groups);
    if !missing.is_empty() {
        packages(&missing)?;
    }
    if groups.contains(&Group::Verify) {
        crate::checks::page::ensure();
        crate::checks::s3::ensure();
        if let Err(reason) = unpack("nginx", None) {
            println!("setup: continuing without nginx. Skipped: a test of ledgers behind it: {reason}");
        }
        // Debian 12 has no package for the tool alone.
        if let Err(reason) = unpack("promtool", Some("prometheus")) {
            println!("setup: continuing without promtool. Skipped: the tests of the alerts: {reason}");
        }
    }
    Ok(())
}

/// Unpacks Debian's package of a program, or else `other_package`, below the target folder. An installation would start a server.
fn unpack(program: &str, other_package: Option<&str>) -> Result<(), String> {
    if shell::find(program).is_some() {
        return Ok(());
    }
    let folder = shell::target_folder().join(program);
    tools::make_once(&folder, "", || {
        println!("setup: unpacking {program} for the tests");
        let download = |package| shell::quiet(apt(&[], &["download", package]).current_dir(&folder));
        let either = || download(program).or_else(|reason| download(other_package.ok_or(reason)?));
        if let Err(reason) = either() {
            shell::quiet(&mut apt(elevation().ok_or(reason)?, &["update"]))?;
            either()?;
        }
        for package in shell::file_names(&folder)? {
            shell::quiet(shell::command("dpkg-deb").current_dir(&folder).args(["--extract", &package, "."]))?;
        }
        Ok(())
    })
}

fn packages(missing: &[&'static Need]) -> Result<(), String> {
    println!("This host lacks {}:", if missing.len() == 1 { "a package" } else { "packages" });
    for need in missing {
        println!("  {:<14} {}", need.package, need.why);
    }
    let result = install(missing);
    let left: Vec<&Need> = missing.iter().copied().filter(|need| !present(&need.probe)).collect();
    let required: Vec<&str> = left.iter().filter(|need| need.group == Group::Build).map(|need| need.package).collect();
    if !required.is_empty() {
        let reason = result.err().unwrap_or_else(|| "apt-get did not install it".into());
        return Err(format!("nothing can be built without {}: {reason}", required.join(" ")));
    }
    // Nightly Rust replaces Debian's compiler.
    let skipped = left.iter().filter(|need| need.group != Group::Xdp || !rustup_nightly());
    for need in skipped {
        println!("Continuing without {}. Skipped: {}.", need.package, need.why);
    }
    if let Err(reason) = result {
        println!("{reason}");
    }
    Ok(())
}

fn present(probe: &Probe) -> bool {
    match probe {
        Probe::Program(name) => shell::find(name).is_some(),
        Probe::File(paths) => paths.iter().any(|path| Path::new(path).exists()),
    }
}

fn missing(groups: &[Group]) -> Vec<&'static Need> {
    let wanted = NEEDS.iter().filter(|need| groups.contains(&need.group) && !present(&need.probe));
    let missing: Vec<&Need> = wanted.collect();
    match missing.iter().any(|need| need.group == Group::Xdp) && rustup_nightly() {
        true => missing.into_iter().filter(|need| need.group != Group::Xdp).collect(),
        false => missing,
    }
}

/// Nightly Rust that can build the XDP program: with the source of the standard library and an llc.
fn rustup_nightly() -> bool {
    let home = std::env::var_os("RUSTUP_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".rustup")));
    let Some(Ok(toolchains)) = home.map(|home| std::fs::read_dir(home.join("toolchains"))) else { return false };
    toolchains.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with("nightly")).any(|entry| {
        let rustlib = entry.path().join("lib/rustlib");
        let hosts = std::fs::read_dir(&rustlib).into_iter().flatten().flatten();
        rustlib.join("src/rust/library/Cargo.lock").is_file()
            && hosts.map(|host| host.path()).any(|host| host.join("bin/llc").is_file())
    })
}

/// Installs rustfmt and clippy, which a minimal Rust toolchain does not have.
pub fn components() -> Result<(), String> {
    let wanted = [("cargo-fmt", "rustfmt"), ("cargo-clippy", "clippy")];
    let folder = std::env::var_os("CARGO").map(PathBuf::from).and_then(|cargo| Some(cargo.parent()?.to_path_buf()));
    let has = |program: &str| {
        folder.as_ref().is_some_and(|folder| folder.join(program).exists()) || shell::find(program).is_some()
    };
    let missing: Vec<&str> = wanted.iter().filter(|(program, _)| !has(program)).map(|(_, name)| *name).collect();
    if missing.is_empty() {
        return Ok(());
    }
    println!("This Rust toolchain lacks {}, which check the sources.", missing.join(" and "));
    let mut rustup = shell::command("rustup");
    rustup.args(["component", "add"]).args(&missing);
    shell::run(&mut rustup)
}

/// Installs the packages. If Debian has no compiler for the XDP program, installs nightly Rust.
fn install(missing: &[&Need]) -> Result<(), String> {
    let names = |needs: &[&Need]| needs.iter().map(|need| need.package).collect::<Vec<_>>();
    let Some(elevate) = shell::find("apt-get").and_then(|_| elevation()) else {
        return Err(crate::advice::install(&names(missing)));
    };
    println!("Installing with apt-get{}.", if elevate.is_empty() { "" } else { " and sudo" });
    let update = shell::run(&mut apt(elevate, &["update"]));
    let (xdp, others): (Vec<&Need>, Vec<&Need>) = missing.iter().copied().partition(|need| need.group == Group::Xdp);
    let (required, wanted): (Vec<&Need>, Vec<&Need>) = others.into_iter().partition(|need| need.group == Group::Build);
    // One call for each package: if this release lacks one, the others are still installed.
    let mut results = vec![update];
    for group in [required, wanted] {
        if !group.is_empty() {
            results.push(shell::run(apt(elevate, &["install", "-y", "--no-install-recommends"]).args(names(&group))));
        }
    }
    if !xdp.is_empty() {
        results.push(bpf_toolchain(elevate, &names(&xdp)));
    }
    results.into_iter().collect()
}

fn bpf_toolchain(elevate: &'static [&'static str], packages: &[&str]) -> Result<(), String> {
    let known = packages.iter().all(|name| {
        let policy = shell::output(shell::command("apt-cache").args(["policy", name])).unwrap_or_default();
        policy.contains("Candidate:") && !policy.contains("Candidate: (none)")
    });
    if known {
        return shell::run(apt(elevate, &["install", "-y", "--no-install-recommends"]).args(packages));
    }
    println!("This release has no rustc-web: nightly Rust builds the XDP program instead.");
    let components = ["--component", "rust-src", "--component", "llvm-tools"];
    shell::run(
        shell::command("rustup").args(["toolchain", "install", "nightly", "--profile", "minimal"]).args(components),
    )
}

/// The words before `apt-get`: none for root, or sudo if it needs no password. Returns `None` if neither works.
fn elevation() -> Option<&'static [&'static str]> {
    if shell::is_root() {
        return Some(&[]);
    }
    let sudo = shell::find("sudo").is_some() && shell::succeeds(shell::command("sudo").args(["-n", "true"]));
    sudo.then_some(&["sudo", "-n", "env", "DEBIAN_FRONTEND=noninteractive"])
}

fn apt(elevate: &[&str], args: &[&str]) -> Command {
    let words: Vec<&str> = elevate.iter().copied().chain(["apt-get", "-q"]).chain(args.iter().copied()).collect();
    let mut command = shell::command(words[0]);
    command.args(&words[1..]).env("DEBIAN_FRONTEND", "noninteractive");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A browser, a minimal Debian and a second compiler have hundreds of megabytes. The demo and `test` do not need them.
    #[test]
    fn only_verify_needs_large_packages() {
        let of = |groups: &[Group]| -> Vec<&str> {
            NEEDS.iter().filter(|need| groups.contains(&need.group)).map(|need| need.package).collect()
        };
        let demo = of(&[Group::Build, Group::Network]);
        for large in ["chromium", "debootstrap", "rustc-web", "rust-web-src", "llvm-22"] {
            assert!(!demo.contains(&large) && of(VERIFY).contains(&large), "{large}");
        }
        assert_eq!(of(ALL).len(), NEEDS.len());
    }
}
