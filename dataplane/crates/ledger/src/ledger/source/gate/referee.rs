//! Rules on complete ledgers that do not simply continue the chain, and proves the passphrase. It may wait for the disk.

use std::collections::VecDeque;

use crate::ledger::archive::fill::{FillError, Filler};
use crate::ledger::archive::history::History;
use crate::ledger::meta_stream::chain::{Hex, Link, OtherHistory, Verdict};
use crate::ledger::meta_stream::passphrase::PassphraseCheck;
use crate::ledger::server::intake::refusal;

/// Stored ledgers that are searched for a transaction, to learn their network.
const WITNESSES_MAX: usize = 16;
/// A ledger of this size has transactions. If it proves nothing, this build cannot decode it.
const BUSY_LEDGER_BYTES: usize = 64 << 10;
/// After so many of them the proof is given up: each try copies a ledger on the live path.
const UNDECODED_MAX: u32 = 4;

/// Most bytes of ledgers that wait for the end of their gap: the size of the largest ledger.
const STRETCH_BYTES_MAX: usize = 256 << 20;

/// The stored ledgers, as the referee needs them.
pub(crate) trait StoredLedgers {
    fn history(&self) -> &History;
    /// See [`History::judge`].
    #[allow(clippy::result_large_err)] // Two headers, and only once for a ledger.
    fn judge(&mut self, link: &Link) -> Result<Verdict, OtherHistory>;
    /// A stored ledger's header, if it can be read.
    fn link(&mut self, sequence: u32) -> Option<Link>;
    /// A stored ledger's bytes, if they can be read.
    fn ledger(&mut self, sequence: u32) -> Option<&[u8]>;
    /// See [`Filler::add`].
    fn add(&mut self, sequence: u32, ledger: &[u8]) -> Result<Verdict, FillError>;
    /// Nothing is read for a long time.
    fn rest(&mut self);
}

impl StoredLedgers for Filler {
    fn history(&self) -> &History {
        self.lookup.history()
    }

    fn judge(&mut self, link: &Link) -> Result<Verdict, OtherHistory> {
        self.lookup.judge(link)
    }

    fn link(&mut self, sequence: u32) -> Option<Link> {
        self.lookup.link(sequence)
    }

    fn ledger(&mut self, sequence: u32) -> Option<&[u8]> {
        self.lookup.ledger(sequence)
    }

    fn add(&mut self, sequence: u32, ledger: &[u8]) -> Result<Verdict, FillError> {
        Filler::add(self, sequence, ledger)
    }

    fn rest(&mut self) {
        self.lookup.rest();
    }
}

/// A complete ledger, and the gate's knowledge about it.
#[derive(Debug)]
pub(crate) struct Case {
    pub(super) sequence: u32,
    /// `None`: it is not real.
    pub(super) link: Option<Link>,
    /// Empty if the case only reports that the stream is live again.
    pub(super) ledger: Vec<u8>,
    /// It does not continue the chain.
    pub(super) is_held: bool,
    pub(super) latest: Option<Link>,
    pub(super) may_reset: bool,
}

/// The fate of a ledger that is not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ruling {
    Publish,
    /// It is stored already, or older than the latest ledger.
    Skip,
    /// Delete the stored ledgers, then publish it.
    Reset,
}

/// See the module's description.
pub(crate) struct Referee {
    passphrase: Option<String>,
    /// `None` without a passphrase, and after the proof.
    proof: Option<PassphraseCheck>,
    undecoded: u32,
    /// Ledgers of a gap that follow each other, and their bytes. Only the stored ledger after the gap proves them.
    stretch: VecDeque<(Link, Vec<u8>)>,
    stretch_bytes: usize,
    /// The last ledger that was skipped, and why. A stretch of such ledgers has one log line.
    skipped: Option<(u32, &'static str)>,
}

impl Referee {
    pub fn new(passphrase: Option<String>) -> Referee {
        let proof = passphrase.as_deref().map(PassphraseCheck::new);
        Referee { proof, passphrase, undecoded: 0, stretch: VecDeque::new(), stretch_bytes: 0, skipped: None }
    }

    /// Whether it wants more ledgers for the passphrase.
    pub fn needs_proof(&self) -> bool {
        self.proof.is_some()
    }

    /// # Errors
    /// The ledger is refused: one line for the user.
    pub fn rule(&mut self, case: &Case, stored: &mut impl StoredLedgers) -> Result<Ruling, String> {
        let ruling = self.decide(case, stored);
        if ruling != Ok(Ruling::Skip) {
            (self.stretch, self.stretch_bytes) = (VecDeque::new(), 0);
            stored.rest();
        }
        ruling
    }

