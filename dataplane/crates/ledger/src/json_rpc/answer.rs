//! Sends an HTTP answer while it is being written. A short one has a length, a long one has chunks (RFC 9112, 7.1).

use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sluice_base::wire::http::{self, Refusal};
use sluice_runtime::access::blocking::BlockingConnection;

use super::budget::{Reservation, Work};
use super::requests::Form;

/// A chunk is sent when it has this many bytes. It stays in the CPU's cache.
const CHUNK_BYTES: usize = 128 << 10;
/// The room before a chunk for its length: six hexadecimal digits and a line end.
const LENGTH_BYTES: usize = 8;
/// Pages of every site may call, as with stellar-rpc.
const OPEN_TO_ALL: &str = "Access-Control-Allow-Origin: *\r\n";

pub(super) struct Answer<'a> {
    connection: &'a mut BlockingConnection,
    form: Form,
    /// [`LENGTH_BYTES`] of room, then the bytes that are not sent yet.
    waiting: Vec<u8>,
    has_begun: bool,
    reservation: Reservation<'a>,
    /// The budget had no room before the first byte was sent. The client gets only this.
    pub(super) refusal: Option<Refusal>,
}

impl<'a> Answer<'a> {
    pub(super) fn new(connection: &'a mut BlockingConnection, form: Form, reservation: Reservation<'a>) -> Answer<'a> {
        Answer { connection, form, waiting: vec![0; LENGTH_BYTES], has_begun: false, reservation, refusal: None }
    }

    /// Whether a page should end after its current ledger, because others have waited long for its place.
    pub(super) fn should_yield(&self) -> bool {
        self.reservation.should_yield()
    }

    /// Waits for a place, and for the memory for a ledger of this size.
    pub(super) fn reserve(&mut self, ledger_bytes: u64, work: Work) -> Result<(), String> {
        self.reservation.cover(ledger_bytes, work).inspect_err(|text| {
            // Go shows only the status. The log has a limit for lines that repeat.
            sluice_base::log::warn!("a JSON-RPC client was refused: {text}");
            self.refusal = (!self.has_begun).then(|| Refusal::new(503, text.clone()));
        })
    }

    /// Writes bytes as a JSON string in base64.
    pub(super) fn base64(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.waiting.push(b'"');
        // Only the last piece needs padding.
        for piece in bytes.chunks(CHUNK_BYTES / 4 * 3) {
            let at = self.waiting.len();
            self.waiting.resize(at + piece.len().div_ceil(3) * 4, 0);
            STANDARD.encode_slice(piece, &mut self.waiting[at..]).expect("the room has the exact length");
            self.send_if_full()?;
        }
        self.write_all(b"\"")
    }

    /// Sends the rest. Without any byte the request had only notifications.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        // A client that has its answer can ask again at once.
        self.reservation.release();
        if self.has_begun {
            self.send_waiting()?;
            return if self.form.takes_chunks { self.connection.send(b"0\r\n\r\n") } else { Ok(()) };
        }
        let head = match self.waiting.len() - LENGTH_BYTES {
            0 => self.head("204 No Content", ""),
            bytes => self.head("200 OK", &format!("Content-Type: application/json\r\nContent-Length: {bytes}\r\n")),
        };
        self.connection.send(&[head.as_bytes(), &self.waiting[LENGTH_BYTES..]].concat())
    }

    /// The answer to a browser's OPTIONS. `*` does not include Authorization (Fetch standard, "CORS non-wildcard request-header name").
    pub(super) fn permit(&mut self) -> io::Result<()> {
        let fields = "Access-Control-Allow-Methods: POST\r\nAccess-Control-Allow-Headers: *, Authorization\r\n\
                      Access-Control-Max-Age: 7200\r\n";
        self.connection.send(self.head("204 No Content", fields).as_bytes())
    }

    fn head(&self, status: &str, fields: &str) -> String {
        // Clients that know the limit do not send a request just when the connection ends.
        let connection = if self.form.stays_open { "Keep-Alive: timeout=25" } else { "Connection: close" };
        format!("HTTP/1.1 {status}\r\n{fields}{OPEN_TO_ALL}{connection}\r\n\r\n")
    }

    /// Writes bytes that fill the chunk, or need a larger buffer.
    #[cold]
    #[inline(never)]
    fn write_long(&mut self, bytes: &[u8]) -> io::Result<()> {
        bytes.chunks(CHUNK_BYTES).try_for_each(|piece| {
            self.waiting.extend_from_slice(piece);
            self.send_if_full()
        })
    }

    fn send_if_full(&mut self) -> io::Result<()> {
        if self.waiting.len() < CHUNK_BYTES { Ok(()) } else { self.send_waiting() }
    }

    fn send_waiting(&mut self) -> io::Result<()> {
        if !std::mem::replace(&mut self.has_begun, true) {
            let coding = if self.form.takes_chunks { "Transfer-Encoding: chunked\r\n" } else { "" };
            let head = self.head("200 OK", &format!("Content-Type: application/json\r\n{coding}"));
            self.connection.send(head.as_bytes())?;
        }
        let bytes = self.waiting.len() - LENGTH_BYTES;
        let from = if self.form.takes_chunks && bytes > 0 {
            write!(&mut self.waiting[..LENGTH_BYTES], "{bytes:06x}\r\n")?;
            self.waiting.extend_from_slice(b"\r\n");
            0
        } else {
            LENGTH_BYTES
        };
        self.connection.send(&self.waiting[from..])?;
        self.waiting.truncate(LENGTH_BYTES);
        Ok(())
    }
}

impl Write for Answer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    /// JSON comes in pieces of a few bytes: a quote, a name, one digit of a hash. They need no loop, and a single byte no `memcpy`.
    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.waiting.len() + bytes.len() >= CHUNK_BYTES.min(self.waiting.capacity()) {
            return self.write_long(bytes);
        }
        match *bytes {
            [one] => self.waiting.push(one),
            [first, second] => self.waiting.extend_from_slice(&[first, second]),
            _ => self.waiting.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Answers with one line. The connection ends after it. RFC 9110, 15.5 and 15.6 name the fields of each status.
pub(super) fn refuse(connection: &mut BlockingConnection, refusal: &Refusal) -> io::Result<()> {
    let field = match refusal.status {
        401 => ("WWW-Authenticate", "Bearer"),
        405 => ("Allow", "POST, OPTIONS"),
        503 => ("Retry-After", "1"),
        _ => ("Accept-Post", "application/json"),
    };
    let (text, fields) = (format!("{}\n", refusal.text), [field, ("Access-Control-Allow-Origin", "*")]);
    connection.send(&http::response(refusal.status, "text/plain; charset=utf-8", &text, &fields))
}

/// Answers a load balancer. The connection ends after it.
pub(super) fn health(connection: &mut BlockingConnection, status: u16, json: &str, has_body: bool) -> io::Result<()> {
    let response = http::response(status, "application/json", json, &[]);
    connection.send(&response[..response.len() - if has_body { 0 } else { json.len() }])
}
