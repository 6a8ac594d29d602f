//! The cause and the next step for each kind of loss.

use serde_json::Value;

use super::Advice;
use crate::metrics::fields::{items, number};

pub(super) const RING_MISSED: Advice<'_> = Advice(
    "they arrived after hold had passed, or after the window was full",
    "set hold above the delay between the sides; a store has these messages",
    "lost-on-every-side",
);
pub(super) const REFUSED: Advice<'_> = Advice(
    "sluice refused the packets, and no side has a good copy",
    "read the log for their sender",
    "unplaced-packets",
);
pub(super) const RESTART: Advice<'_> = Advice(
    "a restart during the session",
    "take the messages from the store of another host, and restart only outside the session",
    "restart",
);
pub(super) const BEFORE_STORE: Advice<'_> = Advice(
    "the store did not take them in time",
    "raise link and copy_frames, or give the store its own core",
    "lost-on-this-host",
);
pub(super) const RING_REFUSED: Advice<'_> = Advice(
    "they are too long for the ring, or the link to publish_core was full",
    "raise publish_arena, or with publish_core raise link",
    "lost-on-this-host",
);
pub(super) const UNPLACED_RATE: Advice<'_> = Advice(
    "they came faster than unplaced_rate, or the store was busy",
    "remove the reason why packets are unplaced, or raise unplaced_rate",
    "unplaced-packets",
);
pub(super) const DELETED: Advice<'_> =
    Advice("a user or a cleanup job deletes files in the store", "stop it, and set retain instead", "disk-full");
pub(super) const DISK_ERROR: Advice<'_> =
    Advice("the file system returned an error", "read the log and dmesg, and check the disk", "disk-full");
pub(super) const UNDELIVERED: Advice<'_> = Advice(
    "the segments were deleted while they waited, or they cannot be read",
    "read the log for their names, and check the destination",
    "undelivered-segments",
);
pub(super) const MIRROR: Advice<'_> = Advice(
    "the source's ring had overwritten the records before the mirror got them",
    "check the network to the mirror, or use a larger ring at the source",
    "stale-mirror",
);
pub(super) const READER: Advice<'_> = Advice(
    "the reader fell more than one ring behind",
    "make the reader faster, or use a larger ring",
    "lagging-subscriber",
);
pub(super) const LEDGERS_UNWRITTEN: Advice<'_> = Advice(
    "the disk was too slow or full, so they were never written",
    "check the disk, or raise backlog_bytes",
    "disk-full",
);
pub(super) const LEDGERS_DAMAGED: Advice<'_> =
    Advice("they could not be read from the disk", "read the log and dmesg, then import them again", "disk-full");
pub(super) const LEDGERS_NO_SPACE: Advice<'_> = Advice(
    "the disk is too small, so sluice deletes the oldest ledgers",
    "free some space, or lower retention",
    "disk-full",
);
pub(super) const LEDGER_GAP: Advice<'_> = Advice(
    "the source skipped them, or they were lost on the disk",
    "stop the server, and fill the gap with \"sluice ledger import\"",
    "no-ledgers",
);

/// The most likely cause of the messages that every side of a feed has lost. Causes on this host come first.
pub(super) fn gaps(status: &Value, feed: &Value) -> Advice<'static> {
    let is_own = |loss: &Value| items(&loss["feeds"]).contains(&feed["feed"]);
    let is_refusal = |of: &Value| of["fault"] == true || matches!(of["reason"].as_str(), Some("checksum" | "sender"));
    let live = items(&feed["sides_live"]);
    if items(&status["capture"]["lost_here"]).iter().any(is_own) {
        Advice(
            "probably this host, because it dropped frames of this feed",
            "stop these drops first",
            "lost-on-this-host",
        )
    } else if items(&feed["findings"]).iter().any(is_refusal) {
        let next_step = "run \"sluice stat\" for the reason";
        Advice("probably the packets that sluice could not place in a stream", next_step, "unplaced-packets")
    } else if feed["from_files"] == true {
        Advice("no input file contains them", "add a capture of another side or host", "lost-on-every-side")
    } else if live.contains(&true.into()) && live.contains(&false.into()) {
        let cause = "probably the network: a side is silent, so it cannot fill the gaps of the others";
        Advice(cause, "bring the silent side back", "no-packets")
    } else {
        Advice(
            "probably the network or the venue, because this host counted no drops",
            "send the groups and times of the gaps to the network team",
            "lost-on-every-side",
        )
    }
}

/// The first words of the next steps in the lines of findings.
const STEP_WORDS: [&str; 7] = ["check ", "compare ", "raise ", "give ", "read ", "both sides must ", "all sides must "];

/// The line of a finding ends with its next step, if it has one.
pub(super) fn finding(line: &str) -> Advice<'_> {
    let has_step = |(_, step): &(&str, &str)| STEP_WORDS.iter().any(|verb| step.starts_with(verb));
    let (cause, next_step) = line.rsplit_once(": ").filter(has_step).unwrap_or((line, "read the log for the details"));
    Advice(cause, next_step, "unplaced-packets")
}

/// The cause for which a store has lost most records.
pub(super) fn store(store: &Value) -> Advice<'static> {
    let causes = store["lost_by_cause"].as_object().into_iter().flatten().filter(|(_, count)| number(count) > 0);
    match causes.max_by_key(|(_, count)| number(count)).map(|(cause, _)| cause.as_str()) {
        Some("no_space") => Advice("the disk was full", "free some space; do not restart sluice", "disk-full"),
        Some("disk_slow") => Advice("the disk was too slow", "check the disk, or raise blocks_in_flight", "disk-full"),
        Some("write_error") => DISK_ERROR,
        Some("too_long") => Advice("the records are longer than a block", "raise block", ""),
        Some(_) => Advice("a bug in sluice", "report it with the output of \"sluice stat --json\"", ""),
        None => Advice("the disk was full, too slow or failing", "read the log, and check the disk", "disk-full"),
    }
}
