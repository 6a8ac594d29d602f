//! Takes the HTTP requests of one connection, and refuses those that stellar-rpc refuses.

use std::io;

use sluice_base::wire::http::{self, Refusal};
use sluice_runtime::access::blocking::BlockingConnection;
use sluice_runtime::access::requests::{RequestError, RequestReader, length_of, refused};
use sluice_runtime::access::tokens::Tokens;

use crate::client::query;

/// What a client understands.
#[derive(Clone, Copy)]
pub(super) struct Form {
    pub(super) takes_chunks: bool,
    /// It may send another request on this connection.
    pub(super) stays_open: bool,
}

pub(super) struct Request {
    pub(super) form: Form,
    pub(super) asked: Asked,
}

pub(super) enum Asked {
    /// The body of a POST.
    Calls(Vec<u8>),
    /// A browser asks what it may send.
    Options,
    /// GET or HEAD of `/healthz`.
    Health { has_body: bool },
}

pub(super) struct Requests {
    tokens: Option<Tokens>,
    reader: RequestReader,
    /// Only before its first request can a new client replace this one. Later it relies on `Keep-Alive`.
    has_asked: bool,
}

impl Requests {
    pub(super) fn new(tokens: Option<Tokens>) -> Requests {
        Requests { tokens, reader: RequestReader::default(), has_asked: false }
    }

    /// The next request, or why it is refused. `None`: a new client has replaced this one.
    pub(super) fn next(&mut self, connection: &mut BlockingConnection) -> io::Result<Option<Result<Request, Refusal>>> {
        self.reader.wait(connection)?;
        match self.read(connection) {
            Ok(request) => {
                self.has_asked = self.has_asked || connection.admitted.has_asked();
                Ok(self.has_asked.then_some(Ok(request)))
            }
            Err(RequestError::Refused(refusal)) => Ok(Some(Err(refusal))),
            Err(RequestError::Broken(error)) => Err(error),
        }
    }

    fn read(&mut self, connection: &mut BlockingConnection) -> Result<Request, RequestError> {
        let head = self.reader.head(connection)?;
        let head = http::parse_request(&head).ok().flatten().expect("the reader has parsed it");
        let length = length_of(&head)?;
        let stays_open = head.takes_chunks() && !head.fields.has_token("connection", "close");
        let form = Form { takes_chunks: head.takes_chunks(), stays_open };
        // Browsers and load balancers ask without a token.
        let open = match (head.method, head.path_and_query().0) {
            ("OPTIONS", _) => Some(Asked::Options),
            ("GET" | "HEAD", "/healthz") => Some(Asked::Health { has_body: head.method == "GET" }),
            _ => None,
        };
        if open.is_none() {
            self.admit(&head)?;
        }
        if form.takes_chunks && head.fields.has_token("expect", "100-continue") {
            connection.send(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let body = self.reader.body(connection, length)?;
        Ok(Request { form, asked: open.unwrap_or(Asked::Calls(body)) })
    }

    /// Checks the token. The other rules are those of `jhttp/bridge.go` in jrpc2, which stellar-rpc uses.
    fn admit(&mut self, head: &http::Request<'_>) -> Result<(), RequestError> {
        let (authorization, token) =
            (head.fields.first("authorization"), query::first_value(head.path_and_query().1, "token"));
        if self.tokens.as_mut().is_some_and(|tokens| !tokens.authorized(authorization, token.as_deref())) {
            return Err(refused(401, "this server needs a token: send Authorization: Bearer, or the parameter token"));
        }
        if head.method != "POST" {
            return Err(refused(
                405,
                "this is the address for JSON-RPC: send a call with POST. The stream has another port",
            ));
        }
        let kind = head.fields.first("content-type").unwrap_or_default().split(';').next().unwrap_or_default();
        match kind.trim().eq_ignore_ascii_case("application/json") {
            true => Ok(()),
            false => Err(refused(415, "content-type must be application/json")),
        }
    }
}
