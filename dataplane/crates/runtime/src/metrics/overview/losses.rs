//! Is anything lost, where, since when, and why?

use serde_json::{Value, json};

use super::{Advice, Answer, Level, Row, advice, amount, loss_level, moment, period, sum};
use crate::metrics::fields::{items, lost_on_every_side, number, word};
use crate::metrics::health_sign::HealthReason;
use crate::values::day::instant;

pub(super) const TOPIC: &str = "losses";

/// The gaps in the overview. So many fit on the first screen.
const GAPS_MAX: usize = 6;
/// A search for a gap also shows so many messages before and after it.
const CONTEXT_MESSAGES: u64 = 5;

struct Losses<'a> {
    status: &'a Value,
    now_ns: i64,
    rows: Vec<Row>,
}

pub(super) fn answer(status: &Value, now_ns: i64) -> Option<Answer> {
    let mut losses = Losses { status, now_ns, rows: Vec::new() };
    items(&status["capture"]["feeds"]).iter().for_each(|feed| losses.feed(feed));
    losses.host();
    items(&status["stores"]).iter().for_each(|store| losses.store(store));
    losses.rings();
    losses.ledger();
    let mut answer = Answer::of(TOPIC, "Is anything lost?", losses.rows, "No, nothing since the start.".into());
    let (prefix, when) = match answer.level {
        Level::Good => return Some(answer),
        Level::Warn => ("Data was lost: ", "earlier"),
        Level::Bad => ("Losing data: ", "within the last minute"),
    };
    answer.verdict.insert_str(0, prefix);
    answer.answer = format!("Yes, {when}.");
    Some(answer)
}

impl<'a> Losses<'a> {
    /// When the health check first and last saw this count grow.
    fn grown(&self, reason: HealthReason, subject: &str) -> Option<[&'a Value; 2]> {
        let is_own = |grown: &&Value| grown["reason"] == reason.label() && grown["subject"] == subject;
        let grown = items(&self.status["health"]["grown"]).iter().find(is_own)?;
        Some([&grown["first_ns"], &grown["last_ns"]])
    }

    /// Adds a row, with the times of the first and the last loss.
    fn add(&mut self, subject: &str, state: String, advice: Advice<'_>, [first, last]: [&Value; 2]) {
        let detail = period(first.as_i64(), last.as_i64(), self.now_ns);
        self.rows.push(Row::new(loss_level(last.as_i64(), self.now_ns), subject, state, detail).advised(advice));
    }

    /// Adds a row for a loss without times.
    fn add_earlier(&mut self, subject: &str, state: String, advice: Advice<'_>) {
        self.rows.push(Row::new(Level::Warn, subject, state, "").advised(advice));
    }

    /// Adds a row for a count above 0, with the times at which the health check saw it grow.
    fn add_count(
        &mut self,
        subject: &str,
        (count, unit): (u64, &str),
        state: &str,
        advice: Advice<'_>,
        sign: (HealthReason, &str),
    ) {
        if count > 0 {
            let times = self.grown(sign.0, sign.1).unwrap_or([&Value::Null; 2]);
            self.add(subject, format!("{} {state}", amount(count, unit)), advice, times);
        }
    }

