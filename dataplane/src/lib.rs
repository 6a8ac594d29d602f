//! sluice: capture of market data, rings in shared memory, and ledger streams, on Linux.
//!
//! This file lists all that a program may rely on, and `docs/rust.md` shows the same list. Each module needs a feature.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
pub mod internal;

/// Settings of a ring's server and of a mirror. They have the keys of `[[ring.serve]]` and `[[ring.mirror]]`.
#[cfg(feature = "mirror")]
pub mod config {
    pub use sluice_runtime::config::{Bytes, Linger, Mirror, MirrorStart, Serve, Span};
}

/// Market data feeds: parse packets, find gaps, and merge sides A and B. Nothing here does I/O or reads a clock.
#[cfg(feature = "capture")]
pub mod feed {
    pub use sluice_base::wire::framing::segment::{Messages, Protocol, Segment, SegmentError, SegmentKind, SessionKey};

    /// Merges the sides of a feed into one stream that has each message once.
    pub mod arbiter {
        pub use sluice_feed::arbiter::{
            Arbiter, ArbiterReport, ArbiterSettings, Arrival, SideReport, Sink, StreamReport,
        };
    }

    /// Finds the missing sequence numbers of one side.
    pub mod gap {
        pub use sluice_feed::gap::{GapScanner, GapSettings, StreamGaps};
    }

    /// Generates the packets of a feed, for tests.
    pub mod generate {
        pub use sluice_feed::generate::{
            GenerateError, Generator, OwnedPacket, Packet, Product, Settings, SideAddresses,
        };
    }
}

/// A feed's store and then its ring as one stream, and its messages as rows of tables.
#[cfg(all(feature = "ring", feature = "store"))]
pub mod history {
    pub use sluice_history::history::{
        Begin, CursorReader, HistoryError, HistoryReader, HistorySettings, Position, Save, StreamPosition,
    };
    #[cfg(feature = "tables")]
    pub use sluice_history::history::{Decoder, Entries, Fields, Schemas, TableAnswer, Value};
}

/// Clients of a ledger server, and the contract events of ledgers.
#[cfg(feature = "ledger-client")]
pub mod ledger {
    #[cfg(feature = "ledger-events")]
    pub use sluice_ledger::{Event, EventError, EventFilter, EventId, Events};

    /// Receives ledgers from a server, and verifies each one.
    pub mod client {
        pub use sluice_ledger::client::{ClientError, Truncated};

        /// A received ledger, and the limits for receiving it.
        pub mod assemble {
            pub use sluice_ledger::client::assemble::{AssemblyError, Gap, Ledger, Limits, StreamError};
        }

        /// The blocking client.
        pub mod follow {
            pub use sluice_ledger::client::follow::{Cancel, FollowError, FollowSettings, Follower, Notice, Received};
        }

        /// The ledgers that a client asks for.
        pub mod query {
            pub use sluice_ledger::client::query::{QueryError, Range};
        }

        /// The client for async programs.
        #[cfg(feature = "ledger-async")]
        pub mod stream {
            pub use sluice_ledger::client::stream::{LedgerStream, OwnedLedger};
        }
    }
}

/// A ring in shared memory: one producer writes it, and any number of readers read it. Mirrors keep copies on other hosts.
#[cfg(feature = "ring")]
pub mod ring {
    pub use sluice_base::wire::ring::Stride;
    pub use sluice_ring::{
        BlobConsumer, BlobProducer, BlobRecord, BlobView, ConsumerSettings, FeedFollower, FeedMeta, FeedRecord,
        Followed, InlineSender, Producer, Received, Record, RingConsumer, RingError, RingProducer, RingSettings,
        StampOrigin, StartAt, Wait, fills_lines,
    };

    /// The arguments and errors of a blob ring's methods that avoid a copy.
    pub mod blob {
        pub use sluice_ring::blob::{BlobWriter, Lapped};
    }

    /// Shows the state of a ring, without becoming its reader.
    pub mod inspect {
        pub use sluice_ring::inspect::{Inspected, ReaderStatus, inspect};
    }

    /// Copies of a ring on other hosts.
    #[cfg(feature = "mirror")]
    pub mod replication {
        /// Lets a producer send its datagrams itself.
        pub mod inline {
            pub use sluice_ring::replication::inline::InlineUdp;
        }

        /// A server and a mirror that run on the caller's thread.
        pub mod step {
            pub use sluice_ring::replication::step::{Mirror, Server, StepError};
        }
    }
}

/// Reads a store by stream and sequence or by time, and writes one without a capture.
#[cfg(feature = "store")]
pub mod store {
    pub use sluice_store::{
        Answer, Closed, Codec, FoundRecord, LossRange, LostCause, QueryResult, RecordKind, RecordMeta, Selection,
        StampSource, StoreError, StreamInfo, SyncPolicy, SyncSettings, SyncStore,
    };

    /// The limits of a store's size and age.
    pub mod retention {
        pub use sluice_store::retention::Retention;
    }

    /// The damage that a reader has found.
    pub mod scan {
        pub use sluice_store::scan::Damage;
    }
}

/// Numbers that must not be mixed up.
pub mod units {
    pub use sluice_base::units::{CaptureClock, Side, StreamId};
}

/// Compiles the examples of the manual.
#[cfg(all(doctest, feature = "appliance"))]
#[doc = include_str!("../../docs/rust.md")]
struct ManualExamples;
