//! The errors of rings.

use std::path::PathBuf;

use sluice_base::sys::shared_memory::ShmError;
use sluice_base::wire::ring::LayoutError;

impl RingError {
    /// Whether a ring may exist at the path soon: there is no file yet, or its producer is still creating it.
    pub fn is_not_yet(&self) -> bool {
        match self {
            RingError::Memory(error) => error.is_absent(),
            RingError::Layout { source, .. } => matches!(source, LayoutError::Short(_) | LayoutError::Magic(0)),
            _ => false,
        }
    }

    /// Whether it is [`RingError::Part`]. The reader can continue after this error.
    pub fn is_of_part(&self) -> bool {
        matches!(self, RingError::Part { .. })
    }
}

/// Why a ring cannot be created, opened or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RingError {
    /// An error of the file or its memory.
    #[error("ring {0}")]
    Memory(#[from] ShmError),
    /// Not a ring, or an unknown format.
    #[error("ring {}: {source}", path.display())]
    Layout {
        /// The ring's path.
        path: PathBuf,
        /// The error.
        source: LayoutError,
    },
    /// The records have a different size.
    #[error("ring {}: its slots have {found} bytes, but {type_name} needs {wanted}: another record type", path.display())]
    Element {
        /// The ring's path.
        path: PathBuf,
        /// Bytes of a slot in the ring.
        found: u32,
        /// Bytes of a slot of the type.
        wanted: u32,
        /// The expected type.
        type_name: &'static str,
    },
    /// The records have a different type.
    #[error("ring {}: signature {found:#018x} is not that of {type_name} ({wanted:#018x}): another record type, or another \
             version of it", path.display())]
    Schema {
        /// The ring's path.
        path: PathBuf,
        /// The ring's signature.
        found: u64,
        /// The signature of the expected type.
        wanted: u64,
        /// The expected type.
        type_name: &'static str,
    },
    /// A ring of blobs instead of records, or the other way round.
    #[error("ring {} {}", path.display(), if *.blobs {
        "carries blobs: open it with BlobConsumer"
    } else {
        "carries no blobs: open it with RingConsumer"
    })]
    Kind {
        /// The ring's path.
        path: PathBuf,
        /// Whether it carries blobs.
        blobs: bool,
    },
    /// A stride that ringfire's readers do not know.
    #[error(
        "stride = \"line\" cannot be read by ringfire's readers: set interop = false, or use records of 56 or 120 bytes, \
             which fill whole cache lines as they are"
    )]
    StrideInterop,
    /// The reader registry is full.
    #[error("ring {}: all {count} entries of its reader registry are in use: raise readers_max in the producer", path.display())]
    ReadersFull {
        /// The ring's path.
        path: PathBuf,
        /// Entries of the registry.
        count: u32,
    },
    /// The blob is longer than the arena.
    #[error("a blob of {bytes} bytes, but the arena holds at most {max}: make the arena larger")]
    BlobTooLong {
        /// Bytes of the blob.
        bytes: usize,
        /// Most bytes of a blob.
        max: u64,
    },
    /// A lossless ring whose slowest reader still needs the oldest record.
    #[error("the ring is full: its slowest reader has not read the oldest record")]
    Full,
    /// The kernel gave no random number.
    #[error("no random number for the ring's incarnation: {0}")]
    Random(std::io::Error),
    /// One part of a feed has failed: it has ended before the others, or it has a stream of another part. Or the directory has
    /// another number of parts than the feed. The reader can continue.
    #[error("ring {}: read: {what}", path.display())]
    Part {
        /// The part's ring.
        path: PathBuf,
        /// The fault and the next step.
        what: String,
    },
}
