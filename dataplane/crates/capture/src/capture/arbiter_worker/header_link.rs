//! Carries headers and fingerprints beside the link from a queue to an arbiter. So an arbiter on another core loads no frame.
//!
//! Each item of that link has one header here. The writer sends the headers first, so the reader of an item finds its header.

use super::BATCH_ITEMS;
use crate::capture::received::RxItem;
use crate::capture::received::batch::{Batch, Header};
use crate::runtime::link::{LinkReceiver, LinkSender};

/// Places for fingerprints, for each place of the link. IEX's packets have 1.7 messages on average.
const PRINTS_PER_ITEM: usize = 4;

/// Bytes for each place of the link.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub const HEADER_LINK_BYTES: usize = size_of::<Header>() + PRINTS_PER_ITEM * size_of::<u64>();

pub(in crate::capture) struct HeaderSender {
    headers: LinkSender<Header>,
    prints: LinkSender<u64>,
}

pub(in crate::capture) struct HeaderReceiver {
    headers: LinkReceiver<Header>,
    prints: LinkReceiver<u64>,
}

/// Both ends, for the items of `link`.
pub(in crate::capture) fn beside(link: &LinkSender<RxItem>) -> (HeaderSender, HeaderReceiver) {
    // The reader frees the places of a batch's items before those of its headers.
    let (headers, from_headers) = link.beside(link.capacity() + BATCH_ITEMS);
    let (prints, from_prints) = link.beside(PRINTS_PER_ITEM * link.capacity());
    (HeaderSender { headers, prints }, HeaderReceiver { headers: from_headers, prints: from_prints })
}

impl HeaderSender {
    /// Sends the headers of a batch whose items fit into the link. If its fingerprints do not fit, the arbiter reads the frames.
    #[inline]
    pub fn send(&mut self, batch: &mut Batch) {
        if self.prints.has_places(batch.prints.len()) {
            self.prints.put_copies(&batch.prints);
        } else {
            batch.headers.iter_mut().for_each(|header| header.digest = None);
        }
        self.headers.put_copies(&batch.headers);
    }
}

impl HeaderReceiver {
    /// Fills an empty batch from `link`.
    #[inline]
    pub fn receive(&mut self, link: &mut LinkReceiver<RxItem>, batch: &mut Batch) -> usize {
        let count = link.len().min(BATCH_ITEMS);
        if count > 0 {
            batch.tokens.extend(link.take(count).map(|item| Header::unread(item).0));
            self.headers.take_copies(count, &mut batch.headers);
            self.prints.take_copies(batch.headers.iter().map(Header::messages).sum(), &mut batch.prints);
        }
        count
    }
}
