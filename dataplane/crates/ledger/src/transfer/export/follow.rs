//! Keeps a data lake current with a data directory. It has no state of its own: after a restart the lake's keys show what is missing.

use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process::stop;
use sluice_base::wire::ledger::SEQUENCE_MAX;
use sluice_runtime::disk::location::Location;

use super::lake::{Compare, Lake, complete};
use super::stored::Stored;
use super::{ExportError, Report, Selection, Settings, gaps};
use crate::archive::{Reader, UnreadableFile, Watch};
use crate::ranges::Ranges;
use crate::transfer::galexie::Manifest;

/// Time between two checks of the directory. A network closes a ledger every 5 s.
const CHECK: Duration = Duration::from_millis(100);

/// Exports each complete batch when it is stored, until a signal or the end of the selection.
pub fn follow(
    reader: &mut Reader,
    mut watch: Watch,
    place: &Location,
    selection: Selection,
    manifest: &Manifest,
    settings: &Settings,
) -> Result<Report, ExportError> {
    let (layout, end) = (manifest.layout(), selection.end.unwrap_or(SEQUENCE_MAX));
    layout.check()?;
    if let Some(start) = selection.start.filter(|start| *start > end) {
        return Err(ExportError::Nothing(format!("ledgers {start} to {end}: the end is before the start")));
    }
    let mut stored = Stored::new(reader, selection);
    let oldest = stored.bounds().map(|(oldest, _)| oldest);
    // The lowest ledger that the lake must have.
    let mut lowest = selection.start.or(oldest);
    let mut lake = Lake::open(place, manifest, settings, (lowest.unwrap_or(end), end))?;
    let (mut wanted, mut logged, mut checked) = (Ranges::default(), Ranges::default(), None);
    sluice_base::log::info!(lake = place.name(""), has = %lake.held(), "following the stored ledgers");
    let mut logged_files = stored.reader.unreadable().to_vec();
    let mut is_changed = true;
    while !stop::asked() {
        if is_changed {
            // An import or a relay may have replaced the damaged ledgers.
            (stored.unread, stored.damage) = (Ranges::default(), None);
            log_unreadable(stored.reader.unreadable(), &mut logged_files);
        }
        let ranges = stored.ranges();
        if let Some((oldest, latest)) = stored.bounds().filter(|_| is_changed) {
            // A reset of the server begins another run, and a node may give another network after a gap.
            let history = Some((stored.reader.run().cloned(), Ranges::from_iter(ranges.gaps())));
            if history != checked {
                stored.check_network(&manifest.network_passphrase)?;
                checked = history;
            }
            let first = selection.start.unwrap_or(oldest);
            if lowest.is_none_or(|lowest| first < lowest) {
                lowest = Some(first);
                lake.list((first, end))?;
            }
            wanted = complete(layout, &Ranges::from_iter(lowest.map(|lowest| (lowest, latest.min(end)))));
            match lake.add(&mut stored, &ranges.within(first, end), Compare::Last, |_, _| {}) {
                Err(ExportError::Interrupted { .. }) => {
                    // The ledgers that the next start will write are no gap.
                    wanted = wanted.within(0, lake.held().bounds().map_or(0, |(_, last)| last));
                    break;
                }
                added => added?,
            }
            log_gaps(&gaps(lake.held(), &wanted), &mut logged);
            if latest >= end {
                break;
            }
        }
        clock::sleep(CHECK);
        is_changed = watch.refresh(stored.reader).map_err(std::io::Error::other)?;
    }
    // Another export may have filled gaps meanwhile.
    if let Some(lowest) = lowest.filter(|_| !gaps(lake.held(), &wanted).is_empty()) {
        lake.list((lowest, end))?;
    }
    Ok(lake.report(&mut stored, &wanted))
}

/// Logs each unreadable segment once.
fn log_unreadable(files: &[UnreadableFile], logged: &mut Vec<UnreadableFile>) {
    for file in files.iter().filter(|file| !logged.contains(file)) {
        sluice_base::log::warn!("{}: {}", file.path.display(), file.what);
    }
    *logged = files.to_vec();
}

/// Logs each gap once.
fn log_gaps(gaps: &Ranges, logged: &mut Ranges) {
    let new = gaps.minus(logged);
    if !new.is_empty() {
        sluice_base::log::warn!(
            "the data lake is missing ledgers {new}, which are not stored here: export them from another source"
        );
    }
    logged.clone_from(gaps);
}
