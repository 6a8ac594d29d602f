//! Chooses one of several upstream servers, for a follower and for a relay. State machine: the caller connects, and reports each result.
//!
//! The caller stays with an upstream while it works. [`watch`] finds out which ledgers the others have.

mod lag;
mod recheck;
pub(crate) mod watch;

use sluice_base::wire::url_list;

use self::lag::Lag;
use self::recheck::Recheck;
use super::url::{Url, UrlError};
use super::{Backoff, ClientError};

const SECOND_NS: i64 = 1_000_000_000;

/// How often the caller asks [`Upstreams::is_outrun`] while it waits.
pub(crate) const CHECK_NS: i64 = SECOND_NS / 5;
/// How long another upstream may have a ledger that the current one has not sent. It is two rounds of the watch.
const PATIENCE_NS: i64 = SECOND_NS;
/// The patience doubles with each change that brings no ledger, up to this time. So a slow network still completes a ledger.
const PATIENCE_NS_MAX: i64 = 8 * SECOND_NS;
/// Time without a message after which a server without a known state is tried: four ledgers at one every 5 s.
const BLIND_NS: i64 = 20 * SECOND_NS;
/// For the log, at [`Upstreams::silent_at`].
pub(crate) const SILENCE: &str = "it has sent no ledger for 20 s, and another server may have the same address";
/// Longest pause between two attempts if there are several upstreams. One of them should work at any time.
const WAIT_NS_MAX: i64 = SECOND_NS;
/// Pause before an upstream that cannot continue the stream is asked again.
const AGAIN_NS: i64 = 5 * SECOND_NS;
/// For this time no working upstream is left for one that sent wrong ledgers.
const DISTRUST_NS: i64 = 60 * SECOND_NS;
/// A relay accepts a gap after this time if the other upstreams cannot be reached. A server restarts in less time.
const GAP_NS: i64 = 5 * SECOND_NS;
/// The same while an upstream answers and may still get the ledger: six ledgers at one every 5 s.
const GAP_WHILE_SILENT_NS: i64 = 30 * SECOND_NS;

/// Parses the addresses of a list, which has commas between them.
pub(crate) fn parse(list: &str) -> Result<Vec<Url>, UrlError> {
    let urls = url_list::split(list).into_iter().map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    match urls.get(url_list::URLS_MAX) {
        Some(url) => Err(UrlError { url: url.to_string(), what: "at most 8 servers can be given" }),
        None => Ok(urls),
    }
}

/// Why an upstream is left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trouble {
    /// The connection failed or ended.
    Lost,
    /// It sends nothing.
    Silent,
    /// Its ledgers arrive later than another upstream has them.
    Behind,
    /// Its source has ended.
    Ended,
    /// It has only later ledgers, from this one on.
    Lacks(u32),
    /// Generated ledgers: it has another run.
    OtherRun,
    /// Real ledgers: it has another history or network.
    OtherHistory,
    /// It broke the protocol, or refused the request.
    Failed,
}

impl Trouble {
    /// Whether another connection to the same upstream would end in the same way.
    pub(crate) fn is_final(self) -> bool {
        !matches!(self, Trouble::Lost | Trouble::Silent | Trouble::Behind)
    }

    /// Its word in logs and metrics.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Trouble::Lost => "lost",
            Trouble::Silent => "silent",
            Trouble::Behind => "behind",
            Trouble::Ended => "ended",
            Trouble::Lacks(_) => "lacks_ledger",
            Trouble::OtherRun | Trouble::OtherHistory => "other_history",
            Trouble::Failed => "failed",
        }
    }
}

/// The stream at the time of [`Upstreams::is_outrun`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The next ledger; 0 if any will do.
    pub(crate) wanted: u32,
    /// Whether that ledger has begun.
    pub(crate) open: bool,
    /// When the last part of a ledger came.
    pub(crate) heard_ns: i64,
}

/// The reason to leave an upstream that has a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Outrun {
    pub(crate) trouble: Trouble,
    /// The reason, for the log.
    pub(crate) what: String,
}

