//! Compares the transactions of a ledger, and their results, with the two hashes in its header.
//!
//! Never does: prove events or state changes, which no hash covers, or call a ledger of an unknown form wrong.

use super::emitted::Emitted;

/// What the header proves about the rest of its ledger. Each text begins with the ledger's number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Contents {
    /// Both hashes fit.
    Proved,
    /// This build cannot decode the ledger, because its form is newer.
    Newer(String),
    /// The two hashes say nothing about this ledger.
    NotChecked(String),
    /// The ledger contradicts its header.
    Wrong(String),
    /// The ledger is cut off, or is no LedgerCloseMeta.
    Undecodable(String),
}

/// Decodes a ledger, and compares it with its header. The caller checks the header's own hash.
pub fn check(sequence: u32, ledger: &[u8]) -> Contents {
    check_with_events(sequence, ledger).0
}

/// As [`check`], for a ledger that a server may have stored without decoding it. A made-up one need not be XDR after its header.
pub(crate) fn check_stored(sequence: u32, ledger: &[u8]) -> Contents {
    made_up(sequence, ledger).unwrap_or_else(|| check(sequence, ledger))
}

/// Whether another copy of this ledger should replace it.
pub(crate) fn is_damaged(sequence: u32, ledger: &[u8]) -> bool {
    matches!(check(sequence, ledger), Contents::Wrong(_) | Contents::Undecodable(_))
}

/// Generators of test data fill a header's hashes with one byte. No flipped bit does that, because the header has a hash too.
fn made_up(sequence: u32, ledger: &[u8]) -> Option<Contents> {
    let hash = super::header::results_hash(ledger)?;
    let is_filler = hash.iter().all(|byte| *byte == hash[0]);
    is_filler.then(|| {
        Contents::NotChecked(format!("ledger {sequence} is made up: its header has filler in place of a hash"))
    })
}

#[cfg(not(feature = "check-xdr"))]
pub(crate) fn check_with_events(sequence: u32, _ledger: &[u8]) -> (Contents, Emitted) {
    let cause = "this program was built without the feature \"check-xdr\"";
    let why = format!("ledger {sequence} is not decoded, nor compared with a passphrase: {cause}");
    (Contents::NotChecked(why), Emitted::default())
}

#[cfg(feature = "check-xdr")]
pub(crate) use self::decoding::check_with_events;

#[cfg(feature = "check-xdr")]
mod decoding {
    use sha2::{Digest, Sha256};
    use stellar_xdr::{GeneralizedTransactionSet, LedgerCloseMeta, Limits, StellarValueExt, WriteXdr};

    use super::super::check_xdr::{self, XdrError};
    use super::super::header::{self, HASH_BYTES};
    use super::super::newer::{NEWER, PROTOCOL_MAX};
    use super::{Contents, Emitted, made_up};

    /// A node writes a classic phase and one for contracts. Stellar's load tests join the phases of several ledgers under one header.
    const PHASES_MAX: usize = 2;
    /// Bytes of a union's arm, of an empty extension, and of a list's length.
    const WORD_BYTES: usize = 4;

    /// As [`check`](super::check). The same decoding finds the ledger's events.
    pub(crate) fn check_with_events(sequence: u32, ledger: &[u8]) -> (Contents, Emitted) {
        let read = |meta: &LedgerCloseMeta| (compare(sequence, ledger, meta), Emitted::of_meta(meta));
        let contents = match check_xdr::read_meta(sequence, ledger, read) {
            Ok(found) => return found,
            Err(error @ XdrError::Newer { protocol, .. }) => {
                let doubt = if protocol <= PROTOCOL_MAX { ", or damage in a version field" } else { "" };
                with_another_version(sequence, ledger).unwrap_or_else(|| Contents::Newer(format!("{error}{doubt}")))
            }
            Err(error) => Contents::Undecodable(error.to_string()),
        };
        (contents, Emitted::default())
    }

    /// No hash covers the version of a meta, so damage there looks like a newer form. Returns the fault that a known version shows.
    fn with_another_version(sequence: u32, ledger: &[u8]) -> Option<Contents> {
        let stated = i32::from_be_bytes(*ledger.first_chunk()?);
        let mut copy = ledger.to_vec();
        let (version, contents) = LedgerCloseMeta::VARIANTS.into_iter().find_map(|version| {
            copy[..WORD_BYTES].copy_from_slice(&version.to_be_bytes());
            let contents = check_xdr::read_meta(sequence, &copy, |meta| compare(sequence, &copy, meta));
            Some((version, contents.ok()?))
        })?;

        if LedgerCloseMeta::VARIANTS.contains(&stated) {
            let what = format!(
                "ledger {sequence} is wrong: it states version {stated}, but has the form of version {version}"
            );
            return Some(Contents::Wrong(what));
        }
        matches!(contents, Contents::Wrong(_)).then_some(contents)
    }

