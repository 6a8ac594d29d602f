//! The end of `sluice run`: its exit code and its last message, from the last status.
//!
//! A service that was stopped ends with 0, and its last line shows its losses. A run with `--for`, or one that reads only files, ends
//! by itself. If it could not store or deliver everything, it must not look complete.

use std::path::PathBuf;

use serde_json::Value;

use super::Ending;
use crate::appliance::exit::{Exit, Failure, Outcome};
use crate::capture::plan::files_of;
use crate::config::{Config, Record};
use crate::metrics::fields::{counted, items, number, word};
use crate::metrics::number_text::grouped;

/// A feed that reads files.
pub struct FileFeed {
    name: String,
    /// The file of the first side, for the command in the message.
    file: PathBuf,
    /// The feed stores only raw frames, whatever they are.
    only_frames: bool,
}

impl FileFeed {
    /// The feeds that read files, if nothing else runs. Only then does the process end by itself.
    pub fn all(config: &Config) -> Vec<FileFeed> {
        let ring = &config.ring;
        if !config.interfaces.is_empty() || config.ledger.serve.is_some() || !ring.is_empty() {
            return Vec::new();
        }
        let feeds = config.feeds.iter().filter(|feed| feed.is_files());
        let of = |feed: &crate::config::Feed| FileFeed {
            name: feed.name.clone(),
            file: feed.sides.iter().find_map(|side| side.file.clone()).unwrap_or_default(),
            only_frames: feed.record == Record::Raw && feed.store.is_some(),
        };
        feeds.map(of).collect()
    }
}

/// The result of a run. `late` names the workers that did not stop in time.
pub fn outcome(status: &Value, ending: &Ending, late: Vec<String>, files: &[FileFeed]) -> Outcome {
    let lost = losses(status);
    let from_files = !files.is_empty();
    let mut undelivered = undelivered(status);
    // A service that was stopped has not failed. Another failure has the last line.
    let has_failed = matches!(ending, Ending::Fault(_))
        || !late.is_empty()
        || !lost.is_empty() && (from_files || *ending == Ending::Time);
    if has_failed || !from_files && *ending == Ending::Signal {
        undelivered.drain(..).for_each(|line| eprintln!("sluice: {line}"));
    }
    if let Ending::Fault(reason) = ending {
        let lost = if from_files { lost } else { Vec::new() };
        return Err(Failure::host([vec![reason.clone()], late, lost].concat().join("; ")));
    }
    if !late.is_empty() {
        return Err(Failure::host(format!(
            "the shutdown was not complete: {}; data in memory is lost (see in_flight in the status)",
            late.join("; ")
        )));
    }
    let residue = number(&status["capture"]["residue"]);
    if residue != 0 {
        let message = format!(
            "the counters do not match after the shutdown: the difference is {residue}, but must be 0. Messages are missing, and no counter explains them. This is a bug: report it with the status"
        );
        return Err(Failure { message, exit: Exit::Internal });
    }
    if !lost.is_empty() && (from_files || *ending == Ending::Time) {
        return Err(Failure::host(format!("incomplete: {}", lost.join("; "))));
    }
    if !lost.is_empty() {
        // A capture that was stopped has not failed.
        eprintln!("sluice: lost since the start: {}", lost.join("; "));
    }
    let unread = if from_files { unread(status) } else { Vec::new() };
    let ends_by_itself = from_files || *ending == Ending::Time;
    let nothing = files.iter().find_map(|feed| nothing_found(status, feed));
    let mut faults = findings(status, true);
    if !ends_by_itself || nothing.is_some() {
        faults.drain(..).for_each(|line| eprintln!("sluice: {line}"));
    }
    findings(status, false).iter().for_each(|line| eprintln!("sluice: {line}"));
    let incomplete = [unread, damage(status), faults, undelivered].concat();
    if !incomplete.is_empty() {
        return Err(Failure { message: format!("incomplete: {}", incomplete.join("; ")), exit: Exit::Damage });
    }
    match nothing {
        Some(message) => Err(Failure { message, exit: Exit::NothingFound }),
        None => Ok(Exit::Done),
    }
}

