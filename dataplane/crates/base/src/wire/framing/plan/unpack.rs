//! The messages of a compressed packet. A capture stores such a packet as it came; only the readers unpack it.

use std::io::Read;

use super::Plan;
use crate::wire::framing::segment::Messages;

/// Most bytes of the messages in one packet. HKEX can have 255 messages of at most 1,456 bytes; Euronext allows 8,192 bytes.
const UNPACKED_BYTES_MAX: usize = 512 * 1024;
/// One byte of LZ4 stands for at most this many.
const LZ4_RATIO_MAX: usize = 255;

impl Plan {
    /// Whether the header at the start of `payload` marks its packet as compressed.
    pub fn is_compressed(&self, payload: &[u8]) -> bool {
        self.compressed.is_some_and(|test| test.finds(payload))
    }

    /// Replaces `out` with the messages of a compressed block, and returns their number.
    ///
    /// `None` if the framing has no compression, the block is damaged or too large, or the result is not complete messages.
    pub fn unpack(&self, block: &[u8], out: &mut Vec<u8>) -> Option<u32> {
        out.clear();
        if self.form.zlib.is_some() {
            flate2::bufread::ZlibDecoder::new(block).take(UNPACKED_BYTES_MAX as u64 + 1).read_to_end(out).ok()?;
        } else if self.form.lz4.is_some() {
            out.resize(UNPACKED_BYTES_MAX.min(LZ4_RATIO_MAX * block.len()), 0);
            let bytes = lz4_flex::block::decompress_into(block, out).ok()?;
            out.truncate(bytes);
        }
        let mut messages = Messages::new(out, self.messages()?);
        let count = messages.by_ref().count() as u32;
        (count > 0 && messages.rest().is_empty() && out.len() <= UNPACKED_BYTES_MAX).then_some(count)
    }
}
