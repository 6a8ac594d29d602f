//! Judges whether captures are complete. A [`Scan`] reads them, and [`judge`] makes the verdict and the report from it.

mod facts;
pub mod load;
mod runs;
pub mod scan;
pub mod sessions;
pub mod verdict;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;

use serde::Serialize;
use sluice_base::sys::process::stop;
use sluice_feed::bursts::Peak;
use sluice_feed::channels::Named;
use sluice_feed::copies::Joined;
use sluice_feed::gap::{GapScanner, StreamGaps};
use sluice_runtime::config::Trailer;
use sluice_runtime::config::capture::protocols::own_form;
use sluice_runtime::metrics::fields::counted;
use sluice_store::coverage::{self, DayRange, Question};

use self::load::GroupBursts;
use self::scan::Scan;
use self::sessions::{Copies, Repairs, Session};
use self::verdict::{Reading, Verdict};
use super::arbitrate::for_gaps;
use super::arbitrate::settings::Settings as MergeSettings;
use super::capture_file::FileDamage;
use super::finding::Finding;
use super::folder::CaptureList;
use super::gap_rows::{GapRows, RANGES_MAX};
use super::inputs::{self, Inputs, Unread};
use super::protocol::nothing::Nothing;
use super::protocol::time_unit;
use super::segments::{Frames, LeftOut};
use super::sides::one_file::Sides;
use super::{Failure, sides};
use crate::appliance::coverage_summary::needs_hours;

pub struct Settings {
    pub files: CaptureList,
    /// The name of a live input. The caller then gives the frames to the scan, and there are no files.
    pub live: Option<String>,
    pub trailer: Option<Trailer>,
    /// A longer jump of the sequence numbers needs a second packet.
    pub jump_max: u64,
    pub named: Named,
    pub question: Question,
}

impl Settings {
    /// Whether the user has said that a group needs no proof. An idle group can also be a feed that has lost its join.
    fn excuses(&self, group: SocketAddr) -> bool {
        let Question { without, quiet, hours, .. } = &self.question;
        without.iter().chain(quiet).any(|name| name.parse() == Ok(group))
            || hours.as_ref().is_some_and(|site| site.is_quiet(&[group]))
            || self.named.is_resent(group)
    }
}

/// The result of [`judge`].
pub struct Judged {
    pub verdict: Verdict,
    pub coverage: coverage::Report,
    pub report: Report,
    pub read: Inputs,
    /// How the groups were joined to channels.
    pub channel_notes: Vec<String>,
    pub findings: Vec<Finding>,
    /// The inputs without a feed.
    pub without_feed: Vec<Nothing>,
}

