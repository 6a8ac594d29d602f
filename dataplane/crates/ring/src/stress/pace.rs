//! The producer: publishes each record at its scheduled time, or as soon as possible after it.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use hdrhistogram::Histogram;
use sluice_base::measure::percentiles::time_histogram;
use sluice_base::measure::schedule::Schedule;
use sluice_base::sys::clock::{self, monotonic_ns};

use super::{CHECK, DUE, Load, NUMBER, RUN, STAMP};
use crate::{InlineSender, RingProducer};

/// Most records of one publication. The records of one publication have the same timestamp.
const BATCH: usize = 64;
/// The producer sleeps only before longer waits: by default the kernel's timers may be 50 µs late, and waking takes time too.
const SLEEP_NS_MIN: i64 = 150_000;
/// A sleep ends this long before the scheduled time.
const SLEEP_SLACK_NS: i64 = 100_000;

/// The published records.
#[derive(Clone, Debug)]
pub(super) struct Published {
    /// Records.
    pub count: u64,
    /// How long after its scheduled time the last burst was published.
    pub last_late_ns: i64,
    /// How long after its scheduled time the producer began each burst.
    pub lateness: Histogram<u64>,
}

/// How a producer waits for the scheduled time.
pub(super) trait WaitUntilDue {
    /// Called repeatedly until `left_ns` have passed.
    fn idle(&mut self, left_ns: i64) -> Result<(), super::StressError>;
}

/// Sleeps, and yields the CPU shortly before the scheduled time.
pub(super) struct SleepUntilDue;

impl WaitUntilDue for SleepUntilDue {
    fn idle(&mut self, left_ns: i64) -> Result<(), super::StressError> {
        match left_ns {
            SLEEP_NS_MIN.. => clock::sleep(Duration::from_nanos((left_ns - SLEEP_SLACK_NS) as u64).min(CHECK)),
            _ => std::thread::yield_now(),
        }
        Ok(())
    }
}

pub(super) struct SpinUntilDue;

impl WaitUntilDue for SpinUntilDue {
    fn idle(&mut self, _: i64) -> Result<(), super::StressError> {
        std::hint::spin_loop();
        Ok(())
    }
}

impl WaitUntilDue for crate::replication::step::Server {
    fn idle(&mut self, _: i64) -> Result<(), super::StressError> {
        self.step()?;
        Ok(())
    }
}

/// Publishes the load from `start_ns` on, with record 1 of a new ring. `note` gets the number and timestamp of each record
/// before it is published. Waits only for the scheduled time.
pub(super) fn produce<const W: usize, S: InlineSender>(
    producer: &mut RingProducer<[u64; W], S>,
    (load, run, start_ns): (&Load, u64, i64),
    idle: &mut impl WaitUntilDue,
    mut note: impl FnMut(u64, i64),
    stop: &AtomicBool,
) -> Result<Published, super::StressError> {
    let (total, burst, schedule) = (load.total(), load.burst(), Schedule::new(load.rate as f64, start_ns));
    let mut lateness = time_histogram();
    let mut due = start_ns;
    let mut batch = vec![[0; W]; BATCH.min(burst as usize)];
    let mut number = 1;
    while number <= total {
        due = schedule.due_ns(number - 1);
        let mut now = monotonic_ns();
        while now < due {
            idle.idle(due - now)?;
            super::check_stop(stop)?;
            now = monotonic_ns();
        }
        super::check_stop(stop)?;
        lateness.saturating_record((now - due) as u64);
        let end = (number + burst).min(total + 1);
        while number < end {
            let count = ((end - number) as usize).min(batch.len());
            let now = monotonic_ns();
            for record in &mut batch[..count] {
                fill(record, number, [now as u64, due as u64, number, run]);
                note(number, now);
                number += 1;
            }
            producer.push_batch(&batch[..count]);
        }
    }
    Ok(Published { count: total, last_late_ns: monotonic_ns() - due, lateness })
}

#[inline]
fn fill<const W: usize>(record: &mut [u64; W], number: u64, head: [u64; 4]) {
    (record[STAMP], record[DUE], record[NUMBER], record[RUN]) = (head[0], head[1], head[2], head[3]);
    record[RUN + 1..].fill(number);
    if let Some(last) = record[RUN + 1..].last_mut() {
        *last = !number;
    }
}

/// Whether a record is as it was published.
#[inline]
pub(super) fn is_undamaged<const W: usize>(record: &[u64; W]) -> bool {
    let number = record[NUMBER];
    match record[RUN + 1..].split_last() {
        Some((last, filling)) => *last == !number && filling.iter().all(|word| *word == number),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConsumerSettings, RingConsumer, RingSettings, StartAt};

    #[test]
    fn every_record_is_published_in_order_at_its_time() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("ring");
        let load = Load { rate: 1_000_000, seconds: 0.005, size: 56, even: false };
        let settings = RingSettings { capacity: 8_192, ..RingSettings::default() };
        let mut producer = RingProducer::<[u64; 7]>::create(&path, &settings).expect("a ring");
        let mut reader =
            RingConsumer::<[u64; 7]>::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("it");
        let (start, mut noted) = (monotonic_ns(), 0);
        let note = |number, _| noted = number;
        let stop = AtomicBool::new(false);
        let pushed =
            produce(&mut producer, (&load, 9, start), &mut SpinUntilDue, note, &stop).expect("the run is not stopped");
        assert_eq!((pushed.count, noted, pushed.lateness.len()), (5_000, 5_000, 100));
        assert!(monotonic_ns() - start >= 4_950_000, "the last burst has its time too");
        assert!(pushed.last_late_ns >= 0);
        for number in 1..=5_000 {
            let record = reader.try_recv().expect("it was published");
            assert!(is_undamaged(&record) && record[NUMBER] == number && record[RUN] == 9, "{record:?}");
            assert!(
                record[DUE] as i64 == start + (number as i64 - 1) / 50 * 50_000 && record[STAMP] >= record[DUE],
                "{record:?}"
            );
        }
        assert!(reader.try_recv().is_none());
        for word in 4..7 {
            let mut torn = [0; 7];
            fill(&mut torn, 5, [1, 1, 5, 1]);
            torn[word] ^= 1;
            assert!(!is_undamaged(&torn));
        }
    }

    #[test]
    fn a_late_producer_does_not_wait_and_reports_its_delay() {
        let folder = tempfile::tempdir().expect("a folder");
        let load = Load { rate: 1_000, seconds: 0.1, size: 32, even: true };
        let mut producer =
            RingProducer::<[u64; 4]>::create(&folder.path().join("ring"), &RingSettings::default()).expect("a ring");
        let start = monotonic_ns() - 1_000_000_000;
        let stop = AtomicBool::new(false);
        let pushed = produce(&mut producer, (&load, 1, start), &mut SleepUntilDue, |_, _| {}, &stop).expect("runs");
        assert_eq!(pushed.count, 100);
        assert!(pushed.lateness.min() >= 850_000_000, "the last one was due 100 ms after the start");
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let more = Load { rate: 10_000, ..load };
        let result = produce(&mut producer, (&more, 1, start), &mut SleepUntilDue, |_, _| {}, &stop);
        assert!(matches!(result, Err(super::super::StressError::Stopped)), "{result:?}");
    }
}
