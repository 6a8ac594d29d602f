//! The replication protocol as state machines without I/O: the source's side, the mirror's side, and repair.
//!
//! Never does: make a system call, read a clock, or start a thread. Time and bytes are arguments.

use core::net::SocketAddr;

use sluice_base::wire::mirror::SEQUENCE_END;
use sluice_base::wire::ring::{Geometry, RingState};

pub mod auth;
mod burst;
pub mod datagram_sender;
mod head_history;
pub mod receiver;
pub mod repair;
mod repair_window;
pub mod sender;

/// The result of reading one record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// The record's bytes were appended.
    Record,
    /// Not published yet.
    NotYet,
    /// Overwritten, or being overwritten: the oldest record that may still be there.
    Lapped {
        /// Its sequence.
        oldest: u64,
    },
    /// It will never be there (a gap in a sparse ring): the next record that may be there.
    Absent {
        /// Its sequence.
        next: u64,
    },
}

/// A served ring: raw bytes, no types, no registration.
pub trait SourceRing {
    /// The ring's layout.
    fn geometry(&self) -> &Geometry;

    /// Identifies this ring among those at the same path; 0 if its producer sets none, as ringfire does.
    fn incarnation(&self) -> u64;

    /// The last published sequence; 0 while there is none.
    fn head(&self) -> u64;

    /// What the ring's writer states about it.
    fn state(&self) -> RingState;

    /// The oldest sequence that may still be read: `head − capacity + 1`, at least 1.
    fn oldest(&self) -> u64 {
        self.head().saturating_sub(self.geometry().capacity - 1).max(1)
    }

    /// As [`SourceRing::oldest`], but past the records whose blobs are overwritten. This can take a search.
    fn first_kept(&self) -> u64 {
        self.oldest()
    }

    /// Appends record `sequence` to `out` in the form of a DATA frame: the slot's payload (`element_size − 8` bytes), then the blob if there
    /// is one. Appends nothing unless the result is [`ReadOutcome::Record`].
    fn read(&mut self, sequence: u64, out: &mut Vec<u8>) -> ReadOutcome;
}

/// A plausible head: the header is shared memory, and sequences end far below its 64 bits.
fn head_of<R: SourceRing>(ring: &R) -> u64 {
    ring.head().min(SEQUENCE_END - 2)
}

/// Why a mirror's ring refused a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriteError {
    /// The blob is longer than the arena.
    #[error("a blob of {bytes} bytes is longer than the arena of {arena} bytes")]
    BlobTooLong {
        /// Its length.
        bytes: u64,
        /// The arena's.
        arena: u64,
    },
}

/// The local ring of a mirror. Sequences only grow.
pub trait MirrorRing {
    /// The sequence that will be written next.
    fn next(&self) -> u64;

    /// Writes the record at [`MirrorRing::next`]. `payload` is the slot's (`element_size − 8` bytes). In a blob ring `blob` goes into this
    /// ring's own arena. The last 16 bytes of `payload` are then replaced by a descriptor of that place, with the same length and flags.
    ///
    /// # Errors
    /// Nothing was written.
    fn write(&mut self, payload: &[u8], blob: &[u8]) -> Result<(), WriteError>;

    /// Publishes all records since the last call, and wakes sleeping readers.
    fn publish(&mut self);

    /// Records up to `next − 1` will not come: the ring continues at `next`. Readers see the same as a slow reader of
    /// the source.
    fn skip_to(&mut self, next: u64);

    /// What the ring states to its readers.
    fn marked(&self) -> RingState;

    /// Changes that. An end needs its last record published first.
    fn mark(&mut self, state: RingState);
}

/// The destination of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// The multicast group of the settings.
    Multicast,
    /// One address.
    Unicast(SocketAddr),
}

/// The result of a send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    /// The kernel took all of it.
    Sent,
    /// It took so many datagrams of a GSO send, from the front: the next poll sends the others.
    SentPart(usize),
    /// It took nothing: the next poll makes the same call.
    WouldBlock,
    /// Too long for the path (EMSGSIZE): later datagrams are shorter, and TCP repairs these records.
    TooLong,
    /// Lost (no route, refused, …), as if the network had dropped it.
    Failed,
}

/// A socket for datagrams.
pub trait Datagrams {
    /// Sends `bytes`: one datagram or, with `segment_bytes`, several of that length, of which the last may be shorter.
    /// They fit one GSO send (at most [`datagram_sender::SEGMENTS_MAX`] segments and 65,507 bytes). A socket without GSO sends
    /// them one by one.
    fn send(&mut self, to: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome;
}

/// The next step for a stream (a TCP connection).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamPoll {
    /// Send the appended bytes; poll again when they are sent.
    Data,
    /// Nothing to send now.
    Idle,
    /// Close the connection; the session is removed already.
    Close(CloseReason),
}

/// Why a connection ends. Each reason has a counter and a text in the logs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum CloseReason {
    /// Bytes that are no frame of the protocol, or a frame that is not allowed now.
    #[error("the other side broke the protocol")]
    Protocol,
    /// No complete handshake in time.
    #[error("the handshake took too long")]
    HandshakeTimeout,
    /// A send took longer than [`sender::WRITE_NS_MAX`].
    #[error("the other side does not read")]
    WriteTimeout,
    /// The source's producer began a new ring: connect again.
    #[error("the source's ring was replaced")]
    SourceReplaced,
    /// The source ended the session for a reason that this version does not know.
    #[error("the source ended the session")]
    SourceEnded,
    /// A key is set here, and the other side has none or a wrong one.
    #[error("the other side did not prove the pre-shared key that is set here")]
    Unauthenticated,
    /// The other side requires a key, and none or another is set here.
    #[error("the source requires its pre-shared key: set the same key_file here")]
    KeyRequired,
    /// The local ring has another history than the source. The next connection asks for all records of the source, and
    /// begins a new file.
    #[error("the source has another history than the local ring: a new file begins")]
    OtherHistory,
    /// The source's ring is larger than the configured maximum.
    #[error("the source's ring needs {bytes} bytes, but the limit is {bytes_max}: raise geometry_max (--geometry-max)")]
    GeometryLimit { bytes: u64, bytes_max: u64 },
    /// The local ring could not be opened or created.
    #[error("the local ring could not be created")]
    RingFailed,
    /// A sequence outside the range of a ring.
    #[error("the source sent an impossible sequence number")]
    SequenceLimit,
    /// Nothing came from the source for [`receiver::DEAD_NS`].
    #[error("the source is silent")]
    SourceSilent,
}

/// A bug that the simulator uses to test its own checks. Only rare code paths read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum InjectedBug {
    /// None: the value outside the simulator.
    #[default]
    None,
    /// A mirror jumps to an early datagram instead of holding it.
    EarlyIsGap,
    /// A mirror continues whatever history the source has.
    SpliceHistories,
    /// A gap makes a mirror drop the records that it holds before the gap's end.
    GapDropsHeld,
    /// A mirror writes a frame that overlaps the next sequence from its first record on.
    OverlapFromStart,
    /// A source that gets a new ring keeps its sessions.
    KeepSessions,
    /// A source answers all but the last record of a NAK.
    AnswerShort,
    /// A mirror accepts datagrams with a wrong trailer.
    TakesForged,
}
