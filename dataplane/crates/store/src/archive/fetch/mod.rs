//! Reads an archive. Begin with [`listing`], which finds its parts and the facts of a time.
//! [`segment_choice`] decides which segments have that time, and [`download`] fetches them.

pub(super) mod download;
pub(super) mod listing;
pub(super) mod remote;
pub(super) mod segment_choice;
