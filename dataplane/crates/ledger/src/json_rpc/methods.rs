//! The four methods. Fields, limits and errors are those of `methods/get_*.go` in stellar-rpc 28, and of `protocols/rpc` in the Go SDK.
//!
//! Go refuses a number where it expects a string, and the other way round. The methods differ in this.

use std::io::{self, Write};
use std::sync::Mutex;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sluice_base::sync::latest::Latest;
use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;
use stellar_xdr::LedgerCloseMeta;

use super::answer::Answer;
use super::balancer::SourceCheck;
use super::budget::Work;
use super::cache::{LedgerCache, Page, Stored, View};
use super::drain::Drain;
use super::{Counters, add};
use crate::archive::format::{Bounds, network_of};
use crate::meta_stream::chain::Hex;
use crate::meta_stream::{check_xdr, passphrase};

pub(super) const PARSE_ERROR: i32 = -32_700;
pub(super) const INVALID_REQUEST: i32 = -32_600;
const METHOD_NOT_FOUND: i32 = -32_601;
const INVALID_PARAMETERS: i32 = -32_602;
const INTERNAL_ERROR: i32 = -32_603;

/// Ledgers of a page without a `limit`, and at most.
const LIMIT_DEFAULT: u64 = 50;
const LIMIT_MAX: u64 = 200;
/// stellar-rpc's error without any ledger.
const EMPTY: &str = "DB is empty";

/// Parsed parameters can take 100 times their bytes. So longer ones than this are parsed one at a time.
const SHORT_PARAMETERS_BYTES: usize = 4 << 10;
static LONG_PARAMETERS: Mutex<()> = Mutex::new(());

/// The error of a call.
#[derive(Serialize, Debug)]
pub(super) struct Fault {
    code: i32,
    message: String,
    /// Always a string: the Python SDK cannot read another type.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
}

impl Fault {
    pub(super) fn new(code: i32, message: impl Into<String>) -> Fault {
        Fault { code, message: message.into(), data: None }
    }

    fn internal(message: impl Into<String>) -> Fault {
        Fault::new(INTERNAL_ERROR, message)
    }
}

/// Why a method has not written its complete result.
enum Stop {
    /// It has written nothing.
    Fault(Fault),
    Broken(io::Error),
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Stop {
        Stop::Fault(fault)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Broken(error)
    }
}

/// The parameters of `getLedgers`. `null`, 0 and an empty text mean that a member is absent.
#[derive(serde::Deserialize, Default)]
#[serde(default)]
struct LedgersAsked {
    #[serde(rename = "startledger")]
    start_ledger: Option<u32>,
    pagination: Option<Pagination>,
    #[serde(rename = "xdrformat")]
    xdr_format: Option<String>,
}

#[derive(serde::Deserialize, Default)]
#[serde(default)]
struct Pagination {
    cursor: Option<String>,
    limit: Option<u64>,
}

#[derive(serde::Deserialize, Default)]
struct NoParameters {}

pub(super) struct Methods {
    pub(super) cache: LedgerCache,
    /// The passphrase of the configuration.
    pub(super) passphrase: Option<String>,
    /// The limits of the archive; `None` if it deletes nothing.
    pub(super) bounds: Option<Latest<Bounds>>,
    pub(super) latency_max: Option<Duration>,
    /// `None` without a live source.
    pub(super) source_check: Option<SourceCheck>,
    pub(super) counters: Counters,
    pub(super) drain: Drain,
}

impl Methods {
    /// Writes the member `result`, or nothing.
    pub(super) fn call(&self, method: &str, text: Option<&str>, out: &mut Answer<'_>) -> io::Result<Result<(), Fault>> {
        match self.dispatch(method, text, out) {
            Ok(()) => Ok(Ok(())),
            Err(Stop::Fault(fault)) => Ok(Err(fault)),
            Err(Stop::Broken(error)) => Err(error),
        }
    }

