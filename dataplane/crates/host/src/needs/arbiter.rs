//! The memory of a feed's arbiter.

use sluice_capture::plan::arbiter_settings;
use sluice_runtime::config::Feed;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArbiterMemory {
    /// The reorder window, allocated before the first packet.
    pub window_bytes: u64,
    /// The same for the fingerprints and for unplaced packets.
    pub fingerprints_bytes: u64,
    /// The most memory of all streams: each with a full list of gaps and a full window. It is allocated when a stream begins.
    pub streams_bytes_max: u64,
}

/// The memory of a feed's arbiter.
pub fn memory(feed: &Feed) -> ArbiterMemory {
    let settings = arbiter_settings(feed);
    let memory = settings.memory();
    ArbiterMemory {
        window_bytes: memory.reserved - settings.fingerprints_bytes(0),
        fingerprints_bytes: settings.fingerprints_bytes(feed.fingerprints as usize) + settings.outbox_bytes() as u64,
        streams_bytes_max: u64::from(feed.streams_max()) * memory.stream_max,
    }
}
