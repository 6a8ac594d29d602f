//! Checks a folder with a file for each ledger, as an import would read it.

use std::collections::BTreeMap;

use super::import::{self, ImportError};
use super::verify::{Holder, Verified};
use crate::disk::location::Location;
use crate::ledger::meta_stream::chain::Link;

/// Reads files of one ledger each, and checks their hashes. `progress` is called after each file.
///
/// # Errors
/// The location cannot be read.
pub fn check(
    place: &Location,
    files: &BTreeMap<u32, String>,
    mut progress: impl FnMut(),
) -> Result<Verified, ImportError> {
    let mut verified = Verified::default();
    let mut before: Option<Link> = None;

    for (&sequence, key) in files {
        progress();
        let ledger = match import::plain_ledger(place, key) {
            Ok((_, ledger)) => ledger,
            Err(ImportError::Object { what, .. }) => {
                verified.faults.push((key.clone(), what));
                continue;
            }
            Err(error) => return Err(error),
        };

        let Some(link) = Link::of(sequence, &ledger) else {
            // The generator's ledgers begin with their number.
            if ledger.starts_with(&sequence.to_be_bytes()) && before.is_none() {
                verified.not_checked.note(sequence, format!("ledger {sequence} is generated"));
            } else {
                verified
                    .faults
                    .push((key.clone(), format!("it has no header with the number {sequence} and its hash")));
            }
            continue;
        };

        if let Some(other) = before.replace(link).and_then(|before| link.after(&before).err()) {
            verified.faults.push((key.clone(), other.to_string()));
        }
        verified.check(key, Holder::File, sequence, &ledger);
    }
    Ok(verified)
}
