//! Attaches the program before the sockets exist, if the driver adds queues with it. Until the sockets are in, the kernel gets every
//! frame, as it does before any start.

use super::{BpfError, KeptLinks, XdpProgram};
use crate::sys::net::interface::XdpAttached;

impl XdpProgram {
    /// The number of receive queues during the capture. If the attach can change it, this attaches the program now.
    pub fn settle_queues(&mut self, kept: &mut KeptLinks) -> Result<u32, BpfError> {
        if self.interface.adds_queues() {
            let uncovered = std::mem::replace(&mut self.settings.uncovered_queues, true);
            let attached = self.attach_kept(kept);
            self.settings.uncovered_queues = uncovered;
            attached?;
        }
        Ok(self.interface.rx_queues()?)
    }

    /// Begins the capture, after the last socket was inserted. Attaches the program, unless [`XdpProgram::settle_queues`] did.
    /// `uncovered_queues` is as in the settings; only now does the caller know it.
    pub fn begin(&mut self, kept: &mut KeptLinks, uncovered_queues: bool) -> Result<XdpAttached, BpfError> {
        self.settings.uncovered_queues = uncovered_queues;
        let Some(link) = self.link.take() else { return self.attach_kept(kept) };
        self.before_sockets = self.no_socket_counts();
        self.attached_by(link)
    }
}
