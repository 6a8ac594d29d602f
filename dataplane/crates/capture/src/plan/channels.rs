//! The channels of a configured feed: their groups, their numbers in the keys, and when their packets came.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use sluice_base::units::SIDES_MAX;
use sluice_base::wire::framing::segment::Protocol;
use sluice_feed::arbiter::group_counts::ChannelCounts;
use sluice_feed::channels::known::{Apart, GroupSet, Known, KnownChannel, Numbered, Wanted};
use sluice_runtime::config::{Config, Feed};
use sluice_runtime::metrics::counter::CounterReader;

use crate::file_worker::claims::FeedClaims;
use crate::queue_worker::heard::Heard;
use crate::stats::SideCounter;

/// The channels of each feed, by its name.
pub type AllChannels = BTreeMap<String, FeedChannels>;

/// The groups at one position of the sides' lists. If the lists differ in length, each group stands alone.
#[derive(Default)]
pub struct ListedChannel {
    /// By side.
    pub groups: [Option<SocketAddr>; SIDES_MAX],
    /// The group in the keys of its streams.
    pub number: u16,
    pub part: usize,
    /// By side, one for each receive queue. The plan adds them.
    pub(crate) heard: [Vec<Arc<Heard>>; SIDES_MAX],
    pub(crate) counters: [Vec<CounterReader<SideCounter>>; SIDES_MAX],
    /// The arbiter of its part writes these.
    pub(crate) counts: ChannelCounts,
}

impl ListedChannel {
    /// Shows each group its copies on the other sides. Call it when all queues are planned.
    pub(super) fn link_copies(&self) {
        for (side, queues) in self.heard.iter().enumerate() {
            let others = self.heard.iter().enumerate().filter(|(other, _)| *other != side);
            let copies = others.flat_map(|(_, queues)| queues).map(Arc::downgrade);
            for heard in queues {
                heard.copies.get_or_init(|| copies.clone().collect());
            }
        }
    }

    pub fn group_set(&self) -> GroupSet {
        self.groups.into_iter().flatten().collect()
    }
}

/// The channels of one feed.
pub struct FeedChannels {
    pub protocol: Protocol,
    pub listed: Vec<ListedChannel>,
    /// Each side has a list of groups. Otherwise only its files show the channels.
    pub is_listed: bool,
    /// For such files: what their store knows.
    pub(super) known: Known,
    /// For such files, if another feed writes the same protocol to their store.
    pub claims: Option<FeedClaims>,
    /// For files: tells their store the packets that were kept with a wrong checksum.
    pub on_damaged: crate::file_worker::OnDamaged,
    /// The lists show which groups are one channel, and the packets may not.
    pub(super) by_group: bool,
    /// For each side, the index in `listed` of its first group.
    firsts: Vec<usize>,
}

/// The channels of all feeds, with the numbers that a new store gives them.
///
/// # Errors
/// A protocol is unknown.
pub fn of_config(config: &Config) -> Result<AllChannels, String> {
    let of_feed = |feed: &Feed| {
        let protocol = config.protocol(feed.protocol).map_err(|error| format!("feed \"{}\": {error}", feed.name))?;
        Ok((feed.name.clone(), FeedChannels::new(feed, protocol)))
    };
    config.feeds.iter().map(of_feed).collect()
}

impl FeedChannels {
    fn new(feed: &Feed, protocol: Protocol) -> FeedChannels {
        let alike = feed.sides.windows(2).all(|sides| sides[0].groups.len() == sides[1].groups.len());
        // MoldUDP64 names its sessions, but several channels can use the same session.
        let by_group = protocol.by_group() || (protocol == Protocol::MoldUdp64 && alike && feed.sides.len() > 1);
        let (mut listed, mut firsts) = (Vec::new(), Vec::new());
        for (index, side) in feed.sides.iter().enumerate().take(SIDES_MAX) {
            let first = if alike { 0 } else { listed.len() };
            firsts.push(first);
            for (place, group) in side.destinations().enumerate() {
                if first + place == listed.len() {
                    let (number, part) = (if by_group { place as u16 } else { 0 }, feed.part_of(place));
                    listed.push(ListedChannel { number, part, ..ListedChannel::default() });
                }
                listed[first + place].groups[index] = Some(group);
            }
        }
        let is_listed = feed.sides.iter().all(|side| !side.groups.is_empty());
        FeedChannels {
            protocol,
            listed,
            is_listed,
            known: Known::default(),
            claims: None,
            on_damaged: Arc::default(),
            by_group,
            firsts,
        }
    }

    /// The channel of the group at this position of a side's list.
    pub(super) fn at(&mut self, side: usize, place: usize) -> Option<&mut ListedChannel> {
        self.listed.get_mut(self.firsts.get(side)? + place)
    }

    /// Whether its lists have a group of a stored channel of its protocol.
    pub fn has_group_of(&self, known: &KnownChannel) -> bool {
        let is_listed = |group: &SocketAddr| self.listed.iter().any(|own| own.groups.contains(&Some(*group)));
        known.protocol == self.protocol.name() && known.all_groups().any(is_listed)
    }

    /// Gives the channels the numbers that they have in a store. The result is in the order of `listed`, or empty without lists.
    ///
    /// # Errors
    /// As [`Known::number`].
    pub fn continue_in(&mut self, known: &Known) -> Result<Vec<Numbered>, String> {
        if !self.is_listed {
            self.known = known.clone();
            return Ok(Vec::new());
        }
        let protocol = self.protocol;
        let stored = || known.channels.iter().filter(|known| known.protocol == protocol.name());

        // If the packets name their channel, all channels of a feed have one number. It is 0 only for the first feed of a store.
        let listed = stored().filter(|known| !self.by_group && !known.feed.is_empty() && self.has_group_of(known));
        let first = listed.map(|known| known.number).min().unwrap_or(0);

        // Channels with numbers of their own may share a session, so the session alone cannot name a new one.
        let has_numbers = stored().any(|known| known.number != first);
        let names_itself = !self.by_group && (protocol == Protocol::IexTp || !has_numbers);
        let apart = match () {
            () if protocol.by_group() => Apart::Number,
            () if names_itself || self.firsts.iter().any(|first| *first > 0) => Apart::Nothing,
            () => Apart::Channel,
        };
        let wanted = |own: &ListedChannel| Wanted {
            protocol,
            groups: own.group_set(),
            position: first + own.number,
            names_itself,
        };
        let numbered = known.number(&self.listed.iter().map(wanted).collect::<Vec<_>>(), |_, _| apart, |_| None)?;
        self.listed.iter_mut().zip(&numbered).for_each(|(own, numbered)| own.number = numbered.number);
        Ok(numbered)
    }
}
