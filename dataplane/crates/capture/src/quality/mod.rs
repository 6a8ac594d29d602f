//! The data-quality report of a day: received and lost messages of each feed and side, and the state of the clock.
//!
//! A day's numbers are the difference between two states of the counters. Several processes can run on one day: each writes its [`Part`],
//! and the report adds them up. Nothing here reads a clock or a file.

use serde::{Deserialize, Serialize};
use sluice_base::units::Side;
use sluice_feed::arbiter::{ArbiterReport, SUM_OF_ENDED};
use sluice_runtime::metrics::table::StoredCounts;

use self::clock_errors::ClockErrors;
use self::groups::GroupDay;
use self::lines::LineDay;
use self::losses::DayLoss;
use self::restart::{NotRunning, Restart};
use self::unplaced::UnplacedPackets;
use super::host_loss::HostLoss;
use super::plan::{FeedView, SideView};
use super::stats::{ArbiterCounter, SideCounter};

pub(crate) mod bursts;
pub mod clock_errors;
pub(crate) mod groups;
pub mod lines;
mod losses;
pub mod lost_here;
pub(crate) mod restart;
mod text;
pub(crate) mod unplaced;

pub use sluice_runtime::values::day::{Day, instant};

/// The report's version: fields are added, none changes its meaning.
pub const VERSION: u32 = 1;

/// Declares a structure of numbers that can be subtracted and added.
macro_rules! terms {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: i64,)*
        }

        impl $name {
            fn minus(&self, other: &$name) -> $name {
                $name { $($field: self.$field - other.$field,)* }
            }

            fn add(&mut self, other: &$name) {
                $(self.$field += other.$field;)*
            }
        }
    };
}

terms! {
    /// A feed's numbers. Lost messages can become fewer, because a late copy can come on another day than its gap.
    FeedTerms {
        /// Messages of all sides.
        offered,
        /// Messages merged in order, each once.
        messages,
        /// Messages that had already arrived from any side.
        duplicates,
        /// Messages that arrived after they were counted as lost.
        late_fills,
        /// Other messages with a sequence number below the next one.
        late,
        /// Messages with an implausible sequence number that no later packet confirmed.
        rejected_wild,
        /// Messages whose sequence number is too large.
        rejected_overflow,
        /// Messages beyond streams_max or runs_max.
        rejected_limit,
        /// Ranges lost on every side.
        gaps,
        /// Messages in them.
        gap_messages,
        /// Sessions that began.
        sessions,
        /// Runs that began, the sessions' first ones included.
        runs,
        /// Messages in completed writes of the store.
        stored,
        /// Messages that the store could not write.
        store_lost,
        /// Messages that could not be handed to the store.
        not_handed,
        /// Messages published in the feed's ring.
        published,
        /// Messages that the ring could not take.
        publish_refused,
    }
}

terms! {
    /// A side's numbers.
    SideTerms {
        /// Messages in its packets.
        messages,
        /// Messages that it never delivered.
        lost,
        /// Of those, supplied by another side.
        recovered,
        /// Messages that arrived first on this side.
        first,
        /// Packets that arrived after a later one of the side.
        reordered,
        /// Messages that this host dropped between queue and arbiter.
        dropped_here,
        /// Frames that the NICs of its interfaces dropped. Frames of other traffic count too.
        nic_missed,
        /// Frames that were lost because the receive ring of a queue was full.
        rx_ring_full,
        /// Frames that the sockets of its queues dropped for another reason.
        rx_dropped,
    }
}

terms! {
    /// The clock's numbers.
    ClockTerms {
        /// Times that the wall clock was set.
        steps,
        /// Sum of the steps in both directions, ns.
        stepped_ns,
        /// Checks of the clock, about one each second.
        looks,
        /// Checks that found the clock synchronised.
        synchronized_looks,
        /// Checks that found TAI − UTC known.
        tai_known_looks,
        /// Packets without a timestamp: they got the time at which they were read.
        unstamped_frames,
    }
}

/// One side's counters.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SideCounters {
    /// Its letter.
    pub side: String,
    /// Its name.
    pub name: String,
    /// The numbers.
    #[serde(flatten)]
    pub terms: SideTerms,
}

