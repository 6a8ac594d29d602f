//! Counts the late fills that a store has got for gaps which a reader had already returned.

use std::collections::BTreeMap;
use std::path::Path;

use sluice_store::scan::ScanMode;
use sluice_store::{Select, StoreError, WholeStore};

use super::{is_late, ring_key};

/// Gaps that a reader has returned, by their streams' keys in a ring. Their late fills came later.
#[derive(Default)]
pub struct ReturnedGaps {
    gaps: BTreeMap<String, Vec<(u64, u64)>>,
    count: usize,
}

impl ReturnedGaps {
    /// The most separate ranges. Then the last range of a stream grows: all gaps inside it were returned too.
    const RANGES_MAX: usize = 65_536;

    pub fn add(&mut self, key: &str, first: u64, last: u64) {
        let is_full = self.count == Self::RANGES_MAX;
        match self.gaps.get_mut(key).and_then(|gaps| gaps.last_mut()) {
            Some(newest) if is_full => newest.1 = newest.1.max(last),
            None if is_full => {}
            _ => {
                self.gaps.entry(key.into()).or_default().push((first, last));
                self.count += 1;
            }
        }
    }

    /// The number of messages in these gaps that the store has now. After a signal, it stops at the first one.
    pub fn late_fills(&self, store: &Path, is_stopped: &dyn Fn() -> bool) -> Result<u64, StoreError> {
        if self.gaps.is_empty() {
            return Ok(0);
        }

        let mut fills = 0;
        for mut reader in WholeStore::open(store, ScanMode::Index)?.readers {
            let filled = reader.streams().iter().enumerate().filter(|(_, info)| info.late_fills > 0);
            let gaps = filled.filter_map(|(stream, info)| Some((stream, self.gaps.get(&ring_key(&info.key)?)?)));
            let gaps = Vec::from_iter(gaps.flat_map(|(stream, gaps)| gaps.iter().map(move |&gap| (stream, gap))));
            for (stream, (first, last)) in gaps {
                if fills > 0 && is_stopped() {
                    return Ok(fills);
                }
                reader.find_record(Select::Sequence { stream, first, last }, |found| {
                    fills += u64::from(is_late(&found.header));
                    None::<()>
                })?;
            }
        }
        Ok(fills)
    }
}
