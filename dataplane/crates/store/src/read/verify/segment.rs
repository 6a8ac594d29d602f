//! Checks one segment, and reads each of its blocks once. It needs no other segment, so any thread can do it.

use std::ops::ControlFlow;

use sluice_base::sys::file::drop_cache;
use sluice_base::wire::tri::{BlockEntry, BlockError, SegmentIndex};

use super::block::BlockChecker;
use crate::read::query::chunk_damage;
use crate::segments::scan::{Damage, DamageKind, Scan, StoredBlock, scan_checking, whole_file};
use crate::{Segment, StoreError};

/// A segment that waits for its check.
pub(super) struct Job<'a> {
    pub segment: &'a Segment,
    /// A writer may still add to it.
    pub is_growing: bool,
    /// The earlier segments of its part have the arrival indexes below this one.
    pub arrival_min: u64,
}

/// The counts are those of [`Verified`](super::Verified).
#[derive(Default)]
pub(super) struct Checked {
    pub blocks: u64,
    pub records: u64,
    pub data_records: u64,
    pub bytes: u64,
    pub arrival_holes: u64,
    /// The first arrival index of its sound blocks, and the one behind the last.
    pub arrivals: Option<(u64, u64)>,
    pub damage: Vec<Damage>,
    pub is_stopped: bool,
}

impl Job<'_> {
    /// Calls `go_on` with the size of each block, and stops when that returns false.
    pub fn run(&self, checker: &mut BlockChecker, go_on: &mut dyn FnMut(u64) -> bool) -> Result<Checked, StoreError> {
        // The copy frees the footer's index again.
        let segment = self.segment.copy();
        let stated = segment.index.load()?;

        let mut checked = Checked::default();
        let scan = scan_checking(&segment.open()?, &segment.path, self.is_growing, &mut |block| {
            let result = self.check_block(block, checker, &mut checked);
            checked.is_stopped = !go_on(block.header.padded_bytes() as u64);
            if checked.is_stopped { ControlFlow::Break(()) } else { ControlFlow::Continue(result) }
        })?;

        checked.damage.extend(stated.damage.iter().chain(&scan.damage).cloned());
        if segment.sealed && !checked.is_stopped {
            checked.damage.extend(self.missing_block(&stated.index, &scan));
        }
        scan.index.blocks.iter().for_each(|entry| self.check_order(entry, &mut checked));
        Ok(checked)
    }

    /// Adds the records and the damaged chunks of a block to `checked`. After an error, the scan gives up the whole block.
    fn check_block(
        &self,
        block: &StoredBlock<'_>,
        checker: &mut BlockChecker,
        checked: &mut Checked,
    ) -> Result<(), BlockError> {
        let StoredBlock { offset, header, index, records, read } = *block;
        let counted = checker.check(header, index, records)?;

        for &number in &counted.bad_chunks {
            let error = BlockError::Chunk(number as u32);
            // The block can still be on its way to the disk.
            if self.is_growing {
                return Err(error);
            }
            let damage = chunk_damage(&self.segment.path, offset, header, index, number, error);
            checked.damage.push(Damage { what: read.cause_of(error).to_string(), ..damage });
            checked.arrival_holes += u64::from(index.chunks[number].records);
        }

        checked.blocks += u64::from(counted.bad_chunks.is_empty());
        checked.records += counted.records;
        checked.data_records += counted.data_records;
        checked.bytes += header.padded_bytes() as u64;
        Ok(())
    }

    /// The first damage, read past the page cache. A segment that retention has deleted has none.
    pub fn damage_on_disk(
        &self,
        checker: &mut BlockChecker,
        mut go_on: &dyn Fn(u64) -> bool,
    ) -> Result<Option<Damage>, StoreError> {
        let path = &self.segment.path;
        let interrupted = || StoreError::io("test", path, std::io::ErrorKind::Interrupted.into());
        if !go_on(0) {
            return Err(interrupted());
        }

        _ = self.segment.open().map(drop_cache);
        match self.run(checker, &mut go_on) {
            Ok(checked) if checked.is_stopped => Err(interrupted()),
            Ok(checked) => Ok(checked.damage.into_iter().next()),
            Err(error) if error.is_shortage() => Err(error),
            Err(error) if error.is_not_found() => Ok(None),
            Err(StoreError::Format { source, .. }) => Ok(Some(whole_file(path, 0, source.to_string()))),
            Err(error) => Ok(Some(whole_file(path, 0, error.to_string()))),
        }
    }

    /// Each block in the footer must be there, unless the scan has already reported its damage. A block that only the scan finds is no
    /// damage: its write reached the disk after an error, and it counted as lost.
    fn missing_block(&self, stated: &SegmentIndex, scan: &Scan) -> Option<Damage> {
        let found = &scan.index.blocks;
        let missing = stated.blocks.iter().find(|&block| {
            let end = block.offset + block.padded_bytes();
            let is_found = found.get(found.partition_point(|own| own.offset < block.offset)) == Some(block);
            !is_found
                && !scan.damage.iter().any(|damage| damage.offset < end && damage.offset + damage.bytes > block.offset)
        });
        missing.map(|block| self.damage(block, "a block of the footer is missing".into()))
    }

    fn check_order(&self, entry: &BlockEntry, checked: &mut Checked) {
        let (_, next) =
            checked.arrivals.get_or_insert((entry.arrival_first, entry.arrival_first.max(self.arrival_min)));
        if entry.arrival_first < *next {
            let what = format!("arrival index {}, but at least {next} was expected", entry.arrival_first);
            checked.damage.push(self.damage(entry, what));
        }
        checked.arrival_holes += entry.arrival_first.saturating_sub(*next);
        *next = entry.arrival_last.saturating_add(1).max(*next);
    }

    fn damage(&self, entry: &BlockEntry, what: String) -> Damage {
        Damage {
            file: self.segment.path.clone(),
            offset: entry.offset,
            bytes: entry.padded_bytes(),
            what,
            records: Some(entry.record_count.into()),
            lost: Vec::new(),
            kind: DamageKind::Other,
        }
    }
}
