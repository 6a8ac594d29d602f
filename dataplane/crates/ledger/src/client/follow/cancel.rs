//! Ends a follower from another thread.

use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Ends a follower from another thread.
#[derive(Clone, Debug)]
pub struct Cancel(Arc<CancelState>);

#[derive(Default, Debug)]
struct CancelState {
    asked: AtomicBool,
    /// The connections that a thread may be waiting for.
    streams: Mutex<Vec<TcpStream>>,
}

impl Cancel {
    pub(super) fn new() -> Cancel {
        Cancel(Arc::default())
    }

    /// Ends [`Follower::next`](super::Follower::next) with [`FollowError::Cancelled`](super::FollowError::Cancelled):
    /// at once while it waits for bytes, soon while it waits between two
    /// connections, and within the dial timeout while it connects.
    pub fn cancel(&self) {
        // `is_asked` reads it after it has stored a connection under the lock. So either side sees the other.
        self.0.asked.store(true, Ordering::Release);
        for stream in &*self.0.streams.lock().unwrap_or_else(PoisonError::into_inner) {
            // An error means that the connection has ended already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    pub(super) fn is_asked(&self) -> bool {
        // Belongs to the store in `cancel`.
        self.0.asked.load(Ordering::Acquire)
    }

    pub(super) fn watch(&self, stream: TcpStream) {
        self.0.streams.lock().unwrap_or_else(PoisonError::into_inner).push(stream);
    }

    pub(super) fn forget(&self) {
        self.0.streams.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}
