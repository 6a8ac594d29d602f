//! `cargo xtask vm`: runs the Debian package on Linux's real NIC drivers, in a guest of QEMU, under systemd. A veth pair has no
//! zero-copy and no limits of hardware, so only these tests show such faults.
//!
//! xtask starts itself again in new namespaces. The guest and its network end with that process.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::checks::tally::{self, Tally};
use crate::release::dist;
use crate::setup::{self, Group};
use crate::shell;
use guest::Guest;
use page::{Passed, Results};
use plan::Boot;
use service::Service;
use traffic::Frame;

mod archive;
mod guest;
mod hosts;
mod jobs;
mod page;
mod parts;
mod plan;
mod queues;
mod service;
mod situations;
mod traffic;
mod trials;
mod unit;

#[derive(clap::Args, Default)]
pub struct Args {
    /// Only the trials with one of these in their line, such as "capture file". With --all also "virtio_net", "MTU 9,000", or a kernel:
    /// "Oldest", "Previous", "Stable", "Newest".
    names: Vec<String>,
    /// Run all drivers and all kernels, and write docs/reference/drivers.md. The default is igb on the newest.
    #[arg(long)]
    all: bool,
    /// The capture to play: IEX-TP without a restart, as pcap or pcapng, plain or gzip.
    /// The default is iex/TOPS16.pcapng.gz of the test data.
    #[arg(long, value_name = "FILE")]
    pcap: Option<PathBuf>,
    /// Install this package. By default this command makes one, as `cargo xtask dist` does.
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// Pack and install this program.
    #[arg(long, value_name = "FILE", conflicts_with = "package")]
    binary: Option<PathBuf>,
    /// With this flag the process is in its namespaces.
    #[arg(long, hide = true, requires = "package")]
    inside: bool,
}

const REAL_CAPTURE: &str = "iex/TOPS16.pcapng.gz";
/// Attempts to boot one guest. The race in QEMU is rare, so three crashes in a row have another cause.
const BOOTS_MAX: u32 = 3;

pub fn run(args: Args) -> Result<(), String> {
    if let (true, Some(package)) = (args.inside, &args.package) {
        return inside(&args, package);
    }
    if let Some(reason) = refusal() {
        return Err(reason);
    }
    outside(&args)?.success.ok_or_else(|| "a trial failed".into())
}

/// The step of `cargo xtask verify`, with the program of the tests. If this host cannot run a guest, it counts as skipped. In CI
/// this is an error.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    match refusal() {
        Some(reason) if shell::is_ci() => return Err(format!("this test must run with CI=true: {reason}")),
        Some(reason) => tally.skip("vm", &reason),
        None => {
            let one = outside(&Args { binary: Some(crate::docs::binary()?), ..Args::default() })?;
            let success = one.success;
            tally.add(one);
            success.ok_or("a trial failed")?;
        }
    }
    Ok(())
}

/// The reason why this host cannot run a guest, if there is one.
fn refusal() -> Option<String> {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let lack = match () {
        () if !shell::is_root() => "root",
        () if !release.lines().any(|line| line == "ID=debian") || std::env::consts::ARCH != "x86_64" => {
            "Debian on x86-64"
        }
        () if !Path::new("/dev/net/tun").exists() => "/dev/net/tun",
        () => return None,
    };
    Some(format!("a guest needs {lack}"))
}

fn work_folder() -> PathBuf {
    shell::target_folder().join("vm")
}

/// The guests with the trials that the arguments select.
fn boots(args: &Args, has_file: bool) -> Result<Vec<Boot>, String> {
    let mut boots = if args.all { plan::all() } else { plan::one() };
    let named = |line: String| args.names.is_empty() || args.names.iter().any(|name| line.contains(name));
    for boot in &mut boots {
        boot.trials.retain(|(_, trial)| has_file || trial.name != plan::FILE.name);
        boot.trials.retain(|(driver, trial)| named(format!("{:?}, {}, {}", boot.kernel, driver.name(), trial.name)));
    }
    boots.retain(|boot| !boot.trials.is_empty());
    (!boots.is_empty())
        .then_some(boots)
        .ok_or_else(|| format!("no trial has one of {:?} in its line; --all has more trials", args.names))
}

/// Makes the parts of the guests and the package, then starts this program again in new namespaces.
fn outside(args: &Args) -> Result<Tally, String> {
    let absolute = |path: &PathBuf| path.canonicalize().map_err(|error| format!("{}: {error}", path.display()));
    let pcap = match (&args.pcap, shell::data_folder().join(REAL_CAPTURE)) {
        (Some(pcap), _) => Some(absolute(pcap)?),
        (None, real) if real.is_file() => Some(real),
        (None, real) if args.all => {
            return Err(format!("{} does not exist: name a capture with --pcap", real.display()));
        }
        (None, _) => None,
    };
    let boots = boots(args, pcap.is_some())?;
    // Refuses a wrong file before the long steps.
    if let Some(pcap) = &pcap {
        let added = traffic::add_messages(&traffic::read(pcap)?, &mut traffic::Messages::new());
        added.map_err(|what| format!("{}: {what}", pcap.display()))?;
    }
    let (package, binary) = (args.package.as_ref().map(absolute), args.binary.as_ref().map(absolute));
    let (package, binary) = (package.transpose()?, binary.transpose()?);

    setup::ensure(&[Group::Build, Group::Network, Group::Package, Group::Guest])?;
    parts::qemu()?;
    parts::disk()?;
    for boot in &boots {
        boot.kernel.folder(args.all && args.names.is_empty())?;
    }
    shell::empty_folder(&work_folder())?;
    let package = match (package, binary) {
        (Some(package), _) => package,
        (None, Some(binary)) => {
            let recipe = dist::Recipe { binary, library: None, revision: 1, quick: true };
            dist::assemble(&recipe, &work_folder().join("package"))?.package
        }
        (None, None) => dist::release_package(&work_folder().join("package"))?,
    };

    let xtask = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let mut unshare = shell::command("unshare");
    unshare.args(["--net", "--pid", "--fork", "--kill-child=KILL", "--mount-proc", "--"]).arg(xtask);
    unshare.args(["vm", "--inside", "--package"]).arg(package);
    if let Some(pcap) = &pcap {
        unshare.arg("--pcap").arg(pcap);
    }
    let mut tally = tally::stream(unshare.args(args.all.then_some("--all")).arg("--").args(&args.names), true)?;
    if pcap.is_none() {
        println!("vm: only generated frames were sent, because the test data is missing; --pcap names a capture");
        tally.skip("vm capture file", "no test data");
    }
    Ok(tally)
}

