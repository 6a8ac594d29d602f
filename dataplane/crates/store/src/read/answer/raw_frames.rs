//! Leaves the raw frames out of an answer that has not asked for them, because they would repeat each message for each side.
//!
//! Never does: leave out the frames of a feed that is known to have stored nothing else.

use std::path::Path;

use super::{Answer, Selection};
use crate::coverage::verdict::frames::RawFeeds;
use crate::{RAW_PREFIX, StreamInfo, is_unplaced, some_keys};

impl Answer {
    /// Tells each reader which streams of raw frames its queries of all streams return.
    pub(super) fn choose_raw_frames(&mut self, selection: &Selection) {
        let is_raw = |stream: &&StreamInfo| stream.key.starts_with(RAW_PREFIX);
        let has_messages =
            |stream: &StreamInfo| stream.data_records > 0 && !is_raw(&stream) && !is_unplaced(&stream.key);
        let names_streams =
            selection.raw || selection.unplaced || selection.stream.is_some() || !selection.runs.is_empty();

        let mut shown = None;
        self.unexplained_frames.clear();
        if !names_streams && self.streams.iter().any(has_messages) {
            let keys = Vec::from_iter(self.streams.iter().filter(is_raw).map(|stream| stream.key.clone()));
            let feeds = if keys.is_empty() { RawFeeds::default() } else { self.raw_feeds() };
            let keys_with =
                |answer| Vec::from_iter(keys.iter().filter(|key| feeds.has_messages(key) == answer).cloned());
            shown = Some(keys_with(Some(false)));
            if selection.sequence.is_none() {
                self.unexplained_frames = keys_with(None);
            }
        }
        self.parts.iter_mut().for_each(|part| part.reader.shown_frames.clone_from(&shown));
    }

    /// A single segment has its notes in its directory.
    fn raw_feeds(&self) -> RawFeeds {
        let directory = |path| if Path::is_dir(path) { Some(path) } else { Path::parent(path) };
        RawFeeds::of_parts(self.readers().filter_map(|reader| directory(reader.path())))
    }

    /// Whether these are raw frames that the answer leaves out.
    pub(super) fn leaves_out_frames(&self, key: &str) -> bool {
        self.readers().next().is_some_and(|reader| reader.leaves_out_frames(key))
    }

    /// A warning if frames are left out, and nothing shows that the store has their messages.
    pub(super) fn raw_frames_warning(&self) -> Option<String> {
        let keys = Some(&self.unexplained_frames).filter(|keys| !keys.is_empty())?;
        Some(format!(
            "the raw frames of {} are left out, and no manifest shows that their messages are stored too: \
             select such a stream to read them",
            some_keys(keys)
        ))
    }
}
