//! Creates the text tables of `run --details` and `stat --details` from the JSON status.

use std::fmt::Write;

use serde_json::Value;
use sluice_base::units::counted;

use super::fields::{addresses, is_replaced, items, lost_on_every_side, number, word};
pub use super::number_text::{bucketed, nanos};
use super::text as lines;

pub fn status(status: &Value) -> String {
    let mut text = String::new();
    let capture = &status["capture"];
    for mode in items(&capture["interfaces"]) {
        let _ = writeln!(
            text,
            "interface {}: xdp {}, {}, {} byte chunks{}",
            word(&mode["interface"]),
            word(&mode["xdp"]),
            if mode["zero_copy"] == true { "zero-copy" } else { "copy mode" },
            mode["chunk_bytes"],
            if mode["multi_buffer"] == true { ", multi-buffer" } else { "" }
        );
    }
    host_losses(status, &mut text);
    if !items(&capture["queues"]).is_empty() {
        queues(capture, &mut text);
    }
    for feed in items(&capture["feeds"]) {
        self::feed(feed, &mut text);
        feed_notes(status, feed, items(&feed["groups"]), &mut text);
    }
    for store in items(&status["stores"]) {
        self::store(store, &mut text);
    }
    if !items(&capture["queues"]).is_empty() || (status["ring"].is_null() && status["ledger"].is_null()) {
        conservation(capture, |_| true, &mut text);
    }
    rings(&status["ring"], &mut text);
    for (ring, line) in lines::reader_lags(status) {
        let _ = writeln!(text, "ring {ring}: {line}");
    }
    ledger(&status["ledger"], &mut text);
    let clock = lines::clock(status).map(|(line, _)| line);
    for line in [lines::process(status), clock].into_iter().flatten() {
        let _ = writeln!(text, "{line}");
    }
    damage(capture, &mut text);
    text
}

pub(super) fn host_losses(status: &Value, text: &mut String) {
    let capture = &status["capture"];
    for loss in items(&capture["lost_here"]) {
        let _ = writeln!(text, "lost on this host: {}", word(&loss["line"]));
    }
}

/// The lines below a feed: a table of `groups`, its requests, and its findings.
pub(super) fn feed_notes<'a>(
    status: &Value,
    feed: &Value,
    groups: impl IntoIterator<Item = &'a Value>,
    text: &mut String,
) {
    let capture = &status["capture"];
    for line in super::overview::text::groups(&Vec::from_iter(groups)) {
        let _ = writeln!(text, "  {}", line.text);
    }
    for requests in items(&status["recover"]).iter().filter(|requests| requests["feed"] == feed["feed"]) {
        recover(requests, text);
    }
    for finding in items(&feed["findings"]) {
        let _ = writeln!(text, "  {}", word(&finding["line"]));
    }
    if items(&capture["lost_here"]).iter().any(|loss| items(&loss["feeds"]).contains(&feed["feed"])) {
        text.push_str("  this host lost frames (see above): that can explain the losses of the same time\n");
    }
}

pub(super) fn damage(capture: &Value, text: &mut String) {
    for line in items(&capture["damage"]) {
        let _ = writeln!(text, "damage: {}", word(line));
    }
}

pub(super) fn health_state(health: &Value) -> String {
    format!(
        "{}, {}",
        if health["healthy"] == true { "healthy" } else { "UNHEALTHY" },
        if health["ready"] == true { "ready" } else { "not ready" }
    )
}

/// Whether it is healthy, and a line for each reason.
pub fn health(status: &Value) -> String {
    let health = &status["health"];
    if health.is_null() {
        return String::new();
    }
    let mut text = health_state(health) + "\n";
    for reason in items(&health["reasons"]) {
        let count = reason["count"].as_u64().map_or(String::new(), |count| format!(" ({count} since it began)"));
        let seconds = reason["for_seconds"].as_f64().unwrap_or(0.0) as u64;
        let (label, what) = (word(&reason["reason"]), word(&reason["what"]));
        let _ = writeln!(text, "  {label}: {what}{count}, for {seconds} s");
    }
    text
}

fn ledger(ledger: &Value, text: &mut String) {
    if ledger.is_null() {
        return;
    }
    ledger_totals(ledger, text);
    let _ = writeln!(text, "  {}", lines::subscriber_lag(ledger));
    if let Some(bounds) = lines::ledger_bounds(ledger) {
        let _ = writeln!(text, "  {bounds}");
    }
}

