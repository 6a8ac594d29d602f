//! Log lines and counters for ring files that were deleted or replaced under their writers.

use std::path::Path;

use sluice_base::sys::shared_memory::PathState;

/// The path has a new file of the ring.
pub(super) fn restored(path: &Path, found: PathState) {
    #[cfg(feature = "mirror")]
    counts::change(path, |file| *file = counts::FileCounts { restored: file.restored + 1, missing: None });
    let cause = match found {
        PathState::Replaced => "replaced",
        _ => "deleted (by RemoveIPC of systemd-logind?)",
    };
    warn(path, &format!("the ring's file was {cause}: made it again with all its records"));
}

/// The file cannot be made again.
pub(super) fn missing(path: &Path, error: String) {
    warn(path, &format!("the ring's file is gone, and new readers cannot find the ring: {error}"));
    #[cfg(feature = "mirror")]
    counts::change(path, |file| file.missing = Some(error));
}

/// A missing file is at its path again.
pub(super) fn found(path: &Path) {
    #[cfg(feature = "mirror")]
    counts::change(path, |file| file.missing = None);
    warn(path, "the ring's file is at its path again");
}

/// Writes to the program's log, or to standard error if it has none.
fn warn(path: &Path, text: &str) {
    use std::io::Write;
    #[cfg(feature = "runtime")]
    if sluice_base::log::has_subscriber() {
        sluice_base::log::warn!(ring = %path.display(), "{text}");
        return;
    }
    let _ = writeln!(std::io::stderr(), "sluice: {}: {text}", path.display());
}

/// The counters by path, because a mirror has a new writer for each history.
pub(crate) mod counts {
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};
    use std::sync::{Mutex, PoisonError};

    #[derive(Clone, Default, Debug)]
    pub struct FileCounts {
        /// How often the file was made again.
        pub restored: u64,
        /// Why it cannot be made now.
        pub missing: Option<String>,
    }

    static FILES: Mutex<BTreeMap<PathBuf, FileCounts>> = Mutex::new(BTreeMap::new());

    pub(super) fn change(path: &Path, change: impl FnOnce(&mut FileCounts)) {
        change(FILES.lock().unwrap_or_else(PoisonError::into_inner).entry(path.into()).or_default());
    }

    /// The path has no writer any more.
    pub fn closed(path: &Path) {
        if let Some(file) = FILES.lock().unwrap_or_else(PoisonError::into_inner).get_mut(path) {
            file.missing = None;
        }
    }

    /// The counters of this process for the ring at `path`.
    pub fn of(path: &Path) -> FileCounts {
        FILES.lock().unwrap_or_else(PoisonError::into_inner).get(path).cloned().unwrap_or_default()
    }
}