/// The lines about unplaced packets and copies that differ: those that point to a `fault`, or the others.
fn findings(status: &Value, fault: bool) -> Vec<String> {
    let of_feed = |feed: &Value| -> Vec<String> {
        let lines = items(&feed["findings"]).iter().filter(|finding| finding["fault"] == fault);
        lines.map(|finding| format!("feed \"{}\": {}", word(&feed["feed"]), word(&finding["line"]))).collect()
    };
    items(&status["capture"]["feeds"]).iter().flat_map(of_feed).collect()
}

/// All losses: how many, why, and what to do.
fn losses(status: &Value) -> Vec<String> {
    let capture = &status["capture"];
    let here = items(&capture["lost_here"]).iter().map(|loss| format!("this host lost {}", word(&loss["line"])));
    let feeds = items(&capture["feeds"]).iter().flat_map(feed_losses);
    let stores = items(&status["stores"]).iter().flat_map(store_losses);
    here.chain(feeds).chain(stores).collect()
}

/// The rows with a number above 0, as text.
fn text(rows: impl IntoIterator<Item = (u64, String)>) -> Vec<String> {
    let rows = rows.into_iter().filter(|(count, _)| *count > 0);
    rows.map(|(count, what)| format!("{} {what}", grouped(count))).collect()
}

fn feed_losses(feed: &Value) -> Vec<String> {
    let name = word(&feed["feed"]);
    let get = |key: &str| number(&feed[key]);
    text([
        (
            get("lost_link_full") + get("lost_raw"),
            format!(
                "records of feed \"{name}\" were not stored, because the link to the store was full: raise link, or give the store its own core"
            ),
        ),
        (
            get("lost_copy_pool"),
            format!("messages of feed \"{name}\" were not stored, because no copy frame was free: raise copy_frames"),
        ),
        (
            get("lost_marks"),
            format!(
                "gap records of feed \"{name}\" were not stored, because the link to the store was full: raise link"
            ),
        ),
        (get("lost_unplaced"), format!("unplaced packets of feed \"{name}\" were not stored: raise unplaced_rate")),
        (
            get("publish_refused"),
            format!(
                "messages of feed \"{name}\" did not reach the ring {}: raise publish_arena, or with publish_core raise link",
                word(&feed["publish"])
            ),
        ),
    ])
}

fn store_losses(store: &Value) -> Vec<String> {
    let (name, path) = (word(&store["store"]), word(&store["path"]));
    let cause = |label: &str| number(&store["lost_by_cause"][label]);
    let records = format!("records are not in store \"{name}\"");
    // Lost marks have no number for each cause.
    let marks = if number(&store["lost"]) == 0 { number(&store["lost_marks"]) } else { 0 };
    text([
        (
            cause("no_space"),
            format!("{records}: the file system of {path} is full: free some space, or set another path"),
        ),
        (cause("disk_slow"), format!("{records}: every block waited for the disk: raise blocks_in_flight")),
        (cause("write_error"), format!("{records}: writes to {path} failed: check the log and the disk")),
        (cause("too_long"), format!("{records}: they are longer than a block: raise block")),
        (
            cause("closed"),
            format!("{records}: it was closed before they arrived: this is a bug, report it with the status"),
        ),
        (
            cause("unregistered"),
            format!("{records}: their stream is unknown: this is a bug, report it with the status"),
        ),
        (marks, format!("marks of gaps, beginnings and ends are not in store \"{name}\": check the log and {path}")),
        (
            number(&store["deleted_open_segments"]),
            format!("open segments of store \"{name}\" were deleted by another program: their records are lost"),
        ),
        (
            number(&store["failed_syncs"]),
            format!("syncs of store \"{name}\" failed: a power failure can destroy the last records"),
        ),
    ])
}

