//! Joins the groups of the captures into channels with one group for each side. Names each group that is in no channel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use sluice_base::units::Side;
use sluice_base::wire::framing::segment::{Protocol, SegmentError, SessionKey};
use sluice_base::wire::packet::VLAN_NONE;
use sluice_feed::channels::{Named, service};
use sluice_feed::recognise::{Sample, admits};
use sluice_runtime::config;

use super::notes::Notes;
use super::traffic::{Group, Traffic};
use crate::offline::protocol::{self, Transport};

pub struct Channel {
    pub protocol: Protocol,
    pub sessions: BTreeSet<SessionKey>,
    /// Those of side A and side B. At least one is there.
    pub lines: [Option<Line>; 2],
    /// Further copies, which have no side.
    pub others: Vec<Line>,
}

/// One copy of a channel: a group on a VLAN.
#[derive(Clone)]
pub struct Line {
    pub group: SocketAddr,
    /// 0: the frames have no tag.
    pub vlan: u16,
    pub senders: BTreeSet<IpAddr>,
    pub packets: u64,
    pub is_looping: bool,
}

impl Line {
    pub fn new(group: SocketAddr, vlan: u16) -> Line {
        Line { group, vlan, senders: BTreeSet::new(), packets: 0, is_looping: false }
    }
}

type Member<'a> = (SocketAddr, &'a Group);

/// The channels, in the order in which `feed arbitrate` numbers them.
pub fn find(traffic: &Traffic, transport: Transport, named: &Named, notes: &mut Notes) -> Vec<Channel> {
    let mut sets: Vec<Vec<Member<'_>>> = Vec::new();
    for (&to, group) in &traffic.groups {
        if let Some(why) = why_left_out(to, group, transport, named) {
            notes.leave_out(to, why);
            continue;
        }
        let is_copy = |(other, theirs): &Member<'_>| {
            let is_named = named.pairs.iter().any(|pair| pair.contains(&to) && pair.contains(other));
            let by_group = group.sessions.first().is_some_and(|session| session.protocol.by_group());
            theirs.number == group.number && (by_group || is_named || !group.sessions.is_disjoint(&theirs.sessions))
        };
        let mut set: Vec<Member<'_>> = sets.extract_if(.., |set| set.iter().any(is_copy)).flatten().collect();
        set.push((to, group));
        sets.push(set);
    }
    sets.sort_by_key(|set| (set[0].1.number, set[0].0));
    let mut channels: Vec<Channel> = sets.iter().filter_map(|set| Channel::of(set, notes)).collect();
    named.pairs.iter().for_each(|pair| add_pair(&mut channels, *pair));
    channels
}

fn why_left_out(to: SocketAddr, group: &Group, transport: Transport, named: &Named) -> Option<String> {
    if !to.ip().is_multicast() {
        let why = "a unicast address belongs to one host, and init configures only multicast groups. \
            To capture it, add it to \"groups\" by hand; then no other program gets its packets";
        return Some(why.into());
    }
    if config::group(&to.to_string()).is_none() {
        return Some("a configuration cannot have port 0".into());
    }
    if named.is_resent(to) {
        return Some("resent packets (--resent) have no place in a list of groups".into());
    }
    let own = group.sessions.first().map(|session| session.protocol);
    if own.is_some_and(|own| named.side(to).is_some() || admits(own, to, &group.samples)) {
        return None;
    }
    let is_own = |name: &str| own.or(transport.fixed()).is_some_and(|own| own.name() == name);
    if let Some(names) = protocol::advice(&group.samples).filter(|names| !names.split(' ').any(is_own)) {
        let first = names.split(' ').next().unwrap_or_default();
        return Some(format!("the packets match {names}: run init again with --protocol {first}"));
    }
    // A few packets prove nothing, so a group that the protocol can read stays.
    own.is_none().then(|| why_unread(to, &group.samples, transport))
}

