//! Warns once when the network has voted for a protocol that this build does not know.

use std::sync::Once;

use super::newer::{NEWER, PROTOCOL_MAX};
use super::{header, is_plausible};

/// One for the process: a node's restart makes a new source.
static WARNING: Once = Once::new();

/// Returns whether the ledger with these first bytes is of a newer protocol. It reads one word, so the live path can call it.
pub(crate) fn warn_if_newer(sequence: u32, first_bytes: &[u8]) -> bool {
    // A generated ledger has a random number in this place.
    let is_newer = |protocol: &u32| *protocol > PROTOCOL_MAX && is_plausible(*protocol);
    let Some(protocol) = header::protocol(first_bytes).filter(is_newer) else { return false };

    WARNING.call_once(|| {
        sluice_base::log::warn!(
            "ledger {sequence} has protocol {protocol}, {NEWER} ({PROTOCOL_MAX}): the stream continues unchanged, but events, JSON \
             and the check of transactions can fail: install a newer sluice"
        );
    });
    true
}
