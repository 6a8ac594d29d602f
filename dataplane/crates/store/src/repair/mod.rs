//! Adds the messages that a store lacks, from capture files or from another store. It never changes a stored record.
//!
//! Begin with `import`. It compares the new messages with the stored ones, and passes on only those that are new.
//! If the store's writer runs in another process, these messages reach it through the [`inbox`].
//! A damaged manifest is another matter: `coverage/manifest/maintenance.rs` rebuilds it.

#[cfg(feature = "cli")]
pub mod difference;
#[cfg(feature = "capture")]
pub mod import;
pub mod inbox;

use sluice_base::units::NANOS_PER_SECOND;

/// The least and the most that the clocks of two hosts may differ unmeasured.
/// The most covers the 37 s between TAI and UTC, and is less than CFE's pause between two runs.
pub const CLOCKS_APART_NS: (i64, i64) = (NANOS_PER_SECOND, 60 * NANOS_PER_SECOND);