fn why_unread(to: SocketAddr, samples: &[Sample], transport: Transport) -> String {
    let has_no_numbers =
        |own: Protocol| samples.iter().all(|sample| own.parse(&sample.payload).err() == Some(SegmentError::Unnumbered));
    match (service(to.port()), transport) {
        (Some(service), _) => format!("the port belongs to {service}"),
        _ if transport.fixed().is_some_and(has_no_numbers) => {
            "the packets have no sequence numbers: they are snapshots, heartbeats or resent packets".into()
        }
        (None, Transport::Found(own, others)) if others.contains(&to) => {
            format!("the packets do not match {0}; --protocol {0} reads them all the same", own.name())
        }
        _ => "the packets match no protocol that sluice knows".into(),
    }
}

impl Channel {
    fn of(set: &[Member<'_>], notes: &mut Notes) -> Option<Channel> {
        let sessions: BTreeSet<SessionKey> = set.iter().flat_map(|(_, group)| &group.sessions).copied().collect();
        let [mut of_a, mut of_b, further] = [Some(Side::A), Some(Side::B), None].map(|side| lines(set, side));
        let a = take_best(&mut of_a, None);
        let b = take_best(&mut of_b, a.as_ref());
        if let (Some(a), Some(b)) = (&a, &b) {
            let proved = |line: &Line| set.iter().find(|(to, _)| *to == line.group).map(|(_, own)| own.proved_number);
            if proved(a) != proved(b) {
                let what = "no message is in both, so only their order makes them a pair: check it";
                notes.warn(format!("{} and {}: {what}", a.group, b.group));
            }
        }
        let mut others = [of_a, of_b, further].concat();
        let a = if b.is_some() { a } else { a.or_else(|| take_best(&mut others, None)) };
        Some(Channel { protocol: sessions.first()?.protocol, sessions, lines: [a, b], others })
    }

    /// The lines that have a side.
    pub fn sides(&self) -> impl Iterator<Item = &Line> {
        self.lines.iter().flatten()
    }
}

/// The lines of one side, in the order of their addresses.
fn lines(set: &[Member<'_>], side: Option<Side>) -> Vec<Line> {
    let mut lines = BTreeMap::new();
    for path in set.iter().flat_map(|(_, group)| &group.paths).filter(|path| path.sides.contains(&side)) {
        let (group, vlan) = (path.route.to(), if path.route.vlan == VLAN_NONE { 0 } else { path.route.vlan });
        let line = lines.entry((group, vlan)).or_insert(Line::new(group, vlan));
        line.senders.insert(path.route.source);
        line.packets += path.packets;
        line.is_looping |= path.loops.is_looping();
    }
    lines.into_values().collect()
}

/// Takes the first line with at least half as many packets as the busiest one. The other side's line comes last.
fn take_best(lines: &mut Vec<Line>, other: Option<&Line>) -> Option<Line> {
    let most = lines.iter().map(|line| line.packets).max()?;
    let is_other = |line: &Line| other.is_some_and(|other| (other.group, other.vlan) == (line.group, line.vlan));
    let best = (0..lines.len()).min_by_key(|&at| (2 * lines[at].packets < most, is_other(&lines[at])))?;
    Some(lines.remove(best))
}

/// Adds the groups of a `--pair` that have no packet in the captures. Each gets the VLAN of its side's first group.
fn add_pair(channels: &mut Vec<Channel>, pair: [SocketAddr; 2]) {
    let Some(protocol) = channels.first().map(|channel| channel.protocol) else { return };
    let vlans = [0, 1].map(|side| channels.iter().find_map(|own| Some(own.lines[side].as_ref()?.vlan)).unwrap_or(0));
    let has_one = |channel: &Channel| channel.sides().any(|line| pair.contains(&line.group));
    let at = channels.iter().position(has_one).unwrap_or_else(|| {
        channels.push(Channel { protocol, sessions: BTreeSet::new(), lines: [None, None], others: Vec::new() });
        channels.len() - 1
    });
    let channel = &mut channels[at];
    for group in pair {
        if channel.sides().all(|line| line.group != group)
            && let Some(side) = channel.lines.iter().position(Option::is_none)
        {
            channel.lines[side] = Some(Line::new(group, vlans[side]));
        }
    }
}
