//! A blocking client: returns one verified ledger after the other. It can share each ledger's chunks between several connections, if
//! the server offers that. With several servers it changes to another one when its server does not continue the stream.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use sluice_base::sys::poll::{self, PollEvents};
use sluice_base::sys::{clock, random};

pub use self::cancel::Cancel;
use self::change::{Servers, Stop};
use super::assemble::{Ledger, Limits};
use super::continuity::{Continuity, Foreign};
use super::query::Range;
use super::socket::tls::{ClientTls, TlsError};
use super::socket::{Socket, SocketError, SocketRead, nanos};
use super::url::{Url, UrlError};
use super::{Advanced, Client, ClientError, token, upstreams};

mod cancel;
mod change;

/// A spinning reader sleeps after this time without a byte inside a ledger. A ledger is written in 5 to 15 ms, and its chunks come at
/// intervals below 1 ms. After a longer pause the server itself is late.
const SPIN_NS_MAX: i64 = 20_000_000;
/// Longest wait for the server's answer to our close. No ledger is lost without it.
const GOODBYE: Duration = Duration::from_secs(1);

/// The settings of a follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowSettings {
    /// The largest chunk and ledger that the client accepts.
    pub limits: Limits,
    /// Longest time to connect, including the upgrade.
    pub dial_timeout: Duration,
    /// After this time without a connection the last error is final. `None`: try for ever; zero: never try again.
    pub retry_for: Option<Duration>,
    /// The value of the `Authorization` field, such as `Bearer …`.
    pub authorization: Option<String>,
    /// A PEM file of certificate authorities that are trusted in addition to the system's.
    pub authorities: Option<PathBuf>,
    /// Most connections that share the chunks of each ledger, if the server offers it (1 to 16). Useful where the network limits the
    /// speed of one connection.
    pub flows: usize,
    /// Spin instead of sleeping while a ledger is open. This takes a CPU for that time, and saves the 40 to 60 µs of waking up.
    pub spin: bool,
}

impl Default for FollowSettings {
    fn default() -> FollowSettings {
        FollowSettings {
            limits: Limits::default(),
            // The default of remote-core-poc's client.
            dial_timeout: Duration::from_secs(30),
            retry_for: None,
            authorization: None,
            authorities: None,
            flows: 1,
            spin: false,
        }
    }
}

/// Why a follower has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// The address is wrong.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// TLS failed, or the server's certificate is not valid for it.
    #[error("{url}: {source}")]
    Tls {
        /// The server's address.
        url: String,
        /// The error.
        source: TlsError,
    },
    /// An invalid value for a header field.
    #[error("the Authorization value has a line break or another invalid character")]
    Authorization,
    /// No connection.
    #[error("{url}: {source}")]
    Connect {
        /// The server's address.
        url: String,
        /// The error of the last attempt.
        source: io::Error,
    },
    /// An error of the stream.
    #[error("{url}: {source}")]
    Stream {
        /// The server's address.
        url: String,
        /// The error.
        source: ClientError,
    },
    /// A ledger does not have the hash of the one before it.
    #[error("{url}: {source}")]
    OtherHistory {
        /// The server's address.
        url: String,
        /// The hashes.
        source: Foreign,
    },
    /// [`Cancel::cancel`] was called.
    #[error("cancelled")]
    Cancelled,
    /// The host has no memory or no random bytes.
    #[error(transparent)]
    Host(#[from] io::Error),
}

/// An event between two ledgers, for a log.
#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// Connected.
    Connected {
        /// The run, if the server names it.
        run: Option<&'a str>,
    },
    /// A connection ended or failed. The follower tries again after the wait.
    Retrying {
        /// The error.
        error: &'a FollowError,
        /// The length of the wait, ns.
        wait_ns: i64,
    },
}

/// A verified ledger with its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Received<'a> {
    /// The ledger. Its bytes are valid until the next call.
    pub ledger: Ledger<'a>,
    /// This host's time when the ledger was verified, ns since the Unix epoch.
    pub received_ns: i64,
}

