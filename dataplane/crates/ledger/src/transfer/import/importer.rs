//! Decides which ledgers of a source an import stores, and checks them. A ledger stays only if hashes link it to the stored ones.

use sluice_base::sys::clock;
use sluice_base::sys::process::stop;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::ledger::SEQUENCE_MAX;

use super::known::{ImportedBefore, Ledgers};
use super::{ImportError, ImportSettings, Imported, UnreadRest};
use crate::archive::fill::FillError;
use crate::archive::format::network_of;
use crate::meta_stream::contents::{self, Contents};
use crate::meta_stream::emitted::{Emitted, without_classic_events};
use crate::meta_stream::header;
use crate::meta_stream::passphrase::PassphraseCheck;
use crate::ranges::Ranges;
use crate::transfer::galexie::FIRST;
use crate::transfer::recorder::{AddError, RecordError, Recorder};
use crate::transfer::verify::{NotChecked, WAITING_BYTES_MAX, side_by_side};

/// On a full disk: time limit to read the rest of the source, for the report of the space that it needs.
const COUNT_NS: i64 = 5 * NANOS_PER_SECOND;

/// Most ledgers that wait for their check. An interrupted import reads them again.
const WAITING_MAX: usize = 256;

/// Older ledgers that were added in a row, and have not reached the stored ledger after them.
struct Stretch {
    /// The source of its last ledger.
    name: String,
    first: u32,
    last: u32,
    /// The result without it.
    before: Imported,
}

/// Takes ledgers in order, checks each, and records it.
pub(super) struct Importer<'a, T> {
    pub(super) recorder: &'a mut Recorder,
    pub(super) settings: ImportSettings,
    pub(super) imported: Imported,
    /// The ledgers that were stored before.
    pub(super) known: ImportedBefore,
    /// The disk is full: the rest of the source is only counted, until this time.
    rest: Option<(UnreadRest, i64)>,
    /// The rest of the source can be read quickly.
    pub(super) counts_rest: bool,
    /// The ledgers in gaps and before the oldest one that the import still needs.
    older: Ranges,
    stretch: Option<Stretch>,
    /// The first stretch that was taken back because it reached no stored ledger.
    unlinked: Option<ImportError>,
    passphrase: Option<PassphraseCheck>,
    /// That of the passphrase. The directory names none if its server had no passphrase.
    pub(super) network: [u8; 8],
    /// The first ledger of the source, if none was taken yet.
    seen: Option<u32>,
    /// The ledgers after the latest one that wait for their check, each with the name of its source.
    waiting: Vec<(String, u32, Vec<u8>)>,
    not_checked: NotChecked,
    /// The warning about classic events is logged.
    lacks_classic: bool,
    /// The input is a pipe, which ends by itself after a signal.
    pub(super) reads_pipe: bool,
    report: T,
}

