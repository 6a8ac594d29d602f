//! The header inside a LedgerCloseMeta: its hash, the previous ledger's, and where a ledger of a batch ends.
//!
//! A batch has metas one after the other, without lengths. The header of the next one has the hash of the one before. So the end of a meta
//! can be found without its transactions. See docs/decisions.md#data-lakes.

use sha2::{Digest, Sha256};

use super::newer::{self, HashedHeader, NEWER, TAIL_BYTES};
use super::{MetaError, XdrReader, walk};

/// Bytes of a hash.
pub const HASH_BYTES: usize = 32;

/// The content of the beginning of a LedgerCloseMeta.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The ledger's sequence.
    pub sequence: u32,
    /// Its hash, as the meta states it.
    pub hash: [u8; HASH_BYTES],
    /// The hash of the ledger before it.
    pub previous: [u8; HASH_BYTES],
    /// Whether the header has the stated hash.
    pub holds: bool,
    /// The part that this build does not know. The header was then found by its hash.
    pub newer: Option<MetaError>,
}

/// Reads the header of a meta, also of a newer protocol; `None` if the bytes end inside it.
///
/// # Errors
/// The bytes are no LedgerCloseMeta.
pub fn read(meta: &[u8]) -> Result<Option<Header>, MetaError> {
    read_known(meta).or_else(|error| {
        let located = newer::locate(meta).and_then(|located| found_by_hash(meta, located, error));
        located.map(Some).ok_or(error)
    })
}

/// As [`read`], without the search for a header of a newer protocol.
pub(super) fn read_known(meta: &[u8]) -> Result<Option<Header>, MetaError> {
    Ok(find(meta).transpose()?.map(|(header, _)| header))
}

/// Where the LedgerHeader of a meta begins and ends, also for a newer protocol.
#[cfg(feature = "check-xdr")]
pub(crate) fn place(meta: &[u8]) -> Option<(usize, usize)> {
    match find(meta)? {
        Ok((_, end)) => Some((hash_at(meta)? + HASH_BYTES, end)),
        Err(_) => newer::locate(meta).map(|located| (located.hash_at + HASH_BYTES, located.end)),
    }
}

/// The protocol in the header of a meta with a known extension. No hash is checked.
pub(super) fn protocol(meta: &[u8]) -> Option<u32> {
    XdrReader(meta.get(hash_at(meta)? + HASH_BYTES..)?).word()
}

/// The hash of the results in a header of a known form. The hash of the buckets and the sequence follow it.
pub(super) fn results_hash(meta: &[u8]) -> Option<&[u8; HASH_BYTES]> {
    let mut at = XdrReader(meta);
    walk(&mut at)?.ok()?;
    let sequence_end = meta.len() - at.0.len();
    meta[sequence_end - 4 - 2 * HASH_BYTES..].first_chunk()
}

/// The content of a header that was found by its hash.
fn found_by_hash(meta: &[u8], located: HashedHeader, error: MetaError) -> Option<Header> {
    let hash: [u8; HASH_BYTES] = *meta.get(located.hash_at..)?.first_chunk()?;
    let previous = *meta.get(located.hash_at + HASH_BYTES + 4..)?.first_chunk()?;
    // Unknown fields may follow the sequence.
    let walked = walk(&mut XdrReader(meta)).and_then(Result::ok);
    let sequence = walked.or_else(|| located.sequence(meta))?;
    Some(Header { sequence, hash, previous, holds: true, newer: Some(error) })
}

/// The header, and where its entry's extension begins. The set of transactions follows that.
fn find(meta: &[u8]) -> Option<Result<(Header, usize), MetaError>> {
    let mut at = XdrReader(meta);
    let sequence = match walk(&mut at)? {
        Ok(sequence) => sequence,
        Err(error) => return Some(Err(error)),
    };
    at.skip(TAIL_BYTES)?;
    // LedgerHeader.ext: nothing, or LedgerHeaderExtensionV1 (flags, and an extension point of its own).
    match at.word()? {
        0 => {}
        1 => {
            at.skip(4)?;
            match at.word()? {
                0 => {}
                arm => return Some(Err(MetaError::Arm { union: "LedgerHeaderExtensionV1", arm })),
            }
        }
        arm => return Some(Err(MetaError::Arm { union: "LedgerHeader.ext", arm })),
    }
    let end = meta.len() - at.0.len();
    let hash_at = hash_at(meta)?;
    let header_at = hash_at + HASH_BYTES;
    let take = |from: usize| meta.get(from..from + HASH_BYTES)?.first_chunk().copied();
    let (hash, previous) = (take(hash_at)?, take(header_at + 4)?);
    let holds = Sha256::digest(&meta[header_at..end]).as_slice() == hash;
    Some(Ok((Header { sequence, hash, previous, holds, newer: None }, end)))
}

