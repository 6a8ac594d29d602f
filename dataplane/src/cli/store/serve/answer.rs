//! Checks a request, and chooses its answer.

use std::io;

use serde_json::json;
use sluice_base::sys::clock;
use sluice_base::wire::http::{self, Refusal, Request};
use sluice_base::wire::query::first_value;
use sluice_history::tables::filter::table_names;
use sluice_runtime::access::clients::Permit;
use sluice_runtime::metrics::page::{self, PageFile};
use sluice_runtime::metrics::server::is_own;
use sluice_store::coverage::Question;
use sluice_store::{Answer, StoreError, is_unplaced};

use super::asked::{self, Asked, AskedCoverage, TOKEN};
use super::connection::Connection;
use super::{Served, is_not_yet};
use crate::cli::Exit;
use crate::cli::store::select::refused;
use crate::cli::store::{damage_json, time_text, totals};
use crate::offline::marks::coverage_with_marks;

/// Where a client finds the losses behind a warning. `search.js` knows this text.
pub(super) const NEXT_STEP: &str = "GET /coverage";

/// The path of the list of streams.
const STREAMS: &str = "/streams";
/// The path of the spans that are complete or not.
const COVERAGE: &str = "/coverage";
/// The path of records.
const PATH: &str = "/records";
/// The search page.
const PAGE: [PageFile; 4] = [
    ("/", page::HTML, include_str!("page/index.html")),
    ("/search.js", page::SCRIPT, include_str!("page/search.js")),
    ("/coverage.js", page::SCRIPT, include_str!("page/coverage.js")),
    ("/coverage.css", "text/css; charset=utf-8", include_str!("page/coverage.css")),
];

/// What a request is answered with.
enum Wanted {
    Records(Asked),
    Streams,
    Coverage(AskedCoverage),
    Page(&'static PageFile),
}

/// The status for an error of the store.
pub(super) fn refusal(error: StoreError) -> Refusal {
    if is_not_yet(&error) {
        return Refusal::new(503, "the store has no segment yet: try again later");
    }
    let is_shortage = error.is_shortage();
    match refused(error) {
        failure if failure.exit == Exit::Usage => Refusal::new(400, failure.message),
        failure => Refusal::new(if is_shortage { 503 } else { 500 }, failure.message),
    }
}

/// Logs a refusal that the operator must know of. The line has no parameters, because one can be a token.
pub(super) fn logged(refusal: Refusal) -> Refusal {
    if refusal.status >= 500 {
        tracing::warn!("a request has failed with {}: {}", refusal.status, refusal.text);
    }
    refusal
}

impl Served {
    /// Answers one request.
    pub(super) fn answer(&self, mut connection: Connection) {
        let Ok(peer) = connection.peer() else { return };
        let Ok(Some(head)) = connection.head() else { return };
        let Ok(Some(request)) = http::parse_request(&head) else { return };
        connection.is_head = request.method == "HEAD";
        let sent = match self.judge(&request) {
            Err(refusal) => {
                if refusal.status == 401 {
                    self.refusals.note("token", peer, clock::monotonic_ns());
                }
                connection.refuse(&refusal)
            }
            Ok(Wanted::Page(file)) => connection.send_page(file),
            Ok(Wanted::Streams) => self.send_json(connection, || Ok(self.streams()?.to_string())),
            Ok(Wanted::Coverage(asked)) => {
                let question = Question { hours: self.hours.clone(), ..asked.question.question() };
                self.send_json(connection, || coverage_with_marks(&self.store, &question))
            }
            Ok(Wanted::Records(mut asked)) => {
                asked.records.day.hours.clone_from(&self.hours);
                asked.is_minimal = request.fields.has_token("prefer", "return=minimal");
                self.send_records(connection, &request, &asked)
            }
        };
        if let Err(error) = sent {
            tracing::debug!("{}: {error}", request.path_and_query().0);
        }
    }

