//! Puts a source's ledgers into the buffer, and keeps real ledgers safe from whatever a source or a relay sends. No I/O.
//!
//! The sender compares the hashes of each ledger. The intake compares them again only where the stream is not simply continued.

use std::path::Path;

use sluice_base::wire::ledger::{Begin, End};

use crate::archive::history::History;
use crate::archive::inventory::link_in;
use crate::buffer::{LedgerBuffer, Replay};
use crate::encode::message::Encoded;
use crate::meta_stream::chain::{Hex, Link, OtherHistory, Suspect};
use crate::ranges::Ranges;

/// For the log of a server with `reset = true`.
pub(crate) const GAP_IS_NO_RESET: &str = "reset deletes nothing, because a gap proves no other history; if the network was reset, \
                                          stop the server and run `sluice ledger reset`";

/// See the module's description.
pub(crate) struct Intake {
    history: History,
    /// The latest real ledger whose header was read.
    latest: Option<Link>,
    /// The last completed ledger, if its header is not read yet.
    unread: Option<(u32, Replay)>,
    /// No ledger of this run has shown yet whether they are real.
    is_unknown: bool,
    /// The next ledger must prove that it belongs to the history.
    has_doubt: bool,
    /// The chunks of a ledger that is older than the latest. No subscriber gets it.
    aside: Option<Vec<Encoded>>,
    /// The history has the latest header.
    is_shown: bool,
    /// The ranges that the history has.
    shown: Ranges,
}

impl Intake {
    pub fn new(history: History, ledgers: &mut LedgerBuffer) -> Intake {
        let latest = history.latest();
        if latest.is_some() {
            ledgers.mark_real();
        }
        let (has_doubt, is_unknown, shown) = (latest.is_some(), latest.is_none(), Ranges::default());
        Intake { history, latest, unread: None, is_unknown, has_doubt, aside: None, is_shown: true, shown }
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// A ledger begins. Returns whether all ledgers were deleted before: the caller then resets the archive.
    pub fn begin(&mut self, ledgers: &mut LedgerBuffer, begin: &Begin) -> bool {
        self.aside = None;
        let (open, latest) = (ledgers.open_sequence(), ledgers.bounds().1);
        if open == Some(begin.sequence) {
            ledgers.begin_again(begin);
            return false;
        }
        let continues = open.is_none() && latest.checked_add(1) == Some(begin.sequence);
        let is_real = if continues { ledgers.is_real() } else { self.interrupt(ledgers) };
        let resets = self.history.take_reset() || !is_real && (open.is_some() || ledgers.would_reset(begin.sequence));
        if resets {
            sluice_base::log::warn!(
                latest,
                open,
                next = begin.sequence,
                "retention reset: the source has begun another history; deleted all stored ledgers"
            );
            self.reset(ledgers);
        } else if is_real && begin.sequence <= latest {
            self.aside = Some(Vec::new());
            return false;
        } else if !is_real {
            self.unread = None;
        }
        ledgers.begin(begin);
        resets
    }

    /// The stream does not simply continue. Returns whether the ledgers are real; an open ledger is then given up.
    pub fn interrupt(&mut self, ledgers: &mut LedgerBuffer) -> bool {
        self.read_latest(ledgers);
        if ledgers.is_real() {
            ledgers.abandon();
            self.has_doubt = true;
        }
        ledgers.is_real()
    }

    /// Deletes all ledgers.
    pub fn reset(&mut self, ledgers: &mut LedgerBuffer) {
        ledgers.reset();
        self.history.clear();
        *self = Intake::new(self.history.clone(), ledgers);
    }

    pub fn chunk(&mut self, ledgers: &mut LedgerBuffer, chunk: Encoded) {
        match &mut self.aside {
            Some(aside) => aside.push(chunk),
            None => ledgers.chunk(chunk),
        }
    }

    /// The ledger is complete. Returns its frames for the archive; `None` if it is skipped.
    ///
    /// # Errors
    /// It does not belong to the real ledgers. No subscriber gets its END.
    pub fn end(&mut self, ledgers: &mut LedgerBuffer, end: &End) -> Result<Option<Replay>, String> {
        if let Some(aside) = self.aside.take() {
            return self.check(end.sequence, aside.iter().map(Encoded::message)).map(|()| None);
        }
        if std::mem::take(&mut self.has_doubt) {
            let messages = ledgers.flow().expect("a ledger is open").messages();
            self.check(end.sequence, messages.iter().map(|message| message.message()))?;
        }
        let replay = ledgers.end(end);
        self.unread = Some((end.sequence, replay.clone()));
        if std::mem::take(&mut self.is_unknown) {
            self.read_latest(ledgers);
        }
        Ok(Some(replay))
    }

    fn check<'a>(&self, sequence: u32, messages: impl Iterator<Item = &'a [u8]>) -> Result<(), String> {
        let Some(latest) = &self.latest else { return Ok(()) };
        let link = link_in(sequence, messages).ok_or_else(|| not_real(sequence, latest))?;
        link.after(latest)
            .map(drop)
            .map_err(|other| contradiction(&other, other.suspect(latest.sequence), self.history.data_dir()))
    }

