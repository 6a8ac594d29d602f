//! The losses and the end marks of each configured group. They are summed from the streams, so a usual packet pays nothing.

use core::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use sluice_base::units::{SIDES_MAX, Side};

use super::report::Lack;
use super::settled::NewLoss;
use super::{Arbiter, Stream};

/// A group for each side.
type Groups = [Option<SocketAddr>; SIDES_MAX];

/// The numbers of one group of one side. One arbiter writes, and the control thread reads.
#[derive(Default)]
pub struct GroupCounts {
    /// Messages that it has not delivered.
    pub lost: AtomicU64,
    /// Of these, the messages before its newest packet. The others can still be on their way.
    pub skipped: AtomicU64,
    /// All messages up to its newest packet. It is written after the losses.
    pub passed: AtomicU64,
    /// Its session has ended with an end mark, and no other one has sent since.
    pub has_ended: AtomicBool,
    /// An end mark came. The reader clears this, so it also sees a very short break.
    pub has_new_end: AtomicBool,
    /// Its streams since the start.
    pub streams: AtomicU64,
    /// The reader takes these. The arbiter never waits for the lock.
    pub new_losses: Mutex<NewLosses>,
}

#[derive(Clone, Copy, Default)]
pub struct NewLosses {
    pub own: NewLoss,
    /// Only the first group of a stream gets it.
    pub on_every_side: NewLoss,
}

/// The counts of a channel's groups, by side.
pub type ChannelCounts = Arc<[GroupCounts; SIDES_MAX]>;

#[derive(Default)]
struct Channel {
    shown: ChannelCounts,
    /// The sums of the streams that have lost their slot, and of all streams.
    former: [Lack; SIDES_MAX],
    all: [Lack; SIDES_MAX],
    end_ns: [i64; SIDES_MAX],
    unshown: [NewLosses; SIDES_MAX],
}

#[derive(Default)]
pub(super) struct GroupTally {
    channels: Vec<Channel>,
    index: HashMap<(usize, SocketAddr), usize>,
    /// A session has come at different positions of the sides' lists. So the position does not show a group's copy.
    is_crossed: bool,
}

impl GroupTally {
    /// The position of a group's channel among the configured ones.
    pub(super) fn channel_of(&self, side: usize, group: Option<SocketAddr>) -> Option<usize> {
        self.index.get(&(side, group?)).copied()
    }

    /// Each side of a session with its channel. A side that has sent nothing has the channel of the others.
    fn places(&mut self, groups: &Groups) -> impl Iterator<Item = (usize, usize)> + use<> {
        let own: [_; SIDES_MAX] = std::array::from_fn(|side| self.channel_of(side, groups[side]));
        let first = own.into_iter().flatten().next();
        self.is_crossed |= own.iter().any(|at| at.is_some() && *at != first);
        let common = first.filter(|_| !self.is_crossed);
        (0..SIDES_MAX).filter_map(move |side| Some((side, own[side].or(common)?)))
    }

    /// Keeps the losses of a stream that loses its slot.
    pub(super) fn retire(&mut self, stream: &Stream, groups: &Groups) {
        for (side, at) in self.places(groups).filter(|(side, _)| *side < stream.sides.len()) {
            self.channels[at].former[side].add(stream.lack(Side(side as u8)));
        }
    }
}

impl Arbiter {
    /// Adds a configured channel. Call it before the first packet.
    #[doc(hidden)]
    pub fn add_channel(&mut self, groups: Groups, shown: ChannelCounts) {
        let at = self.tally.channels.len();
        self.tally.index.extend((0..SIDES_MAX).filter_map(|side| Some(((side, groups[side]?), at))));
        self.tally.channels.push(Channel { shown, ..Channel::default() });
    }

    /// Notes an end mark. It counts for all sides, because one of them can lose it.
    #[cold]
    pub(super) fn end_groups(&mut self, session: Option<usize>, side: Side, to: Option<SocketAddr>, now: i64) {
        let mut groups = session.map(|at| self.sessions[at].groups).unwrap_or_default();
        groups[side.index()] = to;
        for (side, at) in self.tally.places(&groups) {
            self.tally.channels[at].end_ns[side] = now;
            self.tally.channels[at].shown[side].has_ended.store(true, Ordering::Relaxed);
            self.tally.channels[at].shown[side].has_new_end.store(true, Ordering::Relaxed);
        }
    }

    /// Gives each group its [settled](super::settled) losses. It allocates nothing.
    #[doc(hidden)]
    pub fn settle_losses(&mut self) {
        self.count_all_lanes();
        let (tally, sides) = (&mut self.tally, self.settings.speaking_sides());
        for live in &self.sessions {
            for run in live.session.runs.as_slice() {
                let stream = &mut self.streams[run.handle as usize];
                let mut on_every_side = stream.settle();
                for (side, at) in tally.places(&live.groups).filter(|(side, _)| *side < sides) {
                    let unshown = &mut tally.channels[at].unshown[side];
                    unshown.own.add(stream.settled_loss(Side(side as u8)));
                    if live.groups[side].is_some() {
                        unshown.on_every_side.add(std::mem::take(&mut on_every_side));
                    }
                }
            }
        }

        let groups =
            tally.channels.iter_mut().flat_map(|channel| channel.shown.iter().zip(&mut channel.unshown[..sides]));
        for (shown, unshown) in groups.filter(|(_, new)| new.own.newest.or(new.on_every_side.newest).is_some()) {
            if let Ok(mut shown) = shown.new_losses.try_lock() {
                let NewLosses { own, on_every_side } = std::mem::take(unshown);
                shown.own.add(own);
                shown.on_every_side.add(on_every_side);
            }
        }
    }

    /// Updates the counts of the channels. Takes time in proportion to the streams, and allocates nothing.
    #[doc(hidden)]
    pub fn count_groups(&mut self) {
        self.count_all_lanes();
        let (tally, sides) = (&mut self.tally, self.settings.speaking_sides());
        tally.channels.iter_mut().for_each(|channel| channel.all = channel.former);
        for live in &self.sessions {
            let newest = live.session.runs.as_slice().last().map(|run| &self.streams[run.handle as usize]);
            let is_open = live.said_end.is_empty() && !newest.is_some_and(Stream::has_ended);
            for (side, at) in tally.places(&live.groups).filter(|(side, _)| *side < sides) {
                let channel = &mut tally.channels[at];
                for run in live.session.runs.as_slice() {
                    channel.all[side].add(self.streams[run.handle as usize].lack(Side(side as u8)));
                }
                if is_open && live.heard_ns.iter().any(|heard_ns| *heard_ns >= channel.end_ns[side]) {
                    channel.shown[side].has_ended.store(false, Ordering::Relaxed);
                }
            }
        }
        for (shown, all) in tally.channels.iter().flat_map(|channel| channel.shown.iter().zip(&channel.all[..sides])) {
            shown.lost.store(all.lost, Ordering::Relaxed);
            shown.streams.store(all.streams, Ordering::Relaxed);
            shown.skipped.store(all.skipped, Ordering::Relaxed);
            shown.passed.store(all.passed, Ordering::Release);
        }
    }
}
