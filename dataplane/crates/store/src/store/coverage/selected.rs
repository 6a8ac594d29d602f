//! What a reader must tell about its selected time, in addition to the damage of each part.

use std::path::Path;

use super::overview::{complete_from, pruned_text, silences};
use super::report::Cause;
use crate::store::segments::holes::whole_file;
use crate::store::segments::scan::Damage;

/// The damage of a start in a time that only some parts still have. `i64::MIN` is no start.
pub fn pruned_start(store: &Path, start_ns: i64) -> Option<Damage> {
    let what = (start_ns != i64::MIN).then(|| pruned_after(store, start_ns))??;
    Some(whole_file(store, 0, what))
}

/// Lines that do not make a result incomplete. With a stream's key, they name no other channel.
pub fn warnings(store: &Path, times: (i64, i64), stream: Option<&str>) -> Vec<String> {
    let pruned = (times.0 == i64::MIN).then(|| pruned_after(store, times.0)).flatten();
    pruned.into_iter().chain(silences(store, times, stream)).collect()
}

fn pruned_after(store: &Path, start_ns: i64) -> Option<String> {
    let from = complete_from(store).filter(|&from| start_ns < from)?;
    Some(format!("pruned in some parts only: {}", pruned_text(from)))
}

impl Cause {
    /// Whether a query's damage names this cause. The released type has no field for it.
    pub fn explains(self, damage: &Damage) -> bool {
        damage.what.starts_with(self.text())
    }
}