    /// Reads the header of the last completed ledger. It may have to decompress a part of a chunk.
    fn read_latest(&mut self, ledgers: &mut LedgerBuffer) {
        let Some((sequence, replay)) = self.unread.take() else { return };
        if let Some(link) = link_in(sequence, replay.iter().map(|message| message.message())) {
            ledgers.mark_real();
            (self.latest, self.is_shown) = (Some(link), false);
        }
    }

    /// Updates the history, and logs gaps. For a time when no live message waits.
    pub fn show(&mut self, ledgers: &mut LedgerBuffer) {
        if ledgers.is_real() {
            self.read_latest(ledgers);
        }
        if let Some(latest) = self.latest.filter(|_| !self.is_shown) {
            self.is_shown = self.history.try_remember(latest);
        }
        let ranges = ledgers.ranges();
        if *ranges == self.shown || !self.history.try_show(ranges) {
            return;
        }
        for (first, last) in ranges.gaps_since(&self.shown) {
            let missing = Ranges::from_iter([(first, last)]).as_missing();
            sluice_base::log::warn!(first, last, "gap: {missing}; the ledgers before and after the gap are served");
        }
        let is_filled = |(first, last): (u32, u32)| {
            ranges.at_or_after(first).is_some_and(|range| range.0 <= first && last <= range.1)
        };
        if let Some((_, last)) = self.shown.gaps().find(|&gap| is_filled(gap)) {
            sluice_base::log::info!("the gap before ledger {} is filled", last + 1);
        }
        self.shown.copy_from(ranges);
    }
}

/// The message for a ledger that is refused.
pub(crate) fn refusal(why: impl std::fmt::Display) -> String {
    format!(
        "{why}; nothing is deleted: correct the source, set another data_dir, or begin again with `sluice ledger reset` or \
         reset = true (--reset)"
    )
}

/// The message for a ledger that contradicts a stored one.
pub(crate) fn contradiction(other: &OtherHistory, suspect: Option<Suspect>, data_dir: &Path) -> String {
    match suspect {
        Some(suspect) => format!("{other}; nothing is deleted; {}", repair_of(suspect, data_dir)),
        None => refusal(other),
    }
}

/// What the operator can do about a last ledger that may be wrong.
pub(crate) fn repair_of(suspect: Suspect, data_dir: &Path) -> String {
    let otherwise = if suspect.is_alone() { "" } else { "; a network that was reset needs `sluice ledger reset`" };
    format!("{}{otherwise}", suspect.advice(data_dir))
}

/// The message for a ledger without a valid header after real ones.
pub(crate) fn not_real(sequence: u32, latest: &Link) -> String {
    let (stored, hash) = (latest.sequence, Hex(&latest.hash));
    refusal(format_args!(
        "ledger {sequence} is generated or damaged: its header does not have its sequence number and its hash, and cannot follow the real \
         ledger {stored} with the hash {hash}"
    ))
}
