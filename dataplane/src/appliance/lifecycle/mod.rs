//! Starts, runs and stops the process.

mod channel_watch;
mod jobs;
mod links;
mod monitors;
mod nic_drops;
mod reopen;
mod run;
pub(crate) mod start;
pub mod stop;
mod watchdog;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sluice_capture::status::CaptureStatus;
use sluice_ledger::metrics::LedgerStatus;
use sluice_ledger::reload::Reload;
use sluice_runtime::metrics::health::HealthBoard;
use sluice_runtime::metrics::server::ControlServer;
use sluice_runtime::metrics::table::Sources;
use sluice_runtime::runtime::launch::Launched;
use sluice_store::coverage::FileProgress;
use sluice_store::plan::StoreView;

use self::channel_watch::ChannelWatch;
use self::monitors::Monitors;
use super::interface::HostInterface;
use super::interface::open::InterfaceGuards;
use super::interface::presence::Presence;

/// The running process.
pub struct Appliance {
    launched: Launched,
    interfaces: Vec<HostInterface>,
    presence: Presence,
    capture: Arc<CaptureStatus>,
    stores: Vec<Arc<StoreView>>,
    channels: ChannelWatch,
    ledger: Option<Arc<LedgerStatus>>,
    reload: Option<Reload>,
    /// No other job than the ledger server.
    only_ledgers: bool,
    files_read: Arc<FileProgress>,
    sources: Sources,
    control: ControlServer,
    board: Arc<HealthBoard>,
    guards: InterfaceGuards,
    /// The service manager has held the multicast groups of an earlier process.
    replaces_joins: bool,
    monitors: Monitors,
    drain: Duration,
    stall: Duration,
}

impl Appliance {
    /// Where the control server listens.
    pub fn control_address(&self) -> SocketAddr {
        self.control.address()
    }
}