    fn feed(&mut self, feed: &Value) {
        let name = word(&feed["feed"]);
        let subject = format!("feed {name}");
        let lost: u64 = items(&feed["report"]["streams"]).iter().map(lost_on_every_side).sum();
        let (times, cause) =
            ([&feed["first_gap_ns"], &feed["last_gaps"][0]["time_ns"]], advice::gaps(self.status, feed));
        // The gaps come without a request, but their sum needs the arbiter's answer.
        if feed["report"].is_null() && !feed["first_gap_ns"].is_null() {
            self.add(&subject, "messages lost on every side".into(), cause, times);
        }
        if lost > 0 {
            self.add(&subject, format!("{} lost on every side", amount(lost, "message")), cause, times);
        }
        if let missed @ 1.. = number(&feed["ring_missed"]) {
            let state = format!("{} missed by the ring's readers: raise hold", amount(missed, "message"));
            self.add(&subject, state, advice::RING_MISSED, times);
        }
        for refused in items(&feed["refused"]) {
            let state = format!("messages may be missing in {}", word(&refused["line"]));
            self.add(&subject, state, advice::REFUSED, [&refused["first_ns"], &refused["last_ns"]]);
        }
        let stop = &feed["not_running"];
        if let (Some(from_ns), Some(to_ns)) = (stop["from_ns"].as_i64(), stop["to_ns"].as_i64()) {
            let [from, to] = [from_ns, to_ns].map(|utc_ns| moment(utc_ns, self.now_ns));
            let messages = amount(number(&stop["messages"]), "message");
            let state = format!("{messages} not captured while sluice was stopped, from {from} to {to}");
            self.add_earlier(&subject, state, advice::RESTART);
        }
        let (raw, unplaced) = (format!("{name} raw"), format!("{name} unplaced"));
        let (merged, early) = (sum(feed, &["lost_link_full", "lost_copy_pool"]), "lost before the store");
        for (count, unit, state, advice, sign) in [
            (merged, "message", early, advice::BEFORE_STORE, name),
            (number(&feed["publish_refused"]), "message", "refused by the ring", advice::RING_REFUSED, name),
            (number(&feed["lost_raw"]), "raw frame", early, advice::BEFORE_STORE, &raw),
            (number(&feed["lost_unplaced"]), "unplaced packet", early, advice::UNPLACED_RATE, &unplaced),
        ] {
            self.add_count(&subject, (count, unit), state, advice, (HealthReason::MessagesLost, sign));
        }
        for finding in items(&feed["findings"]) {
            let state = match (finding["unknown_loss"] == true, finding["fault"] == true) {
                (true, _) => "an unknown number of messages is missing",
                (false, true) => "messages may be missing",
                (false, false) => continue,
            };
            let advice = advice::finding(word(&finding["line"]));
            match finding["reason"]
                .as_str()
                .and_then(|reason| self.grown(HealthReason::Unplaced, &format!("{name} {reason}")))
            {
                Some(times) => self.add(&subject, state.into(), advice, times),
                None => self.add_earlier(&subject, state.into(), advice),
            }
        }
    }

    fn host(&mut self) {
        let capture = &self.status["capture"];
        for loss in items(&capture["lost_here"]) {
            let (source, reason) = (word(&loss["source"]), word(&loss["reason"]));
            let place = loss["queue"].as_u64().map_or(source.into(), |queue| format!("{source} queue {queue}"));
            let advice = Advice(word(&loss["cause"]), word(&loss["remedy"]), "lost-on-this-host");
            let Some(frames) = loss["frames"].as_u64() else {
                let state = format!("probably all frames of side {} dropped by this host", word(&loss["side"]));
                self.rows.push(Row::new(Level::Bad, place, state, "").advised(advice));
                continue;
            };
            let sign = format!("{place} {reason}");
            self.add_count(
                &place,
                (frames, "frame"),
                "dropped by this host",
                advice,
                (HealthReason::FramesLost, &sign),
            );
        }
        if let damage @ [first, ..] = items(&capture["damage"]) {
            let state = format!("damaged in {}", amount(damage.len() as u64, "place"));
            self.add_earlier("input files", state, Advice(word(first), "get another copy of the file", ""));
        }
    }

    fn store(&mut self, store: &Value) {
        let name = word(&store["store"]);
        let (subject, failing) = (format!("store {name}"), (HealthReason::StoreFailing, name));
        let (lost, cause) = ((number(&store["lost"]), "record"), advice::store(store));
        self.add_count(&subject, lost, "not stored", cause, (HealthReason::StoreLosing, name));
        if let marks @ 1.. = number(&store["lost_marks"]) {
            self.add_earlier(&subject, format!("{} not stored", amount(marks, "event record")), cause);
        }
        let deleted = (number(&store["deleted_open_segments"]), "open segment");
        self.add_count(&subject, deleted, "deleted by another program", advice::DELETED, failing);
        let failed = (sum(store, &["failed_blocks", "failed_syncs", "failed_seals"]), "disk operation");
        self.add_count(&subject, failed, "failed", advice::DISK_ERROR, failing);
        for destination in items(&store["destinations"]) {
            let state = format!("damaged or deleted before {}", word(&destination["destination"]));
            let (missed, sign) = ((number(&destination["missed_segments"]), "segment"), format!("{name} deliveries"));
            self.add_count(&subject, missed, &state, advice::UNDELIVERED, (HealthReason::StoreFailing, &sign));
        }
    }

