//! The channels of an input: which groups carry one numbering, and the place that each channel has in a stream's key.
//!
//! A [`Survey`] sees all packets first. Contents decide which groups belong together, and addresses decide the places.
//! So a key never depends on the packet that came first.

mod clocks;
pub mod known;
mod sets;
mod survey;
mod turns;

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;

use foldhash::HashMap;
use sluice_base::units::{SIDES_MAX, Side};
use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::packet::UdpView;
use sluice_base::wire::packet::destination::Destination;

use self::clocks::Times;
pub use self::clocks::{ClockOffset, ClockWatch};
use self::known::{GroupSet, Known};
pub use self::survey::{Origin, Survey};
use crate::arbiter::unplaced::Reason;

/// The most groups that get a place. Further ones share the last one.
const PLACES_MAX: usize = u16::MAX as usize;

/// What the user and the stores say about the groups.
#[derive(Clone, Debug, Default)]
pub struct Named {
    /// The groups of side A and side B of a channel.
    pub pairs: Vec<[SocketAddr; 2]>,
    /// Groups of resent packets, each with a group of the channel that it repairs.
    pub resent: Vec<(SocketAddr, Option<SocketAddr>)>,
    /// Groups whose place is given by a list.
    pub places: Vec<(SocketAddr, u16)>,
    /// The channels of the store that gets the messages. They count more than `places`.
    pub known: Known,
    /// Another feed writes the same protocol to this store, so a session's name does not show whose stream it is.
    pub is_beside_feed: bool,
    /// The protocol under which this store has the groups that no survey has seen. `None`: IEX-TP or MoldUDP64.
    pub protocol: Option<Protocol>,
    /// The groups of the sessions in the stores that are inputs.
    pub stored: BTreeMap<Origin, GroupSet>,
}

impl Named {
    /// The side of a group that is in a pair.
    pub fn side(&self, group: SocketAddr) -> Option<Side> {
        self.pairs.iter().find_map(|pair| pair.iter().position(|to| *to == group)).map(|at| Side(at as u8))
    }

    #[inline]
    pub fn is_resent(&self, group: SocketAddr) -> bool {
        self.resent.iter().any(|(to, _)| *to == group)
    }
}

/// The channel of an origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Channel {
    /// The group in the keys of its streams.
    pub number: u16,
    /// Its packets only fill gaps.
    pub is_resent: bool,
}

/// The channel of each origin.
#[derive(Clone, Debug, Default)]
pub struct Channels {
    by_origin: HashMap<Origin, Channel>,
    /// For each side, its last origin, and the place for a group that no survey has seen.
    recent: [Option<(Origin, Channel)>; SIDES_MAX],
    next: [u16; SIDES_MAX],
    /// The other side of a pipe is a store of several sessions.
    follows_store: bool,
    /// A channel has groups that are no complete copies of each other.
    pub has_parts: bool,
    /// Groups that have only the packets which came first on them.
    pub first_copies: Vec<SocketAddr>,
    /// Lines for the user.
    pub notes: Vec<String>,
    /// Lines about channels that the store does not know.
    pub warnings: Vec<String>,
    /// Lines that each name two channels of different sides. They stay apart, but can be copies.
    pub unproved: Vec<String>,
    /// The line for an input with too many groups.
    pub limit: Option<String>,
    times: Vec<(Origin, [Times; 2])>,
}

impl Origin {
    fn group(self) -> Option<SocketAddr> {
        if let Origin::Group(group) = self { Some(group) } else { None }
    }
}

impl Channels {
    /// Keeps a number from the groups that no survey has seen.
    fn reserve(&mut self, number: u16) {
        self.next = self.next.map(|next| next.max(number.saturating_add(1)));
    }

    /// Adds the pairs of `first_copies`. Each group then is a side, even if its packets all come before those of the other one.
    /// A store records only the first group of each side.
    pub fn with_own_pairs(&self, named: &Named) -> Named {
        let found = self.first_copies.as_chunks::<2>().0.iter();
        let unnamed = found.filter(|pair| pair.iter().all(|group| named.side(*group).is_none()));
        Named { pairs: named.pairs.iter().chain(unnamed).copied().collect(), ..named.clone() }
    }

    /// One line for each pair of `first_copies`, or one for all if they are many.
    fn name_first_copies(&mut self) {
        const NAMED_MAX: usize = 4;

        let (pairs, _) = self.first_copies.as_chunks::<2>();
        let (named, more) = match pairs.len() {
            ..=NAMED_MAX => (pairs, String::new()),
            all => (&pairs[..1], format!(", and so are {} more pairs", all - 1)),
        };
        let what = "each has the sequence numbers that the other is missing, so they are read as one channel";
        self.notes.extend(
            named.iter().map(|[a, b]| format!("{a} and {b} have only the first copy of each packet: {what}{more}")),
        );
    }

    fn add_unseen(&mut self, group: SocketAddr, number: u16) {
        self.by_origin.entry(Origin::Group(group)).or_insert(Channel { number, is_resent: false });
        self.reserve(number);
    }

    /// For a pipe beside a store: the store's groups get its numbers. Other groups are other channels.
    /// Only a store of one channel takes the first other group as its copy. The arbiter names both if they differ.
    pub fn follow_stores(&mut self, named: &Named) {
        for (origin, groups) in &named.stored {
            let Some(&channel) = self.by_origin.get(origin) else { continue };
            let pairs = named.pairs.iter().filter(|pair| pair.iter().any(|group| groups.contains(group)));
            self.by_origin.extend(groups.iter().chain(pairs.flatten()).map(|group| (Origin::Group(*group), channel)));
        }
        if named.known.channels.is_empty() && named.pairs.is_empty() && named.stored.len() == 1 {
            self.next = [self.by_origin.values().map(|channel| channel.number).min().unwrap_or(0); SIDES_MAX];
        } else {
            self.follows_store = !named.stored.is_empty();
        }
    }

