//! Finds the stored runs that are pieces of a run of the import: by equal messages, or else by numbers and times.
//!
//! Equal messages alone are no proof, because the loops of a snapshot channel can all be equal.

use std::collections::BTreeSet;

use sluice_runtime::config::capture::protocols::own_form;
use xxhash_rust::xxh3::xxh3_128;

use super::deduplication::{Piece, Session, SourceRun};
use super::rivals::{is_in_tai, is_on_time};
use super::{Held, RecordKind, RecordMeta, RunEnd, StoreError, Summary};
use crate::coverage::verdict::lost_segments::LostStream;
use crate::read::snapshot::blocks::{Entry, is_far, since};
use crate::read::snapshot::{Extent, NEAR_NS, Page, Snapshot};
use crate::repair::CLOCKS_APART_NS;
use crate::{NO_TIME, stream_key};

/// The comparison with a run of another time ends when so many more messages differ than are equal.
const DIFFERENCES_MAX: u64 = 64;

/// A stored run, compared with the messages that wait.
struct Compared {
    run: u32,
    extent: Extent,
    equal: u64,
    different: u64,
    /// The least time between two equal messages.
    shift_ns: u64,
    /// Equal less different messages: of those that are close in time, and of those that are far.
    balance: [i64; 2],
    /// A message is empty in only one of them, at one time. So only one has stored whole packets.
    is_divided_otherwise: bool,
}

impl Compared {
    /// Whether it has messages of this run and of another one. A missing part has then hidden a restart.
    fn is_mixed(&self) -> bool {
        self.shift_ns == 0 && self.balance[0] > 0 && self.balance[1] < 0
    }
}

impl SourceRun {
    /// Notes its end, if the waiting records reach an end mark, or a restart at the number `next_base`.
    pub(super) fn note_end(&mut self, records: &[&Held], next_base: Option<u64>) {
        let Some(last) = records.iter().rfind(|held| held.meta.kind == RecordKind::Message) else { return };
        let RecordMeta { sequence, capture_ns, .. } = last.meta;

        if self.marks.end.is_some_and(|end| end.next > sequence) || next_base.is_some_and(|base| base <= sequence) {
            self.known_end.get_or_insert(RunEnd { sequence, capture_ns, is_final: true });
        }
    }

    /// Whether it was over, or had passed that number, before a stored run's first message. It is then an earlier run.
    fn precedes(&self, Extent { first, .. }: &Extent) -> bool {
        let is_earlier =
            |end: RunEnd| end.capture_ns < first.capture_ns && (end.is_final || end.sequence >= first.sequence);
        first.kind == RecordKind::Message && self.known_end.is_some_and(is_earlier)
    }

    /// Adds the pieces that its waiting records prove.
    pub(super) fn find_pieces(
        &mut self,
        records: &[&Held],
        session: &mut Session,
        snapshot: &mut Snapshot,
        summary: &mut Summary,
    ) -> Result<(), StoreError> {
        let of_kind = |kind| records.iter().copied().filter(move |held| held.meta.kind == kind);
        let messages: Vec<&Held> = of_kind(RecordKind::Message).collect();
        let (first, last) = match (messages.first().zip(messages.last()), of_kind(RecordKind::StreamEnd).next()) {
            (Some((first, last)), _) => (first.meta, last.meta),
            (None, Some(end)) if self.pieces.is_empty() => (self.begin, end.meta),
            _ => return Ok(()),
        };
        snapshot.load_extents(first.capture_ns, last.capture_ns)?;
        let times = [(first.capture_ns, last.capture_ns), (first.send_ns, last.send_ns)];
        let mut runs = snapshot.candidates(self.session, times);
        runs.extend(session.matched.last().map(|run| run.saturating_add(1)));
        runs.insert(self.run);
        runs.extend(&self.proved);
        let mut all = Vec::new();
        for run in runs.into_iter().filter(|run| self.pieces.iter().all(|piece| piece.run != *run)) {
            all.extend(self.compare(run, &messages, times[0], snapshot)?);
        }
        all.sort_by_key(|found| (found.shift_ns, session.matched.contains(&found.run)));
        let is_near = |Compared { extent, .. }: &&Compared| {
            since(&extent.first, &last) >= -NEAR_NS && since(&extent.last, &first) <= NEAR_NS
        };
        let restarts_often = all.iter().filter(is_near).count() > 1;
        for found in &all {
            let is_piece = self.proved.contains(&found.run)
                || found.is_mixed()
                || self.is_copy(found, (&first, &last), restarts_often, session)
                || (!session.matched.contains(&found.run) && self.surrounds(found, &messages));
            if found.is_divided_otherwise && (is_piece || i64::try_from(found.shift_ns).is_ok_and(is_in_tai)) {
                self.divided_otherwise = Some(found.run);
                return Ok(());
            }
            if is_piece {
                if session.assumed.get(&found.run).is_some_and(|&number| self.begin.sequence <= number) {
                    let key = stream_key(&self.session, found.run);
                    summary.misplaced.add(|| format!("the first gap of {key} has also got messages of an earlier run"));
                }
                self.add_piece(found, session);
            }
        }
        self.find_vanished(&messages, session, snapshot)?;
        if self.pieces.iter().all(|piece| piece.base > first.sequence) {
            let last_sent = if self.is_joined() { snapshot.last_sent(self.session)? } else { None };
            self.find_room(&all, &first, last_sent, session, snapshot);
        }
        Ok(())
    }

