//! Do readers, mirrors and uploads keep up?

use serde_json::Value;
use sluice_base::units::NANOS_PER_SECOND;

use super::{Advice, Answer, Level, Row, amount, loss_level, moment, sum};
use crate::metrics::fields::{items, number, word};
use crate::metrics::loss::{Dated, LossKind};
use crate::metrics::number_text::{grouped, lasting};
use crate::metrics::text;

/// A subscriber that is missing so many ledgers is about a minute behind the public network.
const LEDGERS_BEHIND_MAX: u64 = 10;
/// How long a client is shown after it was disconnected. It may have been taken out of service.
const ENDED_SHOWN_NS: i64 = 3_600 * NANOS_PER_SECOND;

pub(super) fn answer(status: &Value, losses: &[Dated], now_ns: i64) -> Option<Answer> {
    let ring = &status["ring"];
    let lost_today = |kind: LossKind, part: &Value| -> u64 {
        let own = losses.iter().filter(|dated| dated.loss.kind == kind && part["name"] == dated.loss.name);
        own.filter_map(|dated| dated.today).map(|today| today.count).sum()
    };
    let mut rows = Vec::new();
    for of in items(&ring["readers"]) {
        // Readers can share a name.
        let lost = lost_today(LossKind::ReaderLapped, of).min(number(&of["lost_at_least"]));
        rows.extend((lost > 0 || of["running"] == true).then(|| reader(of, lost, now_ns)));
    }
    rows.extend(items(&ring["mirror"]).iter().map(|of| mirror(status, of, lost_today(LossKind::MirrorGap, of))));
    for serve in items(&ring["serve"]) {
        rows.push(served(status, serve, lost_today(LossKind::ServedGap, serve)));
        rows.extend(slow_clients(serve, "mirror", now_ns));
    }
    for store in items(&status["stores"]) {
        rows.extend(items(&store["destinations"]).iter().map(|of| destination(store, of)));
    }
    rows.extend(ledger_clients(&status["ledger"]));
    rows.extend(slow_clients(&status["ledger"], "subscriber", now_ns));
    // A client that has stopped stays hidden until its own receive buffer is full.
    let has_clients = !items(&ring["serve"]).is_empty() || !status["ledger"].is_null();
    let if_good = match rows.is_empty() {
        true => "No reader is registered. Ring servers, and C readers without sluice/history.h, are not listed.",
        false if has_clients => "None is known to be behind.",
        false => "All keep up.",
    };
    let has_job = !rows.is_empty() || !items(&ring["published"]).is_empty();
    has_job.then(|| Answer::of("followers", "Do readers, mirrors and uploads keep up?", rows, if_good.into()))
}

pub(super) fn has_mirrors(status: &Value) -> bool {
    !items(&status["ring"]["mirror"]).is_empty()
}

pub(super) fn has_archive_losses(status: &Value) -> bool {
    let mut destinations = items(&status["stores"]).iter().flat_map(|store| items(&store["destinations"]));
    destinations.any(|to| text::archive_losses(to).is_some())
}

fn reader(reader: &Value, lost: u64, now_ns: i64) -> Row {
    let [lag, capacity] = ["lag", "capacity"].map(|key| number(&reader[key]));
    let loss = (lost > 0).then(|| loss_level(reader["last_loss_ns"].as_i64(), now_ns));
    let (level, state) = match loss {
        _ if reader["running"] != true => (Level::Warn, "has ended"),
        Some(Level::Bad) => (Level::Bad, "loses records"),
        _ if lag > capacity / 2 => (Level::Warn, "far behind"),
        Some(_) => (Level::Warn, "has lost records"),
        None => (Level::Good, "keeps up"),
    };
    // The row of its loss has the next step.
    let advice = Advice("", if lost > 0 { "" } else { "check the reader's process" }, "");
    let (pid, ring) = (&reader["pid"], word(&reader["ring"]));
    let detail = format!("lag {} in a ring of {}; process {pid}, {ring}", grouped(lag), grouped(capacity));
    Row::new(level, format!("reader \"{}\"", word(&reader["name"])), state, detail).advised(advice)
}

fn has_reason(status: &Value, label: &str, part: &Value) -> bool {
    items(&status["health"]["reasons"])
        .iter()
        .any(|reason| reason["reason"] == label && reason["subject"] == part["name"])
}

fn mirror(status: &Value, mirror: &Value, lost: u64) -> Row {
    let (level, state) = match lost {
        _ if mirror["live"] != true => (Level::Bad, "not connected"),
        _ if mirror["silent"] == true => (Level::Bad, "source silent"),
        _ if mirror["producer_gone"] == true => (Level::Bad, "producer stopped"),
        _ if has_reason(status, "mirror_gaps", mirror) => (Level::Bad, "loses records"),
        _ if has_reason(status, "mirror_behind", mirror) => (Level::Bad, "is behind"),
        0 if mirror["fallback"] == true => (Level::Warn, "gets TCP instead of datagrams"),
        0 => (Level::Good, "live"),
        _ => (Level::Warn, "has lost records"),
    };
    let (lag, source) = (amount(number(&mirror["lag"]), "record"), word(&mirror["source"]));
    let detail = format!("lag {lag}; from {source}");
    let advice = Advice("", "check the source, and the network to it", "stale-mirror");
    Row::new(level, format!("mirror {}", word(&mirror["name"])), state, detail).advised(advice)
}

