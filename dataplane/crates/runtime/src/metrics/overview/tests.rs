use serde_json::{Value, json};

use super::*;

/// 2024-03-15T13:30:00Z.
const NOW_NS: i64 = 1_710_509_400 * NANOS_PER_SECOND;

fn ago(seconds: i64) -> i64 {
    NOW_NS - seconds * NANOS_PER_SECOND
}

fn healthy() -> Value {
    let stream = json!({
        "stream": "mold/A B/r0", "unique": 1_000, "gap": 0, "gaps": [], "lead_a_over_b": {"p50_ns": -12_000, "samples": 9},
        "sides": [{"wins": 100, "lost": 3}, {"wins": 900, "lost": 0}],
    });
    json!({
        "appliance": {"uptime_seconds": 100}, "health": {"reasons": [], "grown": []},
        "capture": {"feeds": [
            {"feed": "deep", "store": "main", "sides": ["A", "B"], "sides_live": [true, true], "report": {"streams": [stream]}},
        ]},
        "stores": [{"store": "main", "path": "/it's", "written_bytes": 100_000, "free_bytes": 1_000_000_000, "bounds": {}}],
    })
}

/// The overview after these changes of the healthy status.
fn overview(changes: &[(&str, Value)]) -> Value {
    let mut status = healthy();
    for (path, value) in changes {
        let place = path.split('/').fold(&mut status, |at, key| match key.parse::<usize>() {
            Ok(index) => &mut at[index],
            Err(_) => &mut at[key],
        });
        *place = value.clone();
    }
    of(&status, NOW_NS)
}

#[test]
fn a_healthy_feed_has_only_the_answers_of_its_jobs() {
    let overview = overview(&[]);
    assert_eq!(
        (&overview["level"], &overview["verdict"]),
        (&json!("good"), &json!("Nothing is lost, and nothing is wrong."))
    );
    let answers: Vec<&str> = items(&overview["answers"]).iter().map(|answer| word(&answer["answer"])).collect();
    let disk = "store main: has space for about 11 days.";
    assert_eq!(answers, ["No, nothing since the start.", "Both sides are live. B leads A by 12.0 µs.", disk]);
    assert_eq!(overview["answers"][1]["rows"][0]["detail"], "delivered 10.0 % first, 3 messages missing");
}

#[test]
fn every_kind_of_loss_is_the_verdict() {
    for (path, value, words) in [
        ("capture/feeds/0/report/streams/0/gap", json!(67), "feed deep: 67 messages lost on every side"),
        ("capture/feeds/0/lost_copy_pool", json!(1), "1 message lost before the store"),
        ("capture/feeds/0/publish_refused", json!(2), "refused by the ring"),
        ("capture/feeds/0/lost_raw", json!(2), "2 raw frames"),
        ("capture/feeds/0/lost_unplaced", json!(2), "2 unplaced packets"),
        ("capture/feeds/0/findings", json!([{"unknown_loss": true}]), "an unknown number"),
        ("capture/feeds/0/findings", json!([{"fault": true}]), "may be missing"),
        ("capture/lost_here", json!([{"source": "eth1", "queue": 0, "frames": 5}]), "eth1 queue 0: 5 frames dropped"),
        ("capture/lost_here", json!([{"source": "eth1", "side": "B"}]), "all frames of side B"),
        ("capture/damage", json!(["a.pcap"]), "damaged in 1 place"),
        ("stores/0/lost", json!(1_200), "store main: 1,200 records not stored"),
        ("stores/0/deleted_open_segments", json!(1), "1 open segment deleted by another program"),
        ("ledger", json!({"no_space": 2}), "2 writes failed on a full disk"),
        ("capture/feeds/0", json!({"feed": "deep", "first_gap_ns": ago(5)}), "feed deep: messages lost on every side"),
        ("stores/0/lost_marks", json!(2), "2 event records not stored"),
        ("stores/0/failed_syncs", json!(1), "1 disk operation failed"),
        ("stores/0/destinations", json!([{"destination": "upload", "missed_segments": 1}]), "deleted before upload"),
        ("ring/mirror", json!([{"name": "m", "live": true, "gap_records": 4}]), "mirror m: 4 records missing"),
        ("ring/serve", json!([{"name": "out", "attached": true, "gaps": 2}]), "Losing data: ring server out: 2 gaps"),
        ("ring/readers", json!([{"name": "risk", "lost_at_least": 6}]), "reader \"risk\": at least 6 records"),
        ("ledger", json!({"lost_ledgers": 2}), "2 ledgers lost"),
        ("ledger", json!({"missing_ledgers": 6, "gaps": [{"first": 21, "last": 26}]}), "6 ledgers missing"),
    ] {
        let overview = overview(&[(path, value)]);
        assert!(overview["level"] != "good" && word(&overview["verdict"]).contains(words), "{path}: {overview}");
        let row = &overview["answers"][0]["rows"][0];
        assert!(row["cause"].is_string() && row["next_step"].is_string(), "{path}: {row}");
    }
}

