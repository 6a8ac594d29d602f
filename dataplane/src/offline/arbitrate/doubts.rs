//! Carries a store's doubts about single packets into the store that gets their messages.

use std::collections::BTreeMap;
use std::path::Path;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::StoreError;
use sluice_store::coverage::{self, Notes, PacketDoubt};
use sluice_store::repair::difference::runs::{Times, hull};

/// A packet that differs is the second copy. The stored one has come earlier, by the delay between the lines.
const LINES_APART_NS: i64 = NANOS_PER_SECOND;

/// Some messages of this time can have wrong bytes.
#[derive(Clone, Copy)]
pub struct Doubt {
    pub packets: u64,
    pub times: Times,
    /// It rests on unplaced packets. So a store that gets these has it too.
    pub is_of_unplaced: bool,
}

impl Doubt {
    /// The doubt of a verdict's span with these times.
    pub fn of_span(PacketDoubt { packets, unplaced }: PacketDoubt, (from_ns, to_ns): Times) -> Doubt {
        let from_ns = from_ns.saturating_sub(if unplaced { LINES_APART_NS } else { 0 });
        Doubt { packets, times: (from_ns, to_ns), is_of_unplaced: unplaced }
    }

    /// Those that a copy of all records of a store would lose.
    pub fn of_store(store: &Path) -> Result<impl Iterator<Item = Doubt> + use<>, StoreError> {
        let spans = coverage::read(store, None)?.spans.into_iter();
        let all = spans.filter_map(|span| Some(Doubt::of_span(span.doubt?, (span.from_ns, span.to_ns))));
        Ok(all.filter(|doubt| !doubt.is_of_unplaced))
    }
}

/// The doubts that concern no added message so far, by their first times. They do not overlap.
#[derive(Default)]
pub(super) struct Doubts(BTreeMap<i64, Doubt>);

impl Doubts {
    pub fn add(&mut self, mut doubt: Doubt) {
        while let Some(other) = self.take(doubt.times) {
            doubt.packets = doubt.packets.saturating_add(other.packets);
            doubt.times = hull(doubt.times, other.times);
        }
        self.0.insert(doubt.times.0, doubt);
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes the doubt about an added message, if there is one.
    pub fn note(&mut self, capture_ns: i64, notes: &Notes) {
        if let Some(doubt) = self.take((capture_ns, capture_ns)) {
            notes.kept_damaged(doubt.packets, doubt.times);
        }
    }

    fn take(&mut self, (from_ns, to_ns): Times) -> Option<Doubt> {
        let (&first_ns, _) = self.0.range(..=to_ns).next_back().filter(|(_, doubt)| doubt.times.1 >= from_ns)?;
        self.0.remove(&first_ns)
    }
}