    fn decide(&mut self, case: &Case, stored: &mut impl StoredLedgers) -> Result<Ruling, String> {
        // The gate holds a generated ledger only for a reset.
        let Some(link) = &case.link else { return Ok(if case.is_held { Ruling::Reset } else { Ruling::Publish }) };
        if !case.is_held {
            return self.prove(link, case).map(|()| Ruling::Publish);
        }
        case.latest.into_iter().for_each(|latest| stored.history().remember(latest));
        let verdict = stored.judge(link);
        let oldest = stored.history().ranges().bounds().unwrap_or_default().0;
        match verdict {
            Ok(Verdict::Stored) => Ok(self.skip(link, "it is stored already")),
            Ok(Verdict::Older { linked }) if link.sequence > oldest && (linked || !case.may_reset) => {
                self.prove(link, case)?;
                self.fill(link, case, stored).map_err(refusal)?;
                Ok(self.skip(link, "it is of a gap, and is added when the source reaches the gap's end"))
            }
            Ok(Verdict::Older { linked: true }) => Ok(self.skip(link, "it is older than the stored ledgers")),
            _ if case.may_reset => self.prove(link, case).map(|()| Ruling::Reset),
            Err(other) => Err(refusal(other)),
            Ok(Verdict::Older { .. }) => {
                self.prove(link, case)?;
                Ok(self.skip(link, "it is older than the stored ledgers"))
            }
            Ok(Verdict::First | Verdict::Continues | Verdict::Gap { .. }) => {
                // Another network can also come after the proof: a pipe's command may start another node.
                self.proof = self.passphrase.as_deref().map(PassphraseCheck::new);
                self.prove(link, case)?;
                self.compare_networks(link, case, stored)?;
                Ok(Ruling::Publish)
            }
        }
    }

    /// Collects the ledgers of a gap. Adds them when the last one fits the stored ledger after it.
    fn fill(&mut self, link: &Link, case: &Case, stored: &mut impl StoredLedgers) -> Result<(), FillError> {
        if self.stretch.back().is_some_and(|(last, _)| link.after(last) != Ok(Verdict::Continues)) {
            (self.stretch, self.stretch_bytes) = (VecDeque::new(), 0);
        }
        self.stretch_bytes += case.ledger.len();
        self.stretch.push_back((*link, case.ledger.clone()));
        while self.stretch_bytes > STRETCH_BYTES_MAX {
            self.stretch_bytes -= self.stretch.pop_front().map_or(0, |(_, ledger)| ledger.len());
        }
        if stored.link(link.sequence + 1).is_none_or(|next| next.previous != link.hash) {
            return Ok(());
        }
        self.stretch_bytes = 0;
        for (link, ledger) in std::mem::take(&mut self.stretch) {
            match stored.add(link.sequence, &ledger) {
                Err(busy @ FillError::Busy(_)) => {
                    crate::log::warn!("{busy}");
                    break;
                }
                added => drop(added?),
            }
        }
        Ok(())
    }

    fn skip(&mut self, link: &Link, why: &'static str) -> Ruling {
        if self.skipped.replace((link.sequence, why)) != Some((link.sequence - 1, why)) {
            crate::log::info!("ledger {} is not sent as a live ledger: {why}", link.sequence);
        }
        Ruling::Skip
    }

    /// Tries to prove the passphrase with this ledger.
    fn prove(&mut self, link: &Link, case: &Case) -> Result<(), String> {
        let Some(proof) = self.proof.as_mut().filter(|_| !case.ledger.is_empty()) else { return Ok(()) };
        let is_proved = proof.check(case.sequence, &case.ledger).map_err(|wrong| other_network(wrong, link, case))?;
        self.undecoded += u32::from(!is_proved && case.ledger.len() >= BUSY_LEDGER_BYTES);
        if is_proved {
            crate::log::info!("ledger {} proves the network's passphrase", case.sequence);
            self.proof = None;
        } else if self.undecoded >= UNDECODED_MAX {
            crate::log::warn!("the network's passphrase is not proved: this build cannot decode the transactions");
            self.proof = None;
        }
        Ok(())
    }

    /// No hash connects a ledger after a gap with the stored ones. Their transactions must then be of the same network.
    fn compare_networks(&self, link: &Link, case: &Case, stored: &mut impl StoredLedgers) -> Result<(), String> {
        // The configured network is `Ok`. Of the others, only the public ones have a name.
        let network =
            |sequence, ledger: &[u8]| match PassphraseCheck::new(self.passphrase.as_deref().unwrap_or_default())
                .check(sequence, ledger)
            {
                Ok(is_proved) => is_proved.then_some(Ok(())),
                Err(wrong) => Some(Err(wrong.fits)),
            };
        let new = if self.passphrase.is_some() { Some(Ok(())) } else { network(case.sequence, &case.ledger) };
        let ranges = stored.history().ranges();
        let mut witnesses = ranges.down_from(u32::MAX).take(WITNESSES_MAX);
        let old = witnesses.find_map(|sequence| network(sequence, stored.ledger(sequence)?));
        match new.zip(old) {
            Some((new, old)) if new != old => {
                let why = format!("ledger {} is of another network than the stored ledgers", case.sequence);
                Err(other_network(why, link, case))
            }
            _ => Ok(()),
        }
    }
}

/// The message for a ledger of another network, with both hashes.
fn other_network(why: impl std::fmt::Display, link: &Link, case: &Case) -> String {
    let latest = case.latest.map(|known| format!(", and ledger {} has the hash {}", known.sequence, Hex(&known.hash)));
    format!(
        "{why}; its hash is {}{}; nothing is deleted: correct network_passphrase or the source",
        Hex(&link.hash),
        latest.unwrap_or_default()
    )
}
