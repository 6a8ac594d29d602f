//! Compresses the records of sealed blocks, oldest first. The caller chooses the time and the thread.

use sluice_base::wire::tri::{Codec, HEADER_BYTES};

use super::StoreWriter;
use super::settings::BlockBuffer;
use crate::segments::codec::Packer;

impl<B: BlockBuffer> StoreWriter<B> {
    /// Compresses the oldest sealed block that waits for it (zstd only). Returns false if there was none. The caller chooses the time,
    /// because this takes about a millisecond for each MiB.
    pub fn compress_step(&mut self, now: i64) -> bool {
        if !self.wants_compress() {
            return false;
        }

        let mut out = std::mem::take(&mut self.scratch);
        let mut packer = self.packer.take().or_else(|| self.new_packer().ok().map(Box::new));
        let is_packed =
            packer.as_mut().zip(self.unpacked().next()).is_some_and(|(packer, records)| packer.pack(records, &mut out));
        self.set_packed(is_packed.then_some(&out), now);

        self.packer = packer;
        self.scratch = out;
        true
    }

    /// A packer for its level.
    pub(crate) fn new_packer(&self) -> std::io::Result<Packer> {
        Packer::new(self.settings.zstd_level)
    }

    /// Whether a sealed block waits for [`StoreWriter::compress_step`].
    pub fn wants_compress(&self) -> bool {
        self.sealed.back().is_some_and(|&at| !self.slots[at].packed)
    }

    /// The place in `sealed` of the oldest block that waits for compression. All later ones wait too.
    fn first_unpacked(&self) -> usize {
        self.sealed.partition_point(|&at| self.slots[at].packed)
    }

    /// The number of blocks that wait for compression.
    pub(crate) fn unpacked_blocks(&self) -> usize {
        self.sealed.len() - self.first_unpacked()
    }

    /// The number of blocks that are being written, or wait for a segment or for space.
    pub(crate) fn blocks_for_disk(&self) -> usize {
        self.slots.len() - self.free.len() - usize::from(self.filling.is_some()) - self.unpacked_blocks()
    }

    /// The records of each block that waits for compression, oldest first.
    pub(crate) fn unpacked(&self) -> impl Iterator<Item = &[u8]> {
        let waiting = self.sealed.range(self.first_unpacked()..).map(|&at| &self.slots[at]);
        waiting.map(|slot| &slot.buffer[HEADER_BYTES..][..slot.stored_bytes])
    }

    /// Gives the oldest of these blocks its compressed records. With `None`, it stays as it is.
    pub(crate) fn set_packed(&mut self, packed: Option<&[u8]>, now: i64) {
        let at = *self.sealed.get(self.first_unpacked()).expect("a block waits for compression");
        let slot = &mut self.slots[at];
        if let Some(packed) = packed {
            slot.buffer[HEADER_BYTES..][..packed.len()].copy_from_slice(packed);
            slot.stored_bytes = packed.len();
            slot.codec = Codec::Zstd;
        }
        slot.packed = true;
        self.issue(now);
    }
}
