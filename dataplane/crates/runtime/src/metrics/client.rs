//! Asks the control server of a running process.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use sluice_base::http_get::{self, TimedStream};
use sluice_base::wire::http;

/// Time limit from the connection to the last byte of the answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest accepted answer. A status of 64 feeds with 64 streams each has less than 8 MiB.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Sends one GET request. Returns the body.
///
/// # Errors
/// An error of the socket; `TimedOut` if the answer was not complete in time; `NotFound` with the body of a 404; or the
/// status line of another answer. Also if the answer is too long.
pub fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let stream = TimedStream::connect(address, ANSWER_TIMEOUT)?;
    let answer = http_get::get(stream, &address.to_string(), path, ANSWER_BYTES_MAX)?;
    let body = String::from_utf8(answer.body).map_err(|_| io::Error::other("its answer is not text"))?;
    match answer.status {
        200 => Ok(body),
        404 => Err(io::Error::new(ErrorKind::NotFound, body.trim_end())),
        status => Err(io::Error::other(format!("HTTP/1.1 {status} {}", http::reason(status)))),
    }
}
