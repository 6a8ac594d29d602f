//! Frames of a feed that reach the queue worker, but that this host has spoilt: cut, without their VLAN tag, or in fragments.
//!
//! Only a frame without a packet of a feed comes here, so good frames cost nothing.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use sluice_base::wire::packet::destination::{self, Destination as Sent};
use sluice_base::wire::packet::{LinkType, PacketReason};

use super::Destination;
use crate::host_loss::CutFrame;
use crate::stats::RejectReason;

/// No frame came on another VLAN.
const NO_VLAN: u32 = u32::MAX;

/// The spoilt frames of one queue. Each of them is also in `raw_only`.
///
/// A table of counters has one writer, and orders none of its cells. Here the control thread writes too, and a reader that sees
/// a cut frame must see its lengths.
#[derive(Default)]
pub struct FrameFaults {
    cut: AtomicU64,
    /// Of the longest cut frame: the stated length in the upper half, the length that arrived in the lower one.
    cut_lengths: AtomicU64,
    fragments: AtomicU64,
    vlan_removed: AtomicU64,
    /// For each destination, the last VLAN on which a frame for its address and port fitted no side.
    other_vlans: Vec<AtomicU32>,
    /// The control thread writes this. Without it, a frame without a tag was sent so.
    nic_removes_tags: AtomicBool,
}

impl FrameFaults {
    pub(super) fn new(destinations: usize) -> FrameFaults {
        let other_vlans = (0..destinations).map(|_| AtomicU32::new(NO_VLAN)).collect();
        FrameFaults { other_vlans, ..FrameFaults::default() }
    }

    /// Counts a rejected frame, if it was meant for a side.
    #[cold]
    pub(super) fn note(&self, frame: &[u8], link: LinkType, reason: RejectReason, destinations: &[Destination]) {
        let sent = match reason {
            RejectReason::Packet(PacketReason::Truncated | PacketReason::Fragment) | RejectReason::Unmatched => {
                [destination::destination(frame, link), destination::outer(frame, link)]
            }
            _ => return,
        };
        let Some((vlan, stated_bytes)) = destination::vlan_and_length(frame, link) else { return };
        let addressed = destinations.iter().zip(&self.other_vlans);
        let addressed =
            addressed.filter(|(to, _)| sent.iter().any(|sent| *sent != Sent::Unreadable && sent.may_be(to.to)));
        let on_its_vlan = addressed.clone().any(|(to, _)| to.vlan.is_none_or(|own| own == vlan));
        let counter = match reason {
            _ if addressed.clone().next().is_none() => return,
            _ if !on_its_vlan && vlan == 0 && self.nic_removes_tags.load(Ordering::Relaxed) => &self.vlan_removed,
            _ if !on_its_vlan => return addressed.for_each(|(_, other)| other.store(vlan.into(), Ordering::Relaxed)),
            RejectReason::Packet(PacketReason::Fragment) => &self.fragments,
            // Otherwise only the packet inside a tunnel is cut, and its sender did that.
            RejectReason::Packet(PacketReason::Truncated) if stated_bytes > frame.len() => {
                self.cut_lengths.fetch_max((stated_bytes as u64) << 32 | frame.len() as u64, Ordering::Relaxed);
                &self.cut
            }
            _ => return,
        };
        // The `Acquire` in `cut` reads this, and then finds the lengths.
        counter.fetch_add(1, Ordering::Release);
    }

    /// The number of cut frames, and the longest one.
    pub(crate) fn cut(&self) -> (u64, CutFrame) {
        // This reads the `Release` in `note`.
        let frames = self.cut.load(Ordering::Acquire);
        let lengths = self.cut_lengths.load(Ordering::Relaxed);
        (frames, CutFrame { arrived_bytes: lengths as u32, stated_bytes: (lengths >> 32) as u32 })
    }

    pub fn fragments(&self) -> u64 {
        self.fragments.load(Ordering::Relaxed)
    }

    pub fn vlan_removed(&self) -> u64 {
        self.vlan_removed.load(Ordering::Relaxed)
    }

    /// A VLAN (0: no tag) on which frames for a destination came, but which is not that of its side.
    pub fn other_vlan(&self, destination: usize) -> Option<u16> {
        self.other_vlans.get(destination)?.load(Ordering::Relaxed).try_into().ok()
    }

    pub fn forget_other_vlan(&self, destination: usize) {
        if let Some(other) = self.other_vlans.get(destination) {
            other.store(NO_VLAN, Ordering::Relaxed);
        }
    }

    pub fn set_nic_removes_tags(&self, removes: bool) {
        self.nic_removes_tags.store(removes, Ordering::Relaxed);
    }
}
