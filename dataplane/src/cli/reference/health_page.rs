//! The reference page of the health reasons.

use sluice_runtime::metrics::health_sign::{HealthReason, Level};

pub(super) fn markdown() -> String {
    let mut reasons = HealthReason::ALL.to_vec();
    reasons.sort_by_key(|reason| reason.label());
    let row = |reason: HealthReason| {
        let level = reason.level().label().replace('_', " ");
        let fix = section(reason).map(|anchor| format!("[{}](../troubleshoot.md#{anchor})", anchor.replace('-', " ")));
        format!(
            "| `{}` | {level} | {} | {} | {} |\n",
            reason.label(),
            after(reason),
            cause(reason),
            fix.unwrap_or_default()
        )
    };
    format!(include_str!("health_page.txt"), reasons = reasons.into_iter().map(row).collect::<String>())
}

/// How long the cause must last. Some workers set their own time, or wait before they report the cause.
fn after(reason: HealthReason) -> String {
    let seconds = reason.after_ns() / 1_000_000_000;
    match reason {
        HealthReason::CoreSlow => "half of `stall`".into(),
        HealthReason::RecoverFails => format!("{} s", seconds + 2),
        HealthReason::MirrorBehind | HealthReason::ServedMirrorBehind => format!("{} s", seconds + 3),
        _ if reason.level() == Level::NotReady => "–".into(),
        _ if seconds == 0 => "at once".into(),
        _ => format!("{seconds} s"),
    }
}

/// The anchor of the section with the fix.
fn section(reason: HealthReason) -> Option<&'static str> {
    use HealthReason as R;
    Some(match reason {
        R::Starting
        | R::Draining
        | R::LedgerEnded
        | R::CoreUnpinned
        | R::GenericPath
        | R::RingMissing
        | R::ReloadRefused
        | R::ReloadIncomplete
        | R::LedgerGap => return None,
        R::NicClock => "the-clock-of-a-nic",
        R::CoreSlow => "stalled-core",
        R::SidesSilent | R::SideSilent => "no-packets",
        R::GroupSilent => "silent-group",
        R::InterfaceMissing | R::RestartNeeded | R::NoInterface => "a-lost-interface",
        R::OtherProgram => "another-program",
        R::RecoverFails => "lost-on-every-side",
        R::FramesLost => "lost-on-this-host",
        R::Unplaced | R::CopiesDiffer => "unplaced-packets",
        R::MessagesLost | R::SpareQueue => "a-slow-core",
        R::Residue => "report-a-bug",
        R::StoreFull | R::StoreLosing | R::StoreShort | R::LedgerLosing => "disk-full",
        R::StoreFailing | R::StoreStalled => "a-failing-disk",
        R::DeliveryFailing | R::DeliveryLate => "undelivered-segments",
        R::MirrorDisconnected
        | R::MirrorStale
        | R::MirrorBehind
        | R::ServedMirrorBehind
        | R::MirrorGaps
        | R::ServeWithoutRing
        | R::ProducerGone => "stale-mirror",
        R::LedgerNotBegun | R::LedgerFailed | R::LedgerSilent | R::RelayDisconnected | R::LedgerOld => "no-ledgers",
    })
}

