//! Collects the losses of this host from the NICs, the XDP programs, the sockets and the queue workers.

use std::collections::BTreeSet;

use sluice_runtime::metrics::table::Sample;

use super::CaptureStatus;
use crate::host_loss::{HostLoss, LOST_FRAMES, LossFacts, LossReason};
use crate::plan::{FeedView, QueueView, SideView};
use crate::stats::{QueueCounter, SideCounter};

impl CaptureStatus {
    /// Sets the sides whose frames a NIC's filter is expected to drop, once.
    pub fn set_filtered(&self, filtered: Vec<HostLoss>) {
        let _ = self.filtered.set(filtered);
    }

    pub fn set_nic_removes_tags(&self, interface: &str, removes: bool) {
        let queues = self.queues.iter().filter(|queue| queue.source == interface);
        queues.for_each(|queue| queue.faults.set_nic_removes_tags(removes));
    }
}

impl CaptureStatus {
    /// Everything that this host has lost since the start, before an arbiter.
    pub fn host_losses(&self) -> Vec<HostLoss> {
        let mut losses = Vec::new();
        let mut add = |facts: &LossFacts<'_>, queue: Option<u32>, counts: &[(LossReason, u64)]| {
            for (reason, frames) in counts.iter().filter(|(_, frames)| *frames > 0) {
                let (cause, remedy) = reason.explained(facts);
                let (source, feeds) = (facts.source.to_string(), self.feeds_of(facts.source));
                let (reason, frames) = (reason.label().into(), Some(*frames));
                losses.push(HostLoss { source, queue, feeds, side: None, reason, frames, cause, remedy });
            }
        };
        for (source, [missed, too_long, errors]) in self.links.get().iter().flat_map(|links| links.drops()) {
            let counts =
                [(LossReason::NicMissed, missed), (LossReason::TooLong, too_long), (LossReason::NicError, errors)];
            add(&LossFacts { source, ..LossFacts::default() }, None, &counts);
        }
        for program in (self.xdp)() {
            // The program's counters have the same labels.
            let count = |reason: LossReason| {
                let counted = program.counts.iter().find(|(label, _)| *label == reason.label());
                (reason, counted.map_or(0, |(_, frames)| *frames))
            };
            let counts = [LossReason::Fragment, LossReason::NoSocket].map(count);
            add(&LossFacts { source: &program.interface, ..LossFacts::default() }, Some(program.queue), &counts);
        }
        for queue in &self.queues {
            let (facts, counts) = self.of_queue(queue);
            add(&facts, Some(queue.queue), &counts);
        }
        for feed in &self.feeds {
            losses.extend((0..feed.sides.len()).filter_map(|side| self.silence(feed, side)));
        }
        losses
    }

    fn of_queue<'a>(&self, queue: &'a QueueView) -> (LossFacts<'a>, [(LossReason, u64); 6]) {
        let get = |counter| queue.counters.get(counter);
        let mode = self.modes.iter().find(|mode| mode.interface == queue.source);
        let (cut_frames, cut) = queue.faults.cut();
        let counts = [
            (LossReason::Fragment, queue.faults.fragments()),
            (LossReason::RxDropped, get(QueueCounter::RxDropped)),
            (LossReason::RxRingFull, get(QueueCounter::RxRingFull)),
            (LossReason::Cut, cut_frames),
            (LossReason::VlanRemoved, queue.faults.vlan_removed()),
            (LossReason::LinkFull, get(QueueCounter::LinkFull) + get(QueueCounter::RawLinkFull)),
        ];
        let (chunk_bytes, had_buffers) =
            (mode.map_or(0, |mode| mode.chunk_bytes), get(QueueCounter::FillRingEmpty) == 0);
        let zero_copy = mode.is_some_and(|mode| mode.zero_copy);
        (LossFacts { source: &queue.source, chunk_bytes, zero_copy, had_buffers, cut }, counts)
    }

    /// The feeds with a side on this source.
    fn feeds_of(&self, source: &str) -> Vec<String> {
        let uses = |feed: &&FeedView| {
            self.sides.iter().any(|side| side.feed == feed.name && self.queues[side.queue].source == source)
        };
        self.feeds.iter().filter(uses).map(|feed| feed.name.clone()).collect()
    }

    /// The probable cause on this host, if a side has not received a single packet.
    fn silence(&self, feed: &FeedView, side: usize) -> Option<HostLoss> {
        if self.views(feed, side).any(|(view, _)| view.counters.get(SideCounter::Segments) > 0) {
            return None;
        }
        let (feeds, name) = ([feed.name.clone()], Some(feed.sides[side].clone()));
        let filtered = self.filtered.get().into_iter().flatten().find(|loss| loss.feeds == feeds && loss.side == name);
        filtered.cloned().or_else(|| self.other_vlan(feed, side))
    }

    /// The sides that are silent while frames for their groups come on another VLAN. Beside a live side such frames are only another
    /// copy of the feed, so they are forgotten.
    pub(super) fn moved_sides(&self, feed: &FeedView) -> Vec<HostLoss> {
        let live = self.live_sides(feed);
        let (live, silent): (Vec<usize>, Vec<usize>) = (0..feed.sides.len()).partition(|side| live >> side & 1 == 1);
        for (view, destination) in live.into_iter().flat_map(|side| self.views(feed, side)) {
            self.queues[view.queue].faults.forget_other_vlan(destination);
        }
        silent.into_iter().filter_map(|side| self.other_vlan(feed, side)).collect()
    }

    /// The views of a side, each with its place among the destinations of its queue.
    pub(super) fn views<'a>(&'a self, feed: &'a FeedView, side: usize) -> impl Iterator<Item = (&'a SideView, usize)> {
        let own =
            self.sides.iter().enumerate().filter(move |(_, view)| view.feed == feed.name && view.side.index() == side);
        // The views of a queue are side by side, in the order of its destinations.
        own.map(|(at, view)| (view, at - self.sides.partition_point(|earlier| earlier.queue < view.queue)))
    }

    fn other_vlan(&self, feed: &FeedView, side: usize) -> Option<HostLoss> {
        let (queue, vlan) = self.views(feed, side).find_map(|(view, destination)| {
            Some((view.queue, self.queues[view.queue].faults.other_vlan(destination)?))
        })?;
        let tag = if vlan == 0 { "without a VLAN tag".into() } else { format!("on VLAN {vlan}") };
        Some(HostLoss {
            source: self.queues[queue].source.clone(),
            feeds: vec![feed.name.clone()],
            side: Some(feed.sides[side].clone()),
            reason: "other_vlan".into(),
            cause: format!("frames for its groups arrive {tag}, and no side takes these"),
            remedy: "compare the side's vlan with the switch port".into(),
            ..HostLoss::default()
        })
    }

    /// One sample for each source and reason. A rate needs the zeros too.
    pub(super) fn host_loss_samples(&self, out: &mut Vec<Sample>) {
        let losses = self.host_losses();
        let sources: BTreeSet<&str> = self.queues.iter().map(|queue| queue.source.as_str()).collect();
        for source in sources {
            for reason in LossReason::ALL.map(LossReason::label) {
                let own = losses.iter().filter(|loss| loss.source == source && loss.reason == reason);
                out.push(LOST_FRAMES.sample(&[source, reason], own.filter_map(|loss| loss.frames).sum::<u64>() as f64));
            }
        }
    }
}
