//! Makes the next ledger on a thread, directly in the buffers of its chunks. No byte is copied while a ledger is being
//! sent.

use std::collections::VecDeque;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use sluice_base::sys::process::{privilege, signal};

use super::SourceError;
use crate::encode::chunker::ChunkLayout;
use crate::pool::Buffer;

/// Ledgers in memory: the current one and the next one.
const LEDGERS: usize = 2;

/// Makes ledgers one after the other. It may wait, for example for a disk.
pub(super) trait LedgerMaker: Send + 'static {
    /// Makes the next ledger. `None`: there is no more.
    ///
    /// # Errors
    /// One line for the user; it is not called again.
    fn next(&mut self, layout: &ChunkLayout) -> Result<Option<ChunkedLedger>, String>;
}

/// A ledger in the buffers of its chunks.
#[derive(Debug)]
pub(super) struct ChunkedLedger {
    /// Its sequence.
    pub sequence: u32,
    /// Its length.
    pub bytes: usize,
    /// Its remaining chunks.
    pub chunks: VecDeque<Buffer>,
}

type MadeLedger = Result<Option<ChunkedLedger>, String>;

#[derive(Debug)]
pub(super) enum NextLedger {
    /// A ledger.
    Ledger(ChunkedLedger),
    /// It is being made.
    NotYet,
    /// There is no more.
    Finished,
}

/// The thread, and the ledger that it has ready.
pub(super) struct ReadAhead {
    ready: Receiver<MadeLedger>,
    /// `None` when no more ledgers are needed.
    wanted: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ReadAhead {
    /// Starts the thread. It inherits the CPUs of the caller.
    ///
    /// # Errors
    /// The kernel's, for the thread.
    pub(super) fn start(name: &str, maker: impl LedgerMaker, layout: ChunkLayout) -> Result<ReadAhead, SourceError> {
        let (wanted, wants) = crossbeam_channel::bounded(LEDGERS);
        let (done, ready) = crossbeam_channel::bounded(LEDGERS + 1);
        for _ in 0..LEDGERS {
            wanted.send(()).expect("there is room for all of them");
        }
        let thread = std::thread::Builder::new().name("sluice-ahead".into());
        let work = move || match privilege::renounce() {
            Ok(()) => make(maker, &layout, &wants, &done),
            Err(error) => drop(done.send(Err(format!("giving up capabilities: {error}")))),
        };
        let thread = signal::shielded(|| thread.spawn(work));
        let thread = thread.map_err(|error| SourceError(format!("{name} source: no thread: {error}")))?;
        Ok(ReadAhead { ready, wanted: Some(wanted), thread: Some(thread) })
    }

    /// The next ledger.
    ///
    /// # Errors
    /// As the maker.
    pub(super) fn take(&mut self) -> Result<NextLedger, SourceError> {
        match self.ready.try_recv() {
            Ok(Ok(Some(ledger))) => Ok(NextLedger::Ledger(ledger)),
            Ok(Ok(None)) => Ok(NextLedger::Finished),
            Ok(Err(reason)) => Err(SourceError(reason)),
            Err(TryRecvError::Empty) => Ok(NextLedger::NotYet),
            Err(TryRecvError::Disconnected) => {
                Err(SourceError("the thread that prepares ledgers is gone: see the log above".into()))
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Lets the thread make another ledger, after one was sent.
    pub(super) fn make_another(&mut self) {
        if let Some(wanted) = &self.wanted {
            // A thread that has ended makes none.
            let _ = wanted.try_send(());
        }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.wanted = None;
        // The thread ends after its current ledger.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn make(mut maker: impl LedgerMaker, layout: &ChunkLayout, wants: &Receiver<()>, done: &Sender<MadeLedger>) {
    while wants.recv().is_ok() {
        let made = maker.next(layout);
        let more = matches!(made, Ok(Some(_)));
        if done.send(made).is_err() {
            return;
        }
        if !more {
            // Wait until the source is dropped: an early end would look like a failure.
            while wants.recv().is_ok() {}
            return;
        }
    }
}
