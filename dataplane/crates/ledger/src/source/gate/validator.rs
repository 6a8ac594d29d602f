//! Rules on complete ledgers that do not simply continue the chain, and proves the passphrase. It may wait for the disk.

use std::collections::VecDeque;

use sha2::{Digest, Sha256};

use crate::archive::fill::{FillError, Filler};
use crate::archive::history::History;
use crate::meta_stream::chain::{Hex, Link, OtherHistory, Suspect, Verdict};
use crate::meta_stream::passphrase::PassphraseCheck;
use crate::node::archives::Archives;
use crate::server::intake::{GAP_IS_NO_RESET, contradiction, refusal};

/// Stored ledgers that are searched for a transaction, to learn their network.
const WITNESSES_MAX: usize = 16;
/// A ledger of this size has transactions. If it proves nothing, this build cannot decode it.
const BUSY_LEDGER_BYTES: usize = 64 << 10;
/// After so many of them the proof is given up: each try copies a ledger on the live path.
const UNDECODED_MAX: u32 = 4;

/// Most bytes of ledgers that wait for the end of their gap: the size of the largest ledger.
const STRETCH_BYTES_MAX: usize = 256 << 20;

/// The stored ledgers, as the validator needs them.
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
pub(crate) struct Candidate {
    pub(super) sequence: u32,
    /// `None`: it is not real.
    pub(super) link: Option<Link>,
    /// Empty if the candidate only reports that the stream is live again.
    pub(super) ledger: Vec<u8>,
    /// It does not continue the chain.
    pub(super) is_held: bool,
    pub(super) latest: Option<Link>,
    pub(super) may_reset: bool,
}

/// The fate of a ledger that is not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Publish,
    /// It is stored already, or older than the latest ledger.
    Skip,
    /// Delete the stored ledgers, then publish it.
    Reset,
}

/// See the module's description.
pub(crate) struct ChainValidator {
    passphrase: Option<String>,
    /// Only a captive node has them.
    archives: Option<Archives>,
    /// `None` without a passphrase, and after the proof.
    proof: Option<PassphraseCheck>,
    undecoded: u32,
    /// Ledgers of a gap that follow each other, and their bytes. Only the stored ledger after the gap proves them.
    stretch: VecDeque<(Link, Vec<u8>)>,
    stretch_bytes: usize,
    /// The first ledger of the stretch, also if it had no room.
    stretch_first: Option<u32>,
    /// The last ledger that was skipped, and why. A stretch of such ledgers has one log line.
    skipped: Option<(u32, &'static str)>,
}

impl ChainValidator {
    pub fn new(passphrase: Option<String>) -> ChainValidator {
        let proof = passphrase.as_deref().map(PassphraseCheck::new);
        ChainValidator {
            proof,
            passphrase,
            archives: None,
            undecoded: 0,
            stretch: VecDeque::new(),
            stretch_bytes: 0,
            stretch_first: None,
            skipped: None,
        }
    }

    pub fn with_archives(mut self, archives: Option<Archives>) -> ChainValidator {
        self.archives = archives;
        self
    }

    /// Whether it wants more ledgers for the passphrase.
    pub fn needs_proof(&self) -> bool {
        self.proof.is_some()
    }

    /// # Errors
    /// The ledger is refused: one line for the user.
    pub fn validate(&mut self, candidate: &Candidate, stored: &mut impl StoredLedgers) -> Result<Decision, String> {
        let decision = self.decide(candidate, stored);
        if decision != Ok(Decision::Skip) {
            self.discard_stretch();
            stored.history().take_undecided();
            stored.rest();
        }
        decision
    }

