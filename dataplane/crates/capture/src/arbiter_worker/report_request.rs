//! The control thread asks an arbiter for its report.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::wire::framing::segment::Protocol;
use sluice_feed::arbiter::delays::Delays;
use sluice_feed::arbiter::draft::ReportDraft;
use sluice_feed::arbiter::findings::Notice;
use sluice_feed::arbiter::{ArbiterReport, SUM_OF_ENDED, SideBursts, StreamReport};

use super::unplaced::FeedFindings;

/// A request for an arbiter's report. The arbiter copies its numbers, and the reader makes the report from them.
#[derive(Default)]
pub struct ReportRequest {
    /// The number of requests so far, and of those that have an answer.
    asked: AtomicU64,
    answered: AtomicU64,
    done: AtomicBool,
    draft: Mutex<Option<ReportDraft>>,
    report: Mutex<Option<Arc<ArbiterReport>>>,
    /// The next report begins the bursts of a new day.
    is_new_day: AtomicBool,
    findings: Mutex<FeedFindings>,
    /// The request of a whole feed has no arbiter of its own. It asks those of the feed's parts, and compares and joins their answers.
    parts: Vec<Arc<ReportRequest>>,
    /// When the parts are asked again without a reader, to compare their sessions and their sides.
    compare_at: AtomicI64,
}

/// How long the control thread waits for a new report: a sleeping core wakes at least every 50 ms.
const REPORT_WAIT_NS: i64 = 200_000_000;
/// Pause between two checks whether the report is ready.
const REPORT_PAUSE: Duration = Duration::from_millis(1);
/// Time between two comparisons of the sessions of a feed's parts.
const COMPARE_EVERY_NS: i64 = 5_000_000_000;
/// With fewer messages, the other side of a stream may only be late.
const APART_MESSAGES_MIN: u64 = 100;

impl ReportRequest {
    /// The request for a feed with these parts.
    pub(crate) fn of_parts(parts: Vec<Arc<ReportRequest>>) -> ReportRequest {
        ReportRequest { parts, ..ReportRequest::default() }
    }

    /// The requests that an arbiter answers.
    fn arbiters(&self) -> impl Iterator<Item = &ReportRequest> {
        self.parts.iter().map(Arc::as_ref).chain(self.parts.is_empty().then_some(self))
    }

