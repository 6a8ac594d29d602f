//! What a store should have, and what it lacks.
//!
//! A writer records its facts in the [`manifest`]. A reader holds the segments against them in [`verdict`]. Then the [`mod@judge`]
//! decides whether a time is complete, and answers with a [`report`]. To change a rule of the verdict, begin with the judge.

pub(super) mod judge;
pub(super) mod manifest;
pub(super) mod ranges;
pub(super) mod report;
pub(super) mod time_range;
pub(super) mod verdict;

pub use super::cause::{Cause, State};
pub use judge::{AskedDay, Facts, HOW_TO_GIVE_HOURS, NO_CAPTURE, Question, Rules, Run, addresses, judge};
pub use manifest::capture_period::{Expected, Watched};
pub use manifest::file::Import;
pub use manifest::file_notes::FileNotes;
pub(super) use manifest::maintenance::note_pruned;
pub use manifest::maintenance::repair;
pub use manifest::notes::{FileProgress, Notes};
pub use manifest::{maintenance::describe, stored_descriptions::stored_descriptions};
pub use report::{CAN_DIFFER, CHECKSUM_DAMAGE, Channel, DayRange, PacketDoubt, Reason, Report, Span};
pub use time_range::ALL_TIMES;
pub use verdict::empty_files::remove_refilled;
pub use verdict::query_warnings::{Shortfall, Warnings, pruned_start, verdict_command, warnings};
pub(super) use verdict::query_warnings::{losses_among, not_restored, pruned_span};
pub(super) use verdict::store_facts::is_closed_at;
pub(super) use verdict::store_facts::scopes;
pub use verdict::store_facts::{answer, complete_from, kept_from, marks, read};

/// Parses bytes as each of the formats, with and without their checksums. Returns how many accept them. For the fuzzer.
pub fn parse_any(bytes: &[u8]) -> usize {
    let mut entries = std::io::Cursor::new(bytes);
    let accepted = [
        manifest::file::Manifest::parse(bytes).is_ok(),
        serde_json::from_slice::<manifest::file::Manifest>(bytes).is_ok(),
        manifest::spans::read_heads(&mut entries, bytes.len() as u64).is_ok(),
        manifest::fact::Fact::parse_all(bytes).is_some(),
        #[cfg(feature = "capture")]
        !super::streams::channels::parse_all(bytes).is_empty(),
    ];
    accepted.into_iter().filter(|&is_accepted| is_accepted).count()
}
