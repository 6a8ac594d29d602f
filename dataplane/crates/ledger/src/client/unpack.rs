//! Decompresses a chunk: exactly one zstd frame, with a limit for its size.

use zstd::bulk::Decompressor;
use zstd::zstd_safe;

/// Why a compressed chunk is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnpackError {
    /// Not exactly one zstd frame.
    #[error("not exactly one zstd frame")]
    NotOneFrame,
    /// A damaged frame, or more bytes than allowed.
    #[error("a damaged zstd frame, or more than {limit} bytes after decompression")]
    Frame {
        /// The limit.
        limit: usize,
    },
}

/// Decompresses chunks.
pub struct Unpacker {
    decompressor: Decompressor<'static>,
}

/// Skippable frames have magic numbers 0x184D2A50 to 0x184D2A5F (RFC 8878, 3.1.2). They hold no data.
const SKIPPABLE_MAGIC: u32 = 0x184D_2A50;

impl Unpacker {
    /// Makes the decompressor.
    ///
    /// # Errors
    /// zstd got no memory.
    pub fn new() -> std::io::Result<Unpacker> {
        Ok(Unpacker { decompressor: Decompressor::new()? })
    }

    /// Decompresses `payload` to the start of `out`, and returns the number of bytes. `out` is the limit.
    ///
    /// # Errors
    /// See [`UnpackError`].
    pub fn unpack(&mut self, payload: &[u8], out: &mut [u8]) -> Result<usize, UnpackError> {
        let magic = payload.first_chunk().map(|magic| u32::from_le_bytes(*magic));
        let one = zstd_safe::find_frame_compressed_size(payload) == Ok(payload.len())
            && magic.is_some_and(|magic| magic & !0xf != SKIPPABLE_MAGIC);
        if !one {
            return Err(UnpackError::NotOneFrame);
        }
        let limit = out.len();
        self.decompressor.decompress_to_buffer(payload, out).map_err(|_| UnpackError::Frame { limit })
    }
}
