//! Asks each live store for the verdict of its last trading day, once a minute, and shows it in the status and as a gauge.
//!
//! Never does: decide what is complete, change the health, or let a request or the stop wait for a disk.

use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::sys::process::background;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::config::{self, Config};
use sluice_runtime::metrics::last_day::{LastDay, Verdict};
use sluice_runtime::metrics::table::{Metric, Sample, Source};
use sluice_runtime::values::day::Day;
use sluice_store::StoreError;
use sluice_store::coverage::{self, AskedDay, Cause, Question, Reason, Report, Span, State};

use super::coverage_summary::Summary;
use super::exit::Failure;

pub(crate) const AGE: Metric = Metric::gauge(
    "sluice_store_last_day_age_seconds",
    &["store", "day", "verdict"],
    "Time since the close of the store's last trading day. The label verdict says whether that day is complete",
);

const LOOK_EVERY: Duration = Duration::from_secs(1);
const CHECK_EVERY_NS: i64 = 60 * NANOS_PER_SECOND;
/// A store has its trading hours only after its writer has begun. So for this long, a failed check is repeated at each look.
const START_NS: i64 = 30 * NANOS_PER_SECOND;
/// If a check takes longer, the earlier verdicts no longer count.
const CHECK_NS_MAX: i64 = 600 * NANOS_PER_SECOND;
/// More than the holidays of the Lunar New Year, with their weekends.
const CLOSED_DAYS_MAX: i64 = 14;

pub(super) struct DayWatch {
    /// In the order of `Findings::days`.
    stores: Vec<config::Store>,
    /// Monotonic.
    started_ns: i64,
    findings: Mutex<Findings>,
}

#[derive(Clone)]
struct Findings {
    days: Vec<LastDay>,
    /// The monotonic time at which the present check began.
    busy_since_ns: Option<i64>,
}

impl DayWatch {
    /// The thread ends by itself after the last reference.
    pub fn start(config: &Config) -> Result<Arc<DayWatch>, Failure> {
        let stores = config.stores.iter().filter_map(|store| Some((store.clone(), unchecked(config, store)?)));
        let (stores, days): (_, Vec<LastDay>) = stores.unzip();
        let has_work = days.iter().any(|day| day.verdict == Verdict::Pending);
        let findings = Mutex::new(Findings { days, busy_since_ns: None });
        let watch = Arc::new(DayWatch { stores, started_ns: clock::monotonic_ns(), findings });

        if has_work {
            let weak = Arc::downgrade(&watch);
            background::spawn("sluice-verdict", move || run(&weak))
                .map_err(|error| Failure::host(format!("thread for the last day's verdict: {error}")))?;
        }
        Ok(watch)
    }

    fn findings(&self) -> std::sync::MutexGuard<'_, Findings> {
        self.findings.lock().expect("no thread panics while it holds this lock")
    }

    /// Judges each store, and returns the monotonic time of the next check.
    fn check(&self, now_ns: i64) -> i64 {
        self.findings().busy_since_ns = Some(now_ns);
        let mut days = self.findings().days.clone();
        let mut pause_ns = CHECK_EVERY_NS;

        for (day, store) in days.iter_mut().zip(&self.stores).filter(|(day, _)| day.verdict != Verdict::NoHours) {
            match judge_last_open_day(&store.path) {
                Ok(report) => set_verdict(day, &report, store),
                Err(_) if now_ns - self.started_ns < START_NS => pause_ns = 0,
                Err(error) => set_unknown(day, error.to_string()),
            }
        }

        *self.findings() = Findings { days, busy_since_ns: None };
        clock::monotonic_ns() + pause_ns
    }

    fn days(&self) -> Vec<LastDay> {
        let Findings { mut days, busy_since_ns } = self.findings().clone();
        if busy_since_ns.is_some_and(|since_ns| clock::monotonic_ns() - since_ns > CHECK_NS_MAX) {
            for day in days.iter_mut().filter(|day| day.verdict != Verdict::NoHours) {
                set_unknown(day, "a store's disk does not answer".into());
            }
        }
        days
    }
}

fn run(watch: &Weak<DayWatch>) {
    let mut check_at_ns = i64::MIN;
    loop {
        clock::sleep(LOOK_EVERY);
        let Some(watch) = watch.upgrade() else { return };
        let now_ns = clock::monotonic_ns();
        if now_ns >= check_at_ns {
            check_at_ns = watch.check(now_ns);
        }
    }
}

