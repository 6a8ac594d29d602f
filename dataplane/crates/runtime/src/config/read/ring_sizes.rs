//! Fits the sizes of a feed's ring to its file system, where the user has not set them.
//!
//! The ring is the only buffer of a mirror, so it gets a slot for each body that its arena can hold. But Docker's /dev/shm has only
//! 64 MiB, which the default arena alone would fill.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::Deserialize;
use sluice_base::sys::file;
use sluice_base::wire::ring::BLOB_ALIGN;

use crate::config::capture::Feed;
use crate::config::root::Config;
use crate::values::Bytes;

/// With this arena, 64 MiB hold a new ring and the old one that readers still have.
const SMALL: Bytes = Bytes(16 << 20);
/// The fewest and the most slots of a default ring. The latter last 200 ms at 5 million messages a second.
pub const SLOTS_MIN: u64 = 1 << 16;
const SLOTS_MAX: u64 = 1 << 20;
const SLOT_BYTES: u64 = 64;
/// A ring's header and registry of readers, rounded up to a huge page.
const FRONT_BYTES: u64 = 2 << 20;

/// The sizes that a file sets.
#[derive(Deserialize)]
struct Given {
    #[serde(default)]
    feed: Vec<GivenFeed>,
}

#[derive(Deserialize)]
struct GivenFeed {
    publish_arena: Option<Bytes>,
    publish_capacity: Option<u64>,
}

/// One ring file.
#[derive(Clone, Copy)]
struct Ring {
    arena_bytes: u64,
    given_slots: Option<u64>,
    /// The length of the file that it replaces.
    replaced_bytes: u64,
}

impl Ring {
    fn new(path: &Path, arena_bytes: u64, given_slots: Option<u64>) -> Ring {
        Ring { arena_bytes, given_slots, replaced_bytes: path.metadata().map_or(0, |old| old.len()) }
    }

    fn slots(&self, slots_max: u64) -> u64 {
        let bodies = (self.arena_bytes / BLOB_ALIGN).next_power_of_two();
        self.given_slots.unwrap_or(bodies.clamp(SLOTS_MIN, slots_max))
    }

    fn bytes(&self, slots_max: u64) -> u64 {
        self.slots(slots_max).saturating_mul(SLOT_BYTES).saturating_add(self.arena_bytes).saturating_add(FRONT_BYTES)
    }
}

/// The nearest folder above a ring that exists. systemd makes a service's folder in /run only at its start.
fn folder_of(ring: &Path) -> &Path {
    ring.ancestors().skip(1).find(|folder| folder.is_dir()).unwrap_or(Path::new("."))
}

/// The most slots with which the rings of one file system fit into it twice. After a restart, readers still hold the old rings.
fn slots_max(folder: &Path, rings: &[Ring]) -> u64 {
    let Ok(space) = file::space(folder) else { return SLOTS_MIN };
    let free_bytes = rings.iter().map(|ring| ring.replaced_bytes).fold(space.available_bytes, u64::saturating_add);
    let needed_bytes = |slots| rings.iter().map(|ring| ring.bytes(slots)).fold(0, u64::saturating_add);

    let mut slots = SLOTS_MAX;
    while slots > SLOTS_MIN && needed_bytes(slots) > free_bytes / 2 {
        slots /= 2;
    }
    slots
}

/// The default capacity of a single ring of a feed.
pub fn default_capacity(path: &Path, arena_bytes: u64) -> u64 {
    let ring = Ring::new(path, arena_bytes, None);
    ring.slots(slots_max(folder_of(path), &[ring]))
}

/// `text` is the source of `config`.
pub(super) fn fitted(mut config: Config, text: &str) -> Result<Config, toml::de::Error> {
    let mut by_device = BTreeMap::<Option<u64>, Vec<(&mut Feed, Option<u64>)>>::new();
    for (feed, given) in config.feeds.iter_mut().zip(toml::from_str::<Given>(text)?.feed) {
        if given.publish_arena.is_none() {
            fit_arena(feed);
        }
        // The size of a file system does not show how many huge pages the host has reserved.
        let given_slots = given.publish_capacity.or(feed.publish_huge_pages.then_some(feed.publish_capacity));
        if let Some(path) = &feed.publish {
            let device = folder_of(path).metadata().ok().map(|folder| folder.dev());
            by_device.entry(device).or_default().push((feed, given_slots));
        }
    }

    by_device.into_values().for_each(fit_capacities);
    Ok(config)
}

/// Only the total size of the file system counts, so each start makes the same choice.
fn fit_arena(feed: &mut Feed) {
    // A relative path can be that of a service, which has another working directory.
    let ring = feed.publish.as_deref().filter(|ring| ring.is_absolute());
    let Some(space) = ring.and_then(|ring| file::space(ring.parent()?).ok()) else { return };

    if (2 * SMALL.0..=feed.publish_arena.0).contains(&space.total_bytes) {
        feed.publish_arena = SMALL;
        feed.is_arena_reduced = true;
    }
}

/// Takes the feeds of one file system, each with the capacity that is set.
fn fit_capacities(feeds: Vec<(&mut Feed, Option<u64>)>) {
    let mut rings = Vec::new();
    for (feed, given_slots) in &feeds {
        rings.extend(feed.ring_files().iter().map(|file| Ring::new(file, feed.publish_arena.0, *given_slots)));
    }
    let Some(path) = feeds.first().and_then(|(feed, _)| feed.publish.as_deref()) else { return };
    let slots_max = slots_max(folder_of(path), &rings);

    for (feed, given_slots) in feeds {
        feed.is_capacity_fitted = given_slots.is_none();
        feed.publish_capacity =
            Ring { arena_bytes: feed.publish_arena.0, given_slots, replaced_bytes: 0 }.slots(slots_max);
    }
}
