//! Health over time: signs become reasons when they last, and reasons end when their signs stay away.
//!
//! So health does not flap: a sign must last for its reason's own time, and a reason stays for a while after its last sign.

mod growth;
pub mod slow_clients;

use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use sluice_base::sys::clock;

use self::growth::GrownCounts;
use crate::metrics::health_sign::{HealthReason, Level, Sign, SignRule};
use crate::metrics::loop_counter::LoopCounter;
use crate::metrics::table::{Metric, Sample, Source, Sources};

/// How often the signs are checked.
pub const LOOK_EVERY: Duration = Duration::from_millis(250);

const SECOND: i64 = 1_000_000_000;
/// Most time that counts between two checks: four times the interval. A longer time means that the whole process stood still (SIGSTOP, a
/// suspended host), and then every source was silent.
const AWAKE_NS_MAX: i64 = SECOND;
const REASONS: Metric = Metric::gauge(
    "sluice_health_reasons",
    &["reason"],
    "Current health reasons, by kind: see the table in docs/reference/health.md",
);
const HEALTHY: Metric = Metric::gauge("sluice_health_healthy", &[], "Whether /healthz answers 200");
const READY: Metric = Metric::gauge("sluice_health_ready", &[], "Whether /readyz answers 200");

pub fn metrics() -> Vec<Metric> {
    vec![HEALTHY, READY, REASONS]
}

/// How long a state must be away before its reason ends: longer than the pause of a mirror's reconnections.
const CALM_NS: i64 = 5 * SECOND;
/// How long a count must not change before its reason ends: four scrapes of 15 s see it.
const CALM_COUNT_NS: i64 = 60 * SECOND;

/// The stage of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Workers and interfaces are being prepared.
    Starting,
    /// The process is ready.
    Running,
    /// The stop has begun.
    Draining,
}

