//! The connection of one client: with or without TLS, the head of the request, and an answer in chunks.

use std::io::{self, Write};
use std::net::IpAddr;

use sluice_base::wire::http::{self, Refusal};
use sluice_runtime::access::blocking::BlockingConnection;
use sluice_runtime::access::requests::{RequestError, RequestReader};
use sluice_runtime::metrics::page::{self, PageFile};

/// Bytes of a chunk of the answer, and of a read.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
pub(super) const TEXT: &str = "text/plain; charset=utf-8";
/// Fields of each answer. The connection ends after it.
const FIELDS: &str = "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nConnection: close\r\n";

pub(super) struct Connection {
    wire: BlockingConnection,
    /// The client has asked with HEAD: an answer has no content.
    pub is_head: bool,
}

impl Connection {
    pub fn new(wire: BlockingConnection) -> Connection {
        Connection { wire, is_head: false }
    }

    /// The address of the client's host.
    pub fn peer(&self) -> io::Result<IpAddr> {
        self.wire.admitted.stream().peer_addr().map(|address| address.ip())
    }

    /// The bytes of a request's head. `None` if it is not HTTP, or if a new client has replaced this one.
    pub fn head(&mut self) -> io::Result<Option<Vec<u8>>> {
        match RequestReader::default().head(&mut self.wire) {
            Ok(head) => Ok(self.wire.admitted.has_asked().then_some(head)),
            Err(RequestError::Refused(refusal)) => self.refuse(&refusal).map(|()| None),
            Err(RequestError::Broken(error)) => Err(error),
        }
    }

    pub fn send(&mut self, plain: &[u8]) -> io::Result<()> {
        self.wire.send(plain)
    }

    /// Sends the head of an answer. Each of the fields ends with a line break.
    pub fn send_head(&mut self, status: u16, fields: &str) -> io::Result<()> {
        self.send(format!("HTTP/1.1 {status} {}\r\n{fields}{FIELDS}\r\n", http::reason(status)).as_bytes())
    }

    /// Sends a short answer, and ends the connection.
    pub fn send_text(&mut self, status: u16, kind: &str, fields: &str, text: &str) -> io::Result<()> {
        self.send_head(status, &format!("Content-Type: {kind}\r\nContent-Length: {}\r\n{fields}", text.len()))?;
        if !self.is_head {
            self.send(text.as_bytes())?;
        }
        self.end()
    }

    /// Answers with one line, and ends the connection. RFC 9110, 15.5 and 15.6 name the fields of each status.
    pub fn refuse(&mut self, refusal: &Refusal) -> io::Result<()> {
        let fields = match refusal.status {
            401 => "WWW-Authenticate: Bearer\r\n",
            405 => "Allow: GET, HEAD\r\n",
            503 => "Retry-After: 1\r\n",
            _ => "",
        };
        self.send_text(refusal.status, TEXT, fields, &format!("{}\n", refusal.text))
    }

    /// Sends a file of the search page, and ends the connection.
    pub fn send_page(&mut self, (_, kind, content): &PageFile) -> io::Result<()> {
        self.send_text(200, kind, page::POLICY, content)
    }

    pub fn end(&mut self) -> io::Result<()> {
        self.wire.end()
    }
}

/// An answer of unknown length, in chunks (RFC 9112, 7.1). A client sees that it was cut off when the last chunk is missing.
pub(super) struct Chunks {
    connection: Connection,
    /// The fields of the head, until it is sent with the first chunk. Up to then, the answer can become a refusal.
    fields: Option<String>,
    waiting: Vec<u8>,
}

impl Chunks {
    pub fn new(connection: Connection, fields: &str) -> Chunks {
        let fields = format!("{fields}Transfer-Encoding: chunked\r\nTrailer: Sluice-Records, Sluice-Damage\r\n");
        Chunks { connection, fields: Some(fields), waiting: Vec::with_capacity(CHUNK_BYTES + 16) }
    }

    /// Ends an incomplete answer: with an error status if that is still possible, else without the last chunk.
    pub fn fail(&mut self, refusal: &Refusal) -> io::Result<()> {
        if self.fields.is_some() {
            return self.connection.refuse(refusal);
        }
        self.send_waiting()?;
        // It ends inside a chunk. Between two chunks, `readline` of Python's http.client takes it for the end (`_peek_chunked`).
        self.connection.send(b"1\r\n")
    }

    fn send_waiting(&mut self) -> io::Result<()> {
        if let Some(fields) = self.fields.take() {
            self.connection.send_head(200, &fields)?;
        }
        if self.waiting.is_empty() {
            return Ok(());
        }
        let mut chunk = format!("{:x}\r\n", self.waiting.len()).into_bytes();
        chunk.append(&mut self.waiting);
        chunk.extend_from_slice(b"\r\n");
        self.connection.send(&chunk)
    }

    /// Sends the rest, and the number of records and damaged parts.
    pub fn finish(&mut self, records: u64, damage: usize) -> io::Result<()> {
        self.send_waiting()?;
        let last = format!("0\r\nSluice-Records: {records}\r\nSluice-Damage: {damage}\r\n\r\n");
        self.connection.send(last.as_bytes())?;
        self.connection.end()
    }
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.waiting.extend_from_slice(bytes);
        if self.waiting.len() >= CHUNK_BYTES {
            self.send_waiting()?;
        }
        Ok(bytes.len())
    }

    /// The Arrow writer calls this after its schema, when the answer can still become a refusal.
    fn flush(&mut self) -> io::Result<()> {
        if self.fields.is_some() { Ok(()) } else { self.send_waiting() }
    }
}
