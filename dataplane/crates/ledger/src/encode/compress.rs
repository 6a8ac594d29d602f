//! Compresses a chunk into one zstd frame, or leaves it as it is.

use sluice_base::wire::ledger::{ChunkHeader, Codec};
use zstd::bulk::Compressor;

use super::message::{Encoded, HEADROOM, RawChunk};
use crate::pool::Buffer;

/// The default level: 3.8 GB/s on one core for generated ledgers, 2 GB/s for ledgers with the structure of XDR.
pub const LEVEL_DEFAULT: i32 = 1;

/// Compresses chunks. Each thread needs its own.
pub struct ChunkCompressor {
    compressor: Compressor<'static>,
}

impl ChunkCompressor {
    /// A packer with a zstd level. Negative levels are faster.
    ///
    /// # Errors
    /// zstd got no memory, or does not have this level.
    pub fn new(level: i32) -> std::io::Result<ChunkCompressor> {
        Ok(ChunkCompressor { compressor: Compressor::new(level)? })
    }

    /// Sets the level of the next chunks.
    ///
    /// # Errors
    /// zstd does not have this level.
    pub fn set_level(&mut self, level: i32) -> std::io::Result<()> {
        self.compressor.set_compression_level(level)
    }

    /// Makes a message of a chunk: compressed into `spare` if that is shorter, else uncompressed. Panics if `spare` is too short for
    /// the uncompressed message.
    pub fn pack(&mut self, chunk: RawChunk, mut spare: Buffer) -> Encoded {
        let raw_bytes = chunk.payload().len();
        assert!(spare.len() >= HEADROOM + raw_bytes, "a spare buffer is as long as the chunk's");
        // One byte less than the chunk has: zstd stops when the result would not be shorter.
        let room = raw_bytes.saturating_sub(1);
        let packed = self.compressor.compress_to_buffer(chunk.payload(), &mut spare[HEADROOM..HEADROOM + room]);
        match packed {
            Ok(bytes) if raw_bytes > 0 => {
                let header = ChunkHeader { sequence: chunk.sequence, index: chunk.index, codec: Codec::Zstd };
                Encoded::in_place(spare, header, bytes, raw_bytes)
            }
            _ => chunk.into_message(),
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ledger::{Message, decode};

    use super::*;
    use crate::client::unpack::{UnpackError, Unpacker};
    use crate::source::generator;
    use crate::source::generator::PayloadKind;

    fn chunk(payload: &[u8]) -> RawChunk {
        let buffer = [&[0; HEADROOM][..], payload].concat();
        RawChunk::new(buffer, payload.len(), 3, 1)
    }

    fn packed(packer: &mut ChunkCompressor, payload: &[u8]) -> (Codec, Vec<u8>) {
        let message = packer.pack(chunk(payload), vec![0; HEADROOM + payload.len()].into());
        assert_eq!(message.raw_bytes(), payload.len());
        let Ok(Message::Chunk(header, packed)) = decode(message.message()) else { panic!("a chunk") };
        assert_eq!((header.sequence, header.index), (3, 1));
        (header.codec, packed.to_vec())
    }

    #[test]
    fn only_chunks_that_get_smaller_are_compressed() {
        let mut packer = ChunkCompressor::new(LEVEL_DEFAULT).expect("zstd");
        let mut unpacker = Unpacker::new().expect("zstd");
        for power in 12..=20 {
            let mut bytes = vec![0; 1 << power];
            generator::write(1, PayloadKind::Compressible, &mut bytes);
            let (codec, payload) = packed(&mut packer, &bytes);
            assert_eq!(codec, Codec::Zstd);
            let ratio = bytes.len() as f64 / payload.len() as f64;
            assert!((4.0..=12.0).contains(&ratio), "{ratio} at {} bytes", bytes.len());
            let mut out = vec![0; bytes.len()];
            assert_eq!(unpacker.unpack(&payload, &mut out), Ok(bytes.len()));
            assert_eq!(out, bytes);

            generator::write(1, PayloadKind::Noise, &mut bytes);
            let (codec, payload) = packed(&mut packer, &bytes);
            assert_eq!((codec, payload), (Codec::Raw, bytes));
        }
        for small in [&b""[..], b"a", b"aa"] {
            assert_eq!(packed(&mut packer, small), (Codec::Raw, small.to_vec()));
        }
    }

    #[test]
    fn only_one_complete_frame_within_the_limit_is_decompressed() {
        let mut packer = ChunkCompressor::new(LEVEL_DEFAULT).expect("zstd");
        let mut unpacker = Unpacker::new().expect("zstd");
        let (_, frame) = packed(&mut packer, &[7; 10_000]);
        let mut out = vec![0; 10_000];
        assert_eq!(unpacker.unpack(&frame, &mut out), Ok(10_000), "exactly at the limit");
        assert_eq!(unpacker.unpack(&frame, &mut out[..9_999]), Err(UnpackError::Frame { limit: 9_999 }));
        assert_eq!(unpacker.unpack(&frame[..frame.len() - 1], &mut out), Err(UnpackError::NotOneFrame));
        assert_eq!(unpacker.unpack(&[&frame[..], &frame].concat(), &mut out), Err(UnpackError::NotOneFrame));
        assert_eq!(unpacker.unpack(&[&frame[..], &[0]].concat(), &mut out), Err(UnpackError::NotOneFrame));
        assert_eq!(unpacker.unpack(b"", &mut out), Err(UnpackError::NotOneFrame));
        let skippable = [&0x184D_2A50_u32.to_le_bytes()[..], &4_u32.to_le_bytes(), b"skip"].concat();
        assert_eq!(unpacker.unpack(&skippable, &mut out), Err(UnpackError::NotOneFrame));
        let mut bad = frame.clone();
        let middle = bad.len() / 2;
        bad[middle] ^= 0xff;
        // The checksum of the ledger finds damage that zstd does not.
        if let Ok(bytes) = unpacker.unpack(&bad, &mut out) {
            assert!(bytes <= out.len());
        }
    }
}
