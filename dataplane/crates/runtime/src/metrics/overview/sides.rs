//! Is each side alive, and which leads?

use serde_json::Value;

use super::{Advice, Answer, Level, Row, amount};
use crate::metrics::fields::{items, number, word};
use crate::metrics::health_sign::weak_percent;
use crate::metrics::number_text::{bucketed, grouped, lasting};
use crate::metrics::rates::emitted;

const CLOSED: &str = "silent outside the trading hours";
const ENDED: &str = "ended";
/// A side that is always late has a longer way, which is no fault. One that has become later by so much has a new route or a queue.
const CHANGE_NS: i64 = 2_000_000;
/// With fewer packets, a pause of the sender can look the same.
const CHANGED_PACKETS_MIN: u64 = 20;
/// A ledger is overdue after this time, which is twice the interval of the public network, and after so many times the last pause.
const OVERDUE_SECONDS: f64 = 10.0;
const OVERDUE_PAUSES: f64 = 3.0;

pub(super) fn answer(status: &Value) -> Option<Answer> {
    let feeds = items(&status["capture"]["feeds"]);
    let mut rows: Vec<Row> = feeds.iter().flat_map(sides).collect();
    let count = rows.len();
    rows.extend(ledger_source(status));
    let mut if_good = match count {
        0 => "The source is running.".to_string(),
        _ if feeds.iter().all(|feed| feed["from_files"] == true) => "The sides are files.".into(),
        _ if rows.iter().any(|row| row.state == CLOSED) => "No side is silent within its trading hours.".into(),
        _ if rows.iter().any(|row| row.state == ENDED) => "No side is silent before the end of its session.".into(),
        1 => "The only side is live.".into(),
        2 => "Both sides are live.".into(),
        _ => format!("All {count} sides are live."),
    };
    if let [feed] = feeds
        && let Some((leader, other, by_ns)) = lead(feed)
    {
        let [leader, other] = [leader, other].map(|side| word(&feed["sides"][side]));
        if_good += &format!(" {leader} leads {other} by {}.", bucketed(by_ns));
    }
    let question = if count == 0 { "Is the source alive?" } else { "Is each side alive, and which leads?" };
    (!rows.is_empty()).then(|| Answer::of("sides", question, rows, if_good))
}

/// The state of a side whose copies have become late, in comparison with the median of their runs.
fn newly_late(feed: &Value, side: usize) -> Option<String> {
    let (letter, sign) = *[("A", -1), ("B", 1)].get(side)?;
    let behind_ns = |lead: &Value| lead.as_i64().unwrap_or(0).saturating_mul(sign);
    let has_changed = |stream: &&Value| {
        let [now_ns, usual_ns] = [&stream["recent_lead"]["mean_ns"], &stream["lead_a_over_b"]["p50_ns"]].map(behind_ns);
        stream["recent_lead"]["late"] == letter && now_ns.saturating_sub(usual_ns) >= CHANGE_NS
    };
    let streams = items(&feed["report"]["streams"]).iter().filter(has_changed);
    let mut late = Vec::from_iter(streams.map(|stream| &stream["recent_lead"]));
    if late.iter().map(|lead| number(&lead["packets"])).sum::<u64>() < CHANGED_PACKETS_MIN {
        return None;
    }

    late.sort_by_key(|lead| behind_ns(&lead["mean_ns"]));
    let median = late[late.len() / 2];
    let (by, channels) = (bucketed(behind_ns(&median["mean_ns"])), amount(late.len() as u64, "channel"));
    Some(format!("live, but {by} behind in {channels} in the last {} s", median["seconds"]))
}

/// Which of the first two sides is earlier, the other one, and by how many ns. It is the median of the streams' leads, by packets:
/// those of the last seconds, or else of the whole runs.
fn lead(feed: &Value) -> Option<(usize, usize, i64)> {
    let leads_in = |key: &str, value: &str, weight: &str| {
        let leads = items(&feed["report"]["streams"]).iter().map(|stream| &stream[key]);
        Vec::from_iter(leads.filter_map(|lead| Some((lead[value].as_i64()?, number(&lead[weight])))))
    };
    let mut leads = leads_in("recent_lead", "mean_ns", "packets");
    if leads.is_empty() {
        leads = leads_in("lead_a_over_b", "p50_ns", "samples");
    }

    leads.sort_unstable();
    let (half, mut seen) = (leads.iter().map(|(_, samples)| samples).sum::<u64>() / 2, 0);
    let (median_ns, _) = leads.into_iter().find(|(_, samples)| {
        seen += samples;
        seen > half
    })?;
    (median_ns != 0).then(|| if median_ns > 0 { (0, 1, median_ns) } else { (1, 0, median_ns.saturating_neg()) })
}

