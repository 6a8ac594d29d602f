//! Compares a source with the stored ledgers: another ledger of the same sequence is an error.

use std::path::PathBuf;

use xxhash_rust::xxh64::xxh64;

use super::ImportError;
use crate::archive::Reader;
use crate::meta_stream::chain::{Hex, Link, Suspect};
use crate::meta_stream::contents;
use crate::meta_stream::copies::{self, Copies, PoorerCopy};
use crate::ranges::Ranges;
use crate::transfer::recorder::Recorder;
use crate::transfer::verify;

/// Most stored ledgers that an import reads to find damage: those of about a day.
const CHECKED_MAX: usize = 20_000;

/// A ledger of the source, and the name of its file.
pub(super) type Ledgers = (String, Vec<(u32, Vec<u8>)>);

/// The stored ledgers, until a ledger after them is written.
pub(super) struct ImportedBefore {
    reader: Option<Reader>,
    bounds: (u32, u32),
    directory: PathBuf,
    poorer: PoorerCopy,
    /// The stored ledgers that contradict their headers, as far as the import has looked for them.
    wrong: Ranges,
    /// The last stored ledger, if it alone can be the cause of the import's error.
    pub(super) suspect: Option<Suspect>,
}

impl ImportedBefore {
    /// The ledgers in the recorder's directory.
    pub(super) fn open(recorder: &Recorder) -> ImportedBefore {
        let bounds = recorder.bounds();
        let reader = (bounds.1 > 0).then(|| recorder.reader());
        let directory = recorder.directory().to_path_buf();
        ImportedBefore { reader, bounds, directory, poorer: PoorerCopy::new(), wrong: Ranges::default(), suspect: None }
    }

    /// The oldest and the latest one; 0 and 0 without any.
    pub(super) fn bounds(&self) -> (u32, u32) {
        self.bounds
    }

    /// Whether they are real. Generated ledgers have no hashes.
    pub(super) fn is_real(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.latest().is_some())
    }

    /// The ledgers from `first` to `last` that are missing below the latest one, or damaged. Generated ledgers have no gaps to fill.
    ///
    /// With `decodes`, a ledger that contradicts its header counts too. That costs about as much as the import of these ledgers.
    pub(super) fn missing(&mut self, first: u32, last: u32, decodes: bool) -> Ranges {
        let Some(reader) = self.reader.as_mut().filter(|reader| reader.latest().is_some()) else {
            return Ranges::default();
        };
        let stored = reader.ranges().within(first, last);
        let mut missing = stored.missing(first, last.min(self.bounds.1));

        for sequence in stored.sequences().rev().take(CHECKED_MAX) {
            match reader.read(sequence) {
                Ok(ledger) if decodes && contents::is_damaged(sequence, ledger.bytes) => {
                    self.wrong.insert(sequence, sequence)
                }
                Ok(_) => {}
                Err(_) => missing.insert(sequence, sequence),
            }
        }
        missing.extend(self.wrong.iter());
        missing
    }

    /// Whether the stored copy of this ledger was found to contradict its header.
    pub(super) fn is_wrong(&self, sequence: u32) -> bool {
        self.wrong.contains(sequence)
    }

    /// A good copy of this ledger was stored. Returns whether it has replaced a wrong one.
    pub(super) fn note_stored(&mut self, sequence: u32) -> bool {
        let was_wrong = self.is_wrong(sequence);
        if was_wrong {
            sluice_base::log::warn!("the stored ledger {sequence} contradicted its header, and is replaced");
            self.wrong.remove(sequence);
        }
        was_wrong
    }

    /// An error if the source has left a wrong ledger in its place.
    pub(super) fn check_replaced(&self) -> Result<(), ImportError> {
        if self.wrong.is_empty() {
            return Ok(());
        }
        let what = format!("{}, and the source has no copy: import another source", self.wrong.in_state("wrong"));
        Err(ImportError::Object { name: self.directory.display().to_string(), what })
    }

    /// Forgets the ledgers: retention may delete them from now on.
    pub(super) fn close(&mut self) {
        self.reader = None;
    }

    /// Compares a ledger with the stored one of its sequence. Without one, it must fit a stored ledger that follows it.
    ///
    /// # Errors
    /// [`ImportError::Differs`]; [`ImportError::Object`] for a ledger that does not fit.
    pub(super) fn check(&mut self, name: &str, sequence: u32, bytes: &[u8]) -> Result<(), ImportError> {
        let Some(reader) = &mut self.reader else { return Ok(()) };
        let Some(record) = reader.find(sequence) else {
            let links =
                reader.link(sequence.saturating_add(1)).and_then(|after| Some((Link::of(sequence, bytes)?, after)));
            let other = links.and_then(|(link, after)| link.after(&after).err());
            return other
                .map_or(Ok(()), |other| Err(ImportError::Object { name: name.into(), what: other.to_string() }));
        };
        if (record.raw_bytes, record.xxh64) == (bytes.len() as u64, xxh64(bytes, 0)) {
            return Ok(());
        }
        // A damaged stored ledger is no difference.
        let Ok(stored) = reader.read(sequence) else { return Ok(()) };
        match copies::compare(sequence, stored.bytes, bytes) {
            Copies::HeldIsDamaged if self.wrong.contains(sequence) => Ok(()),
            Copies::HeldIsDamaged => {
                let repair = verify::replacement(&self.directory, sequence);
                sluice_base::log::warn!("the stored ledger {sequence} contradicts its header, and stays; {repair}");
                Ok(())
            }
            Copies::Same => {
                self.poorer.stays(
                    &self.directory.display().to_string(),
                    sequence,
                    stored.bytes,
                    bytes,
                    "import into a new --data-dir, then import this directory into that one",
                );
                Ok(())
            }
            Copies::Other(Some(other)) => {
                self.suspect = other.suspect(self.bounds.1);
                let name = format!("{name} (hash {}, stored hash {})", Hex(&other.found.hash), Hex(&other.known.hash));
                Err(ImportError::Differs { name, sequence })
            }
            Copies::Other(None) => Err(ImportError::Differs { name: name.into(), sequence }),
        }
    }

    /// Compares ledgers that the import skips: the last part that both sides have. If that differs, all parts.
    ///
    /// # Errors
    /// [`ImportError::Differs`], with the first different ledger. A part that cannot be read is skipped.
    pub(super) fn compare<P>(
        &mut self,
        last: Option<P>,
        all: impl Iterator<Item = P>,
        mut read: impl FnMut(P) -> Result<Ledgers, ImportError>,
    ) -> Result<(), ImportError> {
        let mut check = |part: P| {
            let Ok((name, ledgers)) = read(part) else { return Ok(()) };
            ledgers.iter().try_for_each(|(sequence, bytes)| self.check(&name, *sequence, bytes))
        };
        match last.map(&mut check) {
            Some(Err(differs)) => all.map(check).find(Result::is_err).unwrap_or(Err(differs)),
            _ => Ok(()),
        }
    }
}
