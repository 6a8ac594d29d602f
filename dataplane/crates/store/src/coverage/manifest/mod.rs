//! What a writer records beside its segments, so that a reader can tell what the store should have.
//! docs/formats/tri.md describes the two files: the manifest ([`mod@file`]) and the [`spans`]. Both consist of [facts](fact).
//!
//! Begin with [`manifest_writer`], which keeps them current. It gets its facts from the writer's [`notes`] and from each sealed
//! segment ([`segment_facts`]). A reader opens both files with [`part`].

pub(super) mod capture_period;
pub(crate) mod dates;
pub(crate) mod evidence;
pub(crate) mod fact;
pub(crate) mod file;
pub(super) mod file_notes;
pub(super) mod maintenance;
pub(crate) mod manifest_writer;
pub(crate) mod notes;
pub(crate) mod part;
pub(crate) mod restored_times;
pub(crate) mod segment_facts;
pub(crate) mod spans;
pub(crate) mod stored_descriptions;
