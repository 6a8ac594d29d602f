//! What a reader remembers of the blocks that it has read. A complete block never changes.

use std::collections::HashMap;
use std::sync::Arc;

use sluice_base::wire::tri::{BlockError, BlockHeader, BlockIndex};

use crate::segments::scan::unpack;

/// Memory of the block indexes of a whole store. One takes 3 to 110 KB, by the streams in its block.
const INDEX_BYTES_MAX: usize = 48 << 20;

/// Header and index area of a block, after the check of their checksum.
pub(crate) type CheckedBlock = Arc<(BlockHeader, BlockIndex)>;
/// The UUID of a block's segment, and its offset.
pub(crate) type BlockName = ([u8; 16], u64);

pub(crate) struct BlockCache {
    indexes: HashMap<BlockName, CheckedBlock>,
    index_bytes: usize,
    index_bytes_max: usize,
    /// The records of the block that was decompressed last. A small query looks into its block several times.
    unpacked: Arc<Vec<u8>>,
    unpacked_name: Option<BlockName>,
}

impl BlockCache {
    /// So many `readers` share the memory.
    pub fn new(readers: usize) -> BlockCache {
        BlockCache {
            indexes: HashMap::new(),
            index_bytes: 0,
            index_bytes_max: INDEX_BYTES_MAX / readers,
            unpacked: Arc::default(),
            unpacked_name: None,
        }
    }

    pub fn clear(&mut self) {
        self.indexes.clear();
        self.index_bytes = 0;
        self.forget_unpacked();
    }

    pub fn index(&self, name: BlockName) -> Option<CheckedBlock> {
        self.indexes.get(&name).cloned()
    }

    pub fn add_index(&mut self, name: BlockName, block: (BlockHeader, BlockIndex)) -> CheckedBlock {
        let BlockIndex { chunks, ranges, streams } = &block.1;
        let lists_bytes = size_of_val(&chunks[..]) + size_of_val(&ranges[..]) + size_of_val(&streams[..]);
        let bytes = size_of_val(&block) + lists_bytes + streams.iter().map(|(_, key)| key.len()).sum::<usize>();
        if self.index_bytes + bytes > self.index_bytes_max {
            self.clear();
        }

        let block = Arc::new(block);
        self.index_bytes += bytes;
        self.indexes.insert(name, Arc::clone(&block));
        block
    }

    pub fn unpacked(&self, name: BlockName) -> Option<Arc<Vec<u8>>> {
        (self.unpacked_name == Some(name)).then(|| Arc::clone(&self.unpacked))
    }

    pub fn unpack(&mut self, name: BlockName, header: &BlockHeader, stored: &[u8]) -> Result<Arc<Vec<u8>>, BlockError> {
        // Another search can still be in the last block.
        if Arc::strong_count(&self.unpacked) > 1 {
            self.unpacked = Arc::default();
        }

        self.unpacked_name = None;
        unpack(header, stored, Arc::make_mut(&mut self.unpacked))?;
        self.unpacked_name = Some(name);
        Ok(Arc::clone(&self.unpacked))
    }

    /// Makes the next query read its block again. The records of a running write may not have been in the file yet.
    pub fn forget_unpacked(&mut self) {
        self.unpacked_name = None;
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::units::{Side, StreamId};

    use super::*;
    use crate::{Reader, RecordMeta, SyncSettings, SyncStore};

    #[test]
    fn the_indexes_of_all_parts_stay_within_one_limit() {
        let folder = tempfile::tempdir().unwrap();
        let mut store =
            SyncStore::create(folder.path(), SyncSettings { segment_bytes: 4 << 20, ..Default::default() }).unwrap();
        for stream in (0..96).map(StreamId) {
            store.stream_begin_key(stream, &format!("opra/g{}/r0", stream.0));
            store.append(&RecordMeta::message(stream, Side::A, 1, 0), b"quote").unwrap();
        }
        store.close().unwrap();
        let block = Reader::open(folder.path()).unwrap().block(0, 0).unwrap().unwrap();

        let mut cache = BlockCache::new(32);
        for offset in 0..1_000 {
            cache.add_index(([0; 16], offset), (*block).clone());
            assert!(32 * cache.indexes.len() * block.0.index_bytes as usize <= INDEX_BYTES_MAX);
        }
    }
}