/// Whether a set of transactions for the same previous ledger follows the header, at the place of this version. This detects a version
/// 0 that looks like a later one because of a zero word before the hash.
fn has_body(meta: &[u8], header: &Header, end: usize) -> bool {
    // LedgerHeaderHistoryEntry.ext; then TransactionSet (its first field is the hash), or GeneralizedTransactionSet (its version first).
    let hash_at = if meta.first_chunk() == Some(&[0; 4]) { end + 4 } else { end + 8 };
    meta.get(hash_at..hash_at + HASH_BYTES) == Some(&header.previous)
}

/// The position of the header's hash: after the version and a known extension.
fn hash_at(meta: &[u8]) -> Option<usize> {
    let mut at = XdrReader(meta);
    Some(match (at.word()?, at.word()?) {
        (0, _) => 4,
        (_, 0) => 8,
        _ => 8 + 4 + 8,
    })
}

/// From a meta's first byte to its header's field of the previous hash: version, extension, hash, protocol.
const PREVIOUS_AT: [usize; 3] = [4 + HASH_BYTES + 4, 8 + HASH_BYTES + 4, 20 + HASH_BYTES + 4];

/// Where the meta of the ledger after `header` begins in `bytes`, which begin with the meta of `header`. It is the
/// first header with the next sequence, `header`'s hash as the previous one, and its own correct hash.
///
/// No bytes inside a ledger can look like this: they would have to contain the hash of their own ledger.
pub fn next(bytes: &[u8], header: &Header) -> Option<usize> {
    let first = header.hash.first_chunk::<4>().expect("a hash is longer");
    let wanted = header.sequence.checked_add(1)?;
    // XDR has words of four bytes. The first meta's own header is skipped.
    (4..bytes.len().saturating_sub(HASH_BYTES)).step_by(4).find_map(|at| {
        if bytes[at..at + 4] != *first || bytes[at..at + HASH_BYTES] != header.hash {
            return None;
        }
        let begins = |before: usize| at.checked_sub(before).filter(|&begins| begins > 0);
        let known = PREVIOUS_AT.iter().find_map(|&before| {
            let begins = begins(before)?;
            let (found, end) = find(&bytes[begins..])?.ok()?;
            let follows = found.sequence == wanted && found.previous == header.hash;
            let fits = follows && found.holds && has_body(&bytes[begins..], &found, end);
            fits.then_some(begins)
        });
        // A newer protocol: the form before the hash is a known one, though the version may be another.
        known.or_else(|| {
            PREVIOUS_AT.iter().find_map(|&before| {
                let (begins, hash_at) = (begins(before)?, before - HASH_BYTES - 4);
                let meta = &bytes[begins..];
                let error = find(meta)?.err().filter(|_| has_shape(meta, hash_at))?;
                let located = newer::locate_at(meta, hash_at)?;
                let found = found_by_hash(meta, located, error)?;
                (found.sequence == wanted && has_body(meta, &found, located.end)).then_some(begins)
            })
        })
    })
}

/// Call it if [`next`] finds nothing. If an intact header follows all the same, its meta begins in an unknown way. Returns the message for that.
pub(crate) fn newer_successor(bytes: &[u8], header: &Header) -> Option<String> {
    // The hash stands once before its own header, and then first in the next header.
    let mut places = (0..bytes.len()).step_by(4).filter(|&at| bytes[at..].first_chunk() == Some(&header.hash));
    let hash_at = places.nth(1)?.checked_sub(HASH_BYTES + 4)?;
    newer::locate_at(&bytes[hash_at..], 0)?;

    // A meta that is cut or damaged has a known beginning. Version 0 has no extension that could grow.
    let is_known =
        |before: usize| hash_at.checked_sub(before).is_some_and(|begins| has_shape(&bytes[begins..], before));
    if header.newer.is_none() && (has_shape(bytes, 4) || is_known(8) || is_known(20)) {
        return None;
    }
    Some(format!(
        "the ledger after {} has {NEWER}, so its beginning cannot be found: install a newer sluice",
        header.sequence
    ))
}

