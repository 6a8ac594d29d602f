//! Tests a capture service under systemd: its XDP program and its multicast groups stay during a restart and after a crash, and
//! end with a stop.

use super::root::Root;
use crate::shell;

/// Two virtual interfaces. The service captures on the first one.
const INTERFACES: [&str; 2] = ["sluice0", "sluice1"];

/// It lacks the groups. Small rings, because some hosts let a container lock only 8 MiB.
const CONFIG: &str = "\
[[core]]
name = \"one\"
cpu = 0
[[interface]]
name = \"sluice0\"
cores = [\"one\"]
ring = 512
[[feed]]
name = \"deep\"
protocol = \"iex-tp\"
core = \"one\"
link = 512
[[feed.side]]
name = \"A\"
interface = \"sluice0\"
";

/// They need 100 sockets, which the service manager must all keep.
const GROUPS: u32 = 2_000;

/// Prints how many of them are joined, on a host of either byte order.
const COUNT_JOINED: &str = "#!/bin/sh\ngrep -cE '\\s(....01EF|EF01....)\\s' /proc/net/igmp || true\n";

/// Counts them before each start, when only systemd can hold them.
const DROP_IN: &str = "[Service]\nExecStartPre=+/bin/sh -c 'count-joined >>/run/sluice/joined'\n";
const DROP_IN_PATH: &str = "/etc/systemd/system/sluice.service.d/count-joined.conf";

/// Restarts, kills and stops the service while it captures. Then restores the old configuration.
pub fn keeps_the_attachment(root: &Root) -> Result<(), String> {
    let [captured, other] = INTERFACES;
    shell::run(shell::command("ip").args(["link", "add", captured, "type", "veth", "peer", "name", other]))?;
    for interface in INTERFACES {
        shell::run(shell::command("ip").args(["link", "set", interface, "up"]))?;
    }
    root.program("/usr/local/bin/count-joined", COUNT_JOINED)?;
    shell::write(&root.path(DROP_IN_PATH), DROP_IN)?;

    // The drop-in for ledgers removes the rights to capture.
    root.shell(
        "rm -f /etc/systemd/system/sluice.service.d/20-ledger.conf
         systemctl daemon-reload
         cp --archive /etc/sluice/sluice.toml /run/former.toml",
    )?;
    shell::write(&root.path("/etc/sluice/sluice.toml"), &format!("{CONFIG}groups = {:?}\n", groups()))?;
    root.shell("systemctl restart sluice || { journalctl --unit=sluice --lines=15 --no-pager >&2; exit 1; }")?;
    let first = attached(root)?;
    root.shell("systemctl restart sluice")?;
    same_link(root, &first, "a restart")?;
    root.shell(
        "systemctl kill --kill-who=main --signal=KILL sluice
         for second in $(seq 30); do sleep 1; systemctl is-active --quiet sluice && exit; done
         exit 1",
    )?;
    same_link(root, &first, "a crash")?;
    root.shell(&format!("test \"$(xargs </run/sluice/joined)\" = '0 {GROUPS} {GROUPS}'"))?;

    // The reload's check must not take the running capture for a mistake.
    root.shell("systemctl reload sluice")?;
    root.shell("! journalctl --unit=sluice | grep 'XDP program [0-9]* is already attached'")?;
    root.shell("systemctl stop sluice")?;
    if program()?.is_some() {
        return Err("an XDP program is still attached after a stop".into());
    }
    root.shell("eventually 'test $(count-joined) = 0'")?;

    root.shell(&format!(
        "mv /run/former.toml /etc/sluice/sluice.toml
         rm {DROP_IN_PATH} /run/sluice/joined
         systemctl daemon-reload"
    ))?;
    shell::run(shell::command("ip").args(["link", "delete", captured]))
}

/// The groups 239.1.0.0 and up.
fn groups() -> Vec<String> {
    (0..GROUPS).map(|number| format!("239.1.{}.{}:9000", number / 256, number % 256)).collect()
}

/// The XDP link and its program on the interface.
struct Attached {
    link: String,
    program: String,
}

fn attached(root: &Root) -> Result<Attached, String> {
    let script = "cat /proc/$(systemctl show --property=MainPID --value sluice)/fdinfo/* | grep -A 3 '^link_type:.xdp'";
    let info = shell::output(&mut root.command(&[], &["/bin/sh", "-euc", script]))?;
    let field = |name: &str| {
        let value = info.lines().find_map(|line| line.strip_prefix(name));
        value.map(|value| value.trim().to_string()).ok_or_else(|| format!("no {name} in:\n{info}"))
    };
    let attached = Attached { link: field("link_id:")?, program: field("prog_id:")? };
    match program()? {
        Some(program) if program == attached.program => Ok(attached),
        other => Err(format!("program {} of the service is not on the interface, but {other:?}", attached.program)),
    }
}

fn same_link(root: &Root, first: &Attached, after: &str) -> Result<(), String> {
    let now = attached(root)?;
    match now.link == first.link && now.program != first.program {
        true => Ok(()),
        false => Err(format!(
            "after {after}: link {} and program {} were {} and {}",
            now.link, now.program, first.link, first.program
        )),
    }
}

/// The ID of the program on the interface.
fn program() -> Result<Option<String>, String> {
    let printed = shell::output(shell::command("ip").args(["link", "show", "dev", INTERFACES[0]]))?;
    let behind = printed.split("prog/xdp id ").nth(1).and_then(|rest| rest.split_whitespace().next());
    Ok(behind.map(str::to_string))
}
