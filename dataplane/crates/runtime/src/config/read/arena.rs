//! Chooses `publish_arena` where the default cannot fit. Docker's /dev/shm has 64 MiB, which the default arena alone would fill.

use serde::Deserialize;

use crate::config::quantity::Bytes;
use crate::config::root::Config;
use crate::sys::file;

/// With this arena, 64 MiB hold a new ring and the old one that readers still have.
const SMALL: Bytes = Bytes(16 << 20);

/// The keys `publish_arena` of a file.
#[derive(Deserialize)]
struct Given {
    #[serde(default)]
    feed: Vec<GivenFeed>,
}

#[derive(Deserialize)]
struct GivenFeed {
    publish_arena: Option<Bytes>,
}

/// `text` is the source of `config`. Only the total size of the file system counts, so each start makes the same choice.
pub(super) fn fitted(mut config: Config, text: &str) -> Result<Config, toml::de::Error> {
    for (feed, given) in config.feeds.iter_mut().zip(toml::from_str::<Given>(text)?.feed) {
        // A relative path can be that of a service, which has another working directory.
        let ring = feed.publish.as_deref().filter(|ring| ring.is_absolute() && given.publish_arena.is_none());
        let Some(space) = ring.and_then(|ring| file::space(ring.parent()?).ok()) else { continue };
        if (2 * SMALL.0..=feed.publish_arena.0).contains(&space.total_bytes) {
            feed.publish_arena = SMALL;
            feed.is_arena_reduced = true;
        }
    }
    Ok(config)
}