/// One feed's counters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FeedCounters {
    /// Its name.
    pub feed: String,
    /// The numbers.
    pub terms: FeedTerms,
    /// Its sides.
    pub sides: Vec<SideCounters>,
    /// Capture timestamps of its first and last message, UTC ns; 0: none came.
    pub stamps_ns: (i64, i64),
    /// The list of gaps was full and has dropped the oldest ones. Then `gaps` is too small; `gap_messages` is exact.
    pub gaps_truncated: bool,
    /// Messages that are neither emitted nor counted as lost yet: a state, not a sum.
    pub held: i64,
    /// Messages on their way to the disk: a state, not a sum.
    pub in_flight: i64,
}

/// The cumulative counters of a process at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QualityCounters {
    /// Every feed, in the configuration's order.
    pub feeds: Vec<FeedCounters>,
    /// The clock.
    pub clock: ClockTerms,
    /// TAI − UTC, s; `None`: it is not set.
    pub tai_offset_s: Option<i32>,
}

/// Collects the counters of a feed.
pub fn feed_counters(
    feed: &FeedView,
    sides: &[SideView],
    report: Option<&ArbiterReport>,
    store: Option<&StoredCounts>,
) -> FeedCounters {
    let get = |counter| feed.counters.get(counter) as i64;
    let mut counters = FeedCounters {
        feed: feed.name.clone(),
        sides: feed.sides.iter().enumerate().map(|(at, name)| side_counters(&feed.name, at, name, sides)).collect(),
        stamps_ns: (get(ArbiterCounter::FirstStamp), get(ArbiterCounter::LastStamp)),
        ..FeedCounters::default()
    };
    let terms = &mut counters.terms;
    terms.not_handed = get(ArbiterCounter::LostLinkFull) + get(ArbiterCounter::LostCopyPool);
    terms.published = get(ArbiterCounter::Published);
    terms.publish_refused = get(ArbiterCounter::PublishRefused);
    if let Some(store) = store {
        (terms.stored, terms.store_lost) = (store.stored as i64, store.lost as i64);
        counters.in_flight = store.in_flight as i64;
    }
    if let Some(report) = report {
        add_report(&mut counters, report);
        let (summed, terms) = (feed.desk.findings().found.summed, &mut counters.terms);
        terms.sessions += summed.sessions as i64;
        terms.runs += summed.runs as i64;
        terms.gaps += summed.gaps as i64;
    }
    counters
}

fn side_counters(feed: &str, at: usize, name: &str, sides: &[SideView]) -> SideCounters {
    let own = sides.iter().filter(|side| side.feed == feed && side.side.index() == at);
    let dropped_here = own.map(|side| side.counters.get(SideCounter::LinkFullMessages) as i64).sum();
    let terms = SideTerms { dropped_here, ..SideTerms::default() };
    SideCounters { side: Side(at as u8).letter().to_string(), name: name.to_string(), terms }
}

fn add_report(counters: &mut FeedCounters, report: &ArbiterReport) {
    let terms = &mut counters.terms;
    terms.offered += report.unattributed.offered as i64;
    terms.rejected_overflow += report.unattributed.rejected_overflow as i64;
    terms.rejected_limit += report.unattributed.rejected_limit as i64;
    for stream in &report.streams {
        let (counts, is_one) = (&stream.counts, stream.stream != SUM_OF_ENDED);
        terms.add(&FeedTerms {
            offered: counts.offered as i64,
            messages: counts.unique as i64,
            duplicates: counts.duplicate as i64,
            late_fills: counts.late_fill as i64,
            late: counts.late as i64,
            rejected_wild: counts.rejected_wild as i64,
            rejected_overflow: counts.rejected_overflow as i64,
            rejected_limit: counts.rejected_limit as i64,
            gaps: stream.gaps.len() as i64,
            gap_messages: counts.gap as i64,
            sessions: i64::from(is_one && stream.run == 0),
            runs: i64::from(is_one),
            ..FeedTerms::default()
        });
        counters.gaps_truncated |= is_one && stream.truncated;
        counters.held += (counts.held + counts.pending + stream.missing) as i64;
        for (counters, side) in counters.sides.iter_mut().zip(&stream.sides) {
            counters.terms.add(&SideTerms {
                messages: side.counts.messages as i64,
                lost: side.lost as i64,
                recovered: side.recovered as i64,
                first: side.wins as i64,
                reordered: side.counts.reordered as i64,
                ..SideTerms::default()
            });
        }
    }
}