/// Follows a stream. The first call of [`Follower::next`] connects. Before that it provides 16 MiB of memory, so that the first
/// ledger is as fast as later ones. A follower for a single ledger does not.
///
/// The address can be a list of up to 8 servers, with commas between them. Real ledgers continue on any server whose next ledger has
/// the hash of the last one. Generated ledgers continue only in the same run.
///
/// One address can be a load balancer. So after 20 s without a ledger the follower connects again, and may reach another server.
/// It also tries that for up to 2 s before it reports a gap or the end.
pub struct Follower<F: FnMut(Notice<'_>) = fn(Notice<'_>)> {
    /// The server in use.
    url: Url,
    servers: Servers,
    continuity: Continuity,
    settings: FollowSettings,
    tls: Option<ClientTls>,
    client: Client,
    sockets: Vec<Socket>,
    /// When the last bytes came.
    heard_ns: i64,
    /// When the connection was begun.
    spoke_ns: i64,
    /// Gets a requested ledger that does not exist yet, and the next one of the server.
    waiting: Option<fn(u32, u32)>,
    /// When the connection was lost, or the first attempt failed, since the last ledger.
    down_since_ns: Option<i64>,
    notice: F,
    cancel: Cancel,
    /// Bytes of memory to provide before the next read.
    room_bytes: usize,
    done: bool,
}

impl Follower {
    /// A follower without a log.
    ///
    /// # Errors
    /// A wrong address, or no memory.
    pub fn new(url: &str, range: Range, settings: FollowSettings) -> Result<Follower, FollowError> {
        Follower::with_notice(url, range, settings, |_| ())
    }
}

