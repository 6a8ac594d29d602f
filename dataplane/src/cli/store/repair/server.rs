//! The requests of a repair to the `store serve` of another host. They use only parameters that version 0.4.0 has too.
//!
//! Messages come as pcapng, because only that format has the headers of their packets.
//! Never does: follow a redirection or use a proxy, since either would get the token.

use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, Response, StatusCode, Url};
use tokio::runtime::Runtime;

use super::plan::Numbers;
use super::source::Message;
use crate::cli::Failure;
use crate::cli::feed::inputs;
use crate::cli::feed::protocol::Transport;
use crate::cli::feed::segments::Frames;
use crate::ledger::client::socket::tls::ClientTls;
use crate::ledger::client::token;
use crate::store::NO_TIME;
use crate::sys::clock;
use crate::sys::process::stop;
use crate::units::NANOS_PER_SECOND;
use crate::wire::framing::envelope::Envelopes;
use crate::wire::framing::marks::Point;
use crate::wire::framing::segment::{SegmentKind, SessionKey};

const CONNECT_TIME: Duration = Duration::from_secs(10);
/// The longest wait for the next bytes of an answer. A server on a cold disk needs some seconds for the first ones.
const SILENCE_TIME: Duration = Duration::from_secs(30);
/// An answer may take [`SILENCE_TIME`], and one more second for each so many bytes. So a trickle cannot hold the command for ever.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// The coverage has about 200 bytes for each span, so this is room for 600,000 gaps.
const COVERAGE_BYTES_MAX: u64 = 256 << 20;
/// The largest UDP datagram with its headers in a frame and in the file.
const BYTES_PER_MESSAGE_MAX: u64 = 65 << 10;
/// The part of a refusal that is shown.
const REFUSAL_BYTES_MAX: usize = 300;
/// The waits before a busy server is asked again.
const RETRY_SECONDS: [u64; 4] = [1, 2, 4, 8];
/// The time between two looks for a signal.
const STOP_TIME: Duration = Duration::from_millis(100);

pub(in crate::cli::store::repair) struct Server {
    url: Url,
    client: Client,
    runtime: Runtime,
    pub requests: u64,
    pub bytes: u64,
}

