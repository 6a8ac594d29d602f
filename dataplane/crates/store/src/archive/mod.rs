//! The copy of a store in a bucket or a folder: uploads it, judges it where it lies, and restores a time of it.
//!
//! Begin with `delivery`, which passes each sealed segment to its destinations. [`day_objects`] has the facts that go with the segments.
//! `verdict`, `restore` and `whole_day` read an archive through `fetch`, and never write to it.

pub(super) mod day_objects;
#[cfg(feature = "capture")]
pub mod delivery;
#[cfg(feature = "cli")]
mod fetch;
#[cfg(feature = "capture")]
mod limits;
#[cfg(feature = "cli")]
mod restore;
#[cfg(feature = "cli")]
mod verdict;
#[cfg(feature = "cli")]
mod whole_day;

#[cfg(feature = "cli")]
pub use {
    restore::restore,
    verdict::answer,
    whole_day::{missing_part_of_day, times_of_day},
};

pub use super::segments::file_list::is_upload;

/// Parses bytes as the object of a date, for the store that they name. For the fuzzer.
pub fn parse_any(bytes: &[u8]) {
    let id = super::coverage::manifest::fact::words::<3>(bytes).map_or(0, |(start, _)| start[2]);
    day_objects::DayObject::parse(bytes, id, 0);
}