/// A feed on a day, or in a part of it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FeedDay {
    /// Its name.
    pub feed: String,
    /// Source of its timestamps: `software`, `hardware`, `trailer`, `mixed` or `file`.
    pub stamps: String,
    /// Capture timestamp of the first message. It is exact to about a second if the process started before the day.
    pub first: Option<String>,
    /// That of the last one.
    pub last: Option<String>,
    /// The numbers.
    #[serde(flatten)]
    pub terms: FeedTerms,
    /// See [`FeedCounters`].
    pub gaps_truncated: bool,
    /// Messages that were neither emitted nor counted as lost at the end.
    pub held: i64,
    /// Messages on their way to the disk at the end.
    pub in_flight: i64,
    /// Its sides.
    pub sides: Vec<SideCounters>,
}

/// The clock on a day, or in a part of it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClockDay {
    /// TAI − UTC at the end, s; `None`: it is not set.
    pub tai_offset_seconds: Option<i32>,
    /// The numbers.
    #[serde(flatten)]
    pub terms: ClockTerms,
}

/// How a part ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartEnd {
    /// It has not ended.
    Running,
    /// With the day. The process continued.
    DayOver,
    /// The process drained and ended.
    Stopped,
    /// The process was killed, or the power failed. No report counts what came after `to`.
    BrokenOff,
}

/// The numbers of one process on a day.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// When the process started.
    pub process_started: String,
    /// Its number.
    pub pid: u32,
    /// When the part began, and how far it goes.
    pub from: String,
    /// See `from`.
    pub to: String,
    /// How it ended.
    pub end: PartEnd,
    /// Every feed.
    pub feeds: Vec<FeedDay>,
    /// The clock.
    pub clock: ClockDay,
}

/// A day: its parts, and their sum. A file of an earlier release can lack the fields after `parts`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DayReport {
    /// [`VERSION`].
    pub version: u32,
    /// The day, `2026-11-30`.
    pub day: String,
    /// When it began, UTC, `00:00`.
    pub day_begins: String,
    /// Every feed, summed over the parts.
    pub feeds: Vec<FeedDay>,
    /// The clock, summed over the parts.
    pub clock: ClockDay,
    /// The parts, oldest first.
    pub parts: Vec<Part>,
    /// The largest errors of the clocks.
    #[serde(default)]
    pub clock_errors: ClockErrors,
    /// The frames that this host has lost, summed over the queues and the processes.
    #[serde(default)]
    pub lost_here: Vec<HostLoss>,
    /// One for each feed and restart that has missed messages.
    #[serde(default)]
    pub not_running: Vec<NotRunning>,
    /// The packets that belong to no stream.
    #[serde(default)]
    pub unplaced: UnplacedPackets,
    /// The groups of the live feeds.
    #[serde(default)]
    pub groups: Vec<GroupDay>,
    /// The delays and bursts of each side.
    #[serde(default)]
    pub lines: Vec<LineDay>,
    /// The losses of all jobs, as the verdict has named them.
    #[serde(default)]
    pub losses: Vec<DayLoss>,
    /// For each store of a live feed.
    #[serde(default)]
    pub coverage: Vec<DayCoverage>,
}

/// The answer of `store coverage` for the day.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DayCoverage {
    pub store: String,
    pub complete: bool,
    pub lines: Vec<String>,
}

impl DayReport {
    fn of(day: Day, begins: &str, parts: Vec<Part>) -> DayReport {
        let mut report = DayReport {
            version: VERSION,
            day: day.to_string(),
            day_begins: begins.to_string(),
            parts,
            ..DayReport::default()
        };
        for part in &report.parts {
            part.feeds.iter().for_each(|feed| add_feed(&mut report.feeds, feed));
            report.clock.terms.add(&part.clock.terms);
            report.clock.tai_offset_seconds = part.clock.tai_offset_seconds;
        }
        report
    }

