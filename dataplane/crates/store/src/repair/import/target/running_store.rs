//! Decides which records of an import a running store takes, and names the others. A stopped store takes all.
//!
//! The live arbiter owns the next numbers of its runs, and the next run of each session. A repair takes neither.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use sluice_base::sys::clock;
use sluice_base::units::{NANOS_PER_SECOND, counted};

use super::run_numbers::free_runs;
use crate::coverage::{self, AskedDay, Cause, FileNotes, Question, Report, Span};
use crate::read::snapshot::blocks::since;
use crate::read::snapshot::{Extent, NEAR_NS, Snapshot};
use crate::repair::import::deduplication::{Piece, Session, SourceRun};
use crate::repair::import::{Importer, Warnings};
use crate::{StoreError, stream_key, without_run};

/// With the default `flush`, a running capture has written a packet after this time.
const WRITTEN_AFTER_NS: i64 = 3 * NANOS_PER_SECOND;

/// What a running store takes of one run in the temporary file.
#[derive(Clone)]
pub(super) enum Admitted {
    /// The run is over.
    All,
    /// The live run has passed the numbers below this one.
    Below(u64),
    /// All, as late fills of one gap in the run `key`. The gap ends below `next`.
    Fills {
        key: String,
        next: u64,
    },
    Nothing(Reason),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Ahead,
    NeedsRun,
    Differs,
    TwoNumberings,
}

impl Admitted {
    /// Moves a piece into the run `stored`.
    fn fills(run: &mut SourceRun, piece: usize, stored: u32, next: u64) -> Admitted {
        run.pieces[piece].run = stored;
        Admitted::Fills { key: stream_key(&run.session, stored), next }
    }
}

/// Where a run stands among those of its session in the source.
#[derive(Clone, Copy)]
struct Order {
    is_followed: bool,
    /// `None` if the source lacks the live run.
    is_before_live: Option<bool>,
}

struct LeftOut {
    messages: u64,
    first: u64,
    last: u64,
}

#[derive(Default)]
pub(super) struct Admission {
    /// By the keys in the temporary file.
    shares: HashMap<String, Admitted>,
    left_out: BTreeMap<Reason, BTreeMap<String, LeftOut>>,
}

/// The store and the time at which the source was read to its end.
struct Present<'a> {
    store: &'a Path,
    snapshot: &'a mut Snapshot,
    now_ns: i64,
    /// The comparison has seen all packets that the capture got before this time.
    written_ns: i64,
    /// The store's verdict, and whether its trading hours are over. Only a source that goes beyond the store needs them.
    verdict: Option<(Report, bool)>,
    /// The end of the newest trading day whose close has passed, once it is needed.
    last_day_end_ns: OnceCell<Option<i64>>,
}

impl Admission {
    pub fn decide(importer: &mut Importer, store: &Path, opened_ns: i64) -> Result<Admission, StoreError> {
        let Importer { snapshot, sessions, runs, summary, .. } = importer;
        summary.counts.filled -=
            runs.iter().filter(|(run, _)| run.meets_two_numberings()).map(|(run, _)| run.filled).sum::<u64>();
        // These warnings are about new runs.
        for warnings in [&mut summary.below, &mut summary.mixed, &mut summary.differing] {
            *warnings = Warnings::default();
        }
        let written_ns = opened_ns - WRITTEN_AFTER_NS;
        let mut present = Present {
            store,
            snapshot,
            now_ns: clock::utc_ns(),
            written_ns,
            verdict: None,
            last_day_end_ns: OnceCell::new(),
        };
        let mut of_sessions: Vec<Vec<&mut SourceRun>> = sessions.iter().map(|_| Vec::new()).collect();
        runs.iter_mut().for_each(|(run, session)| of_sessions[*session].push(run));
        let mut admission = Admission::default();
        for (session, runs) in sessions.iter_mut().zip(of_sessions) {
            admission.add_session(session, runs, &mut present)?;
        }
        Ok(admission)
    }

    /// Takes all records, and a morning in the same shape as a running store.
    pub fn of_stopped_store(importer: &mut Importer) -> Result<Admission, StoreError> {
        let Importer { snapshot, sessions, runs, summary, .. } = importer;
        let last_runs: HashMap<usize, usize> =
            runs.iter().enumerate().map(|(at, (_, session))| (*session, at)).collect();

        let mut admission = Admission::default();
        for (at, (run, session)) in runs.iter_mut().enumerate().filter(|(_, (run, _))| !run.meets_two_numberings()) {
            let is_followed = at < last_runs[session];
            let session = &mut sessions[*session];
            for index in 0..run.pieces.len() {
                let piece = &run.pieces[index];
                if run.apart != Some(index)
                    && session.created.contains(&piece.run)
                    && let Some(above) = run_above(snapshot, run, piece, session, is_followed)?
                {
                    let key = stream_key(&run.session, piece.run);
                    session.matched.insert(above.run);
                    admission.shares.insert(key, Admitted::fills(run, index, above.run, above.base));
                    summary.below = Warnings::default();
                }
            }
        }
        Ok(admission)
    }

