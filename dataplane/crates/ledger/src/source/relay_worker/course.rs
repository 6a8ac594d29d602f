//! Decides how the relay's stream continues: with the same upstream, with another one, after a gap, or not at all.
//!
//! Real ledgers continue by their hashes, and the relay keeps its run. Generated ledgers begin again with another run or after a gap.

use sluice_base::sys::{clock, random};
use sluice_runtime::runtime::worker::Turn;

use super::RelayWorker;
use super::upstream::{client, valid_run};
use crate::client::continuity::{ASK_AGAIN_NS, Answered, Foreign};
use crate::client::upstreams::{Outrun, Progress, SILENCE, Trouble};
use crate::client::{Client, ClientError};
use crate::counters::RelayCounter;
use crate::encode::item::Outcome;
use crate::meta_stream::chain::{Evidence, Verdict};
use crate::server::intake::{GAP_IS_NO_RESET, refusal, repair_of};

/// A request for another ledger than the stream's next one.
pub(super) struct Detour {
    /// The stream's client. It is used again unless a ledger after a gap is accepted.
    client: Client,
    /// The ledger is only judged. Otherwise it is the first after a gap.
    is_sample: bool,
    /// Why the upstream's next ledger was refused. The sample is its version of the last stored ledger, and it is left afterwards.
    refused: Option<Foreign>,
}

impl RelayWorker {
    /// The upstream has answered.
    pub(super) fn greet(&mut self, turn: &mut Turn<'_>) {
        self.greeted = true;
        self.choice.answered();
        self.parts.counters.add(RelayCounter::Connections, 1);
        let run = valid_run(self.client.run());
        let (wanted, coming) = (self.client.wanted(), self.client.coming());
        let answered = self.continuity.answered(run.as_deref(), wanted, coming);
        self.withholds = self.to_replace.is_some()
            || self.continuity.is_real() && (self.detour.is_some() || self.continuity.run() != run.as_deref());
        match answered {
            _ if self.is_sampling() && coming.is_some() => return self.sampled(turn),
            _ if self.is_sampling() => return,
            Answered::Sample(sequence) => return self.take_detour(turn, sequence, true),
            Answered::Unknown => self.ask_again = Some(turn.now + ASK_AGAIN_NS),
            Answered::Read => {}
        }
        if let Some(warning) = self.client.late_start_warning() {
            sluice_base::log::warn!(relay = self.parts.name, upstream = %self.url, "{warning}");
        }
        let is_repeated = self.asks_again;
        self.found_run = None;
        self.show_connected(run.as_deref());
        let passes = run.is_some();
        match run {
            _ if self.continuity.is_real() => {}
            Some(run) if run != self.parts.run && self.joined => return self.other_run(turn, Some(run)),
            Some(run) if run != self.parts.run && is_repeated && self.to_replace.is_none() => {
                (self.found_run, self.withholds) = (Some(run), true);
            }
            // The ledger was the next one of another upstream, and this one may never reach it.
            Some(run) if run != self.parts.run && self.parts.start == 0 && coming.is_some_and(|next| next < wanted) => {
                self.begin_again(turn, 0, run);
            }
            // No client has a ledger of the old run.
            Some(run) if run != self.parts.run => self.announce(run),
            // remote-core-poc sends no run. The stored ledgers have a name of this server, unless the upstream server has sent one before.
            None if self.passed => return self.other_run(turn, None),
            _ => self.confirm(),
        }
        self.passed |= passes;
    }

    /// Logs and counts a connection for the stream, and the change of the upstream.
    fn show_connected(&mut self, run: Option<&str>) {
        let current = self.choice.current();
        self.parts.counters.set(RelayCounter::Connected, 1);
        self.parts.counters.set(RelayCounter::Upstream, current as u64 + 1);
        let (relay, upstream, run) = (&self.parts.name, &self.url, run.unwrap_or("unnamed"));
        let before = &self.upstreams[self.in_use];
        match before.left.filter(|_| current != self.in_use) {
            Some(trouble) => {
                self.parts.counters.add(RelayCounter::of_change(trouble), 1);
                sluice_base::log::info!(relay, %upstream, run, before = %before.url, reason = trouble.word(), "changed the upstream");
            }
            // It was asked again while it had no ledger.
            None if std::mem::take(&mut self.asks_again) => {}
            None => sluice_base::log::info!(relay, %upstream, run, "connected"),
        }
        self.in_use = current;
    }

