//! Requests to another host's sluice, with a token and TLS as in `ledger follow`. Each answer has a limit of size and of time.
//!
//! Never does: follow a redirection or use a proxy, since either would get the token.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, Response, StatusCode, Url};
use tokio::runtime::Runtime;

use super::Failure;
use crate::ledger::client::socket::tls::ClientTls;
use crate::ledger::client::token;
use crate::sys::clock;
use crate::sys::process::stop;
use crate::units::NANOS_PER_SECOND;

const CONNECT_TIME: Duration = Duration::from_secs(10);
/// The longest wait for the next bytes of an answer. A server on a cold disk needs some seconds for the first ones.
const SILENCE_TIME: Duration = Duration::from_secs(30);
/// An answer may take [`SILENCE_TIME`], and one more second for each so many bytes. So a trickle cannot hold the command for ever.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// The part of a refusal that is shown.
const REFUSAL_BYTES_MAX: usize = 300;
/// The waits before a busy server is asked again.
const RETRY_SECONDS: [u64; 4] = [1, 2, 4, 8];
/// The time between two looks for a signal.
const STOP_TIME: Duration = Duration::from_millis(100);

pub(crate) struct HttpClient {
    /// The routes lie below its path.
    pub url: Url,
    client: Client,
    runtime: Runtime,
    pub requests: u64,
    /// Of the answers' bodies.
    pub bytes: u64,
}

pub(crate) enum GetError {
    /// Why the answer has not arrived. The text can come from the server.
    Transfer(String),
    /// The answer is longer than its limit.
    TooLong,
    Write(io::Error),
}

impl From<String> for GetError {
    fn from(why: String) -> GetError {
        GetError::Transfer(why)
    }
}

impl HttpClient {
    pub fn new(url: &str, token_file: Option<&Path>, authorities: Option<&Path>) -> Result<HttpClient, Failure> {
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
        Ok(HttpClient {
            url,
            client,
            runtime: runtime.map_err(|error| Failure::host(error.to_string()))?,
            requests: 0,
            bytes: 0,
        })
    }

    /// Writes the body of an answer with status 200.
    pub fn get(
        &mut self,
        route: &str,
        query: &[(&str, String)],
        bytes_max: u64,
        out: &mut dyn Write,
    ) -> Result<(), GetError> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().push(route);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        let HttpClient { client, runtime, requests, bytes, .. } = self;
        runtime.block_on(async {
            let mut response = accepted(client, &url, requests).await?;
            let begin_ns = clock::monotonic_ns();
            let mut received = 0;
            while let Some(chunk) = until_stop(response.chunk()).await? {
                received += chunk.len() as u64;
                *bytes += chunk.len() as u64;
                let seconds = ((clock::monotonic_ns() - begin_ns) / NANOS_PER_SECOND).unsigned_abs();
                if received > bytes_max {
                    return Err(GetError::TooLong);
                }
                if seconds > SILENCE_TIME.as_secs() + received / BYTES_PER_SECOND_MIN {
                    return Err(format!("the answer of /{route} is too slow: {received} bytes in {seconds} s").into());
                }
                out.write_all(&chunk).map_err(GetError::Write)?;
            }
            Ok(())
        })
    }
}

/// Sends a request, and repeats it while the server is busy.
async fn accepted(client: &Client, url: &Url, requests: &mut u64) -> Result<Response, String> {
    let mut waits = RETRY_SECONDS.into_iter();
    loop {
        *requests += 1;
        let response = until_stop(client.get(url.clone()).send()).await?;
        let seconds = match (response.status(), waits.next()) {
            (StatusCode::OK, _) => return Ok(response),
            (StatusCode::SERVICE_UNAVAILABLE, Some(seconds)) => seconds,
            _ => return Err(refusal(response).await),
        };
        let pause = async {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            Ok(())
        };
        until_stop(pause).await?;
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
    if text.contains("UnknownIssuer") {
        format!("{text}; give the certificate of its authority with --ca")
    } else if text.contains("BadSignature") {
        format!("{text}; if a certificate was renewed, the server and --ca must both have the new one")
    } else {
        text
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