/// In the namespaces: boots each guest, and runs its trials. After a failed trial the others still run.
fn inside(args: &Args, package: &Path) -> Result<(), String> {
    // The cables carry only what the trials send.
    let _ = std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
    let unpacked = work_folder().join("unpacked");
    shell::quiet(shell::command("dpkg-deb").arg("--extract").arg(package).arg(&unpacked))?;
    let frames = args.pcap.as_deref().map(traffic::read).transpose()?.unwrap_or_default();
    let (sluice, boots) = (unpacked.join("usr/bin/sluice"), boots(args, args.pcap.is_some())?);
    let mut results = Results::new();
    for (at, boot) in boots.iter().enumerate() {
        let mut guest = start(boot, package, &work_folder().join(format!("guest-{at}")))?;
        run_trials(&mut guest, boot, &sluice, &frames, &mut results);
    }

    let passed = results.values().flatten().count();
    let failed = results.len() - passed;
    if args.all {
        let file = args.pcap.as_deref().and_then(Path::file_name).unwrap_or_default();
        page::update(&file.to_string_lossy(), results)?;
    }
    println!("test result: {}. {passed} passed; {failed} failed;", if failed == 0 { "ok" } else { "FAILED" });
    (failed == 0).ok_or_else(|| format!("the logs are in {}", work_folder().display()))
}

/// Boots a guest. Only the boot is repeated after a crash, so no repeat can hide a failed trial.
fn start(boot: &Boot, package: &Path, folder: &Path) -> Result<Guest, String> {
    let (kernel, began) = (boot.kernel.folder(false)?, Instant::now());
    let attempt = || {
        shell::empty_folder(folder)?;
        println!("vm: booting a guest; this takes about a minute");
        Guest::boot(&kernel, boot.words, boot.cpus, &boot.drivers(), package, folder)
    };

    let mut booted = attempt();
    for _ in 1..BOOTS_MAX {
        if booted.is_err() && guest::has_hit_qemu_race(folder) {
            println!("vm: the guest's kernel crashed during the boot, probably because of a bug in QEMU: trying again");
            booted = attempt();
        }
    }

    let guest = booted?;
    println!("vm: Linux {} has booted and has the package, {} s", guest.kernel, began.elapsed().as_secs());
    Ok(guest)
}

fn run_trials(guest: &mut Guest, boot: &Boot, sluice: &Path, frames: &[Frame], results: &mut Results) {
    let kernel = guest.kernel.clone();
    results.extend(boot.trials.iter().map(|(driver, trial)| (page::key(boot.kernel, *driver, trial), None)));
    for (at, (driver, trial)) in boot.trials.iter().enumerate() {
        let (mut service, began) = (Service::new(guest, *driver, sluice), Instant::now());
        let result = (trial.body)(&mut service, frames);
        let line = format!("vm: Linux {kernel}, {}, {}", driver.name(), trial.name);
        match result {
            Ok(result) => {
                println!("{line} ... ok, {} s: {result}", began.elapsed().as_secs());
                let passed =
                    Passed { driver: driver.name().into(), kernel: kernel.clone(), trial: trial.name.into(), result };
                results.insert(page::key(boot.kernel, *driver, trial), Some(passed));
            }
            Err(reason) => {
                println!("{line} ... FAILED: {reason}");
                // Without a log the guest does not answer, so the other trials would only wait.
                let Ok(log) = service.log() else { return };
                let lines: Vec<&str> = log.lines().collect();
                println!("{}", lines[lines.len().saturating_sub(12)..].join("\n"));
                let counters = service.each_nic("ip -s -s link show $nic; ethtool -S $nic").unwrap_or_default();
                let status =
                    guest.attempt(&format!("sluice stat {} --details || true; dmesg | tail -30", service::CONFIG));
                let text = format!("{line}\n{reason}\n{log}\n{counters}\n{}", status.unwrap_or_default().1);
                let _ = shell::write(&guest.folder().join(format!("trial-{at}.log")), &text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_every_trial_and_the_oldest_kernel_of_the_readme() {
        let read = |name: &str| std::fs::read_to_string(shell::root().join(name)).unwrap();
        let (page, readme) = (read(page::PATH), read("README.md"));
        for (driver, trial) in plan::all().iter().flat_map(|boot| &boot.trials) {
            let shown = trial.name == plan::FILE.name || page.contains(trial.name);
            assert!(shown && page.contains(driver.name()), "{}: run \"cargo xtask vm --all\"", trial.name);
        }
        let oldest = readme.split("You need Linux ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
        assert!(page.contains(&format!("| igb | {oldest}.")), "Linux {oldest}");
    }
}