    /// The client has completed a ledger. The subscribers get its END only if it continues the stream.
    pub(super) fn judge(&mut self, turn: &mut Turn<'_>) {
        let Some(ledger) = self.client.ledger() else { return };
        let sequence = ledger.sequence;
        let link = match self.continuity.judge(sequence, ledger.bytes) {
            Ok(_) if self.is_sampling() => return self.sampled(turn),
            Ok(link) => link,
            Err(foreign) => {
                // Such a ledger proves that the stored history is the right one.
                if self.continuity.is_misnumbered(sequence, ledger.bytes) {
                    self.to_reset = None;
                }
                self.client.refuse();
                return self.contradicted(turn, foreign);
            }
        };
        if let Some(history) = &self.history {
            history.backlog().note_ledger(link.map(|link| link.close_time), clock::utc_ns());
        }
        if let Some(history) = self.to_replace.take() {
            // The upstream may have the stored history again.
            let verdict = link.zip(history.latest()).and_then(|(link, latest)| link.after(&latest).ok());
            if !matches!(verdict, Some(Verdict::Continues | Verdict::Stored)) {
                history.request_reset();
            }
            self.announce(self.parts.run.clone());
        }
        if let Some(run) = self.found_run.take().filter(|_| link.is_none()) {
            self.announce(run);
        }
        self.release();
        self.continuity.accept(link);
        self.choice.delivered();
        self.logged.clear();
        self.has_suspect = false;
        (self.message_ns, self.ask_again) = (turn.now, None);
        if let Some(detour) = self.detour.take() {
            let (relay, first, last) = (&self.parts.name, detour.client.wanted(), sequence - 1);
            sluice_base::log::warn!(
                relay,
                first,
                last,
                "no upstream has the next ledgers: continuing after a gap; the stored ledgers stay"
            );
            self.parts.counters.add(RelayCounter::Gaps, 1);
            if self.to_reset.is_some() {
                sluice_base::log::warn!(relay, "{GAP_IS_NO_RESET}");
            }
        }
        self.to_reset = None;
        self.verified();
    }

    /// A ledger of the upstream does not fit. If it is the next one, the one before it shows whether only the last stored one is wrong.
    fn contradicted(&mut self, turn: &mut Turn<'_>, mut foreign: Foreign) {
        match (self.take_refused(), &mut foreign.suspect) {
            (None, Some(suspect)) if !suspect.is_alone() => {
                self.take_detour(turn, suspect.sequence, true);
                if let Some(detour) = &mut self.detour {
                    detour.refused = Some(foreign);
                }
                return;
            }
            (None, _) => {}
            (Some(refused), None) => foreign.text = refused.text,
            (Some(_), Some(suspect)) => {
                suspect.evidence = Evidence::Proved;
                self.history.iter().for_each(|history| history.note_wrong(*suspect));
            }
        }
        self.refuse_upstream(turn, foreign);
    }

    fn refuse_upstream(&mut self, turn: &mut Turn<'_>, Foreign { text, suspect }: Foreign) {
        self.has_suspect |= suspect.is_some();
        let data_dir = self.history.as_ref().map_or("DATA_DIR".as_ref(), |history| history.data_dir());
        let advice = suspect.map(|suspect| format!("; {}", repair_of(suspect, data_dir))).unwrap_or_default();
        self.leave_upstream(turn, Trouble::OtherHistory, &format!("{text}{advice}"));
    }

    fn take_refused(&mut self) -> Option<Foreign> {
        self.detour.as_mut()?.refused.take()
    }

    fn is_sampling(&self) -> bool {
        self.detour.as_ref().is_some_and(|detour| detour.is_sample)
    }

    /// The sample fits, or the upstream lacks it. Connects again for the stream, unless its next ledger was refused.
    fn sampled(&mut self, turn: &mut Turn<'_>) {
        if let Some(refused) = self.take_refused() {
            self.client.stop();
            return self.refuse_upstream(turn, refused);
        }
        self.continuity.sampled();
        self.close(turn);
        self.end_detour();
    }

    fn take_detour(&mut self, turn: &mut Turn<'_>, start: u32, is_sample: bool) {
        match client(&self.parts, start) {
            Ok(other) => {
                self.close(turn);
                self.end_detour();
                self.detour = Some(Detour { client: self.replace_client(other), is_sample, refused: None });
            }
            Err(what) => self.finish(turn, Outcome::Failed, Some(what)),
        }
    }

    /// Call it after the connections were closed: they have the buffers of the detour's client.
    fn end_detour(&mut self) {
        if let Some(detour) = self.detour.take() {
            self.replace_client(detour.client);
        }
    }

