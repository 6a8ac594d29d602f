//! `sluice stat`: shows the live counters of a running process, from its control server.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Exit, Failure, Outcome, status_text};
use crate::appliance::output;
use crate::config;
use crate::metrics::tables;
use crate::sys::clock;
use crate::values;

/// Time limit from the connection to the last byte of the answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest accepted answer. A status of 64 feeds with 64 streams each has less than 8 MiB.
const ANSWER_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 64 << 10;
/// Parts of a status. Every status has at least one of them.
const PARTS: [&str; 4] = ["appliance", "capture", "ring", "ledger"];

/// Arguments of `sluice stat`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration of the running process, for its `control.listen`.
    #[arg(value_parser = values::path_argument())]
    pub config: Option<PathBuf>,
    /// The address of the control server, instead of the one in the configuration.
    #[arg(long, value_name = "ADDRESS", value_parser = values::socket)]
    pub control: Option<SocketAddr>,
    /// Read a status that `run --report` wrote, instead of asking a running process.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "control"], value_parser = values::path_argument())]
    pub from: Option<PathBuf>,
    /// Print the complete status as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Print only whether the process is healthy, with a line for each reason. The exit code is 1 if it is not healthy. Without this flag,
    /// the health is a part of the output and does not change the exit code.
    #[arg(long, conflicts_with = "json")]
    pub check: bool,
    /// Print only whether the process is ready: it has started, and is not stopping. The exit code is 1 if it is not ready.
    #[arg(long, conflicts_with_all = ["json", "check"])]
    pub ready: bool,
}

/// The private copy of the frozen [`Args`]. New flags go here.
#[derive(clap::Args, Debug)]
pub(super) struct Flags {
    #[command(flatten)]
    args: Args,
    /// Print all counters: each queue, group and stream, the delays, and the message balance.
    #[arg(long, conflicts_with_all = ["json", "check", "ready"])]
    details: bool,
}

pub fn run(args: Args) -> Outcome {
    run_flags(Flags { args, details: false })
}

pub(super) fn run_flags(Flags { args, details }: Flags) -> Outcome {
    if let Some(path) = &args.from {
        let body = std::fs::read_to_string(path).map_err(|error| {
            Failure::usage(format!(
                "--from {}: {error}; give a status file, as written by run --report",
                path.display()
            ))
        })?;
        return print_status(&body, &path.display().to_string(), &args, details);
    }
    let address = address(args.control, args.config.as_deref())?;
    let body = get(address, "/status").map_err(|error| {
        Failure::host(format!(
            "no answer from {address}: {error}; check that sluice runs and that its control.listen is this address"
        ))
    })?;
    print_status(&body, &address.to_string(), &args, details)
}

/// The address of the control server: from the flag, or the configuration, or the default.
///
/// # Errors
/// The configuration has errors.
pub fn address(control: Option<SocketAddr>, config: Option<&Path>) -> Result<SocketAddr, Failure> {
    match (control, config) {
        (Some(address), _) => Ok(address),
        (None, Some(path)) => {
            let hint = "to ask a running process without this file, give --control ADDRESS";
            let config = config::load(path).map_err(|error| match error {
                config::ConfigError::Parse { .. } => Failure::usage(format!("{error}; {hint}")),
                config::ConfigError::Read { .. } => Failure::usage(error.to_string()),
            })?;
            Ok(config.control.listen)
        }
        (None, None) => Ok(config::Control::default().listen),
    }
}

/// The text as a status.
///
/// # Errors
/// It is not JSON, or has none of the [`PARTS`].
fn parse(body: &str, from: &str) -> Result<serde_json::Value, Failure> {
    let no_status =
        |why: &str| Failure::usage(format!("{from}: not a status: {why}; run --report and stat --json write one"));
    let status: serde_json::Value = serde_json::from_str(body).map_err(|error| no_status(&error.to_string()))?;
    if PARTS.iter().all(|part| status[part].is_null()) {
        return Err(no_status(&format!("it has none of {}", PARTS.join(", "))));
    }
    Ok(status)
}

fn print_status(body: &str, from: &str, args: &Args, details: bool) -> Outcome {
    let status = parse(body, from)?;
    if args.json {
        println!("{}", body.trim_end());
        return Ok(Exit::Done);
    }
    if !args.check && !args.ready {
        let text = match (args.from.is_some(), details) {
            (false, false) => status_text::running(&status),
            (false, true) => status_text::running_details(&status),
            (true, false) => status_text::saved(&status),
            (true, true) => tables::status(&status),
        };
        print!("{text}");
        return Ok(Exit::Done);
    }
    let asked = &status["health"][if args.ready { "ready" } else { "healthy" }];
    let well = asked
        .as_bool()
        .ok_or_else(|| Failure::usage(format!("{from}: this status has no health: it is from an older version")))?;
    output::print(&tables::health(&status))?;
    Ok(if well { Exit::Done } else { Exit::Difference })
}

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
    fn json_that_is_no_status_is_refused() {
        for status in [r#"{"capture":{}}"#, r#"{"ring":{"mirror":[]}}"#] {
            assert!(parse(status, "s.json").is_ok(), "{status}");
        }
        for (text, why) in [("{}", "none of appliance, capture"), ("[1]", "none of"), ("capture", "expected value")] {
            let refused = parse(text, "s.json").expect_err(text);
            assert_eq!(refused.exit, Exit::Usage);
            assert!(
                refused.message.starts_with("s.json: not a status: ") && refused.message.contains(why),
                "{refused:?}"
            );
        }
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
