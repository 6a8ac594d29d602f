//! The versions of a segment.

use super::{BlockError, CHECKED_FROM, HEADER_BYTES, MAGIC};

/// The version of a segment. Each of its blocks names it, so an earlier release misreads none of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[doc(hidden)]
pub enum Format {
    /// A record for each message. Every release reads it.
    #[default]
    V1 = 1,
    /// Also [datagram records](super::datagram), and blocks in [columns](super::columns).
    V2 = 2,
}

impl Format {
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
}