    /// Asks all arbiters for a report, and then waits as long as for one. Returns the last report of an arbiter that does not
    /// answer in time. For control threads.
    pub fn read_all<'a>(requests: impl Iterator<Item = &'a ReportRequest>) -> Vec<Option<Arc<ArbiterReport>>> {
        let requests: Vec<&ReportRequest> = requests.collect();
        let arbiters = requests.iter().flat_map(|request| request.arbiters());
        let asked: Vec<(&ReportRequest, u64)> = arbiters.map(|request| (request, request.ask())).collect();
        let end = clock::monotonic_ns() + REPORT_WAIT_NS;
        for (request, number) in asked {
            while !request.done.load(Ordering::Acquire)
                && request.answered.load(Ordering::Acquire) < number
                && clock::monotonic_ns() < end
            {
                clock::sleep(REPORT_PAUSE);
            }
        }
        requests.into_iter().map(ReportRequest::newest).collect()
    }

    /// Asks for a report. Returns the number of the request.
    fn ask(&self) -> u64 {
        // Otherwise the core would have to free a draft that came too late.
        self.own_report();
        self.asked.fetch_add(1, Ordering::AcqRel) + 1
    }

    #[inline]
    pub(super) fn last_request(&self) -> u64 {
        self.asked.load(Ordering::Acquire)
    }

    /// The last report of this arbiter. Finishes a new draft first.
    fn own_report(&self) -> Option<Arc<ArbiterReport>> {
        let mut report = self.report.lock().expect("another thread panicked while it held this lock");
        let draft = self.draft.lock().expect("another thread panicked while it held this lock").take();
        // A draft can have begun before the final report.
        if let Some(draft) = draft.filter(|_| !self.done.load(Ordering::Acquire)) {
            *report = Some(Arc::new(draft.finish()));
        }
        report.clone()
    }

    /// Asks for new reports without a wait, unless that was done a few seconds ago. A report costs the core some time.
    pub(crate) fn ask_sometimes(&self) {
        let now = clock::monotonic_ns();
        if now >= self.compare_at.load(Ordering::Relaxed) {
            self.compare_at.store(now + COMPARE_EVERY_NS, Ordering::Relaxed);
            self.arbiters().for_each(|part| _ = part.ask());
        }
    }

    /// By the names of the streams, as of the last report.
    pub(crate) fn delays(&self) -> BTreeMap<String, Delays> {
        let reports = Vec::from_iter(self.arbiters().filter_map(ReportRequest::own_report));
        let streams = reports.iter().flat_map(|report| &report.streams).filter(|stream| stream.stream != SUM_OF_ENDED);
        streams.map(|stream| (stream.stream.clone(), stream.delays)).collect()
    }

    /// Those of each core since the start, as of the last report.
    pub(crate) fn bursts(&self) -> Vec<Vec<SideBursts>> {
        self.arbiters().filter_map(|part| Some(part.own_report()?.bursts.clone())).collect()
    }

    /// The same since [`ReportRequest::begin_day`].
    pub(crate) fn day_bursts(&self) -> Vec<Vec<SideBursts>> {
        self.arbiters().filter_map(|part| Some(part.own_report()?.day_bursts.clone())).collect()
    }

    pub(crate) fn begin_day(&self) {
        for part in self.arbiters() {
            part.is_new_day.store(true, Ordering::Release);
            part.ask();
            if let Some(report) = &mut *part.report.lock().expect("another thread panicked while it held this lock") {
                Arc::make_mut(report).day_bursts.clear();
            }
        }
    }

    pub(super) fn take_new_day(&self) -> bool {
        self.is_new_day.swap(false, Ordering::Acquire)
    }

    /// The last report; asks for no new one.
    pub fn newest(&self) -> Option<Arc<ArbiterReport>> {
        if self.parts.is_empty() {
            return self.own_report();
        }
        if let [only] = &self.parts[..] {
            return only.newest();
        }
        // A report without one of the parts would look complete.
        let reports: Vec<Arc<ArbiterReport>> = self.parts.iter().map(|part| part.newest()).collect::<Option<_>>()?;
        Some(Arc::new(ArbiterReport::joined(reports.iter().map(Arc::as_ref))))
    }

    /// Takes the answer to all requests up to this one. Never waits: returns false while a reader holds the lock.
    pub(super) fn put(&self, request: u64, draft: &mut ReportDraft) -> bool {
        let Ok(mut answer) = self.draft.try_lock() else { return false };
        *answer = Some(std::mem::take(draft));
        self.answered.store(request, Ordering::Release);
        true
    }

    /// The newest findings. The arbiter gives them without a request.
    pub(crate) fn findings(&self) -> FeedFindings {
        let mut own = self.findings.lock().expect("another thread panicked while it held this lock");
        if !self.parts.is_empty() && own.found.notices.is_empty() {
            own.found.notices.extend(self.shared_session().inspect(|notice| sluice_base::log::warn!("{notice}")));
        }
        let mut all = own.clone();
        for part in self.parts.iter().map(|part| part.findings()) {
            all.found.add(&part.found);
            all.not_stored += part.not_stored;
            all.gaps.add(&part.gaps);
        }
        all
    }

    /// A session whose copies are not merged, by the last reports of the parts. Asks for new reports from time to time.
    fn shared_session(&self) -> Option<Notice> {
        let reports: Vec<_> = self.parts.iter().map(|part| part.newest()).collect();
        let streams = reports.iter().enumerate().flat_map(|(part, report)| {
            report.iter().flat_map(|report| &report.streams).map(move |stream| (part, stream))
        });
        let streams = streams.filter(|(_, stream)| stream.stream != SUM_OF_ENDED && stream.counts.unique > 0);
        // A report costs the core some time. With one part, only MoldUDP64 can show something.
        let may_show =
            reports.len() > 1 || streams.clone().all(|(_, stream)| stream.key.protocol == Protocol::MoldUdp64);
        if may_show {
            self.ask_sometimes();
        }
        in_two_parts(streams.clone()).or_else(|| at_two_places(streams.map(|(_, stream)| stream)))
    }

    /// Never waits: returns false while a reader holds the lock. Allocates only for a new notice or a resumed session.
    pub(super) fn put_findings(&self, new: &FeedFindings) -> bool {
        let Ok(mut shown) = self.findings.try_lock() else { return false };
        let known = shown.found.notices.len();
        shown.found.notices.extend_from_slice(&new.found.notices[known..]);
        let known = shown.found.resumed.len();
        shown.found.resumed.extend_from_slice(&new.found.resumed[known..]);
        (shown.found.unplaced, shown.found.summed) = (new.found.unplaced, new.found.summed);
        (shown.not_stored, shown.gaps) = (new.not_stored, new.gaps);
        true
    }

    /// Stores the final report of a run.
    pub(super) fn put_last(&self, report: ArbiterReport) {
        let mut last = self.report.lock().expect("another thread panicked while it held this lock");
        *last = Some(Arc::new(report));
        self.done.store(true, Ordering::Release);
    }
}

fn in_two_parts<'a>(mut streams: impl Iterator<Item = (usize, &'a StreamReport)>) -> Option<Notice> {
    let mut owners = BTreeMap::new();
    streams.find_map(|(part, stream)| {
        let owner = *owners.entry(stream.key).or_insert(part);
        (owner != part).then_some(Notice::TwoParts { session: stream.key, parts: [owner, part] })
    })
}

/// The groups at one position are one channel of MoldUDP64. So sides in different order make two streams of one session.
/// Channels can also share a session. But then at least one of them has several sides, or all have the same side.
fn at_two_places<'a>(streams: impl Iterator<Item = &'a StreamReport>) -> Option<Notice> {
    let mut sessions: BTreeMap<_, Vec<&StreamReport>> = BTreeMap::new();
    for stream in streams.filter(|stream| stream.key.protocol == Protocol::MoldUdp64) {
        sessions.entry(stream.key.in_group(0)).or_default().push(stream);
    }
    let only_side = |stream: &StreamReport| {
        let mut heard = stream.sides.iter().filter(|side| side.counts.segments > 0);
        heard.next().filter(|_| heard.next().is_none()).map(|side| side.side)
    };
    let mut apart = sessions.values().filter(|streams| streams.iter().all(|stream| only_side(stream).is_some()));
    apart.find_map(|streams| {
        let mut busy = streams.iter().filter(|stream| stream.counts.unique >= APART_MESSAGES_MIN);
        let first = busy.next()?;
        let other = busy.find(|other| other.key != first.key && only_side(other) != only_side(first))?;
        Some(Notice::TwoPlaces { sessions: [first.key, other.key] })
    })
}