    fn dispatch(&self, method: &str, text: Option<&str>, out: &mut Answer<'_>) -> Result<(), Stop> {
        let none = || parameters::<NoParameters>(text);
        let result = match method {
            "getLedgers" => return self.ledgers(parameters(text)?, out),
            "getLatestLedger" => return none().map_err(Stop::Fault).and_then(|_| self.latest_ledger(out)),
            "getHealth" => none().and_then(|_| self.health())?,
            "getNetwork" => none().and_then(|_| self.network())?,
            _ => {
                return Err(
                    Fault { data: Some(method.into()), ..Fault::new(METHOD_NOT_FOUND, "method not found") }.into()
                );
            }
        };
        Ok(write!(out, r#""result":{result}"#)?)
    }

    /// The ledgers that can be read now. `empty` is the error without any.
    fn view(&self, empty: &str) -> Result<View, Fault> {
        self.cache.view().map_err(Fault::internal)?.ok_or_else(|| Fault::internal(empty))
    }

    /// The answer to `GET /healthz`: that of `getHealth`, if the source delivers ledgers.
    pub(super) fn balancer_health(&self) -> Result<Value, Fault> {
        let health = self.health()?;
        let Some(check) = &self.source_check else { return Ok(health) };

        match check.fault(&self.view(EMPTY)?.latest.link, since_epoch()) {
            Some(fault) => Err(Fault::internal(fault)),
            None => Ok(health),
        }
    }

    fn health(&self) -> Result<Value, Fault> {
        let View { oldest, latest, .. } = self.view(&format!("data stores are not initialized: {EMPTY}"))?;
        let latency = since_epoch().saturating_sub(Duration::from_secs(latest.link.close_time));
        if let Some(most) = self.latency_max.filter(|&most| latency > most) {
            let rounded = Duration::from_secs(latency.saturating_add(Duration::from_millis(500)).as_secs());
            let (latency, most) = (go_duration(rounded), go_duration(most));
            return Err(Fault::internal(format!(
                "latency ({latency}) since last known ledger closed is too high (>{most})"
            )));
        }
        let (oldest, latest) = (oldest.link, latest.link);
        let window = self.bounds.clone().and_then(|mut bounds| bounds.look().ledgers_max);
        Ok(json!({
            "status": "healthy",
            "latestLedger": latest.sequence,
            "latestLedgerCloseTime": latest.close_time.to_string(),
            "oldestLedger": oldest.sequence,
            "oldestLedgerCloseTime": oldest.close_time.to_string(),
            "ledgerRetentionWindow": window.unwrap_or(latest.sequence - oldest.sequence + 1),
        }))
    }

    /// A segment has only a hash of the passphrase. So the text comes from the configuration, or is that of a public network.
    fn network(&self) -> Result<Value, Fault> {
        let View { latest, network, .. } = self.view(EMPTY)?;
        let fits = |text: &&str| network_of(Some(text)) == network;
        let passphrase = match self.passphrase.as_deref() {
            Some(text) if network == [0; 8] || fits(&text) => text,
            Some(_) => {
                return Err(Fault::internal("the ledgers are of another network than the server's network_passphrase"));
            }
            None => passphrase::KNOWN.into_iter().find(fits).ok_or_else(|| {
                Fault::internal("the server does not know the network's passphrase: set its network_passphrase")
            })?,
        };
        Ok(json!({ "passphrase": passphrase, "protocolVersion": latest.protocol }))
    }

    fn latest_ledger(&self, out: &mut Answer<'_>) -> Result<(), Stop> {
        let sequence = self.view("could not get latest ledger sequence")?.latest.link.sequence;
        let mut page = self.cache.page(sequence, 1);
        out.reserve(page.largest_bytes(sequence), Work::Latest).map_err(Fault::internal)?;
        let unread = |data| Fault { data: Some(data), ..Fault::internal("could not get latest ledger") };
        let ledger = page.read(sequence).map_err(unread)?;
        let (link, protocol) = (ledger.head.link, ledger.head.protocol);
        write!(out, r#""result":{{"id":"{}","protocolVersion":{protocol},"sequence":{sequence},"#, Hex(&link.hash))?;
        write!(out, r#""closeTime":"{}","headerXdr":"#, link.close_time)?;
        out.base64(ledger.header())?;
        out.write_all(br#","metadataXdr":"#)?;
        out.base64(ledger.bytes)?;
        self.count(&ledger);
        Ok(out.write_all(b"}")?)
    }

    fn ledgers(&self, asked: LedgersAsked, out: &mut Answer<'_>) -> Result<(), Stop> {
        let view = self.view(EMPTY)?;
        let (start, limit, is_json) = asked.check(&view)?;
        let mut page = self.cache.page(start, limit);
        let work = if is_json { Work::JsonPage } else { Work::Base64Page };
        out.reserve(page.largest_bytes(start), work).map_err(Fault::internal)?;
        let unread = |what| Fault::internal(format!("error processing ledger {start}: {what}"));
        self.ledger(&mut page, start, is_json, r#""result":{"ledgers":["#, out)?.map_err(unread)?;
        // A later ledger that cannot be read ends the page. The next call then gets the error.
        // A short page is valid, because the client continues at its cursor.
        let mut cursor = start;
        while cursor < page.last().min(view.latest.link.sequence)
            && !self.drain.is_stopped()
            && !out.should_yield()
            && self.ledger(&mut page, cursor + 1, is_json, ",", out)?.is_ok()
        {
            cursor += 1;
        }
        for (before, name, link) in [("]", "latest", view.latest.link), ("", "oldest", view.oldest.link)] {
            write!(out, r#"{before},"{name}Ledger":{},"{name}LedgerCloseTime":{}"#, link.sequence, link.close_time)?;
        }
        Ok(write!(out, r#","cursor":"{cursor}"}}"#)?)
    }

    /// Writes `before` and one ledger. After the inner error it has written nothing.
    fn ledger(
        &self,
        page: &mut Page<'_>,
        sequence: u32,
        is_json: bool,
        before: &str,
        out: &mut Answer<'_>,
    ) -> io::Result<Result<(), String>> {
        let ledger = match page.read(sequence) {
            Ok(ledger) => ledger,
            Err(what) => return Ok(Err(what)),
        };
        let link = ledger.head.link;
        let begin = |out: &mut Answer<'_>| {
            let (hash, closed) = (Hex(&link.hash), link.close_time);
            write!(out, r#"{before}{{"hash":"{hash}","sequence":{sequence},"ledgerCloseTime":"{closed}","headerXdr":"#)
        };
        if is_json {
            match check_xdr::decoded(ledger.bytes, |meta| begin(out).and_then(|()| write_json(meta, out))) {
                Ok(written) => written?,
                Err(error) => {
                    return Ok(Err(format!(
                        "{}; base64 still works",
                        check_xdr::refusal(sequence, ledger.bytes, &error)
                    )));
                }
            }
        } else {
            begin(out)?;
            out.base64(ledger.history_entry())?;
            out.write_all(br#","metadataXdr":"#)?;
            out.base64(ledger.bytes)?;
        }
        self.count(&ledger);
        out.write_all(b"}").map(Ok)
    }

    fn count(&self, ledger: &Stored<'_>) {
        add(&self.counters.ledgers, 1);
        add(&self.counters.bytes, ledger.bytes.len());
    }
}

fn since_epoch() -> Duration {
    Duration::from_nanos(clock::utc_ns().max(0).unsigned_abs())
}

/// The rest of a ledger's object with `xdrFormat: "json"`.
fn write_json(meta: &LedgerCloseMeta, out: &mut Answer<'_>) -> io::Result<()> {
    out.write_all(br#""","headerJson":"#)?;
    serde_json::to_writer(&mut *out, check_xdr::history_entry(meta))?;
    out.write_all(br#","metadataXdr":"","metadataJson":"#)?;
    Ok(serde_json::to_writer(out, meta)?)
}

fn parameters<T: DeserializeOwned + Default>(text: Option<&str>) -> Result<T, Fault> {
    let wrong = |data: String| Fault { data: Some(data), ..Fault::new(INVALID_PARAMETERS, "invalid parameters") };
    match text {
        None => Ok(T::default()),
        Some(text) if text.starts_with('[') => Err(wrong("the parameters must be an object, not an array".into())),
        Some(text) => {
            let _alone = (text.len() > SHORT_PARAMETERS_BYTES).then(|| LONG_PARAMETERS.lock());
            let read = serde_json::from_str(text).map(in_lower_case).and_then(serde_json::from_value);
            read.map_err(|error| wrong(error.to_string()))
        }
    }
}

/// Go's `encoding/json` takes the name of a member in any case.
fn in_lower_case(value: Value) -> Value {
    match value {
        Value::Object(members) => Value::Object(
            members.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), in_lower_case(value))).collect(),
        ),
        other => other,
    }
}

impl LedgersAsked {
    /// The first ledger, the most ledgers, and whether the format is JSON.
    fn check(self, view: &View) -> Result<(u32, u32, bool), Fault> {
        let (start, format) = (self.start_ledger.unwrap_or(0), self.xdr_format.unwrap_or_default());
        let Pagination { cursor, limit } = self.pagination.unwrap_or_default();
        let (cursor, limit) = (cursor.unwrap_or_default(), limit.filter(|&limit| limit > 0).unwrap_or(LIMIT_DEFAULT));
        // Programs read the two numbers from this text.
        let between = format!(
            "must be between the oldest ledger: {} and the latest ledger: {} for this rpc instance",
            view.oldest.link.sequence, view.latest.link.sequence
        );
        let of_page = match cursor.as_str() {
            "" if !view.has(start) => Some(format!("start ledger ({start}) {between}")),
            _ if !cursor.is_empty() && start != 0 => {
                Some(format!("startLedger ({start}) and cursor ({cursor}) cannot both be set"))
            }
            _ => (limit > LIMIT_MAX).then(|| format!("limit must not exceed {LIMIT_MAX}")),
        };
        let of_format = (!["", "base64", "json"].contains(&format.as_str()))
            .then(|| format!("got '{format}': expected base64, json for optional 'xdrFormat'"));
        let faults: Vec<String> = of_page.into_iter().chain(of_format).collect();
        if !faults.is_empty() {
            return Err(Fault::new(INVALID_REQUEST, faults.join("\n")));
        }
        let start = if cursor.is_empty() { start } else { parse_cursor(&cursor)?.wrapping_add(1) };
        match view.has(start) {
            true => Ok((start, limit as u32, format == "json")),
            false => Err(Fault::new(INVALID_PARAMETERS, format!("cursor ('{cursor}') {between}"))),
        }
    }
}

/// As Go's `strconv.ParseUint`.
fn parse_cursor(cursor: &str) -> Result<u32, Fault> {
    let wrong = |what| Fault::new(INVALID_PARAMETERS, format!("strconv.ParseUint: parsing {cursor:?}: {what}"));
    if !cursor.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(wrong("invalid syntax"));
    }
    cursor.parse().map_err(|_| wrong("value out of range"))
}

/// As Go's `time.Duration.String`, for 1 s or more.
fn go_duration(time: Duration) -> String {
    let (hours, minutes) = (time.as_secs() / 3_600, time.as_secs() / 60 % 60);
    let seconds = (time.as_secs() % 60) as f64 + f64::from(time.subsec_nanos()) / NANOS_PER_SECOND as f64;
    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the examples and tests of Go's package `time`.
    #[test]
    fn durations_are_written_as_in_go() {
        for (ms, text) in [(3_300, "3.3s"), (245_000, "4m5s"), (18_367_001, "5h6m7.001s"), (3_600_000, "1h0m0s")] {
            assert_eq!(go_duration(Duration::from_millis(ms)), text);
        }
    }
}