/// Whether the bytes before a header's hash at `hash_at` look like a version with its extension.
fn has_shape(meta: &[u8], hash_at: usize) -> bool {
    let word = |at: usize| meta.get(at..).and_then(|rest| rest.first_chunk()).map(|word| u32::from_be_bytes(*word));
    match hash_at {
        4 => word(0) == Some(0),
        8 => word(0) != Some(0) && word(4) == Some(0),
        _ => word(0) != Some(0) && word(4) == Some(1) && word(8) == Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A meta of `version`, with or without extensions. Its body also has the previous hash.
    fn meta(version: u32, extended: bool, sequence: u32, previous: [u8; 32], body: &[u8]) -> Vec<u8> {
        let mut header = Vec::new();
        let word = |value: u32, out: &mut Vec<u8>| out.extend(value.to_be_bytes());
        word(23, &mut header);
        header.extend(previous);
        header.extend([7; 32 + 8]);
        word(0, &mut header);
        word(0, &mut header);
        header.extend([6; 64]);
        word(sequence, &mut header);
        header.extend([5; TAIL_BYTES]);
        match extended {
            true => [1_u32, 4, 0].iter().for_each(|&value| word(value, &mut header)),
            false => word(0, &mut header),
        }
        let mut bytes = Vec::new();
        word(version, &mut bytes);
        if version > 0 {
            word(u32::from(extended), &mut bytes);
            if extended {
                [0, 9, 9].iter().for_each(|&value| word(value, &mut bytes));
            }
        }
        bytes.extend_from_slice(&Sha256::digest(&header));
        bytes.extend(header);
        word(0, &mut bytes);
        if version > 0 {
            word(1, &mut bytes);
        }
        bytes.extend(previous);
        bytes.extend_from_slice(body);
        bytes
    }

    #[test]
    fn a_header_is_read_or_needs_more_bytes() {
        for (version, extended) in [(0, false), (1, false), (1, true), (2, true)] {
            let bytes = meta(version, extended, 77, [3; 32], &[0; 40]);
            let found = read(&bytes).expect("a meta").expect("whole");
            assert_eq!((found.sequence, found.previous, found.holds), (77, [3; 32], true));
            let end = bytes.len() - 40 - 32 - 4 - if version > 0 { 4 } else { 0 };
            assert!((0..end).all(|cut| read(&bytes[..cut]) == Ok(None)));
            assert!(read(&bytes[..end]).expect("a meta").is_some());
            let mut bad = bytes.clone();
            bad[end - 20] ^= 1;
            assert!(!read(&bad).expect("a meta").expect("whole").holds);
        }
    }

    #[test]
    fn the_chain_of_hashes_separates_the_metas() {
        let first = meta(1, true, 9, [3; 32], &[0; 400]);
        let one = read(&first).expect("a meta").expect("whole");
        // A ledger can contain a header with the next sequence and a correct hash, but another previous hash.
        let decoy = meta(1, false, 10, [9; 32], b"");
        let mut long = [&first[..], &decoy].concat();
        assert_eq!(next(&long, &one), None);
        // A word of 1 or 2 before version 0 looks like a later version. A word of 0 after a later version looks like version 0.
        long.extend_from_slice(&[0, 0, 0, 2]);
        let border = long.len();
        for (version, extended) in [(0, false), (1, false), (2, false), (1, true), (2, true)] {
            let second = meta(version, extended, 10, one.hash, &[1; 80]);
            let twice = [&long[..], &second, &second].concat();
            assert_eq!(next(&twice, &one), Some(border), "{version} {extended}");
        }
        let second = meta(2, false, 10, one.hash, &[1; 80]);
        // The hash alone, and a header with a wrong hash.
        let mut bad = second.clone();
        bad[100] ^= 1;
        let bytes = [&first[..], &one.hash, &bad, &second].concat();
        assert_eq!(next(&bytes, &one), Some(first.len() + 32 + bad.len()));
    }
}