    /// As JSON, one object.
    pub fn json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("plain numbers and text");
        text.push('\n');
        text
    }

    /// As text.
    pub fn text(&self) -> String {
        let mut text = text::render(self);
        self.clock_errors.render(&mut text);
        self.feeds.iter().for_each(|feed| lines::render(&feed.feed, &self.lines, &mut text));
        self.feeds.iter().for_each(|feed| groups::render(&feed.feed, &self.groups, &mut text));
        losses::render(&self.losses, &mut text);
        for DayCoverage { store, lines, .. } in &self.coverage {
            text += &format!("\nstore {store}\n  {}\n", lines.join("\n  "));
        }
        text
    }
}

fn add_feed(feeds: &mut Vec<FeedDay>, part: &FeedDay) {
    let Some(feed) = feeds.iter_mut().find(|feed| feed.feed == part.feed) else {
        return feeds.push(part.clone());
    };
    feed.terms.add(&part.terms);
    // These texts have one length and end in Z, so they sort like the times.
    feed.first = [&feed.first, &part.first].into_iter().flatten().min().cloned();
    feed.last = [&feed.last, &part.last].into_iter().flatten().max().cloned();
    feed.gaps_truncated |= part.gaps_truncated;
    (feed.held, feed.in_flight) = (part.held, part.in_flight);
    feed.stamps.clone_from(&part.stamps);
    for side in &part.sides {
        match feed.sides.iter_mut().find(|known| known.side == side.side && known.name == side.name) {
            Some(known) => known.terms.add(&side.terms),
            None => feed.sides.push(side.clone()),
        }
    }
}

/// The recorder's settings, and facts about its process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecorderSettings {
    /// When a day begins, seconds after midnight UTC.
    pub day_begins_s: u32,
    /// Source of each feed's timestamps: (feed, [`FeedDay::stamps`]).
    pub stamps: Vec<(String, &'static str)>,
    /// The process's number.
    pub pid: u32,
    /// When it started, UTC ns.
    pub started_ns: i64,
}

/// Makes the report of the day from the counters of one process.
#[derive(Clone, Debug)]
pub struct Recorder {
    settings: RecorderSettings,
    day: Day,
    /// Parts of earlier processes. This process has one too if the clock was set back to this day.
    earlier: Vec<Part>,
    /// The counters at the beginning of the day, or of the process.
    base: QualityCounters,
    from_ns: i64,
    /// The day's first timestamp of each feed.
    firsts_ns: Vec<Option<i64>>,
    restarts: Vec<Restart>,
}

impl Recorder {
    /// A recorder for a process that starts now: all counters are 0.
    pub fn new(settings: RecorderSettings) -> Recorder {
        let day = Day::at(settings.started_ns, settings.day_begins_s);
        let from_ns = settings.started_ns;
        Recorder {
            settings,
            day,
            earlier: Vec::new(),
            base: QualityCounters::default(),
            from_ns,
            firsts_ns: Vec::new(),
            restarts: Vec::new(),
        }
    }

    /// The day of the report.
    pub fn day(&self) -> Day {
        self.day
    }

    /// The day at this time. If it differs from [`Recorder::day`], call [`Recorder::begin`].
    pub fn day_at(&self, utc_ns: i64) -> Day {
        Day::at(utc_ns, self.settings.day_begins_s)
    }

    /// Adds the parts of earlier processes from the day's file, and returns the rest of that report.
    ///
    /// # Errors
    /// The file is not a report of this day. Then the recorder does not change.
    pub fn take_up(&mut self, file: &[u8]) -> Result<DayReport, String> {
        let mut report: DayReport = serde_json::from_slice(file).map_err(|error| error.to_string())?;
        if report.version != VERSION || report.day != self.day.to_string() {
            return Err(format!(
                "it has version {} for the day {}, not version {VERSION} for {}",
                report.version, report.day, self.day
            ));
        }
        let ended = |mut part: Part| {
            // This process has locked the directory, so the other one has ended.
            if part.end == PartEnd::Running {
                part.end = PartEnd::BrokenOff;
            }
            part
        };
        self.earlier = report.parts.drain(..).map(ended).collect();
        Ok(report)
    }

