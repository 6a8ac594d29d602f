//! Counts the late fills that a store has got for gaps which a reader had already returned.

use std::collections::BTreeMap;
use std::path::Path;

use super::{is_late, ring_key};
use crate::store::scan::ScanMode;
use crate::store::{QueryResult, Reader, Select, StoreError, WholeStore};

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
        let mut parts = WholeStore::open(store, ScanMode::Index)?.readers.into_iter();
        parts.try_fold(0, |fills, reader| self.add_late_fills(reader, fills, is_stopped))
    }

    fn add_late_fills(
        &self,
        mut reader: Reader,
        mut fills: u64,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<u64, StoreError> {
        let filled = reader.streams().iter().enumerate().filter(|(_, info)| info.late_fills > 0);
        let gaps = filled.filter_map(|(stream, info)| Some((stream, self.gaps.get(&ring_key(&info.key)?)?)));
        for (stream, gaps) in gaps.collect::<Vec<_>>() {
            for &(first, last) in gaps {
                if fills > 0 && is_stopped() {
                    return Ok(fills);
                }
                let mut query = reader.query(Select::Sequence { stream, first, last });
                while let Some(step) = query.step()? {
                    fills += u64::from(matches!(step, QueryResult::Record(found) if is_late(&found.header)));
                }
            }
        }
        Ok(fills)
    }
}
