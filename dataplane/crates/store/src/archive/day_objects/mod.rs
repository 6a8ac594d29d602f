//! The facts of an upload: one object for each date. docs/formats/upload.md has the layout.
//!
//! An object only gains facts: the store reads it, adds its own, and writes it back. So local retention erases nothing there.

mod gather;
mod identity;
mod object;
#[cfg(feature = "capture")]
mod plain;
mod sorting;
#[cfg(all(test, feature = "capture"))]
mod tests;
#[cfg(feature = "capture")]
mod update;
mod uploaded;

pub(crate) use gather::{Gathered, gather};
pub(crate) use identity::{Identity, Owner};
pub(crate) use object::DayObject;
#[cfg(feature = "capture")]
pub(crate) use plain::{empty_manifest, plain_copy};
#[cfg(feature = "capture")]
pub(crate) use update::{Folder, Updater, is_unused};
pub(crate) use uploaded::Uploaded;
