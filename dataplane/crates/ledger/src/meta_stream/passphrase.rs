//! Proves a network's passphrase with the transactions of a ledger.
//!
//! A header names no network. But a transaction's hash covers the passphrase, and a ledger has both the transactions and their hashes.

use sha2::{Digest, Sha256};

/// Passphrases of the public networks. An error names the one that fits.
pub(crate) const KNOWN: [&str; 4] = [
    "Public Global Stellar Network ; September 2015",
    "Test SDF Network ; September 2015",
    "Test SDF Future Network ; October 2022",
    "Standalone Network ; February 2017",
];

/// A ledger whose transactions were signed for another network.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("ledger {sequence} is not of the network \"{passphrase}\": {}", cause(*.fits))]
pub struct WrongPassphrase {
    pub(crate) sequence: u32,
    pub(crate) passphrase: String,
    /// The public network of the ledger, if it is of one.
    pub(crate) fits: Option<&'static str>,
}

fn cause(fits: Option<&str>) -> String {
    match fits {
        Some(fits) => format!("its transactions have the passphrase \"{fits}\""),
        None => "the hashes of its transactions do not fit this passphrase".into(),
    }
}

/// Checks the ledgers of one history, until one of them proves the passphrase.
#[derive(Clone, Debug)]
pub(crate) struct PassphraseCheck {
    passphrase: String,
    is_proved: bool,
}

impl PassphraseCheck {
    pub(crate) fn new(passphrase: &str) -> PassphraseCheck {
        PassphraseCheck { passphrase: passphrase.into(), is_proved: false }
    }

    /// Whether the passphrase is proved, by this complete ledger or an earlier one. Before the proof each call decodes the ledger.
    ///
    /// Some ledgers decide nothing: those without transactions, generated ones, and those that this build cannot decode.
    pub(crate) fn check(&mut self, sequence: u32, ledger: &[u8]) -> Result<bool, WrongPassphrase> {
        if self.is_proved {
            return Ok(true);
        }
        let passphrases = std::iter::once(self.passphrase.as_str()).chain(KNOWN);
        let networks: Vec<[u8; 32]> = passphrases.map(|text| Sha256::digest(text).into()).collect();
        match network_among(ledger, &networks) {
            None => Ok(false),
            Some(Some(0)) => {
                self.is_proved = true;
                Ok(true)
            }
            Some(other) => {
                let fits = other.map(|index| KNOWN[index - 1]);
                Err(WrongPassphrase { sequence, passphrase: self.passphrase.clone(), fits })
            }
        }
    }
}

/// The index of the network for which the ledger's transactions were signed. The outer `None`: the ledger decides nothing.
#[cfg(feature = "check-xdr")]
fn network_among(ledger: &[u8], networks: &[[u8; 32]]) -> Option<Option<usize>> {
    use std::collections::BTreeSet;

    use super::check_xdr;

    let found = check_xdr::decoded(ledger, |meta: &stellar_xdr::LedgerCloseMeta| {
        let envelopes = check_xdr::envelopes(meta);
        let results = check_xdr::transactions(meta).into_iter();
        let hashes: BTreeSet<[u8; 32]> = results.map(|(result, _)| result.transaction_hash.0).collect();
        let fits = |network: &[u8; 32]| {
            envelopes.iter().any(|envelope| envelope.hash(*network).is_ok_and(|hash| hashes.contains(&hash)))
        };
        (!envelopes.is_empty() && !hashes.is_empty()).then(|| networks.iter().position(fits))
    });
    found.ok().flatten()
}

/// Without a decoder no ledger decides.
#[cfg(not(feature = "check-xdr"))]
fn network_among(_ledger: &[u8], _networks: &[[u8; 32]]) -> Option<Option<usize>> {
    None
}
