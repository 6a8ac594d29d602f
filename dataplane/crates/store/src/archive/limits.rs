//! The size limits for the objects of an archive that are read as a whole, and the end of a listing of segments.

use crate::coverage::manifest::file;
use crate::streams::channels;

/// Sorts behind the name of each segment, and before all other names of a store.
pub(super) const BEHIND_SEGMENTS: &str = "a";

/// The format sets no limit. A gap of a MoldUDP64 stream took 118 bytes, so this holds 18 million gaps of one part and date.
const SPANS_BYTES_MAX: u64 = 2 << 30;

/// The most bytes of the object with this key. The manifests and the lists have the limit of a store's own files.
pub(super) fn object_bytes_max(key: &str) -> u64 {
    if key.ends_with(".spans") { SPANS_BYTES_MAX } else { file::FILE_BYTES_MAX.max(channels::FILE_BYTES_MAX) }
}