    /// Waits for the right to read the store.
    pub(super) fn permit(&self) -> Result<Permit<'_>, Refusal> {
        let text = "too many clients now: try again later, or start the server with a higher --clients";
        self.permits.take().ok_or_else(|| Refusal::new(503, text))
    }

    fn send_json(
        &self,
        mut connection: Connection,
        read: impl FnOnce() -> Result<String, StoreError>,
    ) -> io::Result<()> {
        match self.permit().and_then(|_permit| read().map_err(refusal)) {
            Ok(text) => connection.send_text(200, "application/json", "", &(text + "\n")),
            Err(refusal) => connection.refuse(&logged(refusal)),
        }
    }

    /// The streams and times of the store, with the names of `store info --json`.
    fn streams(&self) -> Result<serde_json::Value, StoreError> {
        let mut answer = Answer::as_stored(&self.store, &Default::default())?;
        answer.set_next_step(NEXT_STEP);
        let with_times = |mut object: serde_json::Value, times: Option<(i64, i64)>| {
            for (name, time) in [("time_min", times.map(|times| times.0)), ("time_max", times.map(|times| times.1))] {
                object[name] = time.map(time_text).into();
                object[format!("{name}_ns")] = time.into();
            }
            object
        };
        let times = answer.stream_times()?;
        let streams = answer.streams().iter().zip(times).filter(|(stream, _)| !is_unplaced(&stream.key));
        let streams = streams.map(|(stream, times)| {
            let (first, last) = stream.sequences.unzip();
            let totals = json!({
                "key": stream.key, "data_records": stream.data_records, "first_sequence": first, "last_sequence": last,
                "absent": totals::absent(stream),
            });
            with_times(totals, times)
        });
        let store = json!({
            "live": answer.readers().any(|reader| reader.is_live()), "streams": streams.collect::<Vec<_>>(),
            "tables": table_names(&self.schemas, answer.streams()),
            "warnings": answer.warnings(), "refused_tokens": self.refusals.count(),
            "damage": answer.known_damage().iter().map(damage_json).collect::<Vec<_>>(),
        });
        Ok(with_times(store, answer.times()))
    }

    fn judge(&self, request: &Request<'_>) -> Result<Wanted, Refusal> {
        let (path, query) = request.path_and_query();
        let page = PAGE.iter().chain(&page::SHARED).find(|(name, ..)| *name == path);
        let host = request.fields.first("host").unwrap_or_default();
        match self.access.tokens.clone() {
            // The page itself shows nothing of the store, and asks for the token.
            Some(_) if page.is_some() => {}
            Some(mut tokens) => {
                let authorization = request.fields.first("authorization");
                if !tokens.authorized(authorization, first_value(query, TOKEN).as_deref()) {
                    return Err(Refusal::new(401, "this server needs a token: send \"Authorization: Bearer TOKEN\""));
                }
            }
            // Otherwise a web page of another site could read the store through a name that resolves to this host.
            None if !host.is_empty() && !is_own(host, &self.own_names) => {
                return Err(Refusal::new(421, "use the address or the name of this host in the URL"));
            }
            None => {}
        }
        match (page, path) {
            _ if !matches!(request.method, "GET" | "HEAD") => Err(Refusal::new(405, "only GET and HEAD are allowed")),
            (Some(file), _) => Ok(Wanted::Page(file)),
            (None, STREAMS) => Ok(Wanted::Streams),
            (None, COVERAGE) => asked::parse(query).map(Wanted::Coverage),
            (None, PATH) if !request.takes_chunks() => {
                Err(Refusal::new(505, "use HTTP/1.1: with HTTP/1.0 a client cannot see that an answer was cut off"))
            }
            (None, PATH) => Asked::parse_query(query).map(Wanted::Records),
            (None, _) => {
                let example = format!("{PATH}?format=jsonl&limit=10");
                let text = format!(
                    "unknown path: use {PATH}, for example {example}, or {STREAMS}, {COVERAGE}, or the search page at /"
                );
                Err(Refusal::new(404, text))
            }
        }
    }
}
