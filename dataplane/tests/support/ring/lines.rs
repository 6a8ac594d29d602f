//! Small rings whose records tell their sequence, and threads that sleep until a record comes.
// How long a thread slept is measured in real time.
#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::time::{Duration, Instant};

use sluice::internal::ring::RingSettings;
use sluice::internal::ring::raw::RawReader;

use crate::support::wait::{BOUND, wait};

/// A record that fills a cache line with its sequence word.
pub type Line = [u64; 7];

/// Settings of a small ring.
pub fn small(capacity: u64) -> RingSettings {
    RingSettings { capacity, ..RingSettings::default() }
}

/// Record `sequence`: every word tells it.
pub fn line(sequence: u64) -> Line {
    std::array::from_fn(|index| sequence.wrapping_mul(index as u64 + 1))
}

/// A thread that sleeps on the ring's futex until `sequence` is published. Our readers look again after 50 ms in any case:
/// this one does not, so without a wake [`woken`] fails. It sleeps, or is about to, when this returns.
pub fn sleeper(path: &Path, sequence: u64) -> std::thread::JoinHandle<Duration> {
    let announced = || std::fs::read(path).expect("there")[56];
    let (reader, before) = (RawReader::open(path, true).expect("a ring"), announced());
    let sleeper = std::thread::spawn(move || {
        let begun = Instant::now();
        while reader.head() < sequence {
            if let Some(value) = reader.announce(sequence) {
                sluice::internal::sys::futex::wait(reader.futex().expect("opened to sleep"), value, BOUND);
                reader.withdraw();
            }
        }
        begun.elapsed()
    });
    wait("it sleeps", || announced() != before);
    std::thread::sleep(Duration::from_millis(20));
    sleeper
}

/// The sleeper was woken: it did not sleep until its time was over.
pub fn woken(sleeper: std::thread::JoinHandle<Duration>) {
    let slept = sleeper.join().expect("no panic");
    assert!(slept < BOUND / 2, "no record woke it: it slept for {slept:?}");
}
