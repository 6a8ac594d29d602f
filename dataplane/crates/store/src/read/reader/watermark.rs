//! Finds the part of a store that is complete, while a writer adds to it.

use sluice_base::wire::tri::SECTOR_BYTES;

use crate::read::reader::Reader;

impl Reader {
    /// Two arrival indexes: the end of the part where no record is missing, and the end of the store. Between them, blocks can be missing.
    /// A writer writes several blocks at once, and a later one can be finished first.
    pub fn settled(&self) -> (u64, u64) {
        let (mut settled, mut begun) = (0, 0);
        // Whether all blocks up to here are there.
        let (mut whole, mut sealed) = (true, true);
        for segment in
            self.segments()[self.ordered.saturating_sub(1)..].iter().filter(|segment| segment.summary.blocks > 0)
        {
            let (first, last) = segment.summary.arrivals;
            // The last blocks of the segment before may still be missing.
            whole &= sealed || first == settled;
            begun = last + 1;
            sealed = segment.sealed || !self.is_live();
            if !whole {
                continue;
            }
            if sealed {
                settled = last + 1;
                continue;
            }
            let mut at = SECTOR_BYTES as u64;
            for block in &segment.index.blocks {
                whole &= block.offset == at;
                if !whole {
                    break;
                }
                at = block.offset + block.padded_bytes();
                settled = block.arrival_last + 1;
            }
        }
        (settled, begun)
    }
}