    /// Adds the runs that had some of these numbers at their time, and have lost all their messages to damage.
    /// Under a new name the messages would never end that loss, and an archive would have them twice.
    fn find_vanished(
        &mut self,
        messages: &[&Held],
        session: &mut Session,
        snapshot: &mut Snapshot,
    ) -> Result<(), StoreError> {
        let is_placed = |held: &&Held| self.pieces.iter().any(|piece| piece.stored.contains(&held.meta.sequence));
        if messages.iter().all(is_placed) {
            return Ok(());
        }

        let distance_ns = |&LostStream { numbers, times, .. }: &LostStream| {
            let own = messages.iter().find(|held| (numbers.0..=numbers.1).contains(&held.meta.sequence))?.meta;
            let lost_ns = if own.sequence == numbers.0 { times.0 } else { own.capture_ns.min(times.1).max(times.0) };
            // Two runs of one sender follow each other, so their equal numbers are about one run apart.
            let allowed_ns = (times.1.abs_diff(times.0) / 2).clamp(CLOCKS_APART_NS.0 as u64, CLOCKS_APART_NS.1 as u64);
            Some(lost_ns.abs_diff(own.capture_ns)).filter(|&ns| ns <= allowed_ns)
        };
        let free = snapshot.vanished_runs(self.session)?.into_iter().filter(|(run, _)| !session.matched.contains(run));
        let nearest_first =
            BTreeSet::from_iter(free.filter_map(|(run, lost)| Some((distance_ns(&lost)?, run, lost.numbers))));

        for (_, run, (first, last)) in nearest_first {
            // A gap before its first message belongs to the run too.
            let first = snapshot.lowest_lost((self.session, run))?.map_or(first, |lowest| lowest.min(first));
            if self.pieces.iter().all(|piece| piece.run != run && (piece.next <= first || last < piece.base)) {
                session.matched.insert(run);
                session.newest = session.newest.max(Some(run));
                session.is_renumbered |= run != self.run;
                self.pieces.push(Piece::vanished(run, (first, last)));
            }
        }
        Ok(())
    }

    fn add_piece(&mut self, found: &Compared, session: &mut Session) {
        session.matched.insert(found.run);
        session.is_renumbered |= found.run != self.run;
        self.pieces.push(Piece::stored(found.run, &found.extent, found.shift_ns == 0, found.is_mixed()));
    }

    fn compare(
        &self,
        run: u32,
        messages: &[&Held],
        times: (i64, i64),
        snapshot: &mut Snapshot,
    ) -> Result<Option<Compared>, StoreError> {
        let Some(mut extent) = snapshot.extent((self.session, run))? else { return Ok(None) };
        let is_near = snapshot.is_near((self.session, run), times);
        // A lost beginning returns to its run. In a new run, an archive would have its messages under two keys.
        if is_near
            && messages.first().is_some_and(|first| first.meta.sequence < extent.base)
            && let Some(lowest) = snapshot.lowest_lost((self.session, run))?
        {
            extent.base = extent.base.min(lowest);
            extent.kept = extent.kept.min(lowest);
        }
        let mut found = Compared {
            run,
            extent,
            equal: 0,
            different: 0,
            shift_ns: u64::MAX,
            balance: [0; 2],
            is_divided_otherwise: false,
        };
        // Only a user's own description can change.
        let empty_hash = own_form(self.session.protocol).map(|_| xxh3_128(&[]));
        let mut page = Page::default();
        for held in messages.iter().filter(|held| (extent.base..extent.next).contains(&held.meta.sequence)) {
            match snapshot.message((self.session, run), &mut page, held.meta.sequence)? {
                Some(stored) if stored.hash == held.hash => {
                    // Some framings have a whole packet in its first message. The others are empty in each run.
                    let counts = held.body_bytes > 0 || since(&stored, &held.meta) == 0;
                    found.equal += u64::from(counts);
                    found.balance[usize::from(is_far(&stored, &held.meta))] += i64::from(counts);
                    found.shift_ns = found.shift_ns.min(since(&stored, &held.meta).unsigned_abs());
                }
                Some(_) if !is_near && found.different > found.equal + DIFFERENCES_MAX => break,
                Some(stored) => {
                    found.different += 1;
                    found.balance[usize::from(is_far(&stored, &held.meta))] -= 1;

                    let has_empty = empty_hash.is_some_and(|empty| stored.hash == empty || held.hash == empty);
                    let apart_ns = since(&stored, &held.meta);
                    found.is_divided_otherwise |= has_empty && (is_on_time(apart_ns) || is_in_tai(apart_ns));
                }
                None => {}
            }
        }
        Ok(Some(found))
    }

