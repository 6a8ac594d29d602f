//! Gives each configured channel the key that it has in its store. `run` and `check --here` both use it.
//!
//! A stream's key has no feed's name. So a store numbers the channels of all its feeds together, and each number belongs to one feed.

mod owners;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use sluice_base::wire::framing::segment::Protocol;
use sluice_capture::file_worker::claims::{Claims, FeedClaims, Record};
use sluice_capture::plan::channels::{AllChannels, FeedChannels, of_config};
use sluice_feed::channels::known::{GroupSet, Known, KnownChannel, Numbered};
use sluice_runtime::config::{Config, Finding, Store};
use sluice_store::read::known_channels;
use sluice_store::streams::channels;

use self::owners::Owners;
use crate::appliance::exit::Failure;

/// The channels of a start.
pub struct ChannelKeys {
    pub feeds: AllChannels,
    pub warnings: Vec<Finding>,
    /// The stores whose channels change, with the new ones.
    changed: Vec<(PathBuf, Vec<KnownChannel>)>,
}

impl ChannelKeys {
    /// Reads the stores. Changes nothing.
    pub fn find(config: &Config) -> Result<ChannelKeys, Failure> {
        let feeds = of_config(config).map_err(Failure::usage)?;
        let mut keys = ChannelKeys { feeds, warnings: Vec::new(), changed: Vec::new() };
        config.stores.iter().try_for_each(|store| keys.continue_in(config, store)).map_err(Failure::host)?;
        Ok(keys)
    }

    fn continue_in(&mut self, config: &Config, store: &Store) -> Result<(), String> {
        let writers = config.feeds.iter().filter(|feed| feed.store.as_ref() == Some(&store.name));
        let names: Vec<&str> = writers.map(|feed| feed.name.as_str()).collect();
        let recorded = channels::recorded(&store.path).map_err(|error| error.to_string())?;

        // A capture loses packets while it starts. So it reads the segments only if the file cannot decide.
        let is_unchanged = names.iter().all(|name| is_recorded(name, &self.feeds[*name], &recorded));
        let before = match is_unchanged && !has_shared_number(&recorded, &names) {
            true => Known { channels: recorded.clone(), ..Known::default() },
            false => known_channels::known(&store.path).map_err(|error| error.to_string())?,
        };
        let mut owners = Owners::new(&before, names.iter().map(|name| (*name, &self.feeds[*name])).collect());
        self.warnings.extend(owners.end_sharing());
        let mut resting = owners.kept();
        let mut of_feeds = Vec::from_iter(names.iter().map(|name| (*name, owners.known_to(name))));
        let sessions = owners.sessions();

        // The feeds with lists come first, because the others get their numbers only when they run.
        of_feeds.sort_by_key(|(name, _)| !self.feeds[*name].is_listed);
        let mut listed = Vec::new();
        for (name, mut known) in of_feeds {
            known.others.extend_from_slice(&listed);
            let (feed, key) = (self.feeds.get_mut(name).expect("it has every feed"), format!("feed \"{name}\""));
            let numbered = feed.continue_in(&known).map_err(|error| format!("{key}: {error}"))?;

            let continued = || numbered.iter().flat_map(|numbered| &numbered.continues);
            resting.retain(|old| continued().all(|&at| known.channels[at] != *old));
            listed.extend(as_known(name, feed, &known, &numbered));
            let warnings = numbered.into_iter().filter_map(|numbered| numbered.warning);
            self.warnings.extend(warnings.map(|what| Finding { key: key.clone(), what }));
        }
        resting.extend(listed);

        let protocols = BTreeSet::from_iter(names.iter().map(|name| self.feeds[*name].protocol));
        for protocol in protocols {
            let feeds = Vec::from_iter(names.iter().copied().filter(|name| self.feeds[*name].protocol == protocol));
            let unlisted = feeds.iter().filter(|name| feeds.len() > 1 && !self.feeds[**name].is_listed);
            let waiting = Vec::from_iter(unlisted.map(|name| (*name).to_owned()));
            let claims = Arc::new(Mutex::new(Claims {
                numbers: feeds_of_numbers(&resting, protocol, &feeds),
                sessions: sessions.clone(),
                waiting: waiting.clone(),
                messages: before.messages.clone(),
                record: record_claim(store.path.clone(), protocol),
            }));
            for name in waiting {
                let feed = self.feeds.get_mut(&name).expect("it has every feed");
                feed.claims = Some(FeedClaims::new(&name, protocol, Arc::clone(&claims)));
            }
        }

        if resting != recorded {
            self.changed.push((store.path.clone(), resting));
        }
        Ok(())
    }

    /// Writes the channels into the stores, which must be open. A full disk does not stop the start: the records have groups too.
    pub fn record(&self) {
        self.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        for error in self.changed.iter().filter_map(|(store, all)| channels::record(store, all).err()) {
            tracing::warn!("the channels are not recorded until the next start: {error}");
        }
    }
}

fn is_recorded(name: &str, feed: &FeedChannels, recorded: &[KnownChannel]) -> bool {
    let own = || recorded.iter().filter(|known| known.feed == name && known.protocol == feed.protocol.name());
    let has = |groups: GroupSet| own().any(|known| known.groups == groups);
    feed.is_listed && feed.listed.iter().all(|channel| has(channel.group_set()))
}

/// Whether an earlier release has given one number to two of these feeds.
fn has_shared_number(recorded: &[KnownChannel], names: &[&str]) -> bool {
    let mut feeds = BTreeMap::new();
    let mut configured = recorded.iter().filter(|known| names.contains(&known.feed.as_str()));
    configured.any(|known| *feeds.entry((&known.protocol, known.number)).or_insert(&known.feed) != &known.feed)
}

/// Each number of a protocol that is in use, with those of `feeds` that have it.
fn feeds_of_numbers(channels: &[KnownChannel], protocol: Protocol, feeds: &[&str]) -> BTreeMap<u16, BTreeSet<String>> {
    let mut numbers = BTreeMap::<u16, BTreeSet<String>>::new();
    for known in channels.iter().filter(|known| known.protocol == protocol.name()) {
        let feed = feeds.contains(&known.feed.as_str()).then(|| known.feed.clone());
        numbers.entry(known.number).or_default().extend(feed);
    }
    numbers
}

/// Adds a line without groups for each number that a feed without lists takes. The records of its streams have the groups.
fn record_claim(store: PathBuf, protocol: Protocol) -> Record {
    Box::new(move |feed, number| {
        let claimed =
            KnownChannel { feed: feed.into(), protocol: protocol.name().into(), number, ..KnownChannel::default() };
        let written = channels::recorded(&store).and_then(|mut all| {
            all.push(claimed);
            channels::record(&store, &all)
        });
        if let Err(error) = written {
            tracing::warn!("a channel of feed \"{feed}\" is not recorded until the next start: {error}");
        }
    })
}

/// The channels of a feed as its store knows them from now on.
fn as_known(name: &str, feed: &FeedChannels, known: &Known, numbered: &[Numbered]) -> Vec<KnownChannel> {
    let configured: GroupSet = feed.listed.iter().flat_map(|channel| channel.groups).flatten().collect();
    let channels = feed.listed.iter().zip(numbered).map(|(channel, numbered)| {
        let earlier = numbered.continues.iter().flat_map(|&at| known.channels[at].all_groups());
        KnownChannel {
            feed: name.into(),
            protocol: feed.protocol.name().into(),
            number: channel.number,
            groups: channel.group_set(),
            former: earlier.filter(|group| !configured.contains(group)).copied().collect(),
        }
    });
    channels.collect()
}