    fn rings(&mut self) {
        let ring = &self.status["ring"];
        for mirror in items(&ring["mirror"]) {
            let (name, lost) = (word(&mirror["name"]), (number(&mirror["gap_records"]), "record"));
            self.add_count(
                &format!("mirror {name}"),
                lost,
                "missing",
                advice::MIRROR,
                (HealthReason::MirrorGaps, name),
            );
        }
        for serve in items(&ring["serve"]).iter().filter(|serve| number(&serve["gaps"]) > 0) {
            let state = format!("{} in its mirrors", amount(number(&serve["gaps"]), "gap"));
            let times = [&serve["first_gap_ns"], &serve["last_gap_ns"]];
            self.add(&format!("ring server {}", word(&serve["name"])), state, advice::MIRROR, times);
        }
        for reader in items(&ring["readers"]).iter().filter(|reader| number(&reader["lost_at_least"]) > 0) {
            let state = format!("at least {} overwritten unread", amount(number(&reader["lost_at_least"]), "record"));
            let times = [&reader["first_loss_ns"], &reader["last_loss_ns"]];
            self.add(&format!("reader \"{}\"", word(&reader["name"])), state, advice::READER, times);
        }
    }

    fn ledger(&mut self) {
        let (ledger, sign) = (&self.status["ledger"], (HealthReason::LedgerLosing, "ledger"));
        for (count, unit, state, advice) in [
            (&ledger["unwritten_dropped"], "ledger", "lost", advice::LEDGERS_UNWRITTEN),
            (&ledger["lost_ledgers"], "ledger", "lost", advice::LEDGERS_DAMAGED),
            (&ledger["no_space"], "write", "failed on a full disk", advice::LEDGERS_NO_SPACE),
            (&ledger["disk_failed"], "write", "failed", advice::DISK_ERROR),
        ] {
            self.add_count("ledger archive", (number(count), unit), state, advice, sign);
        }
        if let Some(gap) = items(&ledger["gaps"]).first() {
            let state = format!("{} missing", amount(number(&ledger["missing_ledgers"]), "ledger"));
            let detail = format!("the first gap is {} to {}", gap["first"], gap["last"]);
            self.rows.push(Row::new(Level::Warn, "ledger archive", state, detail).advised(advice::LEDGER_GAP));
        }
    }
}

/// The last gaps of all feeds that are still open, the newest first.
pub(super) fn last_gaps(status: &Value) -> Vec<Value> {
    let feeds = items(&status["capture"]["feeds"]).iter();
    let mut gaps: Vec<(&Value, &Value)> =
        feeds.flat_map(|feed| items(&feed["last_gaps"]).iter().map(move |gap| (feed, gap))).collect();
    gaps.sort_by_key(|(_, gap)| std::cmp::Reverse(gap["time_ns"].as_i64()));
    gaps.into_iter().filter_map(|(feed, gap)| open_gap(status, feed, gap)).take(GAPS_MAX).collect()
}

/// A gap and the way to its records. `None` if late packets have filled it.
fn open_gap(status: &Value, feed: &Value, gap: &Value) -> Option<Value> {
    let (key, first, last) = (word(&gap["stream"]), number(&gap["first"]), number(&gap["last"]));
    let stream = items(&feed["report"]["streams"]).iter().find(|stream| stream["stream"] == key);
    let overlap = |open: &Value| (number(&open[1]).min(last) + 1).saturating_sub(number(&open[0]).max(first));
    let messages = match stream.filter(|stream| stream["truncated"] != true) {
        Some(stream) => items(&stream["gaps"]).iter().map(overlap).sum(),
        None => last.saturating_sub(first) + 1,
    };
    let sequences = format!("{}..{}", first.saturating_sub(CONTEXT_MESSAGES), last.saturating_add(CONTEXT_MESSAGES));
    let store = items(&status["stores"]).iter().find(|store| store["store"] == feed["store"]);
    let server = store.and_then(|store| store["search"].as_str()).map(|url| url.trim_end_matches('/'));
    let search = server.map(|server| format!("{server}/?stream={}&sequence={sequences}", url_encoded(key)));
    let command = store.map(|store| {
        format!("sluice store query {} --stream {} --sequence {sequences}", quoted(word(&store["path"])), quoted(key))
    });
    (messages > 0).then(|| {
        json!({
            "feed": feed["feed"], "stream": key, "first": first, "last": last, "messages": messages,
            "time": instant(gap["time_ns"].as_i64().unwrap_or(0)), "search": search, "command": command,
            "groups": stream.map_or(&[][..], |stream| items(&stream["groups"])),
        })
    })
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/._-".contains(&byte)
}

fn url_encoded(text: &str) -> String {
    text.bytes().map(|byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") }).collect()
}

/// One word for a POSIX shell.
fn quoted(text: &str) -> String {
    if text.bytes().all(is_plain) { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
