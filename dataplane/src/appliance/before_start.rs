//! Asks each live store what earlier processes have lost in the current trading day. A process counts only its own losses,
//! so without this a restart would turn the summary green.
//!
//! Never does: change the health or the exit code, or let the start, a request or the stop wait for the answer.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::sys::process::background;
use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_base::wire::framing::marks::Marks;
use sluice_runtime::config::capture::hours::Hours;
use sluice_runtime::config::{self, Config};
use sluice_runtime::metrics::before_start::BeforeStart;
use sluice_runtime::metrics::table::{Sample, Source};
use sluice_runtime::values::day::DAY_NS;
use sluice_store::StoreError;
use sluice_store::coverage::{self, Cause, Channel, Question, Span};

use super::exit::Failure;

/// A repair or a new day ends a loss, and a channel's first packet can reveal one. So a store is asked again, at first more often.
const CHECK_EVERY_MIN: Duration = Duration::from_secs(2);
const CHECK_EVERY_MAX: Duration = Duration::from_secs(60);
/// After a restart, a live channel shows within this time whether it has missed anything.
const FIRST_PACKET_NS: i64 = 10 * NANOS_PER_SECOND;
/// A store cannot always be read before its writer has begun. So for this long, a failed check is soon repeated.
const START_NS: i64 = 30 * NANOS_PER_SECOND;
const RETRY_EVERY: Duration = Duration::from_millis(250);
/// Hours have a session in each week. So this time contains the last opening, and the close before it.
const HOURS_BACK_NS: i64 = 8 * DAY_NS;

pub(super) struct BeforeStartWatch {
    stores: Vec<WatchedStore>,
    /// UTC. This process counts each loss that ends later.
    started_ns: i64,
}

struct WatchedStore {
    path: PathBuf,
    /// For each of its feeds.
    hours: Vec<Option<Hours>>,
    found: Mutex<BeforeStart>,
}

impl BeforeStartWatch {
    /// Call it before this process opens a store or a socket.
    pub fn new(config: &Config) -> BeforeStartWatch {
        let stores = config.stores.iter().filter_map(|store| WatchedStore::new(config, store));
        BeforeStartWatch { stores: stores.collect(), started_ns: clock::utc_ns() }
    }

    /// The thread ends when each channel has sent and no store has such a loss, or after the last reference.
    pub fn start(self) -> Result<Arc<BeforeStartWatch>, Failure> {
        let watch = Arc::new(self);
        if !watch.stores.is_empty() {
            let weak = Arc::downgrade(&watch);
            background::spawn("sluice-earlier", move || run(&weak))
                .map_err(|error| Failure::host(format!("thread for the losses before the start: {error}")))?;
        }
        Ok(watch)
    }
}

fn run(watch: &Weak<BeforeStartWatch>) {
    let retry_until_ns = clock::monotonic_ns() + START_NS;
    let mut pause = CHECK_EVERY_MIN;
    let mut settled = HashSet::new();
    while let Some(watch) = watch.upgrade() {
        for (index, store) in watch.stores.iter().enumerate() {
            if !settled.contains(&index) && store.check(watch.started_ns) {
                settled.insert(index);
            }
        }
        if settled.len() == watch.stores.len() {
            return;
        }

        let has_failed = watch.stores.iter().any(|store| store.found().unknown.is_some());
        drop(watch);
        if has_failed && clock::monotonic_ns() < retry_until_ns {
            clock::sleep(RETRY_EVERY);
        } else {
            clock::sleep(pause);
            pause = CHECK_EVERY_MAX.min(2 * pause);
        }
    }
}

/// What a store knows of the time before the start.
struct Earlier {
    losses: Vec<Span>,
    /// Each channel has stored a message since then, so no further loss can show.
    is_final: bool,
}

impl WatchedStore {
    /// `None` for a new store, and for one of capture files or of raw frames.
    fn new(config: &Config, store: &config::Store) -> Option<WatchedStore> {
        let own = config.feeds.iter().filter(|feed| feed.store.as_ref() == Some(&store.name));
        let hours = Vec::from_iter(own.filter(|feed| feed.stores_live_messages()).map(|feed| feed.hours.clone()));
        let is_new = match std::fs::read_dir(&store.path) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        };
        if hours.is_empty() || is_new {
            return None;
        }

