//! The conditions for a ready process.

use serde::{Deserialize, Serialize};

use crate::values::Span;

/// `[ready]`: more conditions for `/readyz`.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Ready {
    /// The process is not ready while the network closed the latest ledger longer ago than this; "0s": no limit.
    pub ledger_age_max: Span,
}

impl Default for Ready {
    fn default() -> Ready {
        Ready { ledger_age_max: Span(std::time::Duration::ZERO) }
    }
}
