//! Buffers for chunks. A dropped buffer returns to its pool.
//!
//! The source's core fills a buffer, and another core may compress it. The last send to a subscriber, or the archive's write, drops
//! it. The pool has no lock. If it is empty, it allocates a buffer; if it is full, it frees one.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crossbeam_queue::ArrayQueue;

/// Bytes that return to their pool.
#[derive(Debug, Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    free: Option<Arc<ArrayQueue<Vec<u8>>>>,
}

impl From<Vec<u8>> for Buffer {
    fn from(bytes: Vec<u8>) -> Buffer {
        Buffer { bytes, free: None }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(free) = &self.free {
            // If the pool is full, the buffer is freed.
            let _ = free.push(std::mem::take(&mut self.bytes));
        }
    }
}

/// A pool of buffers of one size. Clones share it.
#[derive(Clone, Debug)]
pub struct Pool {
    free: Arc<ArrayQueue<Vec<u8>>>,
    buffer_bytes: usize,
}

impl Pool {
    /// An empty pool for at most `buffers_max` unused buffers of `buffer_bytes`. Panics if one of them is 0.
    pub fn new(buffer_bytes: usize, buffers_max: usize) -> Pool {
        assert!(buffer_bytes > 0 && buffers_max > 0, "a pool of buffers");
        Pool { free: Arc::new(ArrayQueue::new(buffers_max)), buffer_bytes }
    }

    /// Allocates buffers with all their pages, so that the first ledger causes no page faults. Stops when the pool is full.
    pub fn fill(&self, buffers: usize) {
        for _ in 0..buffers {
            // The kernel provides a page only at the first write. Zeros would become a `calloc`, which writes nothing.
            if self.free.push(vec![1; self.buffer_bytes]).is_err() {
                return;
            }
        }
    }

    /// A buffer of the pool's size, with old content.
    pub fn take(&self) -> Buffer {
        let bytes = self.free.pop().unwrap_or_else(|| vec![0; self.buffer_bytes]);
        Buffer { bytes, free: Some(self.free.clone()) }
    }

    /// Bytes of each buffer.
    pub fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// Unused buffers.
    #[cfg(test)]
    pub fn spare(&self) -> usize {
        self.free.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_buffer_returns_to_its_pool() {
        let pool = Pool::new(100, 2);
        let mut buffer = pool.take();
        buffer[..3].copy_from_slice(b"abc");
        assert_eq!((buffer.len(), pool.spare()), (100, 0));
        std::thread::spawn(move || drop(buffer)).join().expect("dropped");
        assert_eq!(pool.spare(), 1);
        assert_eq!(&pool.take()[..3], b"abc", "the same one");
        let three = [pool.take(), pool.take(), pool.take()];
        drop(three);
        assert_eq!(pool.spare(), 2, "a full pool frees a buffer");
        drop(Buffer::from(vec![1]));
        assert_eq!(pool.spare(), 2, "a buffer without a pool is freed");
    }

    #[test]
    fn a_pool_is_filled_up_to_its_limit() {
        let pool = Pool::new(10, 3);
        pool.fill(5);
        assert_eq!(pool.spare(), 3);
        assert_eq!(&*pool.take(), [1; 10], "a buffer of zeros may have no pages");
    }
}
