//! Waits for a record of any part: one sleep on the futexes of all rings.

use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::futex::{self, WORDS_MAX};

use super::Part;
use crate::producer_liveness::BEAT_CHECK_EVERY_NS;
use crate::wait::Wait;

/// Rounds over all parts before a reader without a futex pauses. Also the rounds after which a published record that the ring does
/// not give (it waits for its key) stops counting as a reason to stay awake.
const ROUNDS_BEFORE_PAUSE: u32 = 256;
/// The pause of a reader that cannot sleep on futexes.
const PAUSE_NS: i64 = 50_000;

/// One wait, from the first empty round to the record or the timeout.
pub(super) struct Sleep {
    wait: Wait,
    timeout: Duration,
    rounds: u32,
    until_ns: Option<i64>,
}

impl Sleep {
    #[inline]
    pub(super) fn new(wait: Wait, timeout: Duration) -> Sleep {
        Sleep { wait, timeout, rounds: 0, until_ns: None }
    }

    /// Waits a moment after a round without a record. False: the time is over.
    pub(super) fn turn(&mut self, parts: &[Part]) -> bool {
        let (now_ns, timeout_ns) = (clock::monotonic_ns(), i64::try_from(self.timeout.as_nanos()).unwrap_or(i64::MAX));
        let until_ns = *self.until_ns.get_or_insert(now_ns.saturating_add(timeout_ns));
        if now_ns >= until_ns {
            return false;
        }
        self.rounds = self.rounds.saturating_add(1);
        let has_waited = match self.wait {
            Wait::Spin => true,
            // A round polls each part.
            Wait::Futex { spins } if self.rounds as usize * parts.len().max(1) <= spins as usize => true,
            // The rings check their producers after this time.
            Wait::Futex { .. } => sleep(parts, until_ns.min(now_ns + BEAT_CHECK_EVERY_NS)),
            Wait::Backoff => false,
        };
        match has_waited {
            true => std::hint::spin_loop(),
            false if self.rounds < ROUNDS_BEFORE_PAUSE => std::hint::spin_loop(),
            false => clock::sleep(Duration::from_nanos(PAUSE_NS.min(until_ns - now_ns) as u64)),
        }
        true
    }
}

/// Sleeps until any part publishes a record. False if it did not sleep: a record is there, or a ring is read-only.
fn sleep(parts: &[Part], until_ns: i64) -> bool {
    if parts.is_empty() {
        clock::sleep(Duration::from_nanos((until_ns - clock::monotonic_ns()).max(0) as u64));
        return true;
    }
    let gates = || parts.iter().filter_map(|part| part.ring.consumer.ring().gate.as_ref());
    if gates().count() < parts.len() {
        return false;
    }
    let (mut values, mut announced) = ([0; WORDS_MAX], 0);
    for (part, gate) in parts.iter().zip(gates()) {
        let (ring, cursor) = (part.ring.consumer.ring(), part.ring.consumer.cursor());
        let Some(value) = gate.announce_one_of_many(ring, cursor) else { break };
        values[announced] = value;
        announced += 1;
    }
    let has_slept = announced == parts.len() && {
        // One barrier reaches all producers. Each of them has then seen the announcement, or its head is visible here.
        futex::barrier();
        parts.iter().all(|part| part.ring.lag() == 0)
            && futex::wait_any(gates().map(|gate| &*gate.futex).zip(values), until_ns)
    };
    gates().take(announced).for_each(|gate| gate.withdraw());
    has_slept
}