pub(super) fn ledger_totals(ledger: &Value, text: &mut String) {
    if ledger.is_null() {
        return;
    }
    let sum = |keys: &[&str]| keys.iter().map(|key| number(&ledger[*key])).sum::<u64>();
    let _ = writeln!(
        text,
        "ledger: {} on {}, run {}, {}; ledgers {} to {} stored, durable up to {}, {} published",
        word(&ledger["source"]),
        ledger["address"].as_str().unwrap_or("no address yet"),
        word(&ledger["run"]),
        ledger["ended"].as_str().unwrap_or("running"),
        number(&ledger["oldest"]),
        number(&ledger["latest"]),
        number(&ledger["durable"]),
        number(&ledger["ledgers"])
    );
    let _ = writeln!(
        text,
        "  {} subscribers ({} live), {} bytes sent, {} too slow for live ledgers, {} writes failed, {} ledgers lost{}",
        number(&ledger["subscribers"]),
        number(&ledger["live"]),
        number(&ledger["sent_bytes"]),
        sum(&["live_abandons", "write_timeouts"]),
        sum(&["no_space", "disk_failed"]),
        sum(&["unwritten_dropped", "lost_ledgers"]),
        match ledger["relay"]["connected"].as_u64() {
            Some(0) => "; THE UPSTREAM SERVER IS NOT CONNECTED",
            _ => "",
        }
    );
}

pub(super) fn rings(ring: &Value, text: &mut String) {
    for mirror in items(&ring["mirror"]) {
        let _ = writeln!(
            text,
            "mirror {}: {} -> {}, {}, next {}, lag {}, {} records, {} gaps of {} records, {} naks, {} repaired{}",
            word(&mirror["name"]),
            word(&mirror["source"]),
            word(&mirror["ring"]),
            if mirror["live"] == true { word(&mirror["transport"]) } else { "not connected" },
            mirror["next"],
            mirror["lag"],
            mirror["records"],
            mirror["gaps"],
            mirror["gap_records"],
            mirror["naks"],
            mirror["repaired_records"],
            match (mirror["silent"] == true, mirror["producer_gone"] == true) {
                (true, _) => "; SOURCE SILENT",
                (false, true) => "; ITS PRODUCER HAS STOPPED OR IS STUCK",
                (false, false) => "",
            }
        );
    }
    for serve in items(&ring["serve"]) {
        let _ = writeln!(
            text,
            "serve {}: {} on {}, head {}, {} connections, {} records by datagram in {}, {} by TCP, {} naks, {} repaired, {} gaps{}",
            word(&serve["name"]),
            word(&serve["ring"]),
            word(&serve["address"]),
            serve["head"],
            serve["connections"],
            serve["datagram_records"],
            serve["datagrams"],
            serve["stream_records"],
            serve["naks"],
            serve["repaired_records"],
            serve["gaps"],
            match (serve["attached"] == true, serve["producer_alive"] == true) {
                (false, _) => "; NO RING",
                (true, false) => "; PRODUCER STOPPED OR STUCK",
                (true, true) => "",
            }
        );
    }
}

fn queues(capture: &Value, text: &mut String) {
    let _ = writeln!(
        text,
        "{:<22} {:>5} {:>11} {:>11} {:>10} {:>9} {:>9} {:>10} {:>9}",
        "source", "queue", "received", "packets", "heartbeats", "raw-only", "link full", "rx dropped", "ring full"
    );
    for queue in items(&capture["queues"]) {
        let _ = writeln!(
            text,
            "{:<22} {:>5} {:>11} {:>11} {:>10} {:>9} {:>9} {:>10} {:>9}",
            word(&queue["source"]),
            number(&queue["queue"]),
            number(&queue["received"]),
            number(&queue["data_segments"]),
            number(&queue["heartbeats"]),
            raw_only(queue),
            number(&queue["link_full"]),
            number(&queue["rx_dropped"]),
            number(&queue["rx_ring_full"])
        );
        unusual_frames(queue, text);
    }
    for xdp in items(&capture["xdp"]) {
        let _ = writeln!(text, "xdp {} queue {}: {}", word(&xdp["interface"]), xdp["queue"], counts(&xdp["frames"]));
    }
}

fn raw_only(queue: &Value) -> u64 {
    queue["raw_only"].as_object().map_or(0, |raw| raw.values().map(number).sum())
}

