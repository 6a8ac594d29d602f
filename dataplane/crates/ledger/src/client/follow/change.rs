//! Decides how a follower continues when a connection ends: with the same server, with another one, or not at all.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use sluice_base::sys::{clock, random};

use super::{FollowError, Follower, Notice};
use crate::client::continuity::{ASK_AGAIN_NS, Answered, Foreign};
use crate::client::query::Range;
use crate::client::socket::nanos;
use crate::client::socket::tls::ClientTls;
use crate::client::upstreams::watch::Watch;
use crate::client::upstreams::{CHECK_NS, Outrun, Progress, SILENCE, Trouble, Upstreams};
use crate::client::url::Url;
use crate::client::{Client, ClientError, token};

/// A wait between two connections notices a cancel after this time at the latest.
const CANCEL_CHECK: Duration = Duration::from_millis(20);

/// Longest pause between the bytes of stored ledgers.
const STORED_NS_MAX: i64 = 10_000_000_000;

/// Attempts to get back to a silent server, if the others at its address have another run.
const RETURNS_MAX: u32 = 16;

/// Why a connection ends.
pub(super) enum Stop {
    /// The range is complete, or the server's source has ended.
    Done,
    /// The same server gets another request at once.
    Again,
    /// The same, because it sends no ledger.
    Silent,
    Outrun(Outrun),
    Foreign(Foreign),
    Error(FollowError),
}

impl From<FollowError> for Stop {
    fn from(error: FollowError) -> Stop {
        Stop::Error(error)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Error(error.into())
    }
}

/// The servers of a follower.
pub(super) struct Servers {
    urls: Vec<Url>,
    choice: Upstreams,
    watch: Watch,
    /// The last refusal of each server; `None` if its source has ended.
    refusals: Vec<Option<FollowError>>,
    /// The stream's client, while the follower's own one fetches a sample.
    parked: Option<Client>,
    /// When the last part of a ledger came.
    heard_ns: i64,
    /// See [`Answered::Unknown`].
    ask_again_ns: Option<i64>,
    /// The connection replaces a silent one, so it is no news.
    is_repeated: bool,
    /// See [`RETURNS_MAX`].
    returns_left: u32,
    /// Give up after one round, also if a server did not answer.
    one_round: bool,
    /// A ledger that does not exist yet ends the stream.
    only_stored: bool,
    /// Gets the address of each server that accepts the request, and its run.
    connected: Option<fn(&Url, Option<&str>)>,
    token_file: Option<PathBuf>,
}

impl Servers {
    pub(super) fn new(urls: Vec<Url>, tls: Option<&ClientTls>) -> io::Result<Servers> {
        Ok(Servers {
            choice: Upstreams::new(urls.len()),
            watch: Watch::start(&urls, tls)?,
            refusals: urls.iter().map(|_| None).collect(),
            urls,
            parked: None,
            heard_ns: 0,
            ask_again_ns: None,
            is_repeated: false,
            returns_left: 0,
            one_round: false,
            only_stored: false,
            connected: None,
            token_file: None,
        })
    }

    /// The time for a TCP connection. The other servers must not wait long for a host that does not answer.
    /// `is_first`: no server has accepted the stream yet.
    pub(super) fn dial_ns(&self, timeout: Duration, is_first: bool) -> i64 {
        let among_others_ns = self.choice.are_several().then(|| 2 * self.choice.patience_ns());
        let recheck_ns =
            self.choice.recheck_until_ns().filter(|_| is_first).map(|until_ns| until_ns - clock::monotonic_ns());
        among_others_ns.into_iter().chain(recheck_ns).fold(nanos(timeout), i64::min)
    }
}

/// For `sluice ledger follow`.
impl<F: FnMut(Notice<'_>)> Follower<F> {
    /// Checks that each real ledger has the hash of the one before it. Otherwise only the first of each connection is checked.
    #[doc(hidden)]
    pub fn check_each(&mut self) {
        self.continuity.judges_each = true;
    }

    /// Accepts only ledgers of the history of this ledger, which came with `run`.
    #[doc(hidden)]
    pub fn expect_history(&mut self, link: crate::meta_stream::chain::Link, run: Option<String>) {
        self.continuity.continue_after(link, run);
    }

    /// Calls `report` for each connection, with the server and its run.
    #[doc(hidden)]
    pub fn tell_connected(&mut self, report: fn(&Url, Option<&str>)) {
        self.servers.connected = Some(report);
    }
}