        let found = BeforeStart {
            store: store.name.clone(),
            path: std::path::absolute(&store.path).as_ref().unwrap_or(&store.path).display().to_string(),
            unknown: Some("the check has not ended yet".into()),
            ..BeforeStart::default()
        };
        Some(WatchedStore { path: store.path.clone(), hours, found: Mutex::new(found) })
    }

    fn found(&self) -> std::sync::MutexGuard<'_, BeforeStart> {
        self.found.lock().expect("no thread panics while it holds this lock")
    }

    /// Returns whether the store needs no further check. The last known losses stay while it cannot be read.
    fn check(&self, started_ns: i64) -> bool {
        match self.earlier(started_ns) {
            Ok(Earlier { losses, is_final }) => {
                set_losses(&mut self.found(), &losses);
                is_final && losses.is_empty()
            }
            Err(error) => {
                self.found().unknown = Some(error.to_string());
                false
            }
        }
    }

    fn earlier(&self, started_ns: i64) -> Result<Earlier, StoreError> {
        let now_ns = clock::utc_ns();
        let begins = self.hours.iter().map(|hours| day_begin_ns(hours.as_ref(), now_ns));
        let begin_ns = begins.min().expect("the store has a feed");
        let until_now = Question { ends_with_data: false, ..Question::between_packets((begin_ns, now_ns)) };
        let report = coverage::answer(&self.path, &until_now)?;
        let marks = coverage::marks(&self.path)?;

        let has_hours = self.hours.iter().all(Option::is_some);
        let start = Start { at_ns: started_ns, has_hours, is_recent: now_ns < started_ns + FIRST_PACKET_NS };
        let channels = report.channels.iter().filter(|channel| !report.frame_channels.contains(&channel.channel));
        let spans = report.spans.iter().chain(channels.clone().flat_map(|channel| of_current_day(channel, &marks)));
        let losses = spans.filter(|span| start.follows(span)).cloned().collect();

        let is_new_message = |span: &Span| span.cause == Cause::Complete && span.to_ns > started_ns;
        let has_sent = |channel: &Channel| channel.spans.iter().any(is_new_message);
        Ok(Earlier { losses, is_final: channels.clone().next().is_some() && channels.clone().all(has_sent) })
    }
}

/// The start of this process.
#[derive(Clone, Copy)]
struct Start {
    at_ns: i64,
    /// Each feed of the store has trading hours.
    has_hours: bool,
    /// A channel's first packet can still be on its way.
    is_recent: bool,
}

impl Start {
    /// Whether a span is a loss that began earlier, and that this process does not count.
    fn follows(self, span: &Span) -> bool {
        let has_ended = span.to_ns < self.at_ns;
        match span.cause {
            Cause::Damaged | Cause::LateStart | Cause::EndMissing => span.from_ns < self.at_ns,
            // Without hours, the feed may have been closed.
            Cause::NotRunning if span.messages.is_none() => {
                self.has_hours && span.from_ns < self.at_ns && (has_ended || !self.is_recent)
            }
            Cause::NotRunning | Cause::LostOnThisHost | Cause::LostOnAllSides => has_ended,
            _ => false,
        }
    }
}

/// A day stays the current one until the market opens again, and a loss counts for at most 24 hours.
fn day_begin_ns(hours: Option<&Hours>, now_ns: i64) -> i64 {
    let open = hours.map(|hours| hours.open_between(now_ns - HOURS_BACK_NS, now_ns + 1)).unwrap_or_default();
    let close_before_ns = open.iter().nth_back(1).map_or(i64::MIN, |(_, close_ns)| *close_ns);
    close_before_ns.max(now_ns - DAY_NS)
}

/// Leaves out the spans up to the newest end mark that another session follows.
fn of_current_day<'a>(
    channel: &'a Channel,
    marks: &HashMap<String, Marks>,
) -> impl Iterator<Item = &'a Span> + use<'a> {
    let newest = channel.spans.iter().rev().find_map(|span| span.stream.as_ref());
    let older = channel.spans.iter().filter_map(|span| span.stream.as_ref()).filter(|key| Some(*key) != newest);
    let ended = older.filter_map(|key| Some((marks.get(key)?.end?.at_ns, key))).max();

    let is_current =
        move |span: &&Span| ended.is_none_or(|(end_ns, key)| span.to_ns > end_ns && span.stream.as_ref() != Some(key));
    channel.spans.iter().filter(is_current)
}