    /// The channel of an origin. Groups that no survey has seen get their places in the order in which they come on each side.
    #[inline(always)]
    pub fn channel(&mut self, side: Side, origin: Origin, protocol: Protocol) -> Channel {
        match &self.recent[side.index()] {
            Some((recent, channel)) if *recent == origin => *channel,
            _ => self.find(side, origin, protocol),
        }
    }

    fn find(&mut self, side: Side, origin: Origin, protocol: Protocol) -> Channel {
        let channel = self.by_origin.get(&origin).copied().unwrap_or_else(|| {
            let next = &mut self.next[side.index()];
            let number = match origin {
                Origin::Stored(_, session) => session.group(),
                Origin::Group(_) if protocol.by_group() => std::mem::replace(next, next.saturating_add(1)),
                Origin::Group(_) => 0,
            };
            let channel = Channel { number, is_resent: false };
            if origin.group().is_some() && self.by_origin.len() < PLACES_MAX {
                if let (Origin::Group(group), true) = (origin, self.follows_store && protocol.by_group()) {
                    let next = "give a file instead of the pipe, or name its channel with --pair";
                    self.warnings.push(format!("{group} is no group of the store, so it is another channel: {next}"));
                }
                // The other side may have this group too.
                self.by_origin.insert(origin, channel);
            }
            channel
        });
        self.next[side.index()] = self.next[side.index()].max(channel.number.saturating_add(1));
        self.recent[side.index()] = Some((origin, channel));
        channel
    }

    /// The offset between the clocks of two sides. `side` gives the side of a group in the first or the second input.
    pub fn clock_offset(&self, side: impl Fn(SocketAddr, usize) -> Option<Side>) -> ClockOffset {
        let mut by_place: HashMap<u16, [Vec<&Times>; 2]> = HashMap::default();
        for (origin, times) in &self.times {
            let Some(channel) = self.by_origin.get(origin).filter(|channel| !channel.is_resent) else { continue };
            for (input, times) in times.iter().enumerate().filter(|(_, times)| !times.is_empty()) {
                if let Some(side) = origin.group().map_or(Some(Side(input as u8)), |group| side(group, input)) {
                    by_place.entry(channel.number).or_default()[side.index()].push(times);
                }
            }
        }
        ClockOffset::of(by_place.values().flat_map(|[a, b]| clocks::differences(a, b)).collect())
    }

    /// For an input in which each group got a place of its own in `groups`: the place of its channel. Other places stay.
    pub fn of_places(
        &mut self,
        groups: &super::groups::Groups,
        protocol: Option<Protocol>,
    ) -> impl Fn(u16) -> u16 + use<> {
        // Without a protocol for all packets, they are IEX-TP or MoldUDP64.
        let protocol = protocol.unwrap_or(Protocol::MoldUdp64);
        let channel = |(to, own)| (own, self.channel(Side::A, Origin::Group(to), protocol).number);
        let numbers: HashMap<u16, u16> = groups.places().map(channel).collect();
        move |own| numbers.get(&own).copied().unwrap_or(own)
    }

    /// The reason under which a frame without a packet of the feed is stored. `None`: it is traffic of the network itself.
    ///
    /// `any_group`: each multicast group counts as one of the feed.
    pub fn unplaced(&self, to: Destination, reason: Reason, any_group: bool) -> Option<Reason> {
        if reason == Reason::Unnumbered || self.owns(to, any_group || reason == Reason::Cut) {
            return Some(reason);
        }
        // A wrong description can fit only some channels of a feed.
        self.owns(to, true).then_some(Reason::Other)
    }

    /// Whether a frame went to a group of the feed.
    fn owns(&self, to: Destination, any_group: bool) -> bool {
        let (address, port) = match to {
            Destination::Udp(address, port) => (address, port),
            Destination::Other => return false,
            Destination::Unreadable => return true,
        };
        let is_known = match port {
            Some(port) => self.by_origin.contains_key(&Origin::Group(SocketAddr::new(address, port))),
            None => self.by_origin.keys().filter_map(|origin| origin.group()).any(|group| group.ip() == address),
        };
        // If nothing fits, the protocol is wrong. Then the packets are needed to make the store again.
        let may_be = self.by_origin.is_empty() || (any_group && is_routed_group(address));
        is_known || (may_be && port.and_then(service).is_none())
    }
}

/// Whether this is a multicast group, and not one of those that routers and hosts use on their own link (RFC 5771, 4).
pub fn is_routed_group(address: IpAddr) -> bool {
    address.is_multicast() && !matches!(address, IpAddr::V4(address) if address.octets()[..3] == [224, 0, 0])
}

/// The usual service of a network that has this UDP port (IANA's list of port numbers).
#[inline]
pub fn service(port: u16) -> Option<&'static str> {
    Some(match port {
        53 => "DNS",
        67 | 68 | 546 | 547 => "DHCP",
        123 => "NTP",
        137 | 138 => "NetBIOS",
        161 | 162 => "SNMP",
        319 | 320 => "PTP",
        514 => "syslog",
        1900 => "SSDP",
        1985 => "HSRP",
        3702 => "WS-Discovery",
        5353 => "mDNS",
        5355 => "LLMNR",
        _ => return None,
    })
}

/// Whether a datagram is a request to such a service, or its answer. Many framings would read one as a packet.
#[inline]
pub fn is_service(view: &UdpView<'_>) -> bool {
    service(view.dst_port).is_some() || (service(view.src_port).is_some() && !view.dst.is_multicast())
}
