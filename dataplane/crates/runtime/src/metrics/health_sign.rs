//! Health: all reasons, and the signs with which a job reports them.
//!
//! A sign is about one moment. [`super::health`] decides whether it lasts long enough to be a reason, so a job only reads its counters.

/// The effect of a reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    /// Data is lost, or no data comes: `/healthz` answers 503.
    Unhealthy,
    /// The process is starting or stopping: `/readyz` answers 503.
    NotReady,
    /// It is only shown.
    Shown,
}

impl Level {
    /// As text and JSON say it.
    pub fn label(self) -> &'static str {
        match self {
            Level::Unhealthy => "unhealthy",
            Level::NotReady => "not_ready",
            Level::Shown => "shown",
        }
    }
}

const SECOND: i64 = 1_000_000_000;

/// One reason's properties. `docs/reference/health.md` is generated from them.
struct Row {
    label: &'static str,
    level: Level,
    /// How long its sign must last before it is a reason, ns.
    after_ns: i64,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident: $label:literal, $level:ident, $after_seconds:literal;)*) => {
        /// Why the process is not healthy, or not ready: the labels of the metric, the log and the JSON.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum HealthReason {
            $($(#[$doc])* $variant,)*
        }

        const ROWS: &[Row] =
            &[$(Row { label: $label, level: Level::$level, after_ns: $after_seconds * SECOND },)*];

        impl HealthReason {
            pub const ALL: &'static [HealthReason] = &[$(HealthReason::$variant,)*];
        }
    };
}

reasons! {
    /// The process is starting.
    Starting: "starting", NotReady, 0;
    /// The stop has begun.
    Draining: "draining", NotReady, 0;
    /// A core is stuck. The sign sets the time: half of the time after which the process ends.
    CoreSlow: "core_slow", Unhealthy, 5;
    /// No side of a captured feed is live. The feed's own `side_timeout` has passed already.
    SidesSilent: "sides_silent", Unhealthy, 1;
    /// One side is not live, another is: nothing is lost yet.
    SideSilent: "side_silent", Shown, 1;
    /// Frames were lost on this host, before an arbiter saw them.
    FramesLost: "frames_lost", Unhealthy, 0;
    /// A NIC's driver does not run the XDP program: the kernel copies every frame.
    GenericPath: "generic_path", Shown, 0;
    /// Arbitrated messages were lost before the store or the ring.
    MessagesLost: "messages_lost", Unhealthy, 0;
    /// The message balance has a difference while no message comes: a bug of this program.
    Residue: "residue", Unhealthy, 10;
    /// The store's file system is full.
    StoreFull: "store_full", Unhealthy, 0;
    /// Records could not be stored.
    StoreLosing: "store_losing", Unhealthy, 0;
    /// Writes, syncs or seals failed for good.
    StoreFailing: "store_failing", Unhealthy, 0;
    /// A mirror has no session with its source.
    MirrorDisconnected: "mirror_disconnected", Unhealthy, 10;
    /// A mirror's source is silent, or reports that its producer has stopped.
    MirrorStale: "mirror_stale", Unhealthy, 5;
    /// A mirror lost records.
    MirrorGaps: "mirror_gaps", Unhealthy, 0;
    /// There is no ring to serve.
    ServeWithoutRing: "serve_without_ring", Unhealthy, 10;
    /// The served ring's producer has stopped or is stuck.
    ProducerGone: "producer_gone", Unhealthy, 5;
    /// The ledgers' source has not begun, or a relay does not know its upstream's run.
    LedgerNotBegun: "ledger_not_begun", NotReady, 0;
    LedgerFailed: "ledger_failed", Unhealthy, 0;
    /// The ledgers' source has ended.
    LedgerEnded: "ledger_ended", Shown, 0;
    /// No new ledger came for too long (given with the sign).
    LedgerSilent: "ledger_silent", Unhealthy, 60;
    /// A relay has no connection to its upstream.
    RelayDisconnected: "relay_disconnected", Unhealthy, 30;
    /// Ledgers were lost to retention, or could not be written.
    LedgerLosing: "ledger_losing", Unhealthy, 0;
    /// A feed's request server sends none of the requested messages. Its worker has waited already.
    RecoverFails: "recover_fails", Shown, 0;
    /// Packets are neither messages of a stream nor copies, for a reason that points to a fault.
    Unplaced: "unplaced", Unhealthy, 0;
    /// Two groups that should be copies have different messages.
    CopiesDiffer: "copies_differ", Unhealthy, 0;
    /// Ledgers are missing between the stored ones. A restart does not help, and all others are served.
    LedgerGap: "ledger_gap", Shown, 0;
    /// The latest ledger closed too long ago: the node is catching up.
    LedgerOld: "ledger_old", NotReady, 0;
    /// The file of a published ring or of a mirror is gone, and cannot be made again.
    RingMissing: "ring_missing", Unhealthy, 0;
    /// Each try to deliver a sealed segment fails.
    DeliveryFailing: "delivery_failing", Unhealthy, 10;
    /// A sealed segment waits too long for its destination.
    DeliveryLate: "delivery_late", Unhealthy, 10;
    /// The limit on free space deletes segments soon after their seal.
    StoreShort: "store_short", Unhealthy, 0;
    /// A group is silent beside live ones, and its feed has a `group_timeout`. That time has passed already.
    GroupSilent: "group_silent", Unhealthy, 0;
    /// The store's disk finishes no write, or no sync.
    StoreStalled: "store_stalled", Unhealthy, 10;
    /// A core's CPU is offline, or has left the cpuset.
    CoreUnpinned: "core_unpinned", Shown, 0;
    /// The interface of a side, or that of its `join`, does not exist.
    InterfaceMissing: "interface_missing", Shown, 0;
    /// A lost interface is back, and only a start can open it.
    RestartNeeded: "restart_needed", Shown, 0;
    /// Each side of a feed lacks an interface.
    NoInterface: "no_interface", Unhealthy, 0;
    /// A socket of another program loses its packets to the capture.
    OtherProgram: "other_program", Unhealthy, 0;
    /// A mirror's copy lacks a record of its source for too long. The sign comes after 3 s.
    MirrorBehind: "mirror_behind", Unhealthy, 2;
    /// The same, as the source sees it. The source itself works.
    ServedMirrorBehind: "served_mirror_behind", Shown, 2;
    /// A NIC that gives timestamps has another time than the host.
    NicClock: "nic_clock", Unhealthy, 0;
    /// A queue with a short ring has got frames: nothing is lost yet.
    SpareQueue: "spare_queue", Shown, 0;
    /// The last reload found errors in the configuration file.
    ReloadRefused: "reload_refused", Shown, 0;
    /// The last reload found changes that only a restart applies.
    ReloadIncomplete: "reload_incomplete", Shown, 0;
}

