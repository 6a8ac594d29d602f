//! Checks what systemd and the kernel show about the process of the service.

use super::root::Root;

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
