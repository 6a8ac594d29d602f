//! How a reader waits for the next record: it spins, polls with pauses, or sleeps on the ring's futex.

use std::time::Duration;

use sluice_base::sys::clock::{self, monotonic_ns};
use sluice_base::sys::futex;

use super::mapping::MappedRing;

/// How a reader waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Polls without a pause. This has the lowest latency and takes a CPU.
    Spin,
    /// Polls, then yields the CPU, then sleeps 50 µs between polls.
    Backoff,
    /// Polls `spins` times, then sleeps in the kernel until the producer wakes it. With read-only access to the ring it waits as
    /// [`Wait::Backoff`].
    Futex {
        /// Polls before the sleep.
        spins: u32,
    },
}

impl Default for Wait {
    fn default() -> Self {
        // As ringfire does. More polls help only if records come faster than a sleep and a wake take (about 5 µs).
        Wait::Futex { spins: 32 }
    }
}

/// Polls between two checks of the time while spinning: about 1 µs.
const POLLS_PER_CLOCK: u32 = 64;
/// Polls before [`Wait::Backoff`] yields, and yields before it sleeps: together about 100 µs.
const SPINS_BEFORE_YIELD: u32 = 64;
const TURNS_BEFORE_SLEEP: u32 = 1_000;
/// The sleep of [`Wait::Backoff`].
const PAUSE: Duration = Duration::from_micros(50);
/// Longest sleep on the futex. Some producers never wake readers (ringfire's in Python), and some are not reached by the barrier.
/// They cause at most this delay.
const SLEEP_NS_MAX: i64 = 50_000_000;

/// One wait: from the first empty poll to the record, the timeout, or a check of the producer.
#[derive(Debug)]
pub(super) struct Waiting {
    wait: Wait,
    timeout: Duration,
    turns: u32,
    until_ns: Option<i64>,
    /// Whether the producer was checked during this wait.
    checked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WaitStep {
    /// Poll again.
    Poll,
    /// Check the producer, then poll again.
    CheckProducer(i64),
    /// The timeout is over.
    TimedOut,
}

impl Waiting {
    pub fn new(wait: Wait, timeout: Duration) -> Waiting {
        Waiting { wait, timeout, turns: 0, until_ns: None, checked: false }
    }

    /// Waits a moment after an empty poll for `cursor`. The next check of the producer is due at `look_ns`.
    pub fn turn(&mut self, view: &MappedRing, cursor: u64, check_ns: i64) -> WaitStep {
        self.turns = self.turns.saturating_add(1);
        if self.turns == u32::MAX {
            // After minutes of polling the counter starts again, so that the time is still checked.
            self.turns = SPINS_BEFORE_YIELD;
        }
        let spins = match self.wait {
            Wait::Spin => u32::MAX,
            Wait::Backoff => SPINS_BEFORE_YIELD,
            Wait::Futex { spins } => spins,
        };
        let polls = self.turns <= spins;
        if polls && !self.turns.is_multiple_of(POLLS_PER_CLOCK) && !self.timeout.is_zero() {
            std::hint::spin_loop();
            return WaitStep::Poll;
        }
        let now_ns = monotonic_ns();
        let timeout_ns = i64::try_from(self.timeout.as_nanos()).unwrap_or(i64::MAX);
        let until_ns = *self.until_ns.get_or_insert(now_ns.saturating_add(timeout_ns));
        if now_ns >= until_ns && (self.checked || now_ns < check_ns) {
            return WaitStep::TimedOut;
        }
        if now_ns >= check_ns {
            self.checked = true;
            return WaitStep::CheckProducer(now_ns);
        }
        if !polls {
            self.pause(view, cursor, (until_ns.min(check_ns) - now_ns).min(SLEEP_NS_MAX));
        }
        WaitStep::Poll
    }

    /// Sleeps or yields, at most about `ns`.
    fn pause(&self, view: &MappedRing, cursor: u64, ns: i64) {
        let length = Duration::from_nanos(ns.max(0) as u64);
        match (&view.gate, self.wait) {
            (Some(gate), Wait::Futex { .. }) => {
                if let Some(value) = gate.announce(view, cursor) {
                    futex::wait(&gate.futex, value, length);
                    gate.withdraw();
                }
            }
            _ if self.turns < TURNS_BEFORE_SLEEP => std::thread::yield_now(),
            _ => clock::sleep(length.min(PAUSE)),
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ring::Geometry;

    use super::*;
    use crate::RingSettings;
    use crate::writer::Writer;

    fn view() -> MappedRing {
        let shape = RingSettings { capacity: 8, ..RingSettings::default() }.shape::<u64>(None).expect("sound");
        let header = Writer::header(Geometry::of(&shape).expect("sound"), 1, false);
        Writer::anonymous(&header, 1).expect("sound").view()
    }

    #[test]
    fn constant_checks_do_not_delay_a_timeout() {
        let view = view();
        for timeout in [Duration::ZERO, Duration::from_millis(1)] {
            let mut waiting = Waiting::new(Wait::Backoff, timeout);
            let turns: Vec<WaitStep> = (0..20_000_000)
                .map(|_| waiting.turn(&view, 1, i64::MIN))
                .take_while(|turn| *turn != WaitStep::TimedOut)
                .collect();
            let checks = turns.iter().filter(|turn| matches!(turn, WaitStep::CheckProducer(_))).count();
            assert!((1..20_000_000).contains(&checks), "{checks} checks in {timeout:?}");
        }
    }

    /// A 32-bit counter of polls overflows after some minutes of spinning.
    #[test]
    fn a_timeout_works_after_minutes_of_spinning() {
        let view = view();
        for wait in [Wait::Spin, Wait::Futex { spins: u32::MAX }] {
            let mut waiting = Waiting::new(wait, Duration::from_millis(1));
            waiting.turns = u32::MAX - 100;
            let ended = (0..20_000_000).any(|_| waiting.turn(&view, 1, i64::MAX) == WaitStep::TimedOut);
            assert!(ended, "{wait:?} does not end");
        }
    }
}
