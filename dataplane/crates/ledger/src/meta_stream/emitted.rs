//! The events that a node has written into a ledger. Its settings decide that, and no hash covers them.

#[cfg(feature = "check-xdr")]
use stellar_xdr::{LedgerCloseMeta, TransactionMeta};

#[cfg(feature = "check-xdr")]
use super::check_xdr;

/// See the module's description.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Emitted {
    /// The number of events, without diagnostic ones.
    pub events: usize,
    pub has_diagnostic: bool,
    /// The node ran without `EMIT_CLASSIC_EVENTS`. Only a ledger with a transaction can show it.
    pub lacks_classic: bool,
}

impl Emitted {
    /// `None` if this build cannot decode the ledger.
    #[cfg(feature = "check-xdr")]
    pub fn of(sequence: u32, ledger: &[u8]) -> Option<Emitted> {
        check_xdr::read_meta(sequence, ledger, Emitted::of_meta).ok()
    }

    #[cfg(not(feature = "check-xdr"))]
    pub fn of(_sequence: u32, _ledger: &[u8]) -> Option<Emitted> {
        None
    }

    #[cfg(feature = "check-xdr")]
    pub fn of_meta(meta: &LedgerCloseMeta) -> Emitted {
        let mut emitted = Emitted::default();
        for (result, meta) in check_xdr::transactions(meta) {
            match meta {
                TransactionMeta::V0(_) | TransactionMeta::V1(_) | TransactionMeta::V2(_) => {}
                TransactionMeta::V3(meta) => {
                    let Some(soroban) = &meta.soroban_meta else { continue };
                    emitted.events += soroban.events.len();
                    emitted.has_diagnostic |= !soroban.diagnostic_events.is_empty();
                }
                // The version of the meta decides: the ledger of the upgrade to protocol 23 still has the old one.
                TransactionMeta::V4(meta) => {
                    emitted.events += meta.events.len();
                    emitted.events += meta.operations.iter().map(|operation| operation.events.len()).sum::<usize>();
                    emitted.has_diagnostic |= !meta.diagnostic_events.is_empty();
                    // With the key, each fee above zero has an event (`TxEventManager::newFeeEvent` in stellar-core).
                    emitted.lacks_classic |= result.result.fee_charged > 0 && meta.events.is_empty();
                }
            }
        }
        emitted
    }
}

/// The warning about the first ledger that was found without classic events.
pub(crate) fn without_classic_events(sequence: u32) -> String {
    format!(
        "ledger {sequence} has no classic events, such as payments and fees: its node ran without EMIT_CLASSIC_EVENTS=true; \
         other ledgers of that node lack them too"
    )
}
