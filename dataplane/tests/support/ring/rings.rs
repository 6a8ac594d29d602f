//! Rings with known records, and readers that check every word.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use sluice::internal::ring::consumer::{ConsumerSettings, Received, RingConsumer, StartAt};
use sluice::internal::ring::producer::{RingProducer, RingSettings};
use sluice::internal::ring::wait::Wait;
use sluice::internal::sys::clock;

use crate::support::ring::mirrors::{Tick, tick};
use crate::support::wait::{Deadline, until_ok};

/// A producer of known records on a thread of its own, at a steady rate, until the test ends it or it has written all.
pub struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    last: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Makes the ring (of `capacity` records) and writes `count` records of life `life` at `per_second`; then keeps the ring.
    pub fn start(path: &Path, capacity: u64, life: u64, count: u64, per_second: u64) -> Writer {
        let settings = RingSettings { capacity, ..RingSettings::default() };
        let mut producer = RingProducer::<Tick>::create(path, &settings).expect("a ring");
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let last = Arc::new(AtomicU64::new(count));
        let thread = std::thread::spawn({
            let (stop, written, last) = (stop.clone(), written.clone(), last.clone());
            move || {
                let (mut started, mut first, mut sequence) = (clock::monotonic_ns(), 1, 0);
                while !stop.load(Ordering::Relaxed) {
                    let (now, last) = (clock::monotonic_ns(), last.load(Ordering::Relaxed));
                    if sequence == last {
                        (started, first) = (now, last + 1);
                    }
                    let due = (first + (now - started) as u64 / 1_000 * per_second / 1_000_000).min(last);
                    while sequence < due {
                        sequence += 1;
                        assert_eq!(producer.push(&tick(life, sequence)), sequence);
                    }
                    written.store(sequence, Ordering::Relaxed);
                    producer.beat();
                    clock::sleep(Duration::from_micros(200));
                }
            }
        });
        Writer { stop, written, last, thread: Some(thread) }
    }

    /// Lets it continue at its rate up to record `last`.
    pub fn write_to(&self, last: u64) {
        self.last.store(last, Ordering::Relaxed);
    }

    /// Records written so far.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Ends it: the ring's file goes, as a producer's does.
    pub fn end(mut self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("running").join().expect("the producer ends well");
        self.written()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// What a reader saw between two markers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Seen {
    /// The producer's life; 0 before the first record.
    pub life: u64,
    /// The first sequence.
    pub first: u64,
    /// The last sequence.
    pub last: u64,
    /// Records read.
    pub count: u64,
}

/// A reader that follows replaced rings and panics on a record that is wrong, comes twice, comes back, or is of another life
/// than those before it without a marker between.
pub struct Reader {
    consumer: RingConsumer<Tick>,
    /// The runs that it read; the last one continues.
    pub runs: Vec<Seen>,
}

impl Reader {
    /// Opens the ring as soon as it is there.
    #[track_caller]
    pub fn open(path: &Path, start: StartAt) -> Reader {
        let settings = ConsumerSettings { follow: true, ..ConsumerSettings::default() };
        let consumer = until_ok(&path.to_string_lossy(), || RingConsumer::open(path, start, &settings));
        Reader { consumer, runs: vec![Seen::default()] }
    }

    /// Reads until `enough` is true.
    #[track_caller]
    pub fn read_until(&mut self, what: &str, mut enough: impl FnMut(&Seen) -> bool) {
        let deadline = Deadline::new();
        while !enough(self.runs.last().expect("one at least")) {
            deadline.check(format_args!("{what}; seen {:?}", self.runs));
            match self.consumer.recv(Wait::Backoff, Duration::from_millis(20)).expect("a readable ring") {
                Received::Record { sequence, record } => self.take(sequence, record),
                Received::Replaced { .. } => self.runs.push(Seen::default()),
                Received::Died | Received::Stalled | Received::Resumed | Received::TimedOut => {}
            }
        }
    }

    fn take(&mut self, sequence: u64, words: Tick) {
        let run = self.runs.last_mut().expect("one at least");
        if run.count == 0 {
            (run.life, run.first) = (words[1], sequence);
        }
        assert_eq!(words, tick(run.life, sequence), "record {sequence} after {run:?}");
        assert!(run.count == 0 || sequence > run.last, "record {sequence} after {run:?}");
        run.last = sequence;
        run.count += 1;
    }

    /// The present run: nothing is missing between its first and its last record.
    #[track_caller]
    pub fn assert_dense(&self) {
        let run = self.runs.last().expect("one at least");
        assert_eq!(run.count, run.last + 1 - run.first, "holes in {run:?}: {} lapped", self.consumer.lapped());
    }

    /// Lapped and skipped records.
    pub fn losses(&self) -> (u64, u64) {
        (self.consumer.lapped(), self.consumer.skipped())
    }
}
