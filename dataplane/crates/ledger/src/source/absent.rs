//! The source of a server that only serves its stored ledgers.

use std::os::fd::RawFd;

use sluice_runtime::config::{Bytes, Compress, LedgerServe, LedgerSource, Span};

use super::{Poll, Source, SourceError, network_of};

pub(crate) const DESCRIPTION: &str = "none: only stored ledgers";

/// The settings of such a server. They are those of a node's pipe that stays silent, and they delete nothing.
pub(crate) fn settings(serve: &LedgerServe) -> LedgerServe {
    LedgerServe {
        source: LedgerSource::Pipe,
        renumber: Some(false),
        compress: Compress::Never,
        retention: Some(u32::MAX),
        retention_bytes: Bytes(0),
        retention_age: Span(std::time::Duration::ZERO),
        ..serve.clone()
    }
}

/// A source that never gives a ledger, and never ends.
pub(crate) fn source(serve: &LedgerServe) -> Box<dyn Source> {
    Box::new(Absent(network_of(serve.network_passphrase.as_deref())))
}

struct Absent([u8; 8]);

impl Source for Absent {
    fn description(&self) -> String {
        DESCRIPTION.into()
    }

    fn network(&self) -> [u8; 8] {
        self.0
    }

    fn start(&mut self, _now: i64) -> Result<Vec<RawFd>, SourceError> {
        Ok(Vec::new())
    }

    fn poll(&mut self, _room: &mut [u8], _now: i64) -> Result<Poll, SourceError> {
        Ok(Poll::Wait)
    }
}
