//! The bytes of one send. Many sends share them, so that a message goes to every subscriber without a copy.
//!
//! The ring owns a [`Batch`] from [`super::CoreRing::send_batch`] to the completion: the kernel reads its parts until then. Unsent
//! parts stay in it for the next send. A batch that is used again allocates nothing.

use std::collections::VecDeque;
use std::sync::Arc;

/// Most parts of one request. The kernel's limit is 1,024 (`UIO_MAXIOV`). A ledger of 14.5 MiB has 58 chunks of the default size.
pub const PARTS_MAX: usize = 256;

/// Bytes that neither change nor move until their last owner drops them. The kernel can read them meanwhile.
pub trait SharedBytes: Send + Sync + 'static {
    /// The bytes: the same ones at the same address in each call.
    fn bytes(&self) -> &[u8];
}

impl SharedBytes for Vec<u8> {
    fn bytes(&self) -> &[u8] {
        self
    }
}

/// Parts to send on one connection, in order.
pub struct Batch {
    parts: VecDeque<Arc<dyn SharedBytes>>,
    /// Bytes of the first part that are sent already.
    sent: usize,
    /// Unsent bytes of all parts.
    bytes: usize,
    vectors: Vec<libc::iovec>,
    header: Box<libc::msghdr>,
}

// SAFETY: only the kernel reads the pointers in `vectors` and `header`, while the ring owns the batch. `prepare` writes them before
// each request. They point to bytes of `parts`, which are Send and Sync.
unsafe impl Send for Batch {}

impl Default for Batch {
    fn default() -> Batch {
        // SAFETY: an all-zero msghdr is valid: no address, no vectors, no control data.
        let header = Box::new(unsafe { std::mem::zeroed() });
        Batch { parts: VecDeque::new(), sent: 0, bytes: 0, vectors: Vec::new(), header }
    }
}

impl Batch {
    /// Appends a part. Ignores an empty one.
    pub fn push(&mut self, part: Arc<dyn SharedBytes>) {
        let bytes = part.bytes().len();
        if bytes > 0 {
            self.bytes += bytes;
            self.parts.push_back(part);
        }
    }

    /// Unsent bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether everything was sent.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Parts with unsent bytes.
    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// The bytes of these parts. Those of the first may be partly sent.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(|part| part.bytes())
    }

    /// Marks `bytes` as sent, and drops the parts that are complete. Panics if there are fewer bytes.
    pub fn advance(&mut self, bytes: usize) {
        assert!(bytes <= self.bytes, "no more is sent than the batch has");
        self.bytes -= bytes;
        let mut sent = self.sent + bytes;
        while let Some(first) = self.parts.front() {
            let whole = first.bytes().len();
            if sent < whole {
                break;
            }
            sent -= whole;
            self.parts.pop_front();
        }
        self.sent = sent;
    }

    /// Drops all parts.
    pub fn clear(&mut self) {
        self.parts.clear();
        (self.sent, self.bytes) = (0, 0);
    }

    /// The header for a send of the first `bytes_max` bytes, in at most [`PARTS_MAX`] parts.
    pub(super) fn prepare(&mut self, bytes_max: usize) -> *const libc::msghdr {
        self.vectors.clear();
        let (mut from, mut room) = (self.sent, bytes_max);
        for part in self.parts.iter().take(PARTS_MAX) {
            let bytes = &part.bytes()[from..];
            let taken = bytes.len().min(room);
            self.vectors.push(libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: taken });
            (from, room) = (0, room - taken);
            if room == 0 {
                break;
            }
        }
        self.header.msg_iov = self.vectors.as_mut_ptr();
        self.header.msg_iovlen = self.vectors.len() as _;
        &raw const *self.header
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(bytes: &[u8]) -> Arc<dyn SharedBytes> {
        Arc::new(bytes.to_vec())
    }

    fn vectors(batch: &mut Batch, bytes_max: usize) -> Vec<usize> {
        batch.prepare(bytes_max);
        batch.vectors.iter().map(|vector| vector.iov_len).collect()
    }

    #[test]
    fn sent_parts_are_dropped_and_the_others_stay() {
        let first = part(b"abc");
        let mut batch = Batch::default();
        batch.push(first.clone());
        batch.push(part(b""));
        batch.push(part(b"defgh"));
        assert_eq!((batch.bytes(), batch.parts()), (8, 2));
        assert_eq!(vectors(&mut batch, 100), [3, 5]);
        assert_eq!(vectors(&mut batch, 4), [3, 1]);
        assert_eq!(vectors(&mut batch, 3), [3]);
        batch.advance(2);
        assert_eq!((batch.bytes(), Arc::strong_count(&first)), (6, 2));
        assert_eq!(vectors(&mut batch, 100), [1, 5]);
        batch.advance(2);
        assert_eq!((batch.bytes(), Arc::strong_count(&first)), (4, 1), "a sent part is dropped");
        batch.push(part(b"i"));
        assert_eq!(vectors(&mut batch, 100), [4, 1]);
        batch.advance(5);
        assert!(batch.is_empty());
        batch.push(first.clone());
        batch.clear();
        assert_eq!((batch.bytes(), Arc::strong_count(&first)), (0, 1));
    }

    #[test]
    fn the_parts_of_a_request_are_limited() {
        let mut batch = Batch::default();
        (0..1_000).for_each(|_| batch.push(part(b"x")));
        assert_eq!(vectors(&mut batch, usize::MAX).len(), PARTS_MAX);
    }
}