    fn decide(&mut self, candidate: &Candidate, stored: &mut impl StoredLedgers) -> Result<Decision, String> {
        // The gate holds a generated ledger only for a reset.
        let Some(link) = &candidate.link else {
            return Ok(if candidate.is_held { Decision::Reset } else { Decision::Publish });
        };
        if !candidate.is_held {
            return self.prove(link, candidate).map(|()| Decision::Publish);
        }
        if let Some(known) = candidate.latest.filter(|latest| link.is_misnumbered(latest)) {
            return Err(OtherHistory { found: *link, known }.to_string());
        }
        candidate.latest.into_iter().for_each(|latest| stored.history().remember(latest));
        let oldest = stored.history().ranges().bounds().unwrap_or_default().0;
        let verdict = match stored.judge(link) {
            Ok(verdict) => verdict,
            Err(other) => {
                let (other, suspect) = self.examine(other, candidate);
                if !candidate.may_reset || suspect.is_some() {
                    return Err(contradiction(&other, suspect, stored.history().data_dir()));
                }
                sluice_base::log::warn!("reset is set, and {other}");
                return self.prove(link, candidate).map(|()| Decision::Reset);
            }
        };
        if candidate.may_reset && self.breaks_history(verdict, link, candidate, stored) {
            sluice_base::log::warn!(
                "reset is set, and ledger {} is of another network than the stored ledgers",
                link.sequence
            );
            return self.prove(link, candidate).map(|()| Decision::Reset);
        }
        if verdict != (Verdict::Older { linked: false }) {
            stored.history().take_undecided();
        }
        match verdict {
            Verdict::Stored => Ok(self.skip(link, "it is stored already")),
            Verdict::Older { .. } if link.sequence >= oldest || stored.history().missing().contains(link.sequence) => {
                self.prove(link, candidate)?;
                self.fill(link, candidate, stored).map_err(refusal)?;
                Ok(self.skip(link, "it is of a gap, and is added when the source reaches the gap's end"))
            }
            Verdict::Older { linked: true } => Ok(self.skip(link, "it is older than the stored ledgers")),
            Verdict::Older { .. } => {
                self.prove(link, candidate)?;
                if self.skipped.is_none() {
                    sluice_base::log::warn!(
                        "the source's ledgers from {} on are discarded until they reach the stored ledger {oldest}; \
                         if they are of another history, use `sluice ledger reset`",
                        link.sequence
                    );
                }
                if candidate.may_reset {
                    stored.history().note_undecided(link.sequence);
                }
                Ok(self.skip(link, "it is older than the stored ledgers"))
            }
            Verdict::First | Verdict::Continues | Verdict::Gap { .. } => {
                // Another network can also come after the proof: a pipe's command may start another node.
                self.proof = self.passphrase.as_deref().map(PassphraseCheck::new);
                self.prove(link, candidate)?;
                self.compare_networks(link, candidate, stored)?;
                if candidate.may_reset && matches!(verdict, Verdict::Gap { .. }) {
                    sluice_base::log::warn!("{GAP_IS_NO_RESET}");
                }
                Ok(Decision::Publish)
            }
        }
    }

    /// Finds out whether only the last stored ledger is wrong. The archives know more than the source's one ledger.
    fn examine(&self, other: OtherHistory, candidate: &Candidate) -> (OtherHistory, Option<Suspect>) {
        let suspect = candidate.latest.and_then(|latest| other.suspect(latest.sequence));
        suspect.and_then(|_| self.archives.as_ref()?.contradict(&other.known)).unwrap_or((other, suspect))
    }

    /// Whether `reset` deletes the stored ledgers for one that no hash contradicts.
    fn breaks_history(
        &self,
        verdict: Verdict,
        link: &Link,
        candidate: &Candidate,
        stored: &mut impl StoredLedgers,
    ) -> bool {
        match verdict {
            // With a passphrase the answer is the same for each ledger of a stretch.
            Verdict::Older { .. } if self.passphrase.is_some() && self.skipped.is_some() => false,
            Verdict::Gap { .. } | Verdict::Older { linked: false } => {
                stored.history().is_of_other_network() || self.compare_networks(link, candidate, stored).is_err()
            }
            _ => false,
        }
    }

    /// Collects the ledgers of a gap. Adds them when the last one fits the stored ledger after it.
    fn fill(&mut self, link: &Link, candidate: &Candidate, stored: &mut impl StoredLedgers) -> Result<(), FillError> {
        if self.stretch.back().is_some_and(|(last, _)| link.after(last) != Ok(Verdict::Continues)) {
            self.discard_stretch();
        }
        self.stretch_first.get_or_insert(link.sequence);
        self.stretch_bytes += candidate.ledger.len();
        self.stretch.push_back((*link, candidate.ledger.clone()));
        while self.stretch_bytes > STRETCH_BYTES_MAX {
            self.stretch_bytes -= self.stretch.pop_front().map_or(0, |(_, ledger)| ledger.len());
        }
        if stored.link(link.sequence + 1).is_none_or(|next| next.previous != link.hash) {
            return Ok(());
        }
        self.stretch_bytes = 0;
        if let (Some(first), Some((kept, _))) = (self.stretch_first.take(), self.stretch.front())
            && first < kept.sequence
        {
            sluice_base::log::warn!(
                "ledgers {first} to {} are not added: the gap is too large; import them",
                kept.sequence - 1
            );
        }
        for (link, ledger) in std::mem::take(&mut self.stretch) {
            match stored.add(link.sequence, &ledger) {
                Err(busy @ FillError::Busy(_)) => {
                    sluice_base::log::warn!("{busy}");
                    break;
                }
                added => drop(added?),
            }
        }
        Ok(())
    }

