//! The next step for each cause of a verdict. It names the flag that helps, where the data may be whole and only the question wrong.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND, quoted};
use sluice_runtime::values::day::DAY_NS;
use sluice_store::coverage::{Cause, Channel, HOW_TO_GIVE_HOURS, Reason, Report, Span, addresses};

use super::coverage_times::range_text;

pub(super) const REPAIR: &str = "\"sluice store repair STORE SOURCE\" adds the messages from another host or a capture";
const MORE_FILES: &str = "add the missing files, or those of another side";
/// No command changes an archive, so `store verify` and `store repair` would not help.
const SEND_AGAIN: &str = "if the capture host still has the data, \"sluice run\" sends a missing segment again at its next start. \
    If that does not help, repeat all deliveries: see \"Archive lost segments\" in troubleshoot.md";
const BEFORE_ARCHIVE: &str =
    "the archive begins later. Look for this range in an earlier archive, or in that of another host";
/// One restart is usually a failover.
const LOOPS_MIN: usize = 2;
/// A file that was cut at midnight has a packet of each channel within this time. CME's heartbeats come every 30 s.
const MIDNIGHT_NS: i64 = 120 * NANOS_PER_SECOND;

/// What a verdict is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Store,
    /// The upload of a store.
    Archive,
    Captures,
}

pub(super) fn next_step(cause: Cause, spans: &[&Span], report: &Report, subject: Subject) -> String {
    let repair = if subject == Subject::Captures { MORE_FILES } else { REPAIR };
    let has_such = |test: fn(&Span) -> bool| spans.iter().any(|span| test(span));

    match (subject, cause) {
        (Subject::Captures, Cause::Damaged) => {
            return "get the damaged files again, or add those of another side".into();
        }
        (Subject::Archive, Cause::Damaged) => return SEND_AGAIN.into(),
        (Subject::Archive, Cause::Pruned) => return BEFORE_ARCHIVE.into(),
        _ => {}
    }

    let mut steps = Vec::new();
    if subject == Subject::Captures && has_such(|span| span.stream.is_none()) {
        steps.extend(for_absent_channels(report, Some(cause)));
    }
    if has_such(|span| span.is(Reason::NumbersRestart)) && !has_such(|span| span.is(Reason::NeedsHours)) {
        steps.extend(for_loops(report));
    }

    let lacks_hours = report.day.as_ref().is_some_and(|day| day.close_ns.is_none());
    let can_be_cut = matches!(cause, Cause::NotRunning | Cause::EndMissing | Cause::LateStart);
    if cause == Cause::LateStart && lacks_hours {
        steps.push(format!(
            "if this session belongs to the day before, sluice needs the trading hours: {HOW_TO_GIVE_HOURS}"
        ));
    } else if subject == Subject::Captures
        && cause == Cause::LateStart
        && let Some(step) = for_start_before_open(spans, report)
    {
        return step;
    } else if subject == Subject::Captures && report.day.is_some() && can_be_cut && has_such(meets_midnight) {
        steps.push("if the files are sorted by UTC date, give the folders of both dates that this day touches".into());
    }

    if steps.is_empty() {
        return usual_step(cause, spans, report.day.is_some()).replace(REPAIR, repair);
    }
    let otherwise =
        if has_such(|span| span.stream.is_some()) { format!(" (otherwise {repair})") } else { String::new() };
    steps.join(" and ") + &otherwise
}

/// The step for files that begin between two trading days, in the middle of a run. CME's runs last a week.
fn for_start_before_open(spans: &[&Span], report: &Report) -> Option<String> {
    // Only then does the span of a late start last only an instant.
    let begin_ns = spans
        .iter()
        .all(|span| span.to_ns - span.from_ns <= 1)
        .then(|| spans.iter().map(|span| span.to_ns).max())??;
    let close_ns = report.day.as_ref()?.close_ns.filter(|close_ns| begin_ns < *close_ns)?;

    let times = range_text((begin_ns.saturating_add(NANOS_PER_MILLI), close_ns));
    Some(format!(
        "add the earlier files, back to the session's start or to the previous close. To check only from the first packet to the close, \
         replace --day with --time {times}"
    ))
}

fn meets_midnight(span: &Span) -> bool {
    let is_midnight = |ns: i64| ns.saturating_add(MIDNIGHT_NS).rem_euclid(DAY_NS) <= 2 * MIDNIGHT_NS;
    // Without hours, a missing end always reaches to midnight.
    is_midnight(span.from_ns) || (span.cause != Cause::EndMissing && is_midnight(span.to_ns))
}

