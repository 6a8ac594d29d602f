//! A feed on several cores. Each core runs a *part*: an ordinary feed with some of the groups, its own store and its own ring.

use std::path::PathBuf;

use sluice_base::wire::parts::{ring_name, store_name};

use crate::config::capture::{Feed, Store};
use crate::config::root::Config;
use crate::values::Bytes;

/// The most cores of a feed.
pub(crate) const CORES_MAX: usize = 64;
/// The least items of a link from a queue to a part: four batches.
const PART_LINK_MIN: u32 = 256;

impl Feed {
    /// The cores with an arbiter of the feed, by part.
    pub fn arbiter_cores(&self) -> &[String] {
        if self.core.is_empty() && !self.cores.is_empty() { &self.cores } else { std::slice::from_ref(&self.core) }
    }

    /// The part that takes the group at this position of a side's list.
    pub fn part_of(&self, group_place: usize) -> usize {
        group_place % self.cores.len().max(1)
    }

    /// Its number, if it is a part from [`Config::in_parts`].
    pub fn part(&self) -> Option<usize> {
        self.cores.iter().position(|core| *core == self.core)
    }

    /// The most groups that one arbiter takes of a side.
    pub(in crate::config) fn groups_of_an_arbiter(&self) -> usize {
        self.sides.iter().map(|side| side.groups.len()).max().unwrap_or(0).div_ceil(self.cores.len().max(1))
    }

    /// Items of a link from a queue to an arbiter. The parts share `link`, so a queue needs no more frames than for one core.
    pub fn queue_link(&self) -> u32 {
        (self.link / self.cores.len().max(1) as u32).max(PART_LINK_MIN).min(self.link)
    }

    /// The files of its rings, by part. With `publish_core` there is one, and only the first part names it in `publish`.
    pub fn ring_files(&self) -> Vec<PathBuf> {
        match (&self.publish, self.arbiter_cores().len()) {
            (None, _) => Vec::new(),
            (Some(path), parts) if parts == 1 || self.publish_core.is_some() => vec![path.clone()],
            (Some(path), parts) => (0..parts).map(|part| path.join(ring_name(part, parts))).collect(),
        }
    }

    fn parts(&self) -> Vec<Feed> {
        let (cores, rings) = (self.arbiter_cores(), self.ring_files());
        if cores.len() == 1 {
            return vec![self.clone()];
        }
        let part = |(part, core): (usize, &String)| Feed {
            core: core.clone(),
            store: self.store.as_ref().map(|store| format!("{store}/{}", store_name(part))),
            publish: rings.get(part).cloned(),
            unplaced_rate: Bytes(self.unplaced_rate.0.div_ceil(cores.len() as u64)),
            ..self.clone()
        };
        cores.iter().enumerate().map(part).collect()
    }
}

impl Store {
    /// The section of one part, without a core.
    pub fn part(&self, part: usize) -> Store {
        let name = store_name(part);
        Store {
            name: format!("{}/{name}", self.name),
            path: self.path.join(&name),
            upload: self.upload.as_ref().map(|url| format!("{}/{name}", url.trim_suffix('/'))),
            ..self.clone()
        }
    }
}

impl Config {
    /// The feed with `cores` that writes the store.
    pub(crate) fn parted_feed_of(&self, store: &Store) -> Option<&Feed> {
        self.feeds.iter().find(|feed| feed.arbiter_cores().len() > 1 && feed.store.as_ref() == Some(&store.name))
    }

    /// The cores that write the store, by part.
    pub fn writer_cores<'a>(&'a self, store: &'a Store) -> &'a [String] {
        self.parted_feed_of(store).map_or(std::slice::from_ref(&store.core), Feed::arbiter_cores)
    }

    /// The core that fills the blocks of a store on another core: the only one with arbiters of its feeds. So these can use lanes.
    /// `None` if the store's own core fills them. Files and IPv6 take no lanes, so they would gain nothing.
    pub fn filling_core(&self, store: &Store) -> Option<&str> {
        let mut feeds = self.feeds.iter().filter(|feed| feed.store.as_ref() == Some(&store.name));
        let [core] = feeds.clone().next()?.arbiter_cores() else { return None };
        let has_lanes = |feed: &Feed| {
            !feed.is_files() && feed.sides.iter().flat_map(|side| side.destinations()).all(|group| group.is_ipv4())
        };
        let is_only_one = feeds.all(|feed| feed.arbiter_cores() == std::slice::from_ref(core) && has_lanes(feed));
        (is_only_one && *core != store.core).then_some(core.as_str())
    }

    /// The same configuration, with each store on [the core that fills its blocks](Config::filling_core).
    #[must_use]
    pub fn with_filling_cores(&self) -> Config {
        let moved =
            |store: &Store| Store { core: self.filling_core(store).unwrap_or(&store.core).into(), ..store.clone() };
        Config { stores: self.stores.iter().map(moved).collect(), ..self.clone() }
    }

    /// The same configuration, with a `[[feed]]` and a `[[store]]` for each part of a feed with `cores`. The parts of a feed keep its
    /// name and all its groups. The parts of the store `NAME` are named `NAME/part-0`, and so on.
    // For benchmarks and simulations, which make the stores of a plan.
    #[must_use]
    pub fn in_parts(&self) -> Config {
        let parts = |store: &Store| match self.writer_cores(store) {
            [_] => vec![store.clone()],
            cores => (0..).zip(cores).map(|(part, core)| Store { core: core.clone(), ..store.part(part) }).collect(),
        };
        Config {
            feeds: self.feeds.iter().flat_map(Feed::parts).collect(),
            stores: self.stores.iter().flat_map(parts).collect(),
            ..self.clone()
        }
    }
}
