//! Answers a request for a report, one short step in each turn.

use sluice_base::units::Side;
use sluice_feed::arbiter::draft::ReportDraft;
use sluice_feed::arbiter::{ArbiterReport, SideBursts, settled};
use sluice_feed::bursts::Bursts;
use sluice_runtime::runtime::worker::TURN_ITEMS;

use super::{ArbiterWorker, TimeSource};

/// Shortest time between the beginnings of two reports.
const REPORT_EVERY_NS: i64 = 50_000_000;

/// The progress of a report.
#[derive(Default)]
pub(super) struct Reporting {
    step: Step,
    /// The number of the last request before its beginning. It is too old for later ones.
    request: u64,
    next_at: i64,
    /// The next check for settled losses.
    settle_at: i64,
    /// The bursts before the day of the daily report.
    earlier_bursts: Vec<SideBursts>,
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
        let Reporting { step, request, next_at, .. } = &self.reporting;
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
            Step::CountGroups(draft) => {
                self.arbiter.count_groups();
                if self.reports.take_new_day() {
                    self.reporting.earlier_bursts = self.bursts();
                    self.outlet.bursts.iter_mut().for_each(Bursts::clear);
                }
                Step::Answer(draft)
            }
            Step::Answer(mut draft) => {
                self.complete(&mut draft.report);
                if !(self.show_findings() && self.reports.put(self.reporting.request, &mut draft)) {
                    self.reporting.step = Step::Answer(draft);
                }
                return 0;
            }
        };
        TURN_ITEMS
    }

    /// The report in one step, for the end of a run.
    pub(super) fn report(&self) -> ArbiterReport {
        let mut report = self.arbiter.report();
        self.complete(&mut report);
        report
    }

    /// Adds the parts of a report that the arbiter leaves empty.
    fn complete(&self, report: &mut ArbiterReport) {
        report.bursts = self.bursts();
        report.day_bursts = self.day_bursts();

        let streams = self.outlet.runs.iter().zip(&self.outlet.stream_groups);
        report.groups = streams.filter_map(|(run, groups)| Some((run.as_ref()?.0, *groups))).collect();
        report.heard_ns = self.arbiter.last_heard().collect();
    }

    #[inline(never)]
    pub(super) fn settle_if_due(&mut self, now: i64) {
        if self.time == TimeSource::Live && now >= self.reporting.settle_at {
            self.reporting.settle_at = now + settled::CHECK_EVERY_NS;
            self.arbiter.settle_losses();
        }
    }

    /// Since the start.
    fn bursts(&self) -> Vec<SideBursts> {
        let mut all = self.day_bursts();
        let earlier = self.reporting.earlier_bursts.iter().flat_map(|side| &side.peaks);
        all.iter_mut().flat_map(|side| &mut side.peaks).zip(earlier).for_each(|(peak, earlier)| peak.raise(earlier));
        all
    }

    fn day_bursts(&self) -> Vec<SideBursts> {
        let side = |(at, bursts): (usize, &Bursts)| SideBursts { side: Side(at as u8).letter(), peaks: bursts.peaks() };
        self.outlet.bursts.iter().enumerate().map(side).collect()
    }
}
