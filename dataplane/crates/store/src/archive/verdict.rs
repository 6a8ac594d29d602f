//! Judges an uploaded store where it lies.
//!
//! Never does: fetch a segment.

use sluice_base::sys::clock;
use sluice_base::units::counted;

use super::fetch::listing::Listing;
use super::fetch::remote::Remote;
use crate::StoreError;
use crate::cause::Cause;
use crate::coverage::judge::{Question, Scope, around_day};
use crate::coverage::report::{DayRange, Report, Span};
use crate::coverage::time_range::{ALL_TIMES, TimeRange};
use crate::coverage::verdict::store_facts::{answer_listed, scopes_listed};

/// What the facts of the dates around a trading day show.
#[derive(Default)]
pub(super) struct FoundDay {
    pub(super) scopes: Vec<Scope>,
    pub(super) day: Option<DayRange>,
    /// Segments without facts can lie on these dates.
    pub(super) has_unknown: bool,
}

/// Finds the trading day of a question. Any other question needs no request.
pub(super) fn day_in(remote: &Remote, question: &Question) -> Result<FoundDay, StoreError> {
    let Some(day) = question.day else { return Ok(FoundDay::default()) };
    let around = around_day(day, clock::utc_ns()).into();
    let parts = Listing::of(remote, &[around])?.parts;
    let has_unknown = parts.iter().any(|part| !part.choice.unknown.is_empty());

    let parts = Vec::from_iter(parts.into_iter().filter_map(|part| part.into_listed(remote, around)));
    let (scopes, day) = scopes_listed(&parts, question)?;
    Ok(FoundDay { scopes, day, has_unknown })
}

/// Judges an archive by its facts and a listing.
pub fn answer(url: &str, question: &Question) -> Result<Report, StoreError> {
    let remote = Remote::open(url)?;
    let asked = day_in(&remote, question)?.day.map_or(question.asked(), |day| day.widest_ns.into());
    let Listing { parts, missing, lost_manifests, has_other_store, warnings, .. } =
        Listing::of(&remote, &[asked.into()])?;
    let damage = missing.into_iter().chain(lost_manifests);
    let mut spans = Vec::from_iter(damage.map(|text| Span::during(Cause::Damaged, ALL_TIMES, text)));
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
