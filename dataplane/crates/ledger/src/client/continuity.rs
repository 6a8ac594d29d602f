//! Decides whether a server's ledgers continue the real ledgers so far. Their hashes decide, not the server's address or run.
//!
//! Generated ledgers have no hashes. For them the caller compares the runs.

use crate::meta_stream::chain::{Hash, Hex, Link, Suspect, Verdict};
use crate::meta_stream::header;

/// After this time a server without any ledger is asked again which ledger comes next.
pub(crate) const ASK_AGAIN_NS: i64 = 5_000_000_000;
/// Most runs that are remembered as checked: two for each upstream.
const CHECKED_MAX: usize = 2 * sluice_base::wire::url_list::URLS_MAX;

/// A ledger that does not belong to the ledgers so far. The text has the hashes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Foreign {
    pub text: String,
    /// The last ledger so far, if it alone can be the cause.
    pub suspect: Option<Suspect>,
}

impl Foreign {
    fn new(text: String) -> Foreign {
        Foreign { text, suspect: None }
    }
}

/// What to do with a connection that the server has accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Answered {
    /// Read its ledgers.
    Read,
    /// The server has another run and is behind. Fetch this ledger for [`Continuity::judge`]: the wait for a server of another
    /// history would never end.
    Sample(u32),
    /// The server has another run and names no next ledger. Read, and connect again if nothing comes for [`ASK_AGAIN_NS`].
    Unknown,
}

/// See the module's description.
#[derive(Clone, Default, Debug)]
pub(crate) struct Continuity {
    /// The last ledger, if it is real.
    latest: Option<Link>,
    /// A ledger was not real. The following ones are not examined.
    generated: bool,
    /// The run that the last ledger came with.
    run: Option<String>,
    /// The run of the connection.
    run_now: Option<String>,
    /// The last ledger came on this connection.
    joined: bool,
    /// Runs whose sample did not contradict the ledgers so far.
    checked: Vec<Option<String>>,
    /// The run that was last asked for a sample. A load balancer can give that request to another server.
    sampling: Option<String>,
    /// Judge each ledger, not only the first of a connection.
    pub(crate) judges_each: bool,
}

impl Continuity {
    /// Continues after a ledger of an earlier process. It came with `run`.
    pub(crate) fn continue_after(&mut self, latest: Link, run: Option<String>) {
        (self.latest, self.run) = (Some(latest), run);
    }

    /// Forgets the ledgers so far.
    pub(crate) fn begin_again(&mut self) {
        (self.latest, self.generated) = (None, false);
    }

    /// Whether the last ledger is real.
    pub(crate) fn is_real(&self) -> bool {
        self.latest.is_some()
    }

    /// The run that the last ledger came with.
    pub(crate) fn run(&self) -> Option<&str> {
        self.run.as_deref()
    }

    /// A server has accepted the request for ledger `wanted`. `coming` is its next ledger, if it named one.
    pub(crate) fn answered(&mut self, run: Option<&str>, wanted: u32, coming: Option<u32>) -> Answered {
        (self.run_now, self.joined) = (run.map(String::from), false);
        if !self.is_real() || run.is_none() || self.run_now == self.run || self.checked.contains(&self.run_now) {
            return Answered::Read;
        }
        match coming {
            None => Answered::Unknown,
            Some(coming) if (2..wanted).contains(&coming) => {
                self.sampling.clone_from(&self.run_now);
                Answered::Sample(coming - 1)
            }
            Some(_) => Answered::Read,
        }
    }

    /// The sample fits, or the server does not have it.
    pub(crate) fn sampled(&mut self) {
        self.checked.truncate(CHECKED_MAX - 1);
        self.checked.insert(0, self.sampling.take());
    }

    /// A silent connection is replaced. A server that lacked its sample may have one now.
    pub(crate) fn forget_samples(&mut self) {
        self.checked.clear();
    }

    /// Whether this ledger follows the last one by its hash, but not by its number.
    pub(crate) fn is_misnumbered(&self, sequence: u32, bytes: &[u8]) -> bool {
        Link::of(sequence, bytes).zip(self.latest).is_some_and(|(link, latest)| link.is_misnumbered(&latest))
    }

    /// Judges a complete ledger of the connection. Returns its link for [`Continuity::accept`].
    ///
    /// # Errors
    /// It is of another history or network, or it is generated and the ledgers so far are real.
    pub(crate) fn judge(&self, sequence: u32, bytes: &[u8]) -> Result<Option<Link>, Foreign> {
        let link = if self.generated { None } else { Link::of(sequence, bytes) };
        let Some(known) = &self.latest else { return Ok(link) };
        let (old, hash) = (known.sequence, Hex(&known.hash));
        let Some(link) = link else {
            let is_same_run = self.joined || self.run.is_some() && self.run == self.run_now;
            // A server that renumbers ledgers can begin with their own numbers.
            let is_renumbered = || header::read(bytes).is_ok_and(|header| header.is_some_and(|header| header.holds));
            if is_same_run && (!self.judges_each || is_renumbered()) {
                return Ok(None);
            }
            return Err(Foreign::new(format!(
                "ledger {sequence} is generated, renumbered or damaged, and cannot follow the real ledger {old} with the hash {hash}"
            )));
        };
        if self.joined && !self.judges_each {
            return Ok(Some(link));
        }
        // A cursor does not have the hash before its ledger. The server's next ledgers decide then.
        if sequence + 1 == old && known.previous == Hash::default() {
            return Ok(Some(link));
        }
        match link.after(known).map_err(|other| Foreign { text: other.to_string(), suspect: other.suspect(old) })? {
            Verdict::Gap { .. } | Verdict::Older { linked: false } if self.is_other_network() => {
                Err(Foreign::new(format!(
                    "ledger {sequence} is of another network: it has the hash {} in run {}, but ledger {old} has the hash {hash} in run {}",
                    Hex(&link.hash),
                    self.run_now.as_deref().unwrap_or_default(),
                    self.run.as_deref().unwrap_or_default()
                )))
            }
            _ => Ok(Some(link)),
        }
    }

    /// The ledger that was judged is the last one now.
    pub(crate) fn accept(&mut self, link: Option<Link>) {
        (self.latest, self.generated) = (link, link.is_none());
        if !std::mem::replace(&mut self.joined, true) {
            self.run.clone_from(&self.run_now);
        }
    }

    /// Whether both runs name a network, and not the same one.
    fn is_other_network(&self) -> bool {
        fn network(run: &Option<String>) -> Option<&str> {
            Some(run.as_deref()?.split_once("; net=")?.1)
        }
        network(&self.run).zip(network(&self.run_now)).is_some_and(|(before, now)| before != now)
    }
}