impl Server {
    pub fn new(url: &str, token_file: Option<&Path>, authorities: Option<&Path>) -> Result<Server, Failure> {
        let usage = |error: &dyn std::fmt::Display| Failure::usage(error.to_string());
        // The messages do not quote the URL, because it can have a token.
        let url = Url::parse(url)
            .map_err(|error| usage(&format!("the source is no URL ({error}): write https://HOST:PORT")))?;
        if url.query().is_some() || url.password().is_some() || !url.username().is_empty() {
            return Err(usage(
                &"the source's URL has a query or a user: write https://HOST:PORT, and give a token with --token-file",
            ));
        }
        let mut headers = HeaderMap::new();
        if let Some(path) = token_file {
            let bearer = token::read(path).map_err(|error| usage(&error))?;
            let mut value = HeaderValue::from_str(&bearer).expect("a token has only visible characters");
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }
        let tls = if url.scheme() == "https" { ClientTls::new(authorities) } else { ClientTls::without_authorities() };
        let client = Client::builder()
            .tls_backend_preconfigured(tls.map_err(|error| usage(&error))?.config())
            .default_headers(headers)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIME)
            .read_timeout(SILENCE_TIME)
            .build();
        let client = client.map_err(|error| Failure::host(causes(&error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Server {
            url,
            client,
            runtime: runtime.map_err(|error| Failure::host(error.to_string()))?,
            requests: 0,
            bytes: 0,
        })
    }

    pub fn coverage(&mut self, times: Option<(i64, i64)>) -> Result<Vec<u8>, Failure> {
        let query = Vec::from_iter(times.map(|(from_ns, to_ns)| ("time", format!("{from_ns}ns..{to_ns}ns"))));
        let mut json = Vec::new();
        self.get("coverage", &query, COVERAGE_BYTES_MAX, &mut json)?;
        Ok(json)
    }

    pub fn records(&mut self, key: &str, (first, last): Numbers, path: &Path) -> Result<(), Failure> {
        // With `partial`, damage in the source costs only the damaged messages.
        let sequence = format!("{first}..{last}");
        let query =
            [("format", "pcapng".into()), ("partial", "1".into()), ("stream", key.into()), ("sequence", sequence)];
        let bytes_max = (last - first).saturating_add(2).saturating_mul(BYTES_PER_MESSAGE_MAX);
        let mut file = File::create(path).map_err(|error| super::staging::unwritten(&error))?;
        self.get("records", &query, bytes_max, &mut file)
    }

    fn get(
        &mut self,
        route: &str,
        query: &[(&str, String)],
        bytes_max: u64,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().push(route);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        let Server { client, runtime, requests, bytes, url: server } = self;
        let failed = |why: String| {
            let why = why.replace(char::is_control, " ");
            Failure::host(format!("{server}: {why}. Nothing was added: you can repeat the command"))
        };
        runtime.block_on(async {
            let mut waits = RETRY_SECONDS.into_iter();
            let mut response = loop {
                *requests += 1;
                let response = until_stop(client.get(url.clone()).send()).await.map_err(failed)?;
                let wait = waits.next().filter(|_| response.status() == StatusCode::SERVICE_UNAVAILABLE);
                let Some(seconds) = wait else { break response };
                let pause = async {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    Ok(())
                };
                until_stop(pause).await.map_err(failed)?;
            };
            if response.status() != StatusCode::OK {
                return Err(failed(refusal(response).await));
            }
            let begin_ns = clock::monotonic_ns();
            let mut received = 0;
            while let Some(chunk) = until_stop(response.chunk()).await.map_err(failed)? {
                received += chunk.len() as u64;
                *bytes += chunk.len() as u64;
                let seconds = ((clock::monotonic_ns() - begin_ns) / NANOS_PER_SECOND).unsigned_abs();
                if received > bytes_max {
                    return Err(failed(format!(
                        "the answer of /{route} is longer than its limit of {bytes_max} bytes"
                    )));
                }
                if seconds > SILENCE_TIME.as_secs() + received / BYTES_PER_SECOND_MIN {
                    return Err(failed(format!("the answer of /{route} is too slow: {received} bytes in {seconds} s")));
                }
                out.write_all(&chunk).map_err(|error| super::staging::unwritten(&error))?;
            }
            Ok(())
        })
    }
}

/// Waits for a step of a request, but not beyond a signal to stop.
async fn until_stop<T>(step: impl Future<Output = reqwest::Result<T>>) -> Result<T, String> {
    let mut step = std::pin::pin!(step);
    while !stop::asked() {
        if let Ok(result) = tokio::time::timeout(STOP_TIME, &mut step).await {
            return result.map_err(|error| match error.is_timeout() {
                true => "the server does not answer in time".into(),
                false => causes(&error.without_url()),
            });
        }
    }
    Err("interrupted".into())
}

/// The first error only says that the request has failed. The later ones say why.
fn causes(error: &dyn Error) -> String {
    let texts = Vec::from_iter(std::iter::successors(Some(error), |&error| error.source()).map(ToString::to_string));
    let text = texts.join(": ");
    match text.contains("UnknownIssuer") {
        true => format!("{text}; give the certificate of its authority with --ca"),
        false => text,
    }
}

async fn refusal(mut response: Response) -> String {
    let status = response.status();
    if status == StatusCode::UNAUTHORIZED {
        return format!("the server has refused the request ({status}): give one of its tokens with --token-file");
    }
    let body = until_stop(response.chunk()).await.ok().flatten().unwrap_or_default();
    format!(
        "the server has answered {status}: {}",
        String::from_utf8_lossy(&body[..body.len().min(REFUSAL_BYTES_MAX)]).trim()
    )
}

/// Calls `take` with each message of a session in a server's answer. Returns the end mark, if the answer has one.
pub(super) fn each_message(
    file: &Path,
    session: SessionKey,
    take: &mut dyn FnMut(Message<'_>),
) -> Result<Option<Point>, Failure> {
    let wrong = || Failure::host("the source's answer is no complete pcapng file. Nothing was added: check the URL");
    let mut capture = inputs::open(&[file.to_string_lossy().into()], None).map_err(|_| wrong())?;
    capture.hide_progress();
    let mut frames = Frames::default();
    let mut end = None;
    let read = capture.run(|inputs::Packet { packet, .. }| {
        let capture_ns = packet.capture_ns;
        let mut envelopes = Envelopes::default();
        frames.datagram(packet.data, packet.link, Transport::Is(session.protocol), false, |segment, view| {
            let envelope = envelopes.next(view.payload, &segment);
            let Some(next) = segment.end().filter(|_| segment.session.in_group(0) == session.in_group(0)) else {
                return Ok(());
            };
            if segment.is_end_mark() {
                end = Some(Point { next, at_ns: capture_ns });
            }
            if segment.kind == SegmentKind::Data {
                let send_ns = segment.send_ns.unwrap_or(NO_TIME);
                for (sequence, body) in (segment.first..next).zip(segment.part(segment.first, next).1) {
                    take(Message { sequence, capture_ns, send_ns, body, envelope: envelope.as_ref() });
                }
            }
            Ok(())
        });
    });
    if read.damage.is_empty() && read.unread.is_empty() { Ok(end) } else { Err(wrong()) }
}
