//! Chooses the feeds, the store and the cores for some channels on a host.
//!
//! All sides of a feed list the same channels, and a side has one interface and one VLAN. Other channels need another feed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_runtime::config;
use sluice_runtime::config::limits::STREAMS_MAX;

use super::channels::{Channel, Line};
use super::host::Host;
use super::notes::Notes;
use crate::appliance::explain::cost;
use crate::cli::Failure;
use crate::offline::sides::listed;

/// Packets a second that leave a core half idle.
pub const CORE_RATE: u64 = 500_000_000 / (cost::XDP + cost::TOGETHER) as u64;
/// Most cores of a feed, as in a configuration.
const CORES_MAX: usize = 64;
/// A session that starts again, or is replaced, keeps its old stream beside the new one for some seconds.
const STREAMS_PER_SESSION: usize = 2;
/// sluice.service can write here.
const STORES: &str = "/var/lib/sluice";

pub struct Plan {
    pub feeds: Vec<Feed>,
    /// The path of the store.
    pub store: String,
    /// The CPU of each core.
    pub cpus: Vec<usize>,
    /// The only feed runs on all cores. Otherwise there is one core.
    pub has_parts: bool,
    pub peak_rate: u64,
}

pub struct Feed {
    pub name: String,
    pub protocol: Protocol,
    pub sides: Vec<Side>,
    /// `None`: the default is enough.
    pub streams_max: Option<u32>,
    sessions: BTreeSet<SessionKey>,
    /// The number of sessions of each channel.
    session_counts: Vec<usize>,
}

pub struct Side {
    pub port: Port,
    /// One for each channel.
    pub lines: Vec<Line>,
}

/// Where the frames of a side arrive.
#[derive(Clone, PartialEq, Eq)]
pub struct Port {
    /// The index in the host's interfaces.
    pub interface: usize,
    /// The VLAN, if only the tag separates the sides.
    pub vlan: Option<u16>,
    /// The host's interface for the VLAN of the groups.
    pub join: Option<String>,
}

impl Plan {
    pub fn new(
        mut channels: Vec<Channel>,
        host: &Host,
        peak_rate: u64,
        store: Option<String>,
        notes: &mut Notes,
    ) -> Result<Plan, Failure> {
        let has_side_b = channels.iter().any(|channel| channel.lines[1].is_some());
        match (has_side_b, host.interfaces.get(1)) {
            (true, _) => name_single_groups(&channels, notes),
            (false, None) => notes.warn("the capture has only one side: for both, add a capture of side B"),
            (false, Some(second)) => {
                let remedy = "add a capture of side B, name its groups with --pair, or give one --interface";
                return Err(Failure::usage(format!("the capture has no side B for {}: {remedy}", second.name)));
            }
        }
        if host.interfaces.len() == 1 {
            drop_equal_sides(&mut channels, notes);
        }
        let mut feeds = feeds(channels, host, notes);
        name_feeds(&mut feeds);
        feeds.iter().flat_map(|feed| &feed.sides).for_each(|side| side.warn_of_vlans(host, notes));

        let store = store.unwrap_or_else(|| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
            format!("{STORES}/{}", feeds[0].name.replace(|c| !is_plain(c), "_"))
        });

        let (wanted, free) = (peak_rate.div_ceil(CORE_RATE) as usize, host.cpus.count().saturating_sub(1));
        let parts = if let [feed] = &feeds[..] { wanted.min(feed.channels()).min(free).min(CORES_MAX) } else { 1 };
        let cores = parts.max(1);
        if wanted > cores {
            let what = format!("the capture has up to {peak_rate} packets a second, and the cores can be too slow");
            notes.warn(format!("{what}: \"sluice run FILE --explain\" shows their highest rate"));
        }

