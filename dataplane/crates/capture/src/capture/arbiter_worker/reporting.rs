//! Answers a request for a report, one short step in each turn.

use super::ArbiterWorker;
use crate::feed::arbiter::draft::ReportDraft;
use crate::feed::arbiter::{ArbiterReport, SideBursts};
use crate::feed::bursts::Bursts;
use crate::runtime::worker::TURN_ITEMS;
use crate::units::Side;

/// Shortest time between the beginnings of two reports.
const REPORT_EVERY_NS: i64 = 50_000_000;

/// The progress of a report.
#[derive(Default)]
pub(super) struct Reporting {
    step: Step,
    /// The number of the last request before its beginning. It is too old for later ones.
    request: u64,
    next_at: i64,
}

/// The work of the next turn.
#[derive(Default)]
enum Step {
    #[default]
    Wait,
    CopyStream,
    /// It follows the copies, which have brought the streams into the cache.
    CountGroups(ReportDraft),
    Answer(ReportDraft),
}

impl ArbiterWorker {
    /// Returns the work for the core: enough to prevent a nap while steps are left.
    #[inline]
    pub(super) fn report_if_wanted(&mut self, now: i64) -> usize {
        let Reporting { step, request, next_at } = &self.reporting;
        if matches!(step, Step::Wait) && (now < *next_at || self.reports.last_request() == *request) {
            return 0;
        }
        self.report_step(now)
    }

    #[inline(never)]
    fn report_step(&mut self, now: i64) -> usize {
        self.reporting.step = match std::mem::take(&mut self.reporting.step) {
            Step::Wait => {
                self.reporting.request = self.reports.last_request();
                self.reporting.next_at = now + REPORT_EVERY_NS;
                self.arbiter.begin_draft();
                Step::CopyStream
            }
            Step::CopyStream => self.arbiter.continue_draft().map_or(Step::CopyStream, Step::CountGroups),
            Step::CountGroups(mut draft) => {
                self.arbiter.count_groups();
                draft.bursts = self.bursts();
                Step::Answer(draft)
            }
            Step::Answer(mut draft) => {
                if !(self.show_findings() && self.show_groups() && self.reports.put(self.reporting.request, &mut draft))
                {
                    self.reporting.step = Step::Answer(draft);
                }
                return 0;
            }
        };
        TURN_ITEMS
    }

    /// The report in one step, for the end of a run.
    pub(super) fn report(&self) -> ArbiterReport {
        ArbiterReport { bursts: self.bursts(), ..self.arbiter.report() }
    }

    fn bursts(&self) -> Vec<SideBursts> {
        let side = |(at, bursts): (usize, &Bursts)| SideBursts { side: Side(at as u8).letter(), peaks: bursts.peaks() };
        self.outlet.bursts.iter().enumerate().map(side).collect()
    }
}
