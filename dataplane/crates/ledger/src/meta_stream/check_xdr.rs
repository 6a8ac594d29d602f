//! Decodes a complete `LedgerCloseMeta` and checks its sequence.

use std::thread;

use stellar_xdr::{
    Error, GeneralizedTransactionSet, LedgerCloseMeta, LedgerHeaderHistoryEntry, Limits, ReadXdr, TransactionEnvelope,
    TransactionMeta, TransactionPhase, TransactionResultPair, TxSetComponent,
};

use super::newer::{self, NEWER, PROTOCOL_MAX};

/// Deepest nesting that is decoded on the caller's own stack. Real metas nest a few dozen levels deep.
const DEPTH_OF_A_CALLER: u32 = 500;
/// Deepest nesting of all. stellar-core allows 1,500 levels (`xdr::marshaling_stack_limit`), each up to four levels of this decoder.
const DEPTH_MAX: u32 = 6_000;
/// Stack for this depth, also in a build without optimisation. Only the used part takes memory.
const STACK_BYTES: usize = 256 << 20;

/// Why a ledger is refused.
#[derive(Debug, thiserror::Error)]
pub enum XdrError {
    /// Not the XDR of a meta.
    #[error("ledger {sequence}: not a LedgerCloseMeta of {bytes} bytes: {what}")]
    Decode {
        /// The ledger's sequence in the stream.
        sequence: u32,
        /// The ledger's length.
        bytes: usize,
        /// The decoder's message.
        what: String,
    },
    /// A meta that ends early.
    #[error("ledger {sequence}: it is cut off at byte {bytes}")]
    Cut {
        /// The ledger's sequence in the stream.
        sequence: u32,
        /// The ledger's length.
        bytes: usize,
    },
    /// A meta of another ledger.
    #[error("ledger {sequence} contains the data (meta) of ledger {found}")]
    Sequence {
        /// The ledger's sequence in the stream.
        sequence: u32,
        /// The sequence in the meta.
        found: u32,
    },
    /// A meta of a newer protocol: its header has the correct hash, but this build cannot decode it.
    #[error("ledger {sequence} of protocol {protocol} is not decoded: {NEWER}")]
    Newer {
        /// The ledger's sequence in the stream.
        sequence: u32,
        /// The protocol in the header.
        protocol: u32,
    },
}

/// Decodes a ledger, with limits for depth and length, and compares its sequence.
///
/// # Errors
/// See [`XdrError`]. [`XdrError::Newer`] does not mean that the ledger is wrong.
pub fn check(sequence: u32, ledger: &[u8]) -> Result<(), XdrError> {
    read_meta(sequence, ledger, |_| ())
}

/// As [`check`], and calls `read` with the meta.
pub(crate) fn read_meta<T: Send>(
    sequence: u32,
    ledger: &[u8],
    read: impl FnOnce(&LedgerCloseMeta) -> T + Send,
) -> Result<T, XdrError> {
    let checked = decoded(ledger, |meta: &LedgerCloseMeta| match history_entry(meta).header.ledger_seq {
        found if found == sequence => Ok(read(meta)),
        found => Err(XdrError::Sequence { sequence, found }),
    });
    checked.map_err(|error| refusal(sequence, ledger, &error))?
}

/// What an error of the decoder means for this ledger.
pub(crate) fn refusal(sequence: u32, ledger: &[u8], error: &Error) -> XdrError {
    // A protocol can add values and lengths. Missing bytes are an error in every protocol.
    let may_be_new = matches!(error, Error::Invalid | Error::Unsupported | Error::LengthExceedsMax);
    let bytes = ledger.len();
    match newer_protocol(ledger).filter(|_| may_be_new) {
        Some(protocol) => XdrError::Newer { sequence, protocol },
        None if is_early_end(error) => XdrError::Cut { sequence, bytes },
        None => XdrError::Decode { sequence, bytes, what: error.to_string() },
    }
}

/// Decodes a ledger or a part of one, and calls `read` with it, on a stack that is deep enough.
pub(crate) fn decoded<X: ReadXdr, T: Send>(xdr: &[u8], read: impl FnOnce(&X) -> T + Send) -> Result<T, Error> {
    let decode = |depth| X::from_xdr(xdr, Limits { depth, len: xdr.len() });
    match decode(DEPTH_OF_A_CALLER) {
        Err(Error::DepthLimitExceeded) => thread::scope(|scope| {
            let deep = thread::Builder::new().name("sluice-xdr".into()).stack_size(STACK_BYTES);
            let thread = deep.spawn_scoped(scope, || decode(DEPTH_MAX).map(|value| read(&value))).map_err(Error::Io)?;
            thread.join().unwrap_or(Err(Error::DepthLimitExceeded))
        }),
        found => found.map(|value| read(&value)),
    }
}

/// The header of a ledger, with its hash.
pub(crate) fn history_entry(meta: &LedgerCloseMeta) -> &LedgerHeaderHistoryEntry {
    match meta {
        LedgerCloseMeta::V0(meta) => &meta.ledger_header,
        LedgerCloseMeta::V1(meta) => &meta.ledger_header,
        LedgerCloseMeta::V2(meta) => &meta.ledger_header,
    }
}

/// The transactions in the order in which they were applied.
pub(crate) fn transactions(meta: &LedgerCloseMeta) -> Vec<(&TransactionResultPair, &TransactionMeta)> {
    match meta {
        LedgerCloseMeta::V0(meta) => {
            meta.tx_processing.iter().map(|one| (&one.result, &one.tx_apply_processing)).collect()
        }
        LedgerCloseMeta::V1(meta) => {
            meta.tx_processing.iter().map(|one| (&one.result, &one.tx_apply_processing)).collect()
        }
        LedgerCloseMeta::V2(meta) => {
            meta.tx_processing.iter().map(|one| (&one.result, &one.tx_apply_processing)).collect()
        }
    }
}

/// The transactions as they were signed, in the order of their set.
pub(super) fn envelopes(meta: &LedgerCloseMeta) -> Vec<&TransactionEnvelope> {
    let GeneralizedTransactionSet::V1(set) = match meta {
        LedgerCloseMeta::V0(meta) => return meta.tx_set.txs.iter().collect(),
        LedgerCloseMeta::V1(meta) => &meta.tx_set,
        LedgerCloseMeta::V2(meta) => &meta.tx_set,
    };

    let mut envelopes = Vec::new();
    for phase in set.phases.iter() {
        match phase {
            TransactionPhase::V0(components) => {
                for TxSetComponent::TxsetCompTxsMaybeDiscountedFee(component) in components.iter() {
                    envelopes.extend(component.txs.iter());
                }
            }
            TransactionPhase::V1(parallel) => {
                let clusters = parallel.execution_stages.iter().flat_map(|stage| stage.0.iter());
                envelopes.extend(clusters.flat_map(|cluster| cluster.0.iter()));
            }
        }
    }
    envelopes
}

/// Whether the decoder needed more bytes.
fn is_early_end(error: &Error) -> bool {
    matches!(error, Error::Io(_) | Error::LengthLimitExceeded)
}

/// The protocol of a ledger with a correct header, if this build does not know the protocol or a value in the header.
fn newer_protocol(ledger: &[u8]) -> Option<u32> {
    let header_at = newer::locate(ledger)?.hash_at + 32;
    let protocol = u32::from_be_bytes(*ledger.get(header_at..)?.first_chunk()?);
    (protocol > PROTOCOL_MAX || super::ledger_sequence(ledger).is_err()).then_some(protocol)
}