/// The result of [`Upstreams::leave`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Left {
    /// The pause before the next connection, which is to [`Upstreams::current`].
    pub(crate) wait_ns: i64,
    /// No upstream can continue the stream.
    pub(crate) is_hopeless: bool,
    /// This was a further attempt after a gap or an end, and that first answer stands.
    pub(crate) is_repeat: bool,
    /// The trouble is worth a line in the log.
    pub(crate) is_news: bool,
}

#[derive(Clone, Copy, Default, Debug)]
struct Known {
    /// Why it was left last, and when.
    left: Option<(Trouble, i64)>,
    /// It was left since the last ledger.
    tried: bool,
    /// It has answered since it was left.
    answered: bool,
    /// It has accepted the stream once, so its address is right.
    is_right: bool,
    recheck: Recheck,
}

impl Known {
    /// Its trouble, if it had one since the last ledger.
    fn trouble(&self) -> Option<Trouble> {
        self.left.filter(|_| self.tried).map(|(trouble, _)| trouble)
    }

    /// Whether it has just shown that it cannot continue the stream.
    fn rests(&self, now: i64) -> bool {
        self.tried
            && !self.recheck.is_running()
            && self.left.is_some_and(|(trouble, at)| trouble.is_final() && now - at < AGAIN_NS)
    }

    /// Whether a connection that works may be left for it.
    fn is_trusted(&self, now: i64) -> bool {
        match self.left {
            Some((Trouble::OtherRun | Trouble::OtherHistory | Trouble::Failed, at)) => now - at >= DISTRUST_NS,
            Some((Trouble::Lacks(_), at)) => now - at >= AGAIN_NS,
            _ => true,
        }
    }
}

/// Another upstream that has a ledger which has not come yet.
#[derive(Clone, Copy, Debug)]
struct Lead {
    upstream: usize,
    ledger: u32,
    /// It also has the next ledger of the stream.
    continues: bool,
    since_ns: i64,
}

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Upstreams {
    known: Vec<Known>,
    current: usize,
    /// When the attempt with the current one began.
    began_ns: i64,
    /// The silence since the last ledger is logged.
    has_told_silence: bool,
    lead: Option<Lead>,
    lag: Lag,
    /// The upstream that [`Upstreams::is_outrun`] has chosen.
    chosen: Option<usize>,
    patience_ns: i64,
    /// Since when an upstream offers only a gap or another run.
    stuck_ns: Option<i64>,
    backoff: Backoff,
}

impl Upstreams {
    /// A choice among `count` upstreams. It begins with the first.
    pub(crate) fn new(count: usize) -> Upstreams {
        Upstreams {
            known: vec![Known::default(); count],
            current: 0,
            began_ns: 0,
            has_told_silence: false,
            lead: None,
            lag: Lag::new(),
            chosen: None,
            patience_ns: PATIENCE_NS,
            stuck_ns: None,
            backoff: Backoff::default(),
        }
    }

    /// The index of the upstream to use.
    pub(crate) fn current(&self) -> usize {
        self.current
    }

    pub(crate) fn are_several(&self) -> bool {
        self.known.len() > 1
    }

    /// Whether each upstream was tried since the last ledger, and one of them cannot continue the stream.
    pub(crate) fn is_round_over(&self) -> bool {
        self.known.iter().all(|known| known.tried) && (0..self.known.len()).any(|upstream| self.has_refused(upstream))
    }

    /// Whether an upstream has shown since the last ledger that it cannot continue the stream.
    pub(crate) fn has_refused(&self, upstream: usize) -> bool {
        self.known[upstream].trouble().is_some_and(Trouble::is_final)
    }

    /// How long the current upstream may be silent while another one has the next ledger.
    pub(crate) fn patience_ns(&self) -> i64 {
        self.patience_ns
    }

    /// An attempt with the current upstream begins.
    pub(crate) fn begin(&mut self, now: i64) {
        (self.began_ns, self.lead) = (now, None);
        self.lag.begin();
        self.known[self.current].recheck.expire(now);
    }

    /// If this is a further attempt after a gap or an end: when to give it up, unless a server has accepted it.
    /// An attempt gets half of the remaining time, so that a server that hangs leaves some for the others.
    pub(crate) fn recheck_until_ns(&self) -> Option<i64> {
        self.known[self.current].recheck.until_ns().map(|until_ns| self.began_ns.midpoint(until_ns))
    }

