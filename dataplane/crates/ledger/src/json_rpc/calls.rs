//! The calls of a request, and the objects around their results (JSON-RPC 2.0).
//!
//! Codes and texts of errors are those of `json.go` and `error.go` in jrpc2, which stellar-rpc uses.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde_json::value::RawValue;

use super::add;
use super::answer::Answer;
use super::methods::{Fault, INVALID_REQUEST, Methods, PARSE_ERROR};

/// Most calls of one request.
const BATCH_MAX: usize = 100;

struct Call<'a> {
    /// As the client wrote it. `None`: it wants no answer.
    id: Option<&'a str>,
    /// The method and its parameters.
    asked: Result<(String, Option<&'a str>), Fault>,
}

pub(super) struct Calls<'a> {
    calls: Vec<Call<'a>>,
    is_batch: bool,
}

impl<'a> Calls<'a> {
    pub(super) fn parse(body: &'a [u8]) -> Calls<'a> {
        let one = |call| Calls { calls: vec![call], is_batch: false };
        let wrong = |code, message: &str| one(Call { id: None, asked: Err(Fault::new(code, message)) });
        let Ok(whole) = serde_json::from_slice::<&RawValue>(body) else {
            return wrong(PARSE_ERROR, "invalid request value");
        };
        let Ok(batch) = serde_json::from_str::<Vec<&RawValue>>(whole.get()) else { return one(Call::parse(whole)) };
        match batch.len() {
            0 => wrong(INVALID_REQUEST, "empty request batch"),
            1..=BATCH_MAX => Calls { calls: batch.into_iter().map(Call::parse).collect(), is_batch: true },
            count => wrong(INVALID_REQUEST, &format!("batch of {count} calls: it must not exceed {BATCH_MAX}")),
        }
    }

    /// Writes the answers in the order of the calls. No method changes anything, so a notification is not run.
    pub(super) fn answer(self, methods: &Methods, out: &mut Answer<'_>) -> io::Result<()> {
        let mut before = if self.is_batch { "[" } else { "" };
        for Call { id, asked } in self.calls.into_iter().filter(|call| call.id.is_some() || call.asked.is_err()) {
            write!(out, r#"{before}{{"jsonrpc":"2.0","id":{},"#, id.unwrap_or("null"))?;
            let answered = match asked {
                Ok((method, parameters)) => methods.call(&method, parameters, out)?,
                Err(fault) => Err(fault),
            };
            if out.refusal.is_some() {
                return Ok(());
            }
            if let Err(fault) = answered {
                add(&methods.counters.errors, 1);
                out.write_all(br#""error":"#)?;
                serde_json::to_writer(&mut *out, &fault)?;
            }
            add(&methods.counters.calls, 1);
            out.write_all(b"}")?;
            before = ",";
        }
        if self.is_batch && before == "," { out.write_all(b"]") } else { Ok(()) }
    }
}

impl<'a> Call<'a> {
    fn parse(call: &'a RawValue) -> Call<'a> {
        let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(call.get()) else {
            return Call { id: None, asked: Err(Fault::new(PARSE_ERROR, "request is not a JSON object")) };
        };
        let member = |name: &str| members.get(name).map(|&value| value.get()).filter(|&value| value != "null");
        let text = |name: &str| member(name).map_or(Ok(String::new()), serde_json::from_str::<String>);
        let (id, parameters) = (member("id"), member("params"));
        if id.is_some_and(|id| !id.starts_with(|first: char| matches!(first, '"' | '-' | '0'..='9'))) {
            return Call { id: None, asked: Err(Fault::new(INVALID_REQUEST, "invalid request ID")) };
        }
        let asked = match (text("jsonrpc"), text("method")) {
            (Err(_), _) => Err((PARSE_ERROR, "invalid version key")),
            (_, Err(_)) => Err((PARSE_ERROR, "invalid method name")),
            _ if parameters.is_some_and(|text| !text.starts_with(['[', '{'])) => {
                Err((INVALID_REQUEST, "parameters must be array or object"))
            }
            (Ok(version), _) if version != "2.0" => Err((INVALID_REQUEST, "invalid version marker")),
            (_, Ok(method)) if method.is_empty() => Err((INVALID_REQUEST, "empty method name")),
            (_, Ok(method)) => Ok((method, parameters)),
        };
        Call { id, asked: asked.map_err(|(code, message)| Fault::new(code, message)) }
    }
}