/// The frames that are no packets of a feed, or that lack the configured timestamp.
pub(super) fn unusual_frames(queue: &Value, text: &mut String) {
    if raw_only(queue) > 0 {
        let has_bad = number(&queue["raw_only"]["bad_header"]) > 0;
        let note = if has_bad { " (bad_header includes wrong UDP checksums)" } else { "" };
        let _ = writeln!(text, "  raw-only frames are not packets of a feed: {}{note}", counts(&queue["raw_only"]));
    }
    let unstamped = number(&queue["unstamped"]);
    if unstamped > 0 {
        let _ = writeln!(text, "  {unstamped} frames without a timestamp: each got the time at which it was read");
    }
    let [missing, far] = ["trailer_missing", "trailer_far"].map(|key| number(&queue[key]));
    if missing + far > 0 {
        let _ = writeln!(text, "  {missing} frames without the device's time, {far} with an impossible time");
    }
    let software = number(&queue["nic_time_missing"]);
    if software > 0 {
        let _ = writeln!(text, "  {software} frames without the NIC's timestamp: they have the software timestamp");
    }
}

/// Counts by reason, those that are not 0.
fn counts(by_reason: &Value) -> String {
    let counts = by_reason.as_object().into_iter().flatten().filter(|(_, count)| number(count) > 0);
    counts.map(|(reason, count)| format!("{reason} {count}")).collect::<Vec<_>>().join(", ")
}

fn feed(feed: &Value, text: &mut String) {
    let live = |(at, (side, live)): (usize, (&Value, &Value))| match (*live == true, feed["from_files"] == true) {
        _ if feed["sides_ended"][at] == true => format!("{} ended", word(side)),
        (true, _) => format!("{} live", word(side)),
        (false, true) => format!("{} at its end", word(side)),
        (false, false) if feed["expects_packets"] == false => format!("{} closed", word(side)),
        (false, false) => format!("{} SILENT", word(side)),
    };
    let sides: Vec<String> =
        items(&feed["sides"]).iter().zip(items(&feed["sides_live"])).enumerate().map(live).collect();
    let sides = if sides.is_empty() { String::new() } else { format!(": {}", sides.join(", ")) };
    let _ = writeln!(text, "feed {}{sides}", word(&feed["feed"]));
    let cores = items(&feed["parts"]).len();
    for (at, side) in items(&feed["report"]["bursts"]).iter().enumerate() {
        let peaks: Vec<String> = items(&side["peaks"]).iter().filter_map(lines::burst).collect();
        if peaks.is_empty() {
            continue;
        }

        let (letter, whose) = (word(&side["side"]), if cores > 1 { "; on one core" } else { "" });
        let _ = writeln!(text, "  side {letter}: {}{whose}", peaks.join("; "));
        if let (2.., [short, long]) = (cores, items(&feed["bursts_at_most"][at]["peaks"])) {
            let (short, long) = (counted(number(&short["packets"]), "packet"), number(&long["packets"]));
            let _ = writeln!(text, "  side {letter}, all {cores} cores: at most {short} in 100 µs, and {long} in 1 ms");
        }
    }
    let streams = items(&feed["report"]["streams"]);
    if streams.len() > STREAMS_SHOWN {
        many_streams(streams, text);
        return delays(streams, text);
    }
    let mut streams = Vec::from_iter(streams);
    streams.sort_by_key(|stream| is_replaced(stream));
    for stream in streams {
        let _ = writeln!(
            text,
            "  {} (run {}): {}, {} lost on every side{} in {}, {}, {}, {} late",
            word(&stream["stream"]),
            stream["run"],
            counted(number(&stream["unique"]), "message"),
            lost_on_every_side(stream),
            not_running(number(&stream["not_running"])),
            counted(items(&stream["gaps"]).len() as u64, "gap"),
            counted(number(&stream["duplicate"]), "duplicate"),
            counted(number(&stream["late_fill"]), "late fill"),
            stream["late"]
        );
        if let Some(groups) = groups_of(stream) {
            let _ = writeln!(text, "    groups: {groups}");
        }
        for side in items(&stream["sides"]) {
            if side["side"] == "recover" {
                let _ = writeln!(text, "    recover: {} arrived first", side["wins"]);
                continue;
            }
            let latency = &side["capture_minus_send"];
            let _ = writeln!(
                text,
                "    side {}: {} lost, {} of them recovered, {} reordered, {} arrived first; capture - send {}",
                word(&side["side"]),
                side["lost"],
                side["recovered"],
                side["reordered"],
                side["wins"],
                summary(latency)
            );
        }
        let _ = writeln!(
            text,
            "    A before B by {}; send - message {}",
            summary(&stream["lead_a_over_b"]),
            summary(&stream["send_minus_message"])
        );
    }
}