fn sides(feed: &Value) -> impl Iterator<Item = Row> {
    let (lead, messages, count) = (lead(feed), emitted(feed), items(&feed["sides"]).len());
    items(&feed["sides"]).iter().enumerate().map(move |(at, name)| {
        let streams = items(&feed["report"]["streams"]);
        let total = |key: &str| streams.iter().map(|stream| number(&stream["sides"][at][key])).sum::<u64>();
        let missed = total("lost");
        let minute = &feed["last_minute"][at];
        let weak = weak_percent(number(&minute["lost"]), number(&minute["messages"])).map(|percent| {
            format!("live, but missing {percent:.1} % of the messages of the last {} s", minute["seconds"])
        });
        let late = newly_late(feed, at).filter(|_| weak.is_none() && feed["expects_packets"] != false);
        let is_late = late.is_some();
        let is_live = feed["sides_live"][at] == true;
        let (level, mut state) = match (is_live, feed["from_files"] == true) {
            _ if feed["sides_ended"][at] == true && feed["link_down"][at] == true => {
                (Level::Warn, "its link is down".into())
            }
            _ if feed["sides_ended"][at] == true => (Level::Good, ENDED.into()),
            (true, false) => weak.or(late).map_or((Level::Good, "live".into()), |state| (Level::Warn, state)),
            (true, true) => (Level::Good, "live".to_string()),
            (false, true) => (Level::Good, "at its end".into()),
            (false, false) if feed["expects_packets"] == false => match feed["link_down"][at] == true {
                true => (Level::Warn, "its link is down".into()),
                false => (Level::Good, CLOSED.into()),
            },
            (false, false)
                if ["sides_live", "sides_ended"].iter().any(|key| items(&feed[key]).contains(&Value::Bool(true))) =>
            {
                (Level::Warn, "silent".into())
            }
            (false, false) => (Level::Bad, "silent".into()),
        };
        if let Some((_, _, by_ns)) =
            lead.filter(|(leader, ..)| *leader == at && level == Level::Good && ![CLOSED, ENDED].contains(&&*state))
        {
            state += &format!(", leads by {}", bucketed(by_ns));
        }
        let missed = format!("{} missing", amount(missed, "message"));
        let detail = match messages {
            0 => "no message yet".into(),
            _ if count == 1 => missed,
            _ => format!("delivered {:.1} % first, {missed}", 100.0 * total("wins") as f64 / messages as f64),
        };
        let is_silent = |group: &Value| group["side"] == *name && group["state"] == "silent";
        let advice = match is_live {
            true if items(&feed["groups"]).iter().any(is_silent) => Advice("", "bring its silent groups back", ""),
            true if is_late => Advice("", "ask the carrier whether this side's route has changed", "a-late-side"),
            true => Advice("", "check this side's NIC, cable and switch port for errors", "gaps-on-one-side"),
            false => Advice("", "check this side's link, and its joins at the switch", "no-packets"),
        };
        Row::new(level, format!("{} side {}", word(&feed["feed"]), word(name)), state, detail).advised(advice)
    })
}

fn ledger_source(status: &Value) -> Option<Row> {
    let ledger = status.get("ledger").filter(|ledger| ledger.is_object())?;
    let has = |label: &str| items(&status["health"]["reasons"]).iter().any(|reason| reason["reason"] == label);
    let [age, pause] = ["latest_age_seconds", "latest_pause_seconds"].map(|key| ledger[key].as_f64());
    let is_overdue = age.zip(pause).is_some_and(|(age, pause)| age >= OVERDUE_SECONDS.max(OVERDUE_PAUSES * pause));

    let (level, state) = match ledger["ended"].as_str() {
        Some(end) => (if has("ledger_failed") { Level::Bad } else { Level::Warn }, end),
        None if ledger["relay"]["connected"] == 0 => (Level::Bad, "not connected"),
        None if has("ledger_failed") => (Level::Bad, "the node has failed"),
        None if has("ledger_silent") => (Level::Bad, "silent"),
        None if has("ledger_not_begun") => (Level::Warn, "no ledger yet"),
        None if is_overdue => (Level::Warn, "the next ledger is overdue"),
        None if has("ledger_old") => (Level::Warn, "catching up"),
        None => (Level::Good, "running"),
    };

    let mut detail = format!("{}, latest ledger {}", word(&ledger["source"]), grouped(number(&ledger["latest"])));
    detail.extend(age.map(|seconds| format!(", {} ago", lasting(seconds as u64))));
    let advice = Advice("", "read the log, then check the node or the upstream server", "no-ledgers");
    Some(Row::new(level, "ledger source", state, detail).advised(advice))
}
