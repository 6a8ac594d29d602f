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
