//! The ledger server over real sockets: a fan-out worker on a core, with items from the test.

mod connections;
mod delivery;
mod end;
mod secure;

use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use sluice::internal::ledger::client::follow::{FollowSettings, Follower};
use sluice::internal::ledger::client::query::Range;
use sluice::internal::ledger::counters::FanoutCounter;
use sluice::internal::ledger::encode::item::SourceEvent;
use sluice::internal::sys::clock;
use sluice::internal::wire::ledger::Begin;

use crate::support::ledger::fanout::{Extra, Fanout, Got, Raw, ledger_bytes, request, settings};

const MILLI: i64 = 1_000_000;

fn range(start: u32, end: u32) -> Range {
    Range::new(start, (end != 0).then_some(end)).expect("a range")
}

/// A follower that does not come back.
fn follower(url: &str, start: u32, end: u32) -> Follower {
    let settings = FollowSettings { retry_for: Some(Duration::ZERO), ..FollowSettings::default() };
    Follower::new(url, range(start, end), settings).expect("a URL")
}

fn is_end(sequence: u32) -> impl Fn(&Got) -> bool {
    move |got| matches!(got, Got::End(of, _) if *of == sequence)
}

fn is_close(got: &Got) -> bool {
    matches!(got, Got::Close(..))
}

fn close(code: u16, reason: &str) -> Got {
    Got::Close(Some(code), reason.into())
}

/// Sends a request and reads the whole answer.
fn ask(server: &Fanout, request: &[u8]) -> String {
    Raw::ask(server.address, request).rest()
}

fn sluice_settings(
    change: impl FnOnce(&mut sluice::internal::ledger::server::fanout_worker::FanoutSettings),
) -> sluice::internal::ledger::server::fanout_worker::FanoutSettings {
    let mut settings = settings();
    change(&mut settings);
    settings
}
