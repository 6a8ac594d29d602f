//! The losses of the current trading day that a store has from earlier processes, as `/status` has them under `before_start`.

use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BeforeStart {
    pub store: String,
    pub path: String,
    /// Why the losses are not known.
    pub unknown: Option<String>,
    /// Each cause with its amount. Empty if nothing is missing.
    pub causes: Vec<String>,
    pub messages: u64,
    /// Some loss has no count, so `messages` is a lower bound.
    pub has_uncounted: bool,
    /// The end of the newest loss, UTC ns.
    pub last_ns: Option<i64>,
}
