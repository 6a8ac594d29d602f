//! Follows install.md, capture.md and two-hosts.md in their order, as a new user does, under systemd.
//!
//! The minimal Debian has neither `ip` nor `openssl`, so the blocks with these run on this host. Both share their network.

use std::path::Path;

use super::booted::Booted;
use super::document::Document;
use super::root::{Root, WORK};
use super::{Checks, active, follow};
use crate::shell;

const ZONE: &str = "/usr/share/zoneinfo/America/New_York";

/// Some hosts let a container lock only 8 MiB, whatever its unit says.
const MAY_LOCK: &str = "[Service]\nCapabilityBoundingSet=CAP_IPC_LOCK\nAmbientCapabilities=CAP_IPC_LOCK\n";

/// Plays the first packets of the sample's feed on line A, while `sudo sluice run` captures.
const FIRST_CAPTURE: &str = "
sluice feed generate --protocol tops --messages 100 --out few.pcapng
sluice run site.toml >run.log 2>&1 &
eventually 'sluice stat site.toml | grep \"^feed iex-tp\"'
sluice feed play few.pcapng --interface veth0 --flat-out
eventually 'test $(sluice store query /var/lib/sluice/iex-tp | grep -c ,message,) = 100'
kill $! && wait $!
test -z \"$(find /var/lib/sluice ! -user sluice)\"";

/// This host is its own source, and has not captured the last day. So a job that reaches its source ends with 1, and not with 4.
const NIGHTLY_JOB: &str = "
eventually 'journalctl --unit=sluice-serve@iex-tp | grep serving'
systemctl start sluice-repair@iex-tp || journalctl --unit=sluice-repair@iex-tp
test $(systemctl show --property=ExecMainStatus --value sluice-repair@iex-tp) = 1";

/// The job has a new certificate, and the server still has the old one.
const HALF_RENEWED: &str = "
cp serve.crt /etc/sluice
systemctl start sluice-repair@iex-tp || true
eventually 'journalctl --unit=sluice-repair@iex-tp | grep renewed'";

/// needrestart evaluates the file as Perl, and matches each key of `override_rc` with the name of a unit.
const NOTHING_RESTARTS: &str = r#"
perl -e 'do "/etc/needrestart/conf.d/sluice.conf"; ($key, $value) = %{$nrconf{override_rc}}; exit !($key && "sluice.service" =~ $key && !$value)'
test "$(systemctl show --property=StartLimitIntervalUSec --value sluice)" = 0
test -z "$(systemctl show --property=ExecStartPre --value sluice)""#;

const NOTHING_RUNS: &str = r#"
test -z "$(systemctl list-units --state=active --type=service,timer --no-legend 'sluice*')"
test -z "$(find /etc/systemd/system -type l -name 'sluice*')""#;

pub fn follow_guides(folder: &Path, install: &Document, checks: &mut Checks) -> Result<(), String> {
    let guide = |name: &str| Document::read(&shell::root().join("docs").join(name));
    let mut root = Root::new("manual")?;
    root.bring(folder, |name| name.ends_with(".deb"))?;
    root.program("/usr/local/bin/sudo", "#!/bin/sh\nexec \"$@\"\n")?;
    shell::write(&root.path("/etc/hosts"), "127.0.0.1 localhost ny1 ny2\n")?;
    shell::quiet(shell::command("install").args(["-D", "-m644", ZONE]).arg(root.path(ZONE)))?;
    shell::write(&root.path("/etc/systemd/system/sluice.service.d/container.conf"), MAY_LOCK)?;
    let _booted = Booted::start(&mut root)?;
    let on_this_host = |block: &str| {
        shell::quiet(shell::command("sh").current_dir(root.path(WORK)).args(["-euc", &block.replace("sudo ", "")]))
    };

    follow(&root, install, &["From the package", "First start", "End the test"], checks)?;
    root.shell(guide("start.md")?.blocks("Check a file")?[0])?;

    let capture = guide("capture.md")?;
    let blocks = capture.blocks("The smallest configuration")?;
    on_this_host(blocks[0])?;
    on_this_host("ip link set veth0 up; ip link set veth1 up")?;
    checks.hold("the steps of capture.md", blocks[1..].iter().try_for_each(|block| root.shell(block)))?;
    checks.hold("the first capture stores its messages for the service", root.shell(FIRST_CAPTURE))?;
    follow(&root, &capture, &["Run it as a service"], checks)?;
    checks.hold("the service continues that store", active(&root))?;
    checks
        .hold("the service judges the last day", root.shell("eventually 'sluice stat | grep \"was not captured\"'"))?;
    checks.hold("nothing restarts, delays or gives up the service", root.shell(NOTHING_RESTARTS))?;

    let two_hosts = guide("two-hosts.md")?;
    on_this_host(two_hosts.blocks("Serve each store")?[0])?;
    checks.hold("the steps of two-hosts.md", root.shell(two_hosts.blocks("Run it every night")?[0]))?;
    checks.hold("the nightly job reaches its source", root.shell(NIGHTLY_JOB))?;
    on_this_host(two_hosts.blocks("Serve each store")?[0])?;
    checks.hold("the job names a renewed certificate", root.shell(HALF_RENEWED))?;

    follow(&root, install, &["Removing"], checks)?;
    checks.hold("the removal stops and disables each unit", root.shell(NOTHING_RUNS))?;
    on_this_host("ip link delete eth1; ip link delete eth2")
}
