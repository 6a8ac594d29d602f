//! The destinations of a store in the metrics, the status and the health.

use serde_json::{Value, json};
use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_base::wire::url_secrets::without_secrets;
use sluice_runtime::metrics::counter_table::{Field, add_json};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::number_text::lasting;

use super::StoreView;
use crate::archive::delivery::DestinationStatus;

const LABELS: &[&str] = &["store", "destination"];

type DestinationField = Field<DestinationStatus>;

/// The numbers of one destination: `upload`, `on_seal` or `tables`.
pub(super) const DESTINATION: [DestinationField; 10] = [
    DestinationField::counter("delivered_segments", |of| of.delivered).metric(
        "sluice_store_destination_delivered_segments",
        LABELS,
        "Segments that this destination has received: \"upload\", \"on_seal\" or \"tables\"",
    ),
    DestinationField::gauge("waiting_segments", |of| of.waiting).metric(
        "sluice_store_destination_waiting_segments",
        LABELS,
        "Sealed segments that wait for this destination",
    ),
    DestinationField::gauge("waiting_bytes", |of| of.waiting_bytes).metric(
        "sluice_store_destination_waiting_bytes",
        LABELS,
        "Size of these segments",
    ),
    DestinationField::gauge("", |of| of.oldest_ns as u64).metric(
        "sluice_store_destination_oldest_waiting_seconds",
        LABELS,
        "Time since the oldest of these segments was sealed; 0 if none waits",
    ),
    DestinationField::flag("late", |of| lateness(of).is_some().into()).metric(
        "sluice_store_destination_late",
        LABELS,
        "Whether a segment has waited longer than deliver_within, retention waits for it, or its command falls behind",
    ),
    DestinationField::flag("failing", |of| of.error.is_some().into()).metric(
        "sluice_store_destination_failing",
        LABELS,
        "Whether the last try has failed, and the destination has accepted no data since",
    ),
    DestinationField::counter("failed_tries", |of| of.failed).metric(
        "sluice_store_destination_failed_tries",
        LABELS,
        "Failed tries to deliver a segment",
    ),
    DestinationField::counter("missed_segments", |of| of.missed).metric(
        "sluice_store_destination_missed_segments",
        LABELS,
        "Segments that were damaged or deleted before this destination received them",
    ),
    DestinationField::counter("lost_segments", |of| of.archive.lost).metric(
        "sluice_store_destination_lost_segments",
        LABELS,
        "Delivered segments that the archive was found to lack, also if sluice has sent them again",
    ),
    DestinationField::flag("resending_stopped", |of| of.archive.has_lost_twice.into()).metric(
        "sluice_store_destination_resending_stopped",
        LABELS,
        "Whether the archive has lost a segment twice, so that sluice no longer sends that segment",
    ),
];

/// Why a destination is late.
fn lateness(destination: &DestinationStatus) -> Option<&'static str> {
    match destination {
        DestinationStatus { is_late: true, .. } => Some("that is longer than deliver_within"),
        DestinationStatus { blocks_retention: true, .. } => Some("the store exceeds a limit of its retention"),
        DestinationStatus { is_overtaken: true, .. } => Some("the command hangs, or is too slow"),
        _ => None,
    }
}

fn seconds(ns: i64) -> u64 {
    (ns / NANOS_PER_SECOND) as u64
}

impl StoreView {
    pub(super) fn destinations(&self) -> Vec<DestinationStatus> {
        self.handover.iter().flat_map(|delivery| delivery.destinations()).collect()
    }

    pub(super) fn delivery_status(&self) -> Vec<Value> {
        let status = |of: DestinationStatus| {
            let (first, last) = of.range.clone().unzip();
            let mut status = json!({
                "destination": of.label.kind, "target": without_secrets(&of.label.target),
                "first_waiting": first, "last_waiting": last,
                "oldest_waiting_seconds": seconds(of.oldest_ns), "running_seconds": of.running_ns.map(seconds),
                "error": of.error,
            });
            add_json(&DESTINATION, &of, &mut status);
            status
        };
        self.destinations().into_iter().map(status).collect()
    }

    pub(super) fn delivery_health(&self, out: &mut Vec<Sign>) {
        let Some(delivery) = &self.handover else { return };
        let (store, late_ns) = (&self.name, delivery.backlog().settings.late_ns);
        for of in delivery.destinations() {
            let sign = |reason: HealthReason, why: &str| {
                let (waiting, oldest) = (counted(of.waiting, "segment"), lasting(seconds(of.oldest_ns)));
                let missing = if of.waiting == 0 {
                    "the newest manifest".into()
                } else {
                    format!("{waiting}, the oldest for {oldest}")
                };
                let what = format!("store \"{store}\": {} is missing {missing}: {why}", of.label);
                let sign = Sign::new(reason, SignRule::Holds, format!("{store} {}", of.label.kind), what);
                sign.after(reason.after_ns().min(late_ns))
            };
            out.extend(of.error.as_deref().map(|error| sign(HealthReason::DeliveryFailing, error)));
            out.extend(lateness(&of).map(|why| sign(HealthReason::DeliveryLate, why)));
        }
    }

    /// Keeps the limits after the last delivery. Segments that still wait stay. Returns the number of deleted segments.
    pub(super) fn retain_at_end(&self) -> usize {
        use sluice_base::sys::clock;

        use crate::retention::RetentionTask;
        use crate::retention::waiting::Guard;
        use crate::segments::file_list::list;
        use crate::segments::inventory::Inventory;

        let Some(backlog) = self.handover.as_ref().map(|delivery| delivery.backlog()) else { return 0 };
        let Some(limits) = Some(**self.retention.clone().look()).filter(|limits| limits.is_bounded()) else { return 0 };
        let (directory, now) = (backlog.directory.clone(), clock::monotonic_ns());
        let mut task = RetentionTask::new(limits);
        (task.guard, task.share) = (Some(Guard::new(backlog, 0)), self.share.clone());
        let swept = task.sweep(&directory, &[], clock::utc_ns(), now).and_then(|sweep| {
            self.room.count(&sweep.removed);
            self.room.measure(&directory, &Inventory::new(&directory, list(&directory)?, now));
            Ok(sweep.removed.len())
        });
        match &swept {
            Ok(0) => {}
            Ok(segments) => {
                sluice_base::log::info!(store = self.name, segments, "retention deleted delivered segments")
            }
            Err(error) => sluice_base::log::error!(store = self.name, "{error}"),
        }
        swept.unwrap_or(0)
    }
}