fn groups_of(stream: &Value) -> Option<String> {
    addresses(stream).map(String::from).reduce(|all, next| format!("{all}, {next}"))
}

fn not_running(messages: u64) -> String {
    if messages == 0 { String::new() } else { format!(" and {messages} not captured while sluice was stopped") }
}

/// The requests of a feed for lost messages.
fn recover(requests: &Value, text: &mut String) {
    let [sent, messages, unanswered, not_asked, unrequested] =
        ["requests", "messages", "unanswered", "not_asked", "unrequested"].map(|key| number(&requests[key]));
    let round_trip = requests["round_trip_ns"].as_i64().map(|ns| format!("; round trip {}", nanos(ns)));
    let _ = writeln!(
        text,
        "  recover: {}, {} received, {unanswered} unanswered, {not_asked} not asked for, {unrequested} unrequested and left out{}",
        counted(sent, "request"),
        sluice_base::units::counted(messages, "message"),
        round_trip.unwrap_or_default()
    );
}

/// Most streams with a line of their own. If there are more, those with the most lost messages have one.
const STREAMS_SHOWN: usize = 12;

/// One line for all streams, and one for each that lost most.
fn many_streams(streams: &[Value], text: &mut String) {
    let sum = |what: &str| streams.iter().map(|stream| number(&stream[what])).sum::<u64>();
    let of_sides =
        |stream: &Value| items(&stream["sides"]).iter().map(|side| number(&side["lost"])).collect::<Vec<u64>>();
    let mut most: Vec<&Value> =
        streams.iter().filter(|stream| lost_on_every_side(stream) + of_sides(stream).iter().sum::<u64>() > 0).collect();
    let _ = writeln!(
        text,
        "  {} streams: {}, {} lost on every side{}; {} lost nothing on any side (--json lists all)",
        streams.len(),
        counted(sum("unique") + sum("late_fill"), "message"),
        streams.iter().map(lost_on_every_side).sum::<u64>(),
        not_running(sum("not_running")),
        counted((streams.len() - most.len()) as u64, "stream")
    );
    most.sort_by_key(|stream| std::cmp::Reverse((lost_on_every_side(stream), of_sides(stream).iter().sum::<u64>())));
    most.sort_by_key(|stream| is_replaced(stream));
    for stream in most.into_iter().take(STREAMS_SHOWN) {
        let sides = of_sides(stream).iter().map(u64::to_string).collect::<Vec<_>>().join(" / ");
        let (name, run, gap) = (word(&stream["stream"]), &stream["run"], lost_on_every_side(stream));
        let groups = groups_of(stream).map_or(String::new(), |groups| format!("; groups: {groups}"));
        let _ = writeln!(text, "  {name} (run {run}): {gap} lost on every side; on each side {sides}{groups}");
    }
}

/// One row for the current stream of each channel.
fn delays(streams: &[Value], text: &mut String) {
    let current = || streams.iter().filter(|stream| !is_replaced(stream) && stream["closed"] != true);
    let width = current().map(|stream| word(&stream["stream"]).len()).max().unwrap_or(0);
    let mut write_row = |name: &str, cells: [String; 6], groups: &str| {
        let _ = writeln!(text, "  {name:<width$}{}  {groups}", cells.map(|cell| format!(" {cell:>13}")).concat());
    };

    let heads = ["A leads now", "A leads, p50", "A latency p50", "p99", "B latency p50", "p99"];
    write_row("stream", heads.map(String::from), "groups");
    for stream in current() {
        let shown = |ns: &Value| ns.as_i64().map_or("–".into(), bucketed);
        let percentile = |of: &Value, key| shown(if number(&of["samples"]) > 0 { &of[key] } else { &Value::Null });
        let [a, b] = [0, 1].map(|side| &stream["sides"][side]["capture_minus_send"]);
        let cells = [
            shown(&stream["recent_lead"]["mean_ns"]),
            percentile(&stream["lead_a_over_b"], "p50_ns"),
            percentile(a, "p50_ns"),
            percentile(a, "p99_ns"),
            percentile(b, "p50_ns"),
            percentile(b, "p99_ns"),
        ];
        write_row(word(&stream["stream"]), cells, &groups_of(stream).unwrap_or_default());
    }
}

