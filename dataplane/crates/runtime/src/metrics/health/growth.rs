//! Remembers when each count of errors grew. A health reason ends after a minute, but the data stays lost.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::metrics::health_sign::{HealthReason, Sign, SignRule};

struct Growth {
    what: String,
    count: u64,
    /// The checks that saw it grow first and last, UTC ns.
    first_ns: i64,
    last_ns: i64,
}

/// Every count that is above 0, by reason and subject.
#[derive(Default)]
pub(super) struct GrownCounts(BTreeMap<(HealthReason, String), Growth>);

impl GrownCounts {
    pub(super) fn update(&mut self, signs: &[Sign], utc_ns: i64) {
        for sign in signs {
            let SignRule::Grows(count @ 1..) = sign.shape else { continue };
            let new = Growth { what: String::new(), count: 0, first_ns: utc_ns, last_ns: utc_ns };
            let growth = self.0.entry((sign.reason, sign.subject.clone())).or_insert(new);
            if count > growth.count {
                (growth.what, growth.last_ns) = (sign.what.clone(), utc_ns);
            }
            growth.count = count;
        }
    }

    pub(super) fn json(&self) -> Value {
        let entry = |((reason, subject), growth): (&(HealthReason, String), &Growth)| {
            json!({
                "reason": reason.label(), "subject": subject, "what": growth.what, "count": growth.count,
                "first_ns": growth.first_ns, "last_ns": growth.last_ns,
            })
        };
        self.0.iter().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_keeps_the_times_of_its_first_and_last_growth() {
        let mut grown = GrownCounts::default();
        for (utc_ns, count) in [(1, 0), (2, 5), (3, 5), (4, 9), (5, 9)] {
            grown.update(&[Sign::new(HealthReason::StoreLosing, SignRule::Grows(count), "main", "lost")], utc_ns);
        }
        let expected = json!({"reason": "store_losing", "subject": "main", "what": "lost", "count": 9, "first_ns": 2, "last_ns": 4});
        assert_eq!(grown.json(), json!([expected]));
    }
}
