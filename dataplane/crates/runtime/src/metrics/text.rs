//! Lines of text that `sluice stat` and `sluice top` share.

use serde_json::Value;
use sluice_base::units::size_text;

use super::fields::{items, number, word};
use crate::metrics::number_text::{ahead_or_behind, grouped, lasting, nanos};
use crate::values::day::instant;

/// The process: its user, version and use of the host.
pub fn process(status: &Value) -> Option<String> {
    let process = &status["process"];
    let pid = process["pid"].as_u64()?;
    let user = match (process["user"].as_str(), process["user_id"].as_u64()) {
        (Some(name), _) => name.to_string(),
        (None, Some(id)) => id.to_string(),
        (None, None) => "–".into(),
    };
    let up = number(&status["appliance"]["uptime_seconds"]);
    Some(format!(
        "process {pid} of user {user}, version {}, up {}; {} resident, {} threads, {} of {} descriptors",
        word(&process["version"]),
        lasting(up),
        size_text(number(&process["resident_bytes"])),
        grouped(number(&process["threads"])),
        grouped(number(&process["descriptors"])),
        grouped(number(&process["descriptors_max"])),
    ))
}

/// The state of the wall clock and of the NICs' clocks, and whether all are synchronised.
pub fn clock(status: &Value) -> Option<(String, bool)> {
    let clock = &status["process"]["clock"];
    clock["steps"].as_u64()?;
    let kept = match clock["synchronized"].as_bool() {
        Some(true) => "synchronised",
        Some(false) => "NOT SYNCHRONISED",
        None => "state unknown (adjtimex is not allowed)",
    };
    let error = |key: &str| clock[key].as_f64().map(|seconds| nanos((seconds * 1e9) as i64));
    // For a clock that is not synchronised, the kernel returns a fixed 16 s (NTP_PHASE_LIMIT in kernel/time/ntp.c).
    let kept_by_someone = clock["synchronized"] == true;
    let off = match (error("estimated_error_seconds"), error("maximum_error_seconds")) {
        (Some(estimated), Some(maximum)) if kept_by_someone => format!(", off by {estimated}, at most {maximum}"),
        (None, Some(maximum)) if kept_by_someone => format!(", error bound {maximum}"),
        _ => String::new(),
    };
    let tai = match clock["tai_offset_known"].as_bool() {
        Some(true) => format!("TAI - UTC {} s", clock["tai_offset_seconds"]),
        _ => "TAI - UTC not set".into(),
    };
    let steps = match number(&clock["steps"]) {
        0 => "never stepped".into(),
        steps => {
            format!("stepped {}, last by {} s", sluice_base::units::counted(steps, "time"), clock["last_step_seconds"])
        }
    };
    let mut line = format!("clock {kept}{off}; {tai}; {steps}");
    let nics = items(&status["nic_clocks"]);
    for nic in nics {
        let distance = ahead_or_behind(nic["distance_ns"].as_i64().unwrap_or(0));
        line += &format!("; {} is {distance} it", word(&nic["interface"]));
    }
    Some((line, kept_by_someone && nics.iter().all(|nic| nic["healthy"] == true)))
}

/// The busiest moment within one window; none before the first packet.
pub fn burst(peak: &Value) -> Option<String> {
    let (packets, at_ns) = (number(&peak["packets"]), peak["messages_at_ns"].as_i64().unwrap_or(0));
    let window = match number(&peak["window_ns"]) / 1_000 {
        micros if micros % 1_000 == 0 => format!("{} ms", micros / 1_000),
        micros => format!("{micros} µs"),
    };
    (packets > 0).then(|| {
        let many = |count: u64, what: &str| format!("{} {what}{}", grouped(count), if count == 1 { "" } else { "s" });
        format!(
            "busiest {window}: {}, {}, {} (at {})",
            many(number(&peak["messages"]), "message"),
            many(packets, "packet"),
            size_text(number(&peak["bytes"])),
            instant(at_ns)
        )
    })
}

/// The stored segments and the disk of a store.
pub fn kept(store: &Value) -> Option<String> {
    let kept = store["kept_bytes"].as_u64()?;
    let size = |key: &str| size_text(number(&store[key]));
    Some(format!(
        "{} segments stored, {} on the disk; {} of {} free; {} deleted by retention",
        grouped(number(&store["kept_segments"])),
        size_text(kept),
        size("free_bytes"),
        size("total_bytes"),
        size("deleted_bytes"),
    ))
}

/// The state of one destination of a store.
pub fn destination(destination: &Value) -> String {
    let get = |key: &str| number(&destination[key]);
    let (kind, target) = (word(&destination["destination"]), word(&destination["target"]));
    let mut line = format!(
        "{kind} ({target}): {} delivered, {} waiting",
        grouped(get("delivered_segments")),
        grouped(get("waiting_segments"))
    );
    if get("waiting_segments") > 0 {
        let (size, first) = (size_text(get("waiting_bytes")), word(&destination["first_waiting"]));
        line += &format!(" ({size} from {first}, the oldest for {})", lasting(get("oldest_waiting_seconds")));
    }
    if get("missed_segments") > 0 {
        line += &format!(", {} damaged or deleted before their delivery", grouped(get("missed_segments")));
    }
    line.extend(archive_losses(destination).map(|losses| format!(", {losses}")));
    if let Some(error) = destination["error"].as_str() {
        line += &format!("; last try: {error}");
    }
    line
}

/// What a destination has lost after the delivery.
pub(super) fn archive_losses(destination: &Value) -> Option<String> {
    let lost = Some(number(&destination["lost_segments"])).filter(|lost| *lost > 0)?;
    let rest = if destination["resending_stopped"] == true { ", some of them twice" } else { "" };
    Some(format!("{} lost by the archive{rest}", grouped(lost)))
}

