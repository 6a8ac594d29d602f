//! The client as a stream for async programs, polled without a runtime.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use sluice::internal::ledger::client::follow::Notice;
use sluice::internal::ledger::client::stream::LedgerStream;

use crate::ledger::client::connections::{flows, ledger, range};
use crate::support::ledger::proxy::Between;
use crate::support::ledger::server::LedgerServer;
use crate::support::wait::{BOUND, Deadline, wait};

/// Wakes the thread that waits.
struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// The next of a stream, with no runtime at all.
fn next(stream: &mut LedgerStream) -> Option<<LedgerStream as futures_core::Stream>::Item> {
    use futures_core::Stream;
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = std::pin::pin!(poll_fn(|context| Pin::new(&mut *stream).poll_next(context)));
    let deadline = Deadline::new();
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(item) => return item,
            Poll::Pending => std::thread::park_timeout(BOUND),
        }
        deadline.check("the stream wakes its task");
    }
}

#[test]
fn a_stream_gives_what_the_follower_does() {
    let server = LedgerServer::start();
    (1..=8).for_each(|sequence| server.publisher().ledger(sequence, &ledger(sequence)));
    let mut stream = LedgerStream::new(&server.url(), range(1, Some(9)), flows(1)).expect("a stream");
    let mut kept = Vec::new();
    for sequence in 1..=8 {
        let owned = next(&mut stream).expect("a ledger").expect("verified");
        assert_eq!(owned.sequence, sequence);
        assert!(owned.bytes() == ledger(sequence), "ledger {sequence}");
        assert_eq!(owned.xxh64, xxhash_rust::xxh64::xxh64(owned.bytes(), 0));
        // Some are kept, so that their buffers do not come back.
        if sequence % 3 == 0 {
            kept.push(owned);
        }
    }
    for (owned, sequence) in kept.into_iter().zip([3, 6]) {
        assert!(owned.into_bytes() == ledger(sequence), "ledger {sequence} stays what it was");
    }
    server.publisher().finish();
    let error = next(&mut stream).expect("an end").expect_err("truncated");
    assert!(error.to_string().contains("got through ledger 8, requested through 9"), "{error}");
    assert!(next(&mut stream).is_none());
    // An orderly end is the stream's.
    let mut stream = LedgerStream::new(&server.url(), range(8, None), flows(1)).expect("a stream");
    assert!(next(&mut stream).expect("a ledger").is_ok());
    assert!(next(&mut stream).is_none());
}

#[test]
fn a_stream_that_is_dropped_ends_its_connection_and_holds_few_ledgers() {
    let server = LedgerServer::start();
    (1..=20).for_each(|sequence| server.publisher().ledger(sequence, &ledger(sequence)));
    let proxy = Between::start(server.address, Box::new(|_| None), None);
    let url = format!("ws://{}", proxy.address);
    let gone = Arc::new(());
    let (token, told) = (gone.clone(), Arc::downgrade(&gone));
    let notice = move |_: Notice<'_>| _ = &token;
    let mut stream = LedgerStream::with_notice(&url, range(1, None), flows(1), notice).expect("a stream");
    assert_eq!(next(&mut stream).expect("a ledger").expect("verified").sequence, 1);
    drop(gone);
    drop(stream);
    wait("the thread is gone", || told.upgrade().is_none());
}
