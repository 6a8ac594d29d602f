//! `ring serve` and `ring mirror` as processes over loopback: three transports, late mirrors, mirrors of mirrors, and restarts of
//! each part.

mod arguments;
mod delivery;
mod feeds;
mod losses;
mod new_files;
mod restarts;
mod ring_ends;
mod steps;

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use sluice::internal::ring::RingSettings;

use crate::support::ring::mirrors::{Checker, Shm, Source, Way, mirror, serve, tcp_address, terminate_json};
use crate::support::wait::until;
use crate::support::{self, Process};

/// Slots of most rings here.
const CAPACITY: u64 = 1 << 14;
