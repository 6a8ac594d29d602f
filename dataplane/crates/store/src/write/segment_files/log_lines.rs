//! The reports of the thread for files as lines of the log.

use sluice_base::units::counted;

use super::FilesReport;
use crate::retention::Removed;

impl FilesReport {
    /// Its line, unless it is the answer to a request.
    pub(crate) fn line(&self) -> Option<String> {
        match self {
            FilesReport::Removed(removed) => Some(removed_text(removed)),
            FilesReport::Recovered { path, records, damage } => {
                let torn: Vec<String> = damage.iter().map(|damage| damage.to_string()).collect();
                let torn = if torn.is_empty() { "no damage".into() } else { torn.join("; ") };
                Some(format!("recovered {}: {}; {torn}", path.display(), counted(*records, "record")))
            }
            FilesReport::Trouble(what) => Some(what.clone()),
            FilesReport::Ready { .. } | FilesReport::Failed { .. } | FilesReport::Sealed { .. } => None,
        }
    }
}

/// The log line for segments that retention deleted together.
fn removed_text(removed: &[Removed]) -> String {
    let bytes: u64 = removed.iter().map(|removed| removed.disk_bytes).sum();
    let bound = removed.first().map_or("", |first| first.bound);
    match removed {
        [first, .., last] => format!(
            "removed {} segments from {} to {} ({bytes} bytes, limit: {bound})",
            removed.len(),
            first.path.display(),
            last.path.display()
        ),
        one => format!(
            "removed {} ({bytes} bytes, limit: {bound})",
            one.first().map_or("".into(), |one| one.path.to_string_lossy())
        ),
    }
}
