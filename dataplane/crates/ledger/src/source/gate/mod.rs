//! Decides for each ledger of a source whether it belongs to the stored history. A state machine without I/O.
//!
//! A ledger that continues the chain passes after its header: the gate reads nothing else of it. Any other real ledger is held until it
//! is complete. Then the [`ChainValidator`] decides, on a thread that may read the disk.

use crate::archive::history::History;
use crate::meta_stream::PREFIX_BYTES;
use crate::meta_stream::chain::{Beginning, Link, Verdict};
use crate::meta_stream::order::SequenceCheck;
use crate::server::intake::not_real;

pub(crate) mod validator;

pub(crate) use validator::{Candidate, ChainValidator, Decision};

/// Most ledgers whose END waits for the proof of the passphrase. A quiet network may have no transaction for hours.
const PROOF_WAITS_MAX: u32 = 64;

/// The way of the open ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    /// Its header is not complete.
    Undecided,
    /// Subscribers get its chunks at once.
    Live,
    /// Subscribers get nothing of it before the validator's decision.
    Held,
}

/// The next step after a ledger's last byte.
#[derive(Debug)]
pub(crate) enum Ending {
    /// Send it.
    Publish,
    /// Send it, and give the validator this candidate meanwhile.
    PublishAndAsk(Candidate),
    /// Give the validator this candidate. Send or skip the ledger as [`Gate::on_decision`] decides.
    Ask(Candidate),
}

/// See the module's description.
pub(crate) struct Gate {
    history: History,
    /// The latest real ledger that is stored, or was passed on.
    latest: Option<Link>,
    /// Hashes connect the latest ledger with the ledgers that were stored at the start.
    is_anchored: bool,
    /// `reset = true`, and no ledger was passed on yet.
    may_reset: bool,
    /// The validator wants live ledgers: for the passphrase, or to close its files.
    needs_proof: bool,
    has_held: bool,
    proof_waits: u32,
    /// Candidates without a decision. Only the last one can hold a ledger.
    asked: u32,
    is_waiting: bool,
    /// The order of generated ledgers.
    sequences: SequenceCheck,
    sequence: u32,
    route: Route,
    link: Option<Link>,
    /// The open ledger's first bytes, or all of them if the validator will get it.
    bytes: Vec<u8>,
    copies: bool,
}

impl Gate {
    pub fn new(history: History, has_passphrase: bool, may_reset: bool) -> Gate {
        let latest = history.latest();
        Gate {
            history,
            latest,
            is_anchored: latest.is_some(),
            may_reset,
            needs_proof: has_passphrase,
            has_held: false,
            proof_waits: 0,
            asked: 0,
            is_waiting: false,
            sequences: SequenceCheck::default(),
            sequence: 0,
            route: Route::Undecided,
            link: None,
            bytes: Vec::with_capacity(PREFIX_BYTES),
            copies: false,
        }
    }

    /// Whether subscribers may get the open ledger's chunks.
    pub fn is_live(&self) -> bool {
        self.route == Route::Live
    }

    /// The close time of the ledger that began last, if it is real.
    pub fn close_time(&self) -> Option<u64> {
        self.link.map(|link| link.close_time)
    }

    /// Whether the validator has a candidate.
    pub fn is_asking(&self) -> bool {
        self.asked > 0
    }

    /// A ledger begins.
    ///
    /// # Errors
    /// Its sequence cannot be streamed.
    pub fn begin(&mut self, sequence: u32) -> Result<(), String> {
        SequenceCheck::default().check(sequence).map_err(|error| error.to_string())?;
        (self.sequence, self.route, self.link, self.copies) = (sequence, Route::Undecided, None, false);
        self.bytes.clear();
        self.bytes.reserve(PREFIX_BYTES);
        Ok(())
    }

    /// The source begins again, perhaps with the ledger that was open.
    pub fn restart(&mut self) {
        (self.sequences, self.route) = (SequenceCheck::default(), Route::Undecided);
    }

