//! The section for the node of a ledger server.

use serde::{Deserialize, Serialize};

/// `[supervise]`: what `[ledger.serve]` does when its node ends.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Supervise {
    /// captive, pipe: start the node again when it ends or cannot recover. Without it, the server ends when the node does.
    pub node_restart: bool,
}
