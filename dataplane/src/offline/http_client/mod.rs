//! Requests to another host's sluice, with a token and TLS as in `ledger follow`. Each answer has a limit of size and of time.
//!
//! Never does: follow a redirection or use a proxy, since either would get the token.

mod gate;

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, Response, StatusCode, Url};
use sluice_base::sys::clock;
use sluice_base::sys::process::stop;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_ledger::client::socket::tls::ClientTls;
use sluice_ledger::client::token;
use tokio::runtime::Runtime;

use self::gate::{Gate, Turn};
use super::Failure;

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
    shared: Arc<Shared>,
    client: Client,
    runtime: Runtime,
}

/// What the clients of all threads have in common.
struct Shared {
    url: Url,
    headers: HeaderMap,
    tls: ClientTls,
    gate: Gate,
    requests: AtomicU64,
    /// Of the answers' bodies.
    bytes: AtomicU64,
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
        // The notes of an answer would cost the server a verdict of its whole store (RFC 7240, section 4.2).
        headers.insert("prefer", HeaderValue::from_static("return=minimal"));
        if let Some(path) = token_file {
            let bearer = token::read(path).map_err(|error| usage(&error))?;
            let mut value = HeaderValue::from_str(&bearer).expect("a token has only visible characters");
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }
        let tls = if url.scheme() == "https" { ClientTls::new(authorities) } else { ClientTls::without_authorities() };
        let tls = tls.map_err(|error| usage(&error))?;
        HttpClient::of(Arc::new(Shared {
            url,
            headers,
            tls,
            gate: Gate::default(),
            requests: 0.into(),
            bytes: 0.into(),
        }))
    }

    /// A client with its own connections, so that their work stays on its thread.
    pub fn for_thread(&self) -> Result<HttpClient, Failure> {
        HttpClient::of(Arc::clone(&self.shared))
    }

    fn of(shared: Arc<Shared>) -> Result<HttpClient, Failure> {
        let client = Client::builder()
            .tls_backend_preconfigured(shared.tls.config())
            .default_headers(shared.headers.clone())
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIME)
            .read_timeout(SILENCE_TIME)
            .build();
        let client = client.map_err(|error| Failure::host(causes(&error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(HttpClient { shared, client, runtime: runtime.map_err(|error| Failure::host(error.to_string()))? })
    }

    /// The routes lie below its path.
    pub fn url(&self) -> &Url {
        &self.shared.url
    }

    /// The requests of all threads since the last call, and the received bytes.
    pub fn take_traffic(&self) -> (u64, u64) {
        (self.shared.requests.swap(0, Ordering::Relaxed), self.shared.bytes.swap(0, Ordering::Relaxed))
    }

    /// Writes the body of an answer with status 200, and returns its size.
    pub fn get(
        &self,
        route: &str,
        query: &[(&str, String)],
        bytes_max: u64,
        out: &mut dyn Write,
    ) -> Result<u64, GetError> {
        let mut url = self.url().clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().push(route);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }

        loop {
            let turn = self.shared.gate.enter()?;
            let result = match self.runtime.block_on(self.accepted(&url, &turn)) {
                Ok(Some(response)) => self.runtime.block_on(self.receive(response, route, bytes_max, out)),
                Ok(None) => {
                    self.close_dropped();
                    continue;
                }
                Err(why) => Err(GetError::Transfer(why)),
            };
            match &result {
                Ok(_) => turn.note_answer(),
                Err(GetError::Transfer(why)) => turn.note_failure(why),
                Err(_) => self.close_dropped(),
            }
            return result;
        }
    }

    /// Lets the task of a dropped answer close its connection. Otherwise the server would keep its permit while this thread waits.
    fn close_dropped(&self) {
        self.runtime.block_on(async { tokio::time::sleep(Duration::from_millis(1)).await });
    }

    /// Sends a request, and repeats it while the server is busy. `None` if it must wait for the command's other requests.
    async fn accepted(&self, url: &Url, turn: &Turn<'_>) -> Result<Option<Response>, String> {
        let mut waits = RETRY_SECONDS.into_iter();
        loop {
            self.shared.requests.fetch_add(1, Ordering::Relaxed);
            let sent = async {
                let sent = self.client.get(url.clone()).send().await;
                // The server lets a request wait without a word, as long as other answers end.
                let is_busy = match &sent {
                    Ok(response) => response.status() == StatusCode::SERVICE_UNAVAILABLE,
                    Err(error) => error.is_timeout(),
                };
                if is_busy && turn.gives_way() { Ok(None) } else { sent.map(Some) }
            };
            let Some(response) = until_stop(sent).await? else { return Ok(None) };

            let seconds = match (response.status(), waits.next()) {
                (StatusCode::OK, _) => return Ok(Some(response)),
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

    async fn receive(
        &self,
        mut response: Response,
        route: &str,
        bytes_max: u64,
        out: &mut dyn Write,
    ) -> Result<u64, GetError> {
        let begin_ns = clock::monotonic_ns();
        let mut received = 0;
        while let Some(chunk) = until_stop(response.chunk()).await? {
            received += chunk.len() as u64;
            self.shared.bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            let seconds = ((clock::monotonic_ns() - begin_ns) / NANOS_PER_SECOND).unsigned_abs();
            if received > bytes_max {
                return Err(GetError::TooLong);
            }
            if seconds > SILENCE_TIME.as_secs() + received / BYTES_PER_SECOND_MIN {
                return Err(format!("the answer of /{route} is too slow: {received} bytes in {seconds} s").into());
            }
            out.write_all(&chunk).map_err(GetError::Write)?;
        }
        Ok(received)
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
fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = || std::iter::successors(Some(error), |&error| error.source());
    chain().find_map(ClientTls::explain).unwrap_or_else(|| Vec::from_iter(chain().map(ToString::to_string)).join(": "))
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
