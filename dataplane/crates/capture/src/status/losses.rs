//! The capture job's list of losses.

use std::sync::atomic::Ordering;

use sluice_base::sys::clock;
use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_feed::arbiter::findings::Findings;
use sluice_feed::arbiter::unplaced::Reason;
use sluice_runtime::metrics::loss::{Loss, LossKind};
use sluice_runtime::values::day::instant;

use super::CaptureStatus;
use super::gap_causes::{FeedState, GapCause, GapCauses, Share};
use crate::arbiter_worker::unplaced::FeedFindings;
use crate::host_loss::HostLoss;
use crate::plan::FeedView;
use crate::quality::restart::{NotRunning, Restart};
use crate::stats::{ArbiterCounter, SideCounter};

/// The least time between two requests for reports. A report costs the core some time.
const REPORT_EVERY_NS: i64 = 5 * NANOS_PER_SECOND;
/// The section of the manual.
const ON_THIS_HOST: &str = "lost-on-this-host";
/// Most places of damage in one line. The status has all.
const DAMAGE_LINES_MAX: usize = 3;
/// The first words of the next steps in the lines of findings.
const STEP_WORDS: [&str; 7] = ["check ", "compare ", "raise ", "give ", "read ", "both sides must ", "all sides must "];

impl CaptureStatus {
    /// All losses since the start. `here` has those before the arbiters.
    pub(super) fn list_losses(&self, here: &[HostLoss]) -> Vec<Loss> {
        let mut losses = Vec::new();
        for (feed, causes) in self.feeds.iter().zip(&self.causes) {
            // The lock comes first. Older findings after newer ones would look like a filled gap.
            let mut causes = causes.lock().expect("another thread panicked while it held this lock");
            let findings = feed.desk.findings();
            self.gaps(feed, &findings, here, &mut causes, &mut losses);
            drop(causes);

            if let Some(watch) = self.watch(&feed.name) {
                watch.losses(&mut losses);
            }
            let get = |counter| feed.counters.get(counter);
            let counts = [
                (LossKind::BeforeStore, get(ArbiterCounter::LostLinkFull) + get(ArbiterCounter::LostCopyPool)),
                (LossKind::RingRefused, get(ArbiterCounter::PublishRefused)),
                (LossKind::RawBeforeStore, get(ArbiterCounter::LostRaw)),
                (LossKind::EventsBeforeStore, get(ArbiterCounter::LostMarks)),
                (LossKind::UnplacedBeforeStore, findings.not_stored),
            ];
            losses.extend(counts.map(|(kind, count)| Loss::new(kind, &feed.name, count)));
            notices(&feed.name, &findings.found, &mut losses);
            unplaced(feed, &findings.found, &mut losses);
        }
        losses.extend(here.iter().map(of_host));
        losses.extend(of_damage(&self.damage()));
        losses
    }

    /// The messages that no side has delivered in time.
    fn gaps(
        &self,
        feed: &FeedView,
        findings: &FeedFindings,
        here: &[HostLoss],
        causes: &mut GapCauses,
        out: &mut Vec<Loss>,
    ) {
        let gaps = &findings.gaps;
        let times = gaps.first_ns.zip(gaps.iter().next_back().map(|gap| gap.time_ns));
        let open = gaps.lost.saturating_sub(gaps.filled);
        let has_missed = findings.found.resumed.iter().any(|resumed| resumed.missed.is_some());
        let stop = if has_missed { self.not_running(feed, open) } else { NotRunning::default() };

        let state = FeedState {
            lost: open.saturating_sub(stop.messages),
            gap_times: times.unwrap_or_default(),
            dropped_frames: here.iter().filter(|loss| loss.feeds.contains(&feed.name)).map(|loss| loss.frames).sum(),
            unplaced: unplaced_count(&findings.found),
            packets: if feed.from_files { Vec::new() } else { self.packets_by_side(feed) },
            live_sides: self.live_sides(feed),
        };
        out.extend(causes.update(&state, clock::utc_ns()).into_iter().map(|share| of_gaps(feed, share)));

        if feed.publish.is_some() {
            out.push(Loss { times, ..Loss::new(LossKind::RingMissed, &feed.name, gaps.filled) });
        }
        if stop.messages > 0 {
            let mut loss = Loss::new(LossKind::NotRunning, &feed.name, stop.messages);
            let [from, to] = [stop.from_ns, stop.to_ns].map(|utc_ns| instant(utc_ns)[..19].replace('T', " "));
            loss.state += &format!(", from {from} to {to} UTC");
            // The daily report keeps the restarts of a day apart.
            loss.key = std::process::id().to_string();
            out.push(loss);
        }
    }

    /// The part of the `open` messages that a restart has missed. Only a report with these gaps shows it.
    fn not_running(&self, feed: &FeedView, open: u64) -> NotRunning {
        let mut report = feed.desk.newest();
        let reported: u64 = report.iter().flat_map(|report| &report.streams).map(|stream| stream.counts.gap).sum();
        let now_ns = clock::monotonic_ns();
        if reported != open && now_ns >= self.report_at.load(Ordering::Relaxed) {
            self.report_at.store(now_ns + REPORT_EVERY_NS, Ordering::Relaxed);
            self.reports();
            report = feed.desk.newest();
        }
        Restart::of(feed, report.as_deref()).not_running
    }

