//! Asks an address again after a gap or an end. It can be that of a load balancer, whose other servers continue the stream.

use super::{SECOND_NS, Trouble};

/// A balancer that chooses between two servers at random misses one so often in 1 of 65,536 cases.
pub(super) const ATTEMPTS_MAX: u32 = 16;
/// The attempts end after this time, so that a single server's client ends within 2 s.
const ATTEMPTS_NS_MAX: i64 = 18 * SECOND_NS / 10;
/// A server that has accepted the stream, and still has it this long after the attempts' time, has given another answer.
const ACCEPTED_NS: i64 = SECOND_NS / 5;

/// The further attempts with one address since the last ledger.
#[derive(Clone, Copy, Default, Debug)]
pub(super) enum Recheck {
    #[default]
    NotBegun,
    Running {
        answer: Trouble,
        attempts_left: u32,
        until_ns: i64,
    },
    Done,
}

impl Recheck {
    /// When the attempts end, while they run.
    pub(super) fn until_ns(self) -> Option<i64> {
        match self {
            Recheck::Running { until_ns, .. } => Some(until_ns),
            Recheck::NotBegun | Recheck::Done => None,
        }
    }

    pub(super) fn is_running(self) -> bool {
        self.until_ns().is_some()
    }

    pub(super) fn expire(&mut self, now: i64) {
        if self.until_ns().is_some_and(|until_ns| now >= until_ns) {
            *self = Recheck::Done;
        }
    }

    /// A connection has ended with `trouble`. Returns the earlier answer, if that one stands.
    pub(super) fn note(&mut self, trouble: Trouble, was_accepted: bool, now: i64) -> Option<Trouble> {
        if was_accepted && self.until_ns().is_some_and(|until_ns| now >= until_ns + ACCEPTED_NS) {
            *self = Recheck::NotBegun;
        }

        let is_gap_or_end = matches!(trouble, Trouble::Lacks(_) | Trouble::Ended);
        let Recheck::Running { answer, attempts_left, until_ns } = *self else {
            if is_gap_or_end && matches!(self, Recheck::NotBegun) {
                *self =
                    Recheck::Running { answer: trouble, attempts_left: ATTEMPTS_MAX, until_ns: now + ATTEMPTS_NS_MAX };
            }
            return None;
        };

        // The smallest gap counts. Each gap shows later ledgers, so it disproves an end.
        let stands = match (answer, trouble) {
            (Trouble::Lacks(before), Trouble::Lacks(oldest)) => before <= oldest,
            (_, trouble) => matches!(trouble, Trouble::Ended | Trouble::Lost),
        };
        let answer = if stands { answer } else { trouble };

        *self = match attempts_left > 1 && (stands || is_gap_or_end) {
            true => Recheck::Running { answer, attempts_left: attempts_left - 1, until_ns },
            false => Recheck::Done,
        };
        stands.then_some(answer)
    }
}