/// A histogram's summary: median, 99th percentile and extremes.
fn summary(value: &Value) -> String {
    if number(&value["samples"]) == 0 {
        return "(no samples)".into();
    }
    let part = |name: &str, shown: fn(i64) -> String| value[name].as_i64().map_or("?".into(), shown);
    let [p50, p99] = ["p50_ns", "p99_ns"].map(|name| part(name, bucketed));
    let [min, max] = ["min_ns", "max_ns"].map(|name| part(name, nanos));
    format!("p50 {p50}, p99 {p99}, min {min}, max {max}")
}

fn store(store: &Value, text: &mut String) {
    let _ = writeln!(
        text,
        "store {}: {} records stored, {} lost, {} in flight, {} bytes written, {} segments sealed, durable up to record {}",
        word(&store["store"]),
        store["stored"],
        store["lost"],
        store["in_flight"],
        store["written_bytes"],
        store["sealed_segments"],
        store["durable_arrival"]
    );
    let marks = ["stored_marks", "lost_marks"].map(|name| store[name].as_u64().unwrap_or(0));
    if marks != [0, 0] {
        let _ = writeln!(text, "  also event records (gaps, beginnings, ends): {} stored, {} lost", marks[0], marks[1]);
    }
    for line in [lines::kept(store), lines::store_bounds(store)].into_iter().flatten() {
        let _ = writeln!(text, "  {line}");
    }
    for destination in items(&store["destinations"]) {
        let _ = writeln!(text, "  {}", lines::destination(destination));
    }
    store_losses(store, text);
}

pub(super) fn store_losses(store: &Value, text: &mut String) {
    for loss in items(&store["losses"]) {
        let _ = writeln!(
            text,
            "  lost ({}): {} {}..{}",
            word(&loss["cause"]),
            word(&loss["stream"]),
            loss["first"],
            loss["last"]
        );
    }
}

pub(super) fn conservation(capture: &Value, is_shown: fn(&Value) -> bool, text: &mut String) {
    text.push_str("message balance (each difference must be 0 when no message is on its way)\n");
    for identity in items(&capture["conservation"]).iter().filter(|identity| is_shown(identity)) {
        let left = &identity["left"];
        let term = |term: &Value| format!("{} {}", word(&term[0]).replace("data_segments", "packets"), term[1]);
        let right: Vec<String> = items(&identity["right"]).iter().map(term).collect();
        let _ = writeln!(
            text,
            "  {}: {} {} = {} | difference {}",
            word(&identity["of"]),
            word(&left[0]),
            left[1],
            right.join(" + "),
            identity["residue"]
        );
    }
    let _ = writeln!(text, "  difference in total: {}", capture["residue"]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_without_a_timestamp_are_shown_where_there_are_any() {
        let text = |unstamped: u64| {
            status(
                &serde_json::json!({"capture": {"queues": [{"source": "eth1", "queue": 0, "unstamped": unstamped}]}}),
            )
        };
        let device = serde_json::json!({"source": "eth1", "queue": 0, "trailer_missing": 3, "trailer_far": 4});
        let device = status(&serde_json::json!({"capture": {"queues": [device]}}));
        assert!(device.contains("\n  3 frames without the device's time, 4 with an impossible time\n"), "{device}");
        assert!(text(7).contains("\n  7 frames without a timestamp: "), "{}", text(7));
        assert!(!text(0).contains("timestamp"), "{}", text(0));
    }

    #[test]
    fn bounds_lags_and_the_process_are_shown() {
        let message = status(&serde_json::json!({
            "stores": [{"store": "main", "kept_bytes": 3 << 20, "bounds": {"bytes_max": 64 << 20}}],
            "ring": {"published": [{"ring": "/r", "readers": 1, "slowest_reader_lag": 4}]},
            "ledger": {"p99_lag": 3, "bounds": {"ledgers_max": 40}},
            "process": {"pid": 7, "user_id": 998, "clock": {"steps": 1, "last_step_seconds": 2.5}},
        }));
        for part in [
            "\n  limits: retain 64 MiB, retain_age none, free_min none\n",
            "\n  0 segments stored, 3 MiB on the disk;",
            "\nring /r: 1 registered readers, the slowest 4 records behind\n",
            "\n  lag of subscribers, at least: median 0, p99 3, slowest 0 ledgers\n",
            "\n  limits: retention 40, retention_bytes none, retention_age none\n",
            "\nprocess 7 of user 998, ",
            "stepped 1 time, last by 2.5 s\n",
        ] {
            assert!(message.contains(part), "{part:?} is not in\n{message}");
        }
    }
}
