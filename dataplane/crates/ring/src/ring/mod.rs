//! A ring in shared memory: one producer writes it, and any number of readers read it. Mirrors keep copies on other hosts.
//!
//! `mirror` does no I/O.
//! Never does: put a queue between a ring and its copy.

mod append;
pub mod blob;
pub mod bytes;
pub mod consumer;
pub mod error;
#[cfg(feature = "mirror")]
mod existing;
pub mod feed;
mod flow_control;
pub mod inspect;
pub mod link;
mod mapping;
#[cfg(feature = "mirror")]
pub mod mirror;
pub mod producer;
pub mod producer_liveness;
pub mod raw;
mod registration;
pub mod replication;
#[cfg(feature = "mirror")]
pub mod stress;
pub mod wait;
mod writer;

pub use crate::ring::producer_liveness::Producer;
#[doc(inline)]
pub use crate::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
pub use blob::{BlobConsumer, BlobProducer, BlobRecord, BlobView};
pub use bytes::{BytesConsumer, BytesProducer, RecordLayout, RecordType};
pub use consumer::{ConsumerSettings, Received, RingChange, RingConsumer, StartAt};
pub use error::RingError;
pub use feed::follow::{FeedFollower, Followed};
pub use producer::{InlineSender, Record, RingProducer, RingSettings, fills_lines};
pub use raw::{RawReader, RawWriter};
pub use wait::Wait;