fn cause(reason: HealthReason) -> &'static str {
    use HealthReason as R;
    match reason {
        R::Starting => "The process is starting.",
        R::Draining => "The process is stopping, and accepts no new data.",
        R::CoreSlow => "A core is stuck. After `stall` the process ends.",
        R::CoreUnpinned => {
            "A core's CPU is offline, or has left the cpuset. The core uses other CPUs until its own returns."
        }
        R::SidesSilent => {
            "Every line of a feed has been silent for its `side_timeout`. Only trading hours count. The reason's text names a filter \
             of the NIC if that is the probable cause."
        }
        R::SideSilent => "One line is silent while another is live, so there is no second copy.",
        R::GroupSilent => {
            "A group has been silent for its feed's `group_timeout`, while others are live. This reason appears only if you set `group_timeout`."
        }
        R::InterfaceMissing => "The interface of a line, or that of its `join`, does not exist.",
        R::RestartNeeded => "A lost interface is back, and only a restart can open it.",
        R::ReloadRefused => {
            "The last [reload](service.md#reloading) found errors in the configuration file. The next start would fail."
        }
        R::ReloadIncomplete => "The last [reload](service.md#reloading) found changes that need a restart.",
        R::NoInterface => "The interfaces of all lines of a feed are missing.",
        R::OtherProgram => {
            "Another program has begun to receive a captured group, and gets no packets. The capture continues, but the next start would refuse."
        }
        R::RecoverFails => {
            "A feed's request server sends none of the requested messages. The reason's text names the server and the cause."
        }
        R::FramesLost => "This host dropped or cut a frame. The reason's text names the cause and the fix.",
        R::Unplaced => {
            "Packets are kept aside as unplaced, for a reason that points to a fault. They are neither new messages nor proved copies."
        }
        R::CopiesDiffer => {
            "Two groups that should be copies carry different messages; the reason's text names both groups. Or one channel reaches two cores."
        }
        R::GenericPath => {
            "The driver refuses the XDP program, so the kernel copies every frame. The reason's text names the cause and the fix."
        }
        R::MessagesLost => {
            "Messages, raw frames or unplaced packets did not reach the store. Or messages did not reach the ring."
        }
        R::Residue => "The message counters do not match while no message arrives. This is a bug: please report it.",
        R::StoreFull => "The store's file system is full.",
        R::StoreLosing => "Records could not be stored.",
        R::StoreFailing => {
            "A write, a sync or a seal failed, or an open segment was deleted. Or segments were damaged or deleted before \
             their upload."
        }
        R::StoreStalled => {
            "The disk finishes no write, or no sync. Records wait in memory until every block is in use."
        }
        R::StoreShort => {
            "`free_min` deletes segments within a minute of their seal, or has deleted all. The reason's text shows the period that the \
             store covers."
        }
        R::DeliveryFailing => "Each attempt of `upload` or `on_seal` fails.",
        R::DeliveryLate => {
            "A segment has waited longer than `deliver_within`, retention cannot delete it because it is undelivered, or the `on_seal` command falls behind."
        }
        R::MirrorDisconnected => "A mirror has no connection to its source.",
        R::MirrorStale => "A mirror's source is silent, or the source's producer has stopped.",
        R::MirrorBehind => {
            "A record of the source is missing in a mirror's copy. Reconnecting does not restart the 5 s."
        }
        R::ServedMirrorBehind => "The source sees that a record is missing in one of its mirrors.",
        R::NicClock => {
            "With hardware timestamps, a NIC's clock is more than 5 ms from the host's. The reason's text names the NIC and the distance."
        }
        R::SpareQueue => {
            "Frames arrive on a queue with a short ring, because the NIC's RSS table or rules have changed since the start."
        }
        R::MirrorGaps => "A mirror had to leave out records.",
        R::ServeWithoutRing => "There is no ring to serve.",
        R::ProducerGone => {
            "The producer of the served ring has stopped or is stuck. sluice knows this only for its own rings."
        }
        R::RingMissing => "The file of a published ring or of a mirror was deleted, and cannot be created again.",
        R::LedgerNotBegun => "No ledger has come from the source yet. Or a relay has no ledger and no upstream.",
        R::LedgerFailed => "The ledger source has failed, or a node has delivered no ledger since its failure.",
        R::LedgerEnded => "A finite source, such as a file, has delivered its last ledger.",
        R::LedgerSilent => {
            "No new ledger came. If ten times `synthetic_interval` or `cadence` is more than 60 s, sluice waits that long instead."
        }
        R::RelayDisconnected => "A relay has no connection to its upstream.",
        R::LedgerLosing => {
            "Ledgers could not be written, were deleted before they were written, or could not be read again. A new gap counts too."
        }
        R::LedgerGap => "Ledgers are [missing between the stored ones](../ledger.md#gaps).",
        R::LedgerOld => "The latest ledger closed longer ago than `ledger_age_max`.",
    }
}
