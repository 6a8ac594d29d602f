//! Is anything lost, where, since when, and why?

use super::{Advice, Answer, Level, Row, loss_level, moment, period};
use crate::metrics::loss::{Alarm, Dated, Loss, LossKind, Step};

pub(super) const TOPIC: &str = "losses";
pub(super) const EARLIER: &str = "earlier";

/// The losses of the current trading day. `before_start` has those of earlier processes.
pub(super) fn answer(losses: &[Dated], before_start: &[Row], now_ns: i64) -> Answer {
    let today = Vec::from_iter(losses.iter().filter_map(|dated| Some((&dated.loss, dated.today?))));
    let if_good = if losses.is_empty() { "No, nothing since the start." } else { "No, nothing today." };
    let answer_of = |today: &[(&Loss, Step)]| {
        let rows = today.iter().map(|(loss, step)| row(loss, *step, now_ns)).chain(before_start.iter().cloned());
        Answer::of(TOPIC, "Is anything lost?", rows.collect(), if_good.into())
    };

    let mut answer = Answer { verdict: answer_of(&with_gap_totals(&today)).verdict, ..answer_of(&today) };
    let (prefix, when) = match answer.level {
        Level::Good => return answer,
        Level::Warn => ("Data was lost: ", "earlier"),
        Level::Bad => ("Losing data: ", "within the last minute"),
    };
    answer.verdict.insert_str(0, prefix);
    answer.answer = format!("Yes, {when}.");
    answer
}

/// A feed's gaps have a row for each cause, but the verdict has their sum.
fn with_gap_totals<'a>(today: &[(&'a Loss, Step)]) -> Vec<(&'a Loss, Step)> {
    let mut totals: Vec<(&Loss, Step)> = Vec::new();
    for &(loss, step) in today {
        let is_same =
            |known: &Loss| known.kind == LossKind::FeedGap && known.kind == loss.kind && known.name == loss.name;
        match totals.iter_mut().find(|(known, _)| is_same(known)) {
            Some((_, total)) => {
                total.count += step.count;
                total.last_ns = total.last_ns.max(step.last_ns);
            }
            None => totals.push((loss, step)),
        }
    }
    totals
}

fn row(loss: &Loss, today: Step, now_ns: i64) -> Row {
    let level = match loss.kind.alarm() {
        Alarm::Recent => loss_level(Some(today.last_ns), now_ns),
        Alarm::Past | Alarm::Lasting => Level::Warn,
        Alarm::Present => Level::Bad,
    };
    let detail = match loss.kind.alarm() {
        Alarm::Recent => period(today.first_ns, today.last_ns, now_ns),
        Alarm::Past | Alarm::Lasting | Alarm::Present => format!("found at {}", moment(today.first_ns, now_ns)),
    };
    Row::new(level, loss.subject(), loss.text(today.count), detail).advised(Advice(
        &loss.cause,
        &loss.next_step,
        loss.anchor,
    ))
}

/// The losses of earlier trading days. They do not change the verdict's level.
pub(super) fn earlier(losses: &[Dated], now_ns: i64) -> Option<Answer> {
    let row = |Dated { loss, earlier, .. }: &Dated| {
        let Step { count, last_ns, .. } = (*earlier)?;
        let detail = format!("before this trading day, last at {}", moment(last_ns, now_ns));
        Some(Row::new(Level::Good, loss.subject(), loss.text(count), detail))
    };
    let rows: Vec<Row> = losses.iter().filter_map(row).collect();
    (!rows.is_empty()).then(|| Answer::of(EARLIER, "Was anything lost on earlier days?", rows, "Yes.".into()))
}
