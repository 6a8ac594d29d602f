//! Sends a request with a large body, and shows how much of it the connection has taken.
//!
//! The client of `object_store` 0.14 hides this, and does not hand out its `reqwest::Client`. So this makes a second one from the
//! same options, as `ClientOptions::client` does.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpRequestBody};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{Certificate, Client, NoProxy, Proxy, Request, Response};

/// A body is sent in pieces of this size. Each one that the connection takes is progress.
pub(super) const PIECE_BYTES: usize = 64 << 10;

/// Whether the value of an option means "yes" for `object_store`.
pub(super) fn is_on(value: Option<String>) -> bool {
    value.is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "1" | "true" | "on" | "yes" | "y"))
}

pub(super) fn client(options: &ClientOptions) -> Result<Client, Box<dyn Error + Send + Sync>> {
    let get = |key| options.get_config_value(&key);
    let mut builder = Client::builder()
        .user_agent(get(Key::UserAgent).unwrap_or_else(|| concat!("sluice/", env!("CARGO_PKG_VERSION")).into()))
        .https_only(!is_on(get(Key::AllowHttp)))
        .tls_danger_accept_invalid_certs(is_on(get(Key::AllowInvalidCertificates)));
    if is_on(get(Key::Http1Only)) {
        builder = builder.http1_only();
    }
    if let Some(text) = get(Key::ConnectTimeout) {
        builder = builder.connect_timeout(humantime::parse_duration(&text)?);
    }
    if let Some(text) = get(Key::Timeout) {
        builder = builder.timeout(humantime::parse_duration(&text)?);
    }
    if let Some(url) = get(Key::ProxyUrl) {
        let excludes = get(Key::ProxyExcludes).and_then(|text| NoProxy::from_string(&text));
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excludes));
        if let Some(text) = get(Key::ProxyCaCertificate) {
            builder = builder.tls_certs_merge([Certificate::from_pem(text.as_bytes())?]);
        }
    }
    Ok(builder.build()?)
}

/// Sends a request, and adds each piece of its body to `sent`.
pub(super) async fn send(client: &Client, request: HttpRequest, sent: Arc<AtomicU64>) -> Result<Response, HttpError> {
    let (head, rest) = request.into_parts();
    let url = head.uri.to_string().parse().map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
    let mut request = Request::new(head.method, url);
    *request.headers_mut() = head.headers;
    *request.body_mut() = Some(reqwest::Body::wrap(Counted { data: Bytes::new(), rest, sent }));
    client.execute(request).await.map_err(failed)
}

/// The kind of an error decides whether `object_store` tries again.
pub(super) fn failed(error: reqwest::Error) -> HttpError {
    let kind = match &error {
        error if error.is_connect() => HttpErrorKind::Connect,
        error if error.is_timeout() => HttpErrorKind::Timeout,
        error if error.is_request() => HttpErrorKind::Request,
        error if error.is_builder() => HttpErrorKind::Unknown,
        _ => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error.without_url())
}

struct Counted {
    data: Bytes,
    rest: HttpRequestBody,
    sent: Arc<AtomicU64>,
}

impl Body for Counted {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.data.is_empty() {
            match ready!(Pin::new(&mut self.rest).poll_frame(context)) {
                Some(Ok(frame)) => self.data = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let bytes = self.data.len().min(PIECE_BYTES);
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(self.data.split_to(bytes)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.data.len() as u64 + self.rest.size_hint().lower())
    }
}
