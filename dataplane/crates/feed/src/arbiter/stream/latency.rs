//! Measures how far one side is ahead of the other, and how old messages are when they are sent.

use std::ops::Range;

use sluice_base::sync::prefetch::prefetch_after;
use sluice_base::units::{SIDES_MAX, Side};

use super::Stream;
use crate::arbiter::Arrival;
use crate::arbiter::short_path::contents::age_ns;
use crate::session_runs::PacketRange;

/// Recent first arrivals remembered per stream for the lead histogram, by end sequence: at 1.7 messages a packet some
/// 2,400 packets, which is more than two sides of one exchange ever lie apart outside an outage. 64 KiB.
pub(super) const RECENT: usize = 4096;
/// The same while a stream has had fewer first arrivals than this: many streams are nearly idle.
pub(super) const RECENT_IDLE: usize = 256;
/// The entry of a stream's next packet lies so far ahead, if that has up to 12 messages. With many streams it has left the cache.
const AHEAD_BYTES: [usize; 3] = [64, 128, 192];

impl Stream {
    /// Leads and message latency, once per segment.
    #[inline(always)]
    pub(super) fn stamps(&mut self, arrival: &Arrival<'_>, claim: &PacketRange, won: bool) {
        let Arrival { side, capture_ns, segment } = arrival;
        match won {
            true => self.note_first(*side, *capture_ns, claim.first..claim.end, age_ns(segment)),
            false => self.note_later(*side, *capture_ns, claim.end),
        }
    }

    /// Notes the first copy of a packet.
    #[inline(always)]
    pub(in crate::arbiter) fn note_first(
        &mut self,
        side: Side,
        capture_ns: i64,
        sequences: Range<u64>,
        age_ns: Option<i64>,
    ) {
        let end = sequences.end;
        self.note_lag(side, capture_ns, sequences);
        self.remember_first(side, capture_ns, end, age_ns);
    }

    #[inline(always)]
    fn remember_first(&mut self, side: Side, capture_ns: i64, end: u64, age_ns: Option<i64>) {
        if let Some(age_ns) = age_ns {
            self.send_minus_message.record(age_ns);
        }
        if (self.first_arrivals as usize) < RECENT_IDLE {
            std::hint::cold_path();
            self.first_arrivals += 1;
            if self.first_arrivals as usize == RECENT_IDLE {
                self.remember_more();
            }
        }
        *self.recent_at(end) = (tag(side, end), capture_ns);
    }

    /// Notes another copy. It shows a lead if the other one of the first two sides was first.
    #[inline(always)]
    pub(in crate::arbiter) fn note_later(&mut self, side: Side, capture_ns: i64, end: u64) {
        let recent = self.recent_at(end);
        let is_known = recent.0 == tag(side, end) ^ 1 && side.0 <= Side::B.0;
        if is_known {
            let lead_ns = capture_ns.wrapping_sub(recent.1);
            recent.0 = u64::MAX;
            let lead_ns = if side == Side::B { lead_ns } else { lead_ns.wrapping_neg() };
            self.lead.record(lead_ns);
            self.slow.measure(lead_ns);
        }
        self.check_return(side, capture_ns, end, is_known);
    }

    /// As [`Stream::note_first`], for a train: each of these messages is a packet.
    #[inline(always)]
    pub(in crate::arbiter) fn note_each_first(&mut self, side: Side, capture_ns: i64, sequences: Range<u64>) {
        let ends = sequences.start + 1..sequences.end + 1;
        self.note_lag(side, capture_ns, sequences);
        let Some(recent) = self.recent.first_chunk_mut::<RECENT>() else {
            std::hint::cold_path();
            return ends.for_each(|end| self.remember_first(side, capture_ns, end, None));
        };

        for end in ends {
            recent[end as usize % RECENT] = (tag(side, end), capture_ns);
            prefetch_after(&recent[end as usize % RECENT], AHEAD_BYTES[1]);
        }
    }

    /// As [`Stream::note_later`], for a train.
    #[inline(always)]
    pub(in crate::arbiter) fn note_each_later(&mut self, side: Side, capture_ns: i64, sequences: Range<u64>) {
        let mut ends = sequences.start + 1..sequences.end + 1;

        // The first copies usually came in one datagram too, so all packets have the same lead.
        if let Some(recent) = self.recent.first_chunk_mut::<RECENT>().filter(|_| side.0 <= Side::B.0) {
            let first_ns = recent[ends.start as usize % RECENT].1;
            while !ends.is_empty() && recent[ends.start as usize % RECENT] == (tag(side, ends.start) ^ 1, first_ns) {
                recent[ends.start as usize % RECENT].0 = u64::MAX;
                ends.start += 1;
            }

            let lead_ns = capture_ns.wrapping_sub(first_ns);
            if let packets @ 1.. = ends.start - 1 - sequences.start {
                let lead_ns = if side == Side::B { lead_ns } else { lead_ns.wrapping_neg() };
                self.lead.record_times(lead_ns, packets);
                self.slow.measure(lead_ns);
                self.check_return(side, capture_ns, ends.start - 1, true);
            }
        }

        for end in ends {
            std::hint::cold_path();
            self.note_later(side, capture_ns, end);
        }
    }

    #[inline(always)]
    fn recent_at(&mut self, end: u64) -> &mut (u64, i64) {
        let recent = &mut self.recent[end as usize & (self.recent.len() - 1)];
        AHEAD_BYTES.into_iter().for_each(|bytes| prefetch_after(recent, bytes));
        recent
    }

    /// A busy stream remembers as many first arrivals as two sides ever lie apart.
    #[cold]
    fn remember_more(&mut self) {
        let few = std::mem::replace(&mut self.recent, vec![(0, 0); RECENT].into());
        for (tag, capture_ns) in few.into_iter().filter(|&(tag, _)| tag != 0 && tag != u64::MAX) {
            self.recent[(tag >> 2) as usize % RECENT] = (tag, capture_ns);
        }
    }
}

/// An end fits 63 bits: the top one is lost to the side, which no real feed will see.
#[inline(always)]
fn tag(side: Side, end: u64) -> u64 {
    end << 2 | u64::from(side.0)
}

const _: () = assert!(SIDES_MAX <= 4, "two bits of a recent entry name the side");