#[test]
fn the_cause_of_a_gap_follows_the_counters() {
    for (path, value, cause, anchor) in [
        ("capture/damage", json!([]), "the network or the venue", "lost-on-every-side"),
        (
            "capture/lost_here",
            json!([{"frames": 0, "feeds": ["other"]}]),
            "the network or the venue",
            "lost-on-every-side",
        ),
        ("capture/lost_here", json!([{"frames": 5, "feeds": ["deep"]}]), "probably this host", "lost-on-this-host"),
        ("capture/feeds/0/findings", json!([{"reason": "checksum"}]), "could not place", "unplaced-packets"),
        ("capture/feeds/0/sides_live", json!([true, false]), "a side is silent", "no-packets"),
        ("capture/feeds/0/from_files", json!(true), "no input file", "lost-on-every-side"),
    ] {
        let overview = overview(&[("capture/feeds/0/report/streams/0/gap", json!(67)), (path, value)]);
        let row = &overview["answers"][0]["rows"][0];
        assert!(word(&row["cause"]).contains(cause), "{path}: {row}");
        assert_eq!(word(&row["manual"]), format!("docs/troubleshoot.md#{anchor}"));
    }
}

#[test]
fn a_health_reason_is_shown_once() {
    let reason = |label, what| json!({"reason": label, "level": "unhealthy", "what": what, "for_seconds": 5.5});
    let reasons = json!([reason("core_slow", "a"), reason("store_losing", "bb"), reason("ring_missing", "cc")]);
    let overview = overview(&[("health/reasons", reasons)]);
    assert_eq!(overview["verdict"], "a.");
    assert_eq!(Vec::from_iter(items(&overview["notes"]).iter().map(text::state)), ["cc (for 5 s)"]);
}

#[test]
fn an_old_loss_stays_in_the_verdict_with_its_times() {
    let grown =
        |last| json!([{"reason": "store_losing", "subject": "main", "first_ns": ago(900), "last_ns": ago(last)}]);
    let now = overview(&[("stores/0/lost", json!(9)), ("health/grown", grown(4))]);
    assert_eq!((word(&now["level"]), word(&now["verdict"])), ("bad", "Losing data: store main: 9 records not stored."));
    assert_eq!(now["answers"][0]["rows"][0]["detail"], "since 13:15:00 UTC, last 4 s ago");
    let old = [("stores/0/lost", json!(9)), ("health/grown", grown(600))];
    let later = overview(&old);
    assert_eq!(
        (word(&later["level"]), word(&later["verdict"])),
        ("warn", "Data was lost: store main: 9 records not stored.")
    );
    let worse = overview(&[&old[..], &[("capture/feeds/0/sides_live", json!([false, false]))]].concat());
    assert_eq!(worse["verdict"], "deep side A: silent (and 1 more). Data was lost: store main: 9 records not stored.");
    let one_side = overview(&[&old[..], &[("capture/feeds/0/sides_live", json!([true, false]))]].concat());
    assert_eq!(one_side["verdict"], "Data was lost: store main: 9 records not stored. deep side B: silent.");
}

#[test]
fn a_gap_has_a_link_and_a_command_until_it_is_filled() {
    let gap = |first, last, age| json!({"stream": "mold/A B/r0", "first": first, "last": last, "time_ns": ago(age)});
    let mut changes = vec![
        ("capture/feeds/0/last_gaps", json!([gap(50, 59, 1), gap(20, 20, 2)])),
        ("capture/feeds/0/report/streams/0/gaps", json!([[50, 52], [58, 59]])),
        ("capture/feeds/0/report/streams/0/groups", json!(["239.1.1.1:5000", null])),
    ];
    let command = r"sluice store query '/it'\''s' --stream 'mold/A B/r0' --sequence 45..64";
    let expected = json!({
        "feed": "deep", "stream": "mold/A B/r0", "first": 50, "last": 59, "messages": 5,
        "time": "2024-03-15T13:29:59.000000000Z", "search": null, "command": command, "groups": ["239.1.1.1:5000", null],
    });
    assert_eq!(overview(&changes)["gaps"], json!([expected]));
    changes.push(("stores/0/search", json!("http://h:1/")));
    assert_eq!(overview(&changes)["gaps"][0]["search"], "http://h:1/?stream=mold/A%20B/r0&sequence=45..64");
}

