//! `[process]`: the user of the process, and its memory.

use serde::{Deserialize, Serialize};

/// `[process]`: the process itself.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Process {
    /// If sluice starts as root, it changes to this user. By default it remains root, but drops its capabilities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The group, if it is not the user's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Lock the buffers in memory, so that they are never swapped.
    pub lock_memory: bool,
}

impl Default for Process {
    fn default() -> Self {
        Process { user: None, group: None, lock_memory: true }
    }
}
