//! The versions of a segment.

use super::{BlockError, BlockHeader, CHECKED_FROM, HEADER_BYTES, MAGIC};

/// The offset of the size of the index area in a block's header.
const INDEX_BYTES_AT: usize = 80;

/// The version of a segment. Each of its blocks names it, so an earlier release misreads none of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// A record for each message. Only a segment that already has it keeps it, when it is sealed after a crash or salvaged.
    V1 = 1,
    /// Also [datagram records](super::datagram), and blocks in [columns](super::columns).
    V2 = 2,
}

impl Format {
    /// The format of each new segment.
    pub const NEW: Format = Format::V2;

    pub fn from_version(version: u16) -> Option<Format> {
        [Format::V1, Format::V2].into_iter().find(|format| format.version() == version)
    }

    pub fn version(self) -> u16 {
        self as u16
    }

    /// The format of the block that begins with these bytes. It does not test the checksum.
    pub fn of_block(bytes: &[u8]) -> Result<Format, BlockError> {
        if bytes.len() < HEADER_BYTES {
            return Err(BlockError::Short { need: HEADER_BYTES as u64, have: bytes.len() as u64 });
        }
        if !bytes.starts_with(&MAGIC) {
            return Err(BlockError::Magic);
        }

        let version = u16::from_le_bytes([bytes[CHECKED_FROM], bytes[CHECKED_FROM + 1]]);
        Format::from_version(version).ok_or(BlockError::Version(version))
    }

    /// The unknown version in the first sector of a segment. Only a right checksum tells it from a damaged version field.
    pub fn unknown_version(sector: &[u8]) -> Option<u16> {
        let Err(BlockError::Version(version)) = Format::of_block(sector) else { return None };

        // A segment's header has no records, so its index area follows at once.
        let (header, rest) = sector.split_at(HEADER_BYTES);
        let index_bytes = u32::from_le_bytes(*header[INDEX_BYTES_AT..].first_chunk()?);
        BlockHeader::check(header, rest.get(..index_bytes as usize)?).is_ok().then_some(version)
    }
}