impl Stage {
    fn label(self) -> &'static str {
        match self {
            Stage::Starting => "starting",
            Stage::Running => "running",
            Stage::Draining => "draining",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reason {
    /// Which one.
    pub reason: HealthReason,
    /// The part with the problem.
    pub subject: String,
    /// One line.
    pub what: String,
    /// By how much a count has grown since it began.
    pub count: Option<u64>,
    /// How long it has been so, ns.
    pub for_ns: i64,
}

impl Reason {
    /// For example `store_full: store "main": the file system is full, for 12 s`.
    pub fn line(&self) -> String {
        let mut line = format!("{}: {}", self.reason.label(), self.what);
        if let Some(count) = self.count {
            let _ = write!(line, " ({count} since it began)");
        }
        let _ = write!(line, ", for {} s", self.for_ns / SECOND);
        line
    }

    fn json(&self) -> Value {
        json!({
            "reason": self.reason.label(), "level": self.reason.level().label(), "subject": self.subject,
            "what": self.what, "count": self.count, "for_seconds": (self.for_ns as f64 / 1e8).round() / 10.0,
        })
    }
}

/// A sign that is being watched.
struct Watched {
    sign: Sign,
    /// The last number of a `Still` or `Grows`.
    mark: u64,
    /// Start of the time in which every check found the sign.
    since_ns: i64,
    /// Whether the last check found it.
    there: bool,
    reported: Option<ActiveReason>,
}

/// A sign that is a reason now.
struct ActiveReason {
    since_ns: i64,
    last_ns: i64,
    grown: u64,
}

impl Watched {
    fn new(sign: Sign, now: i64) -> Watched {
        let mark = if let SignRule::Still(number) = sign.shape { number } else { 0 };
        Watched { sign, mark, since_ns: now, there: false, reported: None }
    }

    /// A check at `now` found the sign.
    fn see(&mut self, sign: Sign, now: i64) {
        let grown = match sign.shape {
            SignRule::Grows(count) => count.saturating_sub(std::mem::replace(&mut self.mark, count)),
            SignRule::Still(number) => {
                if !self.there || std::mem::replace(&mut self.mark, number) != number {
                    (self.since_ns, self.mark) = (now, number);
                }
                0
            }
            SignRule::Holds | SignRule::NotBegun => {
                if !self.there {
                    self.since_ns = now;
                }
                0
            }
        };
        let lasts = now - self.since_ns >= sign.after_ns;
        let so = if matches!(sign.shape, SignRule::Grows(_)) { grown > 0 } else { lasts };
        if so {
            let since_ns = if grown > 0 { now } else { self.since_ns };
            let reported = self.reported.get_or_insert(ActiveReason { since_ns, last_ns: now, grown: 0 });
            reported.last_ns = now;
            reported.grown += grown;
        }
        (self.sign, self.there) = (sign, true);
    }

    fn calm_ns(&self) -> i64 {
        match self.sign.shape {
            SignRule::Grows(_) => CALM_COUNT_NS,
            SignRule::NotBegun => 0,
            SignRule::Holds | SignRule::Still(_) => CALM_NS,
        }
    }
}

/// Turns signs into reasons. Pure: time is an argument.
#[derive(Default)]
pub struct HealthMonitor {
    /// Time in which the process was running.
    awake_ns: i64,
    looked_ns: Option<i64>,
    watched: Vec<Watched>,
}

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Changes {
    pub began: Vec<Reason>,
    pub ended: Vec<Reason>,
}

impl HealthMonitor {
    /// Takes the signs of one check.
    pub fn look(&mut self, signs: Vec<Sign>, now_ns: i64) -> Changes {
        self.awake_ns += (now_ns - self.looked_ns.unwrap_or(now_ns)).clamp(0, AWAKE_NS_MAX);
        self.looked_ns = Some(now_ns);
        let now = self.awake_ns;
        let mut changes = Changes::default();
        let mut seen = vec![false; self.watched.len()];
        for sign in signs {
            let place = |watched: &Watched| watched.sign.reason == sign.reason && watched.sign.subject == sign.subject;
            let at = self.watched.iter().position(place).unwrap_or_else(|| {
                self.watched.push(Watched::new(sign.clone(), now));
                seen.push(false);
                seen.len() - 1
            });
            seen[at] = true;
            let watched = &mut self.watched[at];
            // A reason that gains a part, such as its cause, is reported again.
            let gains = sign.what.strip_prefix(watched.sign.what.as_str()).is_some_and(|part| part.starts_with("; "));
            let before = watched.reported.is_some() && !gains;
            watched.see(sign, now);
            if !before && watched.reported.is_some() {
                changes.began.extend(reason_of(watched, now));
            }
        }
        for (watched, seen) in self.watched.iter_mut().zip(&seen) {
            watched.there = *seen;
            let calm = |reported: &ActiveReason| reported.last_ns < now && now - reported.last_ns >= watched.calm_ns();
            if watched.reported.as_ref().is_some_and(calm) {
                changes.ended.extend(reason_of(watched, now));
                watched.reported = None;
            }
        }
        // A count stays in the list, because only its growth is a reason.
        self.watched.retain(|watched| {
            watched.there || watched.reported.is_some() || matches!(watched.sign.shape, SignRule::Grows(_))
        });
        changes
    }

    /// The reasons of now, the worst first, then the oldest.
    pub fn reasons(&self) -> Vec<Reason> {
        let reason = |watched: &Watched| {
            let mut reason = reason_of(watched, self.awake_ns)?;
            // A state that has ended stays a reason for a while, and its text must show that it has ended.
            if let (None, Some(reported)) = (reason.count, &watched.reported)
                && reported.last_ns < self.awake_ns
            {
                let _ = write!(reason.what, " (ended {} s ago)", (self.awake_ns - reported.last_ns) / SECOND);
            }
            Some(reason)
        };
        let mut reasons: Vec<Reason> = self.watched.iter().filter_map(reason).collect();
        reasons.sort_by_key(|reason| (reason.reason.level() as u8, !reason.reason.is_of_interface(), -reason.for_ns));
        reasons
    }
}

fn reason_of(watched: &Watched, now: i64) -> Option<Reason> {
    let reported = watched.reported.as_ref()?;
    Some(Reason {
        reason: watched.sign.reason,
        subject: watched.sign.subject.clone(),
        what: watched.sign.what.clone(),
        count: matches!(watched.sign.shape, SignRule::Grows(_)).then_some(reported.grown),
        for_ns: now - reported.since_ns,
    })
}

/// One line of the log for each reason that began or ended.
fn tell(changes: &Changes) {
    for reason in &changes.began {
        match reason.reason.level() {
            Level::Unhealthy => sluice_base::log::error!(reason = reason.reason.label(), "unhealthy: {}", reason.what),
            _ if matches!(reason.reason, HealthReason::RecoverFails | HealthReason::SpareQueue)
                || reason.reason.is_of_interface() =>
            {
                sluice_base::log::warn!(reason = reason.reason.label(), "{}", reason.what);
            }
            _ => sluice_base::log::info!(reason = reason.reason.label(), "{}", reason.what),
        }
    }
    for reason in &changes.ended {
        let seconds = reason.for_ns / SECOND;
        sluice_base::log::info!(reason = reason.reason.label(), seconds, count = reason.count, "over: {}", reason.what);
    }
}

/// The health at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealthState {
    /// The stage of the process.
    pub stage: Stage,
    /// Every reason, the worst first.
    pub reasons: Vec<Reason>,
}

impl HealthState {
    /// The reasons for which `/healthz` answers 503.
    pub fn unhealthy(&self) -> impl Iterator<Item = &Reason> {
        self.of(Level::Unhealthy)
    }

