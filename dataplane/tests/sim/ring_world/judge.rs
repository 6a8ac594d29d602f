//! Checks after each event and at the end.

use sluice::internal::ring::mirror::ReadOutcome;
use sluice::internal::ring::mirror::receiver::{MirrorStatus, ReceiverCounters};
use sluice::internal::ring::mirror::sender::SenderCounters;

use super::*;
use crate::support::ring::memory::without_place;

impl World {
    /// Measures from now on how long records take to mirror 0.
    pub fn watch(&mut self) {
        let head = self.source.borrow().file.as_ref().map_or(0, MemoryRing::head);
        let produced_ns = vec![self.now; head as usize + 1];
        self.watch = Some(Watch { produced_ns, seen: head, latencies_ns: Vec::new() });
    }

    /// What was measured.
    pub fn watched(&mut self) -> Watch {
        self.watch.take().expect("watched")
    }

    /// The counters of mirror 0, and those of the source.
    pub fn counters(&self) -> (ReceiverCounters, SenderCounters) {
        (*self.mirrors[0].receiver.counters(), *self.serves[0].sender.counters())
    }

    /// The state of mirror 0, and the number of records that it lacks in truth.
    pub fn status(&self) -> (MirrorStatus, u64) {
        let status = self.mirrors[0].receiver.status(self.now);
        let head = self.source.borrow().file.as_ref().map_or(0, MemoryRing::head);
        (status, (head + 1).saturating_sub(status.next))
    }

    pub fn fallbacks(&self) -> u64 {
        self.tally.fallbacks
    }

    pub(super) fn measure(&mut self) {
        let Some(watch) = &mut self.watch else { return };
        let head = self.mirrors[0].disk.borrow().file.as_ref().map_or(0, MemoryRing::head);
        while watch.seen < head {
            watch.seen += 1;
            watch.latencies_ns.push(self.now - watch.produced_ns[watch.seen as usize]);
        }
    }

    /// What each mirror did since the last event.
    pub(super) fn judge(&mut self) -> Result<(), String> {
        for at in 0..self.mirrors.len() {
            let this = &mut self.mirrors[at];
            let mut disk = this.disk.borrow_mut();
            let upstream = this.conn.and_then(|conn| self.conns[conn].ring.clone());
            if let Some(first) = disk.fresh.take() {
                // A new file that is not the first begins with all that is retained, or where the last one ended.
                let asked_new = !this.started_before && !matches!(this.settings.start, Start::Oldest | Start::Resume);
                let held = |ring: &MemoryRing| (ring.oldest()..=ring.head()).find(|&sequence| ring.holds(sequence));
                let oldest = upstream.as_ref().and_then(held).unwrap_or(u64::MAX);
                let before = disk.earlier.last().map_or(1, MemoryRing::next_sequence);
                if !asked_new && first > oldest.max(before) {
                    return Err(format!("mirror {at}: a file begins at {first}, {oldest} was there, {before} next"));
                }
                (this.started_before, this.gaps_judged) = (true, 0);
            }
            let Some(file) = disk.file.as_ref() else { continue };
            let judged = this.gaps_judged;
            let upstream_holds = |from: u64, to: u64| {
                // The end of an earlier ring is declared while the session is about the next one.
                let ring = upstream.as_ref().filter(|ring| ring.incarnation() == file.incarnation())?;
                (from..to).take(4096).find(|&sequence| ring.holds(sequence))
            };
            let extended = this.settings.extension && self.plan.serve.extension;
            let lumps = !extended && this.receiver.transport() != Some(Transport::Stream);
            let verdict = file.log(|log| {
                if let Some(wrong) = log.wrong.first() {
                    return Err(format!("mirror {at}: {wrong}"));
                }
                for &(from, to) in &log.gaps[judged..] {
                    let kept = this.receiver.counters().held_dropped == this.dropped_before;
                    if kept && let Some(had) = this.early.iter().find(|(first, _)| (from..to).contains(first)) {
                        return Err(format!("mirror {at}: gap {from}..{to} although it held {had:?}"));
                    }
                    // The peer's GAP says "all below", also where a hole below was not asked for yet.
                    if !lumps && let Some(there) = upstream_holds(from, to) {
                        let up = upstream.as_ref().expect("it has it");
                        let kept = (up.oldest(), up.head());
                        return Err(format!(
                            "mirror {at}: gap {from}..{to} although the source, {kept:?}, has {there}"
                        ));
                    }
                }
                if log.incarnation != 0 && log.history != 0 && log.incarnation != 1000 + log.history {
                    return Err(format!("mirror {at}: history {} under incarnation {}", log.history, log.incarnation));
                }
                Ok(log.gaps.len())
            });
            this.gaps_judged = verdict?;
        }
        Ok(())
    }

