//! Tells the manifest of each store which channels are configured, and when their packets came. Runs on the control thread.

use std::sync::{Arc, Mutex};

use crate::capture::plan::channels::{AllChannels, ListedChannel};
use crate::capture::queue_worker::heard::Heard;
use crate::config::{Config, Feed, Span};
use crate::store::coverage::{Notes, Watched};
use crate::store::plan::StoreView;
use crate::store::streams::groups::SideGroups;
use crate::units::NANOS_PER_SECOND;

/// Most feeds send a heartbeat each second. A feed with slower ones has a longer `side_timeout`, which then counts.
const SILENT_AFTER_NS_MIN: i64 = 10 * NANOS_PER_SECOND;

/// The live feeds that have a store.
pub struct ChannelWatch(Mutex<Vec<WatchedFeed>>);

struct WatchedFeed {
    channels: Vec<WatchedChannel>,
    last_ns: Option<i64>,
    silent_after_ns: i64,
}

struct WatchedChannel {
    groups: String,
    notes: Arc<Notes>,
    /// Each of its groups on each queue, with the time of the last packet at the last check.
    heard: Vec<(Arc<Heard>, i64)>,
    packets: Option<(i64, i64)>,
}

impl ChannelWatch {
    /// `stores` has the written parts of each store first, in their order.
    pub fn new(config: &Config, channels: &AllChannels, stores: &[Arc<StoreView>]) -> ChannelWatch {
        let of_feed = |feed: &Feed| {
            let parts: Vec<_> = stores.iter().filter(|part| Some(part.name()) == feed.store.as_deref()).collect();
            let channel = |listed: &ListedChannel| WatchedChannel {
                groups: SideGroups(listed.groups).to_string(),
                notes: parts[listed.part].notes.clone(),
                heard: listed.heard.iter().flatten().map(|heard| (heard.clone(), 0)).collect(),
                packets: None,
            };
            WatchedFeed {
                channels: channels[&feed.name].listed.iter().map(channel).collect(),
                last_ns: None,
                silent_after_ns: feed.side_timeout().map_or(0, Span::nanos).max(SILENT_AFTER_NS_MIN),
            }
        };
        let live = config.feeds.iter().filter(|feed| feed.store.is_some() && !feed.is_files());
        ChannelWatch(Mutex::new(live.map(of_feed).collect()))
    }

    pub fn tell(&self) {
        for feed in self.0.lock().expect("no thread panics while it holds this lock").iter_mut() {
            feed.last_ns = feed.channels.iter_mut().filter_map(WatchedChannel::update).max().or(feed.last_ns);
            let (feed_last_ns, silent_after_ns) = (feed.last_ns, feed.silent_after_ns);
            for WatchedChannel { groups, notes, packets, .. } in &feed.channels {
                notes.watch(groups, Watched { packets: *packets, feed_last_ns, silent_after_ns });
            }
        }
    }
}

impl WatchedChannel {
    /// The time of its last packet, if one came since the last check. Older times do not count: the clock can step back.
    fn update(&mut self) -> Option<i64> {
        let new = self.heard.iter_mut().filter_map(|(heard, checked_ns)| {
            heard.times().filter(|&(_, last_ns)| std::mem::replace(checked_ns, last_ns) != last_ns)
        });
        let (first_ns, last_ns) = new.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
        self.packets = Some((self.packets.map_or(first_ns, |(first_ns, _)| first_ns), last_ns));
        Some(last_ns)
    }
}
