//! The manifest of an uploaded part, from its two objects.

use crate::coverage::manifest::file::{self, ManifestState};
use crate::segments::file_list::MANIFEST_KEY;

/// Fetches an object by its key in the part. `None` if it does not exist.
type Get<'a> = &'a mut dyn FnMut(&str) -> Result<Option<Vec<u8>>, String>;

pub(crate) struct Uploaded {
    pub(super) found: ManifestState,
    /// The last upload was by version 0.3.0, or without the right to read. So `segments.spans` can have facts that no day has.
    pub(super) is_ahead_of_days: bool,
    /// Whether the manifest beside the days is readable.
    pub(super) lists_days: bool,
    /// Of the manifest beside the days; `None` without that object.
    pub(super) hash: Option<u128>,
}

impl Uploaded {
    pub(crate) fn fetch(get: Get<'_>) -> Result<Uploaded, String> {
        let parse = |bytes: Option<&[u8]>| bytes.map_or(ManifestState::Nothing, ManifestState::of_bytes);
        let plain = parse(get(file::NAME)?.as_deref());
        let bytes = get(MANIFEST_KEY)?;
        let of_days = parse(bytes.as_deref());

        let is_ahead_of_days = plain.supersedes(&of_days);
        Ok(Uploaded {
            lists_days: of_days.whole().is_some(),
            found: plain.join(of_days),
            is_ahead_of_days,
            hash: bytes.as_deref().map(xxhash_rust::xxh3::xxh3_128),
        })
    }

    /// The number of the newest segment that it names, or 0.
    pub(crate) fn newest(&self) -> u64 {
        self.found.whole().map_or(0, |manifest| manifest.newest.number)
    }
}
