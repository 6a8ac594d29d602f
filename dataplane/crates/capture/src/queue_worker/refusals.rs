//! Gives a refused datagram its reasons, and names it in the log.

use std::mem::discriminant;
use std::net::SocketAddr;

use sluice_base::units::Side;
use sluice_base::wire::packet::PacketReason;
use sluice_feed::arbiter::unplaced::Reason;
use sluice_runtime::metrics::refused::Refused;

use super::Destination;
use super::gate::{ROW, Refusal};
use crate::stats::RejectReason;

/// The most lines of a queue for each kind of refusal. Any number of senders can send to a group.
const LINES_MAX: usize = 16;
/// The variants of [`Refusal`].
const KINDS: usize = 4;

impl Refusal {
    pub(super) fn cause(self) -> Refused {
        if matches!(self, Refusal::Sender(_)) { Refused::Sender } else { Refused::Checksum }
    }

    /// Its label in the queue's balance, whose set is closed, and its exact reason.
    pub(super) fn reasons(self) -> (RejectReason, Option<Reason>) {
        match self {
            Refusal::Sender(_) => (RejectReason::Unmatched, Some(Reason::Sender)),
            _ => (RejectReason::Packet(PacketReason::BadHeader), Some(Reason::Checksum)),
        }
    }
}

/// What a queue has logged: each sender once, and each group once for each other kind.
pub(super) struct RefusalLog(Vec<(Refusal, Option<(SocketAddr, Side)>)>);

impl RefusalLog {
    pub fn new() -> RefusalLog {
        RefusalLog(Vec::with_capacity(KINDS * LINES_MAX))
    }

    #[cold]
    pub fn tell(&mut self, worker: &str, refusal: Refusal, &Destination { to, side, .. }: &Destination) {
        let line = (refusal, (!matches!(refusal, Refusal::Sender(_))).then_some((to, side)));
        let alike = self.0.iter().filter(|(told, _)| discriminant(told) == discriminant(&refusal)).count();
        if alike == LINES_MAX || self.0.contains(&line) {
            return;
        }
        self.0.push(line);
        let what = match refusal {
            Refusal::Sender(sender) => {
                format!("packets of {sender} are unplaced (sender): add it to join_from if it belongs to the feed")
            }
            Refusal::Checksum => {
                "a packet with a wrong UDP checksum is unplaced (checksum): check the cables and switches".into()
            }
            Refusal::Fcs => {
                "a frame that reached the tap damaged is unplaced (checksum): check the cables before the tap".into()
            }
            Refusal::LastChecksum => format!(
                "{ROW} UDP checksums in a row were wrong and no other side has right ones, so the test stops until {ROW} are right. \
                 These packets are unplaced, but further damaged ones are kept. \
                 Check the cables and switches. For replayed captures, set udp_checksums = false"
            ),
        };
        let last = if alike + 1 == LINES_MAX { ". No more lines of this kind follow" } else { "" };
        sluice_base::log::warn!(worker = worker, "{to} (side {side}): {what}{last}");
    }
}
