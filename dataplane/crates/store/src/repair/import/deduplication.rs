//! Proves that a record of an import is new or a copy, and gives it its place: nowhere, in a gap, at the end of a stored run, or in a new run.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sluice_base::units::{NANOS_PER_SECOND, Side};
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;

use super::{Held, RunEnd, Step, Summary};
use crate::read::snapshot::blocks::{is_far, since};
use crate::read::snapshot::{Extent, Page, Snapshot};
use crate::streams::groups::SideGroups;
use crate::{FLAG_LATE_FILL, RecordKind, RecordMeta, StoreError, stream_key};

/// The clocks of two captures differ by less, also if one has TAI.
const CLOCKS_APART_NS: i64 = 60 * NANOS_PER_SECOND;

/// The run numbers of a session.
#[derive(Default)]
pub(super) struct Session {
    /// The highest one before the import.
    pub newest: Option<u32>,
    /// Stored runs that are pieces of a run of the import.
    pub matched: BTreeSet<u32>,
    pub created: BTreeSet<u32>,
    /// Those of the matched runs that no common message has proved, each with the first number that it got.
    pub assumed: BTreeMap<u32, u64>,
    /// The arbiter has used a number for a run that the store has under another one.
    pub is_renumbered: bool,
}

/// A run of the store that has a part of a run of the import.
#[derive(Default)]
pub(super) struct Piece {
    pub run: u32,
    pub base: u64,
    pub next: u64,
    /// As [`Extent::kept`].
    kept: u64,
    /// The capture time of the import's first message behind the stored numbers.
    pub beyond_ns: Option<i64>,
    /// Its numbers before the import.
    pub stored: Range<u64>,
    /// The highest of them that the import has brought.
    pub reached: Option<u64>,
    page: Page,
    /// It has a message of the import with exactly the same time.
    has_same_clock: bool,
    /// It also has messages of another run of the sender.
    pub is_mixed: bool,
    /// The import is among the numbers of that other run, so the piece takes no message.
    is_foreign: bool,
}

/// A run as the arbiter gives it.
pub(super) struct SourceRun {
    pub session: SessionKey,
    pub run: u32,
    /// It is the first run of its session in this import.
    pub is_first: bool,
    pub begin: RecordMeta,
    /// Its highest message, or else its beginning.
    pub last: RecordMeta,
    /// It began in a time that retention has deleted.
    began_pruned: bool,
    pub groups: Vec<u8>,
    /// The same, but known as soon as its beginning waits.
    pub side_groups: SideGroups,
    /// A stored run with the same messages, which another description has divided into other records.
    pub divided_otherwise: Option<u32>,
    /// The store has its traffic in another form, and so takes no more of it.
    pub is_left_out: bool,
    pub pieces: Vec<Piece>,
    /// The stored runs that are known to be pieces, even before a common message has come.
    pub proved: Vec<u32>,
    /// Its end in the source, once that is known.
    pub known_end: Option<RunEnd>,
    /// A stored run that seems to be its later part.
    pub above: Option<u32>,
    /// The piece for messages that differ from the stored ones, and whether the last stored message did.
    pub apart: Option<usize>,
    differs: bool,
    /// The time from a stored message to the source's with the same number: for the last equal pair, and for the last pair that differs.
    equal_shift_ns: Option<i64>,
    differing_shift_ns: Option<i64>,
    /// Its share of the summary's fills.
    pub(super) filled: u64,
    /// The piece whose key its stream has in the writer.
    open: Option<usize>,
    has_messages: bool,
    /// The number after its highest message.
    next: u64,
    /// A gap and its last number. It waits, because only a message shows which run this is.
    gap: Option<(RecordMeta, u64)>,
    pub marks: Marks,
}

/// All that the placing of one record works with.
pub(super) struct Context<'a> {
    pub snapshot: &'a mut Snapshot,
    pub session: &'a mut Session,
    pub summary: &'a mut Summary,
    pub out: &'a mut dyn FnMut(Step<'_>),
    /// The capture time of the record.
    pub now_ns: i64,
}

impl Piece {
    /// A run whose messages the store has had and lost.
    pub fn vanished(run: u32, (base, last): (u64, u64)) -> Piece {
        let next = last.saturating_add(1);
        Piece { run, base, next, kept: base, stored: base..next, ..Piece::default() }
    }

    pub fn stored(run: u32, &Extent { base, next, kept, .. }: &Extent, has_same_clock: bool, is_mixed: bool) -> Piece {
        Piece {
            run,
            base,
            next,
            kept,
            stored: base..next,
            has_same_clock,
            is_mixed,
            is_foreign: is_mixed,
            ..Piece::default()
        }
    }
}

