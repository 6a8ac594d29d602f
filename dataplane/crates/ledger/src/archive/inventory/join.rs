//! Joins the segments of several runs into one history, as far as their ledgers allow. No I/O of its own.
//!
//! A writer has compared the ledgers of one run already. So only different runs are compared here.

use std::cmp::Reverse;

use crate::archive::format::Record;
use crate::archive::index::{Index, IndexedSegment};
use crate::archive::run::are_different;
use crate::meta_stream::chain::{Hex, Link};

/// The history so far. `link` gives the header of a real ledger that can be read.
pub(super) struct Joined<L> {
    link: L,
    records: Index,
    /// Zeros while no run has named it.
    network: [u8; 8],
}

impl<L: FnMut(Record) -> Option<Link>> Joined<L> {
    pub fn new(leading_run: &[&IndexedSegment], link: L) -> Joined<L> {
        let mut joined = Joined { link, records: Index::default(), network: [0; 8] };
        leading_run.iter().for_each(|segment| joined.add(segment));
        joined
    }

    /// Adds the segments of another run. Returns the numbers of those that stay outside, each with the reason.
    pub fn join(&mut self, run: &[&IndexedSegment], was_aside: impl Fn(&IndexedSegment) -> bool) -> Vec<(u64, String)> {
        let earlier = || {
            run.iter().any(|segment| was_aside(segment)).then(|| "an earlier start found that they do not fit".into())
        };
        let contradiction = run.iter().find_map(|segment| self.compare(segment).err()).or_else(earlier);
        let (mut newest_first, mut outside) = (run.to_vec(), Vec::new());
        newest_first.sort_by_key(|segment| Reverse(segment.records.last().map(|last| last.stored.sequence)));
        for segment in newest_first {
            match &contradiction {
                // Two histories can share their beginning, but only a hash shows it.
                Some(why) if !self.proves(segment) => outside.push((segment.header.number, why.clone())),
                _ => self.add(segment),
            }
        }
        outside
    }

    fn add(&mut self, segment: &IndexedSegment) {
        self.records.add(&segment.records);
        if self.network == [0; 8] {
            self.network = segment.header.run.network;
        }
    }

    /// The nearest ledger with this sequence or a lower one, and the nearest with a higher one.
    fn neighbours(&mut self, sequence: u32) -> (Option<Link>, Option<Link>) {
        let ranges = self.records.ranges();
        let mut link = |sequence| (self.link)(self.records.get(sequence)?);
        let below = ranges.down_from(sequence).find_map(&mut link);
        let above = ranges.up_from(sequence.saturating_add(1)).find_map(&mut link);
        (below, above)
    }

    /// Compares the network, both ends of a segment, and the last ledger that the history has too.
    fn compare(&mut self, segment: &IndexedSegment) -> Result<(), String> {
        let (records, network) = (&segment.records, segment.header.run.network);
        if are_different(&network, &self.network) {
            return Err(format!("they are of network {}, not {}", Hex(&network), Hex(&self.network)));
        }
        let mut shared = records.iter().rev().filter(|record| self.records.ranges().contains(record.stored.sequence));
        let shared = shared.find_map(&mut self.link);
        let (first, last) = (records.iter().find_map(&mut self.link), records.iter().rev().find_map(&mut self.link));
        for link in [shared, first, last].into_iter().flatten() {
            let (below, above) = self.neighbours(link.sequence);
            link.between(below.as_ref(), above.as_ref()).map_err(|other| other.to_string())?;
        }
        Ok(())
    }

    /// Whether the history has the hash of a segment's last ledger.
    fn proves(&mut self, segment: &IndexedSegment) -> bool {
        let Some(last) = segment.records.last().and_then(&mut self.link) else { return false };
        let (below, above) = self.neighbours(last.sequence);
        below.is_some_and(|same| same.hash == last.hash) || above.is_some_and(|next| next.previous == last.hash)
    }
}
