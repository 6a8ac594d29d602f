//! Joins the origins of a survey into channels, and gives each channel its place.

mod stored;

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use sluice_base::wire::framing::segment::Protocol;

use super::survey::{GROUPS_MAX, Heard, Origin, Relation, Survey};
use super::{Channel, Channels, Named};

/// The origins of a survey while they are joined. Each set is a channel.
struct Sets<'a> {
    survey: &'a Survey,
    named: &'a Named,
    /// Of the origins that may be one channel, the lower index first.
    relations: BTreeMap<(usize, usize), Relation>,
    /// The members of each set, by origin. A set that was joined to another one is empty.
    members: Vec<Vec<usize>>,
    set_of: Vec<usize>,
    /// For each group, its channel in the store that gets the messages, if that channel has two sides.
    stored_pair: Vec<Option<usize>>,
}

impl Survey {
    /// The channels. `by_group`: the packets do not name their stream.
    ///
    /// # Errors
    /// A group of resent packets fits no channel, or several. Or the store has no number left.
    pub fn channels(mut self, named: &Named, by_group: bool) -> Result<Channels, String> {
        let was_read = !self.heard.is_empty();
        let resent = named.resent.iter().flat_map(|&(group, channel)| [Some(group), channel]).flatten();
        let groups: Vec<SocketAddr> = named.pairs.iter().flatten().copied().chain(resent).collect();
        let mut channels = Channels::default();
        for group in groups.into_iter().filter(|group| !named.stored.values().any(|stored| stored.contains(group))) {
            let at = self.add(Origin::Group(group));
            if was_read && at.is_some_and(|at| self.heard[at].is_silent()) {
                channels.notes.push(format!("{group} is named, but the input has no packet of the feed to it"));
            }
        }
        let mut sets = Sets::new(&self, named, by_group);
        let doubtful = sets.join_by_contents(&mut channels);
        sets.join_by_groups();
        sets.join_by_handover(&mut channels);
        sets.join_doubtful_copies(doubtful, &mut channels);
        channels.name_first_copies();
        sets.join_by_numbers(by_group, &mut channels);
        sets.join_by_heartbeats();
        sets.join_sides(by_group, &mut channels);
        sets.place(by_group, &mut channels);
        sets.continue_in_store(by_group, &mut channels)?;
        named.places.iter().for_each(|&(group, number)| channels.add_unseen(group, number));
        for &(group, channel) in &named.resent {
            let number = match channel {
                Some(channel) => {
                    let mut own = (0..self.heard.len()).filter(|&at| sets.groups(&[at]).contains(&channel));
                    own.find_map(|at| channels.by_origin.get(&self.heard[at].origin)).map_or(0, |own| own.number)
                }
                None => sets.place_of_resent(group, &channels)?,
            };
            channels.by_origin.insert(Origin::Group(group), Channel { number, is_resent: true });
        }
        sets.name_possible_resent(&mut channels.notes);
        channels.limit = self.is_over_limit.then(|| format!("only {GROUPS_MAX} groups are compared, so the copies of further ones are not merged: split the input by groups"));
        channels.times = self.heard.into_iter().map(|heard| (heard.origin, heard.times)).collect();
        Ok(channels)
    }
}