impl<F: FnMut(Notice<'_>)> Follower<F> {
    /// For ledgers that the caller can do without: one server that lacks them is enough to give up. With `only_stored`, so is one that
    /// does not have them yet, or is silent.
    #[doc(hidden)]
    pub fn fetch_only(&mut self, only_stored: bool) {
        (self.servers.one_round, self.servers.only_stored) = (true, only_stored);
        self.expect_bytes(0);
    }

    /// Reads the token from this file for each connection.
    #[doc(hidden)]
    pub fn renew_token_from(&mut self, file: Option<PathBuf>) {
        self.servers.token_file = file;
    }

    /// An attempt begins.
    pub(super) fn prepare(&mut self) {
        if let Some(token) = self.servers.token_file.as_deref().and_then(token::read_again) {
            self.settings.authorization = Some(token);
        }
        self.url = self.servers.urls[self.servers.choice.current()].clone();
        self.servers.choice.begin(clock::monotonic_ns());
        self.servers.ask_again_ns = None;
        if self.continuity.is_real() {
            self.client.forget_run();
        }
    }

    /// The server has accepted the request. Returns whether to report the connection: it is for the stream, and is not repeated.
    pub(super) fn greet(&mut self) -> Result<bool, Stop> {
        self.servers.choice.answered();
        let answered = self.continuity.answered(self.client.run(), self.client.wanted(), self.client.coming());
        let is_sample = self.servers.parked.is_some();
        if (is_sample || self.servers.only_stored) && self.client.coming().is_some() {
            self.client.stop();
            return Err(Stop::Done);
        }
        match answered {
            _ if is_sample => return Ok(false),
            Answered::Read => {}
            Answered::Unknown => self.servers.ask_again_ns = Some(clock::monotonic_ns() + ASK_AGAIN_NS),
            Answered::Sample(sequence) => {
                // A server that was empty names its next ledger now. That is news.
                self.servers.is_repeated &= self.servers.returns_left > 0;
                let range = Range::new(sequence, Some(sequence)).expect("a ledger before another one");
                let sampler = Client::new(range, self.settings.limits)?;
                self.client.stop();
                self.hang_up();
                self.servers.parked = Some(std::mem::replace(&mut self.client, sampler));
                return Ok(false);
            }
        }
        #[cfg(feature = "cli")]
        if let Some(warning) = self.client.late_start_warning() {
            sluice_base::log::warn!("{}: {warning}", self.url);
        }
        if std::mem::take(&mut self.servers.is_repeated) {
            return Ok(false);
        }
        if let Some(report) = self.servers.connected {
            report(&self.url, self.client.run());
        }
        Ok(true)
    }

    /// Accepts the ledger that the client has completed, if it continues the stream.
    pub(super) fn judge(&mut self) -> Result<(), Stop> {
        let ledger = self.client.ledger().expect("a ledger was just completed");
        match self.continuity.judge(ledger.sequence, ledger.bytes) {
            Err(foreign) => {
                self.client.refuse();
                Err(Stop::Foreign(foreign))
            }
            Ok(_) if self.servers.parked.is_some() => {
                self.client.stop();
                Err(Stop::Done)
            }
            Ok(link) => {
                self.continuity.accept(link);
                self.servers.choice.delivered();
                (self.servers.heard_ns, self.servers.ask_again_ns) = (self.heard_ns, None);
                self.down_since_ns = None;
                self.servers.returns_left = 0;
                Ok(())
            }
        }
    }

    /// No received bytes wait. Checks whether another server is better, and returns the time until the next check.
    pub(super) fn check_server(&mut self) -> Result<Option<Duration>, Stop> {
        let servers = &mut self.servers;
        let (now, open) = (clock::monotonic_ns(), self.client.open().is_some());
        if open {
            (servers.heard_ns, servers.ask_again_ns) = (self.heard_ns, None);
        }
        let wanted = servers.parked.as_ref().unwrap_or(&self.client).wanted();
        let progress = Progress { wanted, open, heard_ns: servers.heard_ns };
        // Before the answer, `dial_timeout` is the limit.
        let silent_at = self.client.is_streaming().then(|| servers.choice.silent_at(servers.heard_ns));
        let give_up_at = servers.choice.recheck_until_ns().filter(|_| silent_at.is_none());
        let is_stuck = servers.only_stored && now - self.heard_ns.max(self.spoke_ns) > STORED_NS_MAX;

        let stop = match servers.choice.is_outrun(progress, now, |server| servers.watch.stored(server)) {
            Some(outrun) => Stop::Outrun(outrun),
            None if is_stuck || give_up_at.is_some_and(|at| now >= at) => {
                Stop::Error(FollowError::Connect { url: self.url.to_string(), source: ErrorKind::TimedOut.into() })
            }
            None if servers.ask_again_ns.is_some_and(|at| now >= at) => {
                servers.is_repeated = true;
                Stop::Again
            }
            None if silent_at.is_some_and(|at| now >= at) => {
                self.client.leave_silent();
                return Err(Stop::Silent);
            }
            None => {
                let check_at = (servers.choice.are_several() || servers.only_stored).then_some(now + CHECK_NS);
                let next = [check_at, servers.ask_again_ns, silent_at, give_up_at].into_iter().flatten().min();
                return Ok(next.map(|at| Duration::from_nanos((at - now).unsigned_abs())));
            }
        };
        self.client.stop();
        Err(stop)
    }

    /// Ends the connection, and waits before the next one. Sets `done`, or returns the error, if there will be none.
    pub(super) fn after(&mut self, mut stop: Stop) -> Result<(), FollowError> {
        match stop {
            Stop::Done => self.say_goodbye(),
            _ => self.hang_up(),
        }
        if let Some(client) = self.servers.parked.take() {
            self.client = client;
            if let Stop::Done | Stop::Error(FollowError::Stream { source: ClientError::TooFarBehind { .. }, .. }) = stop
            {
                self.continuity.sampled();
                stop = Stop::Again;
            }
        }
        let url = self.url.to_string();
        let other = |kind, what: String| FollowError::Connect { url: url.clone(), source: io::Error::new(kind, what) };
        match stop {
            Stop::Done if self.client.is_complete() => self.done = true,
            _ if self.cancel.is_asked() => return Err(FollowError::Cancelled),
            Stop::Again => {}
            Stop::Silent => {
                // The connection has worked, so the time of `retry_for` begins again.
                (self.down_since_ns, self.servers.is_repeated) = (None, true);
                self.servers.returns_left = RETURNS_MAX;
                self.continuity.forget_samples();
                if self.servers.choice.note_silence() {
                    self.wait(&other(ErrorKind::TimedOut, SILENCE.into()), 0)?;
                }
            }
            Stop::Done => {
                let error = other(ErrorKind::UnexpectedEof, "its source has ended".into());
                return self.leave(Trouble::Ended, error, true);
            }
            Stop::Outrun(Outrun { trouble, what }) => {
                return self.leave(trouble, other(ErrorKind::TimedOut, what), false);
            }
            Stop::Foreign(source) => {
                return self.leave(Trouble::OtherHistory, FollowError::OtherHistory { url, source }, false);
            }
            Stop::Error(error) => return self.failed(error),
        }
        Ok(())
    }

    fn failed(&mut self, error: FollowError) -> Result<(), FollowError> {
        let trouble = match &error {
            FollowError::Stream { source: ClientError::FlowsApart, .. } if self.client.seeks_first_ledgers() => {
                let wait_ns = self.servers.choice.pause_ns(u64::from_le_bytes(random::bytes()?));
                let what = io::Error::other(format!("{}: its first ledgers came between two connections", self.url));
                return self.wait(&what.into(), wait_ns);
            }
            FollowError::Stream {
                source:
                    ClientError::TooFarBehind { bounds: None, .. }
                    | ClientError::RunChanged { .. }
                    | ClientError::FlowsApart,
                ..
            } if self.servers.returns_left > 0 => {
                self.servers.returns_left -= 1;
                self.servers.is_repeated = true;
                return self.wait(&error, 0);
            }
            // No fault of the server: the next request is another one.
            FollowError::Stream { source: ClientError::FlowsApart | ClientError::Mixed { .. }, .. } => {
                let wait_ns = self.servers.choice.pause_ns(u64::from_le_bytes(random::bytes()?));
                let error = match self.client.has_dropped_tip() {
                    true => FollowError::Connect {
                        url: self.url.to_string(),
                        source: io::Error::other("it has another run now, so the stream begins with its next ledger"),
                    },
                    false => error,
                };
                return if self.is_too_late() { Err(error) } else { self.wait(&error, wait_ns) };
            }
            FollowError::Stream { source: ClientError::Refused { .. }, .. } if self.client.falls_back() => {
                return self.wait(&io::Error::other(format!("{error}; using one connection")).into(), 0);
            }
            FollowError::Stream { source, .. } => self.servers.choice.trouble_of(source),
            FollowError::Connect { .. } => Trouble::Lost,
            FollowError::Tls { .. } => Trouble::Failed,
            _ => return Err(error),
        };
        self.leave(trouble, error, false)
    }

    /// Leaves the server for the next one. `is_end`: the stream would be complete if this were the only server.
    fn leave(&mut self, trouble: Trouble, error: FollowError, is_end: bool) -> Result<(), FollowError> {
        self.servers.returns_left = 0;
        let server = self.servers.choice.current();
        let left = self.servers.choice.leave(trouble, clock::monotonic_ns(), u64::from_le_bytes(random::bytes()?));
        self.servers.is_repeated = self.servers.choice.recheck_until_ns().is_some();

        let is_over = left.is_hopeless || self.servers.one_round && self.servers.choice.is_round_over();
        // Each server has one attempt, also without any time for more.
        let is_too_late = (trouble == Trouble::Lost || trouble.is_final()) && self.is_too_late() && left.wait_ns > 0;
        if !is_over && !is_too_late {
            if left.is_news {
                self.wait(&error, left.wait_ns)?;
            } else {
                self.pause(left.wait_ns)?;
            }
        }
        let mut last = (!is_end && !left.is_repeat).then_some(error);
        if trouble.is_final() && !left.is_repeat {
            self.servers.refusals[server] = last.take();
        }
        if !is_over && !is_too_late {
            return Ok(());
        }
        self.done = true;
        let Servers { refusals, choice, .. } = &mut self.servers;
        let refusals = refusals.iter_mut().enumerate().filter(|(server, _)| choice.has_refused(*server));
        let refusals = refusals.filter_map(|(_, refusal)| refusal.take()).chain(last.filter(|_| !is_over));
        match refusals.min_by_key(rank) {
            Some(refusal) => Err(refusal),
            None if is_over => Ok(()),
            None => Err(FollowError::Connect {
                url: self.url.to_string(),
                source: io::Error::other("its source has ended, and another server does not answer"),
            }),
        }
    }

    /// Whether the time for further attempts is over.
    fn is_too_late(&mut self) -> bool {
        let now = clock::monotonic_ns();
        let since = *self.down_since_ns.get_or_insert(now);
        self.settings.retry_for.is_some_and(|most| now - since >= nanos(most))
    }

    fn wait(&mut self, error: &FollowError, wait_ns: i64) -> Result<(), FollowError> {
        (self.notice)(Notice::Retrying { error, wait_ns });
        self.pause(wait_ns)
    }

    fn pause(&self, wait_ns: i64) -> Result<(), FollowError> {
        let until = clock::monotonic_ns().saturating_add(wait_ns);
        while let Ok(left) = clock::time_left(until) {
            if self.cancel.is_asked() {
                return Err(FollowError::Cancelled);
            }
            clock::sleep(left.min(CANCEL_CHECK));
        }
        Ok(())
    }
}

/// The refusal with the lowest rank is reported: the smallest gap, then another history, then any other.
fn rank(refusal: &FollowError) -> u64 {
    match refusal {
        FollowError::Stream { source: ClientError::TooFarBehind { bounds: Some((oldest, _)), .. }, .. } => {
            u64::from(*oldest)
        }
        FollowError::OtherHistory { .. } => u64::MAX - 1,
        _ => u64::MAX,
    }
}
