//! Says which time of an archive a restored part has. docs/archive.md describes the file.
//!
//! Its spans also describe the days around that time, because the proof needs the packets beyond both edges.
//! The segments of these days are left out on purpose. So nothing may count as complete outside the restored time.

use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::fact::{around, meet};
use super::report::{Cause, Report, Span};
use super::stream::uncovered;
use crate::store::segments::file_list::RESTORED_NAME;
use crate::sys::file::{self, SmallFileError};
use crate::values::day::instant;

/// Room for 500,000 ranges.
const FILE_BYTES_MAX: u64 = 16 << 20;
pub(super) const ALWAYS: (i64, i64) = (i64::MIN, i64::MAX);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Excerpt {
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

impl Excerpt {
    /// `None` unless the directory is restored. An unreadable file counts as a restore that has not ended.
    pub(super) fn read(directory: &Path) -> Option<Excerpt> {
        match file::read_small(&directory.join(RESTORED_NAME), FILE_BYTES_MAX) {
            Err(SmallFileError::Read(error)) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => directory.join(RESTORED_NAME).exists().then(Excerpt::default),
            Ok(bytes) => Some(serde_json::from_slice(&bytes).unwrap_or_default()),
        }
    }

    /// Whether a range has numbers, and only those of segments of other times.
    pub(super) fn leaves_out(&self, (first, last): (u64, u64)) -> bool {
        let next = self.segments.get(self.segments.partition_point(|range| range.1 < first));
        first <= last && next.is_none_or(|range| last < range.0)
    }

    pub(super) fn meets(&self, times: (i64, i64)) -> bool {
        self.times.iter().any(|&own| meet(own, times))
    }

    /// Replaces an open end by that of the restored time.
    pub(super) fn closed(&self, (from, to): (i64, i64)) -> (i64, i64) {
        let own = self.times.iter().copied().reduce(around).unwrap_or(ALWAYS);
        let first = if from == i64::MIN { own.0.min(to) } else { from };
        let last = if to == i64::MAX { own.1.max(from) } else { to };
        (first, last)
    }

    /// The asked times that were not restored. Until the restore has ended, all are.
    pub(super) fn absent(&self, asked: (i64, i64)) -> Vec<Span> {
        if !self.is_ended {
            return vec![Span::during(Cause::Pruned, self.closed(asked), self.text())];
        }
        let absent = uncovered(self.closed(asked), self.times.clone());
        absent.into_iter().map(|times| Span::during(Cause::Pruned, times, self.text())).collect()
    }

    /// Removes what a report says about other times. It lacks most of their facts.
    pub(super) fn trim(&self, report: &mut Report) {
        report.spans.retain(|span| span.cause == Cause::Pruned || self.meets(span.times()));
        for channel in &mut report.channels {
            channel.spans.retain(|span| self.meets(span.times()));
        }
    }

    pub(super) fn text(&self) -> String {
        let end = |ns: i64| if ns == i64::MIN || ns == i64::MAX { String::new() } else { instant(ns) };
        let (from, to) = self.closed(ALWAYS);
        let amount = match self.times.len() {
            _ if !self.is_ended => return "the restore has not ended".into(),
            1 => "only",
            _ => "only some times of",
        };
        format!("this copy of {} has {amount} {}..{}", self.archive.escape_debug(), end(from), end(to))
    }
}
