//! The verdict of a store's last trading day, as `/status` has it under `last_days`.

use serde::{Deserialize, Serialize};

/// The answer of `sluice STORE --day last`, or why there is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Complete,
    /// The market has been closed for weeks.
    Closed,
    /// The market has closed, but the feed's end mark can still arrive.
    NotOver,
    NotProved,
    Incomplete,
    /// The store began after the day's close.
    BeforeStore,
    /// Retention has deleted some of the day, and the rest shows no loss.
    Pruned,
    /// A feed of the store has no trading hours.
    NoHours,
    /// The process has just started.
    Pending,
    /// The store cannot be read, or its disk does not answer.
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastDay {
    pub store: String,
    pub path: String,
    pub verdict: Verdict,
    /// For example `2026-11-23`.
    pub day: Option<String>,
    /// The end of the day's trading hours, UTC ns.
    pub close_ns: Option<i64>,
    /// What the day lacks, or why its verdict is unknown.
    pub causes: Vec<String>,
}