impl SourceRun {
    pub fn new(session: SessionKey, run: u32, is_first: bool, begin: RecordMeta) -> SourceRun {
        let (groups, pieces, above, apart, differs, open, has_messages, gap) = Default::default();
        SourceRun {
            session,
            run,
            is_first,
            begin,
            last: begin,
            began_pruned: false,
            groups,
            side_groups: SideGroups::default(),
            divided_otherwise: None,
            is_left_out: false,
            pieces,
            proved: Vec::new(),
            known_end: None,
            above,
            apart,
            differs,
            equal_shift_ns: None,
            differing_shift_ns: None,
            filled: 0,
            open,
            has_messages,
            next: begin.sequence,
            gap,
            marks: Marks::default(),
        }
    }

    /// Writes the event records that a record needs. Returns the record if it is a message to store.
    pub fn place(&mut self, held: &Held, body: &[u8], cx: &mut Context<'_>) -> Result<Option<RecordMeta>, StoreError> {
        let meta = held.meta;
        match meta.kind {
            RecordKind::Message if self.is_left_out => (cx.out)(Step::Known(meta.stream)),
            _ if self.is_left_out => self.close(cx),
            RecordKind::Message => return self.message(held, cx),
            RecordKind::StreamBegin => (self.begin, self.groups, self.has_messages) = (meta, body.into(), false),
            RecordKind::Gap => {
                let last = body.first_chunk().map_or(meta.sequence, |last| u64::from_le_bytes(*last));
                self.gap.get_or_insert((meta, last)).1 = last;
            }
            RecordKind::StreamEnd => self.end(cx),
            _ => unreachable!("an arbiter gives no other records"),
        }
        Ok(None)
    }

    /// Whether it continues no stored run.
    pub fn is_new(&self) -> bool {
        self.pieces.iter().all(|piece| piece.stored.is_empty())
    }