impl<F: FnMut(Notice<'_>)> Follower<F> {
    /// A follower that calls `notice` with each event.
    ///
    /// # Errors
    /// A wrong address, or no memory.
    pub fn with_notice(
        url: &str,
        range: Range,
        settings: FollowSettings,
        notice: F,
    ) -> Result<Follower<F>, FollowError> {
        let urls = upstreams::parse(url)?;
        if settings.authorization.as_deref().is_some_and(|value| !token::is_field_value(value)) {
            return Err(FollowError::Authorization);
        }
        let authorities = settings.authorities.as_deref();
        let trust =
            |url: &Url| ClientTls::new(authorities).map_err(|source| FollowError::Tls { url: url.to_string(), source });
        let tls = urls.iter().find(|url| url.tls).map(trust).transpose()?;
        let client = Client::with_flows(range, settings.limits, settings.flows)?;
        Ok(Follower {
            url: urls[0].clone(),
            servers: Servers::new(urls, tls.as_ref())?,
            continuity: Continuity::default(),
            settings,
            tls,
            client,
            sockets: Vec::new(),
            heard_ns: 0,
            spoke_ns: 0,
            waiting: None,
            down_since_ns: None,
            notice,
            cancel: Cancel::new(),
            room_bytes: if range.end() == Some(range.start()) { 0 } else { super::READY_BYTES },
            done: false,
        })
    }

    /// The next ledger; `None` at the end of the range, or when the source of a range without an end has ended.
    ///
    /// # Errors
    /// An error that another connection cannot fix, or that the settings do not allow to retry. After it `None`.
    #[allow(clippy::should_implement_trait)] // The result borrows from the follower.
    pub fn next(&mut self) -> Result<Option<Received<'_>>, FollowError> {
        self.client.make_room(std::mem::take(&mut self.room_bytes));
        while !self.done {
            let stop = match self.step() {
                Ok(Advanced::Message | Advanced::Wait) => continue,
                Ok(Advanced::Ledger) => match self.judge() {
                    Ok(()) => {
                        let received_ns = clock::utc_ns();
                        return Ok(self.client.ledger().map(|ledger| Received { ledger, received_ns }));
                    }
                    Err(stop) => stop,
                },
                Ok(Advanced::Done) => Stop::Done,
                Err(stop) => stop,
            };
            self.after(stop).inspect_err(|_| self.done = true)?;
        }
        Ok(None)
    }

    /// Replaces the buffer with `other` and returns it. It begins with the last ledger of [`Follower::next`]. So a program can keep
    /// ledgers without a copy.
    pub fn exchange(&mut self, other: Vec<u8>) -> Vec<u8> {
        self.client.exchange(other)
    }

    /// The next call of [`Follower::next`] first provides the memory for a ledger of `bytes`.
    #[doc(hidden)]
    pub fn expect_bytes(&mut self, bytes: usize) {
        self.room_bytes = bytes;
    }

    /// Accepts only ledgers of this run, to continue ledgers that were followed before. `None`: only from a server that names no run.
    pub fn expect_run(&mut self, run: Option<String>) {
        self.client.expect_run(run);
    }

    /// Calls `report` when a requested ledger does not exist yet, with that ledger and the next one of the server.
    pub fn tell_waiting(&mut self, report: fn(u32, u32)) {
        self.waiting = Some(report);
    }

    /// A handle that ends this follower from another thread.
    pub fn canceller(&self) -> Cancel {
        self.cancel.clone()
    }

    /// The last verified ledger.
    pub fn last(&self) -> Option<u32> {
        self.client.last()
    }

    /// The run, if the server names it.
    pub fn run(&self) -> Option<&str> {
        self.client.run()
    }

    /// Ends the stream.
    pub fn stop(&mut self) {
        self.client.stop();
        self.done = true;
        self.say_goodbye();
    }

    /// Connects if there is no connection. Then handles the bytes that were read, or reads more.
    fn step(&mut self) -> Result<Advanced, Stop> {
        if self.client.is_complete() && self.sockets.is_empty() {
            return Ok(Advanced::Done);
        }
        if self.cancel.is_asked() {
            return Err(FollowError::Cancelled.into());
        }
        if self.sockets.is_empty() {
            return self.connect();
        }
        let advanced = self.client.advance();
        let flushed = self.flush();
        let advanced = advanced.map_err(|source| FollowError::Stream { url: self.url.to_string(), source })?;
        if advanced != Advanced::Wait {
            return Ok(advanced);
        }
        flushed?;
        if self.sockets.len() < self.client.lines() {
            return Ok(self.connect_flow()?);
        }
        self.receive()
    }

    /// Connects, sends the request and waits for the answer.
    fn connect(&mut self) -> Result<Advanced, Stop> {
        self.prepare();
        self.dial()?;
        self.client.connect(&self.url, self.settings.authorization.as_deref(), random::bytes()?);
        while !self.client.is_streaming() {
            if self.receive()? == Advanced::Done {
                return Ok(Advanced::Done);
            }
            let answered = self.client.answered();
            answered.map_err(|source| FollowError::Stream { url: self.url.to_string(), source })?;
        }
        if !self.greet()? {
            return Ok(Advanced::Wait);
        }
        (self.notice)(Notice::Connected { run: self.client.run() });
        if let (Some(report), Some(next)) = (self.waiting, self.client.coming())
            && let Some(wanted) = self.client.first().filter(|&wanted| wanted > next)
        {
            report(wanted, next);
        }
        Ok(Advanced::Wait)
    }

    /// As [`Follower::connect`] for a further connection. Its answer is read together with the other bytes.
    fn connect_flow(&mut self) -> Result<Advanced, FollowError> {
        self.dial()?;
        let flow = self.sockets.len() - 1;
        self.client.connect_flow(flow, &self.url, self.settings.authorization.as_deref(), random::bytes()?);
        Ok(Advanced::Wait)
    }

    fn dial(&mut self) -> Result<(), FollowError> {
        let deadline_ns = clock::monotonic_ns()
            .saturating_add(self.servers.dial_ns(self.settings.dial_timeout, self.sockets.is_empty()));
        let tls = self.tls.as_ref().filter(|_| self.url.tls);
        let socket = Socket::dial(&self.url, tls, deadline_ns).map_err(|error| self.broken(error))?;
        self.spoke_ns = clock::monotonic_ns();
        self.cancel.watch(socket.handle()?);
        self.sockets.push(socket);
        if self.cancel.is_asked() { Err(FollowError::Cancelled) } else { Ok(()) }
    }

    /// Reads from the connections whose bytes are needed, and waits if there are none.
    fn receive(&mut self) -> Result<Advanced, Stop> {
        self.flush()?;
        if let Some(advanced) = self.read()? {
            return Ok(advanced);
        }
        while self.settings.spin
            && self.client.open().is_some()
            && clock::monotonic_ns() - self.heard_ns < SPIN_NS_MAX
            && !self.cancel.is_asked()
        {
            std::hint::spin_loop();
            if let Some(advanced) = self.read()? {
                return Ok(advanced);
            }
        }
        let check = self.check_server()?;
        Ok(self.sleep(check)?)
    }

    /// Reads without waiting; `None` if no bytes came.
    fn read(&mut self) -> Result<Option<Advanced>, FollowError> {
        let mut came = None;
        let due = self.client.due();
        for flow in 0..self.sockets.len() {
            let line = self.client.line(flow);
            if flow != due && line.is_streaming() {
                continue;
            }
            match self.sockets[flow].read(line) {
                Ok(SocketRead::Nothing) => {}
                Ok(SocketRead::Bytes) => came = Some(Advanced::Wait),
                Ok(SocketRead::End) => return self.ended(flow).map(Some),
                Err(error) => return Err(self.broken(error)),
            }
        }
        if came.is_some() {
            self.heard_ns = clock::monotonic_ns();
        }
        Ok(came)
    }

    /// Sleeps until bytes come, or until an answer is too late; at most for `most`.
    fn sleep(&mut self, most: Option<Duration>) -> Result<Advanced, FollowError> {
        let due = self.client.due();
        let (mut deadline_ns, mut wanted) = (None, 0_u32);
        for (flow, socket) in self.sockets.iter_mut().enumerate() {
            let line = self.client.line(flow);
            if !line.is_streaming() {
                let late = socket.since_ns.saturating_add(nanos(self.settings.dial_timeout));
                deadline_ns = Some(deadline_ns.map_or(late, |before: i64| before.min(late)));
            } else if flow != due {
                continue;
            }
            wanted |= 1 << flow;
            // Wake up only for a complete chunk: a part of it is of no use.
            socket.wake_from(line.missing())?;
        }
        let late = deadline_ns.map(clock::time_left).transpose().map_err(|late| self.broken(late.into()))?;
        let left = [late, most].into_iter().flatten().min();
        let sockets = self.sockets.iter().enumerate();
        let ready = poll::wait(
            sockets.map(|(flow, socket)| {
                let interest = if wanted & (1 << flow) != 0 { PollEvents::Readable } else { PollEvents::Broken };
                (socket.descriptor(), interest)
            }),
            left,
        )?;
        match ready & !wanted {
            0 => Ok(Advanced::Wait),
            broken => self.ended(broken.trailing_zeros() as usize),
        }
    }

    /// Handles the end of a connection.
    fn ended(&mut self, flow: usize) -> Result<Advanced, FollowError> {
        let is_answered = self.url.tls || self.client.is_streaming();
        match self.client.disconnected(flow) {
            Ok(()) => Ok(Advanced::Done),
            Err(ClientError::Disconnected { inside: None }) if !is_answered => {
                let what = "the server closed the connection without an answer: if it uses TLS, write wss://";
                let source = io::Error::new(ErrorKind::ConnectionAborted, what);
                Err(FollowError::Connect { url: self.url.to_string(), source })
            }
            Err(source) => Err(FollowError::Stream { url: self.url.to_string(), source }),
        }
    }

    /// Sends the output of the client.
    fn flush(&mut self) -> Result<(), FollowError> {
        for flow in 0..self.sockets.len() {
            self.sockets[flow].flush(self.client.line(flow)).map_err(|error| self.broken(error))?;
        }
        Ok(())
    }

    fn broken(&self, error: SocketError) -> FollowError {
        let url = self.url.to_string();
        match error {
            SocketError::Io(source) => FollowError::Connect { url, source },
            // A TLS session that worked may work again. One that was never established will not.
            SocketError::Tls(error) if self.client.is_streaming() => {
                FollowError::Connect { url, source: io::Error::new(ErrorKind::InvalidData, error) }
            }
            SocketError::Tls(source) => FollowError::Tls { url, source },
        }
    }

    /// Ends the connections after sending the last output, such as a close.
    fn hang_up(&mut self) {
        self.cancel.forget();
        for (flow, mut socket) in std::mem::take(&mut self.sockets).into_iter().enumerate() {
            let _ = socket.flush(self.client.line(flow));
        }
    }

    /// Sends a close, and waits a moment for the server's close.
    fn say_goodbye(&mut self) {
        self.cancel.forget();
        let deadline_ns = clock::monotonic_ns().saturating_add(nanos(GOODBYE));
        for (flow, socket) in std::mem::take(&mut self.sockets).into_iter().enumerate() {
            socket.leave(self.client.line(flow), deadline_ns);
        }
    }
}

impl<F: FnMut(Notice<'_>)> Drop for Follower<F> {
    fn drop(&mut self) {
        // A handle that another thread still has must hold no connection open.
        self.cancel.forget();
    }
}
