//! Every kind of loss, with its words and its effects on the verdict and the exit code.

/// How a loss shows in the verdict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Alarm {
    /// Red for a minute, then yellow for the rest of the trading day.
    Recent,
    /// Yellow for the rest of the trading day.
    Past,
    /// Yellow as long as its job lists it.
    Lasting,
    /// Red as long as its job lists it.
    Present,
}

/// The effect of a loss on the exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// This process has kept all that it got. The loss is that of the feed, or of another process.
    None,
    /// Code 3, if the run ends by itself.
    Incomplete,
    /// Code 3, also after a signal.
    Damaged,
    /// Code 4, if the run ends by itself.
    Failed,
}

/// The type of the part that a loss names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Feed,
    Store,
    Mirror,
    Server,
    Reader,
    Other,
}

/// The usual words of a kind. A job replaces them where it knows more.
pub(super) struct Words {
    /// `None` if the amount is unknown.
    pub unit: Option<&'static str>,
    pub state: &'static str,
    pub cause: &'static str,
    pub next_step: &'static str,
    pub anchor: &'static str,
}

struct Row {
    label: &'static str,
    part: Part,
    alarm: Alarm,
    effect: Effect,
    words: Words,
}

/// A cause, a next step, and an anchor.
type Advice = [&'static str; 3];

const BEFORE_STORE: Advice = [
    "the store did not take them in time",
    "raise link and copy_frames, or give the store its own core",
    "lost-on-this-host",
];
const DISK_ERROR: Advice =
    ["the file system returned an error", "read the log and dmesg, and check the disk", "disk-full"];
const STORE: Advice = ["the disk was full, too slow or failing", "read the log, and check the disk", "disk-full"];
const MIRROR: Advice = [
    "the source overwrote the records first, or its producer restarted (an unknown loss, counted as 1)",
    "enlarge the source's ring, or check the network to the mirror; stop a producer before its ring server",
    "stale-mirror",
];
const UNPLACED: Advice = ["packets fit no stream", "read the log for the details", "unplaced-packets"];
const HOST: Advice =
    ["a buffer was full, or a filter dropped them", "run \"sluice stat\" for the reason", "lost-on-this-host"];

macro_rules! kinds {
    ($($variant:ident $label:literal: $part:ident, $alarm:ident, $effect:ident, $unit:expr, $state:literal, $advice:expr;)*) => {
        /// The ways to lose data.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum LossKind {
            $($variant,)*
        }

        const ROWS: &[Row] = &[$({
            let [cause, next_step, anchor] = $advice;
            let words = Words { unit: $unit, state: $state, cause, next_step, anchor };
            Row { label: $label, part: Part::$part, alarm: Alarm::$alarm, effect: Effect::$effect, words }
        },)*];

        impl LossKind {
            pub const ALL: &'static [LossKind] = &[$(LossKind::$variant,)*];
        }
    };
}

