//! Asks the control server of a running process.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::sys::clock;

/// Time limit from the connection to the last byte of the answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest accepted answer. A status of 64 feeds with 64 streams each has less than 8 MiB.
const ANSWER_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 64 << 10;

/// Sends one GET request. Returns the body.
///
/// # Errors
/// An error of the socket; `TimedOut` if the answer was not complete in time; `NotFound` with the body of a 404; or the
/// status line of another answer. Also if the answer is too long.
pub fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    body(&exchange(address, path, ANSWER_TIMEOUT, ANSWER_BYTES_MAX)?)
}

/// Sends the request and reads the complete answer, within the time `within` and up to `bytes_max`.
fn exchange(address: SocketAddr, path: &str, within: Duration, bytes_max: usize) -> io::Result<String> {
    let end_ns = clock::monotonic_ns() + within.as_nanos() as i64;
    let late = || io::Error::new(ErrorKind::TimedOut, format!("its answer was not complete within {within:?}"));
    let mut stream = TcpStream::connect_timeout(&address, within)?;
    stream.set_write_timeout(Some(within))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let (mut answer, mut part) = (Vec::new(), vec![0; READ_BYTES]);
    loop {
        let left_ns = end_ns - clock::monotonic_ns();
        if left_ns <= 0 {
            return Err(late());
        }
        stream.set_read_timeout(Some(Duration::from_nanos(left_ns as u64)))?;
        match stream.read(&mut part) {
            Ok(0) => break,
            Ok(count) if answer.len() + count > bytes_max => {
                return Err(io::Error::other(format!("its answer is longer than {}", shown(bytes_max))));
            }
            Ok(count) => answer.extend_from_slice(&part[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // The error of a read after its time limit.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Err(late()),
            Err(error) => return Err(error),
        }
    }
    String::from_utf8(answer).map_err(|_| io::Error::other("its answer is not text"))
}

fn shown(bytes: usize) -> String {
    if bytes >= 1 << 20 { format!("{} MiB", bytes >> 20) } else { format!("{bytes} bytes") }
}

fn body(answer: &str) -> io::Result<String> {
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_string()),
        Some((head, body)) if head.starts_with("HTTP/1.1 404") => {
            Err(io::Error::new(ErrorKind::NotFound, body.trim_end().to_string()))
        }
        Some((head, _)) => Err(io::Error::other(head.lines().next().unwrap_or("no status line").to_string())),
        None => Err(io::Error::other("the answer has no body")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// The result of [`exchange`] with a server that sends `part` again and again, with a pause between.
    fn asked(part: &'static [u8], pause: Duration, within: Duration, bytes_max: usize) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback");
        let address = listener.local_addr().expect("bound");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().expect("the client connects");
                // Until the client closes the connection.
                while stream.write_all(part).is_ok() {
                    clock::sleep(pause);
                }
            });
            exchange(address, "/status", within, bytes_max)
        })
    }

    #[test]
    fn an_answer_that_trickles_has_an_end_in_all() {
        let begun_ns = clock::monotonic_ns();
        let within = Duration::from_millis(300);
        let error = asked(b"x", Duration::from_millis(50), within, 1 << 20).expect_err("it never ends");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert!(error.to_string().contains("not complete within 300ms"), "{error}");
        let took_ns = clock::monotonic_ns() - begun_ns;
        assert!(took_ns < 20 * within.as_nanos() as i64, "{took_ns} ns");
    }

    #[test]
    fn an_answer_that_is_too_long_is_told_as_such() {
        let error = asked(&[b'x'; 4_096], Duration::ZERO, ANSWER_TIMEOUT, 1 << 20).expect_err("it is endless");
        assert_eq!(error.to_string(), "its answer is longer than 1 MiB");
        assert_eq!(shown(ANSWER_BYTES_MAX), "64 MiB");
    }

    #[test]
    fn what_an_answer_says_is_told() {
        assert_eq!(body("HTTP/1.1 200 OK\r\n\r\n{}\n").expect("a body"), "{}\n");
        let absent = body("HTTP/1.1 404 Not Found\r\nX: y\r\n\r\nthere is none\n").expect_err("it is not there");
        assert_eq!((absent.kind(), absent.to_string().as_str()), (ErrorKind::NotFound, "there is none"));
        assert_eq!(body("HTTP/1.1 503 Busy\r\n\r\nx").expect_err("busy").to_string(), "HTTP/1.1 503 Busy");
        assert_eq!(body("HTTP/1.1 200 OK").expect_err("cut").to_string(), "the answer has no body");
    }
}