    fn packets_by_side(&self, feed: &FeedView) -> Vec<u64> {
        let packets = |side| self.views(feed, side).map(|(view, _)| view.counters.get(SideCounter::Segments)).sum();
        (0..feed.sides.len()).map(packets).collect()
    }
}

/// Grows with each packet that can have had the messages of a gap.
fn unplaced_count(found: &Findings) -> u64 {
    let is_refusal = |reason: Reason| reason.is_fault() || matches!(reason, Reason::Checksum | Reason::Sender);
    let refused = found.unplaced.reasons().filter(|(reason, _)| is_refusal(*reason));
    let faults = found.notices.iter().filter(|notice| notice.is_fault()).count();
    refused.map(|(_, packets)| packets).sum::<u64>() + faults as u64
}

/// The messages that every side has lost for one cause.
fn of_gaps(feed: &FeedView, share: Share) -> Loss {
    let loss = Loss { times: Some(share.times), ..Loss::new(LossKind::FeedGap, &feed.name, share.messages) };
    let (anchor, cause, first_step) = match share.cause {
        GapCause::HostDrops => {
            (ON_THIS_HOST, "probably this host, because it dropped frames of this feed", "stop these drops")
        }
        GapCause::Unplaced => (
            "unplaced-packets",
            "probably the packets that sluice could not place in a stream",
            "run \"sluice stat\" for the reason",
        ),
        GapCause::SilentSide => (
            "no-packets",
            "probably the network: a side was silent, so it could not fill the gaps of the others",
            "check the side that was silent",
        ),
        GapCause::Upstream if feed.from_files => {
            return loss.because("no input file contains them", "add a capture of another side or host");
        }
        GapCause::Upstream => return loss,
    };

    let repair = if feed.from_files { "" } else { ", and fill the store with \"sluice store repair\"" };
    Loss { key: anchor.into(), anchor, ..loss.because(cause, format!("{first_step}{repair}")) }
}

fn notices(feed: &str, found: &Findings, out: &mut Vec<Loss>) {
    let differing = found.unplaced.reasons().find(|(reason, _)| *reason == Reason::Differs);
    let newest_fault = found.notices.iter().rposition(|notice| notice.is_fault());
    for (index, notice) in found.notices.iter().enumerate() {
        let kind = match notice {
            _ if notice.is_lasting() => LossKind::CopiesNotMerged,
            _ if notice.is_fault() => LossKind::CopiesDiffer,
            _ => LossKind::RunNotContinued,
        };
        // Two sources are named only once. Their packets show that they still differ.
        let packets = differing.filter(|_| Some(index) == newest_fault).map_or(0, |(_, packets)| packets);
        let line = notice.to_string();
        let loss = with_finding(Loss::new(kind, feed, 1 + packets), &line);
        out.push(Loss { sentence: Some(format!("feed \"{feed}\": {line}")), key: line, ..loss });
    }
}

fn unplaced(feed: &FeedView, found: &Findings, out: &mut Vec<Loss>) {
    for (reason, packets) in found.unplaced.reasons().filter(|(reason, packets)| reason.is_fault() && *packets > 0) {
        let kind = if reason == Reason::Cut && !feed.from_files { LossKind::CutPackets } else { LossKind::Unplaced };
        let why = format!("unplaced ({}): {}", reason.label(), reason.cause());
        let loss = with_finding(Loss::new(kind, &feed.name, packets), &format!("packets are {why}"));
        let sentence = format!("feed \"{}\": {} {why}", feed.name, counted(packets, "packet"));
        out.push(Loss { key: reason.label().into(), sentence: Some(sentence), ..loss });
    }
}

/// The line of a finding ends with its next step, if it has one.
fn with_finding(loss: Loss, line: &str) -> Loss {
    match line.rsplit_once(": ").filter(|(_, step)| STEP_WORDS.iter().any(|verb| step.starts_with(verb))) {
        Some((cause, next_step)) => loss.because(cause, next_step),
        None => Loss { cause: line.into(), ..loss },
    }
}

fn of_host(dropped: &HostLoss) -> Loss {
    let loss = match dropped.frames {
        Some(frames) => {
            Loss { key: dropped.reason.clone(), ..Loss::new(LossKind::HostDropped, dropped.place(), frames) }
        }
        None => {
            let side = dropped.side.as_deref().unwrap_or_default();
            Loss {
                key: format!("{} {side}", dropped.feeds.concat()),
                state: format!("probably all frames of side {side} dropped by this host"),
                ..Loss::new(LossKind::SideFiltered, dropped.place(), 1)
            }
        }
    };
    let sentence = format!("this host lost {}", dropped.line());
    Loss { sentence: Some(sentence), ..loss.because(&dropped.cause, &dropped.remedy) }
}

pub(super) fn of_damage(lines: &[String]) -> Option<Loss> {
    let cause = lines.first()?.clone();
    let mut sentence = lines[..lines.len().min(DAMAGE_LINES_MAX)].join("; ");
    if lines.len() > DAMAGE_LINES_MAX {
        sentence += &format!("; and {} more (see damage in the status)", lines.len() - DAMAGE_LINES_MAX);
    }
    let places = lines.len() as u64;
    let state = format!("damaged in {}", counted(places, "place"));
    Some(Loss { state, cause, sentence: Some(sentence), ..Loss::new(LossKind::FileDamage, "input files", places) })
}
