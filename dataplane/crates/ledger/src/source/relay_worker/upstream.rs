//! Creates a relay, and the client that follows its upstream server.

use std::collections::VecDeque;

use sluice_base::sys::net::dns::Resolver;

use super::connection::Phase;
use super::fill::Filling;
use super::token_file::TokenFile;
use super::{RelayParts, RelayWorker};
use crate::archive::format::run_parts;
use crate::client::Client;
use crate::client::continuity::Continuity;
use crate::client::query::Range;
use crate::client::reasons::Reasons;
use crate::client::upstreams::watch::Watch;
use crate::client::upstreams::{Trouble, Upstreams};
use crate::client::url::Url;

/// One upstream of a relay.
pub(super) struct Upstream {
    pub(super) url: Url,
    pub(super) resolver: Resolver,
    /// Attempts so far: they use the name's addresses one after the other.
    pub(super) attempts: usize,
    /// Why it was left last.
    pub(super) left: Option<Trouble>,
    /// Why it cannot continue the stream; `None` if its source has ended.
    pub(super) refusal: Option<String>,
    /// Its run, if that is not the one of the generated ledgers so far.
    pub(super) run: Option<String>,
}

impl RelayWorker {
    /// A relay; it connects when it is started.
    ///
    /// # Errors
    /// No memory; a range that cannot be followed; a URL that asks for TLS without [`RelayParts::tls`].
    pub fn new(mut parts: RelayParts) -> Result<RelayWorker, String> {
        let (urls, fill) = (&parts.urls, parts.fill.take());
        if let Some(url) = urls.iter().find(|url| url.tls && parts.tls.is_none()) {
            return Err(format!("relay {}: {url}: it needs TLS, which is not set up", parts.name));
        }
        let watch = Watch::start(urls, parts.tls.as_ref()).map_err(|error| format!("relay {}: {error}", parts.name))?;
        let mut upstreams = Vec::new();
        for url in urls.iter().cloned() {
            let resolver = Resolver::new(&url.host_and_port())?;
            upstreams.push(Upstream { url, resolver, attempts: 0, left: None, refusal: None, run: None });
        }
        let mut continuity = Continuity::default();
        continuity.judges_each = true;
        let history = fill.as_ref().map(|fill| fill.history.clone());
        if let Some(latest) = history.as_ref().and_then(|history| history.latest()) {
            continuity.continue_after(latest, Some(parts.run.clone()));
        }
        let token_file = fill.as_ref().and_then(|fill| fill.token_file.clone());
        let start = match parts.latest {
            Some(latest) => {
                latest.checked_add(1).ok_or("the latest stored ledger has the highest possible sequence number")?
            }
            None => parts.start,
        };
        Ok(RelayWorker {
            client: client(&parts, start)?,
            phase: Phase::Waiting(i64::MIN),
            address: None,
            connections: Vec::new(),
            url: urls[0].clone(),
            choice: Upstreams::new(upstreams.len()),
            upstreams,
            watch,
            logged: Reasons::default(),
            token_file: token_file.map(TokenFile::new).transpose()?,
            in_use: 0,
            continuity,
            detour: None,
            has_suspect: false,
            withheld: Vec::new(),
            withholds: false,
            ask_again: None,
            asks_again: false,
            found_run: None,
            wait_ns: 0,
            filling: fill.map(Filling::start).transpose().map_err(|error| format!("relay {}: {error}", parts.name))?,
            history: history.clone(),
            blocked: false,
            to_reset: history.filter(|_| parts.reset),
            to_replace: None,
            joined: parts.latest.is_some(),
            greeted: false,
            passed: false,
            begun: None,
            pending: VecDeque::new(),
            heard_ns: i64::MIN,
            message_ns: i64::MIN,
            now: 0,
            stopping: None,
            parts,
        })
    }
}

/// A client of the upstream from ledger `start` on.
pub(super) fn client(parts: &RelayParts, start: u32) -> Result<Client, String> {
    let range = Range::new(start, None).map_err(|error| format!("relay {}: {error}", parts.name))?;
    Client::with_flows(range, parts.limits, parts.flows).map_err(|error| format!("relay {}: {error}", parts.name))
}

/// The upstream's run, if it has the form of ours. It goes unchanged into header fields, JSON and the archive, so any
/// other text counts as no run.
pub(super) fn valid_run(run: Option<&str>) -> Option<String> {
    let valid_run = run.filter(|run| run_parts(run).is_some());
    if let (Some(run), None) = (run, valid_run) {
        sluice_base::log::warn!(
            bytes = run.len(),
            "the upstream's run has a wrong form (it must be a UUID, perhaps with a network): the relay ignores it"
        );
    }
    valid_run.map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_runs_are_passed_on() {
        let id = "00112233-4455-6677-8899-aabbccddeeff";
        let with_network = format!("{id}; net=0102030405060708");
        for run in [id, &with_network] {
            assert_eq!(valid_run(Some(run)).as_deref(), Some(run), "unchanged");
        }
        let long = "a".repeat(16 << 10);
        let quoted = format!("{id}\",\"latest\":9,\"x\":\"");
        for run in ["", "abc", &long, &quoted, "00112233-4455-6677-8899-AABBCCDDEEFF", &format!("{id}; net=01")] {
            assert_eq!(valid_run(Some(run)), None, "{run}");
        }
        assert_eq!(valid_run(None), None);
    }
}
