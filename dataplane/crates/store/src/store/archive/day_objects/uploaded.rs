//! The manifest of an uploaded part, from its two objects.

use crate::store::coverage::manifest::dates::MANIFEST_KEY;
use crate::store::coverage::manifest::file::{self, ManifestState};

/// Fetches an object by its key in the part. `None` if it does not exist.
type Get<'a> = &'a mut dyn FnMut(&str) -> Result<Option<Vec<u8>>, String>;

pub(crate) struct Uploaded {
    pub(super) found: ManifestState,
    /// Another program wrote last, such as version 0.3.0. So `segments.spans` can have facts that no day has.
    pub(super) is_ahead_of_days: bool,
}

impl Uploaded {
    pub(crate) fn fetch(get: Get<'_>) -> Result<Uploaded, String> {
        let mut read =
            |key| get(key).map(|bytes| bytes.map_or(ManifestState::Nothing, |bytes| ManifestState::of_bytes(&bytes)));
        let plain = read(file::NAME)?;
        let of_days = read(MANIFEST_KEY)?;
        let is_ahead_of_days = plain.supersedes(&of_days);
        Ok(Uploaded { found: plain.join(of_days), is_ahead_of_days })
    }

    /// The number of the newest segment that it names, or 0.
    #[cfg(feature = "capture")]
    pub(crate) fn newest(&self) -> u64 {
        self.found.whole().map_or(0, |manifest| manifest.newest.number)
    }
}
