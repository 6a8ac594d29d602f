//! Direct calls between the capture's workers on one core.
//!
//! A worker may call the reader of an empty link, and so the order of the items stays the same. The trait is here because no job uses
//! another job.

use super::link::LinkSender;
use crate::sys::xdp::frame::FrameToken;
use crate::units::Side;
use crate::wire::output::{MessageSpan, StoreItem};

/// A store that copies from a frame while the caller keeps the frame.
pub trait DirectStore {
    /// The number of the feed that writes to `link`, if this store reads it.
    fn feed_of(&self, link: &LinkSender<StoreItem<FrameToken>>) -> Option<usize>;
    /// Stores messages of a frame.
    fn messages(&mut self, feed: usize, token: &FrameToken, side: Side, span: &MessageSpan, now: i64);
    /// Stores the frame itself.
    fn raw(&mut self, feed: usize, token: &FrameToken, side: Side, now: i64);

    /// Stores a run of frames in one call: the messages of each if `merged`, and the frame itself if `raw`.
    fn frames(
        &mut self,
        feed: usize,
        tokens: &[FrameToken],
        spans: &[(Side, Option<MessageSpan>)],
        (merged, raw): (bool, bool),
        now: i64,
    ) {
        for (token, (side, span)) in tokens.iter().zip(spans) {
            if merged && let Some(span) = span {
                self.messages(feed, token, *side, span, now);
            }
            if raw {
                self.raw(feed, token, *side, now);
            }
        }
    }
}