    /// Bytes of the open ledger have come.
    ///
    /// # Errors
    /// The ledger is refused.
    #[inline]
    pub fn bytes(&mut self, mut bytes: &[u8]) -> Result<(), String> {
        if self.route == Route::Undecided {
            let (head, rest) = bytes.split_at(bytes.len().min(PREFIX_BYTES - self.bytes.len()));
            self.bytes.extend_from_slice(head);
            bytes = rest;
            match Link::begin(self.sequence, &self.bytes) {
                Beginning::Short => {}
                Beginning::NotReal => self.choose(None)?,
                Beginning::Real(link) => self.choose(Some(link))?,
            }
        }
        if self.copies {
            self.bytes.extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Chooses the route by the header.
    fn choose(&mut self, link: Option<Link>) -> Result<(), String> {
        self.link = link;
        self.route = match (link, &self.latest) {
            (_, None) => {
                let advice = if link.is_none() { "; renumber = true (--renumber) gives them new ones" } else { "" };
                self.sequences.check(self.sequence).map_err(|error| format!("{error}{advice}"))?;
                Route::Live
            }
            (Some(link), Some(latest)) if link.after(latest) == Ok(Verdict::Continues) => Route::Live,
            (None, Some(latest)) if !self.may_reset => return Err(not_real(self.sequence, latest)),
            _ => Route::Held,
        };
        // Without a waiting END, the validator gets one ledger at a time.
        let proves = link.is_some() && self.needs_proof && (self.waits_for_proof() || self.asked == 0);
        self.copies = self.route == Route::Held || proves;
        Ok(())
    }

    /// Whether only the passphrase can show that the next ledger is of the right network.
    fn waits_for_proof(&self) -> bool {
        self.needs_proof && !self.is_anchored && self.proof_waits < PROOF_WAITS_MAX
    }

    /// The open ledger is complete.
    ///
    /// # Errors
    /// The ledger is refused.
    pub fn end(&mut self) -> Result<Ending, String> {
        if self.route == Route::Undecided {
            self.choose(Link::of(self.sequence, &self.bytes))?;
        }
        let is_held = self.route == Route::Held;
        let had_held = std::mem::replace(&mut self.has_held, is_held);
        if !self.copies && !had_held {
            self.passed();
            return Ok(Ending::Publish);
        }
        let ledger = if self.copies { std::mem::take(&mut self.bytes) } else { Vec::new() };
        let (sequence, link, latest, may_reset) = (self.sequence, self.link, self.latest, self.may_reset);
        let candidate = Candidate { sequence, link, ledger, is_held, latest, may_reset };
        self.asked += 1;
        self.is_waiting = is_held || self.copies && self.waits_for_proof();
        if self.is_waiting {
            self.proof_waits += u32::from(!is_held);
            return Ok(Ending::Ask(candidate));
        }
        self.passed();
        Ok(Ending::PublishAndAsk(candidate))
    }

    /// The validator has decided on the oldest candidate. Returns whether to send the waiting ledger; `None` if it is not about that one.
    pub fn on_decision(&mut self, decision: Decision, needs_proof: bool) -> Option<bool> {
        self.asked -= 1;
        self.needs_proof = needs_proof;
        if self.asked > 0 || !std::mem::take(&mut self.is_waiting) {
            return None;
        }
        match decision {
            Decision::Skip => return Some(false),
            Decision::Publish => self.is_anchored &= self.route == Route::Live,
            Decision::Reset => {
                self.history.request_reset();
                (self.latest, self.is_anchored) = (None, false);
                // The first sequence of a new order is always right.
                let _ = self.sequences.check(self.sequence);
            }
        }
        self.passed();
        Some(true)
    }

    /// The ledger is sent.
    fn passed(&mut self) {
        self.may_reset = false;
        if let Some(link) = self.link {
            self.latest = Some(link);
            self.history.try_remember(link);
        }
    }
}