    /// The reasons for which `/readyz` answers 503.
    pub fn not_ready(&self) -> impl Iterator<Item = &Reason> {
        self.of(Level::NotReady)
    }

    fn of(&self, level: Level) -> impl Iterator<Item = &Reason> {
        self.reasons.iter().filter(move |reason| reason.reason.level() == level)
    }
}

struct Board {
    stage: Stage,
    stage_since_ns: i64,
    keeper: HealthMonitor,
    grown: GrownCounts,
    /// What the last reload has left undone.
    reload: Option<Sign>,
}

/// The health of the process. The control thread writes it, the HTTP server reads it.
pub struct HealthBoard(Mutex<Board>);

impl Default for HealthBoard {
    fn default() -> Self {
        let held = Board {
            stage: Stage::Starting,
            stage_since_ns: clock::monotonic_ns(),
            keeper: HealthMonitor::default(),
            grown: GrownCounts::default(),
            reload: None,
        };
        HealthBoard(Mutex::new(held))
    }
}

impl HealthBoard {
    fn held(&self) -> std::sync::MutexGuard<'_, Board> {
        self.0.lock().expect("another thread panicked while it held this lock")
    }

    /// The process is ready. This checks `sources` first, so no client gets "ready" before that.
    pub fn run(&self, sources: &Sources) {
        let now = clock::monotonic_ns();
        let signs = sources.health(now);
        let changes = {
            let mut held = self.held();
            (held.stage, held.stage_since_ns) = (Stage::Running, now);
            held.keeper.look(signs, now)
        };
        tell(&changes);
    }

    /// Takes the result of a reload. It lasts until the next one.
    pub fn set_reload(&self, sign: Option<Sign>) {
        self.held().reload = sign;
    }

    /// The stop has begun.
    pub fn drain(&self) {
        let mut held = self.held();
        (held.stage, held.stage_since_ns) = (Stage::Draining, clock::monotonic_ns());
    }

    /// Checks every source, and logs each reason that begins or ends. It does this only in the stage `Running`: sources are silent during the
    /// start and the stop.
    pub fn look(&self, sources: &Sources, now: i64) {
        if self.held().stage != Stage::Running {
            return;
        }
        let mut signs = sources.health(now);
        signs.extend(self.held().reload.clone());
        sources.date_losses();
        self.held().grown.update(&signs, clock::utc_ns());
        let changes = self.held().keeper.look(signs, now);
        tell(&changes);
    }

    /// The health now.
    pub fn verdict(&self) -> HealthState {
        let held = self.held();
        let mut reasons = held.keeper.reasons();
        let stage = match held.stage {
            Stage::Running => None,
            Stage::Starting => Some((HealthReason::Starting, "the process is starting")),
            Stage::Draining => Some((HealthReason::Draining, "the process is stopping and accepts no new data")),
        };
        let for_ns = clock::monotonic_ns() - held.stage_since_ns;
        reasons.extend(stage.map(|(reason, what)| Reason {
            reason,
            subject: "process".into(),
            what: what.into(),
            count: None,
            for_ns,
        }));
        HealthState { stage: held.stage, reasons }
    }
}

