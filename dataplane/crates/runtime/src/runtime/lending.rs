//! A store that lends its open block to the lanes of an arbiter on its core. The trait is here because no job uses another job.

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::units::{CaptureClock, Side};
use sluice_base::wire::output::StoreItem;
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::tri::fill::loan::Loan;

use super::link::LinkSender;

/// Lanes use it only while their link to the store is empty. So the order of the records stays the same.
pub trait LendingStore {
    /// The number of the feed that writes to `link`, if this store reads it.
    fn feed_of(&self, link: &LinkSender<StoreItem<FrameToken>>) -> Option<usize>;
    /// Stores the items that wait in the feed's link, as its next turn would.
    fn catch_up(&mut self, feed: usize, now: i64);
    /// The open block, if there is one.
    fn lend(&mut self, feed: usize, clock: CaptureClock) -> Option<Loan<'_>>;
    /// Stores the frames that lanes have taken, as raw frames.
    fn raw(&mut self, feed: usize, frames: &[(LentFrame<'_>, Side)], clock: CaptureClock, now: i64);
}