    /// The source has not reached the end of the gap.
    fn discard_stretch(&mut self) {
        if let (Some(first), Some((last, _))) = (self.stretch_first.take(), self.stretch.back()) {
            sluice_base::log::warn!(
                "ledgers {first} to {} are not added: they do not reach the stored ledger after the gap",
                last.sequence
            );
        }
        (self.stretch, self.stretch_bytes) = (VecDeque::new(), 0);
    }

    fn skip(&mut self, link: &Link, why: &'static str) -> Decision {
        if self.skipped.replace((link.sequence, why)) != Some((link.sequence - 1, why)) {
            sluice_base::log::info!("ledger {} is not sent as a live ledger: {why}", link.sequence);
        }
        Decision::Skip
    }

    /// Tries to prove the passphrase with this ledger.
    fn prove(&mut self, link: &Link, candidate: &Candidate) -> Result<(), String> {
        let Some(proof) = self.proof.as_mut().filter(|_| !candidate.ledger.is_empty()) else { return Ok(()) };
        let is_proved = proof
            .check(candidate.sequence, &candidate.ledger)
            .map_err(|wrong| other_network(wrong, link, candidate))?;
        self.undecoded += u32::from(!is_proved && candidate.ledger.len() >= BUSY_LEDGER_BYTES);
        if is_proved {
            sluice_base::log::info!("ledger {} proves the network's passphrase", candidate.sequence);
            self.proof = None;
        } else if self.undecoded >= UNDECODED_MAX {
            sluice_base::log::warn!(
                "the network's passphrase is not proved: this build cannot decode the transactions"
            );
            self.proof = None;
        }
        Ok(())
    }

    /// No hash connects a ledger after a gap with the stored ones. Their transactions must then be of the same network.
    fn compare_networks(
        &self,
        link: &Link,
        candidate: &Candidate,
        stored: &mut impl StoredLedgers,
    ) -> Result<(), String> {
        // The configured network is `Ok`. Of the others, only the public ones have a name.
        let network =
            |sequence, ledger: &[u8]| match PassphraseCheck::new(self.passphrase.as_deref().unwrap_or_default())
                .check(sequence, ledger)
            {
                Ok(is_proved) => is_proved.then_some(Ok(())),
                Err(wrong) => Some(Err(wrong.fits)),
            };
        let new = if self.passphrase.is_some() { Some(Ok(())) } else { network(candidate.sequence, &candidate.ledger) };
        let ranges = stored.history().ranges();
        let mut witnesses = ranges.down_from(u32::MAX).take(WITNESSES_MAX);
        let old = witnesses.find_map(|sequence| network(sequence, stored.ledger(sequence)?));
        let differs = match (new, old, stored.history().network()) {
            (Some(new), Some(old), _) => new != old,
            // The stored ledgers have no transaction, but their run names its network.
            (Some(Err(Some(public))), None, Some(named)) => Sha256::digest(public)[..named.len()] != named,
            _ => false,
        };
        if differs {
            let why = format!("ledger {} is of another network than the stored ledgers", candidate.sequence);
            return Err(other_network(why, link, candidate));
        }
        Ok(())
    }
}

impl Drop for ChainValidator {
    fn drop(&mut self) {
        self.discard_stretch();
    }
}

/// The message for a ledger of another network, with both hashes.
fn other_network(why: impl std::fmt::Display, link: &Link, candidate: &Candidate) -> String {
    let latest =
        candidate.latest.map(|known| format!(", and ledger {} has the hash {}", known.sequence, Hex(&known.hash)));
    format!(
        "{why}; its hash is {}{}; nothing is deleted: correct network_passphrase or the source, or use `sluice ledger reset`",
        Hex(&link.hash),
        latest.unwrap_or_default()
    )
}