    /// `runs` are in the order of the source.
    fn add_session(
        &mut self,
        session: &mut Session,
        runs: Vec<&mut SourceRun>,
        present: &mut Present<'_>,
    ) -> Result<(), StoreError> {
        let live = present.snapshot.last_sent(runs[0].session)?;
        let live_at = runs.iter().position(|run| run.pieces.iter().any(|piece| Some(piece.run) == live));
        let count = runs.len();
        let mut free_runs = free_runs(session.newest);
        for (at, run) in runs.into_iter().enumerate() {
            let order = Order { is_followed: at + 1 < count, is_before_live: live_at.map(|live_at| at < live_at) };
            for index in 0..run.pieces.len() {
                let piece = &run.pieces[index];
                let key = stream_key(&run.session, piece.run);
                let share = if run.meets_two_numberings() {
                    // Fills would close the gap, and the store would then seem to have both days whole.
                    Admitted::Nothing(Reason::TwoNumberings)
                } else if run.apart == Some(index) {
                    Admitted::Nothing(Reason::Differs)
                } else if !session.created.contains(&piece.run) {
                    present.of_stored_run(run, piece, order)?
                } else if let Some(RunAbove { run: above, base }) =
                    run_above(present.snapshot, run, piece, session, order.is_followed)?
                {
                    session.matched.insert(above);
                    Admitted::fills(run, index, above, base)
                } else if piece.run == 0 && run.session.protocol.names_session() {
                    // The capture would use this key for the same messages.
                    let is_over = (run.has_end_mark() && run.last.capture_ns <= present.now_ns)
                        || present.is_missed(run, order)?;
                    if is_over { Admitted::All } else { Admitted::Nothing(Reason::Ahead) }
                } else if piece.base < piece.next && present.is_missed(run, order)? {
                    let next = piece.next;
                    free_runs
                        .next()
                        .map_or(Admitted::Nothing(Reason::NeedsRun), |free| Admitted::fills(run, index, free, next))
                } else {
                    Admitted::Nothing(Reason::Ahead)
                };
                self.shares.entry(key).or_insert(share);
            }
        }
        Ok(())
    }

    pub fn share(&self, key: &str) -> Admitted {
        self.shares.get(key).cloned().unwrap_or(Admitted::All)
    }

    pub fn leave_out(&mut self, key: &str, number: u64, reason: Reason) {
        let runs = self.left_out.entry(reason).or_default();
        let Some(run) = runs.get_mut(key) else {
            runs.insert(key.into(), LeftOut { messages: 1, first: number, last: number });
            return;
        };
        run.messages += 1;
        run.first = run.first.min(number);
        run.last = run.last.max(number);
    }

    /// Lines for the user, and whether each points to a fault.
    pub fn lines(&self) -> impl Iterator<Item = (String, bool)> {
        self.left_out.iter().filter_map(|(reason, runs)| {
            let mut warnings = Warnings::default();
            for (key, LeftOut { messages, first, last }) in runs {
                let session = without_run(key);
                warnings.add(|| format!("left out {} of {session}, {first}..{last}", counted(*messages, "message")));
            }
            let line = warnings.line(match reason {
                Reason::Ahead => "the running capture has not reached these sequence numbers, and their session is not over",
                Reason::NeedsRun => "while the capture is running, at most 399 repairs can add runs to one session, and no free run number is left: \
                     stop the capture, and repeat the command",
                Reason::TwoNumberings => {
                    "the sequence numbers restarted during an outage, so the stored run mixes two runs: keep the input, or import it into a new store"
                }
                Reason::Differs => "they differ from the stored ones: check that store and input are of the same feed",
            });
            Some((line?, *reason != Reason::Ahead))
        })
    }
}

