//! The end of `sluice run`: its exit code and its last message, from the list of losses and the last status.
//!
//! A service that was stopped ends with 0, and its last line shows its losses. A run with `--for`, or one that reads only files, ends
//! by itself. If it could not store or deliver everything, it must not look complete.

use std::path::PathBuf;

use serde_json::Value;
use sluice_base::units::quoted_path;
use sluice_capture::plan::files_of;
use sluice_runtime::config::{Config, Record};
use sluice_runtime::metrics::fields::{counted, items, number, word};
use sluice_runtime::metrics::loss::{Effect, Loss};
use sluice_runtime::metrics::number_text::grouped;

use super::Ending;
use crate::appliance::exit::{Exit, Failure, Outcome};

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
        let of = |feed: &sluice_runtime::config::Feed| FileFeed {
            name: feed.name.clone(),
            file: feed.sides.iter().find_map(|side| side.file.clone()).unwrap_or_default(),
            only_frames: feed.record == Record::Raw && feed.store.is_some(),
        };
        feeds.map(of).collect()
    }
}

/// The lines of the losses, by their effect.
#[derive(Default)]
struct Lines {
    lost: Vec<String>,
    faults: Vec<String>,
    damage: Vec<String>,
}

impl Lines {
    fn of(losses: &[Loss]) -> Lines {
        let mut lines = Lines::default();
        for loss in losses.iter().filter(|loss| loss.count > 0) {
            match loss.kind.effect() {
                Effect::None => {}
                Effect::Incomplete => lines.faults.push(loss.line()),
                Effect::Damaged => lines.damage.push(loss.line()),
                Effect::Failed => lines.lost.push(loss.line()),
            }
        }
        lines
    }
}

/// The result of a command that runs one worker.
pub fn of_worker(losses: &[Loss], ends_by_itself: bool) -> Outcome {
    judge_lost(&Lines::of(losses).lost, ends_by_itself)
}

fn judge_lost(lost: &[String], ends_by_itself: bool) -> Outcome {
    match lost {
        [] => {}
        _ if ends_by_itself => return Err(Failure::host(format!("incomplete: {}", lost.join("; ")))),
        // A service that was stopped has not failed.
        _ => eprintln!("sluice: lost since the start: {}", lost.join("; ")),
    }
    Ok(Exit::Done)
}

