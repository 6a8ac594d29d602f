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

use self::channel_watch::ChannelWatch;
use self::monitors::Monitors;
use super::interface::HostInterface;
use super::interface::open::InterfaceGuards;
use super::interface::presence::Presence;
use crate::capture::status::CaptureStatus;
use crate::ledger::metrics::LedgerStatus;
use crate::ledger::reload::Reload;
use crate::metrics::health::HealthBoard;
use crate::metrics::server::ControlServer;
use crate::metrics::table::Sources;
use crate::runtime::launch::Launched;
use crate::store::coverage::FileProgress;
use crate::store::plan::StoreView;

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
