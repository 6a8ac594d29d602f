//! A report in short steps, for an arbiter that must take packets between them.
//!
//! The draft has the streams that existed at its beginning, each exactly once. So no sum falls from one report to the next.
//! The numbers of one stream are of one moment. Another thread can finish the draft.

use super::Arbiter;
use super::report::{ArbiterReport, StreamDraft};

/// A stream of the draft.
struct Entry {
    /// Indexes of the arbiter's sessions and streams.
    session: usize,
    stream: u32,
    rank: usize,
    /// Boxed, so that the beginning writes little memory.
    copy: Option<Box<StreamDraft>>,
}

/// A report that is not finished.
#[derive(Default)]
pub struct ReportDraft {
    /// The report without the entries: its streams are those that had lost their slot at the beginning.
    pub report: ArbiterReport,
    entries: Vec<Entry>,
    /// All entries before this one are copied.
    next: usize,
}

impl ReportDraft {
    /// Takes time in proportion to the gaps.
    pub fn finish(mut self) -> ArbiterReport {
        let finish = |entry: Entry| entry.copy.expect("only a complete draft leaves the arbiter").finish();
        self.report.streams.extend(self.entries.into_iter().map(finish));
        self.report
    }
}

impl Arbiter {
    /// Begins a draft, in place of an incomplete one.
    #[doc(hidden)]
    pub fn begin_draft(&mut self) {
        let mut entries = Vec::with_capacity(self.streams.len());
        for (session, live) in self.sessions.iter().enumerate() {
            let runs = (live.first_rank()..).zip(live.session.runs.as_slice());
            entries.extend(runs.map(|(rank, run)| Entry { session, stream: run.handle, rank, copy: None }));
        }
        let streams = self.stream_slots.sum.iter().chain(&self.stream_slots.reports).cloned().collect();
        let report = ArbiterReport { streams, unattributed: self.unattributed, ..ArbiterReport::default() };
        self.draft = ReportDraft { report, entries, next: 0 };
    }

    /// Copies one stream into the draft. Returns the draft when it has all.
    #[doc(hidden)]
    pub fn continue_draft(&mut self) -> Option<ReportDraft> {
        if let Some(entry) = self.draft.entries.get(self.draft.next) {
            self.count_lanes(entry.session);
            self.copy_entry(self.draft.next);
            self.draft.next += 1;
        }
        (self.draft.next == self.draft.entries.len()).then(|| std::mem::take(&mut self.draft))
    }

    /// Copies a closed stream before it loses its slot, if the draft still lacks it.
    pub(super) fn draft_early(&mut self, stream: u32) {
        if let Some(at) = self.draft.entries.iter().position(|entry| entry.stream == stream) {
            self.copy_entry(at);
        }
    }

    fn copy_entry(&mut self, at: usize) {
        let Entry { stream, rank, copy, .. } = &mut self.draft.entries[at];
        copy.get_or_insert_with(|| Box::new(self.streams[*stream as usize].draft(*rank, self.settings.recovers)));
    }
}