/// `None` for a store of capture files or of raw frames, which has no last day to prove.
fn unchecked(config: &Config, store: &config::Store) -> Option<LastDay> {
    let own = config.feeds.iter().filter(|feed| feed.store.as_ref() == Some(&store.name));
    let feeds = Vec::from_iter(own.filter(|feed| feed.stores_live_messages()));
    if feeds.is_empty() {
        return None;
    }

    let has_hours = feeds.iter().all(|feed| feed.hours.is_some());
    Some(LastDay {
        store: store.name.clone(),
        path: std::path::absolute(&store.path).as_ref().unwrap_or(&store.path).display().to_string(),
        verdict: if has_hours { Verdict::Pending } else { Verdict::NoHours },
        day: None,
        close_ns: None,
        causes: Vec::new(),
    })
}

/// `--day last` can be a holiday, which must not hide the day before it.
fn judge_last_open_day(path: &Path) -> Result<Report, StoreError> {
    let judge = |day| coverage::answer(path, &Question { day: Some(day), ..Question::default() });
    let last = judge(AskedDay::Last)?;
    let Some(holiday) = last.day.as_ref().filter(|day| day.close_ns.is_none()) else { return Ok(last) };

    for days_before in 1..=CLOSED_DAYS_MAX {
        let earlier = judge(AskedDay::Date(Day(holiday.date.0 - days_before)))?;
        if earlier.day.as_ref().is_some_and(|day| day.close_ns.is_some()) {
            return Ok(earlier);
        }
    }
    Ok(last)
}

fn set_verdict(last: &mut LastDay, report: &Report, store: &config::Store) {
    // Feeds can have different hours. The day of the earliest one with a fault counts.
    let faulty = report.channels.iter().filter(|channel| channel.spans.iter().any(is_fault));
    let day = faulty
        .filter_map(|channel| channel.day.as_ref())
        .filter(|day| day.close_ns.is_some())
        .min_by_key(|day| day.close_ns)
        .or(report.day.as_ref());

    last.verdict = verdict_of(report, store);
    last.day = day.map(|day| day.date.to_string());
    last.close_ns = day.and_then(|day| day.close_ns);
    last.causes = Summary::new(report, None).totals().collect();
    if last.verdict == Verdict::NotOver && report.state != State::Incomplete {
        last.causes.clear();
    }
}

/// The last known day stays, so its age keeps growing until the alert fires.
fn set_unknown(last: &mut LastDay, cause: String) {
    last.verdict = Verdict::Unknown;
    last.causes = vec![cause];
}

fn verdict_of(report: &Report, store: &config::Store) -> Verdict {
    let close_ns = report.day.as_ref().and_then(|day| day.close_ns);
    let has_cause = |cause| report.all_spans().any(|span| span.cause == cause);
    // A store whose oldest files are lost only seems to be new.
    let is_before_store = close_ns.is_some_and(|close_ns| close_ns <= report.known_from_ns)
        && !has_cause(Cause::Damaged)
        && !has_cause(Cause::Pruned);
    // The judge also takes it for pruning if a user deletes the oldest files.
    let has_retention = store.retain.0 > 0 || store.free_min.0 > 0 || !store.retain_age.0.is_zero();

    match report.state {
        State::Complete if report.is_closed => Verdict::Closed,
        State::Complete => Verdict::Complete,
        _ if has_retention && has_cause(Cause::Pruned) && report.all_spans().all(can_follow_from_pruning) => {
            Verdict::Pruned
        }
        _ if is_before_store => Verdict::BeforeStore,
        _ if report.all_spans().any(|span| span.is(Reason::NotOver)) => Verdict::NotOver,
        State::NotProved => Verdict::NotProved,
        State::Incomplete => Verdict::Incomplete,
    }
}

fn is_fault(span: &Span) -> bool {
    span.cause.state() != State::Complete && span.cause != Cause::Pruned
}

/// Retention can delete the start of a run, all of its trading hours, or the packet that proves a pause.
fn can_follow_from_pruning(span: &Span) -> bool {
    match span.cause {
        Cause::NotProved | Cause::LateStart => true,
        Cause::EndMissing => span.stream.is_none(),
        _ => !is_fault(span),
    }
}

impl Source for DayWatch {
    fn samples(&self, out: &mut Vec<Sample>) {
        for LastDay { store, verdict, day, close_ns, .. } in self.days() {
            let age_ns = match close_ns {
                Some(close_ns) => clock::utc_ns().saturating_sub(close_ns),
                None => clock::monotonic_ns() - self.started_ns,
            };
            let verdict = json!(verdict);
            let labels = [&store, day.as_deref().unwrap_or(""), verdict.as_str().expect("a word")];
            out.push(AGE.sample(&labels, (age_ns.max(0) / NANOS_PER_SECOND) as f64));
        }
    }

    fn status(&self) -> (&'static str, Value) {
        ("last_days", json!(self.days()))
    }
}