        feeds.iter_mut().for_each(|feed| feed.choose_streams_max(cores, notes));
        Ok(Plan { feeds, store, cpus: host.cpus.choose(cores), has_parts: parts > 1, peak_rate })
    }

    /// The share of the capture's packets that the busiest writer of the store keeps: one copy of each of its channels.
    pub fn busiest_share(&self) -> f64 {
        let parts = if self.has_parts { self.cpus.len() } else { 1 };
        let mut kept = vec![0; parts];
        for feed in &self.feeds {
            for channel in 0..feed.channels() {
                kept[channel % parts] += feed.sides.iter().map(|side| side.lines[channel].packets).max().unwrap_or(0);
            }
        }
        let lines = self.feeds.iter().flat_map(|feed| &feed.sides).flat_map(|side| &side.lines);
        let all: u64 = lines.map(|line| line.packets).sum();
        kept.into_iter().max().unwrap_or(0) as f64 / all.max(1) as f64
    }
}

/// `name`, `name-2`, `name-3`, …
pub fn numbered(name: &str, index: usize) -> String {
    if index == 0 { name.into() } else { format!("{name}-{}", index + 1) }
}

/// On one interface, two sides need different groups or VLANs. Otherwise one side takes both copies.
fn drop_equal_sides(channels: &mut [Channel], notes: &mut Notes) {
    let is_equal =
        |lines: &[Option<Line>; 2]| matches!(lines, [Some(a), Some(b)] if (a.group, a.vlan) == (b.group, b.vlan));
    let mut groups = Vec::new();
    for lines in channels.iter_mut().map(|channel| &mut channel.lines).filter(|lines| is_equal(lines)) {
        if let (Some(b), Some(a)) = (lines[1].take(), &mut lines[0]) {
            a.senders.extend(b.senders);
            groups.push(a.group);
        }
    }
    if !groups.is_empty() {
        let what = "one side takes both copies. For two sides, give a second --interface";
        notes.warn(format!("both sides use {}, so {what}", listed(&groups)));
    }
}

fn name_single_groups(channels: &[Channel], notes: &mut Notes) {
    let single = channels.iter().filter(|channel| channel.sides().count() == 1);
    let single: Vec<_> = single.flat_map(Channel::sides).map(|line| &line.group).collect();
    if !single.is_empty() {
        let what = "one side is configured. --pair GROUP_A,GROUP_B adds the other";
        notes.warn(format!("no pair found for {}: {what}", listed(single)));
    }
}

/// The feeds, the largest first.
fn feeds(channels: Vec<Channel>, host: &Host, notes: &mut Notes) -> Vec<Feed> {
    let shares_group = |channel: &Channel| matches!(&channel.lines, [Some(a), Some(b)] if a.group == b.group);
    let needs_tags = host.interfaces.len() == 1 && channels.iter().any(shares_group);
    let port = |side: usize, line: &Line| {
        let interface = side.min(host.interfaces.len() - 1);
        let join = host.interfaces[interface].vlans.get(&line.vlan).cloned();
        Port { interface, vlan: needs_tags.then_some(line.vlan), join }
    };
    let mut feeds: Vec<Feed> = Vec::new();
    for channel in channels {
        name_further_copies(&channel, needs_tags, notes);
        let lines = channel.lines.iter().enumerate();
        let ports: Vec<Port> = lines.filter_map(|(side, line)| Some(port(side, line.as_ref()?))).collect();
        let at = feeds.iter().position(|feed| feed.takes(&channel, &ports)).unwrap_or_else(|| {
            let sides = ports.into_iter().map(|port| Side { port, lines: Vec::new() }).collect();
            let (name, sessions, session_counts) = Default::default();
            feeds.push(Feed { name, protocol: channel.protocol, sides, streams_max: None, sessions, session_counts });
            feeds.len() - 1
        });
        feeds[at].sides.iter_mut().zip(channel.sides()).for_each(|(side, line)| side.lines.push(line.clone()));
        feeds[at].session_counts.push(channel.sessions.len());
        feeds[at].sessions.extend(channel.sessions);
    }
    feeds.sort_by_key(|feed| Reverse(feed.sides.len() * feed.channels()));
    feeds
}

