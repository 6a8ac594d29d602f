//! Checks the groups of the live feeds, and gives the state of each channel to its store's manifest. Runs on the control thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use sluice_capture::groups::{ChannelState, GroupWatch};
use sluice_capture::plan::channels::{AllChannels, ListedChannel};
use sluice_runtime::config::{Config, Feed, Record};
use sluice_store::coverage::{Expected, Notes, Watched};
use sluice_store::plan::StoreView;
use sluice_store::streams::groups::SideGroups;

/// The live feeds.
pub struct ChannelWatch(Vec<WatchedFeed>);

struct WatchedFeed {
    groups: Arc<GroupWatch>,
    /// Each channel's name and manifest. Empty without a store.
    stored: Vec<(String, Arc<Notes>)>,
}

impl ChannelWatch {
    /// `stores` has the written parts of each store first, in their order.
    pub fn new(config: &Config, channels: &AllChannels, stores: &[Arc<StoreView>]) -> ChannelWatch {
        let of_feed = |feed: &Feed| {
            let parts: Vec<_> = stores.iter().filter(|part| Some(part.name()) == feed.store.as_deref()).collect();
            if feed.record != Record::Merged {
                parts.iter().for_each(|part| part.notes.stores_raw_frames(&feed.name, feed.record != Record::Raw));
            }

            let stored = |listed: &ListedChannel| {
                let name = SideGroups(listed.groups).to_string();
                let notes = parts.get(listed.part)?.notes.clone();
                let is_quiet = listed.groups.iter().flatten().any(|&group| feed.is_quiet(group));
                notes.expect(
                    &name,
                    Expected { hours: feed.hours.as_ref(), timeout_ns: feed.silent_after_ns(), is_quiet },
                );
                notes.expect_protocol(&name, channels[&feed.name].protocol);
                Some((name, notes))
            };
            let channels = &channels[&feed.name];
            WatchedFeed {
                groups: Arc::new(GroupWatch::new(feed, channels)),
                stored: channels.listed.iter().map_while(stored).collect(),
            }
        };
        ChannelWatch(config.feeds.iter().filter(|feed| !feed.is_files()).map(of_feed).collect())
    }

    pub fn groups(&self) -> Vec<Arc<GroupWatch>> {
        self.0.iter().map(|feed| feed.groups.clone()).collect()
    }

    /// Notes the packets that were kept with a wrong checksum. Each call can add a record to each part, so call it once a second.
    pub fn tell_damaged(&self) {
        for feed in &self.0 {
            let damaged = feed.groups.take_damaged();
            let mut stored: Vec<_> =
                damaged.iter().filter_map(|kept| Some((&feed.stored.get(kept.channel)?.1, kept))).collect();
            stored.sort_by_key(|(notes, _)| Arc::as_ptr(notes));
            for part in stored.chunk_by(|a, b| Arc::ptr_eq(a.0, b.0)) {
                let (notes, first) = part[0];
                let times =
                    part.iter().fold(first.times, |all, (_, kept)| (all.0.min(kept.times.0), all.1.max(kept.times.1)));
                notes.kept_damaged(part.iter().map(|(_, kept)| kept.packets).sum(), times);
            }
        }
    }

    pub fn tell(&self) {
        // Two feeds can have the same groups, and a manifest has one state for these. The one that is further behind counts.
        let progress = |watched: &Watched| (!watched.is_silent, watched.packets.map(|(_, last_ns)| last_ns));
        let mut states = BTreeMap::new();
        for feed in &self.0 {
            let (channels, feed_last_ns) = feed.groups.check();
            for ((name, notes), ChannelState { packets, is_silent, doubt, .. }) in feed.stored.iter().zip(channels) {
                let is_silent = is_silent || doubt.is_some_and(|doubt| doubt.is_due);
                let refused = doubt.map(|doubt| (doubt.cause, doubt.last_ns));
                let watched = Watched { packets, feed_last_ns, is_silent, refused };

                let (_, state) = states.entry((Arc::as_ptr(notes), name)).or_insert((notes, watched));
                *state = std::cmp::min_by_key(*state, watched, progress);
            }
        }

        for ((_, name), (notes, watched)) in states {
            notes.watch(name, watched);
        }
    }
}
