//! `cargo xtask install`: installs the package on a minimal Debian, with the commands of docs/install.md. Then systemd
//! runs the service there.
//!
//! xtask starts itself again in new namespaces. Their mounts and network end with the process.

use std::path::{Path, PathBuf};

use super::{dist, start_page};
use crate::checks::tally::{self, Tally};
use crate::setup::Group;
use crate::{shell, skipped};
use booted::Booted;
use document::Document;
use root::Root;

mod booted;
mod bucket;
mod capture;
mod cases;
mod clocks;
mod document;
mod fit;
mod judged;
mod manual;
mod process;
mod root;
mod upgrade;

#[derive(clap::Args)]
pub struct Args {
    /// Install the package in out/dist, which `cargo xtask dist` made. By default this command packs the program of the tests.
    #[arg(long)]
    release: bool,
    /// Pack and install this program.
    #[arg(long, value_name = "FILE", conflicts_with = "release")]
    binary: Option<PathBuf>,
    /// The folder with the package and the tarball. With this flag the process is in its namespaces.
    #[arg(long, hide = true, value_name = "DIR")]
    inside: Option<PathBuf>,
}

/// Highest accepted value of `systemd-analyze security`, times ten, for the unit alone (docs/decisions.md#the-systemd-unit) and
/// with each drop-in.
const EXPOSURE_MAX: u32 = 28;
const DROP_INS: [(&str, u32); 4] = [("10-cpuset", 28), ("20-capture", 28), ("20-ring", 19), ("20-ledger", 19)];

const DOCUMENT: &str = "docs/install.md";

pub fn run(args: Args) -> Result<(), String> {
    if let Some(folder) = args.inside {
        return inside(&folder);
    }
    let tally = outside(args.release, args.binary)?;
    tally.success.ok_or_else(|| "the installation failed".into())
}

/// The step of `cargo xtask verify`. Without root it counts as skipped, and in CI this is an error.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    if !shell::is_root() {
        if shell::is_ci() {
            return Err("the installation must be tested with CI=true: run this as root".into());
        }
        tally.skip("install", "it needs root");
        return Ok(());
    }
    let one = outside(false, None)?;
    let success = one.success;
    tally.add(one);
    success.ok_or_else(|| "the installation failed".into())
}

/// Makes the package and the minimal Debian, then starts this program again in new namespaces.
fn outside(release: bool, binary: Option<PathBuf>) -> Result<Tally, String> {
    crate::setup::ensure(&[Group::Build, Group::Network, Group::Package])?;
    let folder = match release {
        true => shell::root().join("out/dist"),
        false => quick_package(binary.map_or_else(crate::docs::binary, Ok)?)?,
    };
    let package =
        shell::file_names(&folder)?.into_iter().find(|name| name.starts_with("sluice_") && name.ends_with(".deb"));
    let package = package.ok_or_else(|| format!("{}: no package: run \"cargo xtask dist\"", folder.display()))?;
    if let Err(reason) = root::prepare(&folder.join(package)) {
        // Without a Debian mirror there is no minimal Debian. CI has a mirror.
        return match shell::is_ci() {
            true => Err(reason),
            false => Ok(Tally { skipped: vec![format!("install: {reason}")], success: true, ..Default::default() }),
        };
    }
    let xtask = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let mut unshare = shell::command("unshare");
    unshare.args(["--mount", "--net", "--propagation=private", "--"]).arg(xtask);
    let tally = tally::stream(unshare.args(["install", "--inside"]).arg(folder), true);
    // The mounts ended with the namespaces.
    root::remove_copies()?;
    tally
}

/// Packs this program twice. Both packages must be identical.
fn quick_package(binary: PathBuf) -> Result<PathBuf, String> {
    let folder = shell::target_folder().join("dist/quick");
    let again = shell::target_folder().join("dist/again");
    // The files of another version would be installed too.
    shell::remove_folder(&folder)?;
    let recipe = dist::Recipe { binary, library: None, revision: 1, quick: true };
    let first = dist::assemble(&recipe, &folder)?;
    let second = dist::assemble(&recipe, &again)?;
    for (first, second) in [(&first.package, &second.package), (&first.tarball, &second.tarball)] {
        if !shell::succeeds(shell::command("cmp").args([first, second])) {
            return Err(format!(
                "{} and {} differ: two packages of the same program must be identical",
                first.display(),
                second.display()
            ));
        }
    }
    shell::remove_folder(&again)?;
    dist::rpm::pack(&recipe, &first.package)?;
    Ok(folder)
}