/// The retention limits of a store, with their names in the configuration.
pub fn store_bounds(store: &Value) -> Option<String> {
    let bounds = &store["bounds"];
    bounds.is_object().then(|| {
        format!(
            "limits: retain {}, retain_age {}, free_min {}",
            size(&bounds["bytes_max"]),
            age(&bounds["age_seconds_max"]),
            size(&bounds["free_bytes_min"])
        )
    })
}

/// The retention limits of the ledgers, with their names in the configuration.
pub fn ledger_bounds(ledger: &Value) -> Option<String> {
    let bounds = &ledger["bounds"];
    bounds.is_object().then(|| {
        format!(
            "limits: retention {}, retention_bytes {}, retention_age {}",
            bounds["ledgers_max"].as_u64().map_or_else(|| "none".into(), grouped),
            size(&bounds["bytes_max"]),
            age(&bounds["age_seconds_max"])
        )
    })
}

fn size(bound: &Value) -> String {
    bound.as_u64().map_or_else(|| "none".into(), size_text)
}

fn age(bound: &Value) -> String {
    bound.as_f64().map_or_else(|| "none".into(), |seconds| lasting(seconds as u64))
}

/// How far the subscribers of the ledgers are behind. A ledger in a socket's buffer counts as delivered, so these are lower bounds.
pub fn subscriber_lag(ledger: &Value) -> String {
    let [median, p99, slowest] = ["median_lag", "p99_lag", "slowest_lag"].map(|key| grouped(number(&ledger[key])));
    format!("lag of subscribers, at least: median {median}, p99 {p99}, slowest {slowest} ledgers")
}

/// How far the registered readers of each ring of this process are behind, where they are known: (ring, line).
pub fn reader_lags(status: &Value) -> Vec<(&str, String)> {
    let rings = items(&status["ring"]["published"]).iter().chain(items(&status["ring"]["mirror"]));
    let line = |ring: &'_ Value| {
        let lag = grouped(ring["slowest_reader_lag"].as_u64()?);
        let readers = number(&ring["readers"]);
        let lag = if readers == 0 { String::new() } else { format!(", the slowest {lag} records behind") };
        Some(format!("{readers} registered readers{lag}"))
    };
    rings.filter_map(|ring| Some((word(&ring["ring"]), line(ring)?))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bounds_are_told_by_their_keys() {
        let store = json!({"bounds": {"bytes_max": 64 << 20, "age_seconds_max": null, "free_bytes_min": 1 << 30}});
        assert_eq!(store_bounds(&store).as_deref(), Some("limits: retain 64 MiB, retain_age none, free_min 1 GiB"));
        let ledger = json!({"bounds": {"ledgers_max": 10_000, "bytes_max": null, "age_seconds_max": 172_800.0}});
        let message = "limits: retention 10,000, retention_bytes none, retention_age 2 days";
        assert_eq!(ledger_bounds(&ledger).as_deref(), Some(message));
        let unlimited = ledger_bounds(&json!({"bounds": {"ledgers_max": null}}));
        assert_eq!(unlimited.as_deref(), Some("limits: retention none, retention_bytes none, retention_age none"));
        assert_eq!((store_bounds(&json!({})), kept(&json!({}))), (None, None), "another version's status");
    }

    #[test]
    fn a_clock_that_cannot_be_read_is_not_called_good() {
        let clock_of = |message: Value| clock(&json!({"process": {"clock": message}}));
        let good = json!({"steps": 0, "synchronized": true, "tai_offset_known": true, "tai_offset_seconds": 37,
            "estimated_error_seconds": 0.000_012, "maximum_error_seconds": 0.25});
        let message = "clock synchronised, off by 12.0 µs, at most 250.0 ms; TAI - UTC 37 s; never stepped";
        assert_eq!(clock_of(good), Some((message.into(), true)));
        let alone = json!({"steps": 0, "synchronized": false, "tai_offset_known": false,
            "estimated_error_seconds": 16.0, "maximum_error_seconds": 16.0});
        let message = "clock NOT SYNCHRONISED; TAI - UTC not set; never stepped";
        assert_eq!(clock_of(alone), Some((message.into(), false)));
        let refused = json!({"steps": 2, "last_step_seconds": -1.5, "synchronized": null, "tai_offset_known": false});
        let message =
            "clock state unknown (adjtimex is not allowed); TAI - UTC not set; stepped 2 times, last by -1.5 s";
        assert_eq!(clock_of(refused), Some((message.into(), false)));
        assert_eq!(clock(&json!({})), None);
    }

    #[test]
    fn lags_are_told_where_they_are_known() {
        let status = json!({"ring": {
            "published": [
                {"ring": "/dev/shm/a", "readers": 2, "slowest_reader_lag": 1_500}, {"ring": "/dev/shm/gone", "readers": null},
            ],
            "mirror": [{"ring": "/dev/shm/b", "readers": 0, "slowest_reader_lag": 0}],
        }});
        let message = [
            ("/dev/shm/a", "2 registered readers, the slowest 1,500 records behind".to_string()),
            ("/dev/shm/b", "0 registered readers".to_string()),
        ];
        assert_eq!(reader_lags(&status), message);
        let ledger = json!({"median_lag": 0, "p99_lag": 3, "slowest_lag": 1_200});
        assert_eq!(subscriber_lag(&ledger), "lag of subscribers, at least: median 0, p99 3, slowest 1,200 ledgers");
    }
}
