//! Judges whether a mirror's multicast group works at present.
//!
//! An old gap says nothing about that. After an outage, all mirrors have one, and the source's link may not carry a stream for each.

use sluice_base::units::NANOS_PER_MILLI;

/// With less loss than this share, datagrams and repair are faster than TCP.
pub(super) const NARROW_LOSS: f64 = 0.05;
/// A period has at least this time and these records.
const PERIOD_NS: i64 = 200 * NANOS_PER_MILLI;
const PERIOD_RECORDS: u64 = 16;
/// An outage spoils at most the periods of its beginning and its end.
const BAD_PERIODS: u32 = 3;

#[derive(Default)]
struct Period {
    since_ns: i64,
    /// Records above this head are new.
    head: u64,
    /// New records in datagrams, and those of them for which `hold_back` had no room.
    arrived: u64,
    refused: u64,
    /// Records by TCP, and old ones in datagrams.
    repaired: u64,
}

#[derive(Default)]
pub(super) struct GroupQuality {
    period: Period,
    bad_periods: u32,
}

impl GroupQuality {
    pub(super) fn new(head: u64, now: i64) -> GroupQuality {
        GroupQuality { period: Period { since_ns: now, head, ..Period::default() }, bad_periods: 0 }
    }

    #[inline]
    pub(super) fn count_datagram(&mut self, first: u64, records: u16) {
        match first > self.period.head {
            true => self.period.arrived += u64::from(records),
            false => self.count_repair(records),
        }
    }

    pub(super) fn count_repair(&mut self, records: u16) {
        self.period.repaired += u64::from(records);
    }

    pub(super) fn count_refused(&mut self, records: u16) {
        self.period.refused += u64::from(records);
    }

    /// The group fails if new datagrams go on losing most records, or clearly more than the repairs bring meanwhile.
    pub(super) fn fails(&mut self, source_head: u64, datagram_ns: Option<i64>, now: i64) -> bool {
        let Period { since_ns, head, arrived, refused, repaired } = self.period;
        let sent = source_head.saturating_sub(head);

        // Silence has its own rule. A head that falls was that of a stray datagram.
        if datagram_ns.is_none_or(|came_ns| now - came_ns >= PERIOD_NS) || source_head < head {
            *self = GroupQuality::new(source_head, now);
        } else if now - since_ns >= PERIOD_NS && sent >= PERIOD_RECORDS {
            let lost = sent.saturating_sub(arrived);
            let unrepaired = (lost + refused).saturating_sub(repaired);
            let is_bad = lost > sent / 2 || unrepaired as f64 >= NARROW_LOSS * sent as f64;

            let bad_periods = if is_bad { self.bad_periods.saturating_add(1) } else { 0 };
            *self = GroupQuality { bad_periods, ..GroupQuality::new(source_head, now) };
        }
        self.bad_periods >= BAD_PERIODS
    }
}
