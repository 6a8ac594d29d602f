//! The events that a source sends to the fan-out, in the order of the ledgers.
//!
//! They come by the source's link. For a chunk that an encoder compresses, [`SourceEvent::Packed`] comes with the encoder's number. The chunk
//! itself comes by that encoder's link, which keeps the order of its jobs. So the fan-out needs no search: for such an event it takes the
//! encoder's next message.

use sluice_base::wire::ledger::{Begin, End};

use super::message::{Encoded, RawChunk};

/// The next event.
#[derive(Debug)]
pub enum SourceEvent {
    /// A ledger begins. If it has the sequence of the open ledger, that one begins again, and its first part is dropped. This happens if the
    /// source of a relay sends it again.
    Begin(Begin),
    /// A chunk, ready to send.
    Message(Encoded),
    /// As [`SourceEvent::Message`]: uncompressed, because compressing it would have taken too long.
    Fallback(Encoded),
    /// The next message of this encoder's link.
    Packed(usize),
    /// The ledger is complete.
    End(End),
    /// Another run begins: stored ledgers and later ones do not belong together, and an open ledger is never completed. It can also be the
    /// same run, if ledgers are missing because the source of a relay has deleted them. The string is as a server sends it
    /// (`<uuid>; net=<hexadecimal>`), and not checked.
    ///
    /// Real stored ledgers stay, and so does their run. The next ledger must then fit their hashes.
    Run(String),
    /// The source has ended, with the reason of a failure.
    Finished(Outcome, Option<String>),
}

/// How a source ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It had no more ledgers.
    Ended,
    /// It failed.
    Failed,
}

/// A chunk for an encoder.
#[derive(Debug)]
pub struct EncodeJob {
    /// The chunk.
    pub chunk: RawChunk,
    /// The zstd level.
    pub level: i32,
}
