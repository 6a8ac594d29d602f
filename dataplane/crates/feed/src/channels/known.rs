//! The channels that a store knows, and the rule that finds a channel among them.
//!
//! An equal set of groups wins. Otherwise a shared group keeps the number, if the match is unique in both directions.
//! In doubt a channel gets a number that the store has never used.

use core::fmt;
use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sluice_base::wire::framing::segment::{Protocol, SessionKey};

/// The error of a store that has used the highest number.
pub const NO_NUMBER_LEFT: &str = "the store has no stream name left for a new channel: use a new store";

/// The groups of one channel, on all sides.
pub type GroupSet = BTreeSet<SocketAddr>;

/// `239.1.1.1:30001 239.1.2.1:30001`.
pub fn listed(groups: &GroupSet) -> String {
    groups.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(" ")
}

/// A channel of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownChannel {
    /// The name of its feed. Empty if no configuration has listed it.
    pub feed: String,
    pub protocol: String,
    /// The group in the keys of its streams.
    pub number: u16,
    /// Empty for streams of the releases that stored no groups.
    pub groups: GroupSet,
    /// Groups that it had earlier. So a side can leave and come back.
    pub former: GroupSet,
}

impl KnownChannel {
    pub fn all_groups(&self) -> impl Iterator<Item = &SocketAddr> {
        self.groups.iter().chain(&self.former)
    }
}

/// The messages of a store.
pub trait StoredMessages: fmt::Debug + Send + Sync {
    /// Whether the store has no stream of any session.
    fn is_empty(&self) -> bool;
    /// Whether the store has a stream of this session, with this number.
    fn has(&self, session: &SessionKey) -> bool;
    /// The sessions, with their numbers, of the streams that have begun on a group.
    fn sessions_on(&self, group: &SocketAddr) -> &[SessionKey];
    /// The numbers of the channels that have these messages of a session. A sample is a sequence and a fingerprint, lowest first.
    fn copies_of(&self, session: &SessionKey, samples: &[(u64, u64)]) -> BTreeSet<u16>;
    /// As [`StoredMessages::copies_of`], for an input with several runs. A sample has the fingerprints of two of them.
    fn copies_of_any_run(&self, _session: &SessionKey, _samples: &[(u64, [u64; 2])]) -> BTreeSet<u16> {
        BTreeSet::new()
    }
    /// The numbers of the channels with a stream of this session whose last message comes just before `sequence`.
    fn ending_before(&self, _session: &SessionKey, _sequence: u64) -> BTreeSet<u16> {
        BTreeSet::new()
    }
}

/// What a store knows of its channels. The default is a new store.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// Oldest first. A group belongs to the newest channel that has it.
    pub channels: Vec<KnownChannel>,
    /// Channels of other feeds. They match nothing, but their numbers are in use.
    pub others: Vec<KnownChannel>,
    pub messages: Option<Arc<dyn StoredMessages>>,
}

/// A channel of a configuration or of an input, which needs a number.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub protocol: Protocol,
    pub groups: GroupSet,
    /// Its number in a new store.
    pub position: u16,
    /// Its packets set it apart from its feed's other channels, so it can take its position even if they use that.
    pub names_itself: bool,
}

/// What two wanted channels cannot share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Apart {
    Nothing,
    /// They are two channels. They keep one number if the store has both under it, because their sessions differ.
    Channel,
    Number,
}

/// The number of a wanted channel.
#[derive(Clone, Debug, Default)]
pub struct Numbered {
    pub number: u16,
    /// The indexes of the known channels that it continues.
    pub continues: BTreeSet<usize>,
    pub warning: Option<String>,
}

/// The known channels that have groups of a wanted one.
struct Claim {
    known: BTreeSet<usize>,
    is_equal: bool,
}

impl Known {
    pub(super) fn of_protocol(&self, protocol: Protocol) -> impl DoubleEndedIterator<Item = (usize, &KnownChannel)> {
        self.channels.iter().enumerate().filter(move |(_, known)| known.protocol == protocol.name())
    }

    /// The index of the channel that a group belongs to.
    pub(super) fn owner(&self, protocol: Protocol, group: &SocketAddr) -> Option<usize> {
        self.of_protocol(protocol).rfind(|(_, known)| known.all_groups().any(|own| own == group)).map(|(at, _)| at)
    }

    fn claim(&self, wanted: &Wanted) -> Claim {
        let is_equal = |known: &KnownChannel| !known.groups.is_empty() && known.groups == wanted.groups;
        let equal = self.of_protocol(wanted.protocol).filter(|(_, known)| is_equal(known));
        if let Some((at, _)) = equal.max_by_key(|(_, known)| (!known.feed.is_empty(), known.number == wanted.position))
        {
            return Claim { known: [at].into(), is_equal: true };
        }
        let owners = wanted.groups.iter().filter_map(|group| self.owner(wanted.protocol, group));
        Claim { known: owners.collect(), is_equal: false }
    }

