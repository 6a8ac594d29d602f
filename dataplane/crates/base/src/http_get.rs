//! One HTTP GET request that blocks, for the status of another process.
//!
//! Never does: follow a redirect, use a proxy, or use a connection twice.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::sys::clock::{self, time_left};
use crate::sys::net::tcp;
use crate::units::size_text;
use crate::wire::http;

/// Bytes of one read: one record of TLS.
const READ_BYTES: usize = 16 << 10;

/// A complete answer.
#[derive(PartialEq, Eq, Debug)]
pub struct Answer {
    pub status: u16,
    pub body: Vec<u8>,
}

/// A connection with one time limit for all that it does, so an answer that trickles has an end too.
pub struct TimedStream {
    stream: TcpStream,
    within: Duration,
    deadline_ns: i64,
}

impl TimedStream {
    /// Connects. The time `within` begins now.
    pub fn connect(host: impl ToSocketAddrs, within: Duration) -> io::Result<TimedStream> {
        let deadline_ns = clock::monotonic_ns() + within.as_nanos() as i64;
        let stream = tcp::dial(host, deadline_ns)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(within))?;
        Ok(TimedStream { stream, within, deadline_ns })
    }
}

impl Read for TimedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limited = time_left(self.deadline_ns).and_then(|left| self.stream.set_read_timeout(Some(left)));
        limited.and_then(|()| self.stream.read(buffer)).map_err(|error| match error.kind() {
            // A read reports its time limit as `WouldBlock`.
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                io::Error::new(ErrorKind::TimedOut, format!("its answer was not complete within {:?}", self.within))
            }
            _ => error,
        })
    }
}

impl Write for TimedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Requests `path` over a [`TimedStream`], or over TLS on one. Returns as soon as the answer is complete.
///
/// # Errors
/// An error of the stream. Also if the answer is not HTTP, is cut off, or has more than `bytes_max` with its head.
pub fn get(mut stream: impl Read + Write, host: &str, path: &str, bytes_max: usize) -> io::Result<Answer> {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;
    stream.flush()?;

    let mut received = Vec::new();
    let mut part = [0; READ_BYTES];
    loop {
        let count = match stream.read(&mut part) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            // Many servers end TLS without its closing message.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        if received.len() + count > bytes_max {
            return Err(io::Error::other(format!("its answer is longer than {}", size_text(bytes_max as u64))));
        }
        received.extend_from_slice(&part[..count]);

        let is_closed = count == 0;
        if let Some(response) = http::parse_response(&received).map_err(io::Error::other)?
            && let Some(body) = response.body(&received[response.bytes..], is_closed)
        {
            return Ok(Answer { status: response.status, body });
        }
        if is_closed {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection ended before a complete answer"));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    const HEAD: &str = "HTTP/1.1 200 OK\r\n\r\n";
    const PATIENCE: Duration = Duration::from_secs(30);

    /// Asks a server that sends `first`. Then it repeats `rest` with a pause between, or closes if `rest` is empty.
    fn ask(first: &str, rest: &[u8], pause: Duration, within: Duration) -> io::Result<Answer> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback");
        let address = listener.local_addr().expect("bound");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().expect("the client connects");
                let _ = stream.read(&mut [0; 1_024]);
                let _ = stream.write_all(first.as_bytes());
                while !rest.is_empty() && stream.write_all(rest).is_ok() {
                    clock::sleep(pause);
                }
            });
            get(TimedStream::connect(address, within)?, "h", "/status", 1 << 20)
        })
    }

    #[test]
    fn an_answer_ends_with_its_length_its_last_chunk_or_the_connection() {
        for (answer, expected) in [
            ("HTTP/1.0 404 Not Found\r\n\r\nnone", Some((404, "none"))),
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}more", Some((200, "{}"))),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n", Some((200, "{}"))),
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}", None),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\n{}\r\n\r\n", None),
            ("HTTP/1.1 200 OK", None),
            ("SSH-2.0\r\n", None),
        ] {
            let expected = expected.map(|(status, body)| Answer { status, body: body.into() });
            assert_eq!(ask(answer, b"", Duration::ZERO, PATIENCE).ok(), expected, "{answer}");
        }
    }

    #[test]
    fn an_answer_that_trickles_has_an_end() {
        let error = ask(HEAD, b"x", Duration::from_millis(50), Duration::from_millis(300)).expect_err("it never ends");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert!(error.to_string().contains("not complete within 300ms"), "{error}");
    }

    #[test]
    fn an_answer_that_is_too_long_is_refused() {
        let error = ask(HEAD, &[b'x'; 4_096], Duration::ZERO, PATIENCE).expect_err("it is endless");
        assert_eq!(error.to_string(), "its answer is longer than 1 MiB");
    }
}
