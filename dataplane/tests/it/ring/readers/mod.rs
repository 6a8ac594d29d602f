//! Readers and producers of a ring in separate mappings.

mod blobs;
mod damage;
mod producer;
mod records;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use sluice::internal::ring::producer_liveness::Producer;
use sluice::internal::ring::raw::{RawRead, RawReader, RawSettings, RawWriter};
use sluice::internal::ring::{
    BlobConsumer, BlobProducer, ConsumerSettings, Received, RingConsumer, RingError, RingProducer, RingSettings,
    StartAt, Wait,
};
use sluice::internal::wire::ring::Stride;

use crate::support::ring::lines::{Line, line, small};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::BOUND;

fn settings() -> ConsumerSettings {
    ConsumerSettings::default()
}

fn open(path: &Path, start: StartAt) -> RingConsumer<Line> {
    RingConsumer::open(path, start, &settings()).expect("a ring")
}
