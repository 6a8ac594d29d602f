//! A report in short steps, for an arbiter that must take packets between them.
//!
//! The draft has the streams that existed at its beginning, each exactly once. So no sum falls from one report to the next.
//! The numbers of one stream are of one moment. Another thread can finish the draft.

use super::Arbiter;
use super::delays::Delays;
use super::report::{ArbiterReport, SideBursts, StreamDraft, StreamReport, Unattributed};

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
    /// The streams that had lost their slot at the beginning.
    former: Vec<StreamReport>,
    entries: Vec<Entry>,
    /// All entries before this one are copied.
    next: usize,
    unattributed: Unattributed,
    /// The arbiter does not count these: its owner adds them.
    pub bursts: Vec<SideBursts>,
    /// Those of the day of the daily report.
    pub day_bursts: Vec<SideBursts>,
}

impl ReportDraft {
    /// By the names of the streams that still have their slot.
    pub fn delays(&self) -> Vec<(String, Delays)> {
        self.entries.iter().flat_map(|entry| &entry.copy).map(|copy| copy.named_delays()).collect()
    }

    /// Takes time in proportion to the gaps.
    pub fn finish(self) -> ArbiterReport {
        let finish = |entry: Entry| entry.copy.expect("only a complete draft leaves the arbiter").finish();
        let streams = self.former.into_iter().chain(self.entries.into_iter().map(finish)).collect();
        ArbiterReport { streams, unattributed: self.unattributed, bursts: self.bursts }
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
        let former = self.stream_slots.sum.iter().chain(&self.stream_slots.reports).cloned().collect();
        self.draft = ReportDraft { former, entries, unattributed: self.unattributed, ..ReportDraft::default() };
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