    fn is_rechecking(&self) -> bool {
        self.known.iter().any(|known| known.recheck.is_running())
    }

    /// The current upstream has accepted the request.
    pub(crate) fn answered(&mut self) {
        self.known[self.current].answered = true;
        self.known[self.current].is_right = true;
    }

    /// The trouble that an error of the current upstream shows.
    pub(crate) fn trouble_of(&self, error: &ClientError) -> Trouble {
        match error {
            ClientError::TooFarBehind { bounds: Some((oldest, _)), .. } => Trouble::Lacks(*oldest),
            ClientError::Truncated(_) => Trouble::Ended,
            ClientError::RunChanged { .. } => Trouble::OtherRun,
            // A proxy can answer anything while it has no server. Traefik answers 404.
            ClientError::Refused { status, .. } if *status != 401 && self.known[self.current].is_right => Trouble::Lost,
            error if error.is_retryable() => Trouble::Lost,
            _ => Trouble::Failed,
        }
    }

    /// When to replace an accepted connection that has brought no part of a ledger since `heard_ns`. The address may be that of a load
    /// balancer, which has a better server.
    pub(crate) fn silent_at(&self, heard_ns: i64) -> i64 {
        heard_ns.max(self.began_ns) + BLIND_NS
    }

    /// A silent connection is replaced. Returns whether it is the first one since the last ledger.
    pub(crate) fn note_silence(&mut self) -> bool {
        self.backoff.reset();
        self.known[self.current].recheck = Recheck::NotBegun;
        !std::mem::replace(&mut self.has_told_silence, true)
    }

    /// A ledger has continued the stream, or the stream begins again.
    pub(crate) fn delivered(&mut self) {
        for known in &mut self.known {
            known.tried = false;
            known.recheck = Recheck::NotBegun;
        }
        self.known[self.current].left = None;
        (self.patience_ns, self.stuck_ns) = (PATIENCE_NS, None);
        self.has_told_silence = false;
        self.backoff.reset();
    }

    /// The pause before another connection to the current upstream.
    pub(crate) fn pause_ns(&mut self, random: u64) -> i64 {
        let wait_ns = self.backoff.next_ns(random);
        if self.are_several() { wait_ns.min(WAIT_NS_MAX) } else { wait_ns }
    }

    /// The current upstream does not continue the stream. Chooses the next one.
    pub(crate) fn leave(&mut self, trouble: Trouble, now: i64, random: u64) -> Left {
        let known = &mut self.known[self.current];
        let earlier = known.recheck.note(trouble, known.answered, now);
        let trouble = earlier.unwrap_or(trouble);

        // A server ends with its source, so it cannot be reached afterwards.
        let has_ended = trouble == Trouble::Lost && !known.answered && matches!(known.left, Some((Trouble::Ended, _)));
        let trouble = if has_ended { Trouble::Ended } else { trouble };
        *known = Known { left: Some((trouble, now)), tried: true, answered: false, ..*known };
        match trouble {
            Trouble::Lacks(_) | Trouble::OtherRun => _ = self.stuck_ns.get_or_insert(now),
            Trouble::Silent => self.patience_ns = (2 * self.patience_ns).min(PATIENCE_NS_MAX),
            _ => {}
        }

        self.known.iter_mut().for_each(|known| known.recheck.expire(now));
        let in_turn = self.others().find(|&other| !self.known[other].rests(now));
        self.current = self.chosen.take().or(in_turn).unwrap_or(self.current);
        let next = self.known[self.current];
        let wait_ns = if next.tried && !next.recheck.is_running() { self.pause_ns(random) } else { 0 };

        let is_hopeless = !self.is_rechecking() && (0..self.known.len()).all(|upstream| self.has_refused(upstream));
        let is_repeat = earlier.is_some();
        let is_news = !is_repeat && (self.are_several() || !self.is_rechecking());
        Left { wait_ns, is_hopeless, is_repeat, is_news }
    }