/// Counts and prints the checks.
struct Checks {
    passed: u64,
}

impl Checks {
    fn hold(&mut self, name: &str, result: Result<(), String>) -> Result<(), String> {
        match result {
            Ok(()) => {
                println!("install: {name} ... ok");
                self.passed += 1;
                Ok(())
            }
            Err(reason) => {
                println!("install: {name} ... FAILED");
                Err(format!("{name}: {reason}"))
            }
        }
    }
}

/// In the namespaces: installs the package, the RPM and the tarball, each time on a new copy of the minimal Debian.
fn inside(folder: &Path) -> Result<(), String> {
    // The network has only loopback, so the service finds all its ports free.
    shell::run(shell::command("ip").args(["link", "set", "lo", "up"]))?;
    let mut checks = Checks { passed: 0 };
    let result = Document::read(&shell::root().join(DOCUMENT)).and_then(|document| {
        offline_way(folder, &document, &mut checks)?;
        rpm_way(folder, &mut checks)?;
        match booted::refusal() {
            Some(reason) if shell::is_ci() => Err(format!("systemd must run the service with CI=true: {reason}")),
            Some(reason) => {
                println!("{}", skipped::line("install systemd", &format!("the service is not started: {reason}")));
                Ok(())
            }
            None => {
                manual::follow_guides(folder, &document, &mut checks)?;
                tarball_way(folder, &document, &mut checks)?;
                package_way(folder, &document, &mut checks)
            }
        }
    });
    println!(
        "test result: {}. {} passed; {} failed;",
        if result.is_ok() { "ok" } else { "FAILED" },
        checks.passed,
        u64::from(result.is_err())
    );
    result
}

/// Installs the package while no systemd runs, as the builder of an image does.
fn offline_way(folder: &Path, document: &Document, checks: &mut Checks) -> Result<(), String> {
    let root = Root::new("offline")?;
    root.bring(folder, |name| name.ends_with(".deb"))?;
    follow(&root, document, &["From the package"], checks)?;
    checks.hold("user, folders and files exist", installed(&root))?;
    checks.hold("dpkg finds no changed file", root.shell("dpkg --verify sluice"))?;
    checks.hold("the package runs the start page", file_commands(&root))?;
    units(&root, checks)
}

/// This host's rpm runs the scripts in the minimal Debian. No RPM is installed there, so it cannot check the dependencies.
fn rpm_way(folder: &Path, checks: &mut Checks) -> Result<(), String> {
    let name = shell::file_names(folder)?.into_iter().find(|name| name.ends_with(".rpm"));
    let name = name.ok_or_else(|| format!("{}: no RPM: run \"cargo xtask dist\"", folder.display()))?;
    let root = Root::new("rpm")?;
    let rpm = |args: [&str; 2]| {
        let mut rpm = shell::command("rpm");
        shell::output(rpm.current_dir(folder).arg("--root").arg(root.path("")).args(args).arg("--nodeps"))
    };
    checks.hold("the RPM makes user, folders and files", rpm(["--install", &name]).and_then(|_| installed(&root)))?;
    checks.hold("the RPM runs the start page", file_commands(&root))?;
    root.shell("mkdir -p /var/lib/sluice/main; echo '#' >/etc/sluice/sluice.toml; systemctl enable sluice")?;
    checks.hold("a new RPM leaves the service enabled", rpm(["--reinstall", &name]).and_then(|_| enabled(&root)))?;
    checks.hold(
        "a new RPM prints what the next start refuses",
        upgrade::offline(&root, || rpm(["--reinstall", &name])),
    )?;
    checks.hold("recorded data remains without the RPM", rpm(["--erase", "sluice"]).and_then(|_| kept(&root)))?;
    checks.hold(
        "the removal of the RPM disables the service",
        root.shell("test ! -L /etc/systemd/system/multi-user.target.wants/sluice.service"),
    )
}

fn file_commands(root: &Root) -> Result<(), String> {
    start_page::check(|commands| root.output(&format!("cd \"$(mktemp -d)\"\n{commands}")))
}

