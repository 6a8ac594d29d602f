//! Reads the HTTP requests of one connection (RFC 9112), and refuses those that stellar-rpc refuses.

use std::io::{self, ErrorKind};

use crate::access::blocking::{BlockingConnection, SILENCE_MAX};
use crate::access::tokens::Tokens;
use crate::ledger::client::query;
use crate::sys::clock;
use crate::wire::http::{self, HEAD_BYTES_MAX, Refusal};

/// `maxHTTPRequestSize` in stellar-rpc's `jsonrpc.go`.
const BODY_BYTES_MAX: usize = 512 << 10;

/// What a client understands.
#[derive(Clone, Copy)]
pub(super) struct Form {
    pub(super) takes_chunks: bool,
    /// It may send another request on this connection.
    pub(super) stays_open: bool,
}

pub(super) struct Request {
    pub(super) form: Form,
    /// `None` for the method OPTIONS.
    pub(super) body: Option<Vec<u8>>,
}

/// How the end of a body is found.
enum Length {
    Bytes(usize),
    Chunks,
}

/// Why no request is returned.
enum Stop {
    Refused(Refusal),
    Broken(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Broken(error)
    }
}

fn refused(status: u16, text: impl Into<String>) -> Stop {
    Stop::Refused(Refusal::new(status, text))
}

fn too_long() -> Stop {
    refused(413, format!("a request has at most {BODY_BYTES_MAX} bytes"))
}

pub(super) struct Requests {
    tokens: Option<Tokens>,
    /// Received bytes that are not used yet.
    inbox: Vec<u8>,
    /// The request must be complete by then, monotonic ns.
    deadline_ns: i64,
}

impl Requests {
    pub(super) fn new(tokens: Option<Tokens>) -> Requests {
        Requests { tokens, inbox: Vec::new(), deadline_ns: 0 }
    }

    /// The next request, or why it is refused. `None`: a new client has replaced this one.
    pub(super) fn next(&mut self, connection: &mut BlockingConnection) -> io::Result<Option<Result<Request, Refusal>>> {
        // An idle connection stays open for `SILENCE_MAX`. Then the request has the same time.
        self.deadline_ns = i64::MAX;
        while self.inbox.is_empty() {
            self.deadline_ns = self.deadline_ns.min(clock::monotonic_ns() + SILENCE_MAX.as_nanos() as i64);
            self.receive(connection)?;
        }
        self.deadline_ns = clock::monotonic_ns() + SILENCE_MAX.as_nanos() as i64;
        match self.read(connection) {
            Ok(request) => Ok(connection.admitted.has_asked().then_some(Ok(request))),
            Err(Stop::Refused(refusal)) => Ok(Some(Err(refusal))),
            Err(Stop::Broken(error)) => Err(error),
        }
    }

    fn read(&mut self, connection: &mut BlockingConnection) -> Result<Request, Stop> {
        let head_bytes = loop {
            match http::parse_request(&self.inbox).map_err(|error| refused(400, error.to_string()))? {
                Some(head) => break head.bytes,
                None => self.receive(connection)?,
            }
        };
        let head: Vec<u8> = self.inbox.drain(..head_bytes).collect();
        let head = http::parse_request(&head).ok().flatten().expect("it was parsed above");
        let length = length_of(&head)?;
        let stays_open = head.takes_chunks() && !head.fields.has_token("connection", "close");
        let form = Form { takes_chunks: head.takes_chunks(), stays_open };
        // A browser asks without a token.
        let is_call = head.method != "OPTIONS";
        if is_call {
            self.admit(&head)?;
        }
        if form.takes_chunks && head.fields.has_token("expect", "100-continue") {
            connection.send(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let body = match length {
            Length::Bytes(bytes) => self.take(connection, bytes)?,
            Length::Chunks => self.chunks(connection)?,
        };
        Ok(Request { form, body: is_call.then_some(body) })
    }

    /// Checks the token. The other rules are those of `jhttp/bridge.go` in jrpc2, which stellar-rpc uses.
    fn admit(&mut self, head: &http::Request<'_>) -> Result<(), Stop> {
        let (authorization, token) =
            (head.fields.first("authorization"), query::first_value(head.path_and_query().1, "token"));
        if self.tokens.as_mut().is_some_and(|tokens| !tokens.authorized(authorization, token.as_deref())) {
            return Err(refused(401, "this server needs a token: send Authorization: Bearer, or the parameter token"));
        }
        if head.method != "POST" {
            return Err(refused(
                405,
                "this is the address for JSON-RPC: send a call with POST. The stream has another port",
            ));
        }
        let kind = head.fields.first("content-type").unwrap_or_default().split(';').next().unwrap_or_default();
        match kind.trim().eq_ignore_ascii_case("application/json") {
            true => Ok(()),
            false => Err(refused(415, "content-type must be application/json")),
        }
    }

    /// A body in chunks (RFC 9112, 7.1).
    fn chunks(&mut self, connection: &mut BlockingConnection) -> Result<Vec<u8>, Stop> {
        let (mut body, wrong) = (Vec::new(), || refused(400, "the chunks of the request are not valid"));
        loop {
            let line = self.line(connection)?;
            let Ok(httparse::Status::Complete((_, bytes))) = httparse::parse_chunk_size(&line) else {
                return Err(wrong());
            };
            if bytes == 0 {
                // Fields may follow the last chunk.
                while self.line(connection)? != b"\r\n" {}
                return Ok(body);
            }
            if bytes > (BODY_BYTES_MAX - body.len()) as u64 {
                return Err(too_long());
            }
            body.append(&mut self.take(connection, bytes as usize)?);
            if self.take(connection, 2)? != b"\r\n" {
                return Err(wrong());
            }
        }
    }

    /// The next line, with its end.
    fn line(&mut self, connection: &mut BlockingConnection) -> Result<Vec<u8>, Stop> {
        loop {
            match self.inbox.iter().position(|&byte| byte == b'\n') {
                Some(end) => return Ok(self.inbox.drain(..=end).collect()),
                None if self.inbox.len() > HEAD_BYTES_MAX => return Err(too_long()),
                None => self.receive(connection)?,
            }
        }
    }

    fn take(&mut self, connection: &mut BlockingConnection, bytes: usize) -> io::Result<Vec<u8>> {
        while self.inbox.len() < bytes {
            self.receive(connection)?;
        }
        Ok(self.inbox.drain(..bytes).collect())
    }

    fn receive(&mut self, connection: &mut BlockingConnection) -> io::Result<()> {
        if clock::monotonic_ns() > self.deadline_ns {
            return Err(ErrorKind::TimedOut.into());
        }
        connection.receive(&mut self.inbox)?.then_some(()).ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }
}

/// RFC 9112, 6.3. A request with two lengths is refused: a proxy could take the other one.
fn length_of(head: &http::Request<'_>) -> Result<Length, Stop> {
    let all = |name| head.fields.all(name).collect::<Vec<_>>();
    match (&all("transfer-encoding")[..], &all("content-length")[..]) {
        ([], []) => Ok(Length::Bytes(0)),
        ([], [text]) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => {
            text.parse().ok().filter(|&bytes| bytes <= BODY_BYTES_MAX).map(Length::Bytes).ok_or_else(too_long)
        }
        ([coding], []) if coding.eq_ignore_ascii_case("chunked") => Ok(Length::Chunks),
        _ => Err(refused(400, "a request needs one Content-Length, or Transfer-Encoding: chunked")),
    }
}
