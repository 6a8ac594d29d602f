//! Unplaced packets, copies that differ and the last gaps, in the status and the metrics.

use serde_json::{Value, json};
use sluice_base::units::Side;
use sluice_feed::arbiter::findings::Notice;
use sluice_feed::arbiter::unplaced::Reason;
use sluice_feed::arbiter::{ArbiterReport, SUM_OF_ENDED};
use sluice_runtime::metrics::table::Sample;

use crate::metrics::{FEED_FILLED, FEED_GAP, FEED_LOST, FEED_UNIQUE, NOT_STORED, RING_MISSED, UNPLACED};
use crate::plan::FeedView;
use crate::quality::restart::Restart;

pub(super) fn samples(feed: &FeedView, report: Option<&ArbiterReport>, out: &mut Vec<Sample>) {
    let findings = feed.desk.findings();
    for side in (0..feed.sides.len()).map(|at| Side(at as u8)) {
        for reason in Reason::ALL {
            let packets = findings.found.unplaced.of(side, reason);
            out.push(UNPLACED.sample(&[&feed.name, &side.to_string(), reason.label()], packets as f64));
        }
    }
    out.push(NOT_STORED.sample(&[&feed.name], findings.not_stored as f64));
    out.push(FEED_LOST.sample(&[&feed.name], findings.gaps.lost as f64));
    out.push(FEED_FILLED.sample(&[&feed.name], findings.gaps.filled as f64));
    out.extend(feed.publish.is_some().then(|| RING_MISSED.sample(&[&feed.name], findings.gaps.filled as f64)));
    if let Some(report) = report {
        let counts = || report.streams.iter().map(|stream| &stream.counts);
        out.push(FEED_UNIQUE.sample(&[&feed.name], counts().map(|counts| counts.unique).sum::<u64>() as f64));
        out.push(FEED_GAP.sample(&[&feed.name], counts().map(|counts| counts.gap).sum::<u64>() as f64));
    }
}

/// The messages of all gaps, except those of a restart. It needs no report of the arbiter.
pub(super) fn lost_while_running(feed: &FeedView) -> u64 {
    let findings = feed.desk.findings();
    findings.found.resumed.iter().fold(findings.gaps.lost, |lost, resumed| lost.saturating_sub(resumed.lost(None).0))
}

/// Adds the keys of a feed in `/status`.
pub(super) fn add_json(feed: &FeedView, report: Option<&ArbiterReport>, json: &mut Value) {
    let findings = feed.desk.findings();
    let counts =
        findings.found.unplaced.reasons().map(|(reason, packets)| (reason.label().to_string(), json!(packets)));
    json["unplaced"] = Value::Object(counts.collect());
    json["ring_missed"] = json!(if feed.publish.is_some() { findings.gaps.filled } else { 0 });
    json["lost_unplaced"] = json!(findings.not_stored);
    // The lines of the notices come first, then one for each reason.
    let is_loss = |at: usize| matches!(findings.found.notices.get(at), Some(Notice::UnknownLoss { .. }));
    let reasons: Vec<_> = findings.found.unplaced.reasons().filter(|(_, packets)| *packets > 0).collect();
    let reason = |at: usize| Some(reasons.get(at.checked_sub(findings.found.notices.len())?)?.0.label());
    let row = |(at, (line, fault)): (usize, (String, bool))| json!({"line": line, "fault": fault, "unknown_loss": is_loss(at), "reason": reason(at)});
    json["findings"] = findings.found.lines().into_iter().enumerate().map(row).collect();
    let gaps = findings.gaps.iter().rev().map(|gap| {
        let stream = format!("{}/r{}", gap.session, gap.run);
        json!({"stream": stream, "first": gap.first, "last": gap.last, "time_ns": gap.time_ns})
    });
    (json["last_gaps"], json["first_gap_ns"]) = (gaps.collect(), json!(findings.gaps.first_ns));
    let Restart { not_running, streams, .. } = Restart::of(feed, report);
    json["not_running"] = json!((not_running.messages > 0).then_some(not_running));

    let Some(report) = report else { return };
    let groups = super::current::groups(report);
    let listed = json.pointer_mut("/report/streams").and_then(Value::as_array_mut).into_iter().flatten();
    for ((stream, of), is_current) in listed.zip(&report.streams).zip(super::current::of(feed, report)) {
        stream["current"] = is_current.into();
        let own = groups.get(&of.key).filter(|_| of.stream != SUM_OF_ENDED);
        stream["groups"] = (0..feed.sides.len()).map(|side| json!(own.and_then(|own| *own.get(side)?))).collect();
        let missed = stream["stream"].as_str().and_then(|name| streams.get(name));
        stream["not_running"] = json!(missed.copied().unwrap_or(0));
    }
}
