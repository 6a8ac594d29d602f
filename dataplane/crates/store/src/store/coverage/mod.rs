//! What a store should have, and what it lacks. docs/formats/tri.md describes the two files.
//!
//! A [`keeper`] writes the manifest and the spans. [`lacks`] holds the segments against them, and [`proof`] gives the verdict.

#[cfg(feature = "capture")]
pub(super) mod absent;
#[cfg(feature = "cli")]
pub mod archive;
pub(super) mod brought;
mod dates;
pub(super) mod days;
mod evidence;
mod excerpt;
mod fact;
mod file_notes;
pub(super) mod keeper;
pub(super) mod lacks;
pub(super) mod manifest;
mod notes;
mod overview;
pub(super) mod part;
mod proof;
pub(super) mod refills;
mod report;
pub(super) mod segment;
mod selected;
mod spans;
mod stream;
mod time_range;
mod upkeep;
mod watch;

pub use file_notes::FileNotes;
pub use manifest::Import;
pub use notes::{FileProgress, Loss, Notes, Progress};
pub use overview::{answer, complete_from, marks, read};
pub use proof::{Facts, Question, Rules, Run, judge};
pub use report::{Cause, Channel, Report, Span, State};
pub use selected::{Warnings, pruned_start, warnings};
pub(super) use selected::{losses_among, not_restored};
pub use time_range::ALL_TIMES;
pub(super) use upkeep::note_pruned;
pub use upkeep::repair;
pub use watch::{Expected, Watched};
#[cfg(feature = "cli")]
pub(super) use {overview::kept_from, proof::addresses};

/// Parses bytes as each of the formats, with and without their checksums. Returns how many accept them. For the fuzzer.
pub fn parse_any(bytes: &[u8]) -> usize {
    let mut entries = std::io::Cursor::new(bytes);
    let id = fact::words::<3>(bytes).map_or(0, |(start, _)| start[2]);
    days::DayObject::parse(bytes, id, 0);
    let accepted = [
        manifest::Manifest::parse(bytes).is_ok(),
        serde_json::from_slice::<manifest::Manifest>(bytes).is_ok(),
        spans::read_heads(&mut entries, bytes.len() as u64).is_ok(),
        fact::Fact::parse_all(bytes).is_some(),
        #[cfg(feature = "capture")]
        !super::streams::channels::parse_all(bytes).is_empty(),
    ];
    accepted.into_iter().filter(|&is_accepted| is_accepted).count()
}