    fn level(&self, mirror: usize) -> Result<(), String> {
        let this = &self.mirrors[mirror];
        let serve = &self.serves[this.source];
        let status = this.receiver.status(self.now);
        let path = serve.path.borrow();
        let source = path.file.as_ref().ok_or("its source has no ring")?;
        let disk = this.disk.borrow();
        let file = disk.file.as_ref().ok_or("no ring")?;
        let (have, want) = (file.head(), source.head());
        if !status.live || status.silent {
            return Err(format!("not live: {status:?}"));
        }
        if have != want || file.log(|log| log.history != 0 && log.history != self.history) {
            return Err(format!("at {have} of {want}: {status:?}, {:?}", this.receiver.counters()));
        }
        // The bytes that readers of the mirror find are those that the source holds.
        let mut mine = file.clone();
        let mut theirs = source.clone();
        for sequence in theirs.oldest().max(file.log(|log| log.first))..=want {
            let (mut one, mut two) = (Vec::new(), Vec::new());
            let outcomes = (mine.read(sequence, &mut one), theirs.read(sequence, &mut two));
            let arena = self.plan.geometry.has_arena();
            let both = outcomes == (ReadOutcome::Record, ReadOutcome::Record);
            if both && without_place(one, arena) != without_place(two, arena) {
                return Err(format!("record {sequence} differs"));
            }
        }
        Ok(())
    }

    pub fn all_level(&mut self) -> bool {
        let all = (0..self.mirrors.len()).all(|mirror| self.level(mirror).is_ok());
        if all {
            self.tally.level_after_ms_max = ((self.now - self.faults_ended_ns) / MS) as u64;
        }
        all
    }

    /// Every mirror is live and level, and its bytes are the source's.
    pub fn judge_end(&mut self) -> Result<(), String> {
        for mirror in 0..self.mirrors.len() {
            self.level(mirror).map_err(|what| {
                format!("mirror {mirror} {} ms after the faults: {what}", { (self.now - self.faults_ended_ns) / MS })
            })?;
        }
        Ok(())
    }

    pub(super) fn note_counters(&mut self, mirror: usize) {
        let this = &self.mirrors[mirror];
        let counters = this.receiver.counters();
        let tally = &mut self.tally;
        tally.records += counters.records;
        tally.gaps += counters.gaps;
        tally.naks += counters.naks;
        tally.repaired += counters.repaired_records;
        tally.held += counters.held;
        tally.duplicates += counters.duplicate_records;
        tally.resumed += counters.resumed;
        tally.files += counters.rings;
        tally.forged += counters.forged;
        tally.foreign += counters.foreign;
        tally.hub_records += if this.source == 1 { counters.records } else { 0 };
        tally.authenticated += u64::from(this.authenticated);
        match this.receiver.transport() {
            Some(Transport::Stream) => tally.stream += 1,
            Some(Transport::Multicast(_)) => tally.multicast += 1,
            Some(Transport::Unicast(_)) => tally.unicast += 1,
            None => {}
        }
    }

    pub fn tally(mut self) -> Tally {
        for mirror in 0..self.mirrors.len() {
            self.note_counters(mirror);
        }
        self.tally
    }
}
