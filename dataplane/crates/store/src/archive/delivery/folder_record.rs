//! The store's record of its folder at each destination. It shows the owner where sluice cannot read.

use std::path::Path;

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file;

use crate::retention::delivered::Label;

const NAME: &str = "upload.folders";
const BYTES_MAX: u64 = 1 << 20;
const DESTINATIONS_MAX: usize = 64;
/// The store has no folder there, even if it has delivered segments.
pub(super) const NO_FOLDER: u32 = 0;

/// The last change comes first. `None` if the file is damaged.
fn read(store: &Path) -> Option<Vec<(Label, u32)>> {
    let path = store.join(NAME);
    if !path.try_exists().ok()? {
        return Some(Vec::new());
    }
    serde_json::from_slice(&file::read_small(&path, BYTES_MAX).ok()?).ok()
}

/// The number of the folder. The top has 1.
pub(super) fn noted(store: &Path, destination: &Label) -> Option<u32> {
    let Some(all) = read(store) else { return Some(NO_FOLDER) };
    all.iter().find(|(label, _)| label == destination).map(|(_, number)| *number)
}

pub(super) fn note(store: &Path, destination: &Label, number: u32) -> Result<(), String> {
    let mut all = read(store).unwrap_or_default();
    let entry = (destination.clone(), number);
    if all.contains(&entry) {
        return Ok(());
    }
    all.retain(|(label, _)| label != destination);
    all.insert(0, entry);
    all.truncate(DESTINATIONS_MAX);
    let path = store.join(NAME);
    let bytes = serde_json::to_vec(&all).expect("texts and numbers are JSON");
    durable::write(&path, ".partial", &bytes, Durability::DataAndName)
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}