    /// Checks the pieces, in debug builds. A damaged store can give a piece any base, so that is not checked.
    pub fn invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        assert!(self.open.is_none_or(|at| at < self.pieces.len()), "the open piece exists");
        assert!(self.apart.is_none_or(|at| self.pieces[at].stored.is_empty()), "differing messages get a new run");
        for piece in &self.pieces {
            assert!(piece.next >= piece.stored.end, "an import never shortens a run");
            assert!(piece.reached.is_none_or(|last| piece.stored.contains(&last)), "only stored numbers are reached");
        }
    }

    fn message(&mut self, held: &Held, cx: &mut Context<'_>) -> Result<Option<RecordMeta>, StoreError> {
        let (meta, number) = (held.meta, held.meta.sequence);
        if number >= self.last.sequence {
            self.last = meta;
        }
        let is_pruned = self.is_pruned(number, cx);
        if is_pruned {
            self.begin_behind(number);
        }
        self.write_gap(cx);
        let mut is_known = false;
        for piece in self.pieces.iter_mut().filter(|piece| piece.stored.contains(&number)) {
            let Some(stored) = cx.snapshot.message((self.session, piece.run), &mut piece.page, number)? else {
                continue;
            };
            let is_equal = stored.hash == held.hash;
            let shift_ns = if is_equal { &mut self.equal_shift_ns } else { &mut self.differing_shift_ns };
            *shift_ns = Some(since(&stored, &meta));
            piece.is_foreign =
                piece.has_same_clock && is_far(&stored, &meta) && (!is_equal || piece.is_mixed || piece.is_foreign);
            if is_equal && !piece.is_foreign {
                (is_known, piece.reached) = (true, piece.reached.max(Some(number)));
            }
            self.differs = !is_known && (self.differs || !piece.is_foreign);
        }
        let next = self.next.max(number.saturating_add(1));
        let was_deleted =
            !is_known && cx.snapshot.was_deleted(self.session, number, cx.now_ns.saturating_sub(CLOCKS_APART_NS));
        if was_deleted {
            self.begin_behind(number);
        }
        if is_known || is_pruned || was_deleted {
            (self.has_messages, self.next) = (true, next);
            cx.summary.counts.known += u64::from(is_known);
            cx.summary.counts.pruned += u64::from(!is_known);
            (cx.out)(Step::Known(meta.stream));
            return Ok(None);
        }
        let at = match self.piece_for(number) {
            _ if self.differs => self.set_apart(number, cx),
            Some(at) => at,
            None if self.foreign().is_some() => {
                let old = stream_key(&self.session, self.foreign().unwrap_or_default());
                cx.summary.mixed.add(|| format!("{old} has messages from before and after a restart"));
                self.create(self.next.min(number), cx)
            }
            None => self.create(if Some(self.run) <= cx.session.newest { number } else { self.begin.sequence }, cx),
        };
        self.extend(at, number, self.event(RecordKind::Gap, cx.now_ns), cx);
        (self.has_messages, self.next) = (true, next);
        let piece = &mut self.pieces[at];
        let late = if number < piece.next { FLAG_LATE_FILL } else { 0 };
        piece.next = piece.next.max(number.saturating_add(1));
        if piece.stored.contains(&number) {
            cx.summary.counts.filled += 1;
            self.filled += 1;
            piece.reached = piece.reached.max(Some(number));
        } else {
            piece.beyond_ns = piece.beyond_ns.or(Some(meta.capture_ns));
        }
        Ok(Some(RecordMeta { flags: meta.flags & !FLAG_LATE_FILL | late, ..meta }))
    }

    /// Leaves out a pruned number, and the gap before it.
    fn begin_behind(&mut self, number: u64) {
        self.began_pruned = true;
        self.begin.sequence = self.begin.sequence.max(number.saturating_add(1));
        self.gap = None;
    }

    /// Whether retention has deleted the place of a number. An archive can have its message, and must not get it again.
    fn is_pruned(&self, number: u64, cx: &Context<'_>) -> bool {
        let Some(from_ns) = cx.snapshot.kept_from_ns else { return false };
        let margin_ns = if self.began_pruned { CLOCKS_APART_NS } else { 0 };
        cx.now_ns < from_ns.saturating_add(margin_ns) && self.pieces.iter().all(|piece| number < piece.kept)
    }

    /// Whether the sender has marked the end behind its last message.
    pub fn has_end_mark(&self) -> bool {
        self.marks.end.is_some_and(|end| end.next >= self.next)
    }

    /// Whether the stored run mixes this run with another: some of its messages equal ours, and others differ and
    /// have a distant time. That happens when the venue restarts its sequence numbers during an outage of the capture.
    pub(super) fn meets_two_numberings(&self) -> bool {
        let shifts = self.equal_shift_ns.zip(self.differing_shift_ns);
        let near_ns = crate::read::snapshot::NEAR_NS.unsigned_abs();
        !self.session.protocol.names_session() && shifts.is_some_and(|(equal, other)| equal.abs_diff(other) > near_ns)
    }

    /// Gives each mark to the stored run that has the message before it, or else to one that begins there.
    pub fn place_marks(&self, take: &mut impl FnMut(&str, Marks)) {
        // Marks of other messages prove nothing about a stored run.
        let is_own = |(at, piece): &(usize, &Piece)| !piece.is_foreign && (self.apart == Some(*at)) == self.differs;
        let own = || self.pieces.iter().enumerate().filter(is_own).map(|(_, piece)| piece);
        let run_at = |next: u64| {
            let around = own().filter(|piece| (piece.base..=piece.next).contains(&next));
            around.min_by_key(|piece| (piece.base == next, piece.run)).map(|piece| piece.run)
        };
        for piece in own() {
            let marks = self.marks.filter_map(|point| (run_at(point.next) == Some(piece.run)).then_some(point));
            if marks != Marks::default() {
                take(&stream_key(&self.session, piece.run), marks);
            }
        }
    }

    fn foreign(&self) -> Option<u32> {
        self.pieces.iter().find(|piece| piece.is_foreign).map(|piece| piece.run)
    }

    /// The oldest piece around a number, or else the one that ends next below it.
    fn piece_for(&self, number: u64) -> Option<usize> {
        let pieces =
            self.pieces.iter().enumerate().filter(|(at, piece)| piece.base <= number && self.apart != Some(*at));
        // A piece that ends below the last message would get a gap for messages that the foreign piece has.
        let lowest_end = self.foreign().map_or(0, |_| self.next.min(number));
        let pieces = pieces.filter(|(_, piece)| !piece.is_foreign && piece.next >= lowest_end);
        pieces.min_by_key(|(_, piece)| (number.checked_sub(piece.next), piece.run)).map(|(at, _)| at)
    }

    /// Adds a new run. It keeps the arbiter's number if it can, because reports and rings have that one.
    fn create(&mut self, base: u64, cx: &mut Context<'_>) -> usize {
        let Session { newest, created, is_renumbered, .. } = cx.session;
        let is_free = !*is_renumbered && Some(self.run) > *newest && !created.contains(&self.run);
        let highest = created.last().copied().max(*newest);
        let run = highest.filter(|_| !is_free).map_or(self.run, |run| run.saturating_add(1));
        created.insert(run);
        self.pieces.push(Piece { run, base, next: base, kept: base, ..Piece::default() });
        self.pieces.len() - 1
    }

    /// The piece for a message that differs. It begins again after equal messages, because these are not lost.
    fn set_apart(&mut self, number: u64, cx: &mut Context<'_>) -> usize {
        let at = self.apart.unwrap_or_else(|| {
            let at = self.create(number, cx);
            let [old, new] = [0, at].map(|at| stream_key(&self.session, self.pieces[at].run));
            cx.summary
                .differing
                .add(|| format!("message {number} differs from that in {old}, so it is stored in {new}"));
            at
        });
        self.apart = Some(at);
        if number > self.pieces[at].next {
            self.close(cx);
            self.pieces[at].next = number;
        }
        at
    }

    fn event(&self, kind: RecordKind, capture_ns: i64) -> RecordMeta {
        RecordMeta { kind, ..RecordMeta::message(self.begin.stream, Side::A, 0, capture_ns) }
    }

    /// Opens a piece, and records the numbers from its end to below `to` as a gap.
    fn extend(&mut self, at: usize, to: u64, gap: RecordMeta, cx: &mut Context<'_>) {
        let sequence = self.pieces[at].next;
        if self.open != Some(at) {
            self.close(cx);
            self.open = Some(at);
            let capture_ns = if self.has_messages { gap.capture_ns } else { self.begin.capture_ns };
            (cx.out)(Step::Key(self.begin.stream, &stream_key(&self.session, self.pieces[at].run)));
            (cx.out)(Step::Record(&RecordMeta { sequence, capture_ns, ..self.begin }, &self.groups, None));
        }
        if to > sequence {
            (cx.out)(Step::Record(&RecordMeta { sequence, ..gap }, &(to - 1).to_le_bytes(), None));
            self.pieces[at].next = to;
        }
    }

    fn close(&mut self, cx: &mut Context<'_>) {
        if self.open.take().is_some() {
            (cx.out)(Step::Record(&self.event(RecordKind::StreamEnd, cx.now_ns), &[], None));
        }
    }

    /// Records those parts of the waiting gap that lie in no piece.
    fn write_gap(&mut self, cx: &mut Context<'_>) {
        let Some((gap, last)) = self.gap.take() else { return };
        let (mut number, end) = (gap.sequence, last.saturating_add(1));
        if let Some(at) = self.apart.filter(|_| self.differs) {
            return self.extend(at, end, gap, cx);
        }
        if self.pieces.is_empty() {
            self.create(self.begin.sequence, cx);
        }
        while number < end {
            let to = self.pieces.iter().map(|piece| piece.base).filter(|base| *base > number).fold(end, u64::min);
            if let Some(at) = self.piece_for(to - 1).filter(|at| self.pieces[*at].next < to) {
                self.extend(at, to, gap, cx);
            }
            number = to;
        }
    }

    fn end(&mut self, cx: &mut Context<'_>) {
        if self.pieces.is_empty() && (self.began_pruned || self.is_pruned(self.next, cx)) {
            return;
        }
        self.write_gap(cx);
        if self.pieces.is_empty() {
            self.create(self.begin.sequence, cx);
        }
        // Heartbeats show that the run has lasted until now. The next part of the capture needs this time.
        let is_later = cx.snapshot.latest_ns((self.session, self.pieces[0].run)) < Some(cx.now_ns);
        if self.open.is_none() && is_later && (!self.has_messages || !self.session.protocol.names_session()) {
            self.extend(0, 0, self.event(RecordKind::Gap, cx.now_ns), cx);
        }
        self.close(cx);
        self.pieces.iter_mut().for_each(|piece| piece.page = Page::default());
        let is_new = |(at, piece): &(usize, &Piece)| Some(piece.run) > cx.session.newest && self.apart != Some(*at);
        if let Some((_, new)) = self.pieces.iter().enumerate().find(is_new)
            && let Some(old) =
                self.pieces.iter().find(|old| old.stored.start > new.base).map(|old| old.run).or(self.above)
        {
            let [old, new] = [old, new.run].map(|run| stream_key(&self.session, run));
            cx.summary.below.add(|| format!("messages below the beginning of {old} are stored as {new}"));
        }
    }
}
