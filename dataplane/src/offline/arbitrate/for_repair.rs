//! The merge for `store repair`. It stores nothing, and can read the same captures several times.

use super::error::MergeError;
use super::layout::{self, KeptChannels, Layout};
use super::settings::Settings;
use super::tap::Take;
use super::{Merged, merge_inputs};
use crate::appliance::import_inputs::ImportInputs;

/// Captures after their first reading. Each further reading gives a run the same session and number.
pub(crate) struct Captures {
    pub settings: Settings,
    layout: Layout,
}

impl Captures {
    pub fn open(settings: Settings) -> Result<Captures, MergeError> {
        let settings = Settings { takes_one_side: true, ..settings };
        let mut layout = layout::find(&settings, &mut [None, None])?;

        // These lines are about the flags of an import, and about its new channels.
        layout.channels.notes.clear();
        layout.channels.warnings.clear();
        Ok(Captures { settings, layout })
    }

    pub fn keep(&mut self, channels: KeptChannels) {
        self.layout.kept = Some(channels);
    }

    pub fn read(&self, take: &mut Take<'_>) -> Result<Merged, MergeError> {
        merge_inputs(&self.settings, [None, None], self.layout.clone(), Some(take))
    }

    pub fn add_to(&self, import: &mut ImportInputs) {
        self.settings.paths[0].iter().for_each(|path| import.add_path(path.as_ref(), self.settings.trailer));
    }
}
