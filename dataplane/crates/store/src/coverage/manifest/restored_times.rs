//! Says which time of an archive a restored part has. docs/reference/archives.md describes the file.
//!
//! Its spans also describe the days around that time, because the proof needs the packets beyond both edges.
//! The segments of these days are left out on purpose. So nothing may count as complete outside the restored time.

use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use sluice_base::sys::file::{self, SmallFileError};
use sluice_runtime::values::day::instant;

use crate::cause::Cause;
use crate::coverage::ranges::uncovered;
use crate::coverage::report::{Report, Span};
use crate::coverage::time_range::TimeRange;
use crate::segments::file_list::RESTORED_NAME;

/// Room for 500,000 ranges.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RestoredTimes {
    /// The URL or path of the archive.
    pub archive: String,
    /// Of the part's manifest; 0 without one.
    pub id: u64,
    /// The last restore has reached its end.
    pub is_ended: bool,
    /// Capture times, in order and apart.
    pub times: Vec<(i64, i64)>,
    /// The numbers of the segments that belong to these times, as ranges in order.
    pub segments: Vec<(u64, u64)>,
}

impl RestoredTimes {
    /// `None` unless the directory is restored. An unreadable file counts as a restore that has not ended.
    pub(crate) fn read(directory: &Path) -> Option<RestoredTimes> {
        match file::read_small(&directory.join(RESTORED_NAME), FILE_BYTES_MAX) {
            Err(SmallFileError::Read(error)) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => directory.join(RESTORED_NAME).exists().then(RestoredTimes::default),
            Ok(bytes) => Some(serde_json::from_slice(&bytes).unwrap_or_default()),
        }
    }

    /// Whether a range has numbers, and only those of segments of other times.
    pub(crate) fn leaves_out(&self, (first, last): (u64, u64)) -> bool {
        let next = self.segments.get(self.segments.partition_point(|range| range.1 < first));
        first <= last && next.is_none_or(|range| last < range.0)
    }

    pub(crate) fn touches(&self, times: TimeRange) -> bool {
        self.times.iter().any(|&own| times.touches(own.into()))
    }

    /// Replaces an open end by that of the restored time.
    pub(crate) fn closed(&self, asked: TimeRange) -> TimeRange {
        let restored = self.times.iter().map(|&times| TimeRange::from(times)).reduce(TimeRange::hull);
        asked.closed_by(restored.unwrap_or(TimeRange::ALWAYS))
    }

    /// The asked times that were not restored. Until the restore has ended, all are.
    pub(crate) fn absent(&self, asked: TimeRange) -> Vec<Span> {
        let closed = self.closed(asked).into();
        if !self.is_ended {
            return vec![Span::during(Cause::Pruned, closed, self.text())];
        }
        let absent = uncovered(closed, self.times.clone());
        absent.into_iter().map(|times| Span::during(Cause::Pruned, times, self.text())).collect()
    }

    /// Removes what a report says about other times. It lacks most of their facts.
    pub(crate) fn trim(&self, report: &mut Report) {
        report.spans.retain(|span| span.cause == Cause::Pruned || self.touches(span.times()));
        for channel in &mut report.channels {
            channel.spans.retain(|span| self.touches(span.times()));
        }
    }

    pub(crate) fn text(&self) -> String {
        let times = self.closed(TimeRange::ALWAYS);
        let [from, to] = [times.start(), times.end()].map(|edge| edge.map(instant).unwrap_or_default());
        let amount = match self.times.len() {
            _ if !self.is_ended => return "the restore has not ended".into(),
            1 => "only",
            _ => "only some times of",
        };
        format!("this copy of {} has {amount} {from}..{to}", self.archive.escape_debug())
    }
}
