//! A running ledger server and its cores.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use sluice_base::sys::process::cpu;
use sluice_ledger::archive::Reader;
use sluice_ledger::metrics::LedgerStatus;
use sluice_ledger::plan::{self, LedgerPlan};
use sluice_ledger::reload::Reload;
use sluice_runtime::config::Config;
use sluice_runtime::metrics::table::Source;
use sluice_runtime::runtime::launch::{Launched, launch};

use crate::appliance::lifecycle::start;
use crate::cli::Failure;

/// A server on cores of this process.
pub struct Running {
    launched: Launched,
    status: Arc<LedgerStatus>,
    reload: Reload,
    drain: Duration,
    directory: PathBuf,
}

/// The ledgers on the disk after a server has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredRange {
    /// The oldest ledger; 0 without any.
    pub oldest: u32,
    pub latest: u32,
    /// Ledgers after `latest` that were sent, but are not stored.
    pub lost: u32,
}

impl StoredRange {
    /// Reads the directory of a server that had ledgers `oldest` to `latest` at its end.
    pub fn read(directory: &Path, (oldest, latest): (u32, u32)) -> Result<StoredRange, Failure> {
        let reader = Reader::open(directory).map_err(|error| Failure::host(error.to_string()))?;
        let stored = reader.bounds();
        let lost = if latest == 0 { 0 } else { latest.saturating_sub(stored.1.max(oldest - 1)) };
        Ok(StoredRange { oldest: stored.0, latest: stored.1, lost })
    }

    /// As [`StoredRange::read`], with the server's last status. Ledgers of a gap were never there, so they are not lost now.
    pub(crate) fn of_status(directory: &Path, status: &Value) -> Result<StoredRange, Failure> {
        let number = |value: &Value| value.as_u64().unwrap_or(0) as u32;
        let mut ends = status["gaps"].as_array().into_iter().flatten().map(|gap| number(&gap["last"]));
        let after_gap = ends.rfind(|&last| last < number(&status["latest"])).map(|last| last + 1);
        StoredRange::read(directory, (after_gap.unwrap_or(number(&status["oldest"])), number(&status["latest"])))
    }

    /// The error of a server that did not store all its ledgers. `status` is its last one.
    pub(crate) fn loss(&self, directory: &Path, status: &Value) -> Option<String> {
        let StoredRange { oldest, latest, lost } = *self;
        let count = |key: &str| status[key].as_u64().unwrap_or(0);
        let (first, last) = ((count("latest") + 1).saturating_sub(lost.into()), count("latest"));
        let tail = format!("the last {lost} ledgers ({first} to {last}) are lost");
        let what = match (count("unwritten_dropped"), lost) {
            (0, 0) => return None,
            (0, _) => tail,
            (dropped, 0) => format!("{dropped} ledgers were dropped above backlog_bytes"),
            (dropped, _) => {
                format!("{dropped} ledgers were dropped above backlog_bytes, {tail}")
            }
        };
        let cause = if count("no_space") > 0 { "the disk is full" } else { "the disk is too slow, or fails" };
        let all = Reader::open(directory).map_or_else(
            |_| format!("ledgers {oldest} to {latest} are stored"),
            |reader| reader.ranges().minus(reader.damaged()).in_state("stored"),
        );
        let stored = if latest == 0 { "none is stored".into() } else { all };
        Some(format!("{}: {cause}: {what}, {stored}", directory.display()))
    }
}

impl Running {
    /// Starts the server. With `pinned` its cores run on their own CPUs.
    pub fn start(config: &Config, pinned: bool) -> Result<Running, Failure> {
        let doorbells = start::doorbells(config)?;
        // The disk threads and the kernel's workers copy complete ledgers. They leave the pinned cores to the live ledger.
        let allowed = cpu::allowed();
        let io_cpus = if pinned { start::control_cpus(config) } else { Vec::new() };
        let run_on =
            |cpus: &[usize]| cpu::allow(cpus).map_err(|error| Failure::host(format!("CPUs {cpus:?}: {error}")));
        if !io_cpus.is_empty() {
            run_on(&io_cpus)?;
        }
        let planned = plan::plan(config, &doorbells).map_err(Failure::host);
        if !io_cpus.is_empty() {
            run_on(&allowed)?;
        }
        let LedgerPlan { workers, status, reload } =
            planned?.ok_or_else(|| Failure::usage("there is no [ledger.serve]"))?;
        let mut cores = start::cores(config, &doorbells, workers);
        if !pinned {
            cores.iter_mut().for_each(|core| (core.cpu, core.io_cpus) = (None, Vec::new()));
        }
        let launched = launch(cores).map_err(|error| Failure::host(error.to_string()))?;
        launched.go();
        reload.warn();
        let serve = config.ledger.serve.as_ref().expect("a plan has a server");
        let (drain, directory) = (serve.drain.0, serve.segments_dir());
        Ok(Running { launched, status, reload, drain, directory })
    }

    /// Its address.
    ///
    /// # Panics
    /// Never: a started fan-out has bound its address.
    pub fn address(&self) -> SocketAddr {
        *self.status.fanout.address.get().expect("a started fan-out has bound its address")
    }

    /// Its counters.
    pub fn status(&self) -> &Arc<LedgerStatus> {
        &self.status
    }

    /// The files that SIGHUP reads again.
    pub fn reload(&self) -> &Reload {
        &self.reload
    }

    /// The error that stopped it.
    pub fn fault(&self) -> Option<String> {
        self.launched.fault()
    }

    /// How the source ended, when all subscribers are disconnected.
    pub fn ended(&self) -> Option<Result<(), String>> {
        self.status.fanout.end.get().cloned()
    }

    /// Disconnects subscribers, writes the stored ledgers, and stops the cores.
    pub fn stop(self) -> Result<(), Failure> {
        self.stop_and_read().map(drop)
    }

    /// As [`Running::stop`]. Returns the ledgers on the disk.
    ///
    /// # Errors
    /// As [`Running::stop`]; a directory that cannot be read.
    pub fn stop_and_read(self) -> Result<StoredRange, Failure> {
        let stopped = self.launched.stop(self.drain + plan::STOP_EXTRA);
        stopped.map_err(|late| Failure::host(late.join("; ")))?;
        StoredRange::of_status(&self.directory, &self.status.status().1)
    }
}
