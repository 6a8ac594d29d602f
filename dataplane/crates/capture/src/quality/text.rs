//! The report as text.

use std::fmt::Write;

use super::restart::NotRunning;
use super::{ClockDay, DayReport, FeedDay, PartEnd, instant};
use crate::host_loss::HostLoss;

/// Writes the parts, the feeds and the clock of a day.
pub fn render(report: &DayReport) -> String {
    let mut text = format!("data quality of {}, from {} UTC on\n", report.day, report.day_begins);
    for part in &report.parts {
        let end = match part.end {
            PartEnd::Running => "still running",
            PartEnd::DayOver => "to the end of the day",
            PartEnd::Stopped => "stopped",
            PartEnd::BrokenOff => "KILLED: later messages are not counted",
        };
        let _ = writeln!(text, "  {} to {}  process {}, {end}", part.from, part.to, part.pid);
    }
    for feed in &report.feeds {
        let own: Vec<&HostLoss> = report.lost_here.iter().filter(|loss| loss.feeds.contains(&feed.feed)).collect();
        let stops: Vec<&NotRunning> = report.not_running.iter().filter(|stop| stop.feed == feed.feed).collect();
        self::feed(feed, &own, &stops, &mut text);
        if let Some((packets, reasons)) = report.unplaced.of(&feed.feed) {
            let _ = writeln!(text, "  {:<12} {packets:>15}  packets: {reasons}", "unplaced");
        }
    }
    clock(&report.clock, &mut text);
    text
}

fn feed(feed: &FeedDay, lost_here: &[&HostLoss], stops: &[&NotRunning], text: &mut String) {
    let terms = &feed.terms;
    let _ = writeln!(text, "\nfeed {} (timestamps: {})", feed.feed, feed.stamps);
    let nothing = "no message arrived".to_string();
    let (first, last) = (feed.first.as_ref().unwrap_or(&nothing), feed.last.as_ref().unwrap_or(&nothing));
    let _ = writeln!(text, "  first message    {first}\n  last message     {last}");
    let truncated = if feed.gaps_truncated { ", at least; the list of ranges is full" } else { "" };
    let here = if lost_here.is_empty() { "" } else { "; this host lost frames, see below" };
    let gap_messages = terms.gap_messages - stops.iter().map(|stop| stop.messages as i64).sum::<i64>();
    // One range can have messages of both causes.
    let gaps = terms.gaps - stops.iter().map(|stop| stop.gaps as i64).sum::<i64>();
    let gaps = if stops.is_empty() { gaps } else { gaps.max(i64::from(gap_messages > 0)) };
    for (name, value, what) in [
        ("sessions", terms.sessions, sluice_base::units::counted(terms.runs.unsigned_abs(), "run")),
        ("offered", terms.offered, "messages received on all sides".into()),
        ("messages", terms.messages, "merged in order, each once".into()),
        ("duplicates", terms.duplicates, "messages that had already arrived".into()),
        ("gaps", gaps, format!("of {gap_messages} messages, lost on every side{truncated}{here}")),
        ("filled late", terms.late_fills, "messages that arrived after they were counted as lost".into()),
        ("late", terms.late, "other late messages".into()),
        (
            "not merged",
            terms.rejected_wild + terms.rejected_overflow + terms.rejected_limit,
            format!(
                "wild {}, overflow {}, limit {}",
                terms.rejected_wild, terms.rejected_overflow, terms.rejected_limit
            ),
        ),
        (
            "stored",
            terms.stored,
            format!("lost by the store {}, lost before the store {}", terms.store_lost, terms.not_handed),
        ),
        ("published", terms.published, format!("refused by the ring {}", terms.publish_refused)),
        ("open", feed.held, format!("waiting or missing at the end; {} not yet on the disk", feed.in_flight)),
    ] {
        let _ = writeln!(text, "  {name:<12} {value:>15}  {what}");
    }
    let _ = writeln!(
        text,
        "  {:<12} {:>15} {:>12} {:>12} {:>15} {:>10} {:>12}",
        "side", "messages", "lost", "recovered", "first copies", "reordered", "dropped here"
    );
    for side in &feed.sides {
        let terms = &side.terms;
        let _ = writeln!(
            text,
            "  {:<12} {:>15} {:>12} {:>12} {:>15} {:>10} {:>12}",
            format!("{} ({})", side.side, side.name),
            terms.messages,
            terms.lost,
            terms.recovered,
            terms.first,
            terms.reordered,
            terms.dropped_here
        );
    }
    if !lost_here.is_empty() {
        text.push_str("  \"dropped here\" counts only full links between the cores, and not the frames that this host lost before\n");
    }
    for stop in stops {
        let (messages, from, to) =
            (sluice_base::units::counted(stop.messages, "message"), instant(stop.from_ns), instant(stop.to_ns));
        let _ = writeln!(text, "  {messages} not captured while sluice was stopped, from {from} to {to}");
    }
    for loss in lost_here {
        let _ = writeln!(text, "  lost on this host: {}", loss.line());
    }
    // The report of an earlier release has only these.
    for side in &feed.sides {
        for (frames, reason, what) in [
            (side.terms.nic_missed, "nic_missed", "lost, because the NIC had no buffer"),
            (side.terms.rx_ring_full, "rx_ring_full", "lost, because the receive ring was full"),
            (side.terms.rx_dropped, "rx_dropped", "dropped by the socket"),
        ] {
            if frames > 0 && lost_here.iter().all(|loss| loss.reason != reason) {
                let name = &side.side;
                let _ = writeln!(
                    text,
                    "  side {name}: {frames} frames {what}: this host may have lost the messages, not the network"
                );
            }
        }
    }
}

fn clock(clock: &ClockDay, text: &mut String) {
    let terms = &clock.terms;
    let offset = match clock.tai_offset_seconds {
        Some(offset) => format!("TAI - UTC {offset} s"),
        None => "TAI - UTC not set".into(),
    };
    let share = |looks: i64| match (looks, terms.looks) {
        (_, 0) => "never checked".into(),
        (looks, all) if looks == all => "all the time".to_string(),
        (looks, all) => format!("in {looks} of {all} checks"),
    };
    let _ = writeln!(
        text,
        "\nclock: {offset}, known {}; synchronised {}; {} steps of {} s in total; {} packets without a timestamp",
        share(terms.tai_known_looks),
        share(terms.synchronized_looks),
        terms.steps,
        terms.stepped_ns as f64 / 1e9,
        terms.unstamped_frames
    );
}