/// A ring server, with the lag of its slowest mirror.
fn served(status: &Value, serve: &Value, gaps: u64) -> Row {
    let sessions = items(&serve["sessions"]);
    let (level, state) = match gaps {
        _ if serve["attached"] != true => (Level::Bad, "no ring".into()),
        _ if has_reason(status, "served_mirror_behind", serve) => (Level::Warn, "a mirror is behind".into()),
        0 => (Level::Good, format!("serves {}", amount(sessions.len() as u64, "mirror"))),
        _ => (Level::Warn, format!("mirrors had {}", amount(gaps, "gap"))),
    };
    let known = sessions.iter().filter(|session| !session["lag"].is_null());
    let detail = match known.max_by_key(|session| number(&session["lag"])) {
        Some(slowest) => {
            format!("largest lag {}, at {}", amount(number(&slowest["lag"]), "record"), word(&slowest["peer"]))
        }
        None => word(&serve["ring"]).into(),
    };
    let advice = Advice("", "check the ring's producer and the mirrors", "stale-mirror");
    Row::new(level, format!("ring server {}", word(&serve["name"])), state, detail).advised(advice)
}

/// The clients of a server that take no data, or have vanished.
fn slow_clients<'a>(server: &'a Value, kind: &'a str, now_ns: i64) -> impl Iterator<Item = Row> + 'a {
    items(&server["slow_clients"]).iter().filter_map(move |client| {
        let (subject, since) = (format!("{kind} at {}", word(&client["peer"])), client["since_ns"].as_i64()?);
        let (state, detail) = match client["ended_ns"].as_i64() {
            None => ("takes no data", format!("since {}", moment(since, now_ns))),
            Some(ended) if now_ns.saturating_sub(ended) > ENDED_SHOWN_NS => return None,
            Some(ended) => {
                let state =
                    if client["vanished"] == true { "is disconnected" } else { "took no data, and is disconnected" };
                (state, format!("since {}; it has not come back", moment(ended, now_ns)))
            }
        };
        let anchor = if kind == "mirror" { "stale-mirror" } else { "lagging-subscriber" };
        Some(Row::new(Level::Warn, subject, state, detail).advised(Advice("", "check the client's process", anchor)))
    })
}

fn destination(store: &Value, to: &Value) -> Row {
    let losses = text::archive_losses(to);
    let of_delay = Advice("", "check the destination, and the network to it", "undelivered-segments");
    let of_loss = Advice("", "find out what removes objects, and check the archived days", "archive-lost-segments");
    let (level, state, advice) = match () {
        () if to["failing"] == true => (Level::Bad, "fails", of_delay),
        () if to["late"] == true => (Level::Bad, "is late", of_delay),
        () if to["resending_stopped"] == true => (Level::Warn, "keeps losing segments", of_loss),
        () if losses.is_some() => (Level::Warn, "has lost segments", of_loss),
        () => (Level::Good, "keeps up", of_delay),
    };

    let mut detail = format!("{} delivered", amount(number(&to["delivered_segments"]), "segment"));
    if let waiting @ 1.. = number(&to["waiting_segments"]) {
        detail +=
            &format!(", {} waiting for up to {}", grouped(waiting), lasting(number(&to["oldest_waiting_seconds"])));
    }
    detail.extend(losses.map(|losses| format!(", {losses}")));
    detail += &format!("; {}", word(&to["target"]));
    if let Some(error) = to["error"].as_str() {
        detail += &format!("; last try: {error}");
    }
    Row::new(level, format!("{} of {}", word(&to["destination"]), word(&store["store"])), state, detail).advised(advice)
}

fn ledger_clients(ledger: &Value) -> Vec<Row> {
    if ledger.is_null() {
        return Vec::new();
    }
    let state = format!("{} connected", number(&ledger["subscribers"]));
    let mut detail = text::subscriber_lag(ledger);
    if let too_slow @ 1.. = sum(ledger, &["live_abandons", "write_timeouts"]) {
        detail += &format!("; since the start, subscribers were too slow {}", amount(too_slow, "time"));
    }
    let (level, state) = match number(&ledger["slowest_lag"]) {
        lag @ LEDGERS_BEHIND_MAX.. if number(&ledger["subscribers"]) > 0 => {
            (Level::Warn, format!("{state}, one is at least {} behind", amount(lag, "ledger")))
        }
        _ => (Level::Good, state),
    };
    let advice = Advice("", "check the slowest subscriber, and the network to it", "lagging-subscriber");
    let mut rows = vec![Row::new(level, "subscribers", state, detail).advised(advice)];
    if let Some(address) = ledger["rpc"]["address"].as_str() {
        let [calls, errors, refused] = ["calls", "errors", "refused"].map(|key| number(&ledger["rpc"][key]));
        let detail = format!("{}, {}, {} refused", amount(calls, "call"), amount(errors, "error"), grouped(refused));
        rows.push(Row::new(Level::Good, "JSON-RPC", format!("on {address}"), detail));
    }
    rows
}
