//! Reads the HTTP requests of a blocking connection (RFC 9112), with limits for their size and their time.

use std::io::{self, ErrorKind};

use sluice_base::sys::clock;
use sluice_base::wire::http::{self, HEAD_BYTES_MAX, Refusal};

use super::blocking::{BlockingConnection, SILENCE_MAX};

/// The longest body. It is `maxHTTPRequestSize` in stellar-rpc's `jsonrpc.go`.
const BODY_BYTES_MAX: usize = 512 << 10;

/// How the end of a body is found.
pub enum Length {
    Bytes(usize),
    Chunks,
}

/// Why no request is returned.
pub enum RequestError {
    Refused(Refusal),
    Broken(io::Error),
}

impl From<io::Error> for RequestError {
    fn from(error: io::Error) -> RequestError {
        RequestError::Broken(error)
    }
}

/// Refuses a request with this status.
pub fn refused(status: u16, text: impl Into<String>) -> RequestError {
    RequestError::Refused(Refusal::new(status, text))
}

fn too_long() -> RequestError {
    refused(413, format!("a request has at most {BODY_BYTES_MAX} bytes"))
}

/// Reads one request after the other: first its head, then its body.
#[derive(Default)]
pub struct RequestReader {
    /// Received bytes that are not used yet.
    inbox: Vec<u8>,
    /// The request must be complete by then, monotonic ns.
    deadline_ns: i64,
}

impl RequestReader {
    /// Waits for the first byte of a request. An idle connection stays open for [`SILENCE_MAX`].
    pub fn wait(&mut self, connection: &mut BlockingConnection) -> io::Result<()> {
        self.start_timer();
        self.inbox.shrink_to(HEAD_BYTES_MAX);
        while self.inbox.is_empty() {
            self.receive(connection)?;
        }
        Ok(())
    }

    /// The bytes of the next head, which [`http::parse_request`] accepts. Head and body together have [`SILENCE_MAX`].
    pub fn head(&mut self, connection: &mut BlockingConnection) -> Result<Vec<u8>, RequestError> {
        self.start_timer();
        let head_bytes = loop {
            match http::parse_request(&self.inbox).map_err(|error| refused(400, error.to_string()))? {
                Some(head) => break head.bytes,
                None => self.receive(connection)?,
            }
        };
        Ok(self.inbox.drain(..head_bytes).collect())
    }

    /// The body behind a head. [`length_of`] gives its length.
    pub fn body(&mut self, connection: &mut BlockingConnection, length: Length) -> Result<Vec<u8>, RequestError> {
        match length {
            Length::Bytes(bytes) => Ok(self.take(connection, bytes)?),
            Length::Chunks => self.chunks(connection),
        }
    }

    fn start_timer(&mut self) {
        self.deadline_ns = clock::monotonic_ns() + SILENCE_MAX.as_nanos() as i64;
    }

    /// A body in chunks (RFC 9112, 7.1).
    fn chunks(&mut self, connection: &mut BlockingConnection) -> Result<Vec<u8>, RequestError> {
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
    fn line(&mut self, connection: &mut BlockingConnection) -> Result<Vec<u8>, RequestError> {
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
        connection.receive(&mut self.inbox)?.ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }
}

/// RFC 9112, 6.3. A request with two lengths is refused: a proxy could take the other one.
pub fn length_of(head: &http::Request<'_>) -> Result<Length, RequestError> {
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
