//! The connection of one client: with or without TLS, the head of the request, and an answer in chunks.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use crate::ledger::reload::Reload;
use crate::ledger::server::tls::TlsSession;
use crate::metrics::page::{self, PageFile};
use crate::sys::clock;
use crate::wire::http::{self, Refusal};

/// Time limit for a complete request, and for a client that reads nothing of its answer.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Bytes of a chunk of the answer, and of a read.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct Connection {
    stream: TcpStream,
    tls: Option<TlsSession>,
    cipher: Vec<u8>,
}

impl Connection {
    pub fn accept(stream: TcpStream, access: &Reload) -> io::Result<Connection> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;
        let tls = access.tls.clone().map(|mut tls| tls.session()).transpose().map_err(io::Error::other)?;
        Ok(Connection { stream, tls, cipher: Vec::new() })
    }

    /// Appends what the client has sent; returns `false` at its end.
    fn receive(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let mut bytes = [0; 4_096];
        let count = self.stream.read(&mut bytes)?;
        let Some(tls) = &mut self.tls else {
            out.extend_from_slice(&bytes[..count]);
            return Ok(count > 0);
        };
        let taken = tls.on_bytes(&bytes[..count]);
        tls.read_plain(out);
        self.cipher.clear();
        tls.take_cipher(&mut self.cipher);
        self.stream.write_all(&self.cipher)?;
        taken.map_err(io::Error::other)?;
        Ok(count > 0)
    }

    /// The bytes of a request's head. `None` if it is not complete or not HTTP.
    pub fn head(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (mut head, begun) = (Vec::new(), clock::monotonic_ns());
        while clock::monotonic_ns() - begun < SILENCE_MAX.as_nanos() as i64 {
            let whole = http::parse_request(&head).map(|request| request.is_some()).map_err(|error| error.to_string());
            match whole {
                Ok(true) => return Ok(Some(head)),
                Ok(false) if self.receive(&mut head)? => {}
                Ok(false) => return Ok(None),
                Err(error) => {
                    self.refuse(&Refusal::new(400, error))?;
                    return Ok(None);
                }
            }
        }
        Ok(None)
    }

    pub fn send(&mut self, plain: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.stream.write_all(plain) };
        self.cipher.clear();
        tls.encrypt(plain, &mut self.cipher).map_err(io::Error::other)?;
        self.stream.write_all(&self.cipher)
    }

    /// Answers with one line, and ends the connection.
    pub fn refuse(&mut self, refusal: &Refusal) -> io::Result<()> {
        self.send(&http::refusal_response(refusal))?;
        self.end()
    }

    /// Sends a file of the search page, and ends the connection.
    pub fn send_page(&mut self, (_, kind, content): &PageFile) -> io::Result<()> {
        let (bytes, policy) = (content.len(), page::POLICY);
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {bytes}\r\nCache-Control: no-store\r\n\
             X-Content-Type-Options: nosniff\r\n{policy}Connection: close\r\n\r\n"
        );
        self.send(head.as_bytes())?;
        self.send(content.as_bytes())?;
        self.end()
    }

    /// Says that nothing more comes, and reads what the client still sends: else it could lose the end of its answer.
    pub fn end(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.close();
            self.cipher.clear();
            tls.take_cipher(&mut self.cipher);
            self.stream.write_all(&self.cipher)?;
        }
        self.stream.shutdown(Shutdown::Write)?;
        self.stream.set_read_timeout(Some(Duration::from_millis(500)))?;
        let mut bytes = [0; 4_096];
        for _ in 0..16 {
            match self.stream.read(&mut bytes) {
                Ok(0) => break,
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => break,
                read => drop(read?),
            }
        }
        Ok(())
    }
}

/// An answer of unknown length, in chunks (RFC 9112, 7.1). A client sees that it was cut off when the last chunk is missing.
pub(super) struct Chunks {
    connection: Connection,
    waiting: Vec<u8>,
}

impl Chunks {
    /// Sends the answer's head.
    pub fn begin(mut connection: Connection, kind: &str, file: &str) -> io::Result<Chunks> {
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Disposition: inline; filename=\"{file}\"\r\n\
             Transfer-Encoding: chunked\r\nTrailer: Sluice-Records, Sluice-Damage\r\nCache-Control: no-store\r\n\
             X-Content-Type-Options: nosniff\r\nConnection: close\r\n\r\n"
        );
        connection.send(head.as_bytes())?;
        Ok(Chunks { connection, waiting: Vec::with_capacity(CHUNK_BYTES + 16) })
    }

    fn send_waiting(&mut self) -> io::Result<()> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let mut chunk = format!("{:x}\r\n", self.waiting.len()).into_bytes();
        chunk.append(&mut self.waiting);
        chunk.extend_from_slice(b"\r\n");
        self.connection.send(&chunk)
    }

    /// Sends the rest, and the number of records and damaged parts.
    pub fn finish(mut self, records: u64, damage: usize) -> io::Result<()> {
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

    fn flush(&mut self) -> io::Result<()> {
        self.send_waiting()
    }
}