/// The segments that wait for a destination, and those that were damaged or deleted before it received them.
fn undelivered(status: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for store in items(&status["stores"]) {
        for to in items(&store["destinations"]) {
            let name =
                format!("store \"{}\": {} ({})", word(&store["store"]), word(&to["destination"]), word(&to["target"]));
            let (missed, waiting) = (number(&to["missed_segments"]), number(&to["waiting_segments"]));
            if missed > 0 {
                let missed = counted(missed, "segment");
                lines.push(format!("{name} will never get all of {missed}: damaged or deleted before the delivery"));
            }
            if waiting > 0 {
                let why = to["error"].as_str().map_or(String::new(), |error| format!(" (last try: {error})"));
                let (first, waiting) = (word(&to["first_waiting"]), counted(waiting, "segment"));
                lines.push(format!(
                    "{name} is still missing {waiting} from {first}{why}: they wait in the store for the next start"
                ));
            }
        }
    }
    lines
}

/// Files that were not read to their end.
fn unread(status: &Value) -> Vec<String> {
    let queues = items(&status["capture"]["queues"]).iter().filter(|queue| queue["ended"] == false);
    let line = |queue: &Value| {
        let (source, received) = (word(&queue["source"]), grouped(number(&queue["received"])));
        format!("{source}: stopped after {received} frames, before their end")
    };
    queues.map(line).collect()
}

/// Most lines of damage in the message. The status has all.
const DAMAGE_LINES_MAX: usize = 3;

fn damage(status: &Value) -> Vec<String> {
    let lines = items(&status["capture"]["damage"]);
    let mut text: Vec<String> = lines.iter().take(DAMAGE_LINES_MAX).map(|line| word(line).to_string()).collect();
    if lines.len() > DAMAGE_LINES_MAX {
        text.push(format!("and {} more (see damage in the status)", lines.len() - DAMAGE_LINES_MAX));
    }
    text
}