impl<'a, T: FnMut(u32, u64)> Importer<'a, T> {
    pub(super) fn new(
        recorder: &'a mut Recorder,
        settings: ImportSettings,
        passphrase: Option<&str>,
        report: T,
    ) -> Importer<'a, T> {
        let imported = Imported::default();
        let mut known = ImportedBefore::open(recorder);
        let (first, last) = (settings.start.unwrap_or(0).max(FIRST), settings.end.unwrap_or(SEQUENCE_MAX));
        // An import that only continues the store must not decode a day of ledgers first.
        let has_range = settings.start.is_some() && settings.end.is_some();
        let older = known.missing(first, last, has_range);
        // Real ledgers never get a neighbour that is not checked.
        let settings = ImportSettings { opaque: settings.opaque && !known.is_real(), ..settings };
        let network = passphrase.map_or(recorder.run().network, |text| network_of(Some(text)));
        let (rest, seen) = (None, None);
        Importer {
            recorder,
            settings,
            imported,
            known,
            rest,
            counts_rest: false,
            older,
            stretch: None,
            unlinked: None,
            passphrase: passphrase.map(PassphraseCheck::new),
            network,
            seen,
            waiting: Vec::new(),
            not_checked: NotChecked::default(),
            lacks_classic: false,
            reads_pipe: false,
            report,
        }
    }

    /// The latest ledger that was taken or is stored; 0 without any.
    fn latest(&self) -> u32 {
        let stored = self.rest.map_or(self.recorder.bounds().1, |(rest, _)| rest.last);
        self.waiting.last().map_or(stored, |(_, sequence, _)| *sequence)
    }

    /// The import's result. A full disk is more important than an error in the rest of the source.
    pub(super) fn outcome(mut self, result: Result<(), ImportError>) -> (Imported, Result<(), ImportError>) {
        let result = self.take_waiting().and(result);
        let ended = self.end_stretch(None);
        self.recorder.suspect = self.known.suspect;
        if let Some(line) = self.not_checked.line().filter(|_| self.imported.ledgers > 0) {
            sluice_base::log::warn!("{line}");
        }

        let result = match self.rest {
            Some((rest, _)) => Err(ImportError::Full(UnreadRest { is_all: result.is_ok(), ..rest })),
            None => result.and(ended).and(self.unlinked.map_or(Ok(()), Err)).and(self.known.check_replaced()),
        };
        (self.imported, result)
    }

    /// The ledgers below the latest one that the import still needs.
    pub(super) fn older(&self) -> &Ranges {
        &self.older
    }

    /// Whether the import needs one of these ledgers.
    pub(super) fn needs(&self, first: u32, last: u32) -> bool {
        let is_newer = first <= self.end() && !self.is_complete() && self.next().is_none_or(|next| next <= last);
        is_newer || !self.older.within(first, last).is_empty()
    }

    /// Checks the upper end of each older range before its first ledger is stored. `read` gets the source's ledger, if it has it.
    pub(super) fn check_upper_ends(
        &mut self,
        mut read: impl FnMut(u32) -> Result<Option<Ledgers>, ImportError>,
    ) -> Result<(), ImportError> {
        for (_, last) in self.older.iter() {
            let Some((name, ledgers)) = read(last)? else { continue };
            ledgers.iter().try_for_each(|(sequence, bytes)| self.known.check(&name, *sequence, bytes))?;
        }
        Ok(())
    }

    /// Counts a ledger that a full disk does not take.
    fn count(&mut self, sequence: u32, bytes: u64) -> Result<(), ImportError> {
        let Some((rest, until_ns)) = &mut self.rest else { return Ok(()) };
        (rest.last, rest.bytes) = (sequence, rest.bytes + bytes);
        if !self.counts_rest || stop::asked() || clock::monotonic_ns() > *until_ns {
            return Err(ImportError::Full(*rest));
        }
        Ok(())
    }

    /// The expected ledger; `None` if any can be the next.
    pub(super) fn next(&self) -> Option<u32> {
        match self.latest() {
            0 => self.settings.start,
            latest => latest.checked_add(1),
        }
    }

    fn end(&self) -> u32 {
        self.settings.end.unwrap_or(SEQUENCE_MAX)
    }

    /// Whether no ledger after the latest one is needed.
    pub(super) fn is_complete(&self) -> bool {
        self.latest() >= self.end() || self.next().is_some_and(|next| next > self.end())
    }

    /// Whether the import is complete before this ledger. Compares a ledger that is stored already.
    pub(super) fn ends_before(&mut self, sequence: u32) -> bool {
        self.seen = self.seen.or(Some(sequence)).filter(|_| self.imported.ledgers == 0);
        sequence > self.end() || self.is_complete() && sequence > self.latest()
    }

    /// An error if nothing was imported and nothing is stored. It names the source's ledgers.
    pub(super) fn check_range(&self, name: &str) -> Result<(), ImportError> {
        let Some(seen) = self.seen.filter(|_| self.recorder.bounds().1 == 0) else { return Ok(()) };
        let wanted = match (self.settings.start, self.settings.end) {
            (Some(start), _) if seen < start => format!("its ledgers begin with {seen} and end before --start {start}"),
            (_, Some(end)) if seen > end => format!("its ledgers begin with {seen}, after --end {end}"),
            _ => return Ok(()),
        };
        Err(ImportError::Nothing(format!("{name}: {wanted}")))
    }

    /// Takes a ledger. Those that continue the import wait, and are then decoded side by side. A pipe's next one can take long.
    pub(super) fn take(&mut self, name: &str, sequence: u32, bytes: &[u8]) -> Result<(), ImportError> {
        let continues = self.imported.ledgers > 0 && self.rest.is_none() && self.next() == Some(sequence);
        if !continues || self.settings.opaque || self.reads_pipe {
            self.take_waiting()?;
            return self.take_now(name, sequence, bytes, None);
        }

        self.waiting.push((name.into(), sequence, bytes.into()));
        let waiting_bytes: usize = self.waiting.iter().map(|(.., bytes)| bytes.len()).sum();
        if self.waiting.len() >= WAITING_MAX || waiting_bytes >= WAITING_BYTES_MAX || stop::asked() {
            self.take_waiting()?;
        }
        Ok(())
    }

    fn take_waiting(&mut self) -> Result<(), ImportError> {
        let waiting = std::mem::take(&mut self.waiting);
        let checks = side_by_side(waiting.iter().collect(), |(_, sequence, bytes)| {
            contents::check_with_events(*sequence, bytes)
        });
        let mut checked = waiting.iter().zip(checks);
        checked.try_for_each(|((name, sequence, bytes), check)| self.take_now(name, *sequence, bytes, Some(check)))
    }

    /// `check` is that of its contents, if it is done already.
    fn take_now(
        &mut self,
        name: &str,
        sequence: u32,
        bytes: &[u8],
        check: Option<(Contents, Emitted)>,
    ) -> Result<(), ImportError> {
        let (found, is_older) = (sequence, !self.older.within(sequence, sequence).is_empty());
        match self.next() {
            Some(next) if sequence < next && !is_older => {
                self.known.check(name, sequence, bytes)?;
                self.imported.present += 1;
                return Ok(());
            }
            Some(next) if sequence > next => return Err(ImportError::Gap { name: name.into(), next, found }),
            _ => {}
        }
        if self.rest.is_some() {
            return self.count(sequence, bytes.len() as u64);
        }
        if self.stretch.as_ref().is_some_and(|stretch| stretch.last + 1 != sequence) {
            self.end_stretch(Some(sequence))?;
        }
        if !self.settings.opaque {
            self.judge(sequence, bytes, check).map_err(|what| ImportError::Object { name: name.into(), what })?;
            self.check_passphrase(name, sequence, bytes)?;
        }
        if !self.reads_pipe && stop::asked() {
            return Err(ImportError::Interrupted);
        }
        let failed = self.store(name, sequence, bytes)?;
        if self.known.note_stored(sequence) {
            // It has the header of the stored copy, so it needs no link to the next ledger.
            self.older.remove(sequence);
        } else if is_older {
            self.extend_stretch(name, sequence);
        } else {
            self.known.close();
        }
        let imported = &mut self.imported;
        if imported.ledgers == 0 {
            imported.first = sequence;
        }
        (imported.last, imported.ledgers, imported.bytes) =
            (sequence, imported.ledgers + 1, imported.bytes + bytes.len() as u64);
        (self.report)(sequence, self.imported.bytes);
        match failed {
            None => Ok(()),
            Some(RecordError::NoSpace { .. }) if !is_older => {
                let rest = UnreadRest { last: sequence, bytes: 0, is_all: false };
                self.rest = Some((rest, clock::monotonic_ns() + COUNT_NS));
                self.count(sequence, 0)
            }
            Some(error) => Err(error.into()),
        }
    }

    /// Gives a ledger to the recorder. The recorder has it also after an error of the disk, which this returns.
    fn store(&mut self, name: &str, sequence: u32, bytes: &[u8]) -> Result<Option<RecordError>, ImportError> {
        let stored = match self.settings.opaque {
            true => self.recorder.put(sequence, bytes).map_err(AddError::from),
            false => self.recorder.add(sequence, bytes).map(drop),
        };
        match stored {
            Ok(()) => Ok(None),
            Err(AddError::Record(error @ (RecordError::NoSpace { .. } | RecordError::Failed { .. }))) => {
                Ok(Some(error))
            }
            Err(AddError::Record(error)) => Err(error.into()),
            Err(AddError::Refused(error)) => {
                if let FillError::OtherHistory(other) = &error {
                    self.known.suspect = other.suspect(self.latest());
                }
                // The recorder takes a stretch back if it does not fit the ledger after it.
                let is_upper_end = matches!(&error, FillError::OtherHistory(other) if other.known.sequence > sequence);
                if let Some(stretch) = self.stretch.take_if(|_| is_upper_end) {
                    self.imported = stretch.before;
                }
                Err(ImportError::Object { name: name.into(), what: error.to_string() })
            }
        }
    }

    /// Notes an older ledger that was added, before it is counted.
    fn extend_stretch(&mut self, name: &str, sequence: u32) {
        self.older = self.older.minus(&Ranges::from_iter([(sequence, sequence)]));
        let (stored, before) = (self.recorder.ranges(), self.imported);
        let (first, before) = self.stretch.take().map_or((sequence, before), |stretch| (stretch.first, stretch.before));
        let stretch = Stretch { name: name.into(), first, last: sequence, before };
        self.stretch = (!stored.contains(sequence + 1)).then_some(stretch);
    }

    /// Takes the stretch back. Only the stored ledger after it can prove it: another history can follow the ledger before it.
    /// `coming` is the next ledger of the source.
    fn end_stretch(&mut self, coming: Option<u32>) -> Result<(), ImportError> {
        let Some(Stretch { name, first, last, before, .. }) = self.stretch.take() else {
            return Ok(());
        };
        self.recorder.withdraw(first, last)?;
        self.imported = Imported { present: self.imported.present, ..before };
        sluice_base::log::warn!(
            "ledgers {first} to {last} are not imported: they do not reach the stored ledger after them"
        );
        let found = self.recorder.ranges().at_or_after(last).map_or(last, |(found, _)| found);
        let found = coming.filter(|&coming| coming > last).map_or(found, |coming| coming.min(found));
        self.unlinked.get_or_insert(ImportError::Gap { name, next: last + 1, found });
        Ok(())
    }

    fn check_passphrase(&mut self, name: &str, sequence: u32, bytes: &[u8]) -> Result<(), ImportError> {
        let Some(Err(wrong)) = self.passphrase.as_mut().map(|check| check.check(sequence, bytes)) else {
            return Ok(());
        };
        // The ledgers before had no transactions. They would bind a new directory to the wrong network.
        if self.known.bounds().1 == 0 && self.imported.ledgers > 0 {
            self.recorder.withdraw(self.imported.first, self.imported.last)?;
            self.imported = Imported::default();
        }
        Err(ImportError::Nothing(format!("{name}: {wrong}")))
    }

    /// Checks a ledger by itself: its sequence, its hash, and its content.
    fn judge(&mut self, sequence: u32, bytes: &[u8], check: Option<(Contents, Emitted)>) -> Result<(), String> {
        let header = header::read(bytes).map_err(|error| {
            let hint = if error.may_be_newer() { "" } else { "; generated ledgers are imported with --opaque" };
            format!("ledger {sequence}: {error}{hint}")
        })?;
        let header = header.ok_or_else(|| format!("ledger {sequence}: it is cut off at byte {}", bytes.len()))?;
        if header.sequence != sequence {
            return Err(format!("ledger {}, where {sequence} should be", header.sequence));
        }
        if !header.holds {
            return Err(format!("ledger {sequence}: its header does not have the hash that it states"));
        }

        let (contents, emitted) = check.unwrap_or_else(|| contents::check_with_events(sequence, bytes));
        match contents {
            Contents::Proved => {}
            // It could have the same fault, and no later check would find that.
            Contents::Newer(reason) if self.known.is_wrong(sequence) => {
                return Err(format!("{reason}; so it does not replace the wrong stored copy: import another source"));
            }
            Contents::Newer(reason) | Contents::NotChecked(reason) => self.not_checked.note(sequence, reason),
            Contents::Wrong(what) | Contents::Undecodable(what) => return Err(what),
        }

        if emitted.lacks_classic && !std::mem::replace(&mut self.lacks_classic, true) {
            sluice_base::log::warn!("{}", without_classic_events(sequence));
        }
        Ok(())
    }
}
