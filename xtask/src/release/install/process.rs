//! Checks what systemd and the kernel show about the process of the service.

use super::root::Root;
use crate::skipped;

/// The limits that the service needs: the name in /proc/PID/limits, and the value. `None` means no limit.
const LIMITS: [(&str, Option<u64>); 3] =
    [("Max locked memory", None), ("Max open files", Some(65_536)), ("Max core file size", Some(1))];
/// The same limits in the words of `systemctl show`.
const PROPERTIES: [&str; 3] = ["LimitMEMLOCK=infinity", "LimitNOFILE=65536", "LimitCORE=1"];
/// CAP_SYS_RESOURCE: the right to raise a hard limit.
const SYS_RESOURCE: u32 = 24;

/// systemd ignores the parts of a sandbox that the host lacks. These must work: the user, the system call filter, the read-only
/// file system except for the service's own folder, and threads without capabilities. The bounding set has the bits 12, 13, 38
/// and 39: CAP_NET_ADMIN, CAP_NET_RAW, CAP_PERFMON and CAP_BPF.
pub fn confined(root: &Root) -> Result<(), String> {
    root.shell(
        "pid=$(systemctl show --property=MainPID --value sluice)
         test \"$(cat /proc/$pid/comm)\" = sluice
         uid=$(id -u sluice)
         grep -q \"^Uid:.$uid.$uid.$uid.$uid$\" /proc/$pid/status
         grep -q '^NoNewPrivs:[[:space:]]*1$' /proc/$pid/status
         grep -q '^CapBnd:[[:space:]]*000000c000003000$' /proc/$pid/status
         grep -q '^Seccomp:[[:space:]]*2$' /proc/$pid/status
         grep -q ' / [^ ]* ro[, ]' /proc/$pid/mounts
         grep -q ' /var/lib/sluice [^ ]* rw[, ]' /proc/$pid/mounts
         test \"$(cat /proc/$pid/task/*/status | grep '^Cap[IPEA]' | grep -vc '0000000000000000$')\" = 0",
    )
}

/// Without CAP_SYS_RESOURCE, systemd sets the nearest limit that it has itself (`setrlimit_closest`).
pub fn limits(root: &Root) -> Result<(), String> {
    for property in PROPERTIES {
        root.shell(&format!("systemctl show sluice | grep -qx {property}"))?;
    }
    let held = root.output("sed -n 's/^CapEff:[[:space:]]*//p' /proc/1/status")?;
    let may_raise = u64::from_str_radix(held.trim(), 16).is_ok_and(|held| held >> SYS_RESOURCE & 1 == 1);
    let systemd = root.output("cat /proc/1/limits")?;
    let service = root.output("cat /proc/$(systemctl show --property=MainPID --value sluice)/limits")?;
    for (name, wanted) in LIMITS {
        let [_, most] = soft_and_hard(&systemd, name)?;
        let expected = most.filter(|_| !may_raise).into_iter().chain(wanted).min();
        if let Some(lower) = expected.filter(|_| expected != wanted) {
            let reason = format!("\"{name}\" stays at {lower}: this root lacks CAP_SYS_RESOURCE");
            println!("{}", skipped::line("install limits", &reason));
        }
        if soft_and_hard(&service, name)? != [expected; 2] {
            return Err(format!("\"{name}\" is not {expected:?}:\n{service}"));
        }
    }
    Ok(())
}

/// The two values of a limit in the text of /proc/PID/limits. `None` means no limit.
fn soft_and_hard(text: &str, name: &str) -> Result<[Option<u64>; 2], String> {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let mut values = line.ok_or_else(|| format!("no \"{name}\" in:\n{text}"))?.split_whitespace();
    Ok([(); 2].map(|()| values.next().and_then(|value| value.parse().ok())))
}

/// systemd notes the time of each WATCHDOG=1. A new process would set this time too.
pub fn feeds_the_watchdog(root: &Root) -> Result<(), String> {
    root.shell(
        "show() { systemctl show --property=$1 --value sluice; }
         test \"$(show WatchdogUSec)\" = 30s
         pid=$(show MainPID) before=$(show WatchdogTimestampMonotonic)
         eventually 'test $(show WatchdogTimestampMonotonic) -gt $before'
         test $(show MainPID) = $pid",
    )
}

/// Empties the last status first, so that the next check sees only the one of this stop.
pub fn stops(root: &Root) -> Result<(), String> {
    root.shell(
        "truncate --size=0 /run/sluice/last-status.json
         systemctl stop sluice
         test \"$(systemctl show --property=Result --value sluice)\" = success
         test \"$(systemctl show --property=ExecMainStatus --value sluice)\" = 0",
    )
}

/// The file must outlive the stop, which removes a runtime directory by default.
pub fn left_its_status(root: &Root) -> Result<(), String> {
    root.shell("sluice stat --from /run/sluice/last-status.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read() {
        let text = "Limit  Soft Limit  Hard Limit  Units\nMax locked memory  8388608  unlimited  bytes\n";
        assert_eq!(soft_and_hard(text, "Max locked memory"), Ok([Some(8_388_608), None]));
        assert!(soft_and_hard(text, "Max open files").is_err());
    }
}
