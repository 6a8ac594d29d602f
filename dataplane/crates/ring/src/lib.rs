//! A ring in shared memory: one producer writes it, and any number of readers read it. Mirrors keep copies on other hosts.
//!
//! `mirror` does no I/O.
//! Never does: put a queue between a ring and its copy.
//!
//! This crate is internal: programs use `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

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

pub use blob::{BlobConsumer, BlobProducer, BlobRecord, BlobView};
pub use bytes::{BytesConsumer, BytesProducer, RecordLayout, RecordType};
pub use consumer::{ConsumerSettings, Received, RingChange, RingConsumer, StartAt};
pub use error::RingError;
pub use feed::follow::{FeedFollower, Followed};
pub use producer::{InlineSender, Record, RingProducer, RingSettings, fills_lines};
pub use raw::{RawReader, RawWriter};
#[doc(inline)]
pub use sluice_base::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
pub use wait::Wait;

pub use crate::producer_liveness::Producer;