    fn compare(sequence: u32, ledger: &[u8], meta: &LedgerCloseMeta) -> Contents {
        let header = &check_xdr::history_entry(meta).header;
        let part = if !has_its_transactions(ledger, meta) {
            "transactions"
        } else if hash_of_results(meta) != header.tx_set_result_hash.0 {
            "results"
        } else {
            return Contents::Proved;
        };

        if let Some(made_up) = made_up(sequence, ledger) {
            return made_up;
        }
        // A later protocol may hash in another way.
        if header.ledger_version > PROTOCOL_MAX {
            return Contents::NotChecked(format!("ledger {sequence} has protocol {}, {NEWER}", header.ledger_version));
        }
        if phases(meta) > PHASES_MAX {
            return Contents::NotChecked(format!(
                "ledger {sequence} is merged from several ledgers, as in a load test"
            ));
        }
        Contents::Wrong(format!("ledger {sequence} is wrong: its {part} do not have the hash that its header states"))
    }

    fn has_its_transactions(ledger: &[u8], meta: &LedgerCloseMeta) -> bool {
        let header = &check_xdr::history_entry(meta).header;
        let value = &header.scp_value;

        // From protocol 28 on, validators can agree on a ledger without transactions. Its header has zeros for their hash.
        let is_empty = matches!(value.ext, StellarValueExt::EmptyTxSet(_) | StellarValueExt::EmptyTxSetMs(_));
        if is_empty && value.tx_set_hash.0 == [0; HASH_BYTES] {
            let previous = match meta {
                LedgerCloseMeta::V0(meta) => &meta.tx_set.previous_ledger_hash,
                LedgerCloseMeta::V1(meta) => previous_of(&meta.tx_set),
                LedgerCloseMeta::V2(meta) => previous_of(&meta.tx_set),
            };
            return *previous == header.previous_ledger_hash && check_xdr::envelopes(meta).is_empty();
        }

        hash_of_transactions(ledger, meta) == Some(value.tx_set_hash.0)
    }

    fn previous_of(GeneralizedTransactionSet::V1(set): &GeneralizedTransactionSet) -> &stellar_xdr::Hash {
        &set.previous_ledger_hash
    }

    fn phases(meta: &LedgerCloseMeta) -> usize {
        let GeneralizedTransactionSet::V1(set) = match meta {
            LedgerCloseMeta::V0(_) => return 0,
            LedgerCloseMeta::V1(meta) => &meta.tx_set,
            LedgerCloseMeta::V2(meta) => &meta.tx_set,
        };
        set.phases.len()
    }

    /// Hashes the ledger's own bytes. The decoder reads a bool of 2 as false, so the decoded set could hide a flipped bit.
    fn hash_of_transactions(ledger: &[u8], meta: &LedgerCloseMeta) -> Option<[u8; HASH_BYTES]> {
        let length = match meta {
            LedgerCloseMeta::V0(meta) => encoded(&meta.tx_set).len(),
            LedgerCloseMeta::V1(meta) => encoded(&meta.tx_set).len(),
            LedgerCloseMeta::V2(meta) => encoded(&meta.tx_set).len(),
        };
        // The set follows the header and its empty extension.
        let (_, header_end) = header::place(ledger)?;
        let set = ledger.get(header_end + WORD_BYTES..)?.get(..length)?;

        let hash = match meta {
            // The previous ledger's hash and the envelopes, without their count.
            LedgerCloseMeta::V0(_) => {
                Sha256::new_with_prefix(&set[..HASH_BYTES]).chain_update(&set[HASH_BYTES + WORD_BYTES..]).finalize()
            }
            LedgerCloseMeta::V1(_) | LedgerCloseMeta::V2(_) => Sha256::digest(set),
        };
        Some(hash.into())
    }

    /// The hash of a TransactionResultSet. A result has no bool, so its encoding equals its bytes in the ledger.
    fn hash_of_results(meta: &LedgerCloseMeta) -> [u8; HASH_BYTES] {
        let transactions = check_xdr::transactions(meta);
        let mut hash = Sha256::new_with_prefix((transactions.len() as u32).to_be_bytes());
        for (result, _) in transactions {
            hash.update(encoded(result));
        }
        hash.finalize().into()
    }

    fn encoded(value: &impl WriteXdr) -> Vec<u8> {
        value.to_xdr(Limits::none()).expect("a decoded value can be encoded")
    }
}