    /// Whether to leave the current upstream for another one. Ask only if no received bytes wait. `stored` returns the oldest and the
    /// latest ledger of an upstream, if they are known.
    pub(crate) fn is_outrun(
        &mut self,
        progress: Progress,
        now: i64,
        stored: impl Fn(usize) -> Option<(u32, u32)>,
    ) -> Option<Outrun> {
        let quiet_ns = now - progress.heard_ns.max(self.began_ns);
        let best = self.find_lead(progress.wanted, now, &stored);
        let ahead = best.filter(|lead| lead.continues && progress.wanted > 0);
        let lag = ahead.map_or(0, |lead| lead.ledger - progress.wanted + 1);
        // On a slow path a ledger is always open, so this change does not wait for its end.
        if self.lag.grows(lag, now) && quiet_ns < self.patience_ns {
            self.lag.change(now);
            self.chosen = ahead.map(|lead| lead.upstream);
            let what = format!("its ledgers arrive late: another upstream is {lag} ledgers ahead");
            return Some(Outrun { trouble: Trouble::Behind, what });
        }
        let holds = |lead: &Lead| lead.ledger >= progress.wanted && stored(lead.upstream).is_some();
        self.lead = self.lead.filter(holds).or(best);
        let Some(lead) = self.lead else {
            // A proxy may pass the stream of a server, but not its state.
            let unknown = |&other: &usize| stored(other).is_none() && self.known[other].is_trusted(now);
            self.chosen = Some(self.others().find(unknown).filter(|_| quiet_ns >= BLIND_NS)?);
            let what = format!("it has sent no ledger for {} s", quiet_ns / SECOND_NS);
            return Some(Outrun { trouble: Trouble::Silent, what });
        };
        if now - lead.since_ns < self.patience_ns {
            return None;
        }
        let (trouble, what) = match stored(self.current) {
            _ if quiet_ns >= self.patience_ns => (Trouble::Silent, "it is silent".to_string()),
            // An open ledger is completed first.
            _ if progress.open => return None,
            Some((_, latest)) if latest < lead.ledger && lead.continues => {
                (Trouble::Behind, format!("it is behind, at ledger {latest}"))
            }
            _ => {
                self.lead = None;
                return None;
            }
        };
        self.chosen = Some(lead.upstream);
        Some(Outrun { trouble, what: format!("{what}, and another upstream has ledger {}", lead.ledger) })
    }

    fn find_lead(&self, wanted: u32, now: i64, stored: &impl Fn(usize) -> Option<(u32, u32)>) -> Option<Lead> {
        let lead = |upstream| {
            let (oldest, ledger) = stored(upstream).filter(|&(_, latest)| latest >= wanted.max(1))?;
            Some(Lead { upstream, ledger, continues: wanted == 0 || oldest <= wanted, since_ns: now })
        };
        let trusted = self.others().filter(|&other| self.known[other].is_trusted(now));
        trusted.filter_map(lead).max_by_key(|lead| (lead.continues, lead.ledger))
    }

    /// The other upstreams, in turn from the current one.
    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        (self.current + 1..self.known.len()).chain(0..self.current)
    }
}

impl Upstreams {
    /// Chooses the upstream with the smallest gap, or else one with another run, when it is time to give the next ledger up.
    pub(crate) fn break_off(&mut self, now: i64) -> Option<Trouble> {
        let patience_ns = |known: &Known| match known.trouble() {
            Some(trouble) if trouble.is_final() => 0,
            Some(Trouble::Lost) => GAP_NS,
            _ => GAP_WHILE_SILENT_NS,
        };
        if self.is_rechecking() || now - self.stuck_ns? < self.known.iter().map(patience_ns).max()? {
            return None;
        }
        let offers = self.known.iter().enumerate().filter_map(|(index, known)| match known.trouble()? {
            trouble @ Trouble::Lacks(oldest) => Some((oldest, index, trouble)),
            trouble @ Trouble::OtherRun => Some((u32::MAX, index, trouble)),
            _ => None,
        });
        let (_, index, trouble) = offers.min_by_key(|&(first, ..)| first)?;
        self.current = index;
        Some(trouble)
    }
}

#[cfg(test)]
mod tests;