#[test]
fn the_disk_lasts_until_the_first_limit() {
    // The store writes 1,000 bytes a second.
    for (free, bounds, level, state) in [
        (7_200_000, json!({}), "warn", "the disk is full in about 2 h"),
        (600_000, json!({"bytes_max": 900_000}), "bad", "the disk is full in about 10 min"),
        (600_000, json!({"bytes_max": 300_000}), "good", "does not fill the disk; keeps about 5 min"),
        (
            600_000,
            json!({"bytes_max": 300_000, "age_seconds_max": 60.0}),
            "good",
            "does not fill the disk; keeps about 60 s",
        ),
        (600_000, json!({"free_bytes_min": 420_000}), "good", "stops at free_min; keeps about 3 min"),
    ] {
        let overview = overview(&[("stores/0/free_bytes", json!(free)), ("stores/0/bounds", bounds)]);
        let row = &overview["answers"][2]["rows"][0];
        assert_eq!((word(&row["level"]), word(&row["state"]), word(&overview["level"])), (level, state, level));
    }
}

#[test]
fn a_weak_side_a_late_subscriber_and_a_filling_disk_are_not_good() {
    // 100 ledgers of 200,000 bytes in 100 s.
    let ledger = |ledgers_max: u64, lag: u64| {
        json!({
            "written": 100, "written_bytes": 20_000_000, "oldest": 1, "latest": 100, "free_bytes": 6_000_000,
            "bounds": {"ledgers_max": ledgers_max}, "subscribers": 1, "slowest_lag": lag,
        })
    };
    let weak = "deep side B: live, but missing 60.0 % of the messages.";
    for (path, value, level, verdict) in [
        ("capture/feeds/0/report/streams/0/sides/1/lost", json!(600), "warn", weak),
        ("capture/feeds/0/report/streams/0/sides/1/lost", json!(60), "good", "Nothing is lost, and nothing is wrong."),
        (
            "stores/0",
            json!({"store": "s", "total_bytes": 9, "free_bytes": 0}),
            "bad",
            "store s: the disk has no free space.",
        ),
        ("ledger", ledger(10_000, 0), "bad", "ledger archive: the disk is full in about 30 s."),
        ("ledger", ledger(120, 0), "good", "Nothing is lost, and nothing is wrong."),
        ("ledger", ledger(120, 15), "warn", "subscribers: 1 connected, one is 15 ledgers behind."),
    ] {
        let overview = overview(&[(path, value)]);
        assert_eq!((word(&overview["level"]), word(&overview["verdict"])), (level, verdict));
    }
}

#[test]
fn packets_that_are_refused_now_are_a_present_loss() {
    let overview = overview(&[
        ("capture/feeds/0/findings", json!([{"fault": true, "reason": "limit"}])),
        (
            "health/grown",
            json!([{"reason": "unplaced", "subject": "deep limit", "first_ns": ago(7), "last_ns": ago(0)}]),
        ),
    ]);
    assert_eq!(overview["verdict"], "Losing data: feed deep: messages may be missing.");
}

#[test]
fn a_client_that_takes_no_data_is_not_good_until_an_hour_after_its_end() {
    let slow = |ended_ns: Option<i64>| json!([{"peer": "10.0.0.7:4000", "since_ns": ago(9_000), "ended_ns": ended_ns}]);
    let good = "Nothing is lost, and nothing is wrong.";
    for (mut serve, verdict) in [
        (json!({"slow_clients": slow(None)}), "mirror at 10.0.0.7:4000: takes no data."),
        (
            json!({"slow_clients": slow(Some(ago(3_500)))}),
            "mirror at 10.0.0.7:4000: took no data, and is disconnected.",
        ),
        (json!({"slow_clients": slow(Some(ago(3_700)))}), good),
    ] {
        serve["attached"] = true.into();
        assert_eq!(overview(&[("ring/serve", json!([serve]))])["verdict"], verdict);
    }
}
