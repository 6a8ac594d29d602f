//! Decides which feed may continue each channel of a store.

use std::collections::{BTreeMap, BTreeSet};

use sluice_base::wire::framing::segment::SessionKey;
use sluice_capture::plan::channels::FeedChannels;
use sluice_feed::channels::known::{Known, KnownChannel};
use sluice_runtime::config::Finding;
use sluice_store::session_key;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    /// The index of a configured feed.
    Feed(usize),
    /// No configured feed owns the channel: it comes from an import, or its feed was removed.
    NoFeed,
    /// Its feed has left its number to another one, and needs a new number.
    GivenUp,
}

/// The stored channels of a store, and its configured feeds.
pub(super) struct Owners<'a> {
    stored: &'a Known,
    /// With their names, in the order of the configuration.
    feeds: Vec<(&'a str, &'a FeedChannels)>,
    /// For each stored channel.
    owners: Vec<Owner>,
}

impl<'a> Owners<'a> {
    pub(super) fn new(stored: &'a Known, feeds: Vec<(&'a str, &'a FeedChannels)>) -> Owners<'a> {
        let by_name = |known: &KnownChannel| feeds.iter().position(|(name, _)| *name == known.feed);
        let owners = stored.channels.iter().map(|known| by_name(known).map_or(Owner::NoFeed, Owner::Feed)).collect();
        let mut all = Owners { stored, feeds, owners };

        // A feed that is no longer configured may have been renamed. Its channels count more than those of imports.
        let mut open = Vec::from_iter((0..stored.channels.len()).filter(|&at| all.owners[at] == Owner::NoFeed));
        open.sort_by_key(|&at| stored.channels[at].feed.is_empty());
        for at in open {
            let known = &stored.channels[at];
            all.owners[at] = all.by_claim(known).or_else(|| all.by_groups(known)).map_or(Owner::NoFeed, Owner::Feed);
        }
        all
    }

    fn channels_of(&self, feed: usize) -> impl Iterator<Item = &'a KnownChannel> {
        let all = self.stored.channels.iter().zip(&self.owners);
        all.filter(move |(_, owner)| **owner == Owner::Feed(feed)).map(|(known, _)| known)
    }

    /// The only feed that has claimed the number of a channel. A feed without lists records its numbers, but not its groups.
    fn by_claim(&self, known: &KnownChannel) -> Option<usize> {
        let lines = self.stored.channels.iter().filter(|line| !line.feed.is_empty() && has_same_number(line, known));
        let lines = Vec::from_iter(lines);
        let name = &lines.iter().find(|line| line.all_groups().next().is_none())?.feed;

        let is_only_feed = lines.iter().all(|line| line.feed == *name);
        self.feeds.iter().position(|(own, _)| is_only_feed && own == name)
    }

    /// The first feed that lists a group of a channel, and does not have that group from elsewhere.
    fn by_groups(&self, known: &KnownChannel) -> Option<usize> {
        let is_rival = |own: &KnownChannel| {
            own.feed != known.feed
                && own.protocol == known.protocol
                && own.all_groups().any(|group| known.all_groups().any(|other| other == group))
        };
        (0..self.feeds.len())
            .find(|&feed| self.feeds[feed].1.has_group_of(known) && !self.channels_of(feed).any(is_rival))
    }

    /// The sessions that the store has from the groups of a channel, under its number.
    fn sessions_of(&self, known: &'a KnownChannel) -> impl Iterator<Item = SessionKey> {
        let messages = self.stored.messages.iter();
        let sessions =
            messages.flat_map(move |messages| known.all_groups().flat_map(move |to| messages.sessions_on(to)));
        sessions.copied().filter(move |own| own.protocol.name() == known.protocol && own.group() == known.number)
    }

