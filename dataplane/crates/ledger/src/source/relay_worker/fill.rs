//! Fetches the ledgers that a relay's archive lacks: its gaps, its damaged ledgers, and older ledgers back to the configured first one.
//!
//! It has a thread and connections of its own, so the live ledger never waits for it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sluice_base::sync::latest::Latest;
use sluice_base::sys::clock;
use sluice_base::sys::process::privilege;

use crate::archive::fill::{FillError, Filler};
use crate::archive::format::Bounds;
use crate::archive::history::History;
use crate::client::ClientError;
use crate::client::follow::{FollowError, FollowSettings, Follower};
use crate::client::query::Range;
use crate::client::url::Url;
use crate::meta_stream::chain::{Link, Verdict};

/// How often the stored ranges are checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Checks between two requests for the same ledgers: 1 s, then twice as many each time, up to 10 s.
const CHECKS_FIRST: u32 = 4;
const CHECKS_MAX: u32 = 40;
/// Longest time for a connection. The other upstreams wait meanwhile.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections for one request, while each server lacks all of it. A load balancer gives each to another server.
const ATTEMPTS_MAX: u32 = 4;
/// Most gaps of one round. The newest come first.
const GAPS_MAX: usize = 64;
/// Most ledgers whose headers are checked before the first of them is added: 800 KB of headers.
const STRETCH_MAX: u32 = 10_000;

/// The parts of the thread.
pub struct FillParts {
    pub(crate) history: History,
    /// The addresses of the upstreams, with their parameters.
    pub(crate) upstreams: Vec<String>,
    pub(crate) authorization: Option<String>,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) authorities: Option<PathBuf>,
    /// The configured first ledger; 0: no older ledgers are wanted.
    pub(crate) start: u32,
    pub(crate) bounds: Latest<Bounds>,
}

/// Ends the thread when it is dropped.
pub(super) struct Filling(Arc<AtomicBool>);

impl Filling {
    pub(super) fn start(parts: FillParts) -> std::io::Result<Filling> {
        let stop = Arc::new(AtomicBool::new(false));
        let refused = vec![false; parts.upstreams.len()];
        let fill = Fill { filler: Filler::new(&parts.history)?, parts, stop: stop.clone(), reached: u32::MAX, refused };
        let work = move || privilege::renounce().map(|()| fill.run());
        std::thread::Builder::new().name("sluice-fill".into()).spawn(work)?;
        Ok(Filling(stop))
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Missing ledgers. The ledger after them is stored, or the last one's own hash is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Missing {
    first: u32,
    last: u32,
}

/// The missing ledgers that retention would keep, newest first. `start` is the oldest wanted ledger, or 0 for none before the stored ones.
fn missing(ranges: &[(u32, u32)], start: u32, ledgers_max: u32) -> Vec<Missing> {
    let (mut found, mut room) = (Vec::new(), ledgers_max);
    for (index, &(first, last)) in ranges.iter().enumerate().rev().take(GAPS_MAX) {
        room = room.saturating_sub(last - first + 1);
        let from = if index > 0 { ranges[index - 1].1 + 1 } else { start };
        let count = first.saturating_sub(from).min(room);
        if from > 0 && count > 0 {
            found.push(Missing { first: first - count, last: first - 1 });
        }
    }
    found
}

struct Fill {
    parts: FillParts,
    filler: Filler,
    stop: Arc<AtomicBool>,
    /// The oldest ledger that was ever stored. After retention has deleted it, no older one is fetched.
    reached: u32,
    /// The upstreams whose refusal is logged.
    refused: Vec<bool>,
}

impl Fill {
    fn run(mut self) {
        let (mut before, mut checks, mut pause) = (Vec::new(), 0, CHECKS_FIRST);
        while !self.stop.load(Ordering::Relaxed) {
            let wanted = self.wanted();
            checks += 1;
            if wanted != before || checks >= pause {
                pause = if wanted == before { (2 * pause).min(CHECKS_MAX) } else { CHECKS_FIRST };
                wanted.iter().for_each(|&missing| self.ask_all(missing));
                self.filler.lookup.rest();
                (before, checks) = (wanted, 0);
            }
            clock::sleep(CHECK_EVERY);
        }
    }

    fn wanted(&mut self) -> Vec<Missing> {
        let ranges = self.parts.history.ranges();
        let oldest = ranges.bounds().unwrap_or_default().0;
        let Some(latest) = self.parts.history.latest().filter(|_| oldest > 0) else { return Vec::new() };
        self.reached = self.reached.min(oldest);
        let start = if oldest == self.reached { self.parts.start } else { 0 };
        // Damage can be at both ends. The stream itself brings the ledgers after the latest known header.
        let listed = self.parts.history.missing().within(0, latest.sequence);
        let start = match listed.bounds() {
            Some((first, _)) if start == 0 || first < start => first,
            _ => start,
        };
        let newest = listed.at_or_after(ranges.newest().1).map(|(first, last)| Missing { first, last });
        let ledgers_max = self.parts.bounds.look().ledgers_max.unwrap_or(u32::MAX);
        let older = missing(&Vec::from_iter(ranges.iter()), start, ledgers_max);
        newest.into_iter().chain(older).collect()
    }

