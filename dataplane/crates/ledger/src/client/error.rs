//! The errors of a ledger stream, and whether a client can continue it on another connection.

use sluice_base::wire::http::{HeadError, UpgradeError};
use sluice_base::wire::ledger::{MessageError, SEQUENCE_MAX, close};
use sluice_base::wire::websocket::FrameError;

use super::limits::CHUNKS_MAX;
use super::unpack::UnpackError;

/// A message that breaks the protocol at its place in the stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AssemblyError {
    /// Not a message of the protocol.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// More chunks than a ledger can have.
    #[error("ledger {sequence} has more than {CHUNKS_MAX} chunks")]
    TooManyChunks {
        /// The ledger.
        sequence: u32,
    },
    /// Another ledger begins before the open one is complete.
    #[error("ledger {found} begins before ledger {open} is complete")]
    OtherBegin {
        /// The open ledger.
        open: u32,
        /// The one that begins.
        found: u32,
    },
    /// A chunk or an end without its beginning.
    #[error("{name} of ledger {found}, and no ledger is open")]
    NotOpen {
        /// CHUNK or END.
        name: &'static str,
        /// Its ledger.
        found: u32,
    },
    /// A chunk or an end of another ledger.
    #[error("{name} of ledger {found} inside ledger {open}")]
    OtherLedger {
        /// CHUNK or END.
        name: &'static str,
        /// The open ledger.
        open: u32,
        /// The message's.
        found: u32,
    },
    /// A chunk out of order.
    #[error("ledger {sequence}: chunk {found} came, chunk {expected} is next")]
    ChunkIndex {
        /// The ledger.
        sequence: u32,
        /// The next chunk.
        expected: u32,
        /// The one that came.
        found: u32,
    },
    /// A chunk that cannot be decompressed.
    #[error("ledger {sequence}, chunk {index}: {error}")]
    Unpack {
        /// The ledger.
        sequence: u32,
        /// The chunk.
        index: u32,
        /// The error of the decompression.
        error: UnpackError,
    },
    /// A ledger over the limit.
    #[error("ledger {sequence} has {bytes} bytes or more: at most {limit} are accepted")]
    LedgerBytes {
        /// The ledger.
        sequence: u32,
        /// Bytes so far.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// Chunks are missing, or there were too many.
    #[error("ledger {sequence} ends after {stated} chunks, {received} came")]
    ChunkCount {
        /// The ledger.
        sequence: u32,
        /// END's count.
        stated: u32,
        /// Chunks that came.
        received: u32,
    },
    /// The length differs from END's.
    #[error("ledger {sequence} ends with {stated} bytes, {received} came")]
    Bytes {
        /// The ledger.
        sequence: u32,
        /// END's length.
        stated: u64,
        /// Bytes that came.
        received: u64,
    },
    /// Two connections of one subscription sent different ENDs.
    #[error("ledger {sequence} ends with different totals on two flows")]
    EndsDiffer {
        /// The ledger.
        sequence: u32,
    },
    /// The bytes are not those that the server sent.
    #[error("ledger {sequence} has checksum {found:016x}, but the server sent {stated:016x}: its bytes are damaged")]
    Checksum {
        /// The ledger.
        sequence: u32,
        /// END's checksum.
        stated: u64,
        /// That of the bytes that came.
        found: u64,
    },
}

/// A ledger that is not the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Gap {
    /// The first ledger is not the requested one.
    #[error("the stream begins with ledger {found}, but {requested} was requested")]
    First {
        /// The start of the range.
        requested: u32,
        /// The ledger that came.
        found: u32,
    },
    /// Not the ledger after the last one.
    #[error("ledger {found} after {last}")]
    Next {
        /// The last ledger.
        last: u32,
        /// The ledger that came.
        found: u32,
    },
    /// A sequence outside every range.
    #[error("ledger {found}: sequence numbers are 1 to {SEQUENCE_MAX}, up to the end of the range")]
    Outside {
        /// The ledger that came.
        found: u32,
    },
}

