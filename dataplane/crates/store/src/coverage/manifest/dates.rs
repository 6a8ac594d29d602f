//! The dates of an upload, and the names of their objects. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use sluice_runtime::values::day::{DAY_NS, Day};

use crate::cause::Cause;
use crate::coverage::report::Span;

/// The folder of a part's upload that has its days.
pub(crate) const FOLDER: &str = "days";
/// The last date that ends within the range of the timestamps.
const LAST: i64 = i64::MAX / DAY_NS - 1;

/// A date is a number of days since 1970, in UTC.
pub(crate) fn date_of(ns: i64) -> i64 {
    (ns / DAY_NS).clamp(0, LAST)
}

/// The first and the last moment of a date.
pub(crate) fn times_of(date: i64) -> (i64, i64) {
    (date * DAY_NS, (date + 1) * DAY_NS - 1)
}

pub(crate) fn dates_of(times: (i64, i64)) -> RangeInclusive<i64> {
    date_of(times.0.min(times.1))..=date_of(times.0.max(times.1))
}

pub(crate) fn key_of(date: i64) -> String {
    format!("{FOLDER}/{}.spans", Day(date))
}

/// The damage of a date whose object cannot be read. It can have had a loss that no segment shows.
pub(crate) fn lost_span(date: i64) -> Span {
    Span::during(
        Cause::Damaged,
        times_of(date),
        format!("the part of the manifest in {} is missing or damaged", key_of(date)),
    )
}

/// The part of a manifest that only an upload has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Archive {
    /// Each of these has an object.
    pub(crate) dates: Dates,
    /// Those with a segment.
    pub(crate) recorded: Dates,
    /// By groups: the first date of each imported channel. It is expected from then on.
    pub(crate) first_dates: BTreeMap<String, i64>,
    /// The objects have the capture periods and silences up to about this time.
    pub(crate) noted_ns: i64,
}

impl Archive {
    /// Replaces a lost one, from the names in [`FOLDER`].
    pub(crate) fn of_names(names: impl Iterator<Item = String>) -> Archive {
        let days = names.filter_map(|name| name.strip_suffix(".spans")?.parse::<Day>().ok());
        let dates = Dates(days.map(|day| day.0).filter(|date| (0..=LAST).contains(date)).collect());
        Archive { recorded: dates.clone(), dates, ..Archive::default() }
    }
}

/// In JSON: ranges in rising order. So years without a pause take two numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<(i64, i64)>", into = "Vec<(i64, i64)>")]
pub(crate) struct Dates(pub(crate) BTreeSet<i64>);

impl From<Vec<(i64, i64)>> for Dates {
    fn from(ranges: Vec<(i64, i64)>) -> Dates {
        let mut dates = BTreeSet::<i64>::new();
        for (first, last) in ranges {
            let next = dates.last().map_or(0, |date| date + 1);
            dates.extend(first.max(next)..=last.min(LAST));
        }
        Dates(dates)
    }
}

impl From<Dates> for Vec<(i64, i64)> {
    fn from(dates: Dates) -> Vec<(i64, i64)> {
        let dates = Vec::from_iter(dates.0);
        dates.chunk_by(|a, b| a + 1 == *b).map(|row| (row[0], row[row.len() - 1])).collect()
    }
}
