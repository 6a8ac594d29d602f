//! The sets of a survey and the stores around it: those that are inputs, and the one that gets the messages.

use std::collections::{BTreeMap, BTreeSet};

use sluice_base::wire::framing::segment::{Protocol, SessionKey};

use super::Sets;
use crate::channels::known::{Apart, GroupSet, Known, KnownChannel, StoredMessages, Wanted, listed};
use crate::channels::survey::{Heard, Origin};
use crate::channels::{Channel, Channels};

/// The index of a group's channel in the store that gets the messages.
fn owner_of(heard: &Heard, known: &Known) -> Option<usize> {
    known.owner(heard.sessions().next()?.protocol, &heard.origin.group()?)
}

/// The same, if the group is one of that channel's two sides. Such a pair counts as much as one of `--pair`.
pub(super) fn pair_of(heard: &Heard, known: &Known) -> Option<usize> {
    let group = heard.origin.group()?;
    owner_of(heard, known).filter(|&owner| {
        let groups = &known.channels[owner].groups;
        groups.len() == 2 && groups.contains(&group)
    })
}

impl Sets<'_> {
    pub(super) fn owner(&self, at: usize) -> Option<usize> {
        owner_of(self.heard(at), &self.named.known)
    }

    pub(super) fn groups(&self, set: &[usize]) -> GroupSet {
        let origins = || set.iter().map(|&at| self.heard(at).origin);
        let stored = origins().filter_map(|origin| self.named.stored.get(&origin)).flatten().copied();
        origins().filter_map(Origin::group).chain(stored).collect()
    }

    fn sessions(&self, set: &[usize]) -> BTreeSet<SessionKey> {
        set.iter().flat_map(|&at| self.heard(at).sessions()).collect()
    }

    /// An origin as users know it.
    pub(super) fn name(&self, at: usize) -> String {
        match (self.heard(at).origin, listed(&self.groups(&[at]))) {
            (Origin::Group(_), groups) => groups,
            (Origin::Stored(_, session), groups) if groups.is_empty() => format!("{session} without groups"),
            (Origin::Stored(_, session), groups) => format!("{session} of {groups}"),
        }
    }

    /// Joins the origins that a store shows to be one channel, unless their messages differ.
    pub(super) fn join_by_groups(&mut self) {
        let (mut of_owners, mut stored) = (BTreeMap::new(), BTreeMap::<_, Vec<usize>>::new());
        for at in self.members.concat() {
            match self.heard(at).origin {
                Origin::Stored(side, session) => stored.entry((session.in_group(0), side)).or_default().push(at),
                Origin::Group(_) => {
                    if let Some(owner) = self.owner(at) {
                        self.try_join(*of_owners.entry(owner).or_insert(at), at);
                    }
                }
            }
        }
        // A match is unique in both directions, so one of two stores is enough.
        let mut done = BTreeSet::new();
        for ((session, _), own) in stored.into_iter().filter(|((session, _), _)| done.insert(*session)) {
            self.join_with_store(&session, &own);
        }
    }

    /// Looks for the other origins of a session among `own`, which are its channels in one store.
    fn join_with_store(&mut self, session: &SessionKey, own: &[usize]) {
        let protocol = session.protocol;
        let channel = |(number, &at): (u16, &usize)| KnownChannel {
            protocol: protocol.name().into(),
            number,
            groups: self.groups(&[at]),
            ..KnownChannel::default()
        };
        let known = Known { channels: (0..).zip(own).map(channel).collect(), ..Known::default() };
        let is_other = |at: &usize| self.heard(*at).sessions().any(|has| has == *session) && !own.contains(at);
        let others: Vec<usize> = self.members.iter().flatten().copied().filter(is_other).collect();
        let wanted = |&at: &usize| Wanted { protocol, groups: self.groups(&[at]), position: 0, names_itself: false };
        let apart =
            |a: usize, b: usize| match self.named_apart(others[a], others[b]) || self.differ(others[a], others[b]) {
                true => Apart::Number,
                false => Apart::Nothing,
            };
        let found = known.find(&others.iter().map(wanted).collect::<Vec<_>>(), &apart);
        for (other, found) in others.into_iter().zip(found) {
            if let Some(found) = found {
                self.try_join(own[usize::from(found.number)], other);
            }
        }
    }

    /// Replaces the numbers of a new store by those of the store that gets the messages.
    pub(super) fn continue_in_store(&self, by_group: bool, channels: &mut Channels) -> Result<(), String> {
        let known = &self.named.known;
        let (Some(messages), false) = (&known.messages, known.channels.is_empty() && known.others.is_empty()) else {
            return Ok(());
        };
        let (mut sets, mut wanted) = (Vec::new(), Vec::new());
        for set in self.sorted() {
            let (sessions, position) = (self.sessions(&set), channels.by_origin[&self.heard(set[0]).origin].number);
            let of_sessions = sessions.first().map(|session| session.protocol);
            let protocol = of_sessions.or(self.named.protocol).unwrap_or(Protocol::MoldUdp64);
            let is_unused = !sessions.is_empty() && !sessions.iter().any(|own| messages.has(&own.in_group(position)));
            let is_named = protocol == Protocol::IexTp || (!protocol.by_group() && is_unused);
            let names_itself = is_named && !self.named.is_beside_feed;
            wanted.push(Wanted { protocol, groups: self.groups(&set), position, names_itself });
            sets.push((set, sessions));
        }
        let apart = |a: usize, b: usize| {
            let has_own_number = |at: usize| {
                let (set, sessions) = &sets[at];
                sessions.is_empty() || (by_group && self.heard(set[0]).origin.group().is_some())
            };
            let collide = has_own_number(a) || has_own_number(b) || !sets[a].1.is_disjoint(&sets[b].1);
            if collide { Apart::Number } else { Apart::Nothing }
        };
        let continued = self.handovers_from_store(&**messages, by_group);
        let proved = |at: usize| {
            // Another feed can have a copy of the same messages.
            if self.named.is_beside_feed {
                return None;
            }

            let members = || sets[at].0.iter().map(|&member| self.heard(member));
            let samples = members().flat_map(|heard| heard.samples());
            let mut numbers =
                BTreeSet::from_iter(samples.flat_map(|(session, own)| messages.copies_of(&session, &own)));
            if numbers.is_empty() {
                let samples = members().flat_map(|heard| heard.samples_of_several_runs());
                numbers.extend(samples.flat_map(|(session, own)| messages.copies_of_any_run(&session, &own)));
            }

            match numbers.len() {
                0 => continued.get(&sets[at].0[0]).copied().or_else(|| self.named_channel(&sets[at].1, &**messages)),
                1 => numbers.first().copied(),
                _ => None,
            }
        };
        for ((set, _), numbered) in sets.iter().zip(known.number(&wanted, apart, proved)?) {
            let channel = Channel { number: numbered.number, is_resent: false };
            channels.by_origin.extend(set.iter().map(|&at| (self.heard(at).origin, channel)));
            channels.reserve(channel.number);
            channels.warnings.extend(numbered.warning);
        }
        self.add_unseen(channels);
        Ok(())
    }

    /// The only number under which the store has a session of IEX-TP. A vendor's file has other groups than the feed that stored it.
    fn named_channel(&self, sessions: &BTreeSet<SessionKey>, messages: &dyn StoredMessages) -> Option<u16> {
        let named = || sessions.iter().filter(|session| session.protocol == Protocol::IexTp);
        let numbers = self.named.known.of_protocol(Protocol::IexTp).map(|(_, known)| known.number);
        let stored = numbers.filter(|&number| named().any(|session| messages.has(&session.in_group(number))));
        let stored = BTreeSet::from_iter(stored);
        stored.first().copied().filter(|_| stored.len() == 1)
    }

    /// The new groups that continue a stored channel of one side, each with that channel's number. In a short file of first copies,
    /// the other side can have won all packets of a quiet channel.
    ///
    /// The match must be unique in both directions. Unless the packets name their session, the input must also have other channels of
    /// the store. Otherwise it can be the file of another channel that is at the same number.
    fn handovers_from_store(&self, messages: &dyn StoredMessages, by_group: bool) -> BTreeMap<usize, u16> {
        let present = BTreeSet::from_iter((0..self.set_of.len()).filter_map(|at| self.owner(at)));
        let single = self.members.iter().filter_map(|set| set.first().filter(|_| set.len() == 1));
        let new_groups = single.filter(|&&at| !(by_group && present.is_empty()) && self.owner(at).is_none());

        let mut takers = BTreeMap::<(SessionKey, u16), Vec<usize>>::new();
        for &at in new_groups.filter(|&&at| self.heard(at).origin.group().is_some()) {
            let Some((session, first)) = self.heard(at).beginning() else { continue };
            let can_give = |number: &u16| {
                // Channels with different names can have one number.
                if !by_group {
                    return (0..self.set_of.len())
                        .all(|other| other == at || !self.heard(other).shares_session(self.heard(at)));
                }
                let mut own = self.named.known.of_protocol(session.protocol).filter(|(_, own)| own.number == *number);
                own.all(|(index, own)| own.all_groups().count() == 1 && !present.contains(&index))
            };
            if let [number] = Vec::from_iter(messages.ending_before(&session, first).into_iter().filter(can_give))[..] {
                takers.entry((session, number)).or_default().push(at);
            }
        }
        takers
            .into_iter()
            .filter(|(_, takers)| takers.len() == 1)
            .map(|((_, number), takers)| (takers[0], number))
            .collect()
    }

    /// Adds the store's groups that no survey has seen. A pipe has no survey.
    fn add_unseen(&self, channels: &mut Channels) {
        let protocols = self.named.protocol.map_or([Protocol::IexTp, Protocol::MoldUdp64], |protocol| [protocol; 2]);
        let fits = |known: &&KnownChannel| protocols.iter().any(|protocol| protocol.name() == known.protocol);
        for known in self.named.known.channels.iter().rev().filter(fits) {
            known.all_groups().for_each(|group| channels.add_unseen(*group, known.number));
        }
        self.named.known.others.iter().filter(fits).for_each(|other| channels.reserve(other.number));
    }
}