/// Why a client rejects the rest of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StreamError {
    /// A message that breaks the protocol.
    #[error("protocol: {0}")]
    Protocol(#[from] AssemblyError),
    /// Ledgers are missing or come twice.
    #[error("gap: {0}")]
    Gap(#[from] Gap),
}

/// Why a stream ended before it was complete.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// A message that breaks the protocol, or a gap.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// A frame that breaks the rules of WebSocket, or a message over the limit.
    #[error("protocol: {0}")]
    Frame(#[from] FrameError),
    /// The answer is not HTTP.
    #[error("handshake: {0}")]
    Head(#[from] HeadError),
    /// The answer is not a correct upgrade to WebSocket.
    #[error("handshake: {0}")]
    Upgrade(#[from] UpgradeError),
    /// The answer offers further connections in an unknown form.
    #[error("handshake: Sluice-Flows: {value:?}: max=<flows>; id=<name> is expected")]
    Offer {
        /// The value of the field.
        value: String,
    },
    /// Connections that each sent a correct part of one ledger, but the parts do not fit together. The ledger may have been sent twice with
    /// different chunks. The client tries again with a single connection.
    #[error("the flows of ledger {sequence} do not fit together: {error}")]
    Mixed {
        /// The ledger.
        sequence: u32,
        /// The difference.
        error: AssemblyError,
    },
    /// The server refused the request.
    #[error("the server refused: status {status}: {text}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The first line of the answer's text.
        text: String,
    },
    /// The server closed the stream before the end of the requested range.
    #[error("truncated: {0}")]
    Truncated(Truncated),
    /// The server has deleted the next ledger already.
    #[error("too far behind: ledger {requested} was requested, {}", BoundsText(*bounds))]
    TooFarBehind {
        /// The next ledger.
        requested: u32,
        /// The oldest and the latest stored ledger; `None` if the server did not send them.
        bounds: Option<(u32, u32)>,
    },
    /// The server now streams another run than before.
    #[error(
        "the run changed: it was {}, the server now has {}; ledgers of two runs must not be joined",
        run_text(before),
        run_text(now)
    )]
    RunChanged {
        /// The run of the ledgers so far; `None` if the server did not name it.
        before: Option<String>,
        /// The run that the server names now.
        now: Option<String>,
    },
    /// The connections of one subscription are at different ledgers, for example after a restart of the server. The client connects all of
    /// them again.
    #[error("the flows of the subscription are at different ledgers")]
    FlowsApart,
    /// Closed for another reason.
    #[error("the server closed: code {}: {reason:?}", code.map_or("none".into(), |code| code.to_string()))]
    Closed {
        /// The close code, if there was one.
        code: Option<u16>,
        /// The reason.
        reason: String,
    },
    /// The connection ended without a close.
    #[error("the connection ended without a close{}", InsideText(*inside))]
    Disconnected {
        /// The open ledger.
        inside: Option<u32>,
    },
}

/// The part that is missing after a normal close.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Truncated {
    /// The end of the range.
    #[error("got through ledger {last}, requested through {end}")]
    Short {
        /// The last ledger that was verified.
        last: u32,
        /// The range's end.
        end: u32,
    },
    /// All ledgers.
    #[error("received no ledgers, requested [{start},{end}]")]
    Nothing {
        /// The range's start.
        start: u32,
        /// The range's end.
        end: u32,
    },
    /// The rest of a ledger.
    #[error("stream closed mid-assembly of ledger {sequence}")]
    Inside {
        /// The ledger.
        sequence: u32,
    },
}

struct BoundsText(Option<(u32, u32)>);

impl std::fmt::Display for BoundsText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some((oldest, latest)) => write!(f, "the server has {oldest} to {latest}"),
            None => f.write_str("the server did not send its range"),
        }
    }
}

struct InsideText(Option<u32>);

impl std::fmt::Display for InsideText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.map_or(Ok(()), |sequence| write!(f, ", inside ledger {sequence}"))
    }
}

impl ClientError {
    /// Whether the client can continue on another connection. Final are: a broken protocol, missing ledgers after a normal close, another
    /// run, and a request that the server will refuse again.
    pub fn is_retryable(&self) -> bool {
        match self {
            ClientError::Disconnected { .. } | ClientError::Mixed { .. } | ClientError::FlowsApart => true,
            ClientError::Closed { code, .. } => *code != Some(close::NORMAL),
            // 409: the server does not know the subscription of a further connection any more.
            ClientError::Refused { status, .. } => *status >= 500 || matches!(*status, 409 | 429),
            _ => false,
        }
    }
}

fn run_text(run: &Option<String>) -> &str {
    run.as_deref().unwrap_or("a run without a name")
}