    /// Continues with another client, which gets the memory for ledgers. Returns the one before.
    pub(super) fn replace_client(&mut self, mut other: Client) -> Client {
        other.take_over(&mut self.client);
        std::mem::replace(&mut self.client, other)
    }

    /// No received bytes wait. Leaves the upstream if another one is better.
    pub(super) fn check_upstream(&mut self, turn: &mut Turn<'_>) {
        let open = self.greeted && self.client.open().is_some();
        if open {
            (self.message_ns, self.ask_again) = (self.message_ns.max(self.heard_ns), None);
        }
        let wanted = self.detour.as_ref().map_or(&self.client, |detour| &detour.client).wanted();
        let progress = Progress { wanted, open, heard_ns: self.message_ns };
        match self.choice.is_outrun(progress, turn.now, |upstream| self.watch.stored(upstream)) {
            Some(Outrun { trouble, what }) => {
                self.client.stop();
                self.leave_upstream(turn, trouble, &what);
            }
            None if self.ask_again.is_some_and(|at| turn.now >= at) => self.repeat_request(turn),
            None if self.greeted && turn.now >= self.choice.silent_at(self.message_ns) => {
                if self.choice.note_silence() {
                    sluice_base::log::warn!(relay = self.parts.name, upstream = %self.url, "{SILENCE}; connecting again");
                }
                self.continuity.forget_samples();
                self.client.leave_silent();
                self.repeat_request(turn);
            }
            None => {}
        }
    }

    /// Replaces a connection that works. Log and metrics show no interruption.
    fn repeat_request(&mut self, turn: &mut Turn<'_>) {
        self.asks_again = true;
        self.close(turn);
        self.parts.counters.set(RelayCounter::Connected, 1);
        self.parts.counters.set(RelayCounter::Upstream, self.in_use as u64 + 1);
    }

    /// The upstream has another run than the generated ledgers so far.
    fn other_run(&mut self, turn: &mut Turn<'_>, run: Option<String>) {
        let what = format!("it has the run {}, not {}", run.as_deref().unwrap_or("without a name"), self.parts.run);
        self.upstreams[self.choice.current()].run = run;
        self.client.stop();
        self.leave_upstream(turn, Trouble::OtherRun, &what);
    }

    /// The stream ended with an error.
    pub(super) fn failed(&mut self, turn: &mut Turn<'_>, error: &ClientError) {
        match error {
            ClientError::TooFarBehind { .. } if self.is_sampling() => self.sampled(turn),
            ClientError::RunChanged { now, .. } => self.other_run(turn, valid_run(now.as_deref())),
            // The upstream server has just begun again: its open ledger will be its oldest.
            ClientError::TooFarBehind { bounds: Some((0, _)), .. } => self.lost(turn, &error.to_string()),
            // The ledger was damaged, or another connection of the subscription asked too late.
            ClientError::TooFarBehind { requested, bounds: Some((oldest, _)) } if requested >= oldest => {
                self.lost(turn, &error.to_string());
            }
            // No fault of the upstream: the next request is another one.
            ClientError::FlowsApart | ClientError::Mixed { .. } => {
                self.parts.counters.add(RelayCounter::Disconnects, 1);
                self.wait_ns = self.choice.pause_ns(random_number());
                self.hang_up(turn);
            }
            ClientError::Refused { .. } if self.client.falls_back() => {
                sluice_base::log::info!(relay = self.parts.name, upstream = %self.url, "{error}; using one connection");
                self.repeat_request(turn);
            }
            ClientError::Truncated(_) => self.leave_upstream(turn, Trouble::Failed, &error.to_string()),
            error => self.leave_upstream(turn, self.choice.trouble_of(error), &error.to_string()),
        }
    }

    /// There is no connection.
    pub(super) fn lost(&mut self, turn: &mut Turn<'_>, what: &str) {
        self.leave_upstream(turn, Trouble::Lost, what);
    }