impl<'a> Sets<'a> {
    fn new(survey: &'a Survey, named: &'a Named, by_group: bool) -> Sets<'a> {
        let is_resent = |at: usize| survey.heard[at].origin.group().is_some_and(|group| named.is_resent(group));
        let pairs = survey.neighbours(by_group).into_iter().filter(|&(a, b)| !is_resent(a) && !is_resent(b));
        let all = 0..survey.heard.len();
        let mut sets = Sets {
            survey,
            named,
            relations: pairs
                .map(|(a, b)| ((a, b), survey.relation(a, b)))
                .filter(|(_, found)| *found != Relation::Differ)
                .collect(),
            members: all.clone().map(|at| if is_resent(at) { Vec::new() } else { vec![at] }).collect(),
            set_of: all.collect(),
            stored_pair: survey.heard.iter().map(|heard| stored::pair_of(heard, &named.known)).collect(),
        };
        for pair in &named.pairs {
            if let [Some(a), Some(b)] = pair.map(|group| sets.find(group)) {
                sets.join(a, b);
            }
        }
        // A store has an origin for each session of a group.
        for (a, b) in sets.pairs(Relation::Unknown).into_iter().filter(|_| !named.stored.is_empty()) {
            let [ours, theirs] = [a, b].map(|at| sets.groups(&[at]));
            let both_ways = &mut named.pairs.iter().flat_map(|[one, other]| [(one, other), (other, one)]);
            if both_ways.any(|(one, other)| ours.contains(one) && theirs.contains(other)) {
                sets.try_join(a, b);
            }
        }
        sets
    }

    fn heard(&self, at: usize) -> &'a Heard {
        &self.survey.heard[at]
    }

    fn find(&self, group: SocketAddr) -> Option<usize> {
        self.survey.heard.iter().position(|heard| heard.origin == Origin::Group(group))
    }

    fn join(&mut self, a: usize, b: usize) {
        let (set, other) = (self.set_of[a], self.set_of[b]);
        let moved = std::mem::take(&mut self.members[other]);
        moved.iter().for_each(|&at| self.set_of[at] = set);
        self.members[set].extend(moved);
        let survey = self.survey;
        self.members[set].sort_by_key(|&at| survey.heard[at].origin);
    }

    /// Whether the test is true for a member of the set of `a` and a member of the set of `b`.
    fn any(&self, a: usize, b: usize, test: impl Fn(usize, usize) -> bool) -> bool {
        let [ours, theirs] = [a, b].map(|at| &self.members[self.set_of[at]]);
        ours.iter().any(|&one| theirs.iter().any(|&other| test(one, other)))
    }

    /// Whether the user or a store says that two sets are different channels.
    fn named_apart(&self, a: usize, b: usize) -> bool {
        self.any(a, b, |one, other| match (self.heard(one).origin, self.heard(other).origin) {
            (Origin::Group(own), Origin::Group(theirs)) => {
                let in_pairs = self.stored_pair[one].zip(self.stored_pair[other]);
                self.named.side(own).and(self.named.side(theirs)).is_some() || in_pairs.is_some_and(|(a, b)| a != b)
            }
            (Origin::Stored(side, one), Origin::Stored(theirs, other)) => {
                side == theirs && one.group() != other.group()
            }
            _ => false,
        })
    }

    fn differ(&self, a: usize, b: usize) -> bool {
        self.any(a, b, |one, other| self.survey.relation(one.min(other), one.max(other)) == Relation::Differ)
    }

    /// The pairs with this relation, in the order of their addresses.
    fn pairs(&self, relation: Relation) -> Vec<(usize, usize)> {
        let found = self.relations.iter().filter(|(_, found)| **found == relation);
        let ordered =
            |(a, b): (usize, usize)| if self.heard(a).origin < self.heard(b).origin { (a, b) } else { (b, a) };
        let mut pairs: Vec<(usize, usize)> = found.map(|(pair, _)| ordered(*pair)).collect();
        pairs.sort_by_key(|&(a, b)| (self.heard(a).origin, self.heard(b).origin));
        pairs
    }

    /// Joins two sets if nothing speaks against it. Returns whether they are one now.
    fn try_join(&mut self, a: usize, b: usize) -> bool {
        if self.set_of[a] != self.set_of[b] && !self.named_apart(a, b) && !self.differ(a, b) {
            self.join(a, b);
        }
        self.set_of[a] == self.set_of[b]
    }

    /// Returns the pairs with so few equal messages that all other evidence comes first.
    fn join_by_contents(&mut self, channels: &mut Channels) -> Vec<(usize, usize)> {
        /// Different channels can begin their day with the same few messages, or have equal heartbeats at equal numbers.
        const EQUAL_MIN: u64 = 4;

        let (copies, doubtful): (Vec<_>, Vec<_>) =
            self.pairs(Relation::Copies).into_iter().partition(|&(a, b)| self.survey.equal_messages(a, b) >= EQUAL_MIN);
        copies.into_iter().for_each(|(a, b)| self.join_copies(a, b, channels));

        // Channels at almost the same number have some turns by chance, so the best partners come first.
        let mut first_copies = self.pairs(Relation::FirstCopies);
        first_copies.sort_by_key(|&(a, b)| std::cmp::Reverse(self.survey.turns(a, b)));
        for (a, b) in first_copies {
            self.join_first_copies(a, b, channels);
        }
        doubtful
    }

    fn join_copies(&mut self, a: usize, b: usize, channels: &mut Channels) {
        let is_unicast = |at: usize| self.heard(at).origin.group().is_some_and(|to| !to.ip().is_multicast());
        let has_answers = is_unicast(a) || is_unicast(b);
        channels.has_parts |= self.try_join(a, b) && has_answers;
    }

    /// One equal message does not make a copy of a group that may have first copies. Its message would be dropped.
    fn join_doubtful_copies(&mut self, pairs: Vec<(usize, usize)>, channels: &mut Channels) {
        let with_turns = [Relation::FirstCopies, Relation::Handover].into_iter().flat_map(|own| self.pairs(own));
        let with_turns = BTreeSet::from_iter(with_turns.flat_map(|(a, b)| [a, b]));

        for (a, b) in pairs {
            let may_have_first_copies = with_turns.contains(&a) || with_turns.contains(&b);
            if !may_have_first_copies || self.survey.equal_messages(a, b) > 1 {
                self.join_copies(a, b, channels);
            }
        }
    }

    fn join_first_copies(&mut self, a: usize, b: usize, channels: &mut Channels) {
        let groups = [a, b].map(|at| self.heard(at).origin.group());
        if let (true, [Some(a), Some(b)]) = (self.try_join(a, b), groups) {
            channels.has_parts = true;
            channels.first_copies.extend([a, b]);
        }
    }

    /// Quiet channels can be at almost the same number. So a single handover joins only two groups that have no other partner,
    /// and that the store does not know as two channels.
    fn join_by_handover(&mut self, channels: &mut Channels) {
        let pairs = self.pairs(Relation::Handover);
        let is_alone = Vec::from_iter(self.set_of.iter().map(|&set| self.members[set].len() == 1));

        // A group that has its other side already is no rival.
        let mut partners = vec![0; self.set_of.len()];
        for &(a, b) in pairs.iter().filter(|&&(a, b)| is_alone[a] && is_alone[b]) {
            partners[a] += 1;
            partners[b] += 1;
        }

        for (a, b) in pairs {
            let is_single = |at: usize| is_alone[at] && partners[at] == 1;
            let are_known = self.owner(a).and(self.owner(b)).is_some();
            if self.set_of[a] == self.set_of[b] || (is_single(a) && is_single(b) && !are_known) {
                self.join_first_copies(a, b, channels);
            }
        }
    }

    /// Whether only groups or contents can match an origin. The keys of two stores can differ, and only IEX-TP names its channel.
    fn needs_proof(&self, at: usize) -> bool {
        matches!(self.heard(at).origin, Origin::Stored(_, session) if session.protocol != Protocol::IexTp)
    }

    /// Without common samples, a session's name joins two groups if their numbers agree with it.
    fn join_by_numbers(&mut self, by_group: bool, channels: &mut Channels) {
        for (a, b) in self.pairs(Relation::Unknown) {
            let (one, other) = (self.heard(a), self.heard(b));
            let fits = match (one.origin, other.origin) {
                _ if self.needs_proof(a) || self.needs_proof(b) => false,
                (Origin::Stored(_, one), Origin::Stored(_, other)) => one == other,
                _ => !by_group && one.may_be_one_with(other),
            };
            channels.has_parts |= fits && self.try_join(a, b);
        }
        let is_part = |a: usize, b: usize| {
            a < b && self.heard(a).shares_session(self.heard(b)) && self.survey.relation(a, b) == Relation::Unknown
        };
        channels.has_parts |= self.members.iter().filter_map(|set| set.first()).any(|&at| self.any(at, at, is_part));
    }

    /// Joins two new groups without messages that rest at the same number in the middle of a numbering.
    /// As two channels of a store, neither would match the one channel that their later messages show.
    fn join_by_heartbeats(&mut self) {
        /// Different channels can rest at the same low number, after the same opening messages.
        const NUMBER_MIN: u64 = 1_000;

        let mut resting = BTreeMap::<_, Vec<usize>>::new();
        for at in self.members.concat() {
            if let Some(group) = self.heard(at).origin.group()
                && let Some((session, next)) = self.heard(at).resting_at()
                && next >= NUMBER_MIN
                && self.named.known.owner(session.protocol, &group).is_none()
            {
                resting.entry((session, next)).or_default().push(at);
            }
        }

        for origins in resting.into_values() {
            if let [a, b] = origins[..] {
                self.try_join(a, b);
            }
        }
    }

    /// Pairs the channels that only side A has with those that only side B has, in the order of their addresses. If they are no
    /// copies, the arbiter names them. If it has nothing to compare, they stay apart.
    fn join_sides(&mut self, by_group: bool, channels: &mut Channels) {
        let sides = |set: &[usize]| set.iter().fold(0, |sides, &at| sides | self.heard(at).sides);
        let sets = self.sorted();
        let only = |side: u8| sets.iter().filter(|set| sides(set) == side).map(|set| set[0]).collect::<Vec<usize>>();
        let (of_a, mut of_b) = (only(1), only(2));
        let some_match = sets.iter().any(|set| sides(set) & 3 == 3);
        if by_group && of_a.len() != of_b.len() {
            return;
        }
        for a in of_a {
            let fits = |&b: &usize| {
                let may_be_one = self.any(a, b, |one, other| self.heard(one).may_be_one_with(self.heard(other)));
                self.any(a, b, |one, other| self.heard(one).shares_session(self.heard(other)))
                    && !self.named_apart(a, b)
                    && (!some_match || (may_be_one && !self.differ(a, b)))
            };
            let Some(b) = of_b.iter().position(fits).map(|at| of_b.remove(at)) else { continue };
            if self.differ(a, b) || !self.is_unproved(a, b) {
                self.join(a, b);
            } else {
                let (a, b) = (self.name(a), self.name(b));
                channels
                    .unproved
                    .push(format!("no group or message shows that {a} (side A) and {b} (side B) are one channel"));
            }
        }
    }

    /// Whether two sets without common samples could put two channels into one stream unnoticed.
    fn is_unproved(&self, a: usize, b: usize) -> bool {
        let both =
            |test: fn(&Heard, &Heard) -> bool| self.any(a, b, |one, other| test(self.heard(one), self.heard(other)));
        let is_named = self.heard(a).sessions().all(|session| session.protocol == Protocol::IexTp);
        let is_far = both(|one, other| one.has_messages() && other.has_messages()) && !both(Heard::may_be_one_with);
        self.needs_proof(a) || self.needs_proof(b) || (is_far && !is_named)
    }

    /// The sets in the order of their lowest address.
    fn sorted(&self) -> Vec<Vec<usize>> {
        let mut sets: Vec<Vec<usize>> = self.members.iter().filter(|set| !set.is_empty()).cloned().collect();
        sets.sort_by_key(|set| self.heard(set[0]).origin);
        sets
    }

    /// The place that a store or a list of groups gives to a set.
    fn given_place(&self, set: &[usize]) -> Option<u16> {
        set.iter().find_map(|&at| match self.heard(at).origin {
            Origin::Stored(_, session) => Some(session.group()),
            Origin::Group(group) => self.named.places.iter().find(|(to, _)| *to == group).map(|(_, place)| *place),
        })
    }

    /// Each set gets the lowest place with which its keys are unique.
    fn place(&self, by_group: bool, channels: &mut Channels) {
        let mut sets = self.sorted();
        sets.sort_by_key(|set| self.given_place(set).is_none());
        let mut placed: Vec<(usize, u16)> = Vec::new();
        for set in sets {
            let given = self.given_place(&set);
            let is_silent = |at: usize| self.members[self.set_of[at]].iter().all(|&at| self.heard(at).is_silent());
            let collides = |other: usize| {
                (by_group && given.is_none())
                    || (is_silent(set[0]) && is_silent(other))
                    || self.any(set[0], other, |one, other| self.heard(one).shares_session(self.heard(other)))
            };
            let mut taken: Vec<u16> = placed.iter().filter(|(other, _)| collides(*other)).map(|(_, at)| *at).collect();
            // A listed channel keeps its place, also if this input lacks it.
            taken.extend(self.named.places.iter().filter(|_| by_group && given.is_none()).map(|(_, place)| place));
            taken.sort_unstable();
            let number = given.into_iter().chain(0..u16::MAX).find(|at| taken.binary_search(at).is_err()).unwrap_or(0);
            placed.push((set[0], number));
            channels.reserve(number);
            channels
                .by_origin
                .extend(set.iter().map(|&at| (self.heard(at).origin, Channel { number, is_resent: false })));
        }
    }

    /// The place of the one channel that has the sessions and the numbers of a group of resent packets.
    fn place_of_resent(&self, group: SocketAddr, channels: &Channels) -> Result<u16, String> {
        let Some(resent) = self.find(group).map(|at| self.heard(at)).filter(|heard| !heard.is_silent()) else {
            return Ok(0);
        };
        let tests: [fn(&Heard, &Heard) -> bool; 2] = [Heard::shares_session, Heard::lies_in];
        for test in tests {
            let fitting = self.members.iter().flatten().map(|&at| self.heard(at)).filter(|heard| test(resent, heard));
            let mut numbers =
                fitting.filter_map(|heard| channels.by_origin.get(&heard.origin)).map(|channel| channel.number);
            if let Some(number) = numbers.next().filter(|&number| numbers.all(|other| other == number)) {
                return Ok(number);
            }
        }
        Err(format!("--resent {group}: its packets fit no channel, or several: write --resent {group}=GROUP:PORT"))
    }

    /// Names each group that has a few numbers of another channel, and nothing that contradicts it.
    fn name_possible_resent(&self, notes: &mut Vec<String>) {
        let both_ways = [Relation::Unknown, Relation::Copies]
            .into_iter()
            .flat_map(|relation| self.pairs(relation))
            .flat_map(|(a, b)| [(a, b), (b, a)]);
        let mut named = Vec::new();
        // One of only two groups is a side, however much it has lost.
        for (few, many) in both_ways.filter(|&(few, _)| self.members[self.set_of[few]].len() != 2) {
            let (few, many) = (self.heard(few), self.heard(many));
            if let (Some(group), Some(channel)) = (few.origin.group(), many.origin.group())
                && few.is_sparse()
                && self.named.side(group).is_none()
                && few.lies_in(many)
                && !named.contains(&group)
            {
                named.push(group);
                let remedy = format!("if it has resent packets, give --resent {group}={channel}");
                notes.push(format!("{group} has a few of the numbers of {channel}: {remedy}"));
            }
        }
    }
}
