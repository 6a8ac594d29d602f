//! The privileges of `sluice run`. It opens everything with privileges, and gives up all of them before it is ready
//! (docs/decisions.md#privileges).

use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process::privilege;
use sluice_base::sys::process::privilege::Identity;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::config::Config;

use super::{directories, log};
use crate::appliance::exit::Failure;

/// Each thread gives up its capabilities when it first runs. On a busy host, it can wait long for a CPU.
const THREADS_START_NS_MAX: i64 = 20 * NANOS_PER_SECOND;
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Changes to the user of the configuration, and keeps the capabilities that are needed to open everything. Call it before any thread
/// starts.
///
/// # Errors
/// The user does not exist, this process may not change to it, or its directories belong to another user.
pub fn prepare(config: &Config) -> Result<(), Failure> {
    privilege::raise_limits();
    if let Some(identity) = to_become(config)? {
        for place in directories::made(config) {
            privilege::make_directory(&place.directory, &identity).map_err(|error| {
                let (key, directory) = (&place.key, place.directory.display());
                Failure::host(format!(
                    "config {key}: cannot create {directory}: {error}; create it and give it to user {}, or set another directory",
                    identity.name
                ))
            })?;
        }
        privilege::become_user(&identity, &privilege::TO_PREPARE).map_err(|error| {
            Failure::host(format!(
                "config process: user: cannot change to user \"{0}\": {error}; root needs CAP_SETUID, CAP_SETGID and CAP_SETPCAP: allow them, or start sluice as {0}",
                identity.name
            ))
        })?;
        tracing::info!(user = identity.name, uid = identity.user.as_raw(), gid = identity.group.as_raw(), "user");
    }
    privilege::will_renounce().map_err(|error| Failure::host(format!("clearing the ambient capabilities: {error}")))?;
    writable(config)
}

/// Locks the memory, and gives up every capability. Call it when everything is open.
///
/// # Errors
/// A thread still has a capability, or a directory could be written only with privileges.
pub fn give_up(config: &Config) -> Result<(), Failure> {
    if config.process.lock_memory
        && let Err(error) = privilege::lock_memory()
    {
        tracing::warn!(
            "memory is not locked: {error}; raise RLIMIT_MEMLOCK (LimitMEMLOCK=infinity in the unit), or set process.lock_memory = false"
        );
    }
    privilege::renounce().map_err(|error| Failure::host(format!("giving up capabilities: {error}")))?;
    // The log's thread gives up its capabilities with its next line.
    log::flush();
    wait_for_other_threads()?;

    if privilege::is_root() {
        tracing::warn!("runs as root, without capabilities: set process.user, or User= in the unit");
    }
    writable(config)
}

fn wait_for_other_threads() -> Result<(), Failure> {
    let began_ns = clock::monotonic_ns();
    loop {
        let left = privilege::left().map_err(|error| Failure::host(format!("/proc/self/task: {error}")))?;
        let Some(thread) = left.first() else { return Ok(()) };
        if clock::monotonic_ns() - began_ns > THREADS_START_NS_MAX {
            return Err(Failure::host(format!(
                "thread \"{}\" still has capabilities {:#x}: this is a bug; please report it",
                thread.thread, thread.capabilities
            )));
        }
        clock::sleep(LOOK_EVERY);
    }
}

fn to_become(config: &Config) -> Result<Option<Identity>, Failure> {
    let Some(user) = &config.process.user else { return Ok(None) };
    let identity = privilege::identity(user, config.process.group.as_deref())
        .map_err(|error| Failure::host(format!("process: {error}")))?;
    if privilege::is_root() {
        return Ok(Some(identity));
    }
    match privilege::is(&identity) {
        true => Ok(None),
        false => Err(Failure::host(format!(
            "process.user = \"{user}\": only root can change its user: start sluice as root or as {user}, or remove the setting"
        ))),
    }
}

fn writable(config: &Config) -> Result<(), Failure> {
    let user = || privilege::user_name(privilege::own().0);
    for place in directories::written(config) {
        let directory = &place.directory;
        let what = match (directory.try_exists(), privilege::may_write(directory)) {
            (Ok(false), _) | (_, Ok(())) => continue,
            (Ok(true), Err((owner, mode))) => directories::words(directory, &user(), owner, mode),
            (Err(error), _) => format!(
                "user {} cannot reach {}: {error}: set another directory, or process.user",
                user(),
                directory.display()
            ),
        };
        return Err(Failure::host(format!("config {}: {what}", place.key)));
    }
    Ok(())
}