// Variant, label: part, alarm, effect, unit, state, advice.
kinds! {
    FeedGap "feed_gap": Feed, Recent, None, Some("message"), "lost on every side", [
        "probably the network or the venue, because this host counted no drops",
        "fill the store with \"sluice store repair\", and send the gaps to the network team",
        "lost-on-every-side",
    ];
    RingMissed "ring_missed": Feed, Recent, None, Some("message"), "missed by the ring's readers: raise hold", [
        "they arrived after hold had passed, or after the window was full",
        "set hold above the delay between the sides; a store has these messages",
        "lost-on-every-side",
    ];
    Refused "refused": Feed, Recent, None, None, "messages may be missing", [
        "the packets are unplaced, and no side has a good copy",
        "read the log for their sender",
        "unplaced-packets",
    ];
    NotRunning "not_running": Feed, Past, None, Some("message"), "not captured while sluice was stopped", [
        "a restart during the session",
        "fill the store from another host with \"sluice store repair\", and restart only outside the session",
        "restart",
    ];
    RunNotContinued "run_not_continued": Feed, Past, None, None, "an unknown number of messages is missing", [
        "the sequence numbers do not continue those in the store",
        "read the log for the details",
        "unplaced-packets",
    ];
    SilentEnd "silent_end": Feed, Past, None, None, "messages may be missing", [
        "no end mark arrived, and no later sequence number shows how many messages were sent",
        "check the links and the joins. If the silence is normal, correct hours or set quiet",
        "no-packets",
    ];
    KeptDamaged "kept_damaged": Feed, Recent, None, Some("packet"), "kept with a wrong checksum", [
        "the checksums stayed wrong, and no other side had right ones",
        "check the cables and switches",
        "unplaced-packets",
    ];
    BeforeStore "before_store": Feed, Recent, Failed, Some("message"), "lost before the store", BEFORE_STORE;
    RawBeforeStore "raw_before_store": Feed, Recent, Failed, Some("raw frame"), "lost before the store", BEFORE_STORE;
    EventsBeforeStore "events_before_store": Feed, Recent, Failed, Some("gap record"), "lost before the store", BEFORE_STORE;
    UnplacedBeforeStore "unplaced_before_store": Feed, Recent, Failed, Some("unplaced packet"), "lost before the store", [
        "they came faster than unplaced_rate, or the store was busy",
        "remove the reason why packets are unplaced, or raise unplaced_rate",
        "unplaced-packets",
    ];
    RingRefused "ring_refused": Feed, Recent, Failed, Some("message"), "refused by the ring", [
        "they are too long for the ring, or the link to publish_core was full",
        "raise publish_arena, or with publish_core raise link",
        "lost-on-this-host",
    ];
    Unplaced "unplaced": Feed, Recent, Incomplete, None, "messages may be missing", UNPLACED;
    CutPackets "cut_packets": Feed, Past, Incomplete, None, "messages may be missing", UNPLACED;
    CopiesDiffer "copies_differ": Feed, Past, Incomplete, None, "messages may be missing", UNPLACED;
    CopiesNotMerged "copies_not_merged": Feed, Lasting, Incomplete, None, "messages may be missing", UNPLACED;
    HostDropped "host_dropped": Other, Recent, Failed, Some("frame"), "dropped by this host", HOST;
    SideFiltered "side_filtered": Other, Present, Failed, None, "probably all frames of a side dropped by this host", HOST;
    FileDamage "file_damage": Other, Lasting, Damaged, None, "damaged", [
        "a part cannot be read",
        "get another copy of the file",
        "",
    ];
    NotStored "not_stored": Store, Recent, Failed, Some("record"), "not stored", STORE;
    EventsNotStored "events_not_stored": Store, Recent, Failed, Some("event record"), "not stored", STORE;
    SegmentDeleted "segment_deleted": Store, Recent, Failed, Some("open segment"), "deleted by another program", [
        "a user or a cleanup job deletes files in the store",
        "stop it, and set retain instead",
        "disk-full",
    ];
    DiskFailed "disk_failed": Store, Recent, Failed, Some("disk operation"), "failed", DISK_ERROR;
    Undelivered "undelivered": Store, Recent, Incomplete, Some("segment"), "damaged or deleted before the delivery", [
        "the segments were deleted while they waited, or they cannot be read",
        "read the log for their names, and check the destination",
        "undelivered-segments",
    ];
    MirrorGap "mirror_gap": Mirror, Recent, Failed, Some("record"), "missing", MIRROR;
    ServedGap "served_gap": Server, Recent, None, Some("gap"), "in its mirrors", MIRROR;
    ReaderLapped "reader_lapped": Reader, Recent, None, Some("record"), "overwritten unread", [
        "the reader fell more than one ring behind",
        "make the reader faster, or use a larger ring",
        "lagging-subscriber",
    ];
    LedgersUnwritten "ledgers_unwritten": Other, Recent, Failed, Some("ledger"), "lost", [
        "the disk was too slow or full, so they were never written",
        "check the disk, or raise backlog_bytes",
        "disk-full",
    ];
    LedgersDamaged "ledgers_damaged": Other, Recent, Failed, Some("ledger"), "lost", [
        "they could not be read from the disk",
        "read the log and dmesg, then import them again",
        "disk-full",
    ];
    LedgerDiskFull "ledger_disk_full": Other, Recent, Failed, Some("write"), "failed on a full disk", [
        "the disk is too small, so sluice deletes the oldest ledgers",
        "free some space, or lower retention",
        "disk-full",
    ];
    LedgerDiskFailed "ledger_disk_failed": Other, Recent, Failed, Some("write"), "failed", DISK_ERROR;
    LedgerGap "ledger_gap": Other, Lasting, None, Some("ledger"), "missing", [
        "the source skipped them, or they were lost on the disk",
        "stop the server, and fill the gap with \"sluice ledger import\"",
        "no-ledgers",
    ];
}

impl LossKind {
    fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// Its name in the daily report.
    pub fn label(self) -> &'static str {
        self.row().label
    }

    pub fn alarm(self) -> Alarm {
        self.row().alarm
    }

    pub fn effect(self) -> Effect {
        self.row().effect
    }

    /// Whether it is a state that counts on each day until it ends.
    pub fn lasts(self) -> bool {
        matches!(self.alarm(), Alarm::Lasting | Alarm::Present)
    }

    /// The unit of its count; `None` if the amount is unknown.
    pub fn unit(self) -> Option<&'static str> {
        self.words().unit
    }

    pub(super) fn words(self) -> &'static Words {
        &self.row().words
    }

    pub(super) fn is_of_feed(self) -> bool {
        self.row().part == Part::Feed
    }

    pub(super) fn subject(self, name: &str) -> String {
        match self.row().part {
            Part::Feed => format!("feed {name}"),
            Part::Store => format!("store {name}"),
            Part::Mirror => format!("mirror {name}"),
            Part::Server => format!("ring server {name}"),
            Part::Reader => format!("reader \"{name}\""),
            Part::Other => name.into(),
        }
    }
}
