//! Tells which lost frames cost no message. No repair brings frames, so their loss must not keep a day incomplete.

use std::collections::BTreeMap;
use std::path::Path;

use super::writer_notes::each_note;
use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::segment_facts::has_differing;
use crate::segments::scan::{Damage, DamageKind};
use crate::{RAW_PREFIX, is_unplaced};

/// For each feed that stores raw frames: whether each of its captures has stored the messages too.
#[derive(Default)]
pub(crate) struct RawFeeds(BTreeMap<String, bool>);

impl RawFeeds {
    /// Reads the notes in the directories of a store's parts.
    pub fn of_parts<'a>(parts: impl Iterator<Item = &'a Path>) -> RawFeeds {
        let mut feeds = RawFeeds::default();
        for part in parts {
            each_note(part, |_, fact| {
                if let Some((feed, Evidence::RawFrames { has_messages, .. })) = Evidence::parse(fact) {
                    feeds.add(feed, has_messages);
                }
            });
        }
        feeds
    }

    /// Whether the feed of a stream of raw frames has stored its messages too. `None` if no note says it.
    pub fn has_messages(&self, key: &str) -> Option<bool> {
        let (feed, _side) = key.strip_prefix(RAW_PREFIX)?.rsplit_once('/')?;
        self.0.get(feed).copied()
    }

    pub fn add(&mut self, feed: &str, has_messages: bool) {
        *self.0.entry(feed.into()).or_insert(true) &= has_messages;
    }

    /// Whether a loss in this stream gives only a warning. A packet that differs is evidence against a stored message.
    pub fn only_warns(&self, key: &str) -> bool {
        self.has_messages(key).unwrap_or_else(|| is_unplaced(key) && !has_differing(key))
    }
}

impl Damage {
    /// Whether only raw frames are lost, and no message. A reader that returns no frames passes over it.
    #[doc(hidden)]
    pub fn is_of_raw_frames(&self) -> bool {
        self.kind == DamageKind::OnlyFrames && self.lost.iter().all(|lost| lost.stream.starts_with(RAW_PREFIX))
    }
}
