//! The list of a day's losses, from the list since the start of the process.

use serde::{Deserialize, Serialize};
use sluice_runtime::metrics::loss::Loss;

/// One loss in the daily report.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DayLoss {
    pub kind: String,
    pub subject: String,
    /// Tells apart the losses of one kind and subject.
    pub key: String,
    /// `None` if the amount is unknown.
    pub count: Option<u64>,
    pub state: String,
    pub cause: String,
}

/// Adds the growth of each loss since `base` to the losses of the day's `earlier` processes.
pub(super) fn of_day(losses: &[Loss], base: &[Loss], earlier: &[DayLoss]) -> Vec<DayLoss> {
    let mut day = earlier.to_vec();
    for loss in losses {
        let has_unit = loss.kind.unit().is_some();
        let before = base.iter().find(|before| !loss.kind.lasts() && before.id() == loss.id());
        let mut count = loss.count.saturating_sub(before.map_or(0, |before| before.count));
        let continues = !has_unit && before.is_some_and(|before| before.times != loss.times);
        if count == 0 && !continues {
            continue;
        }
        let kind = loss.kind.label().to_string();
        let subject = loss.subject();
        if let Some(index) = day.iter().position(|it| it.kind == kind && it.subject == subject && it.key == loss.key) {
            // Each process finds a lasting loss again.
            count = count.saturating_add(day.remove(index).count.filter(|_| !loss.kind.lasts()).unwrap_or(0));
        }
        let state = loss.text(count);
        day.push(DayLoss {
            kind,
            subject,
            key: loss.key.clone(),
            count: has_unit.then_some(count),
            state,
            cause: loss.cause.clone(),
        });
    }
    day
}

pub(super) fn render(losses: &[DayLoss], text: &mut String) {
    if !losses.is_empty() {
        text.push_str("\nlosses\n");
    }
    for DayLoss { subject, state, cause, .. } in losses {
        *text += &format!("  {subject}: {state}: {cause}\n");
    }
}

#[cfg(test)]
mod tests {
    use sluice_runtime::metrics::loss::LossKind;

    use super::*;

    #[test]
    fn a_day_adds_up_its_processes_but_no_lasting_loss() {
        let list = |count| [LossKind::MirrorGap, LossKind::LedgerGap].map(|kind| Loss::new(kind, "m", count));
        let states = |day: &[DayLoss]| Vec::from_iter(day.iter().map(|loss| loss.state.clone()));
        assert_eq!(states(&of_day(&list(5), &list(5), &[])), ["5 ledgers missing"]);
        let first = of_day(&list(7), &list(5), &[]);
        assert_eq!(states(&of_day(&list(4), &[], &first)), ["6 records missing", "4 ledgers missing"]);
    }
}