fn name_further_copies(channel: &Channel, needs_tags: bool, notes: &mut Notes) {
    let Some(first) = channel.sides().next() else { return };
    let takes = |line: &Line, other: &Line| line.group == other.group && (!needs_tags || line.vlan == other.vlan);
    for other in channel.others.iter().filter(|other| !channel.sides().any(|line| takes(line, other))) {
        let vlan = if other.vlan == 0 { String::new() } else { format!(" on VLAN {}", other.vlan) };
        let why = format!("a further copy of the channel of {}. It needs another [[feed.side]]", first.group);
        notes.leave_out(format!("{}{vlan}", other.group), why);
    }
}

/// Names each feed after its protocol.
fn name_feeds(feeds: &mut [Feed]) {
    for at in 0..feeds.len() {
        let protocol = feeds[at].protocol;
        let earlier = feeds[..at].iter().filter(|other| other.protocol == protocol).count();
        feeds[at].name = numbered(protocol.name(), earlier);
    }
}

impl Feed {
    pub fn channels(&self) -> usize {
        self.sides[0].lines.len()
    }

    /// Makes room for the sessions of the arbiter that has the most. Each of the `parts` has its own limit.
    fn choose_streams_max(&mut self, parts: usize, notes: &mut Notes) {
        let of_part = |part: usize| self.session_counts.iter().skip(part).step_by(parts).sum::<usize>();
        let sessions = (0..parts).map(of_part).max().unwrap_or(0);
        if sessions > STREAMS_MAX as usize {
            let what = format!(
                "feed \"{}\" has more than {STREAMS_MAX} sessions, the most that can send at one time",
                self.name
            );
            notes.warn(format!("{what}: if they do, split its groups between feeds"));
        }

        let wanted = (STREAMS_PER_SESSION * sessions).min(STREAMS_MAX as usize) as u32;
        let of_groups = config::Feed::streams_of_groups(self.channels().div_ceil(parts));
        self.streams_max = (wanted > config::Feed::streams_max_default().max(of_groups)).then_some(wanted);
    }

    fn takes(&self, channel: &Channel, ports: &[Port]) -> bool {
        // If the position in the lists is no part of a stream's key, the sessions must differ.
        let by_position = self.protocol.by_group() || (self.protocol == Protocol::MoldUdp64 && ports.len() > 1);
        self.protocol == channel.protocol
            && self.sides.iter().map(|side| &side.port).eq(ports)
            && (by_position || self.sessions.is_disjoint(&channel.sessions))
    }
}

impl Side {
    /// The VLANs of its groups for which the host has no interface.
    pub fn missing_vlans(&self) -> BTreeSet<u16> {
        self.lines.iter().map(|line| line.vlan).filter(|vlan| *vlan != 0 && self.port.join.is_none()).collect()
    }

    fn warn_of_vlans(&self, host: &Host, notes: &mut Notes) {
        let name = &host.interfaces[self.port.interface].name;
        for vlan in self.missing_vlans() {
            let remedy = "if a switch sends the feed, create one and set \"join\" in the side";
            notes.warn(format!("the capture has VLAN {vlan}, but {name} has no interface for it: {remedy}"));
        }
    }

    /// The senders of its groups, if a group can only be joined with its sender (RFC 4607).
    pub fn join_from(&self) -> BTreeSet<IpAddr> {
        let is_source_specific = |line: &Line| match line.group.ip() {
            IpAddr::V4(group) => group.octets()[0] == 232,
            IpAddr::V6(group) => group.segments()[0] & 0xfff0 == 0xff30 && group.segments()[1] == 0,
        };
        let is_needed = self.lines.iter().any(is_source_specific);
        let senders = self.lines.iter().flat_map(|line| &line.senders).copied();
        senders.filter(|sender| is_needed && !sender.is_unspecified() && !sender.is_multicast()).collect()
    }
}