fn set_losses(found: &mut BeforeStart, spans: &[Span]) {
    let mut by_cause = BTreeMap::<Cause, u64>::new();
    for span in spans {
        let messages = by_cause.entry(span.cause).or_default();
        *messages = messages.saturating_add(span.messages.unwrap_or(0));
    }
    let text = |(cause, messages): (&Cause, &u64)| match messages {
        0 => cause.text().into(),
        _ => format!("{} ({})", cause.text(), counted(*messages, "message")),
    };

    found.unknown = None;
    found.causes = by_cause.iter().map(text).collect();
    found.messages = by_cause.values().copied().fold(0, u64::saturating_add);
    found.has_uncounted = spans.iter().any(|span| span.messages.is_none());
    found.last_ns = spans.iter().map(|span| span.to_ns).max();
}

impl Source for BeforeStartWatch {
    fn samples(&self, _out: &mut Vec<Sample>) {}

    fn status(&self) -> (&'static str, Value) {
        ("before_start", self.stores.iter().map(|store| json!(*store.found())).collect())
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::framing::marks::Point;

    use super::*;

    #[test]
    fn a_day_lasts_until_the_next_opening_or_for_24_hours() {
        const HOUR_NS: i64 = DAY_NS / 24;
        // A Monday.
        const MIDNIGHT_NS: i64 = 19_793 * DAY_NS;
        let hours: Hours = toml::from_str("zone = 'UTC'\nopen = ['Mon-Fri 09:00-16:00']").expect("valid hours");

        for (now, begin) in [(10, -14), (24 + 8, 8), (24 + 9, 16), (24 + 17, 17)] {
            assert_eq!(day_begin_ns(Some(&hours), MIDNIGHT_NS + now * HOUR_NS), MIDNIGHT_NS + begin * HOUR_NS, "{now}");
        }
        assert_eq!(day_begin_ns(None, MIDNIGHT_NS), MIDNIGHT_NS - DAY_NS);
    }

    #[test]
    fn a_loss_across_the_start_counts_unless_the_process_counts_it() {
        let start = Start { at_ns: 20, has_hours: true, is_recent: false };
        let span = |cause, times| Span::during(cause, times, String::new());
        let numbered = |cause, times| span(cause, times).with_numbers("one/r0", (1, 9));

        for (what, start, span, is_earlier) in [
            ("a session began meanwhile", start, numbered(Cause::LateStart, (10, 30)), true),
            ("a session ended meanwhile", start, span(Cause::EndMissing, (10, 30)), true),
            ("a channel has not returned", start, span(Cause::NotRunning, (10, 21)), true),
            ("it can still return", Start { is_recent: true, ..start }, span(Cause::NotRunning, (10, 21)), false),
            ("it can be closed", Start { has_hours: false, ..start }, span(Cause::NotRunning, (10, 21)), false),
            ("the gap of this restart", start, numbered(Cause::NotRunning, (10, 30)), false),
            ("that of an earlier one", start, numbered(Cause::NotRunning, (10, 15)), true),
            ("a later session", start, span(Cause::LateStart, (25, 30)), false),
        ] {
            assert_eq!(start.follows(&span), is_earlier, "{what}");
        }
    }

    #[test]
    fn only_a_session_after_an_end_mark_begins_a_new_day() {
        let gap = |key, ns| Span::during(Cause::LostOnAllSides, (ns, ns + 1), String::new()).with_numbers(key, (1, 1));
        let spans = [gap("one/r0", 10), gap("one/r1", 30), gap("two/r0", 50)];
        let end = Marks { end: Some(Point { next: 2, at_ns: 30 }), ..Marks::default() };
        let marks = HashMap::from([("one/r1".to_string(), end)]);

        for (count, expected) in [(2, vec![10, 30]), (3, vec![50])] {
            let channel = Channel { spans: spans[..count].into(), ..Channel::default() };
            assert_eq!(Vec::from_iter(of_current_day(&channel, &marks).map(|span| span.from_ns)), expected);
        }
    }
}
