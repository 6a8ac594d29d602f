//! Frames that this host lost before an arbiter saw them: every reason, with its cause and remedy.
//!
//! Health, log, metrics, status and daily report all show the same list of [`HostLoss`]. So none of them blames the network.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sluice_runtime::metrics::table::Metric;

pub(crate) const LOST_FRAMES: Metric = Metric::counter(
    "sluice_capture_host_lost_frames",
    &["source", "reason"],
    "Frames that this host lost before the arbiter, by reason: see docs/troubleshoot.md#lost-on-this-host",
);

/// A counted way to lose a frame, in the order of the frame's path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LossReason {
    NicMissed,
    TooLong,
    NicError,
    Fragment,
    NoSocket,
    RxDropped,
    RxRingFull,
    Cut,
    VlanRemoved,
    LinkFull,
}

impl LossReason {
    pub const ALL: [LossReason; 10] = [
        LossReason::NicMissed,
        LossReason::TooLong,
        LossReason::NicError,
        LossReason::Fragment,
        LossReason::NoSocket,
        LossReason::RxDropped,
        LossReason::RxRingFull,
        LossReason::Cut,
        LossReason::VlanRemoved,
        LossReason::LinkFull,
    ];

    pub fn label(self) -> &'static str {
        match self {
            LossReason::NicMissed => "nic_missed",
            LossReason::TooLong => "too_long",
            LossReason::NicError => "nic_error",
            LossReason::Fragment => "fragment",
            LossReason::NoSocket => "no_socket",
            LossReason::RxDropped => "rx_dropped",
            LossReason::RxRingFull => "rx_ring_full",
            LossReason::Cut => "cut",
            LossReason::VlanRemoved => "vlan_removed",
            LossReason::LinkFull => "link_full",
        }
    }

    /// The cause and the remedy.
    pub fn explained(self, facts: &LossFacts<'_>) -> (String, String) {
        let name = facts.source;
        let (cause, remedy) = match self {
            LossReason::NicMissed => ("the NIC had no buffer", "use a larger ring (ethtool -G), or a faster core"),
            LossReason::TooLong => {
                let remedy = format!("raise the MTU (ip link set {name} mtu BYTES), then restart");
                return ("the NIC dropped frames that are longer than its MTU".into(), remedy);
            }
            LossReason::NicError => {
                let remedy =
                    format!("check the cable and the transceivers; \"ethtool -S {name}\" shows the kind of error");
                return ("the NIC counts frames as errors".into(), remedy);
            }
            LossReason::Fragment => (
                "IP fragments came to an address of a feed, and sluice does not capture fragments",
                "raise the MTU on the path from the sender, or ask for shorter packets",
            ),
            LossReason::NoSocket => (
                "the queue has no socket, because the number of queues or a steering rule was changed",
                "restart sluice",
            ),
            LossReason::RxDropped if facts.had_buffers => (
                "frames are longer than their buffer, whose size follows the MTU at the start",
                "set the MTU for the longest frame, then restart",
            ),
            LossReason::RxDropped => (
                "no buffer was free, or frames are longer than their buffer",
                "let the NIC use fewer queues, raise frames and ring, or use a faster core",
            ),
            LossReason::RxRingFull => {
                ("the receive ring was full", "let the NIC use fewer queues, raise ring, or use a faster core")
            }
            LossReason::Cut => return cut(facts),
            LossReason::VlanRemoved => {
                let remedy = format!("run \"ethtool -K {name} rxvlan off rx-vlan-stag-hw-parse off\"");
                return ("the NIC removes the VLAN tag, so the frames fit no side".into(), remedy);
            }
            LossReason::LinkFull => ("the link to the arbiter was full", "raise link, or give the feed its own core"),
        };
        (cause.into(), remedy.into())
    }
}

/// The largest value of the key `frame_bytes`.
const FRAME_BYTES_MAX: u32 = 4_096;

fn cut(facts: &LossFacts<'_>) -> (String, String) {
    let (name, CutFrame { arrived_bytes, stated_bytes }) = (facts.source, facts.cut);
    let cause = format!("frames arrive cut: one has {arrived_bytes} bytes, but {stated_bytes} by its IP header");
    let remedy = match facts.chunk_bytes {
        // In copy mode the kernel drops a frame that does not fit, and never cuts it (`xsk_rcv_check`).
        _ if !facts.zero_copy => "check the tap or the mirror port: without zero-copy, sluice's buffers cut no frames".into(),
        1..FRAME_BYTES_MAX => {
            format!("set frame_bytes = {FRAME_BYTES_MAX} in [[interface]] \"{name}\", and an MTU that fits; then restart")
        }
        _ => "set an MTU that fits, then restart. If it fits, set zero_copy = \"off\", or check whether a tap cuts frames"
            .into(),
    };
    (cause, remedy)
}

/// The lengths of a frame that arrived cut, with its Ethernet header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct CutFrame {
    pub arrived_bytes: u32,
    pub stated_bytes: u32,
}

/// The facts on which the text of a reason depends.
#[derive(Default)]
pub(super) struct LossFacts<'a> {
    pub source: &'a str,
    /// The size of a frame's buffer; 0 without AF_XDP.
    pub chunk_bytes: u32,
    pub zero_copy: bool,
    /// The fill ring was never empty. `xsk_rcv_check` then is the only cause of `rx_dropped`.
    pub had_buffers: bool,
    /// The longest cut frame.
    pub cut: CutFrame,
}

/// Frames that were lost in one place, for one reason.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostLoss {
    /// The interface, or another source of frames.
    pub source: String,
    /// `None` if the number is for the complete interface.
    pub queue: Option<u32>,
    /// The feeds that can miss these frames.
    pub feeds: Vec<String>,
    /// The side that has received nothing, if that is the only sign of the loss.
    pub side: Option<String>,
    /// A label of [`LossReason`]; for a silent side `nic_filter` or `other_vlan`.
    pub reason: String,
    /// `None` for a silent side: a filter does not count.
    pub frames: Option<u64>,
    pub cause: String,
    pub remedy: String,
}

impl HostLoss {
    /// For example `eth1 queue 0`.
    pub fn place(&self) -> String {
        self.queue.map_or_else(|| self.source.clone(), |queue| format!("{} queue {queue}", self.source))
    }

    /// Its fields, and its line for the readers of the status.
    pub fn json(&self) -> Value {
        let mut json = json!(self);
        json["line"] = self.line().into();
        json
    }

    /// For example `786 frames on eth1 queue 0 (cut): frames arrive cut: …`.
    pub fn line(&self) -> String {
        let HostLoss { reason, cause, remedy, .. } = self;
        let frames = match self.frames {
            Some(frames) => sluice_base::units::counted(frames, "frame"),
            None => {
                let side = self.side.as_deref().unwrap_or_default();
                format!("probably all frames for feed \"{}\" side \"{side}\"", self.feeds.concat())
            }
        };
        format!("{frames} on {} ({reason}): {cause}: {remedy}", self.place())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zero_copy_capture_gets_advice_on_its_buffers() {
        for (zero_copy, chunk_bytes, remedy) in
            [(true, 2_048, "set frame_bytes = 4096"), (true, 4_096, "set an MTU"), (false, 2_048, "check the tap")]
        {
            let facts = LossFacts { zero_copy, chunk_bytes, ..LossFacts::default() };
            assert!(LossReason::Cut.explained(&facts).1.starts_with(remedy), "{remedy}");
        }
    }
}
