//! Gives each configured channel the key that it has in its store. `run` and `check --here` both use it.

use std::path::PathBuf;

use crate::appliance::exit::Failure;
use crate::capture::plan::channels::{AllChannels, FeedChannels, of_config};
use crate::config::{Config, Finding, Store};
use crate::feed::channels::known::{GroupSet, Known, KnownChannel, Numbered};
use crate::store::read::known_channels;
use crate::store::streams::channels;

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
        let names: Vec<&String> = writers.map(|feed| &feed.name).collect();
        let recorded = channels::recorded(&store.path).map_err(|error| error.to_string())?;
        // A capture loses packets while it starts. So only a start with other channels reads the segments.
        let before = match names.iter().all(|name| is_recorded(name, &self.feeds[*name], &recorded)) {
            true => Known { channels: recorded.clone(), ..Known::default() },
            false => known_channels::known(&store.path).map_err(|error| error.to_string())?,
        };
        let (mut resting, mut listed) = (before.channels.clone(), Vec::new());
        for &name in &names {
            // A feed that is no longer configured may have been renamed.
            let may_be_own = |known: &KnownChannel| known.feed == *name || !names.contains(&&known.feed);
            let (channels, mut others): (Vec<_>, Vec<_>) = before.channels.iter().cloned().partition(may_be_own);
            if !before.channels.is_empty() {
                others.extend_from_slice(&listed);
            }
            let known = Known { channels, others, messages: before.messages.clone() };
            let (feed, key) = (self.feeds.get_mut(name).expect("it has every feed"), format!("feed \"{name}\""));
            let numbered = feed.continue_in(&known).map_err(|error| format!("{key}: {error}"))?;
            let continued = || numbered.iter().flat_map(|numbered| &numbered.continues);
            resting.retain(|old| continued().all(|&at| known.channels[at] != *old));
            listed.extend(as_known(name, feed, &known, &numbered));
            let warnings = numbered.into_iter().filter_map(|numbered| numbered.warning);
            self.warnings.extend(warnings.map(|what| Finding { key: key.clone(), what }));
        }
        resting.extend(listed);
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