impl Source for HealthBoard {
    fn samples(&self, out: &mut Vec<Sample>) {
        let verdict = self.verdict();
        for reason in HealthReason::ALL {
            let count = verdict.reasons.iter().filter(|held| held.reason == *reason).count();
            out.push(REASONS.sample(&[reason.label()], count as f64));
        }
        let states = [(HEALTHY, verdict.unhealthy().next().is_none()), (READY, verdict.not_ready().next().is_none())];
        for (metric, value) in states {
            out.push(metric.sample(&[], f64::from(u8::from(value))));
        }
    }

    fn status(&self) -> (&'static str, Value) {
        let verdict = self.verdict();
        let value = json!({
            "stage": verdict.stage.label(),
            "healthy": verdict.unhealthy().next().is_none(),
            "ready": verdict.not_ready().next().is_none(),
            "reasons": verdict.reasons.iter().map(Reason::json).collect::<Vec<_>>(),
            "grown": self.held().grown.json(),
        });
        ("health", value)
    }
}

/// The signs of the cores. A stuck core becomes a reason after half of the time at which the process ends.
pub fn core_signs(pulses: &[LoopCounter], stall: Duration, out: &mut Vec<Sign>) {
    for pulse in pulses {
        let what = format!("core \"{}\" is stuck: no loop iteration; after {stall:?} the process ends", pulse.name);
        let sign = Sign::new(HealthReason::CoreSlow, SignRule::Still(pulse.rounds()), pulse.name.clone(), what);
        out.push(sign.after(stall.as_nanos() as i64 / 2));
        if pulse.is_unpinned.load(Ordering::Relaxed) {
            let what =
                format!("core \"{}\" runs on other CPUs: its own is offline, or has left the cpuset", pulse.name);
            out.push(Sign::new(HealthReason::CoreUnpinned, SignRule::Holds, pulse.name.clone(), what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: i64 = SECOND / 4;

    fn sign(shape: SignRule) -> Sign {
        let reason = match shape {
            SignRule::Holds | SignRule::NotBegun => HealthReason::SidesSilent,
            SignRule::Still(_) => HealthReason::CoreSlow,
            SignRule::Grows(_) => HealthReason::FramesLost,
        };
        Sign::new(reason, shape, "x", "x is wrong")
    }

    /// Looks every 250 ms for `seconds`, with the shape that `shape(s)` gives at each; when reasons began and ended, in
    /// quarters of a second.
    fn changes(seconds: i64, shape: impl Fn(i64) -> Option<SignRule>) -> Vec<(i64, &'static str)> {
        let mut keeper = HealthMonitor::default();
        let mut reported = Vec::new();
        for tick in 0..seconds * 4 {
            let changes = keeper.look(shape(tick).map(sign).into_iter().collect(), 7 * SECOND + tick * TICK);
            reported.extend(changes.began.iter().map(|_| (tick, "began")));
            reported.extend(changes.ended.iter().map(|_| (tick, "ended")));
        }
        reported
    }

    #[test]
    fn a_state_becomes_a_reason_when_it_lasts_and_ends_after_a_calm_time() {
        let holds = |from, to| move |tick: i64| (from..to).contains(&tick).then_some(SignRule::Holds);
        assert_eq!(changes(20, holds(8, 11)), [], "0.5 s are too short");
        assert_eq!(changes(20, holds(8, 20)), [(12, "began"), (39, "ended")], "1 s; then 5 s after the last sign");
        // A flapping state is one reason, not many.
        let flaps = |tick: i64| (tick < 60 && tick % 12 < 8).then_some(SignRule::Holds);
        assert_eq!(changes(40, flaps), [(4, "began"), (75, "ended")]);
    }

    #[test]
    fn what_is_not_ready_is_ready_with_the_next_look() {
        let mut keeper = HealthMonitor::default();
        let not_begun = Sign::new(HealthReason::LedgerNotBegun, SignRule::NotBegun, "ledger", "nothing yet");
        assert_eq!(keeper.look(vec![not_begun.clone()], 0).began.len(), 1);
        assert_eq!(keeper.look(vec![not_begun], TICK), Changes::default());
        assert_eq!(keeper.look(Vec::new(), 2 * TICK).ended.len(), 1);
        assert!(keeper.reasons().is_empty());
    }

    #[test]
    fn a_state_that_is_over_is_shown_as_over() {
        let mut keeper = HealthMonitor::default();
        for tick in 0..8 {
            keeper.look(vec![sign(SignRule::Holds)], tick * TICK);
        }
        assert_eq!(keeper.reasons()[0].what, "x is wrong");
        for tick in 8..16 {
            keeper.look(Vec::new(), tick * TICK);
        }
        assert_eq!(keeper.reasons()[0].what, "x is wrong (ended 2 s ago)");
    }

    #[test]
    fn a_number_that_moves_is_no_reason() {
        assert_eq!(changes(30, |tick| Some(SignRule::Still(tick as u64))), []);
        let stands = |tick: i64| Some(SignRule::Still(if (10..50).contains(&tick) { 10 } else { tick as u64 }));
        assert_eq!(changes(30, stands), [(30, "began"), (69, "ended")], "5 s after it stood, 5 s after it moved");
    }

    #[test]
    fn a_count_is_a_reason_from_its_first_growth_to_a_minute_after_the_last() {
        assert_eq!(changes(100, |_| Some(SignRule::Grows(0))), []);
        let grows = |tick: i64| Some(SignRule::Grows(tick.clamp(20, 40) as u64));
        assert_eq!(changes(100, grows), [(0, "began"), (280, "ended")], "what was lost before the first look counts");
        let mut keeper = HealthMonitor::default();
        for (at, count) in [(1, 0), (2, 5), (3, 5), (4, 12)] {
            keeper.look(vec![sign(SignRule::Grows(count))], at * SECOND);
        }
        let reasons = keeper.reasons();
        assert_eq!((reasons[0].count, reasons[0].for_ns), (Some(12), 2 * SECOND));
        assert_eq!(reasons[0].line(), "frames_lost: x is wrong (12 since it began), for 2 s");
    }

    #[test]
    fn a_stop_of_the_whole_process_is_nobodys_silence() {
        let mut keeper = HealthMonitor::default();
        keeper.look(vec![sign(SignRule::Still(3))], 0);
        assert_eq!(keeper.look(vec![sign(SignRule::Still(3))], 3_600 * SECOND), Changes::default());
        for tick in 1..16 {
            assert_eq!(keeper.look(vec![sign(SignRule::Still(3))], 3_600 * SECOND + tick * TICK), Changes::default());
        }
        assert_eq!(keeper.look(vec![sign(SignRule::Still(3))], 3_604 * SECOND).began.len(), 1);
    }

    #[test]
    fn signs_of_one_reason_are_told_apart_and_the_worst_come_first() {
        let mut keeper = HealthMonitor::default();
        let of = |reason, subject: &str| Sign::new(reason, SignRule::Holds, subject, subject);
        for second in 0..4 {
            let shown = of(HealthReason::SideSilent, "deep A");
            let signs = vec![shown, of(HealthReason::StoreFull, "one"), of(HealthReason::StoreFull, "two")];
            keeper.look(signs, second * SECOND);
        }
        let subjects: Vec<String> = keeper.reasons().into_iter().map(|reason| reason.subject).collect();
        assert_eq!(subjects, ["one", "two", "deep A"]);
    }

    #[test]
    fn the_stage_decides_readiness_alone() {
        let board = HealthBoard::default();
        assert!(board.verdict().unhealthy().next().is_none());
        assert_eq!(board.verdict().not_ready().next().map(|reason| reason.reason), Some(HealthReason::Starting));
        board.run(&Sources::default());
        assert!(board.verdict().reasons.is_empty());
        board.drain();
        let verdict = board.verdict();
        assert!(verdict.not_ready().all(|reason| reason.line().starts_with("draining: the process is stopping")));
        assert_eq!(board.status().1["ready"], false);
    }
}
