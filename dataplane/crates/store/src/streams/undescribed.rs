//! The streams of a user's own protocol whose description this process lacks.

use sluice_runtime::config::capture::protocols;

use super::keys::{RAW_PREFIX, RING_PREFIX, UNNAMED_PREFIX, UNPLACED_PREFIX, parse_key, protocol_of, split_run};

/// Whether a key is that of a feed's stream, and no description in this process reads it.
pub fn is_undescribed(key: &str) -> bool {
    let is_other = [RAW_PREFIX, RING_PREFIX, UNNAMED_PREFIX, UNPLACED_PREFIX].iter().any(|own| key.starts_with(own));
    !is_other
        && split_run(key).is_some()
        && protocols::about_name(protocol_of(key)).is_none()
        && parse_key(key).is_none()
}

/// The cause and the remedy for such a key.
pub fn undescribed_text(key: &str) -> String {
    format!(
        "the store has no valid description of the protocol {:?}. Add it to the stopped store with \
         \"sluice store repair STORE --protocol FILE.toml\". Queries, exports and servers also take that flag",
        protocol_of(key)
    )
}