impl HealthReason {
    /// These explain the silence of a side, so they come before it.
    pub(super) fn is_of_interface(self) -> bool {
        matches!(self, HealthReason::InterfaceMissing | HealthReason::RestartNeeded | HealthReason::NoInterface)
    }

    fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    pub fn label(self) -> &'static str {
        self.row().label
    }

    /// The effect of the reason.
    pub fn level(self) -> Level {
        self.row().level
    }

    /// How long its sign must last before it is a reason, ns. A sign can have another time.
    pub fn after_ns(self) -> i64 {
        self.row().after_ns
    }
}

/// When a sign becomes a reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SignRule {
    /// While it is there.
    Holds,
    /// While something has not begun. It begins only once, so the reason ends at once.
    NotBegun,
    /// While this number does not change.
    Still(u64),
    /// When this count of errors grows. It starts at 0.
    Grows(u64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sign {
    /// The reason that it may become.
    pub reason: HealthReason,
    /// The interface, store, feed or other part with the problem. Reason and subject together identify a sign.
    pub subject: String,
    /// One line for the operator, without a number that changes.
    pub what: String,
    /// When it becomes a reason.
    pub shape: SignRule,
    /// How long it must last before it is a reason, ns.
    pub after_ns: i64,
}

impl Sign {
    /// A sign of `subject`.
    pub fn new(reason: HealthReason, shape: SignRule, subject: impl Into<String>, what: impl Into<String>) -> Sign {
        Sign { reason, subject: subject.into(), what: what.into(), shape, after_ns: reason.after_ns() }
    }

    /// The same with another duration.
    #[must_use]
    pub fn after(mut self, after_ns: i64) -> Sign {
        self.after_ns = after_ns;
        self
    }
}

/// The share of the messages that a side lacks, if that makes it a weak second copy. A few messages can still be on their way.
pub fn weak_percent(lacks: u64, messages: u64) -> Option<f64> {
    const PERCENT_MAX: f64 = 1.0;
    const MESSAGES_MIN: u64 = 100;
    let percent = 100.0 * lacks as f64 / messages.max(lacks).max(1) as f64;
    (lacks >= MESSAGES_MIN && percent > PERCENT_MAX).then_some(percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_a_label_of_its_own() {
        let mut labels: Vec<&str> = HealthReason::ALL.iter().map(|reason| reason.label()).collect();
        assert!(labels.iter().all(|label| label.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')));
        labels.sort_unstable();
        labels.dedup();
        assert_eq!(labels.len(), HealthReason::ALL.len());
        assert_eq!(HealthReason::SidesSilent.label(), "sides_silent");
        assert_eq!(HealthReason::SideSilent.level(), Level::Shown);
    }
}
