//! The control loop: watches the cores, the links and the NICs until there is a reason to end.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process::signal::{Signal, Signals};
use sluice_runtime::metrics::loop_counter::LoopCounter;

use super::Appliance;
use super::links::LinkWatch;
use super::reopen::Reopen;
use super::stop::Ending;
use super::watchdog::{CHECK_EVERY, Watchdog};
use crate::appliance::interface::timestamps::TimestampWarnings;
use crate::appliance::reload::Reloader;

/// How often it checks whether a NIC has changed.
const NICS_EVERY_NS: i64 = 1_000_000_000;

impl Appliance {
    /// Waits for a reason to end.
    pub fn run(&self, signals: &Signals, reloader: &mut Reloader, bound: Option<Duration>) -> Ending {
        let end = bound.map(|bound| clock::monotonic_ns() + bound.as_nanos() as i64);
        let mut watchdog = Watchdog::new(self.stall, clock::monotonic_ns());
        let mut links = LinkWatch::begin(self, clock::monotonic_ns());
        let mut reopen = Reopen::new(reloader.running());
        let mut sides: Vec<bool> = Vec::new();
        let mut timestamps = TimestampWarnings::default();
        let mut nics_at = 0;
        loop {
            self.capture.collect_losses();
            self.channels.tell();
            self.side_changes(&mut sides);
            match signals.wait(CHECK_EVERY) {
                Ok(Some(Signal::Stop)) => return Ending::Signal,
                Ok(Some(Signal::Reload)) => {
                    reloader.reload(&self.stores, self.reload.as_ref());
                    self.board.set_reload(reloader.warning());
                }
                Ok(None) => {}
                Err(error) => return Ending::Fault(format!("waiting for signals: {error}")),
            }
            if let Some(fault) = self.launched.fault() {
                return Ending::Fault(fault);
            }
            let pulses = self.launched.pulses();
            if let Some(core) = watchdog.stalled(pulses.iter().map(LoopCounter::rounds), clock::monotonic_ns()) {
                let core = &pulses[core].name;
                return Ending::Fault(format!(
                    "core \"{core}\" is stuck: no loop iteration for {:?}. Another program takes its CPU, or a system call does not return: check the load of its CPU, then start again",
                    self.stall
                ));
            }
            self.monitors.vitals.look(watchdog.ages(), clock::monotonic_ns());
            if end.is_some_and(|end| clock::monotonic_ns() >= end) {
                // A run that ends by itself must not look complete without one of its feeds.
                return self.presence.feed_lost(&self.interfaces).map_or(Ending::Time, Ending::Fault);
            }
            if let Some(ended) = self.ended() {
                return ended;
            }
            let is_due = clock::monotonic_ns() >= nics_at;
            if let Some(reason) = links.check(is_due, clock::monotonic_ns()) {
                return Ending::Fault(reason);
            }
            if is_due {
                if let Some(reason) = reopen.check(&links.returned(), &self.capture, reloader, clock::monotonic_ns()) {
                    return Ending::Fault(reason);
                }
                nics_at = clock::monotonic_ns() + NICS_EVERY_NS;
                timestamps.look(&self.interfaces, &self.capture);
                super::monitors::read_clocks(&self.interfaces, &self.monitors.nic_clocks);
                self.read_missed();
                self.channels.tell_damaged();
                // Other jobs can outlive the files.
                if !self.files_read.is_stored.load(Ordering::Relaxed) && self.capture.files_are_stored() {
                    self.files_read.is_stored.store(true, Ordering::Relaxed);
                }
            }
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        }
    }

    /// Whether all files were read, or the source of ledgers has failed or ended.
    fn ended(&self) -> Option<Ending> {
        let ledger = self.ledger.as_ref().map(|ledger| ledger.fanout.end.get().cloned());
        // The stop has a time limit, so files wait here for a slow disk.
        let files_ended = self.capture.ended() && !self.stores.iter().any(|store| store.awaits_disk());
        match ledger {
            Some(Some(Err(reason))) => Some(Ending::Fault(format!("ledger.serve: the source failed: {reason}"))),
            // The end of the ledgers does not stop the other jobs.
            Some(Some(Ok(()))) if self.only_ledgers || files_ended => Some(Ending::EndOfInput),
            Some(_) => None,
            None => files_ended.then_some(Ending::EndOfInput),
        }
    }

    /// Logs each side that became silent or came back.
    fn side_changes(&self, known: &mut Vec<bool>) {
        let now = self.capture.sides_live();
        known.resize(now.len(), false);
        for ((feed, side, live), known) in now.into_iter().zip(known) {
            if live != *known {
                *known = live;
                match live {
                    true => tracing::info!(feed, side, "side is live"),
                    false if self.capture.is_excused(feed, side) => {}
                    false => tracing::warn!(feed, side, "side is silent: the feed continues without it"),
                }
            }
        }
    }

    /// Reads how many frames the NICs have lost, and notes new drops in the stores.
    pub(super) fn read_missed(&self) {
        super::monitors::read_nics(&self.interfaces, &self.monitors.links, &self.capture);
        if !self.interfaces.is_empty() {
            let mut drops = self.monitors.nic_drops.lock().expect("no thread panics while it holds this lock");
            drops.check(&self.capture.host_losses(), &self.stores, clock::utc_ns());
        }
    }
}