    /// Notes each feed's first timestamp of the day. Call it each second.
    pub fn look(&mut self, stamps_ns: impl Iterator<Item = (i64, i64)>) {
        for (at, (first, last)) in stamps_ns.enumerate() {
            if self.firsts_ns.len() <= at {
                self.firsts_ns.push(None);
            }
            let before = self.base.feeds.get(at).map_or(0, |feed| feed.stamps_ns.1);
            if last != before && self.firsts_ns[at].is_none() {
                self.firsts_ns[at] = Some(if before == 0 { first } else { last });
            }
        }
    }

    /// Names the sessions and runs that this process continues. They do not count again after an earlier part of the day.
    pub fn set_restarts(&mut self, restarts: &[Restart]) {
        self.restarts = restarts.to_vec();
    }

    /// The day's report as of now, without the fields after `parts`.
    pub fn report(&mut self, counters: &QualityCounters, utc_ns: i64, end: PartEnd) -> DayReport {
        self.look(counters.feeds.iter().map(|feed| feed.stamps_ns));
        let part = self.part(counters, utc_ns, end);
        let parts = self.earlier.iter().cloned().chain([part]).collect();
        let begins = self.settings.day_begins_s;
        DayReport::of(self.day, &format!("{:02}:{:02}", begins / 3_600, begins / 60 % 60), parts)
    }

    /// Begins the day at `utc_ns`. Then call [`Recorder::take_up`] with the day's file.
    pub fn begin(&mut self, counters: QualityCounters, utc_ns: i64) {
        self.day = self.day_at(utc_ns);
        self.earlier.clear();
        self.firsts_ns = vec![None; counters.feeds.len()];
        (self.base, self.from_ns) = (counters, utc_ns);
    }

    fn part(&self, counters: &QualityCounters, utc_ns: i64, end: PartEnd) -> Part {
        Part {
            process_started: instant(self.settings.started_ns),
            pid: self.settings.pid,
            from: instant(self.from_ns),
            to: instant(utc_ns),
            end,
            feeds: counters.feeds.iter().enumerate().map(|(at, feed)| self.feed(at, feed)).collect(),
            clock: ClockDay {
                tai_offset_seconds: counters.tai_offset_s,
                terms: counters.clock.minus(&self.base.clock),
            },
        }
    }

    fn feed(&self, at: usize, now: &FeedCounters) -> FeedDay {
        let nothing = FeedCounters::default();
        let base = self.base.feeds.iter().find(|feed| feed.feed == now.feed).unwrap_or(&nothing);
        let side = |(at, side): (usize, &SideCounters)| {
            let terms = base.sides.get(at).map_or(side.terms, |base| side.terms.minus(&base.terms));
            SideCounters { terms, ..side.clone() }
        };
        let stamps = self.settings.stamps.iter().find(|(feed, _)| *feed == now.feed);
        let came = now.stamps_ns.1 != base.stamps_ns.1;
        let mut terms = now.terms.minus(&base.terms);
        let mut earlier = self.earlier.iter().flat_map(|part| &part.feeds);
        if let Some(restart) = self.restarts.get(at)
            && earlier.any(|feed| feed.feed == now.feed && (feed.terms.runs > 0 || feed.last.is_some()))
        {
            (terms.sessions, terms.runs) =
                ((terms.sessions - restart.sessions).max(0), (terms.runs - restart.runs).max(0));
        }
        FeedDay {
            feed: now.feed.clone(),
            stamps: stamps.map_or("software", |(_, stamps)| stamps).to_string(),
            first: self.firsts_ns.get(at).copied().flatten().map(instant),
            last: came.then(|| instant(now.stamps_ns.1)),
            terms,
            gaps_truncated: now.gaps_truncated,
            held: now.held,
            in_flight: now.in_flight,
            sides: now.sides.iter().enumerate().map(side).collect(),
        }
    }
}

#[cfg(test)]
mod tests;