/// This system has no clock of a NIC.
fn tarball_way(folder: &Path, document: &Document, checks: &mut Checks) -> Result<(), String> {
    let mut root = Root::new("tarball")?;
    root.bring(folder, |name| name.ends_with(".tar.gz") || name == "SHA256SUMS")?;
    let _booted = Booted::start(&mut root)?;
    follow(&root, document, &["From the tarball"], checks)?;
    checks.hold("the tarball runs the start page", file_commands(&root))?;
    first_start(&root, document, checks)?;
    stop(&root, checks)
}

/// Starts, reloads, kills, upgrades and removes the service, with the commands of the document.
fn package_way(folder: &Path, document: &Document, checks: &mut Checks) -> Result<(), String> {
    let mut root = Root::new("package")?;
    root.bring(folder, |name| name.ends_with(".deb"))?;
    let _booted = Booted::start(&mut root)?;
    let has_clocks = clocks::make(&root)?;
    follow(&root, document, &["From the package"], checks)?;
    checks.hold("the package enables and starts nothing", not_enabled(&root))?;
    first_start(&root, document, checks)?;
    if has_clocks {
        checks.hold("the service can read the clocks of NICs, and not write", clocks::are_read_only(&root))?;
        checks.hold("other users keep their rights to these clocks", clocks::stay_with_their_groups(&root))?;
    }
    checks.hold(
        "the service is active after a reload",
        root.shell("systemctl reload sluice").and_then(|()| active(&root)),
    )?;
    checks.hold("a reload of a file with a mistake fails, and shows", refuses_a_mistake(&root))?;
    checks.hold("the service starts again after a kill", comes_back(&root))?;
    checks.hold("the service runs with the drop-in for ledgers", with_drop_in(&root).and_then(|()| active(&root)))?;
    checks.hold(
        "an upgrade prints what the next start refuses, and restarts nothing",
        upgrade::beside_the_service(&root),
    )?;
    follow(&root, document, &["Upgrading"], checks)?;
    checks.hold("the service is active after the upgrade", active(&root))?;
    stop(&root, checks)?;
    checks.hold("the XDP program and the groups stay during a restart", capture::keeps_the_attachment(&root))?;
    judged::run(&root, checks)?;
    cases::run(&root, checks)?;
    root.shell("systemctl start sluice")?;
    follow(&root, document, &["Removing"], checks)?;
    checks.hold("recorded data remains after a purge", kept(&root))
}

fn first_start(root: &Root, document: &Document, checks: &mut Checks) -> Result<(), String> {
    follow(root, document, &["First start"], checks)?;
    checks.hold("the service is enabled and active", enabled(root).and_then(|()| active(root)))?;
    follow(root, document, &["Seeing that it works"], checks)?;
    checks.hold("the sandbox works", process::confined(root))?;
    checks.hold("the service feeds the watchdog", process::feeds_the_watchdog(root))
}

fn stop(root: &Root, checks: &mut Checks) -> Result<(), String> {
    checks.hold("the service stops without an error", process::stops(root))?;
    checks.hold("the service leaves its last status", process::left_its_status(root))
}

fn active(root: &Root) -> Result<(), String> {
    root.shell("systemctl is-active --quiet sluice || { systemctl status sluice; journalctl -n 30 -u sluice; exit 1; }")
}

/// The warning also proves that the process got the signal, which revokes tokens.
fn refuses_a_mistake(root: &Root) -> Result<(), String> {
    root.shell(
        "pid=$(systemctl show --property=MainPID --value sluice)
         cp /etc/sluice/sluice.toml /run/right.toml
         echo 'a mistake' >>/etc/sluice/sluice.toml
         if systemctl reload sluice; then exit 1; fi
         eventually 'sluice stat /run/right.toml --json | grep reload_refused'
         cat /run/right.toml >/etc/sluice/sluice.toml
         systemctl reload sluice
         eventually 'sluice stat /run/right.toml --json >/run/status.json && ! grep reload_refused /run/status.json'
         test $(systemctl show --property=MainPID --value sluice) = $pid
         rm /run/right.toml /run/status.json",
    )
}

/// RestartSec= is one second. The start after a kill takes as long as any other.
fn comes_back(root: &Root) -> Result<(), String> {
    root.shell(
        "systemctl kill --kill-who=main --signal=KILL sluice
         eventually 'test $(systemctl show --property=NRestarts --value sluice) = 1 && systemctl is-active sluice'",
    )
}

