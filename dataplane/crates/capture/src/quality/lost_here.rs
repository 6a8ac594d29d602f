//! The parts of a [`DayReport`] that are not counters of a feed: losses, restarts, groups and lines.

use sluice_runtime::metrics::loss::Loss;

use super::DayReport;
use super::clock_errors::ClockErrors;
use super::groups::{self, GroupDay};
use super::lines::{self, LineDay};
use super::losses::{self, DayLoss};
use super::restart::{NotRunning, Restart};
use super::unplaced::UnplacedPackets;
use crate::host_loss::HostLoss;

/// Makes the day's losses from those of one process.
#[derive(Default)]
pub struct LossRecorder {
    /// The losses of the day's earlier processes.
    earlier: Vec<HostLoss>,
    /// The losses of this process before the day.
    base: Vec<HostLoss>,
    /// The same two for unplaced packets.
    earlier_unplaced: UnplacedPackets,
    base_unplaced: UnplacedPackets,
    /// The same two for restarts.
    earlier_stops: Vec<NotRunning>,
    base_restarts: Vec<Restart>,
    /// The same two for groups.
    earlier_groups: Vec<GroupDay>,
    base_groups: Vec<GroupDay>,
    /// The same two for the list of all losses.
    earlier_list: Vec<DayLoss>,
    base_list: Vec<Loss>,
    earlier_lines: Vec<LineDay>,
    /// Of the whole day, with its earlier processes.
    pub clock_errors: ClockErrors,
}

impl LossRecorder {
    /// Begins a day. `losses` are those since the start of the process.
    pub fn begin(
        &mut self,
        losses: Vec<HostLoss>,
        unplaced: UnplacedPackets,
        restarts: Vec<Restart>,
        groups: Vec<GroupDay>,
        list: Vec<Loss>,
    ) {
        *self = LossRecorder {
            base: losses,
            base_unplaced: unplaced,
            base_restarts: restarts,
            base_groups: groups,
            base_list: list,
            ..LossRecorder::default()
        };
    }

    /// Adds the losses of the day's earlier processes.
    pub fn take_up(&mut self, report: DayReport) {
        self.earlier = report.lost_here;
        self.earlier_unplaced = report.unplaced;
        self.earlier_stops = report.not_running;
        self.earlier_groups = report.groups;
        self.earlier_list = report.losses;
        self.earlier_lines = report.lines;
        self.clock_errors.join(report.clock_errors);
    }

    /// The day's list of losses, from that since the start of the process.
    pub fn list_of_day(&self, list: &[Loss]) -> Vec<DayLoss> {
        losses::of_day(list, &self.base_list, &self.earlier_list)
    }

    /// The messages that the day's restarts have missed.
    pub fn not_running_of_day(&self, restarts: &[Restart]) -> Vec<NotRunning> {
        let mut own: Vec<NotRunning> = restarts.iter().map(|restart| restart.not_running.clone()).collect();
        for (own, Restart { not_running: before, .. }) in own.iter_mut().zip(&self.base_restarts) {
            (own.messages, own.gaps) =
                (own.messages.saturating_sub(before.messages), own.gaps.saturating_sub(before.gaps));
        }
        self.earlier_stops.iter().cloned().chain(own).filter(|stop| stop.messages > 0).collect()
    }

    /// The day's groups, from their totals since the start of the process.
    pub fn groups_of_day(&self, totals: &[GroupDay]) -> Vec<GroupDay> {
        groups::of_day(totals, &self.base_groups, &self.earlier_groups)
    }

    /// The day's sides, from those of this process on that day.
    pub fn lines_of_day(&self, own: Vec<LineDay>) -> Vec<LineDay> {
        lines::of_day(own, &self.earlier_lines)
    }

    /// The day's unplaced packets, from those since the start of the process.
    pub fn unplaced_of_day(&self, unplaced: UnplacedPackets) -> UnplacedPackets {
        unplaced.plus(&self.base_unplaced, -1).plus(&self.earlier_unplaced, 1)
    }

    /// The day's losses, from those since the start of the process.
    pub fn of_day(&self, losses: &[HostLoss]) -> Vec<HostLoss> {
        let mut day = self.earlier.clone();
        for loss in losses {
            let before = self.base.iter().find(|base| is_alike(base, loss) && base.queue == loss.queue);
            let before = before.and_then(|base| base.frames).unwrap_or(0);
            let loss =
                HostLoss { queue: None, frames: loss.frames.map(|now| now.saturating_sub(before)), ..loss.clone() };
            match day.iter_mut().find(|known| is_alike(known, &loss)) {
                _ if loss.frames == Some(0) => {}
                Some(known) => *known = HostLoss { frames: known.frames.zip(loss.frames).map(|(a, b)| a + b), ..loss },
                None => day.push(loss),
            }
        }
        day
    }
}

fn is_alike(a: &HostLoss, b: &HostLoss) -> bool {
    (&a.source, &a.reason, &a.feeds, &a.side) == (&b.source, &b.reason, &b.feeds, &b.side)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quality::{PartEnd, QualityCounters, Recorder, RecorderSettings};

    fn cut(queue: u32, frames: u64) -> HostLoss {
        let (queue, frames) = (Some(queue), Some(frames));
        HostLoss { source: "eth1".into(), reason: "cut".into(), queue, frames, ..HostLoss::default() }
    }

    fn frames(losses: &[HostLoss]) -> Vec<Option<u64>> {
        losses.iter().map(|loss| loss.frames).collect()
    }

    #[test]
    fn a_day_has_its_own_losses_of_all_queues_and_processes() {
        let mut recorder = LossRecorder::default();
        let lost_here = recorder.of_day(&[cut(0, 5), cut(1, 2)]);
        assert_eq!(frames(&lost_here), [Some(7)]);
        recorder.begin(vec![cut(0, 5), cut(1, 2)], UnplacedPackets::default(), Vec::new(), Vec::new(), Vec::new());
        assert_eq!(recorder.of_day(&[cut(0, 5), cut(1, 2)]), [], "they were lost yesterday");
        assert_eq!(frames(&recorder.of_day(&[cut(0, 5), cut(1, 3), cut(2, 10)])), [Some(11)]);

        let settings = RecorderSettings { day_begins_s: 0, stamps: Vec::new(), pid: 1, started_ns: 0 };
        let mut recorder = Recorder::new(settings);
        let day = recorder.report(&QualityCounters::default(), 1, PartEnd::Stopped);
        let mut old = serde_json::to_value(&day).expect("a report");
        let first_keys = ["version", "day", "day_begins", "feeds", "clock", "parts"];
        old.as_object_mut().expect("an object").retain(|key, _| first_keys.contains(&key.as_str()));
        let mut next = LossRecorder::default();
        next.take_up(recorder.take_up(old.to_string().as_bytes()).expect("the file of an earlier release"));
        assert_eq!(next.of_day(&[]), []);

        let file = DayReport { lost_here, ..day }.json();
        next.take_up(recorder.take_up(file.as_bytes()).expect("a report of this day"));
        assert_eq!(frames(&next.of_day(&[cut(0, 1)])), [Some(8)]);
    }
}
