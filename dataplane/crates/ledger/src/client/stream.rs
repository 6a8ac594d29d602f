//! The client as a `Stream` of verified ledgers, for programs on any async runtime.
//!
//! A thread runs the blocking client and passes ledgers on. At most [`AHEAD_MAX`] ledgers wait for the program. If the program is
//! slower than the source, the client stops reading, so memory stays limited. The buffer of a dropped ledger is used again. Dropping
//! the stream ends the connection; the thread ends soon after.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use futures_core::Stream;

use super::follow::{Cancel, FollowError, FollowSettings, Follower, Notice, Received};
use super::query::Range;

/// Most ledgers that wait for the program: the next one, and the one that is being received.
pub const AHEAD_MAX: usize = 2;
/// Unused buffers to keep: one for each waiting ledger, and one for the program's own.
const SPARE_MAX: usize = AHEAD_MAX + 1;

/// A verified ledger.
pub struct OwnedLedger {
    /// The ledger's sequence.
    pub sequence: u32,
    /// The server's time at the first byte, ns since the Unix epoch; 0 if the ledger was not sent live.
    pub emit_start_ns: i64,
    /// The server's time at the last byte; 0 if the ledger was not sent live.
    pub emit_end_ns: i64,
    /// This host's time when the ledger was verified, ns since the Unix epoch.
    pub received_ns: i64,
    /// The XXH64 checksum.
    pub xxh64: u64,
    /// Number of chunks.
    pub chunks: u32,
    /// Bytes of the chunks as they were sent.
    pub packed_bytes: u64,
    /// How often the ledger was begun before without being completed.
    pub discarded_partials: u32,
    buffer: Vec<u8>,
    length: usize,
    owner: Weak<Shared>,
}

impl OwnedLedger {
    fn new(received: &Received<'_>, owner: Weak<Shared>) -> OwnedLedger {
        let ledger = &received.ledger;
        OwnedLedger {
            sequence: ledger.sequence,
            emit_start_ns: ledger.emit_start_ns,
            emit_end_ns: ledger.emit_end_ns,
            received_ns: received.received_ns,
            xxh64: ledger.xxh64,
            chunks: ledger.chunks,
            packed_bytes: ledger.packed_bytes,
            discarded_partials: ledger.discarded_partials,
            buffer: Vec::new(),
            length: ledger.bytes.len(),
            owner,
        }
    }

    /// The ledger's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[..self.length]
    }

    /// The ledger's bytes. Their buffer then belongs to the caller.
    pub fn into_bytes(mut self) -> Vec<u8> {
        let mut bytes = std::mem::take(&mut self.buffer);
        bytes.truncate(self.length);
        self.length = 0;
        bytes
    }
}

impl fmt::Debug for OwnedLedger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedLedger")
            .field("sequence", &self.sequence)
            .field("bytes", &self.length)
            .finish_non_exhaustive()
    }
}

impl Drop for OwnedLedger {
    fn drop(&mut self) {
        if let Some(owner) = self.owner.upgrade() {
            let mut inner = owner.lock();
            if inner.spare.len() < SPARE_MAX && self.buffer.capacity() > 0 {
                inner.spare.push(std::mem::take(&mut self.buffer));
            }
        }
    }
}

#[derive(Default)]
struct StreamState {
    ready: VecDeque<Result<OwnedLedger, FollowError>>,
    spare: Vec<Vec<u8>>,
    waker: Option<Waker>,
    /// The thread has ended.
    ended: bool,
    /// The stream was dropped.
    dropped: bool,
}

#[derive(Default)]
struct Shared {
    inner: Mutex<StreamState>,
    room: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, StreamState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until there is room for another ledger. Returns a buffer for it, or `None` if the stream was dropped.
    fn room(&self) -> Option<Vec<u8>> {
        let waits = |inner: &mut StreamState| inner.ready.len() >= AHEAD_MAX && !inner.dropped;
        let mut inner = self.room.wait_while(self.lock(), waits).unwrap_or_else(PoisonError::into_inner);
        (!inner.dropped).then(|| inner.spare.pop().unwrap_or_default())
    }

    fn give(&self, item: Result<OwnedLedger, FollowError>) {
        let mut inner = self.lock();
        inner.ready.push_back(item);
        let waker = inner.waker.take();
        drop(inner);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Reports the end of the thread, also after a panic.
struct EndGuard(Arc<Shared>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        inner.ended = true;
        let waker = inner.waker.take();
        drop(inner);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A stream of verified ledgers. See the module's description.
pub struct LedgerStream {
    shared: Arc<Shared>,
    cancel: Cancel,
}

impl LedgerStream {
    /// A stream without a log. Its thread connects at once.
    ///
    /// # Errors
    /// A wrong address, no memory, or no thread.
    pub fn new(url: &str, range: Range, settings: FollowSettings) -> Result<LedgerStream, FollowError> {
        LedgerStream::with_notice(url, range, settings, |_: Notice<'_>| ())
    }

    /// A stream that calls `notice` with each event, on its thread.
    ///
    /// # Errors
    /// As [`LedgerStream::new`].
    pub fn with_notice<F>(
        url: &str,
        range: Range,
        settings: FollowSettings,
        notice: F,
    ) -> Result<LedgerStream, FollowError>
    where
        F: FnMut(Notice<'_>) + Send + 'static,
    {
        let follower = Follower::with_notice(url, range, settings, notice)?;
        let (shared, cancel) = (Arc::<Shared>::default(), follower.canceller());
        let theirs = EndGuard(shared.clone());
        let thread = std::thread::Builder::new().name("sluice-ledgers".into());
        thread.spawn(move || drive(follower, &theirs.0)).map_err(FollowError::Host)?;
        Ok(LedgerStream { shared, cancel })
    }
}

fn drive<F: FnMut(Notice<'_>)>(mut follower: Follower<F>, shared: &Arc<Shared>) {
    while let Some(spare) = shared.room() {
        let mut ledger = match follower.next() {
            Ok(Some(received)) => OwnedLedger::new(&received, Arc::downgrade(shared)),
            Ok(None) => return,
            Err(error) => return shared.give(Err(error)),
        };
        // A new buffer gets its pages between two ledgers. The next one may be somewhat longer.
        if spare.len() < ledger.length {
            follower.expect_bytes(ledger.length + ledger.length / 8);
        }
        ledger.buffer = follower.exchange(spare);
        shared.give(Ok(ledger));
    }
    follower.stop();
}

impl Stream for LedgerStream {
    type Item = Result<OwnedLedger, FollowError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut inner = self.shared.lock();
        if let Some(item) = inner.ready.pop_front() {
            self.shared.room.notify_one();
            return Poll::Ready(Some(item));
        }
        if inner.ended {
            return Poll::Ready(None);
        }
        inner.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for LedgerStream {
    fn drop(&mut self) {
        let mut inner = self.shared.lock();
        inner.dropped = true;
        // A dropped ledger returns its buffer, which takes the lock. So drop the ledgers after the lock is free.
        let (ready, waker) = (std::mem::take(&mut inner.ready), inner.waker.take());
        drop(inner);
        drop((ready, waker));
        self.shared.room.notify_one();
        self.cancel.cancel();
    }
}
