//! Errors when the XDP program is loaded, attached or read: one line for each cause, with the next step.

use std::io;

use aya::EbpfError;
use aya::maps::MapError;
use aya::programs::ProgramError;

use crate::sys::net::interface::NicError;
use crate::sys::xdp::frame_size::working_mtu;

/// Longest text of the verifier in a message, so that the message stays readable.
const VERDICT_CHARS_MAX: usize = 300;

/// Why the program cannot be loaded, attached or read.
#[derive(Debug, thiserror::Error)]
pub enum BpfError {
    /// The process lacks a capability.
    #[error(
        "{what}: {source}: missing {missing}: run as root, or \"setcap \
         cap_bpf,cap_perfmon,cap_net_admin,cap_net_raw,cap_ipc_lock=ep\" on the binary"
    )]
    Capability {
        /// The failed action.
        what: &'static str,
        /// The capabilities that capturing needs and this thread has not.
        missing: String,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The interface has another XDP program.
    #[error(
        "interface {interface:?} already runs XDP program {id} {name:?} ({mode}), and sluice does not replace it: \
         stop its owner, or set replace = true"
    )]
    Foreign {
        interface: String,
        /// Program id, as in `bpftool prog show id`.
        id: u32,
        /// Program name (up to 15 bytes); empty when it may not be read.
        name: String,
        mode: &'static str,
    },
    /// The interface has a program of sluice.
    #[error(
        "interface {interface:?} already runs XDP program {id} ({mode}) of sluice.service: stop the service first: \
         \"systemctl stop sluice\""
    )]
    Own {
        interface: String,
        /// Program id, as in `bpftool prog show id`.
        id: u32,
        mode: &'static str,
    },
    /// The MTU needs several buffers a frame and the program was loaded for one.
    #[error(
        "interface {interface:?}: driver {driver} refuses a single-buffer XDP program at MTU {mtu}: \
         lower the MTU to {} (veth: at both ends)",
        working_mtu(driver)
    )]
    Mtu { interface: String, driver: String, mtu: u32 },
    /// The driver refuses native mode.
    #[error(
        "interface {interface:?}: driver {driver} refuses XDP in {mode} mode with {queues} queues ({source}): {remedy}"
    )]
    Mode {
        interface: String,
        driver: String,
        mode: &'static str,
        /// Receive queues in use.
        queues: u32,
        /// The next step.
        remedy: String,
        /// The kernel's answer.
        source: io::Error,
    },
    /// Receive queues without a socket.
    #[error(
        "interface {interface:?} receives on {queues} queues, but queue {queue} has no socket: sluice would miss its \
         frames: give it a worker, or run \"ethtool -L {interface} combined {sockets}\""
    )]
    UncoveredQueue {
        interface: String,
        /// Queues in use after the attach.
        queues: u32,
        /// The first without a socket.
        queue: u32,
        sockets: u32,
    },
    /// A queue index that the interface can never have.
    #[error("interface {interface:?}: queue {queue} does not exist: it has at most {queues_max}")]
    NoSuchQueue {
        interface: String,
        queue: u32,
        /// Most that it can have.
        queues_max: u32,
    },
    /// The kernel gives the program no timestamps of the NIC.
    #[error(
        "interface {interface:?}: driver {driver}: no hardware timestamps for an XDP program: {reason}: \
         set stamp = \"software\""
    )]
    NoNicTime { interface: String, driver: String, reason: String },
    /// The destinations do not fit the map, or one of them is impossible.
    #[error("destinations: {0}")]
    Destinations(String),
    /// The kernel refuses the program, or the file is not an object of sluice. One line.
    #[error("XDP program: {0}")]
    Object(String),
    /// The kernel refused otherwise.
    #[error("{what}: {source}")]
    Kernel {
        /// The failed action.
        what: String,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The interface cannot be read.
    #[error(transparent)]
    Nic(#[from] NicError),
}

/// The deepest I/O error in an error's chain of sources, copied.
pub(super) fn root_io_error(error: &(dyn std::error::Error + 'static)) -> Option<io::Error> {
    let mut found = None;
    let mut next = Some(error);
    while let Some(error) = next {
        found = error.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error).or(found);
        next = error.source();
    }
    found.map(io::Error::from_raw_os_error)
}

pub(super) fn load_error(error: EbpfError) -> BpfError {
    match error {
        EbpfError::MapError(error) => map_error(error),
        EbpfError::ProgramError(error) => program_error(error),
        other => BpfError::Object(chain(&other)),
    }
}

pub(super) fn map_error(error: MapError) -> BpfError {
    let Some(source) = root_io_error(&error) else { return BpfError::Object(chain(&error)) };
    let refused = matches!(source.raw_os_error(), Some(libc::EPERM | libc::EACCES));
    match &error {
        MapError::CreateError { .. } if refused => {
            BpfError::Capability { what: "creating the BPF maps", missing: missing_capabilities(), source }
        }
        MapError::CreateError { name, .. } => BpfError::Kernel { what: format!("creating BPF map {name}"), source },
        _ => BpfError::Kernel { what: "using a BPF map".into(), source },
    }
}

pub(super) fn program_error(error: ProgramError) -> BpfError {
    let Some(source) = root_io_error(&error) else { return BpfError::Object(chain(&error)) };
    match &error {
        ProgramError::LoadError { verifier_log, .. } => not_loaded(source, &verifier_log.to_string()),
        _ => BpfError::Kernel { what: "using the XDP program".into(), source },
    }
}

pub(super) fn not_loaded(source: io::Error, verifier_log: &str) -> BpfError {
    let what = "loading the XDP program";
    // EACCES without CAP_PERFMON: "pointer arithmetic with it prohibited for !root"; with it, the verifier's verdict.
    let missing = source.raw_os_error() == Some(libc::EACCES) && !effective(CAP_PERFMON);
    if missing || source.raw_os_error() == Some(libc::EPERM) {
        return BpfError::Capability { what, missing: missing_capabilities(), source };
    }
    if !is_verdict(&source) {
        return BpfError::Kernel { what: what.into(), source };
    }
    let cause = refusal(&source, verifier_log);
    BpfError::Object(format!(
        "the kernel refuses it: {cause}: use your distribution's own kernel, 5.10 or newer; \
         SLUICE_LOG=sluice=debug shows the verifier's log"
    ))
}

/// Whether the kernel has judged the program (`bpf_check`, kernel/bpf/verifier.c). Any other error says nothing about the
/// program: the kernel has no memory, for example.
pub(super) fn is_verdict(source: &io::Error) -> bool {
    matches!(source.raw_os_error(), Some(libc::EINVAL | libc::EACCES | libc::E2BIG))
}

/// The kernel's reason for refusing a program, in one line. The verifier's log goes to the debug log.
pub(super) fn refusal(source: &io::Error, verifier_log: &str) -> String {
    crate::log::debug!(%source, verifier_log, "the kernel refuses the XDP program");
    match last_words(verifier_log) {
        Some(words) => format!("\"{words}\" ({source})"),
        None => source.to_string(),
    }
}

/// The verifier's reason: the last line before the summary. Without `BPF_LOG_STATS` the summary is one line
/// (`print_verification_stats`, kernel/bpf/verifier.c).
fn last_words(verifier_log: &str) -> Option<String> {
    let lines = verifier_log.lines().rev().map(str::trim);
    let mut verdicts = lines.filter(|line| !line.is_empty() && !line.starts_with("processed "));
    verdicts.next().map(|line| line.chars().take(VERDICT_CHARS_MAX).collect())
}

fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut message = error.to_string();
    let mut next = error.source();
    while let Some(error) = next {
        message = format!("{message}: {error}");
        next = error.source();
    }
    message
}