/// The message for a feed whose files have no packet of it.
fn nothing_found(status: &Value, asked: &FileFeed) -> Option<String> {
    let name = &asked.name;
    let feed = items(&status["capture"]["feeds"]).iter().find(|feed| word(&feed["feed"]) == name)?;
    let kept = asked.only_frames && number(&feed["handed_raw"]) > 0;
    if number(&feed["segments"]) > 0 || kept {
        return None;
    }
    let source = files_of(name);
    let queue = items(&status["capture"]["queues"]).iter().find(|queue| word(&queue["source"]) == source)?;
    let received = number(&queue["received"]);
    let file = asked.file.display();
    if received == 0 {
        return Some(format!("feed \"{name}\": {file} has no frame: check the recording"));
    }
    let reasons = queue["raw_only"].as_object().into_iter().flatten();
    let reasons = text(reasons.map(|(reason, count)| (number(count), reason.clone()))).join(", ");
    Some(format!(
        "feed \"{name}\": none of its {} frames is a packet of this feed ({reasons}): compare protocol and groups with the file; \"sluice feed gaps {file}\" shows its feeds",
        grouped(received)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ends(status: &Value, ending: &Ending, files: bool) -> (Exit, String) {
        let file = FileFeed { name: "deep".into(), file: "day.pcap".into(), only_frames: false };
        let files = if files { vec![file] } else { Vec::new() };
        match outcome(status, ending, Vec::new(), &files) {
            Ok(exit) => (exit, String::new()),
            Err(failure) => (failure.exit, failure.message),
        }
    }

    /// A feed whose file was read to its end and has 10 packets of it, with the values of `of`.
    fn status(of: &Value) -> Value {
        let mut status = json!({"capture": {
            "queues": [{"source": "files of deep", "queue": 0, "received": 10, "ended": true}],
            "feeds": [{"feed": "deep", "segments": 10}],
        }});
        merge(&mut status, of);
        status
    }

    fn merge(into: &mut Value, from: &Value) {
        match (into, from) {
            (Value::Object(into), Value::Object(from)) => {
                from.iter().for_each(|(key, value)| merge(into.entry(key).or_insert(Value::Null), value));
            }
            (Value::Array(into), Value::Array(from)) if into.len() == from.len() => {
                into.iter_mut().zip(from).for_each(|(into, from)| merge(into, from));
            }
            (into, from) => *into = from.clone(),
        }
    }

    #[test]
    fn whatever_a_file_loses_is_no_success() {
        let ended = Ending::EndOfInput;
        assert_eq!(ends(&status(&json!({})), &ended, true), (Exit::Done, String::new()));
        let store =
            |cause: &str| json!({"stores": [{"store": "main", "path": "/s", "lost": 7, "lost_by_cause": {cause: 7}}]});
        for (cause, why) in [
            ("no_space", "the file system of /s is full"),
            ("disk_slow", "waited for the disk"),
            ("write_error", "writes to /s failed"),
            ("too_long", "longer than a block"),
            ("closed", "closed before they arrived"),
            ("unregistered", "their stream is unknown"),
        ] {
            let (exit, message) = ends(&status(&store(cause)), &ended, true);
            assert!(
                exit == Exit::Host && message.starts_with("incomplete: 7 records") && message.contains(why),
                "{message}"
            );
        }
        for counter in ["lost_link_full", "lost_copy_pool", "lost_raw", "lost_marks", "publish_refused"] {
            let (exit, message) = ends(&status(&json!({"capture": {"feeds": [{counter: 1_234}]}})), &ended, true);
            assert!(exit == Exit::Host && message.contains("1,234 "), "{counter}: {message}");
        }
        let deleted = json!({"stores": [{"store": "main", "deleted_open_segments": 1}]});
        assert_eq!(ends(&status(&deleted), &ended, true).0, Exit::Host);
        let marks = json!({"stores": [{"store": "main", "path": "/s", "lost": 0, "lost_marks": 2}]});
        assert_eq!(ends(&status(&marks), &ended, true).0, Exit::Host);
        // A live capture that was stopped has not failed.
        let live = json!({"capture": {"lost_here": [{"line": "3 frames on eth1"}]}});
        assert_eq!(ends(&live, &Ending::Signal, false), (Exit::Done, String::new()));
        let incomplete = (Exit::Host, "incomplete: this host lost 3 frames on eth1".into());
        assert_eq!(ends(&live, &Ending::Time, false), incomplete, "it had a set time, and lacks a part of it");
    }

    #[test]
    fn a_file_that_was_not_read_whole_is_told() {
        let cut = status(&json!({"capture": {"queues": [{"ended": false}]}}));
        let text = "incomplete: files of deep: stopped after 10 frames, before their end";
        assert_eq!(ends(&cut, &Ending::Signal, true), (Exit::Damage, text.into()));
        let lines: Vec<String> = (0..5).map(|at| format!("day.pcap: offset {at}: cut")).collect();
        let (exit, message) = ends(&status(&json!({"capture": {"damage": lines}})), &Ending::EndOfInput, true);
        assert!(
            exit == Exit::Damage && message.ends_with("offset 2: cut; and 2 more (see damage in the status)"),
            "{message}"
        );
    }

    #[test]
    fn a_file_without_the_feed_is_not_a_day_without_loss() {
        let other = json!({"capture": {"feeds": [{"segments": 0}], "queues": [{"raw_only": {"not_udp": 8, "truncated": 2, "not_ip": 0}}]}});
        let (exit, message) = ends(&status(&other), &Ending::EndOfInput, true);
        assert_eq!(exit, Exit::NothingFound);
        assert!(message.contains("none of its 10 frames") && message.contains("(8 not_udp, 2 truncated)"), "{message}");
        let empty = json!({"capture": {"feeds": [{"segments": 0}], "queues": [{"received": 0}]}});
        assert!(ends(&status(&empty), &Ending::EndOfInput, true).1.contains("day.pcap has no frame"));
    }

    #[test]
    fn a_fault_comes_first() {
        let fault = Ending::Fault("interface \"x\" is gone".into());
        assert_eq!(ends(&json!({}), &fault, false), (Exit::Host, "interface \"x\" is gone".into()));
        let residue = status(&json!({"capture": {"residue": 1}}));
        assert_eq!(ends(&residue, &Ending::EndOfInput, true).0, Exit::Internal);
    }
}