    /// Whether the equal messages were sent once, and not in two runs. If the sender `restarts_often`, only the times can show that.
    fn is_copy(
        &self,
        found: &Compared,
        (first, last): (&RecordMeta, &RecordMeta),
        restarts_often: bool,
        session: &Session,
    ) -> bool {
        let Compared { extent, shift_ns, .. } = *found;
        let overlaps = |piece: &Piece| piece.stored.start < extent.next && extent.base < piece.stored.end;
        let is_free = !session.matched.contains(&found.run) && !self.pieces.iter().any(overlaps);
        // Two runs of one sender follow each other, so their equal messages are about one run apart.
        let stored_ns = extent.last.capture_ns.abs_diff(extent.first.capture_ns);
        let is_same_time = shift_ns <= stored_ns.max(last.capture_ns.abs_diff(first.capture_ns)) / 2;
        let has_other_clock = first.send_ns == NO_TIME
            && found.different == 0
            && (self.session.protocol.names_session()
                || (self.is_joined() && !restarts_often && shift_ns <= NEAR_NS as u64));
        found.equal > found.different && (shift_ns == 0 || (is_free && (is_same_time || has_other_clock)))
    }

    /// Whether the messages of a stored run lie in gaps of this one, by their numbers and by their times. One sender has one run at a time.
    fn surrounds(&self, found: &Compared, messages: &[&Held]) -> bool {
        let is_in_gap = |stored: &Entry| {
            let behind = messages.partition_point(|held| held.meta.sequence < stored.sequence);
            let before = behind.checked_sub(1).map_or(&self.last, |at| &messages[at].meta);
            let Some(after) = messages.get(behind).map(|held| &held.meta) else { return false };

            [before.kind, stored.kind] == [RecordKind::Message; 2]
                && before.sequence < stored.sequence
                && stored.sequence < after.sequence
                && since(stored, before) < 0
                && since(stored, after) > 0
        };
        found.equal + found.different == 0 && is_in_gap(&found.extent.first) && is_in_gap(&found.extent.last)
    }

    /// Whether the capture began in the middle of this run.
    fn is_joined(&self) -> bool {
        self.is_first && self.begin.sequence > self.session.protocol.first_number()
    }

    /// Adds the run that lacks the record `first` at its time: in a gap, or at its end.
    fn find_room(
        &mut self,
        all: &[Compared],
        first: &RecordMeta,
        last_sent: Option<u32>,
        session: &mut Session,
        snapshot: &Snapshot,
    ) {
        let (number, is_named) = (first.sequence, self.session.protocol.names_session());
        let is_only = is_named && self.is_joined() && snapshot.runs_of(self.session).nth(1).is_none();
        let is_near = |pause_ns: i64| pause_ns >= 0 && (is_named || pause_ns <= NEAR_NS);
        // The run that was being sent at that time, and the one after it.
        let ages = || all.iter().map(|found| (since(&found.extent.first, first), found.run));
        let current = ages().filter(|(age_ns, _)| *age_ns >= 0).min().map(|(_, run)| run);
        let following = ages().filter(|(age_ns, _)| *age_ns < 0 && is_near(age_ns.saturating_neg())).max();
        let following = following.map(|(_, run)| run);
        let distance = |found: &Compared| {
            let (Compared { run, extent, .. }, pause_ns) = (found, since(&found.extent.last, first));
            let follows = current == Some(*run) && self.is_first && is_near(pause_ns);
            let fits = match number {
                _ if number < extent.base || (number < extent.first.sequence && self.precedes(extent)) => false,
                _ if *run == self.run || since(&extent.first, first) == 0 => true,
                // The arbiter has decided about the end of the last run.
                _ if number >= extent.next => follows && self.is_joined() && Some(*run) != last_sent,
                _ if number < extent.first.sequence => is_only || following == Some(*run),
                _ if number > extent.last.sequence => is_only || follows,
                _ => is_only || (current == Some(*run) && pause_ns <= 0),
            };
            fits.then_some((current != Some(*run), pause_ns.unsigned_abs()))
        };
        let free =
            all.iter().filter(|found| found.equal + found.different == 0 && !session.matched.contains(&found.run));
        match free.filter_map(|found| Some((distance(found)?, found))).min_by_key(|(distance, _)| *distance) {
            Some((_, found)) => {
                if first.kind == RecordKind::Message && number < found.extent.first.sequence {
                    session.assumed.insert(found.run, number);
                }
                self.add_piece(found, session);
            }
            None => {
                let above = all.iter().find(|found| following == Some(found.run) && number < found.extent.base);
                self.above = above.filter(|found| found.different == 0).map(|found| found.run);
            }
        }
    }
}
