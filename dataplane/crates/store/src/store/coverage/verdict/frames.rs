//! Tells which lost frames cost no message. No repair brings frames, so their loss must not keep a day incomplete.

use std::collections::BTreeMap;

use crate::store::coverage::manifest::segment_facts::has_differing;
use crate::store::segments::scan::{Damage, DamageKind};
use crate::store::{RAW_PREFIX, is_unplaced};

/// For each feed that stores raw frames: whether each of its captures has stored the messages too.
#[derive(Default)]
pub(super) struct RawFeeds(BTreeMap<String, bool>);

impl RawFeeds {
    pub fn add(&mut self, feed: &str, has_messages: bool) {
        *self.0.entry(feed.into()).or_insert(true) &= has_messages;
    }

    /// Whether a loss in this stream gives only a warning. A packet that differs is evidence against a stored message.
    pub fn only_warns(&self, key: &str) -> bool {
        match key.strip_prefix(RAW_PREFIX).and_then(|rest| rest.rsplit_once('/')) {
            Some((feed, _side)) => self.0.get(feed) == Some(&true),
            None => is_unplaced(key) && !has_differing(key),
        }
    }
}

impl Damage {
    /// Whether only raw frames are lost, and no message. A reader that returns no frames passes over it.
    #[doc(hidden)]
    pub fn is_of_raw_frames(&self) -> bool {
        self.kind == DamageKind::OnlyFrames && self.lost.iter().all(|lost| lost.stream.starts_with(RAW_PREFIX))
    }
}
