//! Is anything lost, where, since when, and why?

use super::{Advice, Answer, Level, Row, loss_level, moment, period};
use crate::metrics::loss::{Alarm, Dated, Loss, Step};

pub(super) const TOPIC: &str = "losses";
pub(super) const EARLIER: &str = "earlier";

/// The losses of the current trading day.
pub(super) fn answer(losses: &[Dated], now_ns: i64) -> Answer {
    let rows = losses.iter().filter_map(|dated| Some(row(&dated.loss, dated.today?, now_ns))).collect();
    let if_good = if losses.is_empty() { "No, nothing since the start." } else { "No, nothing today." };
    let mut answer = Answer::of(TOPIC, "Is anything lost?", rows, if_good.into());
    let (prefix, when) = match answer.level {
        Level::Good => return answer,
        Level::Warn => ("Data was lost: ", "earlier"),
        Level::Bad => ("Losing data: ", "within the last minute"),
    };
    answer.verdict.insert_str(0, prefix);
    answer.answer = format!("Yes, {when}.");
    answer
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
