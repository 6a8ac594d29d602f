//! Checks whether a ring's producer is running: by its lock, its path and its heartbeat.
//!
//! A free lock means that the producer has ended, in every PID namespace. Another file at the path means that it was replaced. A
//! heartbeat that does not change means that it has stalled. Each of them is noticed within 250 ms.

use sluice_base::sys::shared_memory::{PathState, RingFile};
use sluice_base::wire::ring::MOVING;

use super::mapping::MappedRing;

/// Time between two checks of lock and path, which need system calls. Short enough for the 250 ms, and long enough to cost nothing.
pub const CHECK_EVERY_NS: i64 = 100_000_000;

/// Time between two checks of the heartbeat (a load). With [`STALL_AFTER_NS`] and a sleep that ends late, a stall is noticed within
/// 200 ms of the last heartbeat.
pub const BEAT_CHECK_EVERY_NS: i64 = 25_000_000;

/// A producer has stalled when its heartbeat did not change for this long. It must update it more often: the clock of the heartbeat
/// may be 10 ms late.
pub const STALL_AFTER_NS: i64 = 125_000_000;

/// The state of a ring's producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Producer {
    /// It is running.
    Alive,
    /// It is running, but its heartbeat is old.
    Stalled,
    /// It has ended. A producer without a lock looks like this from the beginning.
    Died,
    /// Another ring is at the path.
    Replaced,
}

/// Checks a producer.
#[derive(Clone, Debug)]
pub struct ProducerWatch {
    producer: Producer,
    /// The result of the last check of lock and path.
    held: Producer,
    /// The heartbeat and the head of the ring when the producer was found to have ended.
    dead_at: Option<((u32, u32), u64)>,
    checked_ns: Option<i64>,
    due_ns: i64,
    beat: u32,
    beat_seen_ns: i64,
}

impl ProducerWatch {
    pub(super) fn new(view: &MappedRing) -> ProducerWatch {
        let (producer, beat) = (Producer::Alive, view.life().1);
        ProducerWatch {
            producer,
            held: producer,
            dead_at: None,
            checked_ns: None,
            due_ns: i64::MIN,
            beat,
            beat_seen_ns: 0,
        }
    }

    /// The result of the last check.
    pub fn producer(&self) -> Producer {
        self.producer
    }

    /// When the next check is due.
    pub fn due_ns(&self) -> i64 {
        self.due_ns
    }

    /// Checks the producer if it is time, and returns its state.
    pub(super) fn check(&mut self, view: &MappedRing, now_ns: i64) -> Producer {
        if now_ns < self.due_ns {
            return self.producer;
        }
        let beat = view.life().1;
        if beat != self.beat || self.checked_ns.is_none() {
            (self.beat, self.beat_seen_ns) = (beat, now_ns);
        }
        if self.checked_ns.is_none_or(|checked| now_ns >= checked.saturating_add(CHECK_EVERY_NS)) {
            self.checked_ns = Some(now_ns);
            self.held = self.who_holds(view);
        }
        let every = if beat == 0 { CHECK_EVERY_NS } else { BEAT_CHECK_EVERY_NS };
        self.due_ns = now_ns.saturating_add(every);
        // By the reader's own clock, because time namespaces have different clocks.
        let stalled = beat != 0 && now_ns - self.beat_seen_ns >= STALL_AFTER_NS;
        let found = if stalled && self.held == Producer::Alive { Producer::Stalled } else { self.held };
        self.producer = found;
        found
    }

    /// Makes the next check due at once.
    pub(super) fn make_due(&mut self) {
        self.due_ns = i64::MIN;
    }

    fn who_holds(&mut self, view: &MappedRing) -> Producer {
        // Only this process can write its own memory.
        let Some(file) = &view.file else { return Producer::Alive };
        if file.path_now() == PathState::Replaced {
            // A running producer keeps its readers, unless another one has taken the path.
            let is_taken = || RingFile::open(file.path(), false).is_ok_and(|other| !other.creator_is_gone());
            let stays = !file.creator_is_gone() && (view.move_mark() == MOVING || !is_taken());
            return if stays { Producer::Alive } else { Producer::Replaced };
        }
        // While nothing changes, do not try the lock again: ringfire's next producer would fail if the lock were busy at that moment.
        // A next producer of sluice changes the heartbeat, and one of ringfire moves the head.
        let now = (view.life(), view.head());
        if self.dead_at == Some(now) {
            return Producer::Died;
        }
        let gone = file.creator_is_gone();
        self.dead_at = gone.then_some(now);
        if gone { Producer::Died } else { Producer::Alive }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use sluice_base::sys::clock;

    use super::*;
    use crate::RingSettings;

    /// The heartbeat changes at 0 and 90 ms, then not until 400 ms. The numbers are the checks in between, in ms.
    #[test]
    fn a_stall_is_found_within_its_time() {
        let path = PathBuf::from(format!("/dev/shm/sluice-liveness-{}", std::process::id()));
        let settings = RingSettings { capacity: 8, heartbeat: true, ..RingSettings::default() };
        let shape = settings.shape::<u64>(None).expect("sound");
        let writer = settings.create(&path, &shape).expect("made").writer;
        let view = MappedRing::open(&path, crate::mapping::WritablePart::ReadOnly, false).expect("a ring");
        let mut watch = ProducerWatch::new(&view);
        let mut changes = Vec::new();
        for ms in (0..700).step_by(5) {
            if matches!(ms, 0 | 90 | 400) {
                // The heartbeat is a time, so it needs a later one.
                clock::sleep(Duration::from_millis(20));
                writer.beat();
            }
            if ms == 600 {
                writer.file().expect("on a file").release();
            }
            let before = watch.producer();
            let found = watch.check(&view, ms * 1_000_000);
            changes.extend((found != before).then_some((ms, found)));
        }
        let found: Vec<Producer> = changes.iter().map(|change| change.1).collect();
        assert_eq!(found, [Producer::Stalled, Producer::Alive, Producer::Stalled, Producer::Died], "{changes:?}");
        for ((ms, _), cause) in changes.iter().zip([90, 400, 400, 600]) {
            assert!((0..250).contains(&(ms - cause)), "{changes:?}");
        }
    }
}
