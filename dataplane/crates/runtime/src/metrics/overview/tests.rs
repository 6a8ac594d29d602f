use serde_json::{Value, json};

use super::*;
use crate::metrics::before_start::BeforeStart;
use crate::metrics::loss::{DayStart, Loss, LossBook, LossKind};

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
    with_losses(changes, &[])
}

fn with_losses(changes: &[(&str, Value)], losses: &[Dated]) -> Value {
    let mut status = healthy();
    for (path, value) in changes {
        let place = path.split('/').fold(&mut status, |at, key| match key.parse::<usize>() {
            Ok(index) => &mut at[index],
            Err(_) => &mut at[key],
        });
        *place = value.clone();
    }
    of(&status, losses, NOW_NS)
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
fn the_result_of_a_reload_hides_no_other_warning() {
    let reason = |label: &str, what: &str| json!({"reason": label, "level": "shown", "what": what});
    let (reload, silent) = (reason("reload_refused", "the file is wrong"), reason("side_silent", "B is silent"));
    assert_eq!(overview(&[("health/reasons", json!([reload]))])["verdict"], "the file is wrong.");

    let both = overview(&[("health/reasons", json!([reload, silent]))]);
    assert_eq!((&both["verdict"], &both["notes"][0]["state"]), (&json!("B is silent."), &json!("the file is wrong")));
}

#[test]
fn the_losses_of_earlier_days_are_only_listed() {
    let kinds = [LossKind::MirrorGap, LossKind::ServedGap, LossKind::ReaderLapped];
    let losses = Vec::from(kinds.map(|kind| Loss::new(kind, "x", 4)));
    let ring = json!({
        "mirror": [{"name": "x", "live": true, "gap_records": 4}], "serve": [{"name": "x", "attached": true, "gaps": 4}],
        "readers": [{"name": "x", "running": false, "lost_at_least": 4}],
    });
    let days = [DayStart { feed: "deep".into(), after_ns: Some(0) }];
    let overview = with_losses(&[("ring", ring)], &LossBook::default().update(losses, &days, 0, ago(86_400)));
    assert_eq!(
        overview["verdict"],
        format!("Nothing is lost on this host today, and nothing is wrong. {SOURCE_LOSSES}")
    );
    let earlier = items(&overview["answers"]).last().expect("there are answers");
    assert_eq!(
        text::state(&earlier["rows"][0]),
        "4 records missing (before this trading day, last at 2024-03-14 13:30:00 UTC)"
    );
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
    let lost = |last| {
        let loss = Loss { times: Some((ago(900), ago(last))), ..Loss::new(LossKind::NotStored, "main", 9) };
        LossBook::default().update(vec![loss], &[], 0, NOW_NS)
    };
    let now = with_losses(&[], &lost(4));
    assert_eq!((word(&now["level"]), word(&now["verdict"])), ("bad", "Losing data: store main: 9 records not stored."));
    assert_eq!(now["answers"][0]["rows"][0]["detail"], "since 13:15:00 UTC, last 4 s ago");
    let old = lost(600);
    let later = with_losses(&[], &old);
    assert_eq!(
        (word(&later["level"]), word(&later["verdict"])),
        ("warn", "Data was lost: store main: 9 records not stored.")
    );
    let worse = with_losses(&[("capture/feeds/0/sides_live", json!([false, false]))], &old);
    assert_eq!(worse["verdict"], "deep side A: silent (and 1 more). Data was lost: store main: 9 records not stored.");
    let one_side = with_losses(&[("capture/feeds/0/sides_live", json!([true, false]))], &old);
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
    let command = r"sluice store query '/it'\''s' --stream 'mold/A B/r0' --sequence 45..64 --partial";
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
    let weak = "deep side B: live, but missing 60.0 % of the messages of the last 60 s.";
    for (path, value, level, verdict) in [
        ("capture/feeds/0/last_minute", json!([{}, {"lost": 600, "messages": 1_000, "seconds": 60}]), "warn", weak),
        ("capture/feeds/0/report/streams/0/sides/1/lost", json!(600), "good", "Nothing is lost, and nothing is wrong."),
        (
            "stores/0",
            json!({"store": "s", "total_bytes": 9, "free_bytes": 0}),
            "bad",
            "store s: the disk has no free space.",
        ),
        ("ledger", ledger(10_000, 0), "bad", "ledger archive: the disk is full in about 30 s."),
        ("ledger", ledger(120, 0), "good", "Nothing is lost, and nothing is wrong."),
        ("ledger", ledger(120, 15), "warn", "subscribers: 1 connected, one is at least 15 ledgers behind."),
    ] {
        let overview = overview(&[(path, value)]);
        assert_eq!((word(&overview["level"]), word(&overview["verdict"])), (level, verdict));
    }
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

#[test]
fn no_plain_no_stands_beside_a_loss_or_a_doubt() {
    let unread =
        json!([BeforeStart { store: "main".into(), unknown: Some("no disk".into()), ..BeforeStart::default() }]);
    for (path, value, level, answer) in [
        ("before_start", unread, "warn", "store main: losses before the last start are not known: no disk."),
        ("stores/0/destinations", json!([{"lost_segments": 1}]), "warn", "An archive has lost segments"),
        ("ring/mirror", json!([{"live": true}]), "good", "Not on this host."),
    ] {
        let overview = overview(&[(path, value)]);
        assert_eq!(overview["level"], level, "{path}");
        assert!(word(&overview["answers"][0]["answer"]).starts_with(answer), "{overview}");
    }
}

#[test]
fn a_ledger_source_shows_its_age_and_warns_of_an_unusual_pause() {
    for (age, pause, level) in [(9.0, 0.5, "good"), (10.0, 0.5, "warn"), (14.0, 5.0, "good"), (15.0, 5.0, "warn")] {
        let ledger = json!({"source": "follow", "latest": 7, "latest_age_seconds": age, "latest_pause_seconds": pause});
        let overview = overview(&[("capture", Value::Null), ("ledger", ledger)]);
        let row = &overview["answers"][1]["rows"][0];
        assert_eq!(
            (word(&row["level"]), word(&row["detail"])),
            (level, &*format!("follow, latest ledger 7, {age} s ago"))
        );
    }
}