/// Installs the drop-in that removes all privileges, as the manual describes.
fn with_drop_in(root: &Root) -> Result<(), String> {
    root.shell(
        "install -D -m 644 /usr/share/sluice/sluice.service.d/20-ledger.conf.example \
             /etc/systemd/system/sluice.service.d/20-ledger.conf
         systemctl daemon-reload
         systemctl restart sluice
         test -z \"$(systemctl show --property=CapabilityBoundingSet --value sluice)\"",
    )
}

/// The commands in these sections of the document.
fn follow(root: &Root, document: &Document, sections: &[&str], checks: &mut Checks) -> Result<(), String> {
    for section in sections {
        let blocks = document.blocks(section)?;
        for (index, block) in blocks.iter().enumerate() {
            checks.hold(&format!("\"{section}\", block {} of {}", index + 1, blocks.len()), root.shell(block))?;
        }
    }
    Ok(())
}

fn installed(root: &Root) -> Result<(), String> {
    root.shell("test \"$(id -gn sluice)\" = sluice")?;
    root.shell("test \"$(stat -c '%U:%G %a' /etc/sluice)\" = 'root:sluice 750'")?;
    root.shell("test -s /usr/share/man/man1/sluice-run.1.gz && test -s /usr/share/man/man8/sluice-tune.8.gz")?;
    root.shell("test -s /usr/share/bash-completion/completions/sluice && bash -n /usr/share/bash-completion/completions/sluice")?;
    root.shell("sluice check /etc/sluice/default.toml && sluice-tune help >/dev/null")
}

/// `systemctl is-enabled` prints "enabled" and returns 0. For other states it returns 1.
fn not_enabled(root: &Root) -> Result<(), String> {
    root.shell("! systemctl is-enabled --quiet sluice.service && ! systemctl is-enabled --quiet sluice-tune.service")?;
    root.shell("! systemctl is-active --quiet sluice.service")
}

fn enabled(root: &Root) -> Result<(), String> {
    root.shell("systemctl is-enabled --quiet sluice.service")
}

fn kept(root: &Root) -> Result<(), String> {
    root.shell("test -n \"$(ls -A /var/lib/sluice)\" && test -s /etc/sluice/sluice.toml && id sluice")?;
    root.shell("test ! -e /usr/bin/sluice && test ! -e /etc/sluice/default.toml")
}

/// Runs systemd's checks on the units, alone and with each drop-in.
fn units(root: &Root, checks: &mut Checks) -> Result<(), String> {
    // The command returns 0 also after a warning.
    let verify = "systemd-analyze verify --man=no sluice.service sluice-tune.service >/run/verify 2>&1 || echo failed >>/run/verify; \
                  test ! -s /run/verify || { cat /run/verify; exit 1; }";
    let security =
        |most: u32| format!("systemd-analyze security --offline=true --no-pager --threshold={most} sluice.service");
    let no_dumps = "for unit in sluice sluice-serve@ sluice-repair@; do grep -x LimitCORE=1 /usr/lib/systemd/system/$unit.service; done";
    checks.hold("no unit with a secret allows a dump", root.shell(no_dumps))?;
    checks.hold("systemd-analyze verify", root.shell(verify))?;
    checks.hold("systemd-analyze security", root.shell(&security(EXPOSURE_MAX)))?;
    let of_the_job = "sluice-serve@a.service sluice-repair@a.service sluice-repair@a.timer";
    let verify_job = verify.replace("sluice.service sluice-tune.service", of_the_job);
    checks.hold("systemd-analyze verify of the nightly job", root.shell(&verify_job))?;
    for unit in of_the_job.split(' ').filter(|unit| unit.ends_with(".service")) {
        let command = security(EXPOSURE_MAX).replace("sluice.service", unit);
        checks.hold(&format!("systemd-analyze security of {unit}"), root.shell(&command))?;
    }
    for (name, most) in DROP_INS {
        let there = format!("/etc/systemd/system/sluice.service.d/{name}.conf");
        root.shell(&format!("install -D -m 644 /usr/share/sluice/sluice.service.d/{name}.conf.example {there}"))?;
        checks.hold(&format!("systemd-analyze verify with {name}"), root.shell(verify))?;
        checks.hold(&format!("systemd-analyze security with {name}"), root.shell(&security(most)))?;
        root.shell(&format!("rm {there}"))?;
    }
    Ok(())
}
