//! Checks a folder with a file for each ledger, as an import would read it.

use std::collections::BTreeMap;

use sluice_runtime::disk::location::Location;

use super::import::{self, ImportError};
use super::verify::{Holder, Verified, Verifier};
use crate::meta_stream::chain::Link;

/// Reads files of one ledger each, and checks their hashes. `progress` is called after each file.
///
/// # Errors
/// The location cannot be read.
pub fn check(
    place: &Location,
    files: &BTreeMap<u32, String>,
    mut progress: impl FnMut(),
) -> Result<Verified, ImportError> {
    let mut verifier = Verifier::new(Holder::File);
    let mut before: Option<Link> = None;

    for (&sequence, key) in files {
        progress();
        let ledger = match import::plain_ledger(place, key) {
            Ok((_, ledger)) => ledger,
            Err(ImportError::Object { what, .. }) => {
                verifier.fault(key.clone(), what);
                continue;
            }
            Err(error) => return Err(error),
        };

        let Some(link) = Link::of(sequence, &ledger) else {
            // The generator's ledgers begin with their number.
            if ledger.starts_with(&sequence.to_be_bytes()) && before.is_none() {
                verifier.generated(sequence);
            } else {
                verifier.fault(key.clone(), format!("it has no header with the number {sequence} and its hash"));
            }
            continue;
        };

        if let Some(other) = before.replace(link).and_then(|before| link.after(&before).err()) {
            verifier.fault(key.clone(), other.to_string());
        }
        verifier.check(key, sequence, ledger);
    }
    Ok(verifier.finish())
}
