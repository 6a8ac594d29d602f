//! Reads `/healthz` of the server: its counters, and its clock compared with ours.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use serde_json::Value;
use sluice_base::http_get::{self, TimedStream};
use sluice_base::measure::clock_offset::Offset;
use sluice_base::sys::clock;
use sluice_base::sys::process::spawn;
use sluice_ledger::bench::summary::Clock;
use sluice_ledger::client::url::Url;

/// Round trips of one measurement. The shortest one gives the smallest error, and on a network that is not full one of 16 is short.
const ROUND_TRIPS: usize = 16;
/// Longest time of one round trip, with its connection.
const PATIENCE: Duration = Duration::from_secs(2);
/// Longest answer: a head and one line.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// Reads `/healthz` once. Returns our time before the request and after the answer, and the answer.
fn health_once(url: &Url) -> io::Result<(i64, i64, Value)> {
    let stream = TimedStream::connect((url.host.as_str(), url.port), PATIENCE)?;
    let host = url.authority();

    let before = clock::utc_ns();
    let answer = http_get::get(stream, &host, "/healthz", ANSWER_BYTES_MAX)?;
    let after = clock::utc_ns();

    Ok((before, after, serde_json::from_slice(&answer.body)?))
}

/// The answer of `/healthz`; `None` if the server does not answer.
pub fn health(url: &str) -> Option<Value> {
    let url = Url::parse(url).ok().filter(|url| !url.tls)?;
    health_once(&url).ok().map(|(_, _, object)| object)
}

/// How far the server's clock is ahead, measured by round trips. If that is not possible, the text has the state of chrony on this
/// host.
pub fn offset(url: &str) -> Clock {
    let Ok(url) = Url::parse(url) else { return Clock::Unknown("the URL cannot be read".into()) };
    if is_this_host(&url) {
        return Clock::Same;
    }
    if url.tls {
        return fallback("round trips are not measured over TLS");
    }
    let mut probes = Vec::new();
    for _ in 0..ROUND_TRIPS {
        match health_once(&url) {
            Ok((before, after, object)) => match object["now_ns"].as_i64() {
                // The server reads its clock once.
                Some(theirs) => probes.push([before, theirs, theirs, after]),
                None => return fallback("the server's /healthz has no now_ns"),
            },
            Err(error) => return fallback(&format!("/healthz: {error}")),
        }
    }
    match Offset::of(&probes) {
        Some(Offset { offset_ns, bound_ns, .. }) => Clock::Measured {
            offset_ns,
            bound_ns,
            by: format!("the shortest of {ROUND_TRIPS} round trips of /healthz"),
        },
        None => fallback("this host's clock was set back during every round trip"),
    }
}

/// Without a measurement: the reason, and the state of chrony on this host.
fn fallback(why: &str) -> Clock {
    let output = spawn::command("chronyc").args(["-c", "tracking"]).output().ok();
    let tracking = output
        .filter(|output| output.status.success())
        .and_then(|output| tracking(&String::from_utf8_lossy(&output.stdout)));
    match tracking {
        Some((offset, bound)) => Clock::Unknown(format!(
            "{why}; chrony here: {offset:+.6} s from its source, at most {bound:.6} s off; ask chrony on the server's host too"
        )),
        None => Clock::Unknown(format!("{why}; no chrony answers here either")),
    }
}

/// Offset and largest error (root dispersion and half of the root delay) from `chronyc -c tracking`, in seconds.
fn tracking(line: &str) -> Option<(f64, f64)> {
    let fields: Vec<&str> = line.trim().split(',').collect();
    // The fields: reference, its name, stratum, reference time, system time, last offset, RMS offset, frequency, residual, skew, root
    // delay, root dispersion, …
    let number = |at: usize| fields.get(at)?.parse::<f64>().ok();
    Some((number(4)?, number(11)? + number(10)? / 2.0))
}

/// Whether the URL has a loopback address.
fn is_this_host(url: &Url) -> bool {
    match url.host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => url.host == "localhost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chronys_line_is_read() {
        let line = "A9FEA97B,169.254.169.123,4,1764493211.1,-0.000002510,0.000001,0.000002,-7.1,0.0,0.02,0.000400,0.000150,16.2,Normal";
        let (offset, bound) = tracking(line).expect("a line");
        assert!((offset + 0.000_002_51).abs() < 1e-12 && (bound - 0.000_35).abs() < 1e-12);
        assert_eq!(tracking("506 Cannot talk to daemon"), None);
    }

    #[test]
    fn one_host_has_one_clock() {
        for (url, same) in [
            ("ws://127.0.0.1:8462", true),
            ("ws://[::1]:8462", true),
            ("ws://localhost", true),
            ("ws://10.0.0.1:8462", false),
            ("ws://core-box:8462", false),
        ] {
            assert_eq!(is_this_host(&Url::parse(url).expect(url)), same, "{url}");
        }
    }
}
