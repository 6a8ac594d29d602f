//! The numbers that a repair gives to new runs in a running store.
//!
//! The live arbiter owns the next run number of each session, and cannot learn of a repair. So the repair begins far above it.

use std::ops::Range;

use crate::read::snapshot::RUNS_APART;

/// The numbers from here on stay for the capture's own runs.
const RUNS_END: u32 = 4_000_000_000;
const _: () = assert!(RUNS_END / RUNS_APART - 1 == 399, "the message for `Reason::NeedsRun` names this limit");

/// The free numbers of a session whose highest run is `newest`.
pub(super) fn free_runs(newest: Option<u32>) -> Range<u32> {
    (newest.unwrap_or(0) / RUNS_APART + 1).saturating_mul(RUNS_APART)..RUNS_END
}