/// The counts. Their names are keys of `feed gaps --json`.
#[derive(Default, Serialize)]
pub struct Report {
    pub streams: Vec<StreamGaps>,
    /// Sessions with several copies in the input.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<Copies>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resent: Vec<Repairs>,
    pub frames: Frames,
    /// The frames that are in no stream, by group or kind.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<LeftOut>,
    pub damage: Vec<FileDamage>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<Unread>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
    /// The files in the order in which they were read, if this is another order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_order: Option<Vec<String>>,
    /// For each input without a feed, its content. Empty if any input has a feed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nothing_found: Vec<Nothing>,
    /// The highest load of each group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bursts: Vec<GroupBursts>,
    /// The input has more groups than `bursts` can have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bursts_truncated: bool,
    /// The highest load of all groups and sides together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feed_bursts: Option<[Peak; 2]>,
    /// Packets that `feed_bursts` does not count, because they are too far out of order.
    #[serde(skip_serializing_if = "is_zero")]
    pub feed_bursts_left_out: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Judges a finished first reading. It reads the files again if that reading was not enough.
/// With `prints_csv`, it also prints a row for each gap. The result lacks the times that these rows need.
pub fn judge(mut scan: Scan<'_>, mut read: Inputs, prints_csv: bool) -> Result<Judged, Failure> {
    let Scan { settings, protocol, .. } = scan;
    let Settings { files, live, named, question, .. } = settings;
    let names = if live.is_some() { live.as_slice() } else { &files[..] };
    let mut channels = sides::channels(std::mem::take(&mut scan.survey), named, protocol)?;
    scan.scanner.finish();
    let sessions = scan.scanner.joined(channels.of_places(&scan.groups, protocol.fixed()));
    let sides = Sides::new(&sessions, &channels.with_own_pairs(named));

    // Groups that are parts of one copy must be scanned together. Without a second reading, each has its own row.
    let can_read_again = live.is_none() && !read.interrupted && !files.iter().any(|file| inputs::is_pipe(file));
    if channels.has_parts && can_read_again {
        scan = Scan::new(settings, protocol, Some(channels.clone()));
        read = scan.read_files()?;
        scan.scanner.finish();
    }

    // The scan has counted by group, and the verdict is by channel.
    let Scan { scanner, frames, lanes, groups, resent, mut bursts, marks, harmed, .. } = scan;
    let feed_bursts = bursts.finish_feed();
    let channel_of = channels.of_places(&groups, protocol.fixed());
    let mut ends = HashMap::<_, Vec<_>>::new();
    marks.into_iter().for_each(|(key, end)| ends.entry(key.in_group(channel_of(key.group()))).or_default().push(end));
    let joined = scanner.joined(channel_of);

    // Only a merge can match the runs of several copies.
    let mut merged = None;
    if can_read_again && joined.iter().any(runs::needs_merge) {
        let Settings { trailer, jump_max, .. } = *settings;
        let merge = MergeSettings { trailer, jump_max, ..MergeSettings::of(files.clone(), protocol) };
        let runs = for_gaps::merge(merge, channels.clone(), sides)?;
        read.interrupted |= stop::asked();
        merged = (!read.interrupted).then_some(runs);
    }

    let mut findings = rejected(&joined, scanner.left_out(), merged.is_some());
    match &merged {
        Some(merged) => findings.extend_from_slice(&merged.lines),
        None => findings.extend(channels.limit.clone().map(Finding::fault)),
    }
    if resent.len() >= RANGES_MAX {
        findings.push(Finding::fault(format!("only the first {RANGES_MAX} resent packets fill gaps: split the input")));
    }

    findings.extend(heartbeats_behind(&joined));

    let label = |lane: u32| lanes.get(&lane).map_or(String::new(), |file| names[*file].clone());
    let mut sessions = sessions::sessions(joined, merged.as_ref(), &label);
    let resent = sessions::repair(&mut sessions, &resent, &mut channels);

    let mut report = Report {
        resent,
        damage: read.damage.clone(),
        unread: read.unread.clone(),
        interrupted: read.interrupted,
        read_order: read.reordered.clone(),
        bursts: bursts.of_groups(),
        bursts_truncated: bursts.has_more_groups,
        feed_bursts: feed_bursts.peaks,
        feed_bursts_left_out: feed_bursts.left_out,
        ..Report::default()
    };
    let mut totals = Vec::new();
    let mut all_runs = Vec::new();
    for session in &sessions {
        totals.extend(session.describe(ends.remove(&session.key()).unwrap_or_default(), question, &mut all_runs));
        session.report(&mut report.streams, &mut report.copies);
    }
    // The loss on all copies is counted from their lists.
    let needs_lists = prints_csv || !report.copies.is_empty();
    if needs_lists && report.streams.iter().any(|stream| stream.truncated) {
        let text = format!("a stream has more than {RANGES_MAX} gaps: the list has only its last ones");
        findings.push(Finding::fault(text));
    }

    let wrong_unit = protocol.fixed().zip(files.first()).and_then(|(own, file)| time_unit::warning(own, file));
    findings.extend(wrong_unit.map(|text| Finding { text, fault: totals.iter().any(|session| session.lost > 0) }));

    let mut without_feed = Vec::new();
    for (name, frames) in names.iter().zip(&frames) {
        report.frames.add(frames);
        if frames.matched == 0 && read.unread.iter().all(|unread| unread.file != *name) {
            without_feed.push(Nothing::explain(&frames.seen, &frames.samples, "gaps", name, protocol));
        }
    }
    if report.frames.matched == 0 {
        report.nothing_found.clone_from(&without_feed);
    }

    // All that was not read or not understood counts against the verdict.
    let known: HashSet<_> = report.streams.iter().flat_map(|stream| &stream.groups).collect();
    report.left_out = report.frames.left_out(protocol, |group| known.contains(&group));
    let others = report.left_out.iter().filter_map(LeftOut::possible_feed).filter(|group| !known.contains(group));
    let (excused_groups, other_groups): (BTreeSet<_>, _) = others.partition(|&group| settings.excuses(group));
    let is_damaged = !read.damage.is_empty() || !read.unread.is_empty();
    let reading = Reading {
        is_live: live.is_some(),
        is_damaged,
        is_limited: findings.iter().any(|finding| finding.fault) || !(is_damaged || read.complete()),
        harmed,
        other_groups,
        excused_groups,
    };
    let (verdict, coverage) =
        Verdict::new(totals, all_runs, &reading, settings).map_err(|error| Failure::usage(error.to_string()))?;
    if prints_csv {
        print_csv(&sessions, &coverage, settings)?;
    }

    let channel_notes = channels.notes;
    Ok(Judged { verdict, coverage, report, read, channel_notes, findings, without_feed })
}

/// Prints the gaps of the selected day or time.
fn print_csv(sessions: &[Session<'_>], coverage: &coverage::Report, settings: &Settings) -> Result<(), Failure> {
    GapRows::print(|rows| {
        rows.selected_ns = match &coverage.day {
            Some(_) if needs_hours(coverage) => {
                let days = coverage.channels.iter().filter_map(|channel| channel.day.as_ref());
                days.map(|day| day.widest_ns).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
            }
            Some(DayRange { times_ns: None, .. }) => return Ok(()),
            Some(day) => day.times_ns,
            None => settings.question.times,
        };
        sessions.iter().try_for_each(|session| session.write_csv(rows, &settings.named))
    })
}

/// The warning for a user's description that takes the last sent number in a heartbeat for the next one.
fn heartbeats_behind(sessions: &[Joined<'_>]) -> Option<Finding> {
    let is_behind = |session: &&Joined<'_>| session.paths.iter().any(|(_, scanner)| scanner.has_heartbeats_behind());
    let form = sessions.iter().filter(is_behind).find_map(|session| own_form(session.key.protocol))?;

    let field = form.heartbeat_sequence.as_ref().unwrap_or(&form.sequence);
    let test = form.count.as_ref().filter(|_| form.heartbeat.is_none());
    let test = test.map_or(String::new(), |count| format!("heartbeat = \"{count} = 0\" and "));
    Some(Finding::note(format!(
        "the heartbeats of {:?} are one behind, so the loss of one message before a quiet time would not show: \
         write {test}heartbeat_sequence = \"{field} +1\"",
        form.name
    )))
}

/// Lines for the packets in no stream and for the limits of each session.
fn rejected(sessions: &[Joined<'_>], left_out: u64, is_merged: bool) -> Vec<Finding> {
    let scanned = sessions.iter().filter(|session| !(is_merged && runs::needs_merge(session)));
    let scanners: Vec<&GapScanner> = scanned.flat_map(|session| session.wholes.iter().copied()).collect();
    let sum = |count: fn(&GapScanner) -> u64| scanners.iter().copied().map(count).sum::<u64>();
    let limit = sum(GapScanner::rejected_limit) + left_out;
    let rejected = [
        (sum(GapScanner::rejected_wild), "no later packet confirmed the implausible sequence number (wild)", false),
        (sum(GapScanner::rejected_overflow), "the sequence number is too large (overflow)", false),
        (limit, "there are more than 1,048,576 streams, which is the limit (limit)", true),
    ];
    let rejected = rejected.into_iter().filter(|(count, ..)| *count > 0);
    let rejected = rejected
        .map(|(count, why, fault)| Finding { text: format!("{} left out: {why}", counted(count, "packet")), fault });
    rejected.chain(sessions.iter().filter_map(|session| runs::limit(session, is_merged)).map(Finding::fault)).collect()
}