// linux/capability.h
const CAP_NET_ADMIN: u32 = 12;
const CAP_NET_RAW: u32 = 13;
const CAP_SYS_ADMIN: u32 = 21;
const CAP_PERFMON: u32 = 38;
const CAP_BPF: u32 = 39;

/// Whether the calling thread has the capability in effect; CAP_SYS_ADMIN stands for the two that were split from it.
fn effective(capability: u32) -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let set = line.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0);
    let split = matches!(capability, CAP_BPF | CAP_PERFMON) && set >> CAP_SYS_ADMIN & 1 == 1;
    split || set >> capability & 1 == 1
}

/// The capabilities that capturing needs and the calling thread has not, so that one message is enough. `None`: it has all.
pub fn lacking_capabilities() -> Option<String> {
    let needed = [
        (CAP_BPF, "CAP_BPF"),
        (CAP_PERFMON, "CAP_PERFMON"),
        (CAP_NET_ADMIN, "CAP_NET_ADMIN"),
        (CAP_NET_RAW, "CAP_NET_RAW"),
    ];
    let missing: Vec<&str> = needed.iter().filter(|(bit, _)| !effective(*bit)).map(|(_, name)| *name).collect();
    (!missing.is_empty()).then(|| missing.join(", "))
}

/// The same for a call that the kernel has refused.
pub(crate) fn missing_capabilities() -> String {
    lacking_capabilities()
        .unwrap_or_else(|| "no capability (a seccomp filter or a security module refuses the call; before Linux 5.11, so does a low \"ulimit -l\")".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_is_the_last_line_before_the_summary() {
        let log = "0: R1=ctx() R10=fp0\n; \n41: (85) call bpf_xdp_adjust_meta#54\n\
                   program of this type cannot use helper bpf_xdp_adjust_meta#54\n\
                   processed 42 insns (limit 1000000)\n\n";
        let verdict = "program of this type cannot use helper bpf_xdp_adjust_meta#54";
        assert_eq!(last_words(log).as_deref(), Some(verdict));
        assert_eq!(last_words(""), None);
        assert_eq!(last_words("processed 0 insns\n"), None);
        assert_eq!(last_words(&"é".repeat(1000)).map(|words| words.chars().count()), Some(VERDICT_CHARS_MAX));
    }

    #[test]
    fn a_refused_program_is_one_line_with_cause_and_next_step() {
        let log = "1: (85) call x#9\nunknown func x#9\nprocessed 2 insns\n";
        let text = not_loaded(io::Error::from_raw_os_error(libc::EINVAL), log).to_string();
        assert!(!text.contains('\n'), "{text}");
        for part in ["\"unknown func x#9\" (Invalid argument", "5.10 or newer", "SLUICE_LOG=sluice=debug"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn a_kernel_without_memory_has_refused_nothing() {
        let error = not_loaded(io::Error::from_raw_os_error(libc::ENOMEM), "");
        assert_eq!(error.to_string(), "loading the XDP program: Cannot allocate memory (os error 12)");
    }
}
