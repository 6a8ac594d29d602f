//! The sources of ledgers: a command's pipe, a ledger node, files, a generator, another server.
//!
//! Never does: wait, or know the receivers.

pub(super) mod absent;
pub mod captive;
pub(crate) mod common_disk;
pub mod file;
pub(crate) mod gate;
pub mod generator;
mod paced;
pub mod pipe;
mod read_ahead;
pub mod relay_worker;
mod replay_pace;
pub mod source_worker;
pub mod start_when_ready;
pub mod synthetic;

use std::os::fd::RawFd;

use xxhash_rust::xxh64::xxh64;

pub use super::archive::format::network_of;
use super::pool::Buffer;

/// The answer of a source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Poll {
    /// A ledger begins; `bytes` is its length, if the source knows it. The next call returns its first bytes.
    Begin {
        /// Its sequence.
        sequence: u32,
        /// Its bytes.
        bytes: Option<u64>,
    },
    /// This many bytes of the open ledger were written to the start of the room; at least 1.
    Bytes(usize),
    /// The open ledger is complete.
    End,
    /// No data now. Call again when a descriptor of [`Source::start`] is readable, or at [`Source::deadline`].
    Wait,
    /// The source has no more ledgers. This is not an error.
    Finished,
}

/// Why a source cannot continue. The message names the value and the solution.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SourceError(pub String);

/// A source of ledgers. One core polls it, and it never waits.
///
/// The sequences are the source's own. The caller checks that its ledgers continue the stored ones.
pub trait Source: Send {
    /// A description of at most 400 bytes. Two runs with the same description and network have the same source.
    fn description(&self) -> String;

    /// The first 8 bytes of the SHA-256 of the network's passphrase; zero where it has none.
    fn network(&self) -> [u8; 8] {
        [0; 8]
    }

    /// Starts the source. The core wakes up when a returned descriptor is readable.
    ///
    /// # Errors
    /// It cannot start.
    fn start(&mut self, now: i64) -> Result<Vec<RawFd>, SourceError>;

    /// The next event. `room` takes the open ledger's bytes; it is never empty, and is not used between two ledgers.
    /// `now` is monotonic, ns.
    ///
    /// # Errors
    /// It cannot continue, and is not called again.
    fn poll(&mut self, room: &mut [u8], now: i64) -> Result<Poll, SourceError>;

    /// The open ledger's next chunk in its own buffer, as a [`ChunkLayout`](crate::encode::chunker::ChunkLayout) cuts it.
    /// For sources that have complete ledgers in advance. The caller asks at the beginning of a chunk; the room of
    /// [`Source::poll`] is then the rest of that buffer, and nothing is written into it.
    fn chunk(&mut self) -> Option<Buffer> {
        None
    }

    /// When it must be asked even if nothing becomes readable (monotonic ns).
    fn deadline(&self) -> Option<i64> {
        None
    }

    /// Stops the source. A process gets SIGTERM, and later SIGKILL. Call it until it returns true. Between two calls
    /// [`Source::poll`] returns the ledgers that the process still writes; without that call they are dropped.
    fn stop(&mut self, _now: i64) -> bool {
        true
    }
}

/// Longest text that a description holds completely: with the kind and a hash it stays below 400 bytes.
const SHOWN_BYTES_MAX: usize = 360;

/// A source's description: its kind and its text. A long text is cut, and a hash identifies it.
fn described(kind: &str, of: &str) -> String {
    if of.len() <= SHOWN_BYTES_MAX {
        return format!("{kind} {of}");
    }
    let mut end = SHOWN_BYTES_MAX;
    while !of.is_char_boundary(end) {
        end -= 1;
    }
    format!("{kind} {}… {:016x}", &of[..end], xxh64(of.as_bytes(), 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_description_is_cut_and_stays_unique() {
        assert_eq!(described("pipe", "cat x"), "pipe cat x");
        let long = |last: &str| described("pipe", &("ä".repeat(300) + last));
        assert!(long("a").len() <= 400 && long("a") != long("b"), "{}", long("a"));
    }
}
