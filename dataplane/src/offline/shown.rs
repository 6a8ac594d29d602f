//! The errors and the times of a store, as all commands show them.

use std::path::Path;

use sluice_base::sys::process::privilege::{Rights, user_name};
use sluice_store::StoreError;

use super::{Exit, Failure};

/// The failure of a command, with its exit code.
pub(crate) fn failure(error: StoreError) -> Failure {
    let exit = match &error {
        StoreError::Export { .. } => Exit::Difference,
        StoreError::Stream { .. } | StoreError::NoStore(_) | StoreError::Exists(_) | StoreError::Unsupported(_) => {
            Exit::Usage
        }
        StoreError::Unreachable { .. } => Exit::Usage,
        StoreError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => Exit::Usage,
        StoreError::Format { .. } | StoreError::Kept { .. } => Exit::Damage,
        StoreError::Io { .. } | StoreError::Locked(_) | StoreError::Ring(_) | StoreError::Lost { .. } => Exit::Host,
    };
    let owner = match &error {
        StoreError::Io { path, source, .. } if source.kind() == std::io::ErrorKind::PermissionDenied => owner(path),
        _ => None,
    };
    Failure { message: format!("{error}{}", owner.unwrap_or_default()), exit }
}

/// Names the owner of files that this user may not read or change.
fn owner(path: &Path) -> Option<String> {
    let rights = Rights::own();
    let directory = path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (path, owner, mode) = match (rights.may_read(path), rights.may_write(directory)) {
        (Err(barrier), _) => (barrier.path, barrier.owner, barrier.mode),
        (_, Err((owner, mode))) => (directory.to_path_buf(), owner, mode),
        _ => return None,
    };
    let who = user_name(owner);
    let run_as = if owner == 0 { "root".into() } else { format!("{who} or as root") };
    Some(format!("; {} belongs to user {who} (mode {mode:o}): run the command as {run_as}", path.display()))
}

/// A capture time as RFC 3339 with nanoseconds; before 1970 as the number.
pub(crate) fn time_text(ns: i64) -> String {
    match u64::try_from(ns) {
        Ok(ns) => {
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_nanos(ns);
            humantime::format_rfc3339_nanos(time).to_string()
        }
        Err(_) => ns.to_string(),
    }
}
