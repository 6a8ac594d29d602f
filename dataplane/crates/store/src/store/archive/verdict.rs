//! Judges an uploaded store where it lies.
//!
//! Never does: fetch a segment.

use super::fetch::listing::Listing;
use super::fetch::remote::Remote;
use crate::store::StoreError;
use crate::store::coverage::judge::{Question, Scope, around_day};
use crate::store::coverage::report::{Cause, DayRange, Report, Span};
use crate::store::coverage::time_range::{ALL_TIMES, TimeRange};
use crate::store::coverage::verdict::store_facts::{answer_listed, scopes_listed};
use crate::sys::clock;
use crate::units::counted;

/// The times that a restore must fetch for the trading day of a question. `None` if that day has no session.
///
/// # Errors
/// Also if the archive does not show the day of a channel.
pub fn times_of_day(url: &str, question: &Question) -> Result<Option<(i64, i64)>, StoreError> {
    let (scopes, day) = day_in(&Remote::open(url)?, question)?;
    if scopes.is_empty() {
        let remedy = "restore it with --time, and give --day to the readers of the copy";
        return Err(StoreError::Unsupported(format!("{url} has no manifest that shows this trading day: {remedy}")));
    }
    Scope::refuse_unknown_days(&scopes)?;
    Ok(day.filter(|day| day.times_ns.is_some()).map(|day| day.widest_ns))
}

/// Finds the trading day of a question from the facts of the dates around it. Any other question needs no request.
fn day_in(remote: &Remote, question: &Question) -> Result<(Vec<Scope>, Option<DayRange>), StoreError> {
    let Some(day) = question.day else { return Ok((Vec::new(), None)) };
    let around = around_day(day, clock::utc_ns()).into();
    let parts = Listing::of(remote, &[around])?.parts.into_iter().filter_map(|part| part.into_listed(remote, around));
    scopes_listed(&Vec::from_iter(parts), question)
}

/// Judges an archive by its facts and a listing.
pub fn answer(url: &str, question: &Question) -> Result<Report, StoreError> {
    let remote = Remote::open(url)?;
    let asked = day_in(&remote, question)?.1.map_or(question.asked(), |day| day.widest_ns.into());
    let Listing { parts, missing, has_other_store, warnings, .. } = Listing::of(&remote, &[asked.into()])?;
    let mut spans = Vec::from_iter(missing.into_iter().map(|text| Span::during(Cause::Damaged, ALL_TIMES, text)));
    let unknown: usize = parts.iter().map(|part| part.choice.unknown.len()).sum();
    let doubt = (unknown > 0).then(|| {
        let segments = counted(unknown as u64, "segment");
        format!("{segments} without a manifest may belong to this time range: run `sluice store restore`, and check the copy")
    });
    let has_facts = !spans.is_empty() || parts.iter().any(|part| part.has_facts_until(asked.to_ns));
    // Numbers prove a given time, whatever other segments have. But only facts show where an archive begins.
    let is_in_doubt = !has_facts || asked == TimeRange::ALWAYS;
    spans.extend(doubt.clone().filter(|_| is_in_doubt).map(|text| Span::during(Cause::NotProved, asked.into(), text)));
    if doubt.is_some() && !has_facts {
        return Ok(Report { spans, warnings, ..Report::default() });
    }
    let parts = Vec::from_iter(parts.into_iter().filter_map(|part| part.into_listed(&remote, asked.into())));
    let mut report = answer_listed(&parts, spans, has_other_store && !asked.has_end(), question)?;
    let doubt = doubt.filter(|_| !is_in_doubt && (!report.complete || !asked.has_start()));
    report.warnings.splice(0..0, warnings.into_iter().chain(doubt));
    Ok(report)
}