/// The result of a run. `late` names the workers that did not stop in time, or that failed during the stop.
pub fn outcome(status: &Value, losses: &[Loss], ending: &Ending, late: Vec<String>, files: &[FileFeed]) -> Outcome {
    let Lines { lost, mut faults, damage } = Lines::of(losses);
    let from_files = !files.is_empty();
    let ends_by_itself = from_files || *ending == Ending::Time;
    let mut undelivered = undelivered(status);
    // A service that was stopped has not failed. Another failure has the last line.
    let has_failed = matches!(ending, Ending::Fault(_)) || !late.is_empty() || !lost.is_empty() && ends_by_itself;
    if has_failed || !from_files && *ending == Ending::Signal {
        faults.drain(..).chain(undelivered.drain(..)).for_each(|line| eprintln!("sluice: {line}"));
    }
    if let Ending::Fault(reason) = ending {
        let lost = if from_files { lost } else { Vec::new() };
        let late = late.into_iter().filter(|line| line != reason).collect();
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
    judge_lost(&lost, ends_by_itself)?;
    let unread = if from_files { unread(status) } else { Vec::new() };
    let nothing = files.iter().find_map(|feed| nothing_found(status, feed));
    if !ends_by_itself || nothing.is_some() {
        faults.drain(..).for_each(|line| eprintln!("sluice: {line}"));
    }
    remarks(status).iter().for_each(|line| eprintln!("sluice: {line}"));
    let incomplete = [unread, damage, faults, undelivered].concat();
    if !incomplete.is_empty() {
        return Err(Failure { message: format!("incomplete: {}", incomplete.join("; ")), exit: Exit::Damage });
    }
    match nothing {
        Some(message) => Err(Failure { message, exit: Exit::NothingFound }),
        None => Ok(Exit::Done),
    }
}

/// The findings that point to no fault.
fn remarks(status: &Value) -> Vec<String> {
    let of_feed = |feed: &Value| -> Vec<String> {
        let lines = items(&feed["findings"]).iter().filter(|finding| finding["fault"] == false);
        lines.map(|finding| format!("feed \"{}\": {}", word(&feed["feed"]), word(&finding["line"]))).collect()
    };
    items(&status["capture"]["feeds"]).iter().flat_map(of_feed).collect()
}

/// The rows with a number above 0, as text.
fn text(rows: impl IntoIterator<Item = (u64, String)>) -> Vec<String> {
    let rows = rows.into_iter().filter(|(count, _)| *count > 0);
    rows.map(|(count, what)| format!("{} {what}", grouped(count))).collect()
}

/// The segments that wait for a destination. They are not lost.
fn undelivered(status: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for store in items(&status["stores"]) {
        for to in items(&store["destinations"]) {
            let name =
                format!("store \"{}\": {} ({})", word(&store["store"]), word(&to["destination"]), word(&to["target"]));
            let waiting = number(&to["waiting_segments"]);
            if waiting > 0 {
                let why = to["error"].as_str().map_or(String::new(), |error| format!(" (last try: {error})"));
                let (first, waiting) = (word(&to["first_waiting"]), counted(waiting, "segment"));
                lines.push(format!(
                    "{name} is still missing {waiting} from {first}{why}: they wait in the store for the next start"
                ));
            } else if let Some(error) = to["error"].as_str() {
                lines
                    .push(format!("{name} is still missing the manifest (last try: {error}): the next start sends it"));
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
    let file = quoted_path(&asked.file);
    if received == 0 {
        return Some(format!("feed \"{name}\": {file} has no frame: check the recording"));
    }
    let reasons = queue["raw_only"].as_object().into_iter().flatten();
    let reasons = text(reasons.map(|(reason, count)| (number(count), reason.clone()))).join(", ");
    Some(format!(
        "feed \"{name}\": none of its {} frames is a packet of this feed ({reasons}): compare protocol and groups with the file; \"{}\" shows its feeds",
        grouped(received),
        sluice_store::coverage::verdict_command(&asked.file)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sluice_capture::quality::lost_here::LossRecorder;
    use sluice_runtime::metrics::health_sign::{Level, Sign};
    use sluice_runtime::metrics::loss::{self, LossKind};
    use sluice_runtime::metrics::table::{Sample, Source, Sources};

    use super::*;

    fn ends(status: &Value, ending: &Ending, files: bool) -> (Exit, String) {
        let file = FileFeed { name: "deep".into(), file: "day.pcap".into(), only_frames: false };
        let files = if files { vec![file] } else { Vec::new() };
        match outcome(status, &[], ending, Vec::new(), &files) {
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

    /// A job with one loss.
    struct Job(Loss);

    impl Source for Job {
        fn samples(&self, _: &mut Vec<Sample>) {}

        fn status(&self) -> (&'static str, Value) {
            ("job", Value::Null)
        }

        fn losses(&self, out: &mut Vec<Loss>) {
            out.push(self.0.clone());
        }

        fn health(&self, _: i64, out: &mut Vec<Sign>) {
            loss::signs(std::slice::from_ref(&self.0), out);
        }
    }

    /// The verdict's level, the reason of an unhealthy process, and the exit code after `--for`.
    fn expected(kind: LossKind) -> (&'static str, Option<&'static str>, u8) {
        use LossKind as K;
        match kind {
            K::FeedGap | K::RingMissed | K::Refused | K::KeptDamaged | K::ServedGap | K::ReaderLapped => {
                ("bad", None, 0)
            }
            K::NotRunning | K::RunNotContinued | K::SilentEnd | K::LedgerGap => ("warn", None, 0),
            K::CutPackets | K::FileDamage => ("warn", None, 3),
            K::Unplaced => ("bad", Some("unplaced"), 3),
            K::CopiesDiffer | K::CopiesNotMerged => ("warn", Some("copies_differ"), 3),
            K::Undelivered => ("bad", Some("store_failing"), 3),
            K::BeforeStore | K::RawBeforeStore | K::EventsBeforeStore | K::UnplacedBeforeStore | K::RingRefused => {
                ("bad", Some("messages_lost"), 4)
            }
            K::HostDropped => ("bad", Some("frames_lost"), 4),
            K::SideFiltered => ("bad", None, 4),
            K::NotStored | K::EventsNotStored => ("bad", Some("store_losing"), 4),
            K::SegmentDeleted | K::DiskFailed => ("bad", Some("store_failing"), 4),
            K::MirrorGap => ("bad", Some("mirror_gaps"), 4),
            K::LedgersUnwritten | K::LedgersDamaged | K::LedgerDiskFull | K::LedgerDiskFailed => {
                ("bad", Some("ledger_losing"), 4)
            }
        }
    }

    #[test]
    fn verdict_health_report_and_exit_code_agree_on_each_kind_of_loss() {
        for &kind in LossKind::ALL {
            let mut jobs = Sources::default();
            jobs.add(std::sync::Arc::new(Job(Loss::new(kind, "x", 1_234))));
            let status = Value::Object(jobs.status());
            let overview = &status["overview"];
            let reason = jobs.health(0).pop().map(|sign| sign.reason).filter(|it| it.level() == Level::Unhealthy);
            let end = |ending| outcome(&status, &jobs.losses(), &ending, Vec::new(), &[]).err();
            let timed = end(Ending::Time);
            let code = timed.as_ref().map_or(0, |failure| failure.exit as u8);
            assert_eq!((word(&overview["level"]), reason.map(|it| it.label()), code), expected(kind), "{kind:?}");
            assert_eq!(end(Ending::Signal).is_some(), kind == LossKind::FileDamage, "{kind:?}");

            let row = &overview["answers"][0]["rows"][0];
            let state = word(&row["state"]);
            assert_eq!(state.contains("1,234 "), kind.unit().is_some(), "{row}");
            assert!(row["cause"].is_string() && row["next_step"].is_string(), "{row}");
            assert!(word(&overview["verdict"]).contains(state) && timed.is_none_or(|it| it.message.contains(state)));
            assert_eq!(LossRecorder::default().list_of_day(&jobs.losses())[0].state, state);
        }
    }

    #[test]
    fn a_file_that_was_not_read_whole_is_told() {
        let cut = status(&json!({"capture": {"queues": [{"ended": false}]}}));
        let text = "incomplete: files of deep: stopped after 10 frames, before their end";
        assert_eq!(ends(&cut, &Ending::Signal, true), (Exit::Damage, text.into()));
        assert_eq!(ends(&status(&json!({})), &Ending::EndOfInput, true), (Exit::Done, String::new()));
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
