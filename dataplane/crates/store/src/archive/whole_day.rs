//! Keeps the restore of a trading day from passing with only a part of that day.
//!
//! Never does: judge the feed. Its own gaps, and the rest of a day that is not uploaded yet, are no fault of a restore.

use std::path::Path;

use sluice_base::units::quoted;

use super::fetch::download;
use super::fetch::listing::Listing;
use super::fetch::remote::{Remote, side_by_side};
use super::verdict::{FoundDay, day_in};
use crate::cause::Cause;
use crate::coverage::judge::{Question, Scope};
use crate::coverage::kept_from;
use crate::coverage::ranges::{around, meet};
use crate::coverage::report::{DayRange, Report};
use crate::coverage::time_range::TimeRange;
use crate::{StoreError, parts};

/// The causes of a time in which a store had no capture.
const NOT_CAPTURED: [Cause; 5] =
    [Cause::NotRunning, Cause::LateStart, Cause::EndMissing, Cause::ImportNotEnded, Cause::NotProved];

/// The times that a restore must fetch for the trading day of a question. `None` if that day has no session.
///
/// # Errors
/// Also if the archive does not show the day of a channel.
pub fn times_of_day(url: &str, question: &Question) -> Result<Option<(i64, i64)>, StoreError> {
    let remote = Remote::open(url)?;
    let FoundDay { scopes, day, has_unknown } = day_in(&remote, question)?;
    if scopes.is_empty() {
        return Err(without_manifest(&remote));
    }
    Scope::refuse_unknown_days(&scopes)?;

    // Hours give a day its times. Without them only the facts do, so each segment of the day must have facts.
    if let Some(day) = day.as_ref().filter(|day| has_unknown && day.close_ns.is_none()) {
        refuse_unknown_segments(&remote, possible_times(day))?;
    }
    Ok(day.filter(|day| day.times_ns.is_some()).map(|day| day.widest_ns))
}

/// Why the archive's store can lack a part of a day. `report` is the verdict of that day in the restored `copy`.
pub fn missing_part_of_day(url: &str, copy: &Path, report: &Report) -> Option<String> {
    let day = report.day.as_ref().filter(|_| !report.complete)?;

    // Without hours, a day begins with its first stored record. The pruned time before it then shows as a late start.
    let has_cause = |cause| report.all_spans().any(|span| span.cause == cause);
    let is_pruned_that_day =
        || kept_from(copy).is_ok_and(|from| from.is_some_and(|ns| meet((ns, ns), possible_times(day))));
    let is_cut = has_cause(Cause::Pruned) || (has_cause(Cause::LateStart) && is_pruned_that_day());

    if (is_cut || report.all_spans().any(|span| NOT_CAPTURED.contains(&span.cause)))
        && let Some(other) = other_store_with(url, possible_times(day))
    {
        return Some(format!("a part of this day can be in another store of the archive: restore {other} too"));
    }
    is_cut.then(|| "the archive lacks the beginning of this day: retention had deleted it before the upload".into())
}

fn without_manifest(remote: &Remote) -> StoreError {
    let remedy = "restore it with --time, and give --day to the readers of the copy";
    StoreError::Unsupported(format!("{} has no manifest that shows all of this trading day: {remedy}", remote.name))
}

/// Without hours, a day has the runs that begin on its UTC date. The known facts may show only their last part.
fn possible_times(day: &DayRange) -> (i64, i64) {
    match day.close_ns {
        Some(_) => day.widest_ns,
        None => around(day.widest_ns, TimeRange::of_date(day.date).inclusive().into()),
    }
}

/// Fails if a segment without facts has records of these times.
fn refuse_unknown_segments(remote: &Remote, times: (i64, i64)) -> Result<(), StoreError> {
    for part in Listing::of(remote, &[times])?.parts {
        // The first error ends the requests, and the newest segments are usually the closest.
        side_by_side(&Vec::from_iter(part.choice.unknown.iter().rev()), &|object| {
            let own = download::times_of(remote, &part.key_of(object), object.bytes)?;
            if own.is_none_or(|own| meet(own, times)) { Err(without_manifest(remote)) } else { Ok(()) }
        })?;
    }
    Ok(())
}

/// The name of another store at the same destination that has segments of these times, or that cannot be asked.
fn other_store_with(url: &str, times: (i64, i64)) -> Option<String> {
    let own = Remote::open(url).ok()?.name;
    let top = match own.rsplit_once('/') {
        Some((top, name)) if parts::other_store(name).is_some() => top,
        _ => &own,
    };

    let names = Remote::open(top).and_then(|remote| remote.top()).unwrap_or_default();
    let further = names.iter().filter(|name| parts::other_store(name).is_some()).map(|name| format!("{top}/{name}"));
    let can_have_times = |other: &String| match Remote::open(other).and_then(|remote| Listing::of(&remote, &[times])) {
        Ok(listing) => listing.parts.iter().any(|part| part.choice.objects.len() + part.choice.unknown.len() > 0),
        Err(error) => !matches!(error, StoreError::NoStore(_)),
    };
    further.chain([top.into()]).filter(|other| *other != own).find(can_have_times).map(|other| quoted(&other))
}
