//! Finds the header of a ledger by its hash, if the protocol is newer than this build.
//!
//! A LedgerHeaderHistoryEntry is the SHA-256 of a LedgerHeader, and then that header. So an unknown header can be
//! found: it is the part that has the hash before it.

use sha2::{Digest, Sha256};

use super::PREFIX_BYTES;

/// The end of every message about such a ledger.
pub const NEWER: &str = "a newer protocol than this build knows";

/// The newest protocol whose XDR this build knows: the major version of the crate `stellar-xdr`.
pub(crate) const PROTOCOL_MAX: u32 = 30;

const HASH_BYTES: usize = 32;
/// LedgerHeader behind `ledgerSeq`: totalCoins, feePool, inflationSeq, idPool, baseFee, baseReserve, maxTxSetSize, skipList[4].
pub(crate) const TAIL_BYTES: usize = 8 + 8 + 4 + 8 + 4 + 4 + 4 + 4 * HASH_BYTES;
/// The smallest LedgerHeader: protocol, previous hash, a StellarValue without upgrades and extension, two hashes, the
/// sequence, the fields after it, an empty extension.
const HEADER_BYTES_MIN: usize = 4 + HASH_BYTES + (HASH_BYTES + 8 + 4 + 4) + 2 * HASH_BYTES + 4 + TAIL_BYTES + 4;
/// Where the hash may be: after a version at least. Known forms have it at 4, 8 and 20.
const HASH_AT: std::ops::RangeInclusive<usize> = 4..=64;

/// A header that was found by its hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashedHeader {
    /// Where its hash begins, from the meta's first byte; the header follows it.
    pub hash_at: usize,
    /// Where it ends.
    pub end: usize,
}

impl HashedHeader {
    /// The ledger's sequence, found from the header's end. For a header whose own extension is known.
    pub fn sequence(&self, meta: &[u8]) -> Option<u32> {
        let word = |before: usize| {
            let at = self.end.checked_sub(before)?;
            Some(u32::from_be_bytes(*meta.get(at..)?.first_chunk()?))
        };
        // LedgerHeader.ext: 0, or 1, flags and an extension point of 0.
        let extension = match (word(12)?, word(4)?) {
            (1, 0) => 12,
            (_, 0) => 4,
            _ => return None,
        };
        word(extension + TAIL_BYTES + 4)
    }
}

/// Searches the beginning of a meta for the header. `None`: no part has the hash that is before it. Then this is no
/// ledger, or its header is not in the first [`PREFIX_BYTES`].
pub fn locate(meta: &[u8]) -> Option<HashedHeader> {
    let meta = &meta[..meta.len().min(PREFIX_BYTES)];
    HASH_AT.step_by(4).find_map(|hash_at| locate_at(meta, hash_at))
}

/// As [`locate`], for a header whose hash is at a known place.
pub fn locate_at(meta: &[u8], hash_at: usize) -> Option<HashedHeader> {
    let meta = &meta[..meta.len().min(PREFIX_BYTES)];
    let header_at = hash_at + HASH_BYTES;
    let stated = meta.get(hash_at..header_at)?;
    let mut end = header_at + HEADER_BYTES_MIN;
    let mut running = Sha256::new_with_prefix(meta.get(header_at..end)?);
    loop {
        if running.clone().finalize().as_slice() == stated {
            return Some(HashedHeader { hash_at, end });
        }
        running.update(meta.get(end..end + 4)?);
        end += 4;
    }
}
