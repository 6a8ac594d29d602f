//! Finds the offset between the clocks of two sides, from the capture times of messages that both have.

use foldhash::HashMap;
use sluice_base::units::{NANOS_PER_MILLI, Side};
use sluice_base::wire::framing::segment::{Segment, SessionId};

use crate::fingerprint::fingerprint;
use crate::session_runs::{RESTART_NS_MIN, SEND_SKEW_MAX_NS_DEFAULT};

/// The most samples of one side of a group.
const SAMPLES_MAX: usize = 256;
/// Two paths of an exchange differ by less than this. So a smaller offset is a lead, and stays.
const LEAD_NS_MAX: u64 = 100 * NANOS_PER_MILLI as u64;
/// One equal message can be chance, such as the first one of two days.
const WITNESSES_MIN: usize = 3;

/// The capture times of some messages. Their contents choose them, so both sides choose the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Times {
    /// By number and hash. A message that came at several times has no time.
    samples: HashMap<(u64, u64), Option<i64>>,
    /// The leading zeros that the hash of a sample has.
    level: u32,
}

impl Times {
    pub fn note(&mut self, number: u64, print: u64, send_ns: Option<i64>, capture_ns: i64) {
        // The send time tells equal loops apart. It counts in steps of 17 ms, because two gateways differ a little.
        let sent = (send_ns.unwrap_or(0) >> 24) as u64;
        let hash = (print ^ number ^ sent.rotate_left(24)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if hash.leading_zeros() < self.level {
            return;
        }
        let time = self.samples.entry((number, hash)).or_insert(Some(capture_ns));
        *time = time.filter(|first_ns| first_ns.abs_diff(capture_ns) <= LEAD_NS_MAX);
        if self.samples.len() > SAMPLES_MAX {
            self.level += 1;
            self.samples.retain(|(_, hash), _| hash.leading_zeros() >= self.level);
        }
    }

    /// Removes the numbers with a bit of `mask`. A repeat of them would no longer be seen.
    pub fn thin(&mut self, mask: u64) {
        self.samples.retain(|(number, _), _| number & mask == 0);
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }
}

/// The time on side B minus the time on side A, for each common message.
pub(super) fn differences(a: &[&Times], b: &[&Times]) -> Vec<i64> {
    let of_a: HashMap<_, _> = a.iter().flat_map(|times| &times.samples).collect();
    let of_b = b.iter().flat_map(|times| &times.samples);
    of_b.filter_map(|(key, b_ns)| (*b_ns)?.checked_sub((**of_a.get(key)?)?)).collect()
}

/// Finds sides whose clocks differ too much for a merge that does not correct them.
pub struct ClockWatch {
    sides: Vec<(Side, Times)>,
    /// From this offset on, the arbiter can take the later copy for another run.
    limit_ns: i64,
}

impl ClockWatch {
    /// Reserves the memory for all samples.
    pub fn new(sides: impl Iterator<Item = Side>) -> ClockWatch {
        let times =
            || Times { samples: HashMap::with_capacity_and_hasher(4 * SAMPLES_MAX, Default::default()), level: 0 };
        ClockWatch { sides: sides.map(|side| (side, times())).collect(), limit_ns: SEND_SKEW_MAX_NS_DEFAULT }
    }

    /// Notes a packet of the side at this position in [`ClockWatch::new`].
    pub fn note(&mut self, position: usize, segment: &Segment<'_>, capture_ns: i64) {
        let Some(body) = segment.messages().next().filter(|body| !body.is_empty()) else { return };
        let session = segment.session.session;
        if segment.send_ns.is_none() && session == SessionId::default() {
            // Only the capture times can show a restart of such a feed.
            self.limit_ns = RESTART_NS_MIN;
        }
        let print = fingerprint(body) ^ fingerprint(&session.0);
        self.sides[position].1.note(segment.first, print, segment.send_ns, capture_ns);
    }

    /// A side that is too far behind another one, and its offset in ns.
    pub fn late_side(&self) -> Option<(Side, i64)> {
        let offsets = self.sides.iter().flat_map(|(side, own)| {
            self.sides.iter().map(move |(_, other)| (*side, ClockOffset::of(differences(&[other], &[own])).ns))
        });
        offsets.max_by_key(|(_, ns)| *ns).filter(|(_, ns)| *ns >= self.limit_ns)
    }
}

/// How the clock of side B differs from that of side A.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockOffset {
    /// B minus A: the median of the common messages. 0 if it is only a lead, or if there are none.
    pub ns: i64,
    /// The offset for the order of the packets. It keeps the earlier side ahead, so a stream keeps one clock.
    pub order_ns: i64,
    /// Some messages have another offset: a clock has stepped.
    pub varies: bool,
}

impl ClockOffset {
    pub(super) fn of(mut differences: Vec<i64>) -> ClockOffset {
        differences.sort_unstable();
        let all = differences.len();
        let Some(&median) = differences.get(all / 2) else { return ClockOffset::default() };
        differences.retain(|ns| ns.abs_diff(median) <= LEAD_NS_MAX);
        let varies = all - differences.len() >= WITNESSES_MIN;
        if median.unsigned_abs() <= LEAD_NS_MAX || differences.len() < WITNESSES_MIN {
            return ClockOffset { varies, ..ClockOffset::default() };
        }
        let order_ns = if median > 0 { differences[0] } else { differences[differences.len() - 1] + 1 };
        ClockOffset { ns: median, order_ns, varies }
    }
}
