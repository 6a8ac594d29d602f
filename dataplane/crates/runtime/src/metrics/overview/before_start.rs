//! Has a store lost anything today, before this process started?

use serde::Deserialize;
use serde_json::Value;
use sluice_base::units::quoted;

use super::{Advice, Level, Row, amount, moment};
use crate::metrics::before_start::BeforeStart;
use crate::metrics::fields::items;

fn stores(status: &Value) -> impl Iterator<Item = BeforeStart> {
    items(&status["before_start"]).iter().flat_map(BeforeStart::deserialize)
}

pub(super) fn rows(status: &Value, now_ns: i64) -> Vec<Row> {
    stores(status).filter_map(|store| row(&store, now_ns)).collect()
}

/// A sentence on the first store that has given no answer.
pub(super) fn unknown(status: &Value) -> Option<String> {
    stores(status).find_map(|BeforeStart { store, unknown, .. }| {
        Some(format!("store {store}: losses before the last start are not known: {}.", unknown?))
    })
}

fn row(before: &BeforeStart, now_ns: i64) -> Option<Row> {
    let detail = format!("last at {}", moment(before.last_ns?, now_ns));
    let missing = match before.messages {
        0 => "messages may be".into(),
        count if before.has_uncounted => format!("at least {}", amount(count, "message")),
        count => amount(count, "message"),
    };
    let state = format!("{missing} missing from before the last start");

    let next_step =
        format!("list them with \"sluice {}\", and add them with \"sluice store repair\"", quoted(&before.path));
    let row = Row::new(Level::Warn, format!("store {}", before.store), state, detail);
    Some(row.advised(Advice(&before.causes.join("; "), &next_step, "restart")))
}