    /// Finds the wanted channels by their groups alone. `apart` takes two indexes of `wanted`.
    pub(super) fn find(&self, wanted: &[Wanted], apart: &impl Fn(usize, usize) -> Apart) -> Vec<Option<Numbered>> {
        let claims: Vec<Claim> = wanted.iter().map(|wanted| self.claim(wanted)).collect();
        let found = |(at, own): (usize, &Claim)| {
            let newest = *own.known.last()?;
            let number = self.channels[newest].number;
            let has_number = |known: &usize| self.channels[*known].number == number;
            let contests = |(other, theirs): (usize, &Claim)| match own.known.is_disjoint(&theirs.known) {
                _ if other == at => false,
                false => (theirs.is_equal || !own.is_equal) && apart(at, other) != Apart::Nothing,
                // An earlier release has put both under one number. The stream ends with the newer one.
                true => theirs.known.range(newest..).any(has_number) && apart(at, other) == Apart::Number,
            };
            let is_unique = own.known.iter().all(has_number) && !claims.iter().enumerate().any(contests);
            is_unique.then(|| Numbered { number, continues: own.known.clone(), warning: None })
        };
        claims.iter().enumerate().map(found).collect()
    }

    /// Numbers the wanted channels. `proved` gives the number under which the store has the messages of one.
    ///
    /// # Errors
    /// The store has used the highest number.
    pub fn number(
        &self,
        wanted: &[Wanted],
        apart: impl Fn(usize, usize) -> Apart,
        proved: impl Fn(usize) -> Option<u16>,
    ) -> Result<Vec<Numbered>, String> {
        let mut found = self.find(wanted, &apart);
        let by_contents = |at| proved(at).map(|number| Numbered { number, ..Numbered::default() });
        let offers: [&dyn Fn(usize) -> Option<Numbered>; 2] = [&by_contents, &|at| self.at_position(&wanted[at])];
        let is_free = |found: &[Option<Numbered>], at: usize, number: u16| {
            let has_it = |other: &usize| found[*other].as_ref().is_some_and(|theirs| theirs.number == number);
            (0..found.len()).filter(has_it).all(|other| apart(at, other) == Apart::Nothing)
        };
        for (offer, at) in offers.into_iter().flat_map(|offer| (0..wanted.len()).map(move |at| (offer, at))) {
            if found[at].is_none() {
                found[at] = offer(at).filter(|offered| is_free(&found, at, offered.number));
            }
        }
        // Those that share a number in a new store share their new one too.
        let mut of_positions: BTreeMap<(&str, u16), u16> = BTreeMap::new();
        for (at, wanted) in wanted.iter().enumerate() {
            if found[at].is_some() {
                continue;
            }
            let position = (wanted.protocol.name(), wanted.position);
            let shared = of_positions.get(&position).copied().filter(|number| is_free(&found, at, *number));
            let highest = self.used(wanted.protocol).chain(found.iter().flatten().map(|found| found.number)).max();
            let next = highest.unwrap_or(0).checked_add(1).filter(|number| *number < u16::MAX);
            let number = shared.or(next).ok_or(NO_NUMBER_LEFT)?;
            of_positions.insert(position, number);
            found[at] = Some(self.as_new(wanted, number));
        }
        Ok(found.into_iter().flatten().collect())
    }

    fn used(&self, protocol: Protocol) -> impl Iterator<Item = u16> {
        let all = self.channels.iter().chain(&self.others);
        all.filter(move |known| known.protocol == protocol.name()).map(|known| known.number)
    }

    /// The number that a channel has in a new store, unless it belongs to another channel here.
    fn at_position(&self, wanted: &Wanted) -> Option<Numbered> {
        let Wanted { protocol, position: number, .. } = *wanted;
        let own = || self.of_protocol(protocol).filter(|(_, known)| known.number == number);
        let mut others = self.others.iter().filter(|other| other.protocol == protocol.name()).peekable();
        let is_alone = others.peek().is_none();
        if others.any(|other| other.number == number && (!other.feed.is_empty() || own().next().is_none())) {
            return None;
        }

        if wanted.names_itself || self.used(protocol).next().is_none() {
            return Some(Numbered { number, ..Numbered::default() });
        }
        if self.used(protocol).all(|used| used != number) {
            // Beside another feed, the new channels follow all others, in their own order.
            return is_alone.then(|| self.as_new(wanted, number));
        }

        // For streams without groups, only the position is known. It counts until a configuration is recorded.
        let is_unnamed = own().next().is_some() && own().all(|(_, known)| known.all_groups().next().is_none());
        let is_first = self.of_protocol(protocol).all(|(_, known)| known.feed.is_empty());
        let warning = self.used(protocol).any(|used| used != number).then(|| {
            let (key, groups) = (keys(number), listed(&wanted.groups));
            format!(
                "the store has no groups for its {key}: channel {groups} continues them, because it has their position"
            )
        });
        (is_unnamed && is_first).then(|| Numbered { number, continues: own().map(|(at, _)| at).collect(), warning })
    }

    fn as_new(&self, wanted: &Wanted, number: u16) -> Numbered {
        let named = |&at: &usize| listed(&self.channels[at].all_groups().copied().collect());
        let rivals: Vec<String> = self.claim(wanted).known.iter().map(named).collect();
        let why = match rivals.is_empty() {
            true => "is new in the store".to_owned(),
            false => format!("has no unique match: the store has channel {}", rivals.join(" and channel ")),
        };
        let warning = format!("channel {} {why}; it begins new {}", listed(&wanted.groups), keys(number));
        let is_new_store = self.messages.as_ref().is_none_or(|messages| messages.is_empty());
        let is_expected = is_new_store && self.channels.is_empty();
        Numbered { number, continues: BTreeSet::new(), warning: (!is_expected).then_some(warning) }
    }
}

/// The streams of a number, as users see them.
fn keys(number: u16) -> String {
    if number == 0 { "streams without /g".into() } else { format!("streams with /g{}", u32::from(number) + 1) }
}
