//! The limits of a ledger stream that a client accepts.

use sluice_base::wire::ledger::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, LEDGER_BYTES_MAX};

/// Most chunks of a ledger: the longest ledger in the smallest chunks, and as many again for smaller chunks at its end. This also limits
/// how many empty chunks a server can send.
pub const CHUNKS_MAX: u32 = 2 * (LEDGER_BYTES_MAX / CHUNK_BYTES_MIN as u64) as u32;

/// The largest chunk and ledger that a client accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of a chunk, both as sent and decompressed. A decompressed chunk never has more than the protocol's 8 MiB.
    pub chunk_bytes_max: usize,
    /// Bytes of a ledger.
    pub ledger_bytes_max: u64,
}

impl Limits {
    /// The limits of command-line options. For both, 0 is the protocol's limit and a negative number is no limit.
    pub fn of_options(ledger_bytes: i64, chunk_bytes: i64) -> Limits {
        let ledger_bytes_max = match ledger_bytes {
            0 => LEDGER_BYTES_MAX,
            bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
        };
        let chunk_bytes_max = match chunk_bytes {
            0 => CHUNK_BYTES_MAX,
            ..0 => usize::MAX,
            bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
        };
        Limits { chunk_bytes_max, ledger_bytes_max }
    }
}

impl Default for Limits {
    /// The protocol's limits.
    fn default() -> Limits {
        Limits { chunk_bytes_max: CHUNK_BYTES_MAX, ledger_bytes_max: LEDGER_BYTES_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_mean_the_same_as_in_remote_core_poc() {
        let limits = |ledger, chunk| {
            let limits = Limits::of_options(ledger, chunk);
            (limits.ledger_bytes_max, limits.chunk_bytes_max)
        };
        assert_eq!(limits(0, 0), (LEDGER_BYTES_MAX, CHUNK_BYTES_MAX));
        assert_eq!(limits(-1, -1), (u64::MAX, usize::MAX));
        assert_eq!(limits(i64::MIN, i64::MIN), (u64::MAX, usize::MAX));
        assert_eq!(limits(7, 9), (7, 9));
        assert_eq!(sluice_base::wire::ledger::message_bytes_max(limits(1, i64::MAX).1), i64::MAX as usize);
    }
}