    /// The upstream does not continue the stream. Tries the next one, accepts a gap or another run, or ends the relay.
    pub(super) fn leave_upstream(&mut self, turn: &mut Turn<'_>, trouble: Trouble, what: &str) {
        if let Some(refused) = self.take_refused() {
            return self.refuse_upstream(turn, refused);
        }
        self.hang_up(turn);
        self.end_detour();

        let upstream = &mut self.upstreams[self.choice.current()];
        let left = self.choice.leave(trouble, turn.now, random_number());
        self.asks_again = self.choice.recheck_until_ns().is_some();
        if !left.is_repeat {
            self.parts.counters.add(RelayCounter::Disconnects, u64::from(trouble == Trouble::Lost));
            upstream.left = Some(trouble);
            if trouble.is_final() {
                upstream.refusal = (trouble != Trouble::Ended).then(|| format!("upstream {}: {what}", upstream.url));
            }
        }

        let skip = if self.stopping.is_none() { self.choice.break_off(turn.now) } else { None };
        // After a pause the upstream may have deleted its oldest ledger too.
        self.wait_ns = if skip.is_some() { 0 } else { left.wait_ns };
        let (relay, upstream, reason) = (&self.parts.name, &self.url, trouble.word());
        let is_new = left.is_news && self.logged.is_new(&format!("{upstream}: {what}"));
        if is_new && self.choice.are_several() {
            sluice_base::log::warn!(relay, %upstream, reason, what, "the upstream does not continue the stream; the relay tries the others");
        } else if is_new && !left.is_hopeless {
            sluice_base::log::warn!(relay, %upstream, what, "no connection to the upstream; the relay tries again");
        }
        match skip {
            Some(Trouble::Lacks(oldest)) if self.continuity.is_real() => self.take_detour(turn, oldest, false),
            Some(Trouble::Lacks(oldest)) if !self.joined && self.begun.is_none() => {
                let (first, last) = (self.client.wanted(), oldest - 1);
                sluice_base::log::warn!(
                    relay,
                    "no upstream has ledgers {first} to {last}: beginning with ledger {oldest}"
                );
                self.begin_again(turn, oldest, self.parts.run.clone());
            }
            Some(Trouble::Lacks(oldest)) => {
                let requested = self.client.wanted();
                sluice_base::log::warn!(
                    relay,
                    requested,
                    oldest,
                    "the upstream has deleted the next ledger: its ledgers do not continue the stored ones"
                );
                self.parts.counters.add(RelayCounter::Gaps, 1);
                self.begin_again(turn, oldest, self.parts.run.clone());
            }
            Some(_) => {
                let (before, run) = (&self.parts.run, self.upstreams[self.choice.current()].run.take());
                let shown = run.as_deref().unwrap_or("unnamed");
                sluice_base::log::warn!(
                    relay,
                    before,
                    run = shown,
                    "the upstream has another run: its ledgers do not continue the stored ones"
                );
                self.parts.counters.add(RelayCounter::Runs, 1);
                self.passed = false;
                // A run without a name gets one.
                self.begin_again(turn, self.parts.start, run.unwrap_or_else(|| uuid::Uuid::new_v4().to_string()));
            }
            None if left.is_hopeless => self.give_up(turn),
            None => {}
        }
    }

    /// No upstream can continue the stream.
    fn give_up(&mut self, turn: &mut Turn<'_>) {
        let refusals: Vec<String> = self.upstreams.iter_mut().filter_map(|each| each.refusal.take()).collect();
        let why = refusals.join("; ");
        let is_foreign = self.upstreams.iter().any(|each| each.left == Some(Trouble::OtherHistory));
        match self.to_reset.take() {
            _ if is_foreign && self.has_suspect => self.finish(turn, Outcome::Failed, Some(why)),
            Some(history) if is_foreign => {
                sluice_base::log::warn!(
                    relay = self.parts.name,
                    why,
                    "reset is set: the next ledger replaces the stored ones"
                );
                self.to_replace = Some(history);
                self.passed = false;
                // The upstream's own run replaces this one at its next answer.
                self.begin_again(turn, self.parts.start, uuid::Uuid::new_v4().to_string());
            }
            _ if is_foreign => self.finish(turn, Outcome::Failed, Some(refusal(why))),
            _ if refusals.is_empty() => self.finish(turn, Outcome::Ended, None),
            _ => self.finish(turn, Outcome::Failed, Some(why)),
        }
    }

    /// The next ledgers do not continue the ones before, which are deleted. Asks the upstream for another beginning.
    fn begin_again(&mut self, turn: &mut Turn<'_>, start: u32, run: String) {
        match client(&self.parts, start) {
            Ok(client) => {
                self.close(turn);
                self.replace_client(client);
                (self.joined, self.begun) = (false, None);
                self.continuity.begin_again();
                self.choice.delivered();
                self.announce(run);
            }
            Err(what) => self.finish(turn, Outcome::Failed, Some(what)),
        }
    }
}

fn random_number() -> u64 {
    random::bytes().map_or(0, u64::from_le_bytes)
}