impl Present<'_> {
    fn of_stored_run(&mut self, run: &SourceRun, piece: &Piece, order: Order) -> Result<Admitted, StoreError> {
        let passed = Admitted::Below(piece.stored.end);
        if piece.next <= piece.stored.end {
            return Ok(passed);
        }

        // Damage can have taken each record of the run. Its rest then counts as a run that the store lacks.
        let Some(Extent { last, .. }) = self.snapshot.extent((run.session, piece.run))? else {
            return Ok(if self.is_missed(run, order)? { Admitted::All } else { passed });
        };

        // A replay can still be sending the rest of a file. So the capture must have been silent for as long as that rest took.
        let rest_ns = piece.beyond_ns.map_or(0, |beyond_ns| run.last.capture_ns.saturating_sub(beyond_ns));
        let has_ended =
            (order.is_followed || run.has_end_mark()) && last.capture_ns.saturating_add(rest_ns) <= self.now_ns;
        let is_over = has_ended
            || self.snapshot.last_sent(run.session)? != Some(piece.run)
            || self.has_seen_end(&stream_key(&run.session, piece.run))?;
        Ok(if is_over { Admitted::All } else { passed })
    }

    /// Whether the trading hours have ended, or the stream's channel has a later session.
    fn has_seen_end(&mut self, key: &str) -> Result<bool, StoreError> {
        let (report, is_closed) = self.verdict()?;
        let is_own = |span: &Span| span.stream.as_deref() == Some(key);
        let is_end = |span: &Span| span.cause == Cause::EndMissing || (span.cause == Cause::Complete && !is_own(span));
        let has_end = |spans: &[Span]| {
            let last = spans.iter().rfind(|span| is_own(span) && span.cause == Cause::Complete);
            last.is_some_and(|last| spans.iter().any(|span| span.from_ns >= last.to_ns && is_end(span)))
        };
        Ok(*is_closed || report.channels.iter().any(|channel| has_end(&channel.spans)))
    }

    fn verdict(&mut self) -> Result<&(Report, bool), StoreError> {
        let verdict = match self.verdict.take() {
            Some(verdict) => verdict,
            None => (coverage::read(self.store, None)?, coverage::is_closed_at(self.store, self.now_ns)?),
        };
        Ok(self.verdict.insert(verdict))
    }

    /// Whether the capture can no longer get a run that the store lacks.
    fn is_missed(&mut self, run: &SourceRun, order: Order) -> Result<bool, StoreError> {
        let has_ended = order.is_followed || run.has_end_mark() || self.is_of_closed_day(run)?;
        let was_due = has_ended && run.last.capture_ns <= self.now_ns && run.begin.capture_ns <= self.written_ns;
        let live = self.snapshot.last_sent(run.session)?;
        let Some(live) = live.map(|live| self.snapshot.extent((run.session, live))).transpose()?.flatten() else {
            return Ok(was_due || self.is_replaced(run)?);
        };
        let is_older = order.is_before_live.unwrap_or(since(&live.last, &run.last) <= 0);
        Ok(is_older || (was_due && live.last.capture_ns <= run.begin.capture_ns))
    }

    /// Whether the feed is closed now, and a run belongs to a day whose close has passed. Some protocols show their end in no other way.
    fn is_of_closed_day(&mut self, run: &SourceRun) -> Result<bool, StoreError> {
        if !self.verdict()?.1 {
            return Ok(false);
        }
        let last_day = Question { day: Some(AskedDay::Last), ..Question::default() };
        let end_ns = self.last_day_end_ns.get_or_init(|| {
            let (_, day) = coverage::scopes(self.store, &FileNotes::default(), &last_day).ok()?;
            Some(day?.times_ns?.1)
        });
        Ok(end_ns.is_some_and(|end_ns| run.last.capture_ns <= end_ns))
    }

    /// Whether another session has begun in the groups of a run, after its last message.
    fn is_replaced(&mut self, run: &SourceRun) -> Result<bool, StoreError> {
        let groups = String::from_utf8_lossy(&run.groups);
        let is_shared = |group: &str| coverage::addresses(&groups).any(|own| own == group);
        let channels = self.verdict()?.0.channels.iter();
        let channels = channels.filter(|channel| coverage::addresses(&channel.groups).any(is_shared));
        let is_later = |span: &Span| span.cause == Cause::Complete && span.from_ns > run.last.capture_ns;
        Ok(channels.flat_map(|channel| &channel.spans).any(is_later))
    }
}

/// A stored run, and its lowest number.
struct RunAbove {
    run: u32,
    base: u64,
}

/// The stored run that continues a new piece.
fn run_above(
    snapshot: &mut Snapshot,
    run: &SourceRun,
    piece: &Piece,
    session: &Session,
    is_followed: bool,
) -> Result<Option<RunAbove>, StoreError> {
    let mut matched = run.pieces.iter().filter(|own| !own.stored.is_empty()).peekable();
    if matched.peek().is_some() {
        let above = matched.filter(|own| own.stored.start >= piece.next && !own.is_mixed);
        return Ok(above.map(|own| RunAbove { run: own.run, base: own.stored.start }).min_by_key(|above| above.base));
    }
    if is_followed || run.has_end_mark() || run.known_end.is_some_and(|end| end.is_final) {
        return Ok(None);
    }
    // The source ends before the store begins. As after a restart, only the next run in time can continue it.
    let mut later = Vec::new();
    let times = [run.last.capture_ns, run.last.send_ns].map(|time_ns| (time_ns, time_ns));
    for stored in snapshot.candidates(run.session, times) {
        let Some(extent) = snapshot.extent((run.session, stored))? else { continue };
        let pause_ns = since(&extent.first, &run.last).saturating_neg();
        if pause_ns >= 0 || extent.base == piece.next {
            later.push((pause_ns.saturating_abs(), stored, extent.base));
        }
    }
    let continues = |&(pause_ns, stored, base): &(i64, u32, u64)| {
        let is_near = pause_ns <= NEAR_NS || run.session.protocol.names_session();
        is_near && base >= piece.next && !session.matched.contains(&stored)
    };
    Ok(later.into_iter().min().filter(continues).map(|(_, run, base)| RunAbove { run, base }))
}
