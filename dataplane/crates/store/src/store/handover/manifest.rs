//! Keeps a destination's copy of the manifest and the spans current.

use std::collections::HashMap;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_128;

use crate::store::coverage;

/// Replaces the file with this name at a destination.
#[doc(hidden)]
pub type PutFile = Box<dyn FnMut(&str, Vec<u8>) -> Result<(), String> + Send>;

/// The copy of one destination. An old copy is safe: more segments than it names are no fault.
pub(super) struct ManifestCopy {
    put: PutFile,
    /// The hash of each file that this process has sent.
    sent: HashMap<&'static str, u128>,
    error: Option<String>,
}

impl ManifestCopy {
    pub(super) fn new(put: PutFile) -> ManifestCopy {
        ManifestCopy { put, sent: HashMap::new(), error: None }
    }

    /// Sends the files that have changed. Logs each new error once.
    pub(super) fn update(&mut self, store: &str, directory: &Path, is_delivered: impl Fn(&str) -> bool) {
        let error = self.send(directory, is_delivered).err();
        if let Some(error) = error.as_ref().filter(|_| error != self.error) {
            crate::log::error!(store, "the manifest is not uploaded, so the copy's end is not proved: {error}");
        }
        self.error = error;
    }

    fn send(&mut self, directory: &Path, is_delivered: impl Fn(&str) -> bool) -> Result<(), String> {
        for (name, bytes) in coverage::copy_for(directory, is_delivered).map_err(|error| error.to_string())? {
            let hash = xxh3_128(&bytes);
            if self.sent.get(name) != Some(&hash) {
                (self.put)(name, bytes)?;
                self.sent.insert(name, hash);
            }
        }
        Ok(())
    }
}