    /// Asks the upstreams in turn, until one has some of the ledgers.
    fn ask_all(&mut self, missing: Missing) {
        for upstream in 0..self.parts.upstreams.len() {
            let mut added = None;
            let result = self.ask(upstream, missing, &mut added);
            let shown = Url::parse(&self.parts.upstreams[upstream]).map(|url| url.to_string()).unwrap_or_default();
            if let Err(error) = result
                && !std::mem::replace(&mut self.refused[upstream], true)
            {
                sluice_base::log::warn!(
                    upstream = shown,
                    missing.first,
                    missing.last,
                    "the missing ledgers are not added: {error}"
                );
            }
            if let Some((first, last)) = added {
                (self.reached, self.refused[upstream]) = (self.reached.min(first), false);
                return sluice_base::log::info!(upstream = shown, first, last, "added missing ledgers");
            }
        }
    }

    /// Adds the missing ledgers that an upstream has, if hashes connect them with the stored ledger after them. The ledger before them
    /// proves nothing: another history can begin there. `added` gets the first and the last.
    fn ask(&mut self, upstream: usize, missing: Missing, added: &mut Option<(u32, u32)>) -> Result<(), FillError> {
        let Missing { first, last } = missing;
        let mut has_last = false;
        self.fetch(upstream, last, last, |filler, link, _| {
            has_last = is_linked(filler, link)?;
            Ok(true)
        })?;
        if !has_last {
            return Ok(());
        }
        // Only the stretch's last ledger has a stored neighbour, and an added ledger stays. So the headers are checked first.
        let mut links: Vec<Link> = Vec::new();
        self.fetch(upstream, first.max(last.saturating_sub(STRETCH_MAX - 1)), last, |_, link, _| {
            if links.last().is_some_and(|before| link.after(before) != Ok(Verdict::Continues)) {
                links.clear();
            }
            links.push(*link);
            Ok(true)
        })?;
        let Some(end) = links.last().filter(|end| end.sequence == last) else { return Ok(()) };
        if !is_linked(&mut self.filler, end)? {
            return Ok(());
        }
        let from = links[0].sequence;
        self.fetch(upstream, from, last, |filler, link, bytes| {
            let is_checked = links[(link.sequence - from) as usize] == *link;
            if is_checked {
                filler.add(link.sequence, bytes)?;
                *added = Some((from, link.sequence));
            }
            Ok(is_checked)
        })
    }

    /// Gives `take` the ledgers of a range that an upstream has, while it returns true. A failed connection only ends the fetch: the
    /// next round tries again.
    fn fetch(
        &mut self,
        upstream: usize,
        mut first: u32,
        last: u32,
        mut take: impl FnMut(&mut Filler, &Link, &[u8]) -> Result<bool, FillError>,
    ) -> Result<(), FillError> {
        let settings = FollowSettings {
            dial_timeout: DIAL_TIMEOUT,
            retry_for: Some(Duration::ZERO),
            authorization: self.parts.authorization.clone(),
            authorities: self.parts.authorities.clone(),
            ..FollowSettings::default()
        };
        let mut attempts = 0;
        while let Ok(range) = Range::new(first, Some(last))
            && let Ok(mut follower) = Follower::new(&self.parts.upstreams[upstream], range, settings.clone())
        {
            follower.fetch_only(true);
            follower.renew_token_from(self.parts.token_file.clone());
            first = loop {
                match follower.next() {
                    _ if self.stop.load(Ordering::Relaxed) => return Ok(()),
                    Ok(Some(received)) => {
                        let (sequence, bytes) = (received.ledger.sequence, received.ledger.bytes);
                        let link = Link::of(sequence, bytes).ok_or(FillError::NotReal(sequence))?;
                        if !take(&mut self.filler, &link, bytes)? {
                            follower.stop();
                            return Ok(());
                        }
                    }
                    Err(FollowError::Stream {
                        source: ClientError::TooFarBehind { requested, bounds: Some((next, _)) },
                        ..
                    }) if next > requested => {
                        attempts += 1;
                        break if next > last && attempts < ATTEMPTS_MAX { requested } else { next };
                    }
                    Ok(None) => return Ok(()),
                    Err(error) => {
                        sluice_base::log::debug!("missing ledgers were not fetched: {error}");
                        return Ok(());
                    }
                }
            };
        }
        Ok(())
    }
}

/// Whether a ledger is missing, and a hash connects it with a stored one.
fn is_linked(filler: &mut Filler, link: &Link) -> Result<bool, FillError> {
    Ok(filler.lookup.judge(link)? == Verdict::Older { linked: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ledgers_that_retention_keeps_are_missing() {
        let found = |start, ledgers_max| {
            let found = missing(&[(10, 20), (24, 27)], start, ledgers_max);
            found.iter().map(|missing| (missing.first, missing.last)).collect::<Vec<_>>()
        };
        assert_eq!(found(0, 100), [(21, 23)]);
        assert_eq!(found(12, 100), [(21, 23)]);
        assert_eq!(found(2, 100), [(21, 23), (2, 9)]);
        assert_eq!(found(2, 17), [(21, 23), (8, 9)]);
        assert_eq!(found(2, 6), [(22, 23)]);
        assert_eq!(found(2, 4), []);
    }
}