    /// Earlier releases numbered each feed by itself. Feeds keep a common number only if each has stored sessions of its own under it.
    /// Of those that have written the same stream, the first one keeps it. Returns a warning for each other one.
    pub(super) fn end_sharing(&mut self) -> Vec<Finding> {
        let mut numbers = BTreeMap::<(&str, u16), BTreeMap<usize, BTreeSet<SessionKey>>>::new();
        for feed in (0..self.feeds.len()).filter(|&feed| self.feeds[feed].1.is_listed) {
            for known in self.channels_of(feed).filter(|known| known.protocol == self.feeds[feed].1.protocol.name()) {
                let feeds = numbers.entry((&known.protocol, known.number)).or_default();
                feeds.entry(feed).or_default().extend(self.sessions_of(known));
            }
        }

        let mut warnings = Vec::new();
        for (number, feeds) in numbers.into_iter().filter(|(_, feeds)| feeds.len() > 1) {
            let is_unused = feeds.values().all(BTreeSet::is_empty);
            let mut kept = BTreeMap::<SessionKey, usize>::new();
            for (place, (feed, sessions)) in feeds.into_iter().enumerate() {
                if let Some((session, first)) = kept.iter().find(|(session, _)| sessions.contains(session)) {
                    let (stream, first) = (session_key(session), self.feeds[*first].0);
                    let what = format!(
                        "its stored messages are mixed with those of feed \"{first}\" in the stream {stream}; \
                         from now on it has its own streams"
                    );
                    warnings.push(Finding { key: format!("feed \"{}\"", self.feeds[feed].0), what });
                } else if !sessions.is_empty() || (is_unused && place == 0) {
                    kept.extend(sessions.into_iter().map(|session| (session, feed)));
                    continue;
                }
                self.give_up(feed, number);
            }
        }
        warnings
    }

    fn give_up(&mut self, feed: usize, number: (&str, u16)) {
        for (known, owner) in self.stored.channels.iter().zip(&mut self.owners) {
            if *owner == Owner::Feed(feed) && (known.protocol.as_str(), known.number) == number {
                *owner = Owner::GivenUp;
            }
        }
    }

    /// The stored channels that stay in the store's file.
    pub(super) fn kept(&self) -> Vec<KnownChannel> {
        let all = self.stored.channels.iter().zip(&self.owners);
        all.filter(|(_, owner)| **owner != Owner::GivenUp).map(|(known, _)| known.clone()).collect()
    }

    /// The name of the feed of each stored session that has one.
    pub(super) fn sessions(&self) -> BTreeMap<SessionKey, String> {
        let mut sessions = BTreeMap::new();
        for (feed, (name, _)) in self.feeds.iter().enumerate() {
            let own = self.channels_of(feed).flat_map(|known| self.sessions_of(known));
            sessions.extend(own.map(|session| (session, (*name).to_owned())));
        }
        sessions
    }

    /// The store as one feed sees it: the channels that it may continue, and all others.
    pub(super) fn known_to(&self, name: &str) -> Known {
        let feed = self.feeds.iter().position(|(own, _)| *own == name).expect("it has every feed");
        let own = self.feeds[feed].1;
        let is_alone = self.feeds.iter().filter(|(_, other)| other.protocol == own.protocol).count() == 1;
        let has_claims = self.channels_of(feed).any(|known| known.feed == name && known.groups.is_empty());

        let may_take = |known: &KnownChannel| match own.is_listed {
            true => known.feed.is_empty() && (is_alone || known.all_groups().next().is_none()),
            // Its groups are unknown, so only its recorded numbers show that it is not a removed feed under a new name.
            false => {
                !has_claims
                    || !self.stored.channels.iter().any(|line| !line.feed.is_empty() && has_same_number(line, known))
            }
        };

        let mut known = Known { messages: self.stored.messages.clone(), ..Known::default() };
        for (channel, owner) in self.stored.channels.iter().zip(&self.owners) {
            let is_own = *owner == Owner::Feed(feed) || (*owner == Owner::NoFeed && may_take(channel));
            if is_own { &mut known.channels } else { &mut known.others }.push(channel.clone());
        }
        known
    }
}

fn has_same_number(one: &KnownChannel, other: &KnownChannel) -> bool {
    (one.number, &one.protocol) == (other.number, &other.protocol)
}