/// `--quiet-group` for each channel whose numbers restart again and again. Each flag has a space before it.
pub(crate) fn quiet_flags(report: &Report) -> String {
    let loops =
        |channel: &&Channel| channel.spans.iter().filter(|span| span.is(Reason::NumbersRestart)).count() >= LOOPS_MIN;
    flags("--quiet-group", report.channels.iter().filter(loops))
}

fn for_loops(report: &Report) -> Option<String> {
    let flags = Some(quiet_flags(report)).filter(|flags| !flags.is_empty())?;
    Some(format!("if the restarts are loops, as in CME's snapshot and definition groups, add{flags}"))
}

/// The step for the listed channels without any packet. With a `cause`, only for those that have it.
pub(crate) fn for_absent_channels(report: &Report, cause: Option<Cause>) -> Option<String> {
    // Such a channel has no stream, so it is named by its groups.
    let is_absent = |channel: &&Channel| {
        channel.channel == channel.groups && channel.spans.iter().any(|span| cause.is_none_or(|own| own == span.cause))
    };
    let flags = Some(flags("--without", report.channels.iter().filter(is_absent))).filter(|flags| !flags.is_empty())?;
    Some(format!(
        "the files lack a listed channel, so add its captures. For a group that rarely sends, use --quiet-group. \
         To check only the other channels, add{flags}"
    ))
}

/// The step for the groups of a capture that have no numbered packet.
pub(crate) fn for_other_groups(groups: &BTreeSet<SocketAddr>) -> Option<String> {
    let flags = String::from_iter(groups.iter().map(|group| format!(" --quiet-group {}", quoted(&group.to_string()))));
    (!flags.is_empty()).then(|| format!("if the other groups need no proof, as those for retransmissions, add{flags}"))
}

/// The flag for the first group of each channel.
fn flags<'a>(flag: &str, channels: impl Iterator<Item = &'a Channel>) -> String {
    let groups = channels.filter_map(|channel| addresses(&channel.groups).next());
    groups.map(|group| format!(" {flag} {}", quoted(group))).collect()
}

/// `is_day`: the question is for a trading day.
fn usual_step(cause: Cause, spans: &[&Span], is_day: bool) -> String {
    let has = |reason| spans.iter().any(|span| span.is(reason));
    let if_closed = match is_day {
        true => "if the feed was closed then, add that time to closed in [feed.hours]",
        false => "if the feed was closed then, check a trading day with --day, or give its hours with --time",
    };
    match cause {
        Cause::Complete => String::new(),
        Cause::Damaged => {
            format!("check the disk, and run \"sluice store verify\"; {REPAIR}")
        }
        Cause::LostOnThisHost => format!("check the disk's space and speed, or a recorded ring's size; {REPAIR}"),
        Cause::NotRunning => format!("{if_closed}. Otherwise {REPAIR}"),
        Cause::LostOnAllSides => format!("check the network and the NIC's drops; {REPAIR}"),
        Cause::LateStart => format!("{REPAIR}. To check only the trading hours, give them with --time"),
        Cause::EndMissing if !has(Reason::NoEndMark) => {
            format!("{if_closed}. Otherwise {REPAIR}")
        }
        Cause::EndMissing => format!(
            "{REPAIR}. If this venue never sends an end mark, as Cboe One, describe its protocol without end and end_message: \
             see \"Describe your own feed\" in feeds.md"
        ),
        Cause::NotProved if has(Reason::NeedsHours) => HOW_TO_GIVE_HOURS.into(),
        Cause::NotProved if spans.iter().all(|span| span.is(Reason::NotOver)) => {
            "messages can still arrive until the time shown, so check again then. If the market has closed, the feed's end mark \
             has not arrived: run \"sluice stat\" on the capture host".into()
        }
        Cause::NotProved => format!("{if_closed}. Otherwise check the sides: {REPAIR}"),
        Cause::ImportNotEnded => "run the same import again. It adds only what is missing".into(),
        Cause::Pruned => {
            "\"sluice store restore\" fetches this range from the archive. To keep more, raise retain or retain_age"
                .into()
        }
        Cause::Silent if has(Reason::Refused) => {
            "look at the unplaced packets with \"sluice store export --unplaced\". For other ranges, check the joins"
                .into()
        }
        Cause::Silent => "the exchange may have sent nothing. If it has sent, check the groups and their joins".into(),
    }
}
